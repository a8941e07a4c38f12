//! The [`ResultStore`] of `batch run --local --cache`.
//!
//! Such a run names its files by their hashes. Outputs move straight into the cache, and are read from there. An
//! output that does not fit gets an ordinary handle, and its result is not cached.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;

use crate::staging::environment::CACHED;
use crate::staging::uploads::as_path;
use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use futures_util::{StreamExt, TryStreamExt, stream};
use phalanx_batch::internal::{ResultKey, ResultScope, ResultStore, Spec, StoredResult, stored_contents};
use phalanx_batch::internal::{WholeFile, blocking};
use phalanx_jobs::items::{
    ChunkHash, ChunkStore, Command, Content, ContentError, ContentWriter, Item, ItemEnd, Pieces, Word,
    transfer_files,
};
use serde::Serialize;

use super::cache_directory::{CacheDirectory, ENTRIES, FILES};
use super::store::{LocalFiles, number_of};

/// The size of the entries at which one read ends.
const READ_BYTES: usize = 1 << 20;

/// The inputs of a local run's keys that are not in its spec.
#[derive(Serialize)]
pub(crate) struct LocalContext {
    /// The inherited environment variables.
    pub(crate) variables: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The hash of the program in the inherited `PATH`, and in the command's own.
    pub(crate) programs: [Option<ChunkHash>; 2],
}

pub(crate) fn local_context(command: &Command) -> Option<LocalContext> {
    let variables =
        std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(|name| CACHED.includes(name)));
    let variables: BTreeMap<_, _> =
        variables.map(|(name, value)| (name.into_vec(), value.into_vec())).collect();
    let expand = |word: &Word| word.expand(0, &Item::default(), &Default::default(), b"");
    let name = PathBuf::from(OsString::from_vec(expand(command.words.first()?)));
    // A relative path that is not uploaded starts at the current directory, even for an item in a fresh one.
    let is_upload = command.uploads.iter().any(|file| name.strip_prefix(".") == Ok(as_path(&file.path)));
    let name =
        if name.components().count() > 1 && !is_upload { std::path::absolute(name).ok()? } else { name };

    let searches = [variables.get(&b"PATH"[..]).cloned(), command.environment.get("PATH").map(expand)];
    let programs = searches.map(|search| {
        let is_program =
            |path: &PathBuf| path.metadata().is_ok_and(|it| it.is_file() && it.mode() & 0o111 != 0);
        let path =
            std::env::split_paths(OsStr::from_bytes(&search?)).map(|it| it.join(&name)).find(is_program)?;
        Some(WholeFile::hashed(&path, None).ok()?.1)
    });
    Some(LocalContext { variables, programs })
}

#[derive(Clone)]
pub struct LocalCache {
    files: Arc<LocalFiles>,
    directory: Arc<CacheDirectory>,
    /// Whether other machines run the items. Their programs may differ, so their results have other keys.
    is_remote: bool,
    /// Whether the run reads its files from `files`, and not from the node's store.
    bypasses_store: bool,
}

impl LocalCache {
    /// Returns `None` unless the run has a cache.
    pub fn of(files: &Arc<LocalFiles>) -> Option<Self> {
        Some(Self {
            directory: files.cache.clone()?,
            files: files.clone(),
            is_remote: false,
            bypasses_store: true,
        })
    }

    /// Returns the cache of a run on this machine, all of whose files pass through the node's store.
    pub fn beside_store(directory: CacheDirectory) -> Option<Self> {
        Some(Self { bypasses_store: false, ..Self::of(&Arc::new(LocalFiles::hashing(Some(directory))))? })
    }

    /// Returns the cache of a run on other machines, all of whose files pass through the node's store.
    pub fn remote(directory: CacheDirectory) -> Option<Self> {
        Some(Self { is_remote: true, ..Self::beside_store(directory)? })
    }

