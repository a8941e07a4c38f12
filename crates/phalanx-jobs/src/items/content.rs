//! Byte strings of any size, stored as a tree of chunks that are named by their hashes.
//!
//! The size of the content determines the shape of its tree. A reader therefore knows the length of every chunk in
//! advance, and a forged tree cannot be deeper, wider or longer than its declared size allows.

use bytes::{Bytes, BytesMut};
use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{self, BoxStream, FuturesUnordered, StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};

/// The size of a full chunk. It leaves space for a key in a database page of 256 KiB.
pub const CHUNK_BYTES: usize = 255 << 10;

/// The size up to which content is not stored in chunks.
pub const INLINE_BYTES_MAX: usize = 1 << 10;

/// The number of chunks that a reader or a writer has in flight. Concurrent puts share a commit.
const IN_FLIGHT: usize = if cfg!(test) { 4 } else { 16 };

/// The number of hashes in a full inner chunk. Tests use a small number to get deep trees.
pub(super) const FAN_OUT: usize = if cfg!(test) { 3 } else { 1 << 10 };

/// The BLAKE3 hash of a chunk.
pub type ChunkHash = [u8; 32];

/// The name of a file on a shared file system or in a bucket: the start of a hash, or random bytes.
pub type FileId = [u8; 24];

/// Precedes a [`FileId`] in the place of a hash. A chunk's hash starts like this with a probability of 2^-64.
const EXTERNAL_PREFIX: &[u8; 8] = b"in place";

/// Precedes the number of a local run's file in the place of a hash. Finding a chunk with such a hash is infeasible.
const LOCAL_PREFIX: &[u8; 24] = b"phalanx local file no. \0";

/// The bytes of some content, in pieces of at most [`CHUNK_BYTES`].
pub type Pieces<'a> = BoxStream<'a, Result<Bytes, ContentError>>;

/// Where the bytes of some [`Content`] are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Location<'a> {
    /// In the value itself.
    Inline(&'a Bytes),
    /// In the tree of chunks with this root. A cached local run also names its files by this hash.
    Chunks(ChunkHash),
    /// In the file with this number, which belongs to a run inside this process.
    Local(u64),
    /// On a shared file system or in a bucket. The batch's spec says which.
    External(FileId),
}

/// Why content cannot be stored or read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{0}")]
pub struct ContentError(pub String);

/// An attempt's request for an input that the batch's client has kept instead of storing it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct InputRequest {
    /// The item's position in the batch.
    pub index: u64,
    /// The random number that the client presents to the worker. Only those who may change the batch can read it.
    pub token: u128,
}

/// The chunks of one batch. An implementation retries temporary failures itself.
pub trait ChunkStore: Send + Sync {
    /// Stores a chunk of at most [`CHUNK_BYTES`], and returns once it is durable.
    fn put(&self, chunk: Bytes) -> BoxFuture<'_, Result<(), ContentError>>;

    /// Like [`put`](Self::put), for a caller that has already hashed the chunk.
    fn put_hashed(&self, _hash: ChunkHash, chunk: Bytes) -> BoxFuture<'_, Result<(), ContentError>> {
        self.put(chunk)
    }

    /// Stores `_content` without its bytes, if the store has all its chunks from elsewhere. Returns whether it has.
    fn link<'a>(&'a self, _content: &'a Content) -> BoxFuture<'a, bool> {
        Box::pin(async { false })
    }

    /// Returns a chunk, which the caller verifies.
    fn get(&self, hash: ChunkHash) -> BoxFuture<'_, Result<Bytes, ContentError>>;

    /// Returns a better store for reading the files that every worker of the batch needs, if there is one.
    fn common(&self) -> Option<std::sync::Arc<dyn ChunkStore>> {
        None
    }

    /// Returns once the batch's scheduler has the request. It may be lost on its way to the client, so repeat it.
    fn request_input(&self, _request: InputRequest) -> BoxFuture<'_, Result<(), ContentError>> {
        Box::pin(async { Err(ContentError("the item's input is on a client that cannot be asked".into())) })
    }

    /// Waits until the client answers the request with `token` over a direct connection, which may never happen. The
    /// stream also ends if the connection breaks. Poll this before sending the request.
    fn receive_input(&self, _token: u128) -> BoxFuture<'_, BoxStream<'static, Bytes>> {
        Box::pin(std::future::pending())
    }

    /// Returns the bytes of `_content` if the store has it as a whole file, instead of as chunks.
    fn read_file(&self, _content: &Content) -> Option<Pieces<'static>> {
        None
    }
}

