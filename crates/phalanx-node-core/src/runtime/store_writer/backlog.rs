//! Tracks the values that are not stored yet and schedules their retries, without doing any I/O.

use std::time::Duration;

use bytes::Bytes;
use phalanx_base::planted;
use phalanx_base::sorted::SortedMap;

/// The backoff after the first failed write. It doubles with each further failure.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// The maximum backoff. It is short so that an operator who frees disk space soon sees the effect.
pub(super) const RETRY_BACKOFF_MAX: Duration = Duration::from_secs(30);

/// The values that are not stored yet. Only the newest value is kept for each name.
#[derive(Default)]
pub(super) struct Backlog {
    waiting: SortedMap<&'static str, PendingValue>,
    is_writing: bool,
    is_backing_off: bool,
    /// The number of backoffs since the last successful write.
    backoffs: u32,
}

struct PendingValue {
    value: Bytes,
    stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    New,
    InFlight,
    Failed,
}

impl Backlog {
    /// Returns whether a writer is running.
    pub(super) fn is_writing(&self) -> bool {
        self.is_writing
    }

    /// Returns the names of the values that are not stored yet.
    pub(super) fn names(&self) -> Vec<&'static str> {
        self.waiting.keys().copied().collect()
    }

    /// Queues a value. Returns whether the caller must start a writer.
    pub(super) fn put(&mut self, name: &'static str, value: Bytes) -> bool {
        self.waiting.insert(name, PendingValue { value, stage: Stage::New });
        !std::mem::replace(&mut self.is_writing, true)
    }

    /// Requeues all failed values. Returns whether the caller must start a writer.
    pub(super) fn retry(&mut self) -> bool {
        self.is_backing_off = false;
        self.requeue_failed();
        self.has_new() && !std::mem::replace(&mut self.is_writing, true)
    }

    fn requeue_failed(&mut self) {
        let failed = self.waiting.values_mut().filter(|waiting| waiting.stage == Stage::Failed);
        failed.for_each(|waiting| waiting.stage = Stage::New);
    }

    fn has_new(&self) -> bool {
        self.waiting.values().any(|waiting| waiting.stage == Stage::New)
    }

    /// Returns the next value to write, and marks it as in flight.
    pub(super) fn take(&mut self) -> Option<(&'static str, Bytes)> {
        let (name, next) = self.waiting.iter_mut().find(|(_, waiting)| waiting.stage == Stage::New)?;
        next.stage = Stage::InFlight;
        Some((name, next.value.clone()))
    }

    /// Records whether the value for `name` was stored successfully. If a newer value for `name` was queued
    /// during the write, that value stays queued.
    pub(super) fn handle_written(&mut self, name: &'static str, is_stored: bool) {
        let taken = self.waiting.get_mut(name).filter(|waiting| waiting.stage == Stage::InFlight);
        if let Some(taken) = taken {
            taken.stage = Stage::Failed;
            if is_stored || planted!("store-left-behind") {
                self.waiting.remove(name);
            }
        }
        if is_stored {
            // The disk may now have space for the failed values too.
            self.backoffs = 0;
            self.requeue_failed();
        }
    }

    /// Marks the writer as stopped unless more values are queued. Returns whether it stopped.
    pub(super) fn end(&mut self) -> bool {
        self.is_writing = self.has_new();
        !self.is_writing
    }

    pub(super) fn is_behind(&self) -> bool {
        self.waiting.values().any(|waiting| waiting.stage == Stage::Failed)
    }

    /// Starts a backoff and returns its length. Returns `None` if no write has failed or a retry is already
    /// scheduled.
    pub(super) fn begin_backoff(&mut self) -> Option<Duration> {
        if !self.is_behind() || std::mem::replace(&mut self.is_backing_off, true) {
            return None;
        }
        let backoff = RETRY_BACKOFF.saturating_mul(2_u32.saturating_pow(self.backoffs));
        self.backoffs = self.backoffs.saturating_add(1);
        Some(backoff.min(RETRY_BACKOFF_MAX))
    }
}
