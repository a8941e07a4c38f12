//! Sends a batch or a pipeline, its items and their files to the cluster.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::PermissionsExt;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use phalanx_batch::internal::{Change, Items, Request, Response, Spec, Start};
use phalanx_jobs::items::{BatchId, ChunkStore, Command, Content, NamedFile};
use tokio::time::timeout;

use super::connection::{Connection, unexpected};
use super::content::{Discard, store_file};
use super::progress::Progress;
use super::source::{Source, Walk, unreadable};
use super::warnings::{self, Warnings};
use crate::command::interrupts::Interrupts;
use crate::compat::remote_failure;
use crate::exit::{Exit, Failure};
use crate::output::{Format, plural};

/// The number of files that are uploaded concurrently.
const CONCURRENCY: usize = 16;

/// The timeout for cancelling or removing the batch before the command exits.
pub(super) const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);

/// A batch, or one step of a pipeline, that is ready to be sent.
pub(super) struct Part {
    pub(super) id: BatchId,
    pub(super) spec: Spec,
    pub(super) command: Command,
    pub(super) uploads: Vec<Upload>,
    pub(super) source: Source,
    /// Whether the items come from files on this machine.
    pub(super) is_local: bool,
}

/// A file that every item finds in its directory, and its local path.
pub(super) struct Upload(PathBuf, pub(super) NamedFile);

/// Hashes the files and directories of `--upload`. A path below `directory` keeps its name on the worker, so
/// that the command can use it as typed. Any other path keeps its last component.
pub(super) async fn hash_uploads(
    directory: &Path,
    paths: &[PathBuf],
    warnings: Warnings,
) -> Result<Vec<Upload>, Failure> {
    let mut files = Vec::new();
    for path in paths {
        let name: PathBuf = path.components().filter(|part| *part != Component::CurDir).collect();
        let is_below = name.components().all(|part| matches!(part, Component::Normal(_)));
        let name = if is_below { name } else { path.file_name().unwrap_or_default().into() };
        let path = directory.join(path);
        if !path.is_dir() {
            files.push((name, path));
            continue;
        }
        for below in Walk::new(path.clone(), warnings).map_err(Failure::usage)? {
            let below = below.map_err(Failure::usage)?;
            files.push((name.join(&below), path.join(&below)));
        }
    }
    files.sort();
    files.dedup();
    if let Some([(_, one), (_, other)]) = files.array_windows().find(|[one, other]| one.0 == other.0) {
        let (one, other) = (one.display(), other.display());
        return Err(Failure::usage(format!("the uploads {one} and {other} would have the same name")));
    }
    let mut uploads = Vec::new();
    for (name, path) in files {
        let (content, is_executable) = send_file(&Discard, &path).await?;
        uploads.push(Upload(
            path,
            NamedFile { path: name.into_os_string().into_vec().into(), is_executable, content },
        ));
    }
    Ok(uploads)
}

/// Stores a file, and returns whether it is executable.
async fn send_file(store: &dyn ChunkStore, path: &Path) -> Result<(Content, bool), Failure> {
    let unreadable = |error| Failure::usage(unreadable(path, &error));
    let metadata = fs::metadata(path).map_err(unreadable)?;
    if !metadata.is_file() {
        return Err(Failure::usage(format!("{} is not a regular file", path.display())));
    }
    let content = store_file(store, &File::open(path).map_err(unreadable)?).await;
    let content = content
        .map_err(|error| remote_failure(&format!("cannot upload {}", path.display()), &error.to_string()))?;
    Ok((content, metadata.permissions().mode() & 0o100 != 0))
}

/// Prints the caveats in the response to `Check` or `Create`.
pub(super) fn print_warnings(response: &Response) {
    if let Response::Warnings(warnings) = response {
        warnings.iter().for_each(|warning| warnings::print(warning));
    }
}

/// Returns the error for a source without items, unless the items of this batch arrive later.
pub(super) fn refuse_empty(spec: &Spec, is_open: bool) -> Result<(), Failure> {
    Err(Failure::usage(match &spec.step {
        Some(step) if step.each.is_some() => return Ok(()),
        Some(step) => format!("the input of step {} has no items, so nothing was submitted", step.name),
        None if is_open => return Ok(()),
        None => "the input has no items, so nothing was submitted; use --open for an empty queue".to_owned(),
    }))
}

/// Returns a failure with the exit code that a shell reports for a signal.
pub(super) fn signalled(signal: i32, message: &str) -> Failure {
    Failure::new(Exit::Program(128 + (signal & 0x7f) as u8), message)
}

/// Stores the batch or pipeline `id`, applies `start`, and returns the number of items. No item runs unless all
/// of them are stored. After a failure or a signal, removes what was submitted.
pub(super) async fn submit(
    connection: &Connection,
    (id, name): (BatchId, &str),
    (parts, start): (Vec<Part>, Option<Start>),
    format: Format,
    interrupts: &mut Interrupts,
) -> Result<u64, Failure> {
    let (mut submission, progress) = (Submission::new(connection, id), Progress::new(format));
    let send = async {
        let mut start = start;
        for part in parts {
            submission.send(part, &mut start, &progress).await?;
        }
        let Some(start) = start else { return Ok(()) };
        connection.persist(Request::Change(id, Change::Start(start))).await.map(drop)
    };
    let sent = tokio::select! {
        biased;
        sent = send => sent,
        signal = interrupts.next() => Err(signalled(signal, "the submission was interrupted")),
    };
    drop(progress);
    match sent {
        Ok(()) => Ok(submission.items),
        Err(failure) if !submission.is_created || connection.is_local || withdraw(connection, id).await => {
            Err(failure)
        }
        Err(failure) => Err(failure
            .with_hint(&format!("the batch may still exist: check with `phalanx batch describe {name}`"))),
    }
}

