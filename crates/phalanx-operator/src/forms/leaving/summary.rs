//! The summary of what happened to the tasks of a stopped worker.

use std::collections::{BTreeMap, BTreeSet};

use phalanx::{NodeId, TaskId};
use phalanx_base::sorted::SortedMap;
use serde_json::{Value, json};

use crate::forms::{Ending, shown};

/// The outcome of each task of a worker that was drained or stopped.
pub struct Account {
    tasks: Vec<TaskOutcome>,
    /// The new worker of each task whose job instance has moved.
    moved: BTreeMap<TaskId, NodeId>,
}

phalanx_base::opaque_debug!(Account);

impl Account {
    /// Creates the summary. `seen` holds every task that was observed on the worker. `left` holds the tasks
    /// that are still running, and `ended` holds the known exit statuses.
    #[must_use]
    pub fn new(seen: BTreeSet<TaskId>, left: &BTreeSet<TaskId>, ended: &BTreeMap<TaskId, Ending>) -> Self {
        let outcome = |task: TaskId| match ended.get(&task) {
            Some(status) => TaskOutcome { task, state: status.state, end: Some(status.words.clone()) },
            None if left.contains(&task) => TaskOutcome { task, state: "left", end: None },
            None => TaskOutcome { task, state: "forgotten", end: None },
        };
        Self { tasks: seen.into_iter().map(outcome).collect(), moved: BTreeMap::new() }
    }

    /// Records the new worker of each task whose job instance has moved to another worker.
    #[must_use]
    pub fn with_moved(self, moved: BTreeMap<TaskId, NodeId>) -> Self {
        Self { moved, ..self }
    }

    /// Returns a one-line summary with the number of tasks in each final state.
    #[must_use]
    pub fn words(&self) -> String {
        let mut counts: SortedMap<&str, usize> = SortedMap::new();
        self.tasks.iter().for_each(|outcome| *counts.entry(outcome.state).or_default() += 1);
        let counts: Vec<String> = counts.iter().map(|(state, count)| format!("{count} {state}")).collect();
        let moved = match self.moved.len() {
            0 => String::new(),
            1 => "; 1 job instance moved to another worker".to_owned(),
            count => format!("; {count} job instances moved to other workers"),
        };
        match self.tasks.len() {
            0 => "it had no tasks".to_owned(),
            1 => format!("1 task ({}){moved}", counts.join(", ")),
            count => format!("{count} tasks ({}){moved}", counts.join(", ")),
        }
    }

    /// Returns the JSON view of the summary, with one entry per task.
    #[must_use]
    pub fn form(&self, node: &NodeId) -> Value {
        let task = |TaskOutcome { task, state, end }: &TaskOutcome| {
            let mut view = json!({"task": shown(node, task), "state": state, "end": end});
            if let Some(to) = self.moved.get(task) {
                view["moved_to"] = to.as_str().into();
            }
            view
        };
        json!({"status": "stopped", "accounted": self.tasks.iter().map(task).collect::<Vec<_>>()})
    }
}

/// The outcome of one task.
struct TaskOutcome {
    task: TaskId,
    /// The task's final state, `left` if it still runs, or `forgotten` if the worker has no record of it.
    state: &'static str,
    /// The worker's description of how the task ended, if known.
    end: Option<String>,
}
