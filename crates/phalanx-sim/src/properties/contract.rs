//! Checks how tasks end and how nodes shut down. The framework reports these steps itself, so the checks cover every
//! job class.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use phalanx_base::{Boot, Generation, NodeId};
use phalanx_jobs::TaskEnd;
use phalanx_jobs::internal::TaskObservation;
use phalanx_jobs::wire::{EventBody, TaskId};

use super::{Violated, name};
use crate::history::Entry;

/// The time within which a task ends at its handler, once its worker has stopped and the faults have ended.
const ENDS_WITHIN: Duration = Duration::from_secs(90);

/// How long after the failure of a command the ones behind it may fail as out of order.
const FOLLOWS_WITHIN: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
struct Task {
    /// The latest process that has had the task, which may have survived a restart.
    worker: Option<Boot>,
    /// The control node that has learned of the task last.
    follower: Option<Boot>,
    has_ended: bool,
    /// When the task's handler last got entries. A slow handler may need long for its backlog.
    dispatched_at: Duration,
    /// The control nodes that have ended the task as lost.
    lost_at: BTreeSet<Boot>,
    /// The sequence numbers of the events that must not be lost.
    sent: BTreeSet<(Generation, u64)>,
}

#[derive(Debug, Default)]
pub(super) struct Contract {
    tasks: BTreeMap<(NodeId, TaskId), Task>,
    /// The last owner of each worker process.
    owners: BTreeMap<Boot, Boot>,
    stopped_at: BTreeMap<Boot, Duration>,
    /// The end of each shutdown's time limit.
    deadlines: BTreeMap<Boot, Duration>,
    /// When a command to each task last failed for a reason of its own.
    command_failures: BTreeMap<TaskId, Duration>,
    quiet_since: Option<Duration>,
}

impl Contract {
    pub(super) fn check(&mut self, at: Duration, entry: &Entry) {
        match entry {
            Entry::Quiet => self.quiet_since = Some(at),
            Entry::FaultBegan(_) => self.quiet_since = None,
            Entry::Stopped { boot, .. } => _ = self.stopped_at.insert(boot.clone(), at),
            Entry::Granted { worker, control, .. } => _ = self.owners.insert(worker.clone(), control.clone()),
            _ => {}
        }
    }

    fn task(&mut self, worker: &Boot, task: &TaskId) -> &mut Task {
        let task = self.tasks.entry((worker.node.clone(), task.clone())).or_default();
        task.worker = task.worker.take().max(Some(worker.clone()));
        task
    }

    pub(super) fn observe(&mut self, at: Duration, observation: TaskObservation<'_>) -> Vec<Violated> {
        let mut violated = Vec::new();
        match observation {
            TaskObservation::Followed { control, worker, task } => {
                self.task(worker, task).follower = Some(control.clone());
            }
            TaskObservation::Sent { worker, task, sequence } => {
                _ = self.task(worker, task).sent.insert((worker.generation, sequence))
            }
            TaskObservation::Dispatched {
                control,
                worker,
                task,
                entries,
                first,
                has_state,
                is_loss_reported,
            } => {
                if first > 1 && !has_state && !is_loss_reported {
                    let what = format!("{control} handles event {first} of {task} with a new state");
                    violated.push((name::STATE_LOSS_REPORTED, what));
                }
                self.task(worker, task).dispatched_at = at;
                self.task(worker, task).check_entries(
                    control,
                    worker.generation,
                    task,
                    entries,
                    &mut violated,
                );
            }
            TaskObservation::CommandFailed { task, is_out_of_order: false } => {
                self.command_failures.insert(task.clone(), at);
            }
            TaskObservation::CommandFailed { task, is_out_of_order: true } => {
                if self.command_failures.get(task).is_none_or(|failed| *failed + FOLLOWS_WITHIN < at) {
                    let what = format!("a command to {task} was out of order, but no earlier one has failed");
                    violated.push((name::COMMAND_FAILS_ALONE, what));
                }
            }
            TaskObservation::Leaving { node, limit } => {
                let deadline = self.deadlines.entry(node.clone()).or_insert(at + limit);
                *deadline = (at + limit).min(*deadline);
            }
            TaskObservation::Left { node, unfinished } => {
                if unfinished > 0 && self.deadlines.get(node).is_some_and(|deadline| at < *deadline) {
                    let what = format!(
                        "{node} abandoned {unfinished} calls, transfers or events before its deadline"
                    );
                    violated.push((name::SHUTDOWN_FINISHES, what));
                }
            }
        }
        violated
    }

    /// Returns the tasks of stopped workers that have not ended, although their last owner is still running.
    pub(super) fn finish(&self, at: Duration) -> Vec<Violated> {
        let Some(quiet) = self.quiet_since else { return Vec::new() };

        let mut violated = Vec::new();
        for ((_, id), task) in self.tasks.iter().filter(|(_, task)| !task.has_ended) {
            let Some(worker) = &task.worker else { continue };
            let is_due = self
                .stopped_at
                .get(worker)
                .is_some_and(|stopped| quiet.max(*stopped).max(task.dispatched_at) + ENDS_WITHIN < at);
            if let Some(owner) = self.owners.get(worker)
                && is_due
                && task.follower.as_ref() == Some(owner)
                && !self.stopped_at.contains_key(owner)
            {
                violated.push((name::TASK_ENDS, format!("{id} of {worker} never ended at {owner}")));
            }
        }
        violated
    }
}

impl Task {
    fn check_entries(
        &mut self,
        control: &Boot,
        generation: Generation,
        id: &TaskId,
        entries: &[(u64, EventBody)],
        violated: &mut Vec<Violated>,
    ) {
        if self.lost_at.contains(control) {
            violated.push((name::LOST_IS_FINAL, format!("{control} handles {id} after it was lost")));
        }

        for (first, body) in entries {
            match body {
                // The events of a lost task end with its worker.
                EventBody::Emitted(_) | EventBody::Gap { through: u64::MAX } => {}
                EventBody::Gap { through } => {
                    if let Some((_, sequence)) =
                        self.sent.range((generation, *first)..=(generation, *through)).next()
                    {
                        violated
                            .push((name::SENT_EVENT_KEPT, format!("event {sequence} of {id} is in a gap")));
                    }
                }
                EventBody::Ended(end) => {
                    self.has_ended = true;
                    if *end == TaskEnd::Lost {
                        self.lost_at.insert(control.clone());
                    }
                }
            }
        }
    }
}
