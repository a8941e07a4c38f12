//! Reads a log from any offset, while it is written and afterwards.

use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::path::Path;

use phalanx_base::sorted::SharedSort;

use super::{HEADER_BYTES, first_offset, parse_header, segment_name};
use crate::process::class::{Chunk, Gap, LogState, Page, Stream};

/// The size limits of a page.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limit {
    /// The maximum number of output bytes.
    pub(crate) bytes_max: usize,
    /// The maximum number of chunks. Each adds a few bytes of overhead.
    pub(crate) chunks_max: usize,
}

/// Reads a page of a log, starting at offset `from`. `end` is the log's end offset, if known. If output
/// before `end` is missing on disk, the page reports that range as lost.
pub(crate) fn read_page(directory: &Path, from: u64, limit: Limit, end: Option<u64>) -> io::Result<Page> {
    let mut page = Page { gap: None, chunks: Vec::new(), next: from, state: LogState::GoesOn };
    let mut remaining = limit.bytes_max;
    let firsts = list_segments(directory)?;
    let behind = firsts.partition_point(|first| *first <= from);
    for first in &firsts[behind.saturating_sub(1)..] {
        let mut records = match Records::open(&directory.join(segment_name(*first))) {
            Ok(records) => records,
            // The segment was rotated out after the listing. This is a gap, unless the page already has
            // chunks.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error),
        };
        if !add_records(&mut page, &mut remaining, limit.chunks_max, *first, &mut records)? {
            return Ok(page);
        }
    }
    if let Some(end) = end
        && page.next < end
        && page.chunks.is_empty()
    {
        page.gap = Some(Gap { from: page.next, to: end });
        page.next = end;
    }
    Ok(page)
}

/// Returns the first offset of each segment, in ascending order.
fn list_segments(directory: &Path) -> io::Result<Vec<u64>> {
    let mut firsts = Vec::new();
    for entry in fs::read_dir(directory)? {
        firsts.extend(entry?.file_name().to_str().and_then(first_offset));
    }
    firsts.shared_sort();
    Ok(firsts)
}

/// A sequential reader of a segment's records. Unwanted records are skipped by seeking, because a segment may
/// be large.
struct Records {
    file: BufReader<File>,
    /// The number of bytes not yet read or skipped.
    left: u64,
}

impl Records {
    fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let left = file.metadata()?.len();
        Ok(Self { file: BufReader::new(file), left })
    }

    /// Reads the next record's header and returns its stream and length. Returns `None` at the end or at a
    /// truncated record.
    fn next(&mut self) -> io::Result<Option<(Stream, u32)>> {
        let mut header = [0; HEADER_BYTES];
        if self.left < header.len() as u64 {
            return Ok(None);
        }
        self.read(&mut header)?;
        Ok(parse_header(header).filter(|(_, length)| u64::from(*length) <= self.left))
    }

    fn skip(&mut self, bytes: u64) -> io::Result<()> {
        self.left = self.left.saturating_sub(bytes);
        self.file.seek_relative(i64::try_from(bytes).unwrap_or(i64::MAX))
    }

    fn read(&mut self, bytes: &mut [u8]) -> io::Result<()> {
        self.left = self.left.saturating_sub(bytes.len() as u64);
        self.file.read_exact(bytes)
    }
}

