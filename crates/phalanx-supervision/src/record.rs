//! The persistent record of an instance, from which the next supervisor continues.

use bytes::Bytes;
use phalanx_base::{Generation, NodeId};
use serde::{Deserialize, Serialize};

use crate::name::{Attempt, InstanceName, JobName, Tag};
use crate::state::InstanceState;
use crate::text;

/// A worker's identifier for a task. The I/O driver defines the format, and the supervisor treats it as
/// opaque.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TaskName(pub Bytes);

/// The location of an attempt: its worker and its task there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// The worker that the attempt was placed on.
    pub node: NodeId,
    /// The generation of the worker process in which the attempt was started or last found.
    pub generation: Generation,
    /// The worker's name for the task, once the worker has reported it.
    pub task: Option<TaskName>,
}

/// An attempt that has ended. Only [`may_run`](Self::may_run) changes afterwards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedAttempt {
    /// The number of the attempt.
    pub attempt: Attempt,
    /// The task version that the attempt ran.
    pub task_version: u64,
    /// The attempt's worker, if it had one.
    pub node: Option<NodeId>,
    /// The attempt's terminal state.
    pub state: InstanceState,
    /// Whether the supervisor ended the attempt: to scale down, update or move it, or because the job was
    /// stopped.
    pub was_asked: bool,
    /// Whether the restart policy takes this ended attempt into account. Attempts that were stopped on
    /// request, refused, or lost with their worker do not count.
    pub counts: bool,
    /// Whether the task might still be running on its worker. Cleared when the worker's task list no longer
    /// includes the task, or when the worker is removed.
    pub may_run: bool,
    /// A human-readable reason why the attempt ended.
    pub reason: String,
    /// The last lines of the task's log.
    pub last_lines: Vec<String>,
}

/// The persistent state of an instance. Of two records of the same instance, the newer one has the higher
/// attempt or, if those are equal, the higher revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceRecord {
    /// The job that the instance belongs to.
    pub job: JobName,
    /// The name of the instance within its job.
    pub instance: InstanceName,
    /// The number of the current attempt.
    pub attempt: Attempt,
    /// A counter that increases with each change to the record.
    pub revision: u64,
    /// The state of the current attempt.
    pub state: InstanceState,
    /// The task version that this instance started most recently. It is 0 if the version is unknown, or if
    /// the instance is still waiting for its first start.
    pub task_version: u64,
    /// Where the current attempt runs. It is set once the instance reaches the state `Starting`.
    pub place: Option<Place>,
    /// The number of consecutive failures. If the job limits restarts, only those in the current window
    /// count.
    pub failures: u32,
    /// Whether the current attempt replaces one that was lost with its worker. Such an attempt starts only
    /// while replacement is allowed.
    pub replaces_lost: bool,
    /// The last [`HISTORY_MAX`](Self::HISTORY_MAX) ended attempts, oldest first. If the current attempt has
    /// ended, it is the last entry.
    pub ended: Vec<EndedAttempt>,
}

impl InstanceRecord {
    /// The number of ended attempts that a record keeps. It is enough to show a pattern, and limits a record
    /// to about 13 KiB.
    pub const HISTORY_MAX: usize = 5;
    /// The maximum length in bytes of a task name in a record.
    pub const TASK_NAME_BYTES_MAX: usize = 256;

    pub(crate) fn new(job: JobName, instance: InstanceName) -> Self {
        Self {
            job,
            instance,
            attempt: Attempt::FIRST,
            revision: 1,
            state: InstanceState::Pending,
            task_version: 0,
            place: None,
            failures: 0,
            replaces_lost: false,
            ended: Vec::new(),
        }
    }

    /// Returns the tag that identifies the current attempt: its job, instance and attempt number.
    #[must_use]
    pub fn tag(&self) -> Tag {
        Tag { job: self.job.clone(), instance: self.instance.clone(), attempt: self.attempt }
    }

    /// Returns the outcome of the current attempt, if it has ended.
    #[must_use]
    pub fn end(&self) -> Option<&EndedAttempt> {
        self.ended.last().filter(|_| self.state.is_terminal())
    }

