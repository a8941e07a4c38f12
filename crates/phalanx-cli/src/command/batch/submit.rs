//! Sends a batch or a pipeline, its items and their files to the cluster.

use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use phalanx_batch::internal::{
    Change, Items, PAGE_BYTES_MAX, Request, Response, Spec, Start, StorageRequest,
};
use phalanx_jobs::items::{BatchId, Command};
use tokio::time::timeout;

use super::cache::warn_of_untracked_file;
use super::connection::{Chunks, Connection, unexpected};
use super::content::send_pages;
use super::progress::Progress;
use super::source::Source;
use super::uploads::{UploadPlan, warn_of_lost_links};
use super::warnings;
use crate::command::interrupts::Interrupts;
use crate::exit::{Exit, Failure};
use crate::output::{Format, plural};

/// The limit on the items of a merged page.
const MERGED_ITEMS_MAX: usize = 2_048;

/// The timeout for cancelling or removing the batch before the command exits.
pub(super) const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);

/// A batch, or one step of a pipeline, that is ready to be sent.
pub(super) struct Part {
    pub(super) id: BatchId,
    pub(super) spec: Spec,
    pub(super) command: Command,
    pub(super) uploads: UploadPlan,
    pub(super) source: Source,
    /// Whether the items come from files on this machine.
    pub(super) is_local: bool,
}

/// Appends `next` to `page` if both fit into one request, and otherwise returns it. Pages of files are cut before it is
/// known which contents are inline, so most have space left.
fn merge(page: &mut Items, next: Items) -> Option<Items> {
    let fits =
        postcard::to_extend(&(&*page, &next), Vec::new()).is_ok_and(|both| both.len() <= PAGE_BYTES_MAX);
    match (page, next) {
        (Items::List(items), Items::List(more)) if fits && items.len() + more.len() <= MERGED_ITEMS_MAX => {
            items.extend(more);
            None
        }
        (_, next) => Some(next),
    }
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
        None => "the input has no items, so nothing was submitted; check the source and any patterns, or \
                 use --open for an empty queue"
            .to_owned(),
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
    let (sent, is_interrupted) = tokio::select! {
        biased;
        sent = progress.transfer("uploaded", Box::pin(send)) => (sent, false),
        signal = interrupts.next() => (Err(signalled(signal, "the submission was interrupted")), true),
    };
    drop(progress);
    match sent {
        Ok(()) => Ok(submission.items),
        Err(failure) if !submission.is_created || connection.is_local => Err(failure),
        Err(failure) if is_interrupted && abandon(connection, id).await => Err(failure),
        Err(failure) if withdraw(connection, id).await => Err(failure),
        Err(failure) => Err(failure
            .with_hint(&format!("the batch may still exist: check with `phalanx batch describe {name}`"))),
    }
}

/// Removes an incomplete submission, but keeps its files for a repetition. Returns whether that is confirmed.
async fn abandon(connection: &Connection, id: BatchId) -> bool {
    let request = Request::Storage(StorageRequest::Abandon(id));
    matches!(timeout(CLEANUP_TIMEOUT / 2, connection.call(request)).await, Ok(Ok(_)))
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
        warn_of_untracked_file(&spec, first.as_ref())?;
        warn_of_lost_links(self.connection, &spec).await;
        let empty = Items::List(Vec::new());
        let has_files = source.root.is_some() || source.file_columns.is_some();
        if second.is_none() && !has_files && uploads.stored_bytes() == 0 {
            let start = start.take_if(|_| spec.step.is_none());
            return self.create(spec, first.unwrap_or(empty), start).await;
        }
        let root = source.root.as_deref();
        if has_files || uploads.stored_bytes() > 0 {
            self.connection.prepare_transfers();
        }
        self.create(spec, empty, None).await?;
        let chunks = &self.chunks(progress);
        progress.meter.counts().total += uploads.stored_bytes() + source.bytes.unwrap_or(0);
        progress.expect_directory(root.filter(|_| source.bytes.is_none()));
        uploads.send(chunks).await?;
        let Some(first) = first else { return Ok(()) };
        let rest = second.map(|second| stream::iter([Ok(second)]).chain(source.pages.into_stream()));
        let mut pages = send_pages(
            chunks,
            (root, source.file_columns.as_ref()),
            stream::iter([Ok(first)]).chain(stream::iter(rest).flatten()),
        );
        let Some(mut page) = pages.try_next().await? else { return Ok(()) };
        while let Some(next) = pages.try_next().await? {
            if let Some(next) = if has_files { merge(&mut page, next) } else { Some(next) } {
                self.add(self.items.into(), std::mem::replace(&mut page, next), false, progress).await?;
            }
        }
        self.add(self.items.into(), page, true, progress).await.map(drop)
    }

    /// Returns the store for the batch's files.
    pub(super) fn chunks<'p>(&self, progress: &'p Progress) -> Chunks<'p>
    where
        'a: 'p,
    {
        self.connection.chunks(self.id).linked().counted(&progress.meter)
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

    /// Adds a page of items whose files are stored. Returns the index of the first one.
    pub(super) async fn add(
        &mut self,
        key: u128,
        items: Items,
        is_last: bool,
        progress: &Progress,
    ) -> Result<u64, Failure> {
        let count = items.count();
        let Response::Added { first, is_repeated } =
            self.connection.persist(Request::Add { id: self.id, key, items, is_last }).await?
        else {
            return Err(unexpected());
        };
        self.items += count;
        self.repeated += if is_repeated { count } else { 0 };
        if progress.meter.counts().total == 0 {
            progress.note(&format!("submitted {}", plural(self.items, "item")));
        }
        Ok(first)
    }
}