/// A byte string, or a reference to one.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Content {
    /// The bytes themselves.
    Inline(Bytes),
    /// Bytes in a [`ChunkStore`]. Up to [`CHUNK_BYTES`], the chunk is the content. Otherwise it holds the
    /// hashes of the content's parts.
    Stored {
        /// The size of the content.
        len: u64,
        /// The root chunk.
        hash: ChunkHash,
    },
}

impl Default for Content {
    fn default() -> Self {
        Self::Inline(Bytes::new())
    }
}

impl Content {
    /// Returns the size in bytes.
    #[must_use]
    pub fn size(&self) -> u64 {
        match self {
            Self::Inline(bytes) => bytes.len() as u64,
            Self::Stored { len, .. } => *len,
        }
    }

    /// Returns the handle of a file at an [external](Location::External) location.
    #[must_use]
    pub fn external(len: u64, id: FileId) -> Self {
        Self::handle(len, EXTERNAL_PREFIX, &id)
    }

    /// Returns the handle of a [local](Location::Local) file.
    #[must_use]
    pub fn local(len: u64, number: u64) -> Self {
        Self::handle(len, LOCAL_PREFIX, &number.to_le_bytes())
    }

    fn handle(len: u64, prefix: &[u8], name: &[u8]) -> Self {
        let mut hash = ChunkHash::default();
        hash[..prefix.len()].copy_from_slice(prefix);
        hash[prefix.len()..].copy_from_slice(name);
        Self::Stored { len, hash }
    }

    /// Returns where the bytes are.
    #[must_use]
    pub fn location(&self) -> Location<'_> {
        let hash = match self {
            Self::Inline(bytes) => return Location::Inline(bytes),
            Self::Stored { hash, .. } => hash,
        };

