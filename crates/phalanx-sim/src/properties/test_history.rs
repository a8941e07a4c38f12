//! Builds histories for the checkers' tests, which verify that each checker reports a violation exactly when
//! its property is violated.

use std::collections::BTreeMap;
use std::time::Duration;

use phalanx_base::{Boot, Fence, Generation, NodeId};
use phalanx_jobs::wire::{CallId, TaskId};

use super::{Counts, Properties};
use crate::history::{End, Entry};
use crate::job_entry::JobEntry;
use crate::topic_entry::TopicEntry;

/// A history that a test builds entry by entry, with the properties violated so far.
pub(super) struct TestHistory {
    properties: Properties,
    now: Duration,
    violated: Vec<&'static str>,
}

impl TestHistory {
    /// Returns a history in which the control nodes `a` and `b` and the worker `w` have started.
    pub(super) fn begin() -> Self {
        let history = Self { properties: Properties::default(), now: Duration::ZERO, violated: Vec::new() };
        history.then(&started("a", true)).then(&started("b", true)).then(&started("w", false))
    }

    /// Appends an entry and checks it.
    pub(super) fn then(mut self, entry: &Entry) -> Self {
        let violated = self.properties.check(self.now, entry);
        self.violated.extend(violated.into_iter().map(|(name, _)| name));
        self
    }

    /// Appends a job entry and checks it.
    pub(super) fn then_job(mut self, entry: &JobEntry) -> Self {
        let violated = self.properties.check_job(entry);
        self.violated.extend(violated.into_iter().map(|(name, _)| name));
        self
    }

    /// Appends a topic entry and checks it.
    pub(super) fn then_topic(mut self, entry: &TopicEntry) -> Self {
        let violated = self.properties.check_topic(entry);
        self.violated.extend(violated.into_iter().map(|(name, _)| name));
        self
    }

    /// Describes a mismatch between the wanted jobs and the running tasks, if there is one.
    pub(super) fn job_mismatch(&self, workers: &BTreeMap<NodeId, bool>) -> Option<String> {
        self.properties.jobs().job_mismatch(workers)
    }

    /// Advances the simulated time.
    pub(super) fn wait(mut self, time: Duration) -> Self {
        self.now += time;
        self
    }

    /// Runs the checks for the end of a run.
    pub(super) fn end(mut self) -> Self {
        let violated = self.properties.finish(self.now);
        self.violated.extend(violated.into_iter().map(|(name, _)| name));
        self
    }

    pub(super) fn counts(&self) -> Counts {
        self.properties.counts()
    }

    /// Asserts that exactly these properties were violated, in this order.
    #[track_caller]
    pub(super) fn assert_violates(self, names: &[&str]) {
        assert_eq!(self.violated, names);
    }

    /// Ends the run and asserts that no property was violated.
    #[track_caller]
    pub(super) fn assert_no_violations(self) {
        self.end().assert_violates(&[]);
    }
}

/// Returns the identity of a node's first process.
pub(super) fn boot(node: &str) -> Boot {
    Boot { node: id(node), generation: Generation::from_u64(1) }
}

/// Returns the identity of a node's process after one restart.
pub(super) fn next_boot(node: &str) -> Boot {
    Boot { node: id(node), generation: Generation::from_u64(2) }
}

fn id(node: &str) -> NodeId {
    node.parse().expect("the node ID should be valid")
}

pub(super) fn started(node: &str, is_control: bool) -> Entry {
    Entry::Started { boot: boot(node), is_control }
}

pub(super) fn stopped(node: &str) -> Entry {
    Entry::Stopped { boot: boot(node), killed: true }
}

/// Returns a history entry in which the worker `w` accepts `control` as its owner without a handover. That
/// happens when the worker has never had an owner or has lost it.
pub(super) fn granted(control: &str, fence: u64) -> Entry {
    Entry::Granted { worker: boot("w"), control: boot(control), fence: Fence(fence), given: false }
}

/// Returns an entry in which `w` accepts an owner through a handover.
pub(super) fn handed_over(control: &str, fence: u64) -> Entry {
    Entry::Granted { worker: boot("w"), control: boot(control), fence: Fence(fence), given: true }
}

pub(super) fn orphaned() -> Entry {
    Entry::Orphaned { worker: boot("w") }
}

pub(super) fn begun(fence: u64) -> Entry {
    let call = CallId { caller: boot("a"), sequence: 1 };
    Entry::Begun { worker: boot("w"), call, fence: Fence(fence) }
}

/// Returns an entry in which `a` sends a request to `w`.
pub(super) fn called(number: u64, deadline: Duration) -> Entry {
    Entry::Called { number, at: boot("a"), worker: id("w"), starts: false, deadline }
}

/// Returns an entry in which `a` calls `w` to start a task.
pub(super) fn called_to_start(number: u64, deadline: Duration) -> Entry {
    Entry::Called { number, at: boot("a"), worker: id("w"), starts: true, deadline }
}

pub(super) fn ran(number: u64) -> Entry {
    Entry::Ran { number, worker: id("w") }
}

pub(super) fn answered(number: u64, end: End) -> Entry {
    Entry::Answered { number, end, hindered: false }
}

/// Returns the ID of the task that emits all events in these histories.
pub(super) fn task() -> TaskId {
    TaskId(CallId { caller: boot("a"), sequence: 1 })
}

pub(super) fn emitted(sequence: u64) -> Entry {
    Entry::Emitted { worker: id("w"), task: task(), sequence }
}

pub(super) fn acknowledged(through: u64) -> Entry {
    Entry::Acknowledged { worker: boot("w"), task: task(), through }
}

/// Returns a history entry in which an event handler processes the event `sequence`, starting from a
/// checkpoint that covers all earlier events.
pub(super) fn handled(control: &str, sequence: u64) -> Entry {
    handled_after(control, (sequence, sequence), sequence - 1)
}

/// Returns a history entry in which an event handler processes the events in the range `sequences`, starting
/// from a checkpoint that covers the events up to `after`.
pub(super) fn handled_after(control: &str, sequences: (u64, u64), after: u64) -> Entry {
    let (at, worker) = (boot(control), boot("w"));
    Entry::Handled { at, worker, task: task(), sequences, after, ends: false, gap: false }
}

/// Returns a history entry in which an event handler is notified that the events `first` to `last` were lost.
/// The handler's checkpoint is up to date.
pub(super) fn missing(control: &str, first: u64, last: u64) -> Entry {
    let (at, worker, sequences) = (boot(control), boot("w"), (first, last));
    Entry::Handled { at, worker, task: task(), sequences, after: first - 1, ends: false, gap: true }
}

/// Returns a history entry in which an event handler processes the end of the task. `after` is the sequence
/// number in the handler's checkpoint.
pub(super) fn ended(control: &str, sequence: u64, after: u64) -> Entry {
    let (at, worker, sequences) = (boot(control), boot("w"), (sequence, sequence));
    Entry::Handled { at, worker, task: task(), sequences, after, ends: true, gap: false }
}
