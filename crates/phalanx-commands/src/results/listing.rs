//! Lists a batch's items by index, in bounded memory.
//!
//! Results are recorded in any order. So the list is read in windows, each of which is one pass over the pages.

use std::collections::VecDeque;
use std::ops::Range;

use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;
use phalanx_batch::internal::{Filter, ItemResult, ResultReader, RunningItem, Status};
use phalanx_batch::{BatchError, BatchErrorKind, Batches};

use super::summary::check_not_pipeline;

/// The limits on the items with attempts in a window, and on the items of a page.
const WINDOW_MAX: usize = 32 << 10;
const PAGE_MAX: usize = 1_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ItemState {
    Waiting,
    Running,
    Succeeded,
    Failed,
    Cancelled,
    /// The batch has ended before the item.
    Unfinished,
    Unknown,
}

impl ItemState {
    pub const ALL: [Self; 7] = [
        Self::Waiting,
        Self::Running,
        Self::Succeeded,
        Self::Failed,
        Self::Cancelled,
        Self::Unfinished,
        Self::Unknown,
    ];

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
            Self::Unfinished => "unfinished",
            Self::Unknown => "unknown",
        }
    }
}

/// An item's latest attempt.
pub enum Attempt {
    /// The attempt was running at this time, in Unix milliseconds.
    Running(RunningItem, u64),
    Recorded(ItemResult),
}

pub struct ListedItem {
    pub index: u64,
    pub state: ItemState,
    pub attempt: Option<Attempt>,
    /// The item's values, if the lister [has text](ItemLister::has_text).
    pub values: Vec<String>,
}

impl ListedItem {
    fn new(index: u64, state: ItemState, attempt: Option<Attempt>) -> Self {
        Self { index, state, attempt, values: Vec::new() }
    }

    fn worker(&self) -> Option<&NodeId> {
        match self.attempt.as_ref()? {
            Attempt::Running(item, _) => Some(&item.worker),
            Attempt::Recorded(result) => {
                (result.attempt > 0 && !result.is_cached()).then_some(&result.worker)
            }
        }
    }
}

pub struct ItemQuery {
    /// The states to list, or none for all. `Running` includes the items of unreachable workers, and `Failed` the
    /// cancelled ones.
    pub states: Vec<ItemState>,
    /// The worker of the latest attempt.
    pub worker: Option<String>,
    pub first: u64,
    pub limit: Option<usize>,
}

impl ItemQuery {
    fn wants(&self, state: ItemState) -> bool {
        self.states.is_empty() || self.states.contains(&state)
    }

    fn wants_only(&self, states: &[ItemState]) -> bool {
        !self.states.is_empty() && self.states.iter().all(|state| states.contains(state))
    }

    fn matches(&self, item: &ListedItem) -> bool {
        let wider = match item.state {
            ItemState::Cancelled => ItemState::Failed,
            ItemState::Unknown if item.worker().is_some() => ItemState::Running,
            same => same,
        };
        let has_worker = self.worker.is_none() || self.worker.as_deref() == item.worker().map(NodeId::as_str);
        has_worker && (self.wants(item.state) || self.wants(wider))
    }
}

/// A reader of the items that a query selects.
pub struct ItemLister {
    pub batch: Status,
    /// Whether the items are commands whose values and output the caller may read.
    pub has_text: bool,
    batches: Batches,
    query: ItemQuery,
    /// The index of the next item, and the end of the window.
    next: u64,
    end: u64,
    /// The items of the window that have attempts, and the state of the others.
    window: SortedMap<u64, ListedItem>,
    idle_state: ItemState,
    /// The items of the window that are omitted, because their results have expired.
    expired: VecDeque<Range<u64>>,
    is_complete: bool,
}

impl ItemLister {
    pub async fn new(batches: Batches, batch: Status, query: ItemQuery) -> Result<Self, BatchError> {
        check_not_pipeline(&batch)?;
        let has_text = match batches.check_readable(batch.id).await {
            Ok(()) => batch.spec.runs_commands(),
            Err(error) if error.kind() == BatchErrorKind::Denied => false,
            Err(error) => return Err(error),
        };

        let next = query.first.max(batch.totals.expired().items);
        Ok(Self {
            batch,
            has_text,
            batches,
            query,
            next,
            end: next,
            window: SortedMap::new(),
            idle_state: ItemState::Unknown,
            expired: VecDeque::new(),
            is_complete: true,
        })
    }

    /// Returns the index from which a later query continues, unless all items were considered.
    #[must_use]
    pub fn cursor(&self) -> Option<u64> {
        (self.next < self.batch.items).then_some(self.next)
    }

    /// Fails if the query may have missed items because their state is unknown.
    pub fn check_complete(&self) -> Result<(), BatchError> {
        let message = "some running items may be unknown: the batch's scheduler does not respond, still waits for \
                       workers, or is too old to list them";
        if self.is_complete { Ok(()) } else { Err(BatchError::new(BatchErrorKind::Unavailable, message)) }
    }

