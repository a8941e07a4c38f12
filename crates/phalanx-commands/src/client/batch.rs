//! The handle to a batch of commands.

use std::fmt;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use phalanx_batch::internal::{Amendment, Filter, Patch, ResultReader, Status};
use phalanx_batch::{Batch, BatchError, BatchState, Batches};
use phalanx_jobs::items::BatchId;

use super::download::{save_all, saved_parts};
use super::local::LocalSettings;
use super::result::CommandResult;
use crate::error::invalid;
use crate::form::ItemValues;
use crate::results::{
    Destination, ItemLister, ItemQuery, ItemState, check_not_pipeline, describe_warning, expiry_warning,
};
use crate::staging::definition::Definition;
use crate::staging::directory::{check_step_output, open_directory};
use crate::staging::in_place::refuse_download;
use crate::staging::known_hashes::known_hashes;
use crate::staging::source::{Source, SourceOptions};
use crate::staging::submission::Appender;
use crate::staging::uplink::Uplink;
use crate::staging::upload_overlay::replace_uploads;
use crate::thread::on_thread;

/// A handle to a batch or pipeline of commands. Cheap to clone. Dropping it does not affect the batch.
///
/// The handle dereferences to a [`Batch`], which waits, pauses, cancels, retries and changes settings. Indexes start at 0,
/// whereas messages and the CLI number the items from 1. The items of a pipeline belong to its steps, so
/// [attach](Self::attach) to `PIPELINE:STEP` to read their results.
///
/// # Examples
///
/// ```
/// use futures_util::TryStreamExt;
/// use phalanx_commands::CommandBatch;
///
/// # async fn example(batches: phalanx_batch::Batches) -> Result<(), phalanx_batch::BatchError> {
/// let mut results = CommandBatch::attach(&batches, "sweep").await?.results().await?;
/// while let Some(result) = results.try_next().await? {
///     if let Some(failure) = &result.failure {
///         eprintln!("{:?}: {failure}: {:?}", result.values, result.stderr().await?);
///     }
/// }
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct CommandBatch {
    batches: Batches,
    batch: Batch<()>,
    local: Arc<LocalSettings>,
}

impl CommandBatch {
    pub(super) fn new(batches: &Batches, id: BatchId, name: String, local: LocalSettings) -> Self {
        Self {
            batches: batches.clone(),
            batch: Batch::new(batches.clone(), id, name),
            local: Arc::new(local),
        }
    }

    /// Returns the batch, pipeline or step with this name, which any process may have submitted.
    ///
    /// The cluster does not store a builder's settings for local files. This handle therefore adds files without filters,
    /// and resolves paths in the current directory.
    ///
    /// # Errors
    /// Fails if there is no such batch, or if its items are not commands.
    pub async fn attach(batches: &Batches, name: &str) -> Result<Self, BatchError> {
        let Status { id, spec, steps, .. } = batches.find(name).await?;
        let class = &*spec.class.name;
        if steps.is_empty() && !spec.runs_commands() {
            return Err(invalid(format!("batch {name} runs tasks of class {class}: use `Batches::attach`")));
        }
        Ok(Self::new(batches, id, spec.name, LocalSettings::of(&Definition::default(), &[])))
    }

    /// Appends one item for each row of values to a [queue](crate::CommandBatchBuilder::queue), and sends the files that
    /// its file columns name. Returns the index of the first item, or `None` if there are no rows.
    ///
    /// # Errors
    /// Fails if the queue is closed, or if `key` was used for other items. Some items may have been added when a call
    /// fails. With an idempotency `key`, repeating the call adds only the missing ones.
    pub async fn add(
        &self,
        rows: impl IntoIterator<Item = impl IntoIterator<Item = impl ToString>>,
        key: Option<&str>,
    ) -> Result<Option<u64>, BatchError> {
        let rows: Vec<_> = rows
            .into_iter()
            .map(|row| ItemValues::Many(row.into_iter().map(|it| it.to_string()).collect()))
            .collect();
        if rows.is_empty() {
            return Ok(None);
        }
        self.append(key, self.local.source.clone(), move |_| Source::of_rows(&rows).map_err(invalid)).await
    }

