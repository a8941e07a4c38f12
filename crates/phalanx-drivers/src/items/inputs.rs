//! Reads the list of the files that a step of a pipeline finds below `inputs/`.

use bytes::{Buf, Bytes, BytesMut};
use futures_util::TryStreamExt;
use futures_util::stream::{self, BoxStream, StreamExt};
use phalanx_base::sorted::SortedSet;
use phalanx_jobs::items::{ContentError, END_BYTES_MAX, ItemFailure, ItemRun, NamedFile, TreeEntry};

use super::stage::Entries;
use super::template::valid;
use super::{Source, not_started};

/// The limit on the files, each of which takes about 30 bytes of memory.
const FILES_MAX: usize = 2_000_000;

struct Reader<'a> {
    pieces: BoxStream<'a, Result<Bytes, ContentError>>,
    buffer: BytesMut,
    /// The truncated hashes of the paths so far.
    seen: SortedSet<[u8; 16]>,
    bytes: u64,
    bytes_max: u64,
}

/// Returns an attempt's input files, with valid and distinct paths that are relative to its directory. The files may
/// have `bytes_max` bytes in total.
///
/// `source` must not also read the files, because the list occupies its threads even while it is not polled.
pub(crate) fn read_inputs<'a>(run: &ItemRun, source: &'a Source, bytes_max: u64) -> Entries<'a> {
    let Some(list) = &run.inputs else { return stream::empty().boxed() };
    let reader = Reader {
        pieces: list.stream(source),
        buffer: BytesMut::new(),
        seen: SortedSet::new(),
        bytes: 0,
        bytes_max,
    };
    let files = stream::try_unfold(reader, |mut reader| async move {
        Ok(reader.next().await?.map(|file| (file, reader)))
    });
    files.boxed()
}

impl Reader<'_> {
    async fn next(&mut self) -> Result<Option<TreeEntry>, ItemFailure> {
        let damaged = || not_started("the list of the step's input files is damaged");
        loop {
            let len = self.buffer.first_chunk().map(|len| u32::from_le_bytes(*len) as usize);
            if len.is_some_and(|len| len > 2 * END_BYTES_MAX) {
                return Err(damaged());
            }
            if let Some((len, entry)) = len.and_then(|len| Some((len, self.buffer[4..].get(..len)?))) {
                let (file, rest) = postcard::take_from_bytes(entry).map_err(|_| damaged())?;
                let age = postcard::from_bytes(rest).unwrap_or_default();
                self.buffer.advance(4 + len);
                return self.admit(file, age).map(Some).map_err(not_started);
            }
            match self.pieces.try_next().await? {
                Some(piece) => self.buffer.extend_from_slice(&piece),
                None if self.buffer.is_empty() => return Ok(None),
                None => return Err(damaged()),
            }
        }
    }

    fn admit(&mut self, file: NamedFile, age: u32) -> Result<TreeEntry, String> {
        let path = valid(file.path.strip_suffix(b"/").unwrap_or(&file.path))?;
        self.bytes = self.bytes.saturating_add(file.content.size());
        if self.bytes > self.bytes_max || self.seen.len() >= FILES_MAX {
            let bytes_max = self.bytes_max;
            return Err(format!(
                "the inputs exceed the worker's limit of {bytes_max} bytes or {FILES_MAX} files"
            ));
        }
        let hash = blake3::hash(path);
        if !self.seen.insert(std::array::from_fn(|at| hash.as_bytes()[at])) {
            let path = path.escape_ascii();
            return Err(format!(
                "two items have written the input \"{path}\": name their files with {{out}}, and if \
                 values repeat in a cached step, set out-name = \"{{#}}\" there"
            ));
        }
        let path = [b"inputs/", &file.path[..]].concat().into();
        Ok(TreeEntry::of_input(NamedFile { path, ..file }, age))
    }
}