    /// Keeps an output in the cache. Returns `None` if the cache cannot take it. Blocks.
    pub(super) fn add(&self, file: Option<&File>, range: Range<u64>, tail: &[u8]) -> Option<Content> {
        let add = || {
            self.directory.reserve(range.end.saturating_sub(range.start) + tail.len() as u64)?;
            self.publish(&WholeFile::output(self.directory.random_path(FILES), file, range, tail)?)
        };
        add().inspect_err(|error| self.directory.warn(error)).ok()
    }

    /// Renames a new file in the cache to its hash. Blocks.
    fn publish(&self, temporary: &WholeFile) -> io::Result<Content> {
        self.directory.pin(&temporary.path)?;
        let (mut entry, hash) = WholeFile::hashed(&temporary.path, None)?;
        entry.path = self.directory.path(FILES, &hash);
        fs::rename(&temporary.path, &entry.path)?;
        Ok(self.files.insert_hashed(hash, entry))
    }

    /// Pins and verifies a cached file, and makes it a file of the run. Returns whether it is intact. Blocks.
    fn load(&self, content: &Content) -> bool {
        let Content::Stored { hash, .. } = *content else { return true };
        if self.files.entry(content).is_some() {
            return true;
        }

        let path = self.directory.path(FILES, &hash);
        let hashes = &self.directory.hashes;
        let open = || {
            // The pin changes the file's times, so it comes last. It fails if the file was evicted meanwhile.
            let hashed = WholeFile::hashed(&path, Some(hashes))?;
            hashes.preserve(&File::open(&path)?, || self.directory.pin(&path)).map(|()| hashed)
        };
        open()
            .is_ok_and(|(entry, actual)| actual == hash && self.files.insert_hashed(hash, entry) == *content)
    }

    async fn unblocked<T: Default + Send + 'static>(
        &self,
        work: impl FnOnce(Self) -> T + Send + 'static,
    ) -> T {
        let this = self.clone();
        blocking(move || Ok(work(this))).await.unwrap_or_default()
    }

    /// Copies content from the node's store into the cache.
    async fn import(&self, content: &Content, chunks: &dyn ChunkStore) -> io::Result<()> {
        let (this, len) = (self.clone(), content.size());
        let create = move || {
            this.directory.reserve(len)?;
            let temporary = WholeFile::output(this.directory.random_path(FILES), None, 0..0, &[])?;
            Ok((File::options().append(true).open(&temporary.path)?, temporary))
        };
        let ((mut file, temporary), mut pieces) = (blocking(create).await?, content.stream(chunks));
        while let Some(piece) = pieces.try_next().await.map_err(io::Error::other)? {
            file = blocking(move || file.write_all(&piece).map(|()| file)).await?;
        }
        let this = self.clone();
        blocking(move || this.publish(&temporary)).await.map(drop)
    }

    /// Copies a loaded file into the node's store.
    async fn export(&self, content: &Content, chunks: &dyn ChunkStore) -> Result<(), ContentError> {
        let (mut writer, mut pieces) = (ContentWriter::new(chunks), content.stream(self));
        while let Some(piece) = pieces.try_next().await? {
            writer.write(&piece).await?;
        }
        writer.finish().await?.spill(chunks).await.map(drop)
    }

    async fn keep_result(&self, end: &ItemEnd, chunks: &dyn ChunkStore) -> Option<()> {
        for content in stored_contents(end, chunks).await? {
            if number_of(&content).is_some() {
                return None;
            } else if self.files.entry(&content).is_none() {
                self.import(&content, chunks).await.inspect_err(|error| self.directory.warn(error)).ok()?;
            }
        }
        Some(())
    }

    async fn restore_results(&self, scope: &ResultScope, ends: Vec<&ItemEnd>) -> Vec<bool> {
        let mut lists = Vec::new();
        for end in &ends {
            if let Some(tree) = end.tree() {
                self.unblocked(move |this| this.load(&tree)).await;
            }
            lists.push(stored_contents(end, self).await);
        }
        let load = |this: Self| {
            Vec::from_iter(
                lists.into_iter().map(|list| list.filter(|list| list.iter().all(|it| this.load(it)))),
            )
        };
        let lists = self.unblocked(load).await;
        let (mut restored, mut exports) = (Vec::from_iter(lists.iter().map(Option::is_some)), Vec::new());
        // The node reads trees, and outputs that become values, from its own store.
        let needs_chunks = self.files.claims.needs_chunks(scope.batch);
        for (at, (list, end)) in lists.into_iter().zip(ends).enumerate() {
            for content in list
                .into_iter()
                .flatten()
                .filter(|it| needs_chunks || end.listings().any(|listing| listing == *it))
            {
                exports
                    .push((content.size(), async move { (at, self.export(&content, &*scope.chunks).await) }));
            }
        }
        for (at, exported) in transfer_files(stream::iter(exports)).boxed().collect::<Vec<_>>().await {
            restored[at] &= exported.is_ok();
        }
        restored
    }
}

