//! Tracks the values that are not stored yet and schedules their retries, without doing any I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::planted;

/// The backoff after the first failed write. It doubles with each further failure.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The maximum backoff. It is short so that an operator who frees disk space soon sees the effect.
pub(super) const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);

/// The values that are not stored yet. Only the newest value is kept for each name.
#[derive(Default)]
pub(super) struct Backlog {
    waiting: BTreeMap<&'static str, Waiting>,
    is_writing: bool,
    is_pausing: bool,
    /// The number of backoffs since the last successful write.
    pauses: u32,
}

struct Waiting {
    value: Bytes,
    stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    New,
    UnderWay,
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
        self.waiting.insert(name, Waiting { value, stage: Stage::New });
        !std::mem::replace(&mut self.is_writing, true)
    }

    /// Requeues all failed values. Returns whether the caller must start a writer.
    pub(super) fn retry(&mut self) -> bool {
        self.is_pausing = false;
        self.forgive();
        self.has_new() && !std::mem::replace(&mut self.is_writing, true)
    }

    fn forgive(&mut self) {
        let failed = self.waiting.values_mut().filter(|waiting| waiting.stage == Stage::Failed);
        failed.for_each(|waiting| waiting.stage = Stage::New);
    }

    fn has_new(&self) -> bool {
        self.waiting.values().any(|waiting| waiting.stage == Stage::New)
    }

    /// Returns the next value to write, and marks it as in flight.
    pub(super) fn take(&mut self) -> Option<(&'static str, Bytes)> {
        let (name, next) = self.waiting.iter_mut().find(|(_, waiting)| waiting.stage == Stage::New)?;
        next.stage = Stage::UnderWay;
        Some((name, next.value.clone()))
    }

    /// Records the result of writing the in-flight value for `name`. A newer value that replaced it in the
    /// meantime stays queued.
    pub(super) fn handle_written(&mut self, name: &'static str, is_stored: bool) {
        let taken = self.waiting.get_mut(name).filter(|waiting| waiting.stage == Stage::UnderWay);
        if let Some(taken) = taken {
            taken.stage = Stage::Failed;
            if is_stored || planted!("store-left-behind") {
                self.waiting.remove(name);
            }
        }
        if is_stored {
            // The disk may now have space for the failed values too.
            self.pauses = 0;
            self.forgive();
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
    pub(super) fn begin_pause(&mut self) -> Option<Duration> {
        if !self.is_behind() || std::mem::replace(&mut self.is_pausing, true) {
            return None;
        }
        let pause = RETRY_PAUSE.saturating_mul(2_u32.saturating_pow(self.pauses));
        self.pauses = self.pauses.saturating_add(1);
        Some(pause.min(RETRY_PAUSE_MAX))
    }
}
