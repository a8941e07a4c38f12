//! Turns local files into a batch's content.

use std::fs::{self, File, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, ready};
use futures_util::stream::{self, LocalBoxStream, Stream, StreamExt, TryStreamExt};
use phalanx_batch::BatchError;
use phalanx_batch::internal::{FileHashes, HashKind, InPlace, Items, Spec, origin_of};
use phalanx_jobs::items::{
    CHUNK_BYTES, ChunkHash, ChunkStore, Content, ContentError, ContentWriter, FileId, INLINE_BYTES_MAX, Item,
    Origin, transfer_files,
};

use super::file_columns::FileColumns;
use super::known_hashes::known_hashes;
use super::source::input_path;
use crate::error::{invalid, storage_error, transfer_error, unreadable};
use crate::local_files::LocalFiles;

/// A store that keeps nothing, for computing the hash of content.
pub struct Discard;

impl ChunkStore for Discard {
    fn put(&self, _: Bytes) -> BoxFuture<'_, Result<(), ContentError>> {
        Box::pin(ready(Ok(())))
    }

    fn link<'a>(&'a self, _: &'a Content) -> BoxFuture<'a, bool> {
        Box::pin(ready(true))
    }

    fn get(&self, _: ChunkHash) -> BoxFuture<'_, Result<Bytes, ContentError>> {
        Box::pin(ready(Err(ContentError("the chunk was not stored".to_owned()))))
    }
}

/// Stores the bytes of a file of about `size` bytes. A file of one chunk is closed before this waits.
pub async fn store_file(store: &dyn ChunkStore, file: File, size: u64) -> io::Result<Content> {
    let (mut writer, piece) = (ContentWriter::new(store), CHUNK_BYTES as u64);
    let mut buffer = Vec::with_capacity(size.min(piece) as usize + 1);
    // One further byte shows whether the file continues.
    while (&file)
        .take(piece + 1 - buffer.len() as u64)
        .read_to_end(&mut buffer)
        .map(|_| buffer.len() > CHUNK_BYTES)?
    {
        writer.write(&buffer[..CHUNK_BYTES]).await.map_err(io::Error::other)?;
        buffer.drain(..CHUNK_BYTES);
        // Hashing a large file never waits, and would otherwise keep Ctrl-C from being handled.
        tokio::task::consume_budget().await;
    }
    drop(file);
    writer.write(&buffer).await.map_err(io::Error::other)?;
    drop(buffer);
    writer.finish().await.map_err(io::Error::other)
}

/// Like [`store_file`], but links a file whose hash is known, and remembers the hash of any other.
async fn store_unless_known(
    store: &dyn ChunkStore,
    hashes: &FileHashes,
    mut file: File,
    path: &Path,
) -> io::Result<Content> {
    let lookup = hashes.look_up(&file, HashKind::Root)?;
    if let Some(hash) = lookup.hash
        && lookup.size() > INLINE_BYTES_MAX as u64
    {
        // Thousands of files may wait for their links.
        drop(file);
        let content = Content::Stored { len: lookup.size(), hash };
        if store.link(&content).await {
            return Ok(content);
        }
        file = File::open(path)?;
    }

    let content = store_file(store, file, lookup.size()).await?;
    if let Ok(after) = fs::metadata(path) {
        lookup.remember(content.digest(), &after);
    }
    Ok(content)
}

/// Stores a file, and returns whether it is executable. Fails if the file changes or vanishes meanwhile.
///
/// The file is not read if `hashes` has its hash, and the store has its chunks.
pub async fn send_file(
    store: &dyn ChunkStore,
    hashes: Option<&Arc<FileHashes>>,
    path: &Path,
) -> Result<(Content, bool), BatchError> {
    send_or_refer(store, None, hashes, path).await
}

/// Like [`send_file`], but only refers to the file if the run has `local_files`.
pub(super) async fn send_or_refer(
    store: &dyn ChunkStore,
    local_files: Option<&Arc<LocalFiles>>,
    hashes: Option<&Arc<FileHashes>>,
    path: &Path,
) -> Result<(Content, bool), BatchError> {
    let unreadable = |error| invalid(unreadable(path, &error));
    let version = |it: Metadata| (it.ino(), it.len(), it.modified().ok(), it.ctime(), it.ctime_nsec());
    let metadata = fs::metadata(path).map_err(unreadable)?;
    if !metadata.is_file() {
        return Err(invalid(format!("{} is not a regular file", path.display())));
    }
    let content = match local_files {
        // A run with a cache hashes the file, which must not keep Ctrl-C from being handled.
        Some(files) if metadata.len() > CHUNK_BYTES as u64 => {
            let files = files.clone();
            let hashes = hashes.cloned();
            let path = path.to_owned();
            let content = tokio::task::spawn_blocking(move || files.refer(&path, hashes.as_ref())).await;
            Ok(content.unwrap_or_else(|error| Err(error.into())).map_err(unreadable)?)
        }
        Some(files) => Ok(files.refer(path, hashes).map_err(unreadable)?),
        None => {
            let file = File::open(path).map_err(unreadable)?;
            match hashes {
                Some(hashes) => store_unless_known(store, hashes, file, path).await,
                None => store_file(store, file, metadata.len()).await,
            }
        }
    };
    let content = content
        .map_err(|error| transfer_error(&format!("cannot upload {}", path.display()), &error.to_string()))?;
    let is_executable = metadata.mode() & 0o100 != 0;
    if version(fs::metadata(path).map_err(unreadable)?) != version(metadata) {
        return Err(storage_error(format!("{} changed during the upload", path.display())));
    }
    tokio::task::consume_budget().await;
    Ok((content, is_executable))
}

