//! Runs an attempt whose inputs and outputs are on a shared file system.

use std::fs::{self, File, Metadata};
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use phalanx_jobs::items::{
    AttemptFiles, CHUNK_BYTES, Cause, ChunkStore, Content, ContentError, ItemEnd, ItemFailure, ItemRun,
    Keeping, Origin, Pieces,
};

use super::store::{NewFile, SharedStore};
use super::syncer::Member;
use crate::model::Spec;
use crate::model::in_place::ChangedInput;
use crate::output::{as_path, blocking};
use crate::routes::Problem;
use crate::routes::attempt_store::{ExternalFiles, attach};

/// Returns the `Origin` of the input file at the absolute `path`. `position` is the position, among the item's values, of
/// the value that names the file.
#[must_use]
pub fn origin_of(position: u32, path: &Path, metadata: &Metadata) -> Origin {
    Origin {
        position,
        path: Bytes::copy_from_slice(path.as_os_str().as_bytes()),
        len: metadata.len(),
        times: [(metadata.mtime(), metadata.mtime_nsec()), (metadata.ctime(), metadata.ctime_nsec())],
    }
}

/// Checks that this worker can run the batch of `store`. Performs blocking I/O.
pub(crate) fn admit(store: &SharedStore, spec: &Spec) -> Result<(), String> {
    check_inputs(store, spec)?;
    store.announce_owner();
    Ok(())
}

