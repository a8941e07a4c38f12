//! The metric snapshots that readers get.

use std::collections::BTreeMap;

use phalanx_base::sorted::SortedMap;
use phalanx_base::{NodeStatus, Usage};

use super::Durations;
use crate::lifecycle::TaskState;

/// The outcomes and durations of the calls of one kind.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CallCounts {
    /// The number of calls that succeeded.
    pub done: u64,
    /// The number of calls that failed with the class's own error.
    pub failed: u64,
    /// The number of calls that started but were aborted without a reply.
    pub aborted: u64,
    /// The number of calls that never started.
    pub not_executed: u64,
    /// The number of calls whose outcome is unknown and that may have started.
    pub unknown: u64,
    /// The call durations, measured from arrival at the worker's control node.
    pub durations: Durations,
}

impl CallCounts {
    pub(crate) fn add(&mut self, other: &Self) {
        self.done += other.done;
        self.failed += other.failed;
        self.aborted += other.aborted;
        self.not_executed += other.not_executed;
        self.unknown += other.unknown;
        self.durations.add(&other.durations);
    }
}

/// Metrics for this control node's handovers of workers to other nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct HandoverCounts {
    /// The number of completed handovers.
    pub given: u64,
    /// The number of failed handover attempts. After each, the worker stays and the handover is retried.
    pub failed: u64,
    /// The number of workers queued for a handover.
    pub waiting: u64,
    /// The durations of completed handovers.
    pub durations: Durations,
}

impl HandoverCounts {
    pub(crate) fn add(&mut self, other: &Self) {
        self.given += other.given;
        self.failed += other.failed;
        self.waiting += other.waiting;
        self.durations.add(&other.durations);
    }
}

/// A control node's counters since it started, and its current gauges.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ControlCounts {
    /// The calls to workers hosted here, by kind (`request`, `start`, `command`, `output`, `stop`, `kill`)
    /// and class. Only `request` and `start` have a class. Classes beyond the first 64 are counted as
    /// `other`.
    pub calls: BTreeMap<(&'static str, String), CallCounts>,
    /// The number of calls in flight to workers hosted here.
    pub calls_in_flight: u64,
    /// The number of calls made on this node that got no reply, by reason.
    pub failures: BTreeMap<&'static str, u64>,
    /// The number of times that this node retried a call.
    pub repeats: u64,
    /// The number of times that this node asked another control node whether it hosts a worker.
    pub lookups: u64,
    /// The durations of event handlers, by class.
    pub event_handlers: BTreeMap<String, Durations>,
    /// The number of workers hosted here, by status.
    pub workers: BTreeMap<NodeStatus, u64>,
    /// The metrics of this node's worker handovers.
    pub handovers: HandoverCounts,
}

impl ControlCounts {
    /// Adds the counts of another shard.
    pub(crate) fn add(&mut self, other: Self) {
        for (key, calls) in other.calls {
            self.calls.entry(key).or_default().add(&calls);
        }
        for (class, durations) in other.event_handlers {
            self.event_handlers.entry(class).or_default().add(&durations);
        }
        for (status, workers) in other.workers {
            *self.workers.entry(status).or_default() += workers;
        }
        self.calls_in_flight += other.calls_in_flight;
        self.handovers.add(&other.handovers);
    }
}

/// Metrics for the transfers in one direction.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransferCounts {
    /// The number of completed transfers.
    pub done: u64,
    /// The number of failed transfers.
    pub failed: u64,
    /// The total size of the completed transfers in bytes.
    pub bytes: u64,
}

impl TransferCounts {
    /// Records a finished transfer. `bytes` is its size, or `None` if it failed.
    pub(crate) fn record(&mut self, bytes: Option<u64>) {
        match bytes {
            Some(bytes) => (self.done, self.bytes) = (self.done + 1, self.bytes + bytes),
            None => self.failed += 1,
        }
    }
}

/// The run times of one class's tasks, by final state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TaskDurations(SortedMap<TaskState, Durations>);

impl Default for TaskDurations {
    fn default() -> Self {
        let ends = [TaskState::Succeeded, TaskState::Failed, TaskState::Killed];
        Self(ends.into_iter().map(|end| (end, Durations::of_tasks())).collect())
    }
}

impl TaskDurations {
    pub(crate) fn record(&mut self, end: TaskState, ran: std::time::Duration) {
        self.0.entry(end).or_insert_with(Durations::of_tasks).note(ran);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (TaskState, &Durations)> {
        self.0.iter().map(|(end, durations)| (*end, durations))
    }
}

/// A worker's counters since it started, and its current gauges.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WorkerCounts {
    /// The durations of request handlers, by class. Classes beyond the first 64 are counted as `other`.
    pub handlers: BTreeMap<String, Durations>,
    /// The number of unfinished tasks, by state.
    pub tasks: BTreeMap<TaskState, u64>,
    /// The run times of finished tasks, by class and final state.
    pub ended_tasks: BTreeMap<(String, TaskState), Durations>,
    /// The number of events that the worker's tasks have emitted.
    pub events_emitted: u64,
    /// The number of events dropped because the outbox was full.
    pub events_lost: u64,
    /// The total size in bytes of the events that no control node has acknowledged yet.
    pub outbox_bytes: u64,
    /// The metrics of transfers into tasks.
    pub transfers_in: TransferCounts,
    /// The metrics of transfers out of tasks.
    pub transfers_out: TransferCounts,
    /// The resource utilization of the worker's machine.
    pub usage: Usage,
    /// The gauges and counters of the worker's [`Shelf`](crate::Shelf), by name.
    #[doc(hidden)]
    pub shelf: BTreeMap<&'static str, u64>,
}
