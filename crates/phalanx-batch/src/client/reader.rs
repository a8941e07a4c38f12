//! Reads the recorded attempts of a batch or a pipeline, page by page.

use std::collections::VecDeque;
use std::time::Duration;

use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use phalanx_jobs::items::BatchId;

use super::{Batches, unexpected};
use crate::model::backend::{Filter, Request, Response, WAIT_MAX};
use crate::model::error::BatchError;
use crate::model::{ItemResult, Status};

/// The delay before a control node is queried again if its replica is behind.
const LAG_BACKOFF: Duration = Duration::from_secs(1);

/// The number of an item's latest attempts that are returned.
const ATTEMPTS_MAX: usize = 20;

/// The point at which a [`ResultReader`] stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Until {
    /// The control node has no further page.
    CaughtUp,
    /// At least this many pages are read, even if a failover leads to a control node that is behind.
    Pages(u64),
    /// The batch is known to be finished, or the one item that the filter selects has its result.
    Finished,
}

/// The attempts of one response.
#[derive(Debug)]
pub struct ResultPage {
    /// The selected attempts, which may be none although more follow.
    pub results: Vec<ItemResult>,
    /// The cursor from which they were read.
    pub cursor: u64,
    /// Whether the control node has no further page.
    pub is_caught_up: bool,
    /// Whether it has none, and considers the batch finished.
    pub is_end: bool,
}

/// A cursor into the attempts of one batch or step.
#[derive(Debug)]
pub struct ResultReader {
    batches: Batches,
    id: BatchId,
    /// The attempts to return.
    pub filter: Filter,
    /// How long each request waits for a result.
    pub wait: Duration,
    cursor: u64,
    until: Until,
    state: State,
    /// Whether the item of a [`Filter::Item`] has its result.
    is_item_done: bool,
}

#[derive(Debug)]
enum State {
    Reading,
    /// The control node lacks pages that exist, or cannot confirm that the batch is finished.
    Lagging,
    /// The last page was returned. A reader that has waited for the end has the status that confirms it.
    Done(Option<Box<Status>>),
}

impl ResultReader {
    /// Creates a reader that starts at the page `cursor`, and stops once it is [caught up](Until::CaughtUp).
    #[must_use]
    pub fn new(batches: &Batches, id: BatchId, filter: Filter, cursor: u64) -> Self {
        Self {
            batches: batches.clone(),
            id,
            filter,
            wait: Duration::ZERO,
            cursor,
            until: Until::CaughtUp,
            state: State::Reading,
            is_item_done: false,
        }
    }

    /// Like [`new`](Self::new), but starts after a queue's expired results.
    #[must_use]
    pub fn retained(batches: &Batches, status: &Status, filter: Filter) -> Self {
        // For a single item, the control node finds the first page, and reports whether the item has expired.
        let cursor = if let Filter::Item(_) = filter { 0 } else { status.totals.expired().pages };
        Self::new(batches, status.id, filter, cursor)
    }

    /// Sets where the reader stops, and lets it outlast an outage. A reader that has stopped continues from its cursor.
    pub fn read_until(&mut self, until: Until) {
        self.batches = self.batches.persistent();
        self.until = until;
        self.wait = if until == Until::Finished { WAIT_MAX } else { Duration::ZERO };
        self.state = State::Reading;
    }

    /// Returns where the reader stops.
    #[must_use]
    pub fn until(&self) -> Until {
        self.until
    }

    /// Returns the first page that has not been read.
    #[must_use]
    pub fn cursor(&self) -> u64 {
        self.cursor
    }

    /// Reads the pages from `cursor` on again.
    pub fn rewind(&mut self, cursor: u64) {
        self.cursor = cursor;
        self.state = State::Reading;
    }

    /// Returns whether the last page has been read.
    #[must_use]
    pub fn is_done(&self) -> bool {
        matches!(self.state, State::Done(_))
    }

