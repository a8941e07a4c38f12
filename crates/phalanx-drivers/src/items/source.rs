//! Reads a batch's blobs through the worker's cache.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use phalanx_jobs::items::{
    AttemptFiles, CHUNK_BYTES, ChunkHash, ChunkStore, Content, ContentError, ItemFailure, ItemRun, Pieces,
};
use tokio::sync::Semaphore;

use super::blocking;
use super::cache::{Cache, Claim, Hit, Holders, Key, Lease};
use super::directory::Directory;

/// The number of threads on which the files of one source are read and written.
const THREADS_MAX: usize = 4;

/// The kind of files that a [`Source`] reads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// The files of one item. Adding its input to the cache would cost a copy that is rarely used.
    Item,
    /// The files of the earlier steps of a pipeline.
    Inputs,
    /// The files that every worker of the batch needs.
    Uploads,
}

/// As a [`ChunkStore`], a source caches single chunks, which suits lists of files.
pub(crate) struct Source {
    pub(super) cache: Arc<Cache>,
    pub(crate) store: Arc<dyn ChunkStore>,
    /// The files that bypass the store. The cache is not used beside them.
    pub(super) files: Option<Arc<dyn AttemptFiles>>,
    pub(super) lease: Arc<Lease>,
    pub(super) holders: Holders,
    user: String,
    scope: Scope,
    threads: Semaphore,
}

pub(super) enum Lookup<T> {
    Found(T),
    /// The blob has to be fetched, and is added to the cache with the claim.
    Missing(Option<Claim>),
}

impl Source {
    pub(super) fn new(cache: &Arc<Cache>, lease: &Arc<Lease>, run: &ItemRun, scope: Scope) -> Self {
        let common = (scope == Scope::Uploads).then(|| run.store.common()).flatten();
        let held = (scope != Scope::Item).then(|| Arc::downgrade(lease));
        Self {
            cache: cache.clone(),
            files: if common.is_some() { None } else { run.files.clone() },
            store: common.unwrap_or_else(|| run.store.clone()),
            lease: lease.clone(),
            holders: Holders { lease: held.unwrap_or_default(), ..Holders::default() },
            user: run.owner.clone(),
            scope,
            threads: Semaphore::new(THREADS_MAX),
        }
    }

    /// Runs the file operations for one of possibly thousands of concurrent files.
    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, ItemFailure> {
        let _permit = self.threads.acquire().await;
        blocking(work).await
    }

    /// Returns the cache key of `content`, or `None` if such content is not cached.
    pub(super) fn key(&self, content: &Content) -> Option<Key> {
        let Content::Stored { len, hash } = *content else { return None };
        let is_cached = self.scope != Scope::Item || len > CHUNK_BYTES as u64;
        (is_cached && self.files.is_none()).then(|| Key::new(&self.user, len, hash))
    }