    /// Returns the next items, or none at the end.
    pub async fn next_page(&mut self) -> Result<Vec<ListedItem>, BatchError> {
        let count = self.query.limit.unwrap_or(PAGE_MAX).min(PAGE_MAX);
        let mut page = Vec::new();
        while page.len() < count && self.next < self.batch.items {
            if self.next == self.end {
                self.load_window().await?;
            }
            if self.skip_expired() {
                continue;
            }

            let item =
                self.window.remove(&self.next).unwrap_or(ListedItem::new(self.next, self.idle_state, None));
            self.next += 1;
            if self.query.matches(&item) {
                page.push(item);
            } else if item.attempt.is_none() {
                self.next = self.window.keys().next().copied().unwrap_or(self.end);
            }
        }
        self.query.limit = self.query.limit.map(|limit| limit - page.len());

        if self.has_text {
            let indexes: Vec<u64> = page.iter().map(|item| item.index).collect();
            for (item, stored) in page.iter_mut().zip(self.batches.items(self.batch.id, &indexes).await?) {
                item.values =
                    stored.values.iter().map(|value| String::from_utf8_lossy(value).into_owned()).collect();
            }
        }
        Ok(page)
    }

    /// Moves past the next item if its result has expired, and returns whether it has.
    fn skip_expired(&mut self) -> bool {
        while self.expired.front().is_some_and(|expired| expired.end <= self.next) {
            self.expired.pop_front();
        }
        let Some(expired) = self.expired.front().filter(|expired| expired.contains(&self.next)) else {
            return false;
        };

        self.next = expired.end.min(self.end);
        self.window.retain(|index, _| *index >= self.next);
        true
    }

    async fn load_window(&mut self) -> Result<(), BatchError> {
        let first = self.next;
        let query = &self.query;
        let is_dense = query.states.is_empty() && query.worker.is_none();
        let mut size = WINDOW_MAX;
        self.end = self.batch.items;
        if is_dense {
            size = size.min(query.limit.unwrap_or(size));
            self.end = self.end.min(first + size as u64);
        }

        // Below this index, an item without a retained attempt may have had a result.
        let intact_from = self.batch.totals.expired().intact_from;
        let mut may_have_expired = false;
        if first < intact_from {
            self.end = self.end.min(intact_from);
            match self.batches.expired_items(self.batch.id, first..intact_from).await? {
                Some((expired, end)) => {
                    self.end = self.end.min(end);
                    self.expired = expired.into();
                }
                None => may_have_expired = true,
            }
        }

        // The results are read last, so that an item that ends meanwhile is not taken for waiting.
        let running = self.batches.running_items(self.batch.id, first..self.end).await?;
        let needs_running = query.wants(ItemState::Running) || query.wants(ItemState::Waiting);
        self.is_complete &= running.is_known || is_dense || !needs_running;
        self.idle_state = match (self.batch.state.is_finished(), running.is_known) {
            _ if may_have_expired => ItemState::Unknown,
            (true, _) => ItemState::Unfinished,
            (false, true) => ItemState::Waiting,
            (false, false) => ItemState::Unknown,
        };

        self.window = SortedMap::new();
        for item in running.items {
            let state = if item.is_unreachable { ItemState::Unknown } else { ItemState::Running };
            self.window.insert(
                item.index,
                ListedItem::new(item.index, state, Some(Attempt::Running(item, running.now_ms))),
            );
        }
        if query.wants_only(&[ItemState::Running]) {
            return Ok(());
        }
        self.load_attempts(size).await
    }

    /// Adds the recorded attempts to the window, which shrinks until it has at most `size` of them.
    async fn load_attempts(&mut self, size: usize) -> Result<(), BatchError> {
        let first = self.next;
        let only_failed = self.query.wants_only(&[ItemState::Failed, ItemState::Cancelled]);
        let filter = |end| Filter::Summaries { first, end, only_failed };

        let mut reader = ResultReader::retained(&self.batches, &self.batch, filter(self.end));
        while let Some(page) = reader.next().await? {
            page.results.into_iter().for_each(|result| self.add(result));
            while self.window.len() > size
                && let Some((index, _)) = self.window.pop_last()
            {
                self.end = index;
            }
            reader.filter = filter(self.end);
        }

        if self.batch.state.is_finished() {
            for stopped in self.batches.stopped_attempts(self.batch.id, first..self.end).await? {
                self.add(stopped);
            }
        }
        Ok(())
    }

    fn add(&mut self, result: ItemResult) {
        let is_superseded = |item: &ListedItem| item.state != self.idle_state;
        let state = match (&result.end.failure, result.is_final) {
            (_, false) if self.window.get(&result.index).is_some_and(is_superseded) => return,
            (None, _) => ItemState::Succeeded,
            _ if result.is_cancelled() => ItemState::Cancelled,
            (_, true) => ItemState::Failed,
            (_, false) => self.idle_state,
        };
        self.window
            .insert(result.index, ListedItem::new(result.index, state, Some(Attempt::Recorded(result))));
    }
}
