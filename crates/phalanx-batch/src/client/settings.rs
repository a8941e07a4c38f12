//! New settings for a submitted batch.

use std::fmt::Display;
use std::time::Duration;

use phalanx_base::Resources;

use crate::model::revision::Patch;

/// The changes for [`Batch::set`](super::Batch::set) and [`Batch::retry_with`](super::Batch::retry_with).
///
/// The changes apply to every attempt that starts later. All other settings stay.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct BatchSettings(pub(super) Patch);

impl BatchSettings {
    /// Creates an empty set of changes.
    pub fn new() -> Self {
        Self::default()
    }

    /// Replaces the amounts of these resources. An item's other needs stay.
    pub fn needs(self, needs: Resources) -> Self {
        Self(Patch { needs, ..self.0 })
    }

    /// Sets the selector of the workers. An empty one matches all.
    pub fn only_on(self, selector: impl Display) -> Self {
        Self(Patch { selector: Some(selector.to_string()), ..self.0 })
    }

    /// Sets how often a failed item runs again.
    pub fn retries(self, count: u32) -> Self {
        Self(Patch { retries: Some(count), ..self.0 })
    }

    /// Sets the minimum time between a failure and the next attempt.
    pub fn retry_delay(self, time: Duration) -> Self {
        Self(Patch { retry_delay: Some(time), ..self.0 })
    }

    /// Sets the bytes up to which a command's memory doubles after each out-of-memory kill. Zero turns that off.
    pub fn max_memory(self, bytes: u64) -> Self {
        Self(Patch { max_memory: Some(bytes), ..self.0 })
    }

    /// Sets the time limit of each attempt. Zero removes it.
    pub fn timeout(self, time: Duration) -> Self {
        Self(Patch { timeout: Some(time), ..self.0 })
    }

    /// Sets the limit on running items. Zero removes it.
    pub fn max_running(self, count: u32) -> Self {
        Self(Patch { max_running: Some(count), ..self.0 })
    }

    /// Sets the number of failed items that ends the batch. Zero removes the limit.
    pub fn max_failures(self, count: u64) -> Self {
        Self(Patch { max_failures: Some(count), ..self.0 })
    }

    /// Sets the priority.
    pub fn priority(self, priority: i32) -> Self {
        Self(Patch { priority: Some(priority), ..self.0 })
    }

    /// Sets the [retention](crate::BatchBuilder::retention). For a finished batch, it counts from now.
    pub fn retention(self, period: Duration) -> Self {
        Self(Patch { retention: Some(period), ..self.0 })
    }

    /// Sets how long a worker may be unreachable before its items run elsewhere.
    pub fn lost_after(self, time: Duration) -> Self {
        Self(Patch { lost_after: Some(time), ..self.0 })
    }
}
