//! The result of one command, and the download of its output and files.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use phalanx::{BatchError, Batches, NodeId};
use phalanx_batch::internal::ItemResult;
use phalanx_jobs::items::{BatchId, Cause, ChunkStore, Content, ContentError, transfer_files};

use super::thread::on_thread;
use crate::forms::escape;
use crate::staging::directory::{Directory, is_name_taken};
use crate::staging::error::transfer_error;

/// An attempt of an item of a [`CommandBatch`](crate::CommandBatch).
#[derive(Debug, Clone)]
pub struct CommandResult {
    /// The item's index, counted from 0.
    pub index: u64,
    /// The item's values. An item for a file has the file's relative path.
    pub values: Vec<OsString>,
    /// The reason why the item has failed, or `None` if it has succeeded.
    pub failure: Option<String>,
    /// The exit code, or `None` if the item has failed for another reason, such as a signal or a timeout.
    pub exit_code: Option<i32>,
    /// A reason to doubt the result.
    pub warning: Option<String>,
    /// The worker that ran the attempt, or `None` if the result is cached or the item was cancelled before it started.
    pub worker: Option<NodeId>,
    /// The attempt's run time.
    pub duration: Duration,
    /// The CPU time, if it was measured.
    pub cpu_time: Option<Duration>,
    /// The highest memory in bytes, if it was measured.
    pub peak_memory: Option<u64>,
    batches: Batches,
    id: BatchId,
    record: ItemResult,
}

impl CommandResult {
    /// Fetches the values that belong to a page of results.
    pub(super) async fn load(
        batches: Batches,
        id: BatchId,
        page: Vec<ItemResult>,
    ) -> Result<Vec<Self>, BatchError> {
        let indexes: Vec<u64> = page.iter().map(|record| record.index).collect();
        let items = batches.items(id, &indexes).await?;
        let results = page.into_iter().zip(items).map(|(record, item)| Self {
            index: record.index,
            values: item.values.into_iter().map(|value| OsString::from_vec(value.into())).collect(),
            failure: record.end.failure.as_ref().map(|failure| match &*failure.message {
                "" => failure.cause.to_string(),
                message => format!("{}: {message}", failure.cause),
            }),
            exit_code: match record.end.failure.as_ref().map(|failure| failure.cause) {
                None => Some(0),
                Some(Cause::Exit(code)) => Some(code),
                Some(_) => None,
            },
            warning: record.end.warning().map(|warning| warning.describe("the item")),
            worker: (record.attempt > 0 && !record.is_cached()).then(|| record.worker.clone()),
            duration: Duration::from_micros(record.duration_us),
            cpu_time: record.end.usage().cpu_us.map(Duration::from_micros),
            peak_memory: record.end.usage().peak_memory,
            batches: batches.clone(),
            id,
            record,
        });
        Ok(results.collect())
    }

    /// Downloads the standard output into memory. It may have up to 1 GiB, so let items write large results to files.
    pub async fn stdout(&self) -> Result<Bytes, BatchError> {
        self.read(&self.record.end.output).await
    }

    /// Downloads the standard error into memory. It may have up to 256 MiB.
    pub async fn stderr(&self) -> Result<Bytes, BatchError> {
        self.read(&self.record.end.log).await
    }

    /// Saves this item's files like [`CommandBatch::save_files`](crate::CommandBatch::save_files). For a failed item, saves
    /// the files that it has left, which may be incomplete. Each call syncs the file system once.
    pub async fn save_files(&self, directory: impl Into<PathBuf>) -> Result<(), BatchError> {
        let (store, mut record, path) = (self.batches.chunks(self.id), self.record.clone(), directory.into());
        on_thread(move || async move {
            record.end.load_partial_files(&*store).await.map_err(|error| unread(record.index, &error))?;
            let directory = Directory::open(&path)?;
            let skipped = save(&directory, &[record], &*store).await?;
            directory.sync().await?;
            skipped.map_or(Ok(()), Err)
        })
        .await
    }

    async fn read(&self, content: &Content) -> Result<Bytes, BatchError> {
        content.read(&*self.batches.chunks(self.id)).await.map_err(|error| unread(self.index, &error))
    }
}

fn unread(index: u64, error: &ContentError) -> BatchError {
    transfer_error(&format!("cannot read the result at index {index}"), &error.0)
}

/// Saves the files of some results. Skips the files whose names are taken or unusable, and returns the first one's error.
pub(super) async fn save(
    directory: &Directory,
    results: &[ItemResult],
    store: &dyn ChunkStore,
) -> Result<Option<BatchError>, BatchError> {
    let transfers = directory.list(results, store).map(|(index, file)| {
        (file.as_ref().map_or(0, |(file, _)| file.content.size()), async move {
            let (file, time) = file.map_err(|error| unread(index, &error))?;
            let Err(cause) = directory.save(index, &file, time, store).await else { return Ok(None) };
            let context = format!("cannot save {} of item {}", escape::bytes(&file.path), index + 1);
            let error = transfer_error(&context, &cause.to_string());
            let is_unusable = is_name_taken(&cause) || cause.kind() == ErrorKind::InvalidFilename;
            if is_unusable { Ok(Some(error)) } else { Err(error) }
        })
    });
    transfer_files(transfers).try_fold(None, |first: Option<_>, next| async { Ok(first.or(next)) }).await
}
