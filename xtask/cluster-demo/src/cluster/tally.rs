//! Tracks which sequence numbers of each task's events were handled, by which control node, and how often.
//!
//! Handling an event twice violates the delivery guarantee, unless one of the two control nodes was killed or
//! frozen in between. The tally therefore records the handler of each event, for a bounded number of tasks.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::protocol::Handled;

/// The maximum number of ended tasks for which the sequence numbers of handled events are remembered. This
/// covers many minutes of work and takes about ten megabytes. Older tasks are only counted.
const ENDED_MAX: usize = 50_000;

/// Whether an event had been handled before.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Seen {
    First,
    Twice,
    /// Two control nodes both handled the event, which is allowed because one of them was killed or frozen.
    AgainAfterCrash,
}

#[derive(Debug, Default)]
struct Task {
    worker: String,
    /// The control node that first handled each event, keyed by the event's sequence number. The node is
    /// given as an index into `Tally::handlers`.
    handled_by: BTreeMap<u64, usize>,
    end: Option<u64>,
}

/// A record of the handled events of all tasks, used to detect duplicates and gaps.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    tasks: BTreeMap<String, Task>,
    /// The IDs of the ended tasks, oldest first.
    ended: VecDeque<String>,
    /// The number of ended tasks that were evicted from `tasks`, by worker.
    forgotten: BTreeMap<String, usize>,
    /// The names of all control nodes that have handled an event. A node that recovers from a freeze is
    /// listed again, as a new entry.
    handlers: Vec<String>,
    crashed: BTreeSet<usize>,
}

impl Tally {
    pub(crate) fn handle(&mut self, node: &str, handled: Handled) -> Seen {
        let by = self.handler(node);
        let task = self.tasks.entry(handled.task.clone()).or_default();
        task.worker = handled.worker;
        let seen = match task.handled_by.entry(handled.sequence) {
            Entry::Vacant(free) => {
                free.insert(by);
                Seen::First
            }
            Entry::Occupied(taken) if self.crashed.contains(&by) || self.crashed.contains(taken.get()) => {
                Seen::AgainAfterCrash
            }
            Entry::Occupied(_) => Seen::Twice,
        };
        if handled.ended && task.end.replace(handled.sequence).is_none() {
            self.ended.push_back(handled.task);
            self.forget();
        }
        seen
    }

    /// Returns the index of the newest entry for `node` in `handlers`, adding one if there is none.
    fn handler(&mut self, node: &str) -> usize {
        self.handlers.iter().rposition(|known| known == node).unwrap_or_else(|| {
            self.handlers.push(node.to_owned());
            self.handlers.len() - 1
        })
    }

    /// Records that `node` was killed or frozen. Other nodes are then allowed to handle the events that it
    /// has already handled.
    pub(crate) fn crashed(&mut self, node: &str) {
        let at = self.handler(node);
        self.crashed.insert(at);
    }

    /// Records that a frozen control node has resumed. From now on, the events that it handles must not be
    /// duplicates.
    pub(crate) fn recovered(&mut self, node: &str) {
        self.handlers.push(node.to_owned());
    }

    fn forget(&mut self) {
        if self.ended.len() <= ENDED_MAX {
            return;
        }
        let oldest = self.ended.front().and_then(|task| self.tasks.get(task));
        // Keep a task with missing events, so that the report counts them.
        if oldest.is_some_and(|task| task.missing() > 0) {
            return self.ended.rotate_left(1);
        }
        if let Some(task) = self.ended.pop_front().and_then(|task| self.tasks.remove(&task)) {
            *self.forgotten.entry(task.worker).or_default() += 1;
        }
    }

    /// Returns the number of tasks on `workers` for which no control node has handled the final event yet.
    pub(crate) fn unended(&self, workers: &BTreeSet<String>) -> usize {
        self.tasks_on(workers).filter(|task| task.end.is_none()).count()
    }

    /// Returns the number of tasks on `workers` whose end has been handled.
    pub(crate) fn ended(&self, workers: &BTreeSet<String>) -> usize {
        let forgotten = self.forgotten.iter().filter(|(worker, _)| workers.contains(*worker));
        forgotten.map(|(_, count)| count).sum::<usize>()
            + self.tasks_on(workers).filter(|task| task.end.is_some()).count()
    }

    /// Returns the number of events that were never handled, over the ended tasks on `workers`.
    pub(crate) fn missing(&self, workers: &BTreeSet<String>) -> u64 {
        self.tasks_on(workers).map(Task::missing).sum()
    }

    fn tasks_on(&self, workers: &BTreeSet<String>) -> impl Iterator<Item = &Task> {
        self.tasks.values().filter(|task| workers.contains(&task.worker))
    }
}

impl Task {
    fn missing(&self) -> u64 {
        self.end.unwrap_or(0).saturating_sub(self.handled_by.len() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn handled(task: &str, sequence: u64, ended: bool) -> Handled {
        Handled { worker: "w".into(), task: task.into(), sequence, ended }
    }

    #[test]
    fn event_may_repeat_only_after_a_crash() {
        let mut tally = Tally::default();
        assert_eq!(tally.handle("c1", handled("t", 1, false)), Seen::First);
        assert_eq!(tally.handle("c2", handled("t", 1, false)), Seen::Twice);
        tally.crashed("c1");
        assert_eq!(tally.handle("c2", handled("t", 1, false)), Seen::AgainAfterCrash);
        assert_eq!(tally.handle("c2", handled("t", 2, false)), Seen::First);
        assert_eq!(tally.handle("c3", handled("t", 2, false)), Seen::Twice, "neither of the two crashed");
        tally.recovered("c1");
        assert_eq!(tally.handle("c1", handled("t", 3, false)), Seen::First);
        assert_eq!(
            tally.handle("c2", handled("t", 3, false)),
            Seen::Twice,
            "c1 has recovered since its crash"
        );
    }

    #[test]
    fn missing_events_and_unended_tasks_are_counted() {
        let (mut tally, workers) = (Tally::default(), BTreeSet::from(["w".to_owned()]));
        tally.handle("c1", handled("t", 1, false));
        assert_eq!((tally.unended(&workers), tally.missing(&workers)), (1, 0));
        tally.handle("c1", handled("t", 3, true));
        assert_eq!((tally.unended(&workers), tally.missing(&workers)), (0, 1));
        assert_eq!(tally.missing(&BTreeSet::new()), 0, "a dead worker's tasks do not count");
    }

    #[test]
    fn evicted_tasks_still_count_and_tasks_with_gaps_are_kept() {
        let (mut tally, workers) = (Tally::default(), BTreeSet::from(["w".to_owned()]));
        tally.handle("c1", handled("with a hole", 2, true));
        for number in 0..ENDED_MAX + 10 {
            tally.handle("c1", handled(&number.to_string(), 1, true));
        }
        assert_eq!(tally.ended(&workers), ENDED_MAX + 11);
        assert_eq!(tally.missing(&workers), 1);
        assert!(tally.tasks.len() <= ENDED_MAX + 2, "{}", tally.tasks.len());
    }
}