    /// Like [`add`](Self::add), with one item for [each](crate::CommandBatchBuilder::each) regular file below a directory.
    /// The builder's `include`, `exclude`, `follow-links`, `no-copy` and `strict` apply.
    pub async fn add_files(
        &self,
        directory: impl Into<PathBuf>,
        key: Option<&str>,
    ) -> Result<Option<u64>, BatchError> {
        let options = SourceOptions { each: Some(directory.into()), ..self.local.source.clone() };
        self.append(key, options, |options| options.open(&[], true)).await
    }

    /// Returns the index and the values of up to `limit` items that wait for their first or next attempt, from the index
    /// `first` on. Invalid UTF-8 in a value is replaced. [`Batches::describe`] returns the reasons why items wait.
    ///
    /// # Errors
    /// Returns [`Unavailable`](phalanx_batch::BatchErrorKind::Unavailable) while the scheduler does not know which items run.
    pub async fn waiting_items(
        &self,
        first: u64,
        limit: usize,
    ) -> Result<Vec<(u64, Vec<String>)>, BatchError> {
        let query = ItemQuery { states: vec![ItemState::Waiting], worker: None, first, limit: Some(limit) };
        let mut lister = ItemLister::new(self.batches.clone(), self.status().await?, query).await?;

        let mut items = Vec::new();
        loop {
            let page = lister.next_page().await?;
            if page.is_empty() {
                return lister.check_complete().map(|()| items);
            }
            items.extend(page.into_iter().map(|item| (item.index, item.values)));
        }
    }

    /// Returns the last 20 recorded attempts of an item, oldest first, and any that a cancellation has stopped.
    pub async fn attempts(&self, index: u64) -> Result<Vec<CommandResult>, BatchError> {
        let status = self.status().await?;
        check_not_pipeline(&status)?;
        if index >= status.items {
            return Err(invalid(format!("batch {} has no item at index {index}", self.name())));
        }
        let records = self.batches.attempts(&status, index).await?;
        CommandResult::load(self.batches.clone(), status.id, records).await
    }

    /// Returns the final result of each item, in the order in which they are recorded. The stream ends when the batch is
    /// finished. It starts after a queue's expired results, which [`warnings`](Self::warnings) reports.
    ///
    /// An item that is [retried](Batch::retry) meanwhile appears again. The unfinished items of a cancelled batch have no
    /// result.
    pub async fn results(&self) -> Result<BoxStream<'static, Result<CommandResult, BatchError>>, BatchError> {
        let status = self.status().await?;
        check_not_pipeline(&status)?;