    /// Returns the batch's status once the reader has read [until it finished](Until::Finished).
    #[must_use]
    pub fn final_status(&self) -> Option<&Status> {
        if let State::Done(status) = &self.state { status.as_deref() } else { None }
    }

    /// Returns the next page, or `None` after the last one.
    ///
    /// # Errors
    /// Fails if the batch was removed, the page has expired, or an outage lasts too long. The cursor then stays.
    pub async fn next(&mut self) -> Result<Option<ResultPage>, BatchError> {
        match self.state {
            State::Done(_) => return Ok(None),
            State::Lagging => _ = self.batches.sleep(LAG_BACKOFF).await,
            State::Reading => {}
        }

        let (page, next) = self.request(self.filter, self.wait).await?;
        self.state = match self.until {
            Until::CaughtUp if page.is_caught_up => State::Done(None),
            Until::Pages(count) if next >= count => State::Done(None),
            Until::Pages(_) if next == self.cursor => State::Lagging,
            Until::Finished => Box::pin(self.check_end(&page, next)).await?,
            _ => State::Reading,
        };
        self.cursor = next;
        Ok(Some(page))
    }

    /// Returns the page at the cursor, and the cursor after it.
    async fn request(&self, filter: Filter, wait: Duration) -> Result<(ResultPage, u64), BatchError> {
        self.request_from(self.cursor, filter, wait).await
    }

    async fn request_from(
        &self,
        cursor: u64,
        filter: Filter,
        wait: Duration,
    ) -> Result<(ResultPage, u64), BatchError> {
        match self
            .batches
            .call(Request::Results { id: self.id, cursor, filter, wait: wait.min(WAIT_MAX) })
            .await?
        {
            Response::Results { results, cursor: next, is_caught_up, is_end } => {
                Ok((ResultPage { results, cursor, is_caught_up, is_end }, next))
            }
            _ => Err(unexpected()),
        }
    }

    async fn check_end(&mut self, page: &ResultPage, next: u64) -> Result<State, BatchError> {
        if let Filter::Item(_) = self.filter
            && let Some(last) = page.results.last()
        {
            self.is_item_done = last.is_final && !self.is_superseded(last).await.unwrap_or(false);
        }
        let has_item = self.is_item_done && page.is_caught_up;
        if !has_item && !page.is_end {
            return Ok(State::Reading);
        }

        // The control node may have no quorum, or the batch may have been retried since.
        let status = self.batches.status(self.id, Duration::ZERO).await?;
        if has_item || (status.is_settled() && next >= status.pages) {
            return Ok(State::Done(Some(Box::new(status))));
        }
        Ok(if next == self.cursor { State::Lagging } else { State::Reading })
    }

    /// Returns whether a retry has superseded a result that was read from the cursor on.
    async fn is_superseded(&self, result: &ItemResult) -> Result<bool, BatchError> {
        let filter = Filter::Summaries { first: result.index, end: result.index + 1, only_failed: false };
        let mut cursor = self.cursor;
        loop {
            let (page, next) = match self.request_from(cursor, filter, Duration::ZERO).await {
                // Only the filter of one item skips the expired pages by itself.
                Err(error) if error.is_expired() && cursor == self.cursor => {
                    cursor = self.batches.status(self.id, Duration::ZERO).await?.totals.expired().pages;
                    self.request_from(cursor, filter, Duration::ZERO).await?
                }
                response => response?,
            };
            if page.results.iter().any(|other| other.is_final && other.round == result.round) {
                return Ok(false);
            } else if page.is_caught_up || next == cursor {
                return Ok(true);
            }
            cursor = next;
        }
    }

