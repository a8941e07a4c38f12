//! The summary of what happened to the tasks of a stopped worker.

use std::collections::{BTreeMap, BTreeSet};

use phalanx::{NodeId, TaskId};
use serde_json::{Value, json};

use crate::forms::{Ending, shown};

/// The outcome of each task of a worker that was drained or stopped.
pub struct Account {
    tasks: Vec<Fate>,
    /// The new worker of each task whose job instance has moved.
    moved: BTreeMap<TaskId, NodeId>,
}

impl Account {
    /// Creates the summary. `seen` has every task observed on the worker, `left` those that still run, and
    /// `ended` the known exit statuses.
    #[must_use]
    pub fn new(seen: BTreeSet<TaskId>, left: &BTreeSet<TaskId>, ended: &BTreeMap<TaskId, Ending>) -> Self {
        let fate = |task: TaskId| match ended.get(&task) {
            Some(ending) => Fate { task, state: ending.state, end: Some(ending.words.clone()) },
            None if left.contains(&task) => Fate { task, state: "left", end: None },
            None => Fate { task, state: "forgotten", end: None },
        };
        Self { tasks: seen.into_iter().map(fate).collect(), moved: BTreeMap::new() }
    }

    /// Adds the new worker of each task whose job instance has moved.
    #[must_use]
    pub fn with_moved(self, moved: BTreeMap<TaskId, NodeId>) -> Self {
        Self { moved, ..self }
    }

    /// Returns a one-line summary with the number of tasks in each final state.
    #[must_use]
    pub fn words(&self) -> String {
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        self.tasks.iter().for_each(|fate| *counts.entry(fate.state).or_default() += 1);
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
        let task = |Fate { task, state, end }: &Fate| {
            let mut form = json!({"task": shown(node, task), "state": state, "end": end});
            if let Some(to) = self.moved.get(task) {
                form["moved_to"] = to.as_str().into();
            }
            form
        };
        json!({"status": "stopped", "accounted": self.tasks.iter().map(task).collect::<Vec<_>>()})
    }
}

/// The outcome of one task.
struct Fate {
    task: TaskId,
    /// The task's final state, `left` if it still runs, or `forgotten` if the worker has no record of it.
    state: &'static str,
    /// The worker's description of how the task ended, if known.
    end: Option<String>,
}