        let batches = self.batches.clone();
        let pages = ResultReader::retained(&batches, &status, Filter::Final).follow();
        let pages = pages.and_then(move |page| CommandResult::load(batches.clone(), status.id, page));
        Ok(pages.map_ok(|page| stream::iter(page).map(Ok)).try_flatten().boxed())
    }

    /// Saves the files that successful items write to `{out}` or `{outdir}` until the batch is finished, and returns its
    /// final state. Items may have failed unless that is [`BatchState::Succeeded`].
    ///
    /// For a pipeline, saves each final step in a subdirectory with its name, as `phalanx batch get` does. The files of a step
    /// that writes none are the standard outputs of its items.
    ///
    /// Under an [edition](crate::CommandBatchBuilder::edition), saves every step that is not temporary. The results of an
    /// earlier run that this one does not have are moved aside, and a strict batch fails if other files remain.
    ///
    /// A file appears only once it is complete and verified. An equal file is not downloaded again, and a different one of
    /// the same name moves to the subdirectory `.replaced`, or under the edition 2028 to `.NAME.phalanx-kept` beside the
    /// directory. A queue's expired results are skipped, as in
    /// [`results`](Self::results). All files are synced to the disk before the method returns `Ok`.
    ///
    /// # Errors
    /// Fails at once if a transfer fails, or if the directory is that of the builder's `each`. If a file's name is
    /// unusable, for example because two items have it, fails after saving all other files.
    pub async fn save_files(&self, directory: impl Into<PathBuf>) -> Result<BatchState, BatchError> {
        let this = self.clone();
        let path = directory.into();
        on_thread(move || async move {
            let status = this.status().await?;
            refuse_download(&status)?;
            for (_, destination) in saved_parts(&status) {
                match destination {
                    Destination::Step(step) => check_step_output(&this.local.step_inputs, &step, &path)?,
                    _ => this.local.check_output(&path)?,
                }
            }
            let directory =
                open_directory(&path)?.with_hashes(known_hashes(&status.parts()[0].spec).cloned());
            let directory = directory.tracking_download(&status)?.protecting(&this.local.inputs);
            save_all(&this.batches, &status, &directory).await
        })
        .await
    }

    /// Returns the reasons to doubt the results so far, such as items that have written no file. Includes the first 100
    /// warnings about the files that this handle has added or replaced.
    pub async fn warnings(&self) -> Result<Vec<String>, BatchError> {
        let status = self.status().await?;
        let warnings = status.parts().iter().flat_map(|part| {
            part.totals.warnings().into_iter().map(|group| describe_warning(&group, &part.spec))
        });
        Ok(warnings.chain(expiry_warning(&status)).chain(self.local.warnings()).collect())
    }

    /// Returns the last 64 KiB of a running item's standard output and standard error. Returns `None` if the item is not
    /// known to run, or if its worker cannot provide the output.
    pub async fn live_output(&self, index: u64) -> Result<Option<[Bytes; 2]>, BatchError> {
        let mut running = self.batches.list_running(self.id(), index..index.saturating_add(1)).await?;
        let Some(item) = running.items.pop() else { return Ok(None) };
        self.batches.live_tails(self.id(), item).await
    }

    /// Replaces or adds [uploaded](crate::CommandBatchBuilder::upload) and [shared](crate::CommandBatchBuilder::share) files,
    /// and keeps the others. Attempts that start later get the new files, for example after a [retry](Batch::retry).
    pub async fn replace_files(&self, uploads: &[PathBuf], shared: &[PathBuf]) -> Result<(), BatchError> {
        if uploads.is_empty() && shared.is_empty() {
            return Ok(());
        }
        let (this, uploads, shared) = (self.clone(), uploads.to_vec(), shared.to_vec());
        on_thread(move || async move {
            let (status, warnings) = (this.status().await?, &this.local.source.warnings);
            let mut amendment = Amendment::new(&status, Patch::default(), None)?;
            let paths = [&uploads[..], &shared];
            replace_uploads(
                &Uplink::new(&this.batches),
                &status,
                &mut amendment,
                &this.local.directory,
                paths,
                warnings,
            )
            .await?;
            warnings.report_all(&this.batches.amend(status.id, amendment).await?);
            Ok(())
        })
        .await
    }

    async fn append(
        &self,
        key: Option<&str>,
        options: SourceOptions,
        open: impl FnOnce(&SourceOptions) -> Result<Source, BatchError> + Send + 'static,
    ) -> Result<Option<u64>, BatchError> {
        let this = self.clone();
        let key = key.map(str::to_owned);
        on_thread(move || async move {
            let status = this.status().await?;
            let mut appender =
                Appender::new(Uplink::new(&this.batches), &options.warnings, &status, key.as_deref());
            appender.append(open(&options)?, Some(&options), true).await?;
            Ok(appender.written().first)
        })
        .await
    }

    async fn status(&self) -> Result<Status, BatchError> {
        self.batches.find(&self.id().to_string()).await
    }
}

impl fmt::Debug for CommandBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CommandBatch").field("name", &self.name()).finish_non_exhaustive()
    }
}

impl Deref for CommandBatch {
    type Target = Batch<()>;

    fn deref(&self) -> &Batch<()> {
        &self.batch
    }
}
