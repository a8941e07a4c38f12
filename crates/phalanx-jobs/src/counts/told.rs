//! What is told of the counts to a reader.

use std::collections::BTreeMap;

use phalanx_base::{NodeStatus, Usage};

use super::Durations;
use crate::lifecycle::TaskState;

/// Calls of one kind: how they ended, and how long they took.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CallCounts {
    /// With an answer.
    pub done: u64,
    /// With the class's own error.
    pub failed: u64,
    /// They began, and were ended without an answer.
    pub aborted: u64,
    /// They never began.
    pub not_executed: u64,
    /// They may have begun.
    pub unknown: u64,
    /// How long they took, from when they came to the worker's control node.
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

/// Workers that this control node has given to others, or tried to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct HandoverCounts {
    /// How many others have taken.
    pub given: u64,
    /// How many tries have failed: the worker stayed, and is tried again.
    pub failed: u64,
    /// How many workers wait to be given away.
    pub waiting: u64,
    /// How long those took that were given.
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

/// What a control node has counted since its start, and how it is now.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ControlCounts {
    /// The calls to workers that are hosted here, by their kind (`request`, `start`, `command`, `output`, `stop`, `kill`) and class. Only
    /// the first two kinds name a class; 64 classes are told apart, and the rest is `other`.
    pub calls: BTreeMap<(&'static str, String), CallCounts>,
    /// How many of them are under way.
    pub calls_in_flight: u64,
    /// The calls that were made at this node and got no answer, by the reason.
    pub failures: BTreeMap<&'static str, u64>,
    /// How often a call of this node was asked again.
    pub repeats: u64,
    /// How often this node has asked another one whether it hosts a worker.
    pub lookups: u64,
    /// How long handlers of events took, by class.
    pub event_handlers: BTreeMap<String, Durations>,
    /// The workers that are hosted here, by their status.
    pub workers: BTreeMap<NodeStatus, u64>,
    /// Workers that change hands.
    pub handovers: HandoverCounts,
}

impl ControlCounts {
    /// Adds what another shard has counted.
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

/// Transfers in one direction.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransferCounts {
    /// How many have arrived whole.
    pub done: u64,
    /// How many have not.
    pub failed: u64,
    /// The bytes of those that have.
    pub bytes: u64,
}

impl TransferCounts {
    /// One has ended: with so many bytes, if it has arrived.
    pub(crate) fn note(&mut self, bytes: Option<u64>) {
        match bytes {
            Some(bytes) => (self.done, self.bytes) = (self.done + 1, self.bytes + bytes),
            None => self.failed += 1,
        }
    }
}

/// How long the tasks of a class ran, by the state that they ended in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TaskDurations(BTreeMap<TaskState, Durations>);

impl Default for TaskDurations {
    fn default() -> Self {
        let ends = [TaskState::Succeeded, TaskState::Failed, TaskState::Killed];
        Self(ends.into_iter().map(|end| (end, Durations::of_tasks())).collect())
    }
}

impl TaskDurations {
    pub(crate) fn note(&mut self, end: TaskState, ran: std::time::Duration) {
        self.0.entry(end).or_insert_with(Durations::of_tasks).note(ran);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (TaskState, &Durations)> {
        self.0.iter().map(|(end, durations)| (*end, durations))
    }
}

/// What a worker has counted since its start, and how it is now.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WorkerCounts {
    /// How long its handlers of requests took, by class; 64 classes are told apart, and the rest is `other`.
    pub handlers: BTreeMap<String, Durations>,
    /// The tasks that have not ended, by their state.
    pub tasks: BTreeMap<TaskState, u64>,
    /// How long tasks ran that have ended, by class and by the state that they ended in.
    pub ended_tasks: BTreeMap<(String, TaskState), Durations>,
    /// Events that its tasks have told.
    pub events_emitted: u64,
    /// Those of them that no control node will have, since they found no room.
    pub events_lost: u64,
    /// What events take that no control node has acknowledged yet.
    pub outbox_bytes: u64,
    /// Transfers into tasks.
    pub transfers_in: TransferCounts,
    /// Transfers from tasks.
    pub transfers_out: TransferCounts,
    /// How full its machine is.
    pub usage: Usage,
    /// Whether its data store cannot answer: the index is being checked or rebuilt, or the disk fails.
    pub data_store_unavailable: bool,
    /// Whether its data store has lost an index, and no operator has acknowledged that.
    pub data_index_lost: bool,
    /// Whether its data store has less than 5% of its capacity left.
    pub data_store_full: bool,
    /// Damaged objects in its data store that wait for repair.
    pub data_quarantined: u64,
    /// Damaged objects that its data store has found.
    pub data_damage_found: u64,
}