    /// Passes a cached blob to `read`, which may block, and returns `None` if the blob is damaged.
    pub(super) async fn lookup<T: Send + 'static>(
        &self,
        content: &Content,
        read: impl FnOnce(Hit, File) -> io::Result<Option<T>> + Clone + Send + 'static,
    ) -> Result<Lookup<T>, ItemFailure> {
        let (Some(key), mut damaged) = (self.key(content), None) else { return Ok(Lookup::Missing(None)) };
        // Another item may have replaced a damaged blob in the meantime.
        for _ in 0..2 {
            let hit = match self.cache.find(key, &self.holders, damaged).await {
                Ok(hit) => *damaged.insert(hit),
                Err(claim) => {
                    let is_wanted = self.scope != Scope::Item && !self.lease.is_tight.load(Ordering::Relaxed);
                    return Ok(Lookup::Missing(is_wanted.then_some(claim)));
                }
            };
            let (cache, read) = (self.cache.clone(), read.clone());
            let work = move || cache.read(key)?.map_or(Ok(None), |file| read(hit, file));
            if let Some(found) = self.blocking(work).await? {
                return Ok(Lookup::Found(found));
            }
        }
        Ok(Lookup::Missing(None))
    }

    /// Returns a blob of one chunk. A `len` of 0 is unknown, and leaves the verification to the caller.
    async fn chunk(&self, len: u64, hash: ChunkHash) -> Result<Bytes, ItemFailure> {
        let read = move |_, file: File| {
            let mut bytes = Vec::with_capacity(len as usize);
            let is_read = file.take(CHUNK_BYTES as u64).read_to_end(&mut bytes).is_ok();
            Ok((is_read && blake3::hash(&bytes) == hash).then_some(bytes))
        };
        let content = Content::Stored { len, hash };
        let claim = match self.lookup(&content, read).await? {
            Lookup::Found(bytes) => return Ok(bytes.into()),
            Lookup::Missing(claim) => claim,
        };
        let chunk = if len == 0 { self.store.get(hash).await? } else { content.read(&*self.store).await? };
        if let Some(claim) = claim {
            let (cache, chunk, holders) = (self.cache.clone(), chunk.clone(), self.holders.clone());
            let write = move || {
                if cache.make_space(chunk.len() as u64) {
                    claim.create()?.write_all(&chunk)?;
                    claim.commit(chunk.len() as u64, holders);
                }
                Ok(())
            };
            let _ = self.blocking(write).await;
        }
        Ok(chunk)
    }

    /// Returns the verified bytes of `content`. If they are neither small nor cached, they wait in `spools`.
    #[cfg(feature = "docker")]
    pub(crate) async fn open(&self, content: &Content, spools: &Path) -> Result<super::Spool, ItemFailure> {
        use futures_util::TryStreamExt;

        use super::Spool;

        let (len, cache) = (content.size(), self.cache.clone());
        if let Some(key) = self.key(content).filter(|_| (1..=CHUNK_BYTES as u64).contains(&len)) {
            return Ok(Spool::from_bytes(self.chunk(len, key.hash).await?.into()));
        }
        let read = |hit: Hit, file| Ok(verify(&file, hit.key, None)?.then_some(file));
        let blob = match self.lookup(content, read).await? {
            Lookup::Found(file) => return Ok(Spool::from_file(file, len)),
            Lookup::Missing(None) => None,
            Lookup::Missing(Some(claim)) => {
                self.blocking(move || {
                    Ok(claim.create().ok().filter(|_| cache.make_space(2 * len)).zip(Some(claim)))
                })
                .await?
            }
        };
        let (mut spool, claim) =
            blob.map(|(file, claim)| (Spool::from_file(file, 0), Some(claim))).unwrap_or_default();
        let mut pieces = content.stream(&*self.store);
        while let Some(piece) = pieces.try_next().await? {
            spool.write(&piece, spools).await?;
        }
        if let Some(claim) = claim {
            spool.flush(spools).await?;
            claim.commit(len, self.holders.clone());
        }
        Ok(spool)
    }

    /// Makes `path` a hard link to the verified, read-only blob of `content`. Returns false if it cannot be cached.
    #[cfg(all(feature = "process", target_os = "linux"))]
    pub(crate) async fn link(
        &self,
        content: &Content,
        directory: &Arc<Directory>,
        path: &'static Path,
    ) -> Result<bool, ItemFailure> {
        use std::fs::Permissions;
        use std::os::unix::fs::PermissionsExt;

        use futures_util::TryStreamExt;

        let Some(key) = self.key(content) else { return Ok(false) };
        let (cache, directory) = (self.cache.clone(), directory.clone());
        let link = move |file: &File| {
            // A shared tree may have made the blob executable.
            file.set_permissions(Permissions::from_mode(
                file.metadata()?.permissions().mode() & 0o111 | 0o444,
            ))?;
            io::Result::Ok(cache.link(key, &directory, path).is_ok())
        };
        let link_cached = link.clone();
        let read = move |_, file| verify(&file, key, None)?.then(|| link_cached(&file)).transpose();
        let (cache, claim) = match self.lookup(content, read).await? {
            Lookup::Found(is_linked) => return Ok(is_linked),
            Lookup::Missing(claim) => (self.cache.clone(), claim),
        };
        let create = move || {
            Ok(claim.filter(|_| cache.make_space(key.len)).and_then(|it| it.create().ok().zip(Some(it))))
        };
        let Some((mut file, claim)) = self.blocking(create).await? else { return Ok(false) };
        let mut pieces = content.stream(&*self.store);
        while let Some(piece) = pieces.try_next().await? {
            file = self.blocking(move || file.write_all(&piece).map(|()| file)).await?;
        }
        let is_linked = self.blocking(move || link(&file)).await?;
        claim.commit(key.len, self.holders.clone());
        Ok(is_linked)
    }

    /// Moves a large output that has been stored as `content` into the cache, because a later step may read it.
    pub(crate) async fn adopt(&self, content: &Content, directory: &Arc<Directory>, path: &Path) {
        if let Some(key) = self.key(content).filter(|_| !self.lease.is_tight.load(Ordering::Relaxed)) {
            let (cache, directory, path) = (self.cache.clone(), directory.clone(), path.to_owned());
            let _ = self.blocking(move || cache.adopt(key, &directory, &path)).await;
        }
    }
}

impl ChunkStore for Source {
    fn put(&self, chunk: Bytes) -> BoxFuture<'_, Result<(), ContentError>> {
        self.store.put(chunk)
    }

    fn get(&self, hash: ChunkHash) -> BoxFuture<'_, Result<Bytes, ContentError>> {
        Box::pin(async move { self.chunk(0, hash).await.map_err(|failure| ContentError(failure.message)) })
    }

    fn read_file(&self, content: &Content) -> Option<Pieces<'static>> {
        self.store.read_file(content)
    }
}

/// Returns whether `file` has the bytes of the blob `key`, and writes them to `copy`. Fails only if that write does.
pub(super) fn verify(file: &File, key: Key, copy: Option<&File>) -> io::Result<bool> {
    Ok(file.metadata().is_ok_and(|it| it.len() == key.len) && digest(file, key.len, copy)? == Some(key.hash))
}

/// Returns the hash of the first `total` bytes of `file` if they are readable, and writes them to `copy`.
pub(super) fn digest(file: &File, total: u64, mut copy: Option<&File>) -> io::Result<Option<ChunkHash>> {
    let (mut chunk, mut hashes) = (Vec::new(), Vec::new());
    for start in (0..total).step_by(CHUNK_BYTES) {
        let len = (total - start).min(CHUNK_BYTES as u64) as usize;
        if chunk.len() != len {
            chunk = vec![0; len];
        }
        if file.read_exact_at(&mut chunk, start).is_err() {
            return Ok(None);
        }
        hashes.push(blake3::hash(&chunk).into());
        copy.iter_mut().try_for_each(|copy| copy.write_all(&chunk))?;
    }
    Ok(Content::root_hash(hashes))
}