/// The way in which input files reach their items.
#[derive(Clone, Copy)]
pub struct Inputs<'a> {
    route: InputRoute<'a>,
    hashes: Option<&'a Arc<FileHashes>>,
}

#[derive(Clone, Copy)]
enum InputRoute<'a> {
    /// The files are sent to the store, unless they become the files of a local run.
    Sent(&'a dyn ChunkStore, Option<&'a Arc<LocalFiles>>),
    /// Workers read the files where they are. Only a cached batch needs their hashes.
    InPlace { is_hashed: bool },
}

/// An input file as its item refers to it.
pub(super) struct Input {
    pub(super) content: Content,
    pub(super) is_executable: bool,
    pub(super) origin: Option<Origin>,
}

impl<'a> Inputs<'a> {
    pub fn of(spec: &Spec, store: &'a dyn ChunkStore, local_files: Option<&'a Arc<LocalFiles>>) -> Self {
        let route = if spec.has::<InPlace>() {
            InputRoute::InPlace { is_hashed: spec.is_cached() }
        } else {
            InputRoute::Sent(store, local_files)
        };
        Self { route, hashes: known_hashes(spec) }
    }

    /// Sends or describes the file that an item's value at `position` names.
    pub(super) async fn add(self, position: u32, path: &Path) -> Result<Input, BatchError> {
        let is_hashed = match self.route {
            InputRoute::Sent(store, local_files) => {
                let (content, is_executable) = send_or_refer(store, local_files, self.hashes, path).await?;
                return Ok(Input { content, is_executable, origin: None });
            }
            InputRoute::InPlace { is_hashed } => is_hashed,
        };

        // The times precede the hash, so that a worker notices any later change.
        let unreadable = |error| invalid(unreadable(path, &error));
        let metadata = File::open(path).and_then(|file| file.metadata()).map_err(unreadable)?;
        let origin = origin_of(position, &std::path::absolute(path).map_err(unreadable)?, &metadata);

        let mut id = FileId::default();
        if is_hashed {
            let hash = send_file(&Discard, self.hashes, path).await?.0.digest();
            id = std::array::from_fn(|at| hash[at]);
        }
        tokio::task::consume_budget().await;
        let is_executable = metadata.mode() & 0o100 != 0;
        Ok(Input { content: Content::external(metadata.len(), id), is_executable, origin: Some(origin) })
    }
}

/// Gives an item the origins of its files, if it has any.
pub(super) fn with_origins(mut item: Item, origins: Vec<Origin>) -> Result<Item, BatchError> {
    if !origins.is_empty() {
        let too_long =
            |_| invalid("the paths of an item's files are too long for --in-place: use shorter ones");
        item.set_origins(origins).map_err(too_long)?;
    }
    Ok(item)
}

/// Adds the items' files from below `root` or from their `columns`, and yields the pages with their contents.
pub fn send_pages<'a>(
    inputs: Inputs<'a>,
    (root, columns): (Option<&'a Path>, Option<&'a FileColumns>),
    pages: impl Stream<Item = Result<Items, BatchError>> + 'a,
) -> LocalBoxStream<'a, Result<Items, BatchError>> {
    if let Some(columns) = columns {
        return columns.send(inputs, pages);
    }
    let Some(root) = root else { return pages.boxed_local() };
    // `None` ends a page.
    let entries =
        pages.map_ok(|page| stream::iter((0..=page.count()).map(move |at| Ok(page.get(at))))).try_flatten();
    let transfers = entries.map(move |entry: Result<Option<Item>, BatchError>| {
        let path = entry.iter().flatten().next().map(|item| input_path(root, item)).unwrap_or_default();
        (fs::metadata(&path).map_or(0, |it| it.len()), async move {
            let Some(item) = entry? else { return Ok(None) };
            let Input { content, origin, .. } = inputs.add(0, &path).await?;
            with_origins(Item { file: Some(content), ..item }, Vec::from_iter(origin)).map(Some)
        })
    });
    let mut page = Vec::new();
    let collect = move |item: Option<Item>| {
        let is_end = item.is_none();
        page.extend(item);
        ready(Ok(is_end.then(|| Items::List(std::mem::take(&mut page)))))
    };
    transfer_files(transfers).try_filter_map(collect).boxed_local()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Calls a function for each put.
    struct Hook<F>(F);

    impl<F: Fn() + Send + Sync> ChunkStore for Hook<F> {
        fn put(&self, chunk: Bytes) -> BoxFuture<'_, Result<(), ContentError>> {
            self.0();
            Discard.put(chunk)
        }

        fn get(&self, hash: ChunkHash) -> BoxFuture<'_, Result<Bytes, ContentError>> {
            Discard.get(hash)
        }
    }

    #[tokio::test]
    async fn file_that_changes_or_vanishes_fails_the_upload_by_name() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("input");
        let changes: [fn(&Path) -> io::Result<()>; 2] =
            [|path| fs::write(path, "new"), |path| fs::remove_file(path)];
        for (len, change) in
            [CHUNK_BYTES, 2 * CHUNK_BYTES + 1].into_iter().flat_map(|len| changes.map(|it| (len, it)))
        {
            let bytes: Vec<u8> = (0..251).cycle().take(len).collect();
            fs::write(&path, &bytes).unwrap();
            assert_eq!(
                send_file(&Discard, None, &path).await.unwrap().0,
                Content::write(&Discard, &bytes).await.unwrap()
            );
            let failure = send_file(&Hook(|| drop(change(&path))), None, &path).await.unwrap_err();
            assert!(failure.to_string().contains(path.to_str().unwrap()), "{failure}");
        }
    }
}