    /// Returns the previous attempt of an instance that is moving to another worker, if that attempt may
    /// still be running. It keeps running until the current attempt has run for
    /// [`healthy_after`](crate::UpdatePolicy::healthy_after).
    #[must_use]
    pub fn set_aside(&self) -> Option<&EndedAttempt> {
        self.ended.iter().rev().find(|ended| ended.was_asked && ended.may_run)
    }

    /// Returns the worker of `attempt`, if the record contains it.
    pub(crate) fn node_of(&self, attempt: Attempt) -> Option<&NodeId> {
        let current = self.place.as_ref().filter(|_| self.attempt == attempt).map(|place| &place.node);
        let mut ended = self.ended.iter().rev().filter(|ended| ended.attempt == attempt);
        current.or_else(|| ended.find_map(|ended| ended.node.as_ref()))
    }

    /// Appends an ended attempt to the history, and evicts an older one if the history is full. Attempts that
    /// may still be running are evicted last, because the supervisor must still be able to find their tasks.
    pub(crate) fn push(&mut self, ended: EndedAttempt) {
        if self.ended.len() >= Self::HISTORY_MAX {
            let index = self.ended.iter().position(|ended| !ended.may_run).unwrap_or(0);
            self.ended.remove(index);
        }
        self.ended.push(ended);
    }

    /// Truncates a record from another node to the size limits.
    pub(crate) fn truncated(mut self) -> Self {
        let surplus = self.ended.len().saturating_sub(Self::HISTORY_MAX);
        self.ended.drain(..surplus);
        for ended in &mut self.ended {
            ended.reason = text::reason(std::mem::take(&mut ended.reason));
            ended.last_lines = text::last_lines(std::mem::take(&mut ended.last_lines));
        }
        if let Some(place) = &mut self.place {
            place.task = place.task.take().filter(|task| task.0.len() <= Self::TASK_NAME_BYTES_MAX);
        }
        self
    }
}

// Records that an instance is waiting for worker capacity, so that every control node can report it.
//
// The record format has no field for this. The marker is an entry of `ended` with attempt 0 and no worker; views hide it.
impl EndedAttempt {
    /// Returns whether the attempt never ran, because its worker refused it or no worker had capacity.
    #[must_use]
    pub fn was_refused(&self) -> bool {
        self.state == InstanceState::Failed && !self.counts && !self.was_asked && !self.may_run
    }

    /// Returns whether this entry is a placeholder rather than a real attempt. A placeholder records that no
    /// worker had capacity for the instance.
    #[must_use]
    pub fn found_no_room(&self) -> bool {
        self.was_refused() && self.node.is_none()
    }
}

impl InstanceRecord {
    /// If the instance is waiting for capacity, returns the recorded reason, which describes the workers that
    /// are full.
    #[must_use]
    pub fn waits_for(&self) -> Option<&str> {
        let ended = self.ended.last().filter(|_| self.state == InstanceState::Pending)?;
        ended.found_no_room().then_some(ended.reason.as_str())
    }

    /// Records that the pending instance is waiting because no worker has capacity, or updates the recorded
    /// reason. Returns whether the record changed.
    pub(crate) fn mark_no_capacity(&mut self, reason: &str) -> bool {
        if self.state != InstanceState::Pending || self.waits_for() == Some(reason) {
            return false;
        }
        self.clear_no_capacity();
        self.push(EndedAttempt {
            attempt: Attempt(0),
            task_version: self.task_version,
            node: None,
            state: InstanceState::Failed,
            was_asked: false,
            counts: false,
            may_run: false,
            reason: text::reason(reason.to_owned()),
            last_lines: Vec::new(),
        });
        true
    }

    /// Removes the "no worker has capacity" entries from the instance's history of attempts, so that they do
    /// not push real attempts out of it.
    pub(crate) fn clear_no_capacity(&mut self) {
        self.ended.retain(|ended| !ended.found_no_room());
    }
}
