//! Limits on the memory that one worker can make its control node use.
//!
//! | data from a worker | limit |
//! |---|---|
//! | task states, for classes whose events are handled here | [`STATES_BYTES_MAX`] |
//! | the queued and the dispatched events of each of five boots | [`EVENTS_BYTES_MAX`] each |
//! | task IDs with their classes and instances | [`TASKS_MAX`], about 500 bytes each |
//! | labels and classes | one frame, 16 KiB |
//!
//! The total is about 440 MiB across all boots of the worker. Each limit is the sum of the largest legal
//! values, so a typically configured worker stays far below it. Exceeding a limit affects only that worker,
//! which loses a task state or its link.

use phalanx_base::sorted::SortedMap;

use crate::class::JOB_CLASSES_MAX;
use crate::events::{EVENTS_IN_FLIGHT_BYTES_MAX, EVENTS_IN_FLIGHT_MAX, LOGS_MAX};
use crate::wire::{CHECKPOINT_BYTES_MAX, EventBody, PAYLOAD_BYTES_MAX, TaskId};

/// The maximum total size of a worker's task states: the default task limit (4,096) times the largest
/// checkpoint.
pub(super) const STATES_BYTES_MAX: usize = 4_096 * CHECKPOINT_BYTES_MAX;

/// The maximum number of event log entries that a control node queues for one worker. This limit and
/// `EVENTS_BYTES_MAX` are twice what the worker may have in flight, because after a lost link the worker can
/// resend entries that the event handlers are still processing.
pub(super) const ENTRIES_MAX: usize = 2 * EVENTS_IN_FLIGHT_MAX;
pub(super) const EVENTS_BYTES_MAX: usize = 2 * (EVENTS_IN_FLIGHT_BYTES_MAX + PAYLOAD_BYTES_MAX);

/// The maximum number of tasks that a control node tracks per worker. It is twice the number of event logs
/// that a worker can have, to allow for tasks that are still starting.
pub(super) const TASKS_MAX: usize = 2 * LOGS_MAX;

/// The maximum number of job classes per worker: the limit for application classes, doubled to allow for the
/// built-in classes of later versions.
pub(super) const CLASSES_MAX: usize = 2 * JOB_CLASSES_MAX;

/// A memory limit that a worker has exceeded. The message states the consequence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum LimitExceeded {
    /// The worker's task states exceed [`STATES_BYTES_MAX`].
    #[error(
        "its task states exceed {STATES_BYTES_MAX} bytes: the event handlers of further tasks restart \
         without their state"
    )]
    States,
    /// The control node holds too many task event logs left over from interrupted sessions. Those sessions
    /// ended before the worker had listed all its logs.
    #[error(
        "it listed more than {TASKS_MAX} tasks in interrupted sessions: they are dropped until it lists \
         them again"
    )]
    Tasks,
    /// The worker restarted too often while event handlers for the tasks of its earlier processes were still
    /// running.
    #[error(
        "it restarts repeatedly while event handlers are busy: those handlers are cancelled, and are not \
         notified that their tasks are lost"
    )]
    Boots,
}

/// The batches of one boot's events that handlers are processing.
#[derive(Debug, Default)]
pub(super) struct DispatchedBatches {
    /// The entry count and size in bytes of each batch.
    batches: SortedMap<TaskId, (usize, usize)>,
    entries: usize,
    bytes: usize,
}

impl DispatchedBatches {
    pub(super) fn has_capacity(&self) -> bool {
        self.entries < ENTRIES_MAX && self.bytes < EVENTS_BYTES_MAX
    }

    pub(super) fn begin(&mut self, task: &TaskId, entries: &[(u64, EventBody)]) {
        let bytes = entries.iter().map(|(_, body)| body.bytes()).sum();
        self.batches.insert(task.clone(), (entries.len(), bytes));
        self.entries += entries.len();
        self.bytes += bytes;
    }

    /// Moves a task's batch, if it has one, to `other`.
    pub(super) fn move_to(&mut self, other: &mut Self, task: &TaskId) {
        if let Some(&(entries, bytes)) = self.batches.get(task) {
            other.batches.insert(task.clone(), (entries, bytes));
            other.entries += entries;
            other.bytes += bytes;
            self.end(task);
        }
    }

    pub(super) fn end(&mut self, task: &TaskId) {
        if let Some((entries, bytes)) = self.batches.remove(task) {
            self.entries -= entries;
            self.bytes -= bytes;
        }
    }
}