/// Checks that this worker sees the batch's input directory. An empty directory fails the check, because it is probably a
/// mount point with nothing mounted on it. The listing of a scheduled run reports that itself. Performs blocking I/O.
fn check_inputs(store: &SharedStore, spec: &Spec) -> Result<(), String> {
    let Some(directory) = store.settings.input_directory.as_deref().map(as_path) else { return Ok(()) };
    let problem = match store.as_user().and_then(|_guard| fs::read_dir(directory).map(|mut it| it.next())) {
        Ok(Some(_)) => return Ok(()),
        Ok(None) if spec.listed_directory().is_some() => return Ok(()),
        Ok(None) => "it is empty".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(format!(
        "the worker does not see the inputs in {directory:?}: {problem}; mount the same file system at that path"
    ))
}

/// Returns the current size and times of an input file. The file is opened first, because that makes an NFS client
/// revalidate its cached attributes.
fn inspect(origin: &Origin) -> io::Result<Origin> {
    use rustix::fs::{Mode, OFlags};

    let path = as_path(&origin.path);
    let file = File::from(rustix::fs::open(path, OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?);
    Ok(origin_of(origin.position, path, &file.metadata()?))
}

/// Checks that the worker still sees the shared file system, and that the input files are the ones that were submitted.
/// Performs blocking I/O.
fn check_origins(store: &SharedStore, origins: &[Origin]) -> Result<(), ItemFailure> {
    let _guard =
        store.as_user().map_err(|error| ItemFailure::new(Cause::NotStarted, &store.explain(&error)))?;
    store.check().map_err(|problem| match problem {
        Problem::Temporary(reason) => ItemFailure::new(Cause::Shortage, &reason),
        Problem::MarkerDeleted => deleted_marker(Cause::NotStarted),
    })?;

    for submitted in origins {
        let path = as_path(&submitted.path);
        let current = inspect(submitted).map_err(|error| {
            ItemFailure::new(Cause::NotStarted, &format!("cannot read {path:?}: {error}"))
        })?;

        // The user may edit an input file after the submission, so a different size or modification time is not an error
        // in itself. But if the file's ctime is earlier than the submission, no such edit has happened, and this worker
        // must be seeing a different file at the same path.
        let [(modified, _), (changed, _)] = current.times;
        let differs = (current.len, modified) != (submitted.len, submitted.times[0].0);
        if differs && store.settings.submitted_at.is_some_and(|submission| changed < submission) {
            let message =
                format!("{path:?} is not the submitted file: mount the same file system at that path");
            return Err(ItemFailure::new(Cause::NotStarted, &message));
        }
    }
    Ok(())
}

fn deleted_marker(cause: Cause) -> ItemFailure {
    ItemFailure::new(cause, &format!("{}: submit the batch again", Problem::MarkerDeleted))
}

fn storage_failure(store: &SharedStore, error: &io::Error) -> ItemFailure {
    ItemFailure::new(Cause::Storage, &store.explain(error))
}

/// Runs an attempt by calling `launch`. If the attempt succeeds, its files are durable in the store when this returns.
pub(crate) async fn run_attempt(
    store: Arc<SharedStore>,
    spec: Arc<Spec>,
    mut run: ItemRun,
    launch: impl FnOnce(ItemRun) -> BoxFuture<'static, Option<ItemEnd>>,
) -> Option<ItemEnd> {
    let member = Member::new(store.clone());
    let origins = Arc::new(run.item.origins());
    let check = {
        let store = store.clone();
        let origins = origins.clone();
        move || Ok(check_origins(&store, &origins))
    };
    if let Err(failure) = blocking(check).await.ok()? {
        return Some(failure.into());
    }

    let chunks = run.store.clone();
    let outputs = Arc::new(Files {
        store: store.clone(),
        member,
        frees_slot: run.on_exit.is_some(),
        unsynced: Mutex::default(),
        has_added: false.into(),
    });
    attach(&mut run, outputs.clone());

    let mut end = launch(run).await?;
    if end.failure.is_none()
        && let Err(error) = finish(&outputs, &spec, origins, &*chunks, &mut end).await
    {
        end = ItemEnd { log: end.log, ..storage_failure(&store, &error).into() };
    }

    // The marker may have been deleted since the attempt began.
    if end.failure.as_ref().is_some_and(|failure| failure.cause == Cause::Storage) {
        let check = move || store.as_user().map(|_guard| store.check_marker());
        if let Ok(Err(Problem::MarkerDeleted)) = blocking(check).await {
            end.failure = Some(deleted_marker(Cause::Storage));
        }
    }
    Some(end)
}

/// Makes the files of a successful attempt durable in the store. If the batch is cached and an input file has changed
/// since the submission, also marks the result with `ChangedInput`.
async fn finish(
    outputs: &Files,
    spec: &Spec,
    origins: Arc<Vec<Origin>>,
    chunks: &dyn ChunkStore,
    end: &mut ItemEnd,
) -> io::Result<()> {
    // The session that saves the results cannot read chunks. So an output that was stored as chunks needs a copy in the
    // store.
    if spec.passes_on_output() && end.files.is_empty() {
        outputs.download(&end.output, chunks).await?;
    }
    if outputs.store.settings.stores_chunks {
        let mut files = end.read_files(chunks);
        while let Some((file, _)) = files.try_next().await.map_err(io::Error::other)? {
            outputs.download(&file.content, chunks).await?;
        }
    }

    if outputs.has_added.load(Ordering::Relaxed) {
        outputs.member.sync(outputs.take_unsynced(), outputs.frees_slot).await?;
    }
    if !spec.is_cached() {
        return Ok(());
    }

    let store = outputs.store.clone();
    let has_changed = blocking(move || {
        let _guard = store.as_user()?;
        Ok(origins.iter().any(|origin| !inspect(origin).is_ok_and(|current| current == *origin)))
    });
    if has_changed.await? {
        end.fields.set(&ChangedInput).map_err(io::Error::other)?;
    }
    Ok(())
}

/// The store as one attempt uses it.
struct Files {
    store: Arc<SharedStore>,
    member: Member,
    /// Whether the next item can start while this one's files are synced.
    frees_slot: bool,
    unsynced: Mutex<Vec<NewFile>>,
    has_added: AtomicBool,
}

impl Files {
    fn take_unsynced(&self) -> Vec<NewFile> {
        std::mem::take(&mut self.unsynced.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Adds an output to the store. Blocks.
    fn add(&self, file: Option<&File>, range: Range<u64>, tail: &[u8]) -> io::Result<Content> {
        let (content, new) = self.store.add(file, range, tail)?;
        self.has_added.store(true, Ordering::Relaxed);

        let may_stay_open = new.may_stay_open();
        self.unsynced.lock().unwrap_or_else(PoisonError::into_inner).push(new);
        if !may_stay_open {
            let files = self.take_unsynced();
            files.iter().for_each(NewFile::start_writeback);
            self.store.commit(&files)?;
        }
        Ok(content)
    }

    /// Copies `content` from its chunks into a file in the store. Does nothing if the content is inline.
    async fn download(&self, content: &Content, chunks: &dyn ChunkStore) -> io::Result<()> {
        let Some(target) = content.file_id() else { return Ok(()) };
        let store = self.store.clone();
        let (id, mut file) =
            blocking(move || store.as_user().and_then(|_guard| store.create(None, 0..0, &[]))).await?;

        let mut pieces = content.stream(chunks);
        while let Some(piece) = pieces.try_next().await.map_err(io::Error::other)? {
            file = blocking(move || file.write_all(&piece).map(|()| file)).await?;
        }

        let store = self.store.clone();
        self.has_added.store(true, Ordering::Relaxed);
        blocking(move || {
            file.sync_data()?;
            let _guard = store.as_user()?;
            store.rename(id, target)
        })
        .await
    }

    fn explain(&self, error: &io::Error) -> io::Error {
        let directory = self.store.settings.path();
        io::Error::new(error.kind(), format!("{error}, in {directory:?}"))
    }
}

impl AttemptFiles for Files {
    fn keeping(&self) -> Keeping {
        if self.store.settings.stores_chunks { Keeping::Chunks } else { Keeping::Synced }
    }

    fn keep(&self, file: Option<&File>, range: Range<u64>, tail: &[u8]) -> io::Result<Option<Content>> {
        let _guard = self.store.as_user()?;
        self.add(file, range, tail).map(Some).map_err(|error| self.explain(&error))
    }

    fn stage(&self, content: &Content, target: &File) -> io::Result<bool> {
        if !content.is_external() {
            return Ok(false);
        }

        let _guard = self.store.as_user()?;
        self.store.copy_to(content, target).map(|()| true).map_err(|error| self.explain(&error))
    }
}

impl ExternalFiles for Files {
    fn read(self: Arc<Self>, content: &Content) -> Option<Pieces<'static>> {
        if !content.is_external() {
            return None;
        }

        let store = self.store.clone();
        let content = content.clone();
        let pieces = stream::iter((0..content.size()).step_by(CHUNK_BYTES)).then(move |offset| {
            let store = store.clone();
            let content = content.clone();
            blocking(move || store.as_user().and_then(|_guard| store.read(&content, offset)))
        });
        Some(pieces.map_ok(Bytes::from).map_err(|error| ContentError(error.to_string())).boxed())
    }
}