/// Reads the loaded files, and has no chunks.
impl ChunkStore for LocalCache {
    fn put(&self, _: Bytes) -> BoxFuture<'_, Result<(), ContentError>> {
        Box::pin(async { Err(ContentError("the store is read-only".to_owned())) })
    }

    fn get(&self, _: ChunkHash) -> BoxFuture<'_, Result<Bytes, ContentError>> {
        Box::pin(async { Err(ContentError("the file is not in the cache".to_owned())) })
    }

    fn read_file(&self, content: &Content) -> Option<Pieces<'static>> {
        self.files.stream(content)
    }
}

impl ResultStore for LocalCache {
    fn context<'a>(&'a self, spec: &'a Spec) -> BoxFuture<'a, Option<Vec<u8>>> {
        let command = spec.command().filter(|command| command.image.is_none());
        Box::pin(self.unblocked(move |this| {
            let mut context = match &command {
                Some(command) => postcard::to_vec(&local_context(command)?).ok()?,
                None => Vec::new(),
            };
            context.extend(this.is_remote.then_some(1));
            Some(context)
        }))
    }

    fn serves(&self, content: &Content) -> bool {
        self.bypasses_store && self.files.entry(content).is_some()
    }

    fn read<'a>(
        &'a self,
        _: &'a ResultScope,
        keys: Vec<ResultKey>,
    ) -> BoxFuture<'a, Vec<Option<StoredResult>>> {
        Box::pin(self.unblocked(move |Self { directory, .. }| {
            let (mut entries, mut total) = (Vec::new(), 0);
            while let Some(key) = keys.get(entries.len()).filter(|_| total < READ_BYTES) {
                let path = directory.path(ENTRIES, key);
                let bytes = fs::read(&path).ok().filter(|_| directory.pin(&path).is_ok());
                total += bytes.as_ref().map_or(0, Vec::len);
                entries.push(bytes.map(|bytes| StoredResult { bytes: bytes.into(), needs_renewal: false }));
            }
            entries
        }))
    }

    fn write<'a>(&'a self, _: &'a ResultScope, entries: Vec<(ResultKey, Bytes)>) -> BoxFuture<'a, ()> {
        Box::pin(self.unblocked(move |Self { directory, .. }| {
            for (key, bytes) in entries {
                let path = directory.path(ENTRIES, &key);
                let written = if bytes.is_empty() {
                    fs::remove_file(path).or_else(|error| match error.kind() {
                        io::ErrorKind::NotFound => Ok(()),
                        _ => Err(error),
                    })
                } else {
                    directory.reserve(bytes.len() as u64).and_then(|()| fs::write(path, bytes))
                };

                if let Err(error) = written {
                    directory.warn(&error);
                }
            }
        }))
    }

    fn keep<'a>(&'a self, scope: &'a ResultScope, ends: Vec<&'a ItemEnd>) -> BoxFuture<'a, Vec<bool>> {
        Box::pin(async move {
            let mut kept = Vec::new();
            for end in ends {
                kept.push(self.keep_result(end, &*scope.chunks).await.is_some());
            }
            kept
        })
    }

    fn restore<'a>(&'a self, scope: &'a ResultScope, ends: Vec<&'a ItemEnd>) -> BoxFuture<'a, Vec<bool>> {
        self.restore_results(scope, ends).boxed()
    }
}