        if let Some(id) = hash.strip_prefix(EXTERNAL_PREFIX).and_then(<[u8]>::first_chunk) {
            Location::External(*id)
        } else if let Some(number) = hash.strip_prefix(LOCAL_PREFIX).and_then(<[u8]>::first_chunk) {
            Location::Local(u64::from_le_bytes(*number))
        } else {
            Location::Chunks(*hash)
        }
    }

    /// Returns whether the bytes are at an [external](Location::External) location, so that the cluster has no copy.
    #[must_use]
    pub fn is_external(&self) -> bool {
        matches!(self.location(), Location::External(_))
    }

    /// Returns the name that the content has on a shared file system, if it can be there.
    #[must_use]
    pub fn file_id(&self) -> Option<FileId> {
        match self.location() {
            Location::External(id) => Some(id),
            Location::Chunks(hash) => hash.first_chunk().copied(),
            Location::Inline(_) | Location::Local(_) => None,
        }
    }

    /// Returns the first half of the content's hash.
    #[must_use]
    pub fn token(&self) -> u128 {
        let hash = self.digest();
        u128::from_le_bytes(std::array::from_fn(|at| hash[at]))
    }

    /// Returns the hash that the content has, or would have if it were stored.
    #[must_use]
    pub fn digest(&self) -> ChunkHash {
        match self {
            Self::Inline(bytes) => blake3::hash(bytes).into(),
            Self::Stored { hash, .. } => *hash,
        }
    }

    /// Returns the hash of the stored content whose pieces of [`CHUNK_BYTES`] have these hashes.
    #[must_use]
    pub fn root_hash(mut hashes: Vec<ChunkHash>) -> Option<ChunkHash> {
        let parent = |parts: &[ChunkHash]| match parts {
            [only] => *only,
            _ => blake3::hash(parts.as_flattened()).into(),
        };
        while hashes.len() > 1 {
            hashes = hashes.chunks(FAN_OUT).map(parent).collect();
        }
        hashes.pop()
    }

    /// Stores `bytes`.
    ///
    /// # Errors
    /// Returns the store's error.
    pub async fn write(store: &dyn ChunkStore, bytes: &[u8]) -> Result<Self, ContentError> {
        let mut writer = ContentWriter::new(store);
        writer.write(bytes).await?;
        writer.finish().await
    }

    /// Returns the verified bytes in pieces of at most [`CHUNK_BYTES`].
    pub fn stream<'a>(&self, store: &'a dyn ChunkStore) -> Pieces<'a> {
        match *self {
            Self::Inline(ref bytes) => {
                let bytes = bytes.clone();
                let starts = stream::iter((0..bytes.len()).step_by(CHUNK_BYTES));
                starts.map(move |start| Ok(bytes.slice(start..bytes.len().min(start + CHUNK_BYTES)))).boxed()
            }
            Self::Stored { len, hash } => {
                if let Some(pieces) = store.read_file(self) {
                    return pieces;
                }
                if self.is_external() {
                    let message =
                        "the cluster has no copy of the file: read it in the batch's output directory";
                    return stream::iter([Err(ContentError(message.to_owned()))]).boxed();
                }
                let chunks = leaves(store, len, hash).map_ok(move |(len, hash)| get(store, len, hash));
                chunks.try_buffered(IN_FLIGHT).boxed()
            }
        }
    }

    /// Returns the hashes of all chunks. Reads only the inner ones.
    ///
    /// # Errors
    /// Returns an error if an inner chunk is missing or corrupt.
    pub async fn chunks(&self, store: &dyn ChunkStore) -> Result<Vec<ChunkHash>, ContentError> {
        let Self::Stored { len, hash } = *self else { return Ok(Vec::new()) };
        if self.is_external() {
            return Ok(Vec::new());
        }

        let mut level: Vec<_> = leaves(store, len, hash).map_ok(|(_, hash)| hash).try_collect().await?;
        let mut all = level.clone();
        while level.len() > 1 {
            level = level.chunks(FAN_OUT).filter_map(|parts| Self::root_hash(parts.to_vec())).collect();
            all.extend(&level);
        }
        Ok(all)
    }

    /// Returns all bytes. The caller checks the [size](Self::size) first.
    ///
    /// # Errors
    /// Returns an error if a chunk is missing or corrupt.
    pub async fn read(&self, store: &dyn ChunkStore) -> Result<Bytes, ContentError> {
        if let Self::Inline(bytes) = self {
            return Ok(bytes.clone());
        }
        let mut pieces = self.stream(store);
        let mut bytes = Vec::new();
        while let Some(piece) = pieces.try_next().await? {
            bytes.extend_from_slice(&piece);
        }
        Ok(bytes.into())
    }
}

/// Returns a chunk if it has the expected length and hash.
async fn get(store: &dyn ChunkStore, len: u64, hash: ChunkHash) -> Result<Bytes, ContentError> {
    let chunk = store.get(hash).await?;
    let hash = blake3::Hash::from(hash);
    if chunk.len() as u64 == len && blake3::hash(&chunk) == hash {
        return Ok(chunk);
    }
    Err(ContentError(format!("the chunk {hash} is corrupt: it does not have the expected hash and length")))
}

/// Returns the length and the hash of each leaf of a tree, in order.
fn leaves(
    store: &dyn ChunkStore,
    len: u64,
    hash: ChunkHash,
) -> BoxStream<'_, Result<(u64, ChunkHash), ContentError>> {
    let next = move |mut stack: Vec<(u64, ChunkHash)>| async move {
        while let Some((len, hash)) = stack.pop() {
            let mut span = CHUNK_BYTES as u64;
            if len <= span {
                return Ok(Some(((len, hash), stack)));
            }
            while len.div_ceil(span) > FAN_OUT as u64 {
                span *= FAN_OUT as u64;
            }
            let hashes = get(store, len.div_ceil(span) * blake3::OUT_LEN as u64, hash).await?;
            let parts = hashes.as_chunks().0.iter().enumerate().rev();
            stack.extend(parts.map(|(number, hash)| (span.min(len - number as u64 * span), *hash)));
        }
        Ok(None)
    };
    stream::try_unfold(vec![(len, hash)], next).boxed()
}

