//! The result of one command, and the download of its output and files.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::NodeId;
use phalanx_batch::internal::ItemResult;
use phalanx_batch::{BatchError, Batches};
use phalanx_jobs::items::{BatchId, Cause, Content, ContentError};

use super::download::Download;
use crate::error::transfer_error;
use crate::results::{Destination, Saver};
use crate::staging::directory::open_directory;
use crate::staging::uplink::Uplink;
use crate::thread::on_thread;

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
        let items = batches.persistent().items(id, &indexes).await?;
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
        let Self { batches, id, index, mut record, .. } = self.clone();
        let path = directory.into();
        on_thread(move || async move {
            let uplink = Uplink::new(&batches);
            let store = uplink.store(id);
            record
                .end
                .load_partial_files(&store)
                .await
                .map_err(|error| store.explain(unread(index, &error)))?;

            let directory = open_directory(&path)?;
            let mut download =
                Download { saver: Saver::new(uplink, id, &directory, Destination::Top), skipped: None };
            download.save(&[record]).await?;
            directory.sync().await?;
            download.skipped.map_or(Ok(()), Err)
        })
        .await
    }

    async fn read(&self, content: &Content) -> Result<Bytes, BatchError> {
        let store = Uplink::new(&self.batches).store(self.id);
        content.read(&store).await.map_err(|error| store.explain(unread(self.index, &error)))
    }
}

fn unread(index: u64, error: &ContentError) -> BatchError {
    transfer_error(&format!("cannot read the result at index {index}"), &error.0)
}