/// Appends a segment's records from `page.next` onwards. Returns whether the page can take more.
fn add_records(
    page: &mut Page,
    remaining: &mut usize,
    chunks_max: usize,
    first: u64,
    records: &mut Records,
) -> io::Result<bool> {
    let mut offset = first;
    while let Some((stream, length)) = records.next()? {
        let begins = offset;
        offset += u64::from(length);
        if offset <= page.next {
            records.skip(length.into())?;
            continue;
        }
        if begins > page.next {
            // A gap can only be at the start of a page.
            if !page.chunks.is_empty() {
                return Ok(false);
            }
            page.gap = Some(Gap { from: page.next, to: begins });
            page.next = begins;
        }
        if *remaining == 0 || page.chunks.len() == chunks_max {
            return Ok(false);
        }
        records.skip(page.next - begins)?;
        let mut body = vec![0; usize::try_from(offset - page.next).unwrap_or(usize::MAX).min(*remaining)];
        records.read(&mut body)?;
        *remaining -= body.len();
        let (at, length) = (page.next, body.len() as u64);
        page.chunks.push(Chunk { offset: at, stream, bytes: body.into() });
        page.next += length;
        if page.next < offset {
            return Ok(false);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::{CHUNK_BYTES_MAX, LOG_BYTES_MIN, LogWriter};
    use super::*;
    use crate::process::class::Stream;

    const ALL: Limit = Limit { bytes_max: usize::MAX, chunks_max: usize::MAX };

    /// Writes chunks whose bytes are derived from their offsets.
    fn write(directory: &Path, lengths: &[usize]) -> Vec<(Stream, u64)> {
        let mut log = LogWriter::new(directory.to_owned(), LOG_BYTES_MIN);
        let mut streams = Vec::new();
        for (number, length) in lengths.iter().enumerate() {
            let stream = if number % 3 == 0 { Stream::Stderr } else { Stream::Stdout };
            let bytes = content(log.end(), *length);
            let (offset, written) = log.append(stream, &bytes);
            written.unwrap();
            streams.push((stream, offset));
        }
        streams
    }

    fn content(from: u64, length: usize) -> Vec<u8> {
        (from..from + length as u64).map(|offset| (offset % 251) as u8).collect()
    }

    fn stream_at(streams: &[(Stream, u64)], offset: u64) -> Stream {
        streams[streams.partition_point(|(_, first)| *first <= offset) - 1].0
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        /// Reads a log from any offset and with any page size. The reader must get each stored byte once, in
        /// order and on the right stream. Bytes that are no longer stored must be reported in a single notice
        /// of lost output.
        #[test]
        fn pages_are_contiguous(
            lengths in prop::collection::vec(1..=CHUNK_BYTES_MAX, 1..250),
            start in 0.0..1.0,
            bytes_max in 1_000..200_000_usize,
            chunks_max in 1..20_usize,
        ) {
            let directory = tempfile::tempdir().unwrap();
            let streams = write(directory.path(), &lengths);
            let end: u64 = lengths.iter().map(|length| *length as u64).sum();
            let mut next = (start * end as f64) as u64;
            let mut gaps = 0;
            while next < end {
                let limit = Limit { bytes_max, chunks_max };
                let page = read_page(directory.path(), next, limit, Some(end)).unwrap();
                prop_assert!(page.next > next, "each page makes progress");
                if let Some(gap) = page.gap {
                    gaps += 1;
                    prop_assert_eq!(gap.from, next);
                    next = gap.to;
                }
                prop_assert!(page.chunks.len() <= chunks_max);
                let mut sum = 0;
                for chunk in &page.chunks {
                    prop_assert_eq!(chunk.offset, next);
                    prop_assert_eq!(&chunk.bytes, &content(next, chunk.bytes.len()));
                    prop_assert_eq!(chunk.stream, stream_at(&streams, next));
                    next += chunk.bytes.len() as u64;
                    sum += chunk.bytes.len();
                }
                prop_assert!(sum <= bytes_max);
                prop_assert_eq!(page.next, next);
            }
            prop_assert!(gaps <= 1, "only the oldest output is dropped");
        }

        /// Reading arbitrary bytes never panics.
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..2_000), from in 0..3_000_u64) {
            let directory = tempfile::tempdir().unwrap();
            fs::write(directory.path().join(segment_name(7)), bytes).unwrap();
            read_page(directory.path(), from, ALL, None).unwrap();
        }
    }

    #[test]
    fn truncated_record_is_a_gap_once_the_end_is_known() {
        let directory = tempfile::tempdir().unwrap();
        write(directory.path(), &[100, 50]);
        let segment = directory.path().join(segment_name(0));
        let bytes = fs::read(&segment).unwrap();
        fs::write(&segment, &bytes[..bytes.len() - 1]).unwrap();
        let page = read_page(directory.path(), 0, ALL, Some(150)).unwrap();
        assert_eq!((page.gap, page.next, page.chunks.len()), (None, 100, 1));
        let page = read_page(directory.path(), 100, ALL, None).unwrap();
        assert_eq!((page.gap, page.next), (None, 100), "the record may still be completed");
        let page = read_page(directory.path(), 100, ALL, Some(150)).unwrap();
        assert_eq!((page.gap, page.next), (Some(Gap { from: 100, to: 150 }), 150));
    }

    /// Records can be skipped up to the end of a segment without reading their content. This matters because
    /// segments can be many megabytes.
    #[test]
    fn records_are_skipped_by_seeking() {
        let directory = tempfile::tempdir().unwrap();
        write(directory.path(), &[CHUNK_BYTES_MAX; 20]);
        let mut records = Records::open(&directory.path().join(segment_name(0))).unwrap();
        let mut passed = 0;
        while let Some((_, length)) = records.next().unwrap() {
            records.skip(length.into()).unwrap();
            passed += 1;
        }
        assert!(passed > 1 && records.left == 0, "records skipped: {passed}, bytes left: {}", records.left);
    }

    #[test]
    fn reading_past_the_end_returns_an_empty_page() {
        let directory = tempfile::tempdir().unwrap();
        write(directory.path(), &[10]);
        let page = read_page(directory.path(), 99, ALL, Some(10)).unwrap();
        assert_eq!(page, Page { gap: None, chunks: vec![], next: 99, state: LogState::GoesOn });
    }
}