/// Stores content piece by piece, in bounded memory. The result depends only on the bytes.
pub struct ContentWriter<'a> {
    store: &'a dyn ChunkStore,
    buffer: BytesMut,
    len: u64,
    /// The hashes that have no parent yet, for each level of the tree from the leaves up.
    levels: Vec<Vec<ChunkHash>>,
    puts: FuturesUnordered<BoxFuture<'a, Result<(), ContentError>>>,
    /// Whether a write has failed or was cancelled, so that chunks may be missing.
    is_broken: bool,
}

phalanx_base::opaque_debug!(ContentWriter<'a>);

impl<'a> ContentWriter<'a> {
    /// Starts empty content.
    #[must_use]
    pub fn new(store: &'a dyn ChunkStore) -> Self {
        let puts = FuturesUnordered::new();
        Self { store, buffer: BytesMut::new(), len: 0, levels: Vec::new(), puts, is_broken: false }
    }

    /// Appends bytes. If this fails or is cancelled, all later calls fail.
    ///
    /// # Errors
    /// Returns the store's error.
    pub async fn write(&mut self, mut bytes: &[u8]) -> Result<(), ContentError> {
        self.begin()?;
        self.len += bytes.len() as u64;
        while !bytes.is_empty() {
            let (head, rest) = bytes.split_at(bytes.len().min(CHUNK_BYTES - self.buffer.len()));
            self.buffer.extend_from_slice(head);
            bytes = rest;
            if self.buffer.len() == CHUNK_BYTES {
                let chunk = std::mem::take(&mut self.buffer).freeze();
                self.add(0, chunk).await?;
            }
        }
        self.is_broken = false;
        Ok(())
    }

    /// Returns the content once all of it is durable.
    ///
    /// # Errors
    /// Returns the store's error.
    pub async fn finish(mut self) -> Result<Content, ContentError> {
        self.begin()?;
        let tail = std::mem::take(&mut self.buffer).freeze();
        if self.len <= INLINE_BYTES_MAX as u64 {
            return Ok(Content::Inline(tail));
        }
        let mut root = if tail.is_empty() { None } else { Some(self.put(tail).await?) };
        for mut hashes in std::mem::take(&mut self.levels) {
            hashes.extend(root);
            root =
                if hashes.len() > 1 { Some(self.put(hashes.concat().into()).await?) } else { hashes.pop() };
        }
        while self.puts.try_next().await?.is_some() {}
        Ok(root.map_or_else(Content::default, |hash| Content::Stored { len: self.len, hash }))
    }

    fn begin(&mut self) -> Result<(), ContentError> {
        match std::mem::replace(&mut self.is_broken, true) {
            true => {
                Err(ContentError("cannot store the content: an earlier write did not complete".to_owned()))
            }
            false => Ok(()),
        }
    }

    /// Stores a full chunk, and each of its ancestors that it completes.
    async fn add(&mut self, mut level: usize, mut chunk: Bytes) -> Result<(), ContentError> {
        loop {
            let hash = self.put(chunk).await?;
            self.levels.resize(self.levels.len().max(level + 1), Vec::new());
            self.levels[level].push(hash);
            if self.levels[level].len() < FAN_OUT {
                return Ok(());
            }
            chunk = std::mem::take(&mut self.levels[level]).concat().into();
            level += 1;
        }
    }

    /// Starts to store a chunk, and returns its hash.
    async fn put(&mut self, chunk: Bytes) -> Result<ChunkHash, ContentError> {
        if self.puts.len() >= IN_FLIGHT {
            self.puts.try_next().await?;
        }
        let hash = blake3::hash(&chunk).into();
        self.puts.push(self.store.put_hashed(hash, chunk));
        // A put starts only when it is polled.
        while let Some(Some(done)) = self.puts.next().now_or_never() {
            done?;
        }
        Ok(hash)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::collections::BTreeMap;
    use std::future::{pending, ready};
    use std::sync::Mutex;

    use super::*;

    #[derive(Default)]
    pub(crate) struct Memory {
        chunks: Mutex<BTreeMap<ChunkHash, Bytes>>,
        is_stalled: bool,
        is_full: bool,
    }

    impl ChunkStore for Memory {
        fn put(&self, chunk: Bytes) -> BoxFuture<'_, Result<(), ContentError>> {
            self.chunks.lock().unwrap().insert(blake3::hash(&chunk).into(), chunk);
            let result = if self.is_full { Err(ContentError("full".into())) } else { Ok(()) };
            if self.is_stalled {
                pending().boxed()
            } else {
                tokio::task::yield_now().map(|()| result).boxed()
            }
        }

        fn get(&self, hash: ChunkHash) -> BoxFuture<'_, Result<Bytes, ContentError>> {
            ready(self.chunks.lock().unwrap().get(&hash).cloned().ok_or(ContentError("lost".into()))).boxed()
        }
    }

    fn noise(len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        blake3::Hasher::new().finalize_xof().fill(&mut bytes);
        bytes
    }

    #[tokio::test]
    async fn content_of_every_shape_is_read_back_however_it_was_split() {
        let all = noise(14 * CHUNK_BYTES);
        let edges =
            [1, 2, 3, 4, 9, 10, 12, 13].map(|chunks| [chunks * CHUNK_BYTES, chunks * CHUNK_BYTES + 1]);
        for len in edges.concat().into_iter().chain([0, INLINE_BYTES_MAX, INLINE_BYTES_MAX + 1]) {
            let store = Memory::default();
            let bytes = &all[..len];
            let mut writer = ContentWriter::new(&store);
            for piece in bytes.chunks(70_001) {
                writer.write(piece).await.unwrap();
            }
            let content = writer.finish().await.unwrap();
            assert!(content.read(&store).await.unwrap() == bytes, "{len}");
            assert_eq!(content, Content::write(&store, bytes).await.unwrap());
            if let Content::Stored { hash, .. } = content {
                let hashes = bytes.chunks(CHUNK_BYTES).map(|chunk| blake3::hash(chunk).into());
                assert_eq!(Content::root_hash(hashes.collect()), Some(hash));
            }
            assert_eq!(matches!(content, Content::Inline(_)), len <= INLINE_BYTES_MAX);
        }
    }

    /// Stored results and cache keys contain these bytes.
    #[test]
    fn handles_are_stable() {
        let stored = |hash: &[u8; 32]| Content::Stored { len: 3, hash: *hash };
        let id = *b"abcdefghijklmnopqrstuvwx";

        let external = stored(b"in placeabcdefghijklmnopqrstuvwx");
        assert_eq!(Content::external(3, id), external);
        assert_eq!(external.location(), Location::External(id));

        let local = stored(b"phalanx local file no. \0\x07\0\0\0\0\0\0\0");
        assert_eq!(Content::local(3, 7), local);
        assert_eq!(local.location(), Location::Local(7));

        assert_eq!(stored(&[1; 32]).location(), Location::Chunks([1; 32]));
    }

    #[tokio::test]
    async fn forged_size_and_corrupt_chunk_are_detected() {
        let store = Memory::default();
        let content = Content::write(&store, &noise(4 * CHUNK_BYTES + 9)).await.unwrap();
        let Content::Stored { len, hash } = content else { panic!() };
        for len in [0, 5, len - 1, len + 1, 2 * CHUNK_BYTES as u64, u64::MAX] {
            assert!(Content::Stored { len, hash }.read(&store).await.is_err(), "{len}");
        }
        let chunks = store.chunks.lock().unwrap().clone();
        for (hash, chunk) in chunks {
            store.chunks.lock().unwrap().insert(hash, vec![0; chunk.len()].into());
            assert!(content.read(&store).await.unwrap_err().0.contains("corrupt"));
            store.put(chunk).await.unwrap();
        }
    }

    #[tokio::test]
    async fn writer_bounds_its_puts_and_never_finishes_incomplete_content() {
        let store = Memory { is_stalled: true, ..Memory::default() };
        let bytes = noise(9 * CHUNK_BYTES);
        let mut writer = ContentWriter::new(&store);
        assert!(writer.write(&bytes).now_or_never().is_none());
        assert_eq!(store.chunks.lock().unwrap().len(), IN_FLIGHT);
        assert!(writer.finish().await.is_err());

        let store = Memory { is_full: true, ..Memory::default() };
        assert_eq!(Content::write(&store, &bytes[..2_000]).await.unwrap_err().0, "full");
    }
}
