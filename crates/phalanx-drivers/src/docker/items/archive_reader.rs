//! Splits the archive that the Docker daemon streams into entries.
//!
//! The `tar` crate decodes the headers. Its own reader would block a thread for each container, and misreads an extended
//! header whose file name contains a newline.

use bytes::{Buf, Bytes};
use futures_util::stream::{BoxStream, TryStreamExt};
use phalanx_jobs::items::ItemFailure;
use tar::{EntryType, Header};

use crate::items::disk_failure;

const BLOCK: usize = 512;

/// The size limit of an extended header.
const EXTENSION_BYTES_MAX: u64 = 1 << 20;

/// Returns the number of zeros that follow `len` bytes of content.
pub(super) fn padding(len: u64) -> usize {
    (len.wrapping_neg() % BLOCK as u64) as usize
}

pub(super) struct Entry {
    pub(super) path: Vec<u8>,
    /// The target of a link.
    pub(super) link: Vec<u8>,
    pub(super) kind: EntryType,
    pub(super) mode: u32,
    pub(super) len: u64,
    pub(super) modified: u64,
}

/// The fields of the next entry that extended headers override.
#[derive(Default)]
struct Overrides {
    path: Option<Vec<u8>>,
    link: Option<Vec<u8>>,
    len: Option<u64>,
}

impl Overrides {
    /// Adds PAX records, which have the form `LENGTH KEY=VALUE\n`. Returns `None` if one is malformed.
    fn with_records(mut self, mut records: &[u8]) -> Option<Self> {
        while let Some(space) = records.iter().position(|byte| *byte == b' ') {
            let len = str::from_utf8(&records[..space]).ok()?.parse().ok()?;
            let (record, rest) = records.split_at_checked(len)?;
            let mut parts = record.get(space + 1..)?.strip_suffix(b"\n")?.splitn(2, |byte| *byte == b'=');
            match (parts.next()?, parts.next()?) {
                (b"path", path) => self.path = Some(path.to_vec()),
                (b"linkpath", path) => self.link = Some(path.to_vec()),
                (b"size", len) => self.len = Some(str::from_utf8(len).ok()?.parse().ok()?),
                _ => {}
            }
            records = rest;
        }
        Some(self)
    }
}

/// Reads an archive in the ustar, PAX or GNU format.
pub(super) struct Reader<'a> {
    source: BoxStream<'a, Result<Bytes, ItemFailure>>,
    buffer: Bytes,
    /// The unread bytes of the current entry, and the padding after them.
    remaining: u64,
    padding: usize,
}

fn malformed() -> ItemFailure {
    disk_failure("the Docker daemon sent a truncated or malformed archive")
}

fn until_nul(field: &[u8]) -> Vec<u8> {
    field.split(|byte| *byte == 0).next().unwrap_or_default().to_vec()
}

impl<'a> Reader<'a> {
    pub(super) fn new(source: BoxStream<'a, Result<Bytes, ItemFailure>>) -> Self {
        Self { source, buffer: Bytes::new(), remaining: 0, padding: 0 }
    }

    /// Returns the next piece of the current entry's content.
    pub(super) async fn read(&mut self) -> Result<Option<Bytes>, ItemFailure> {
        if self.remaining == 0 {
            return Ok(None);
        }
        while !self.buffer.has_remaining() {
            self.buffer = self.source.try_next().await?.ok_or_else(malformed)?;
        }
        let len = self.remaining.min(self.buffer.len() as u64);
        self.remaining -= len;
        Ok(Some(self.buffer.split_to(len as usize)))
    }

    async fn read_exact(&mut self, len: u64) -> Result<Vec<u8>, ItemFailure> {
        let mut bytes = Vec::new();
        self.remaining = len;
        while let Some(piece) = self.read().await? {
            bytes.extend_from_slice(&piece);
        }
        Ok(bytes)
    }

    /// Skips the rest of the current entry, and returns the next one.
    pub(super) async fn next(&mut self) -> Result<Option<Entry>, ItemFailure> {
        while self.read().await?.is_some() {}

        let mut overrides = Overrides::default();
        loop {
            self.read_exact(self.padding as u64).await?;
            let block = self.read_exact(BLOCK as u64).await?;
            if block == [0; BLOCK] {
                return Ok(None);
            }

            let header = Header::from_byte_slice(&block);
            let len = header.entry_size().map_err(|_| malformed())?;
            match header.entry_type() {
                EntryType::XHeader => {
                    overrides =
                        overrides.with_records(&self.read_extension(len).await?).ok_or_else(malformed)?;
                }
                EntryType::GNULongName => overrides.path = Some(until_nul(&self.read_extension(len).await?)),
                EntryType::GNULongLink => overrides.link = Some(until_nul(&self.read_extension(len).await?)),
                kind => {
                    self.remaining = overrides.len.unwrap_or(len);
                    self.padding = padding(self.remaining);
                    return Ok(Some(Entry {
                        path: overrides.path.unwrap_or_else(|| header.path_bytes().into()),
                        link: overrides
                            .link
                            .unwrap_or_else(|| header.link_name_bytes().unwrap_or_default().into()),
                        kind,
                        mode: header.mode().unwrap_or_default(),
                        len: self.remaining,
                        modified: header.mtime().unwrap_or_default(),
                    }));
                }
            }
        }
    }

    async fn read_extension(&mut self, len: u64) -> Result<Vec<u8>, ItemFailure> {
        if len > EXTENSION_BYTES_MAX {
            return Err(malformed());
        }
        self.padding = padding(len);
        self.read_exact(len).await
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{StreamExt, stream};

    use super::*;

    #[tokio::test]
    async fn long_names_and_names_with_newlines_are_read_from_small_pieces() {
        let long = "n".repeat(300);
        let mut header = Header::new_gnu();
        header.set_size(1);
        let mut builder = tar::Builder::new(Vec::new());
        builder.append_data(&mut header, &long, &b"1"[..]).unwrap();
        builder.append_pax_extensions([("path", "ü\nb".as_bytes())]).unwrap();
        builder.append_data(&mut header, "b", &b"2"[..]).unwrap();
        let bytes = builder.into_inner().unwrap();

        let pieces = Vec::from_iter(bytes.chunks(100).map(|piece| Ok(Bytes::copy_from_slice(piece))));
        let mut reader = Reader::new(stream::iter(pieces).boxed());
        for (name, content) in [(&*long, "1"), ("ü\nb", "2")] {
            assert_eq!(reader.next().await.unwrap().unwrap().path, name.as_bytes());
            assert_eq!(reader.read().await.unwrap().unwrap(), content);
        }
        assert!(reader.next().await.unwrap().is_none());
    }
}
