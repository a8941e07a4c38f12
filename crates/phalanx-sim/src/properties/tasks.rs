//! Checks tasks: each has one outcome and receives its commands in order.

use std::collections::BTreeMap;

use super::{Counts, Violated, name};
use crate::history::Entry;

#[derive(Debug, Default)]
pub(super) struct TaskEnds {
    ends: BTreeMap<u64, String>,
    last_commands: BTreeMap<u64, u64>,
}

impl TaskEnds {
    pub(super) fn check(&mut self, entry: &Entry, violated: &mut Vec<Violated>) {
        match entry {
            Entry::TaskEnded { task, how } => {
                let before = self.ends.entry(*task).or_insert_with(|| how.clone());
                if before != how {
                    violated.push((
                        name::TASK_ONCE,
                        format!("task {task} ended as {before}, and later as {how}"),
                    ));
                }
            }
            Entry::Commanded { task, command } => {
                let last = self.last_commands.entry(*task).or_default();
                if command <= last {
                    let what = format!("task {task} received command {command} after command {last}");
                    violated.push((name::COMMANDS_IN_ORDER, what));
                }
                *last = (*last).max(*command);
            }
            _ => {}
        }
    }

    pub(super) fn count(&self, counts: &mut Counts) {
        counts.tasks = self.ends.len() as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::super::test_history::TestHistory;
    use super::*;

    fn ended(task: u64, how: &str) -> Entry {
        Entry::TaskEnded { task, how: how.to_owned() }
    }

    fn commanded(task: u64, command: u64) -> Entry {
        Entry::Commanded { task, command }
    }

    #[test]
    fn same_outcome_recorded_twice_counts_once() {
        let history =
            TestHistory::begin().then(&ended(1, "Ok(7)")).then(&ended(1, "Ok(7)")).then(&ended(2, "Ok(8)"));
        assert_eq!(history.counts().tasks, 2);
        history.assert_no_violations();
    }

    #[test]
    fn changed_outcome_is_a_violation() {
        TestHistory::begin()
            .then(&ended(1, "Ok(7)"))
            .then(&ended(1, "Ok(8)"))
            .assert_violates(&[name::TASK_ONCE]);
    }

    #[test]
    fn increasing_commands_are_in_order_even_with_gaps() {
        // Neither is a violation: a number is skipped when a command was not executed, and each task numbers
        // its commands separately.
        TestHistory::begin()
            .then(&commanded(1, 1))
            .then(&commanded(1, 3))
            .then(&commanded(2, 1))
            .assert_no_violations();
    }

    #[test]
    fn repeated_or_reordered_commands_are_a_violation() {
        TestHistory::begin()
            .then(&commanded(1, 1))
            .then(&commanded(1, 1))
            .assert_violates(&[name::COMMANDS_IN_ORDER]);
        let overtaken = TestHistory::begin().then(&commanded(1, 2)).then(&commanded(1, 1));
        overtaken.assert_violates(&[name::COMMANDS_IN_ORDER]);
    }
}