/// Removes a batch or pipeline, whether or not it has started. Returns whether that is confirmed.
pub(super) async fn withdraw(connection: &Connection, id: BatchId) -> bool {
    let remove = async {
        // Cancelling fails if the batch is missing or has not started, and then it is not needed.
        let _ = connection.call(Request::Change(id, Change::Cancel)).await;
        connection.call(Request::Change(id, Change::Remove)).await
    };
    matches!(timeout(CLEANUP_TIMEOUT, remove).await, Ok(Ok(_)))
}

/// The transfer of items to one batch.
pub(super) struct Submission<'a> {
    connection: &'a Connection,
    id: BatchId,
    /// Whether the batch, or an earlier step of its pipeline, may exist.
    is_created: bool,
    /// The number of items that the cluster has acknowledged.
    pub(super) items: u64,
    /// The number of those that were already added with the same key.
    pub(super) repeated: u64,
}

impl<'a> Submission<'a> {
    pub(super) fn new(connection: &'a Connection, id: BatchId) -> Self {
        Self { connection, id, is_created: false, items: 0, repeated: 0 }
    }

    /// Creates a batch or step, and stores its items. Takes `start` if one request can do all of that.
    async fn send(
        &mut self,
        part: Part,
        start: &mut Option<Start>,
        progress: &Progress,
    ) -> Result<(), Failure> {
        let Part { id, spec, uploads, mut source, .. } = part;
        self.id = id;
        let first = source.pages.next().await?;
        let second = if first.is_some() { source.pages.next().await? } else { None };
        if first.is_none() {
            refuse_empty(&spec, start.is_some_and(|start| start.is_open))?;
        }
        let stored: Vec<_> =
            uploads.iter().filter(|upload| !matches!(upload.1.content, Content::Inline(_))).collect();
        let empty = Items::List(Vec::new());
        if second.is_none() && source.root.is_none() && stored.is_empty() {
            let start = start.take_if(|_| spec.step.is_none());
            return self.create(spec, first.unwrap_or(empty), start).await;
        }
        self.create(spec, empty, None).await?;
        let chunks = &self.connection.chunks(self.id);
        let send = |Upload(path, file): &Upload| {
            let (path, expected) = (path.clone(), file.content.clone());
            async move {
                progress.note(&format!("uploading {}", path.display()));
                let changed = || Failure::failed(format!("{} changed during the upload", path.display()));
                (send_file(chunks, &path).await?.0 == expected).then_some(()).ok_or_else(changed)
            }
        };
        stream::iter(stored).map(send).buffer_unordered(CONCURRENCY).try_collect::<()>().await?;
        let (mut page, mut following) = (first, second);
        while let Some(items) = page {
            self.add(self.items.into(), items, following.is_none(), source.root.as_deref(), progress).await?;
            page = following.take();
            if page.is_some() {
                following = source.pages.next().await?;
            }
        }
        Ok(())
    }

    async fn create(&mut self, spec: Spec, items: Items, start: Option<Start>) -> Result<(), Failure> {
        let (count, was_created) = (items.count(), std::mem::replace(&mut self.is_created, true));
        let response =
            self.connection.create(Request::Create { id: self.id, spec: Box::new(spec), items, start }).await;
        self.is_created = was_created || !matches!(response, Err((_, false)));
        print_warnings(&response.map_err(|(failure, _)| failure)?);
        self.items = self.items.saturating_add(count);
        Ok(())
    }

    /// Uploads the files of a page from below `root`, and adds its items. Returns the index of the first one.
    pub(super) async fn add(
        &mut self,
        key: u128,
        mut items: Items,
        is_last: bool,
        root: Option<&Path>,
        progress: &Progress,
    ) -> Result<u64, Failure> {
        if let (Some(root), Items::List(items)) = (root, &mut items) {
            let chunks = &self.connection.chunks(self.id);
            let files = stream::iter(items).map(|item| async move {
                let path = root.join(OsStr::from_bytes(item.values.first().map_or(&[][..], |name| name)));
                item.file = Some(send_file(chunks, &path).await?.0);
                Ok::<_, Failure>(())
            });
            let mut sent = self.items;
            let count = |()| {
                sent += 1;
                progress.note(&format!("uploaded {}", plural(sent, "file")));
            };
            files.buffer_unordered(CONCURRENCY).map_ok(count).try_collect::<()>().await?;
        }
        let count = items.count();
        let Response::Added { first, is_repeated } =
            self.connection.persist(Request::Add { id: self.id, key, items, is_last }).await?
        else {
            return Err(unexpected());
        };
        self.items += count;
        self.repeated += if is_repeated { count } else { 0 };
        progress.note(&format!("submitted {}", plural(self.items, "item")));
        Ok(first)
    }
}