    /// Returns the result of the item that the filter selects, unless it has none in the pages up to `until`.
    pub(super) async fn item_result(&mut self, until: Until) -> Result<Option<ItemResult>, BatchError> {
        let mut current = None;
        loop {
            let waits = until != Until::CaughtUp && current.is_none();
            let (mut page, next) =
                self.request(self.filter, if waits { WAIT_MAX } else { Duration::ZERO }).await?;
            if let Some(last) = page.results.pop() {
                let is_current =
                    last.is_final && (last.end.failure.is_none() || !self.is_superseded(&last).await?);
                current = is_current.then_some(last);
            }

            self.cursor = next;
            let is_far_enough = match until {
                Until::CaughtUp => true,
                Until::Pages(count) => next >= count,
                Until::Finished => false,
            };
            if page.is_end || (page.is_caught_up && (current.is_some() || is_far_enough)) {
                return Ok(current);
            }
        }
    }

    /// Returns the attempts of each page until the batch is finished.
    pub fn follow(mut self) -> BoxStream<'static, Result<Vec<ItemResult>, BatchError>> {
        self.read_until(Until::Finished);
        let next =
            |mut reader: Self| async move { Ok(reader.next().await?.map(|page| (page.results, reader))) };
        stream::try_unfold(self, next).boxed()
    }

    /// Returns the last `count` attempts up to at least the end that `status` shows.
    ///
    /// # Errors
    /// Fails like [`next`](Self::next).
    pub async fn latest(mut self, status: &Status, count: usize) -> Result<Vec<ItemResult>, BatchError> {
        let mut latest = VecDeque::new();
        while let Some(page) = self.next().await? {
            latest.extend(page.results);
            latest.drain(..latest.len().saturating_sub(count));
            if self.cursor >= status.pages {
                break;
            }
        }
        Ok(latest.into())
    }
}

impl Batches {
    /// Returns the latest recorded attempts of an item, oldest first, and any that a cancellation has stopped.
    #[doc(hidden)]
    pub async fn attempts(&self, status: &Status, index: u64) -> Result<Vec<ItemResult>, BatchError> {
        let mut attempts =
            ResultReader::retained(self, status, Filter::Item(index)).latest(status, ATTEMPTS_MAX).await?;
        for stopped in self.stopped_attempts(status.id, index..index + 1).await? {
            if !attempts.last().is_some_and(|last| last.is_final && last.round >= stopped.round) {
                attempts.push(stopped);
            }
        }
        Ok(attempts)
    }
}

/// A consumer of the results of one batch or step.
pub trait ResultSink {
    /// The error that ends the reading.
    type Error: From<BatchError>;

    /// Consumes all pages of `reader`. This is called again if a step gets further results.
    fn consume(&mut self, reader: &mut ResultReader) -> impl Future<Output = Result<(), Self::Error>>;
}

/// Passes the results of a batch, or of some steps of a pipeline, to their sinks. Reads at least the results that `status`
/// counts, or until the end if `follows` is set. Returns a status whose results have all been consumed.
///
/// # Errors
/// Returns the first error of a reader or a sink.
pub async fn read_results<S: ResultSink>(
    batches: &Batches,
    status: &Status,
    follows: bool,
    concurrency: usize,
    mut sinks: Vec<(ResultReader, &mut S)>,
) -> Result<Status, S::Error> {
    if let ([], [(reader, sink)]) = (&status.steps[..], &mut sinks[..]) {
        reader.read_until(if follows { Until::Finished } else { Until::Pages(status.pages) });
        sink.consume(reader).await?;
        return Ok(reader.final_status().unwrap_or(status).clone());
    }

    let mut status = status.clone();
    if follows {
        let following = stream::iter(&mut sinks).map(|(reader, sink)| {
            reader.read_until(Until::Finished);
            sink.consume(reader)
        });
        following.buffer_unordered(concurrency).try_collect::<()>().await?;
        status = batches.final_status(status.id).await?;
    }

    // After following, a step has more results only if it was retried when its reader had ended.
    for (reader, sink) in &mut sinks {
        if let Some(step) =
            status.steps.iter().find(|step| step.id == reader.id && reader.cursor < step.pages)
        {
            reader.read_until(Until::Pages(step.pages));
            sink.consume(reader).await?;
        }
    }
    Ok(status)
}
