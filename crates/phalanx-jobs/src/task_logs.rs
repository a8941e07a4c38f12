//! The last log lines of each task, which help an operator see why it ended.
//!
//! Unlike events, log lines are not handled or acknowledged, are sent only on request, and are dropped
//! silently, oldest first. This keeps them cheap, and their total memory is bounded.

use std::collections::VecDeque;

use phalanx_base::sorted::SortedMap;

use crate::outcome::truncate_to;
use crate::wire::TaskId;

/// The maximum number of log lines kept for one task.
pub const LOG_LINES_MAX: usize = 50;

/// The maximum length of a log line in bytes. Longer lines are truncated.
pub const LOG_LINE_BYTES_MAX: usize = 1_024;

/// The maximum total size of the log lines on a worker. Lines of finished tasks are dropped first, starting
/// with the task that ended earliest.
pub const LOG_BYTES_MAX: usize = 16 << 20;

/// The memory charged for each line in addition to its text.
const LINE_OVERHEAD_BYTES: usize = 32;

/// Splits `text` into lines and returns the last `LOG_LINES_MAX` of them, each truncated to the length limit.
pub(crate) fn lines_of(text: &str) -> Vec<String> {
    let lines = text.lines().rev().take(LOG_LINES_MAX).map(|line| truncate_to(line, LOG_LINE_BYTES_MAX));
    let mut lines: Vec<String> = lines.collect();
    lines.reverse();
    lines
}

#[derive(Debug, Default)]
struct Tail {
    lines: VecDeque<String>,
    bytes: usize,
}

fn cost(line: &str) -> usize {
    line.len() + LINE_OVERHEAD_BYTES
}

impl Tail {
    fn pop(&mut self) -> usize {
        let freed = self.lines.pop_front().map_or(0, |line| cost(&line));
        self.bytes -= freed;
        freed
    }
}

/// The last log lines of all tasks on a worker, with a bounded total size.
#[derive(Debug)]
pub(crate) struct TaskLogs {
    tails: SortedMap<TaskId, Tail>,
    /// The finished tasks that have log lines, in the order in which they ended.
    ended: VecDeque<TaskId>,
    bytes: usize,
    bytes_max: usize,
}

impl Default for TaskLogs {
    fn default() -> Self {
        Self::new(LOG_BYTES_MAX)
    }
}

impl TaskLogs {
    fn new(bytes_max: usize) -> Self {
        Self { tails: SortedMap::new(), ended: VecDeque::new(), bytes: 0, bytes_max }
    }

    /// Appends the lines of `text` to a task's log. The task must not have ended.
    pub(crate) fn push(&mut self, task: &TaskId, text: &str) {
        for line in lines_of(text) {
            let tail = self.tails.entry(task.clone()).or_default();
            self.bytes += cost(&line);
            tail.bytes += cost(&line);
            tail.lines.push_back(line);
            if tail.lines.len() > LOG_LINES_MAX {
                self.bytes -= tail.pop();
            }
        }
        while self.bytes > self.bytes_max {
            self.evict();
        }
    }

    /// Marks a task as finished. Its lines are kept until it is forgotten or the space is needed.
    pub(crate) fn end(&mut self, task: &TaskId) {
        if self.tails.contains_key(task) {
            self.ended.push_back(task.clone());
        }
    }

    /// Drops the lines of a finished task.
    pub(crate) fn forget(&mut self, task: &TaskId) {
        // Tasks are forgotten in the order in which they ended, so this one is at the front if it is queued
        // at all.
        if self.ended.front() == Some(task) {
            self.ended.pop_front();
        }
        self.remove(task);
    }

    /// Returns the last log lines of a task, oldest first.
    pub(crate) fn lines(&self, task: &TaskId) -> Vec<String> {
        self.tails.get(task).map(|tail| tail.lines.iter().cloned().collect()).unwrap_or_default()
    }

    fn remove(&mut self, task: &TaskId) {
        if let Some(tail) = self.tails.remove(task) {
            self.bytes -= tail.bytes;
        }
    }

    /// Frees space by dropping all lines of the earliest finished task. If there is none, drops the older
    /// half of the largest log. Dropping that much keeps the search for the largest log rare.
    fn evict(&mut self) {
        if let Some(oldest) = self.ended.pop_front() {
            return self.remove(&oldest);
        }
        let Some(largest) = self.tails.values_mut().max_by_key(|tail| tail.bytes) else { return };
        for _ in 0..largest.lines.len().div_ceil(2) {
            self.bytes -= largest.pop();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::CallId;
    use phalanx_base::{Boot, Generation, NodeId};
    use proptest::prelude::*;

    fn task(sequence: u64) -> TaskId {
        let caller = Boot { node: NodeId::new("c").unwrap(), generation: Generation::from_u64(1) };
        TaskId(CallId { caller, sequence })
    }

    #[test]
    fn last_lines_are_kept_and_long_lines_truncated() {
        let mut logs = TaskLogs::default();
        for number in 0..60 {
            logs.push(&task(1), &format!("line {number}"));
        }
        let lines = logs.lines(&task(1));
        assert_eq!(lines.len(), LOG_LINES_MAX);
        assert_eq!((lines[0].as_str(), lines[49].as_str()), ("line 10", "line 59"));
        logs.push(&task(1), &"ä".repeat(LOG_LINE_BYTES_MAX));
        logs.push(&task(1), "two\nlines\n");
        let lines = logs.lines(&task(1));
        assert_eq!(lines[47].len(), LOG_LINE_BYTES_MAX);
        assert_eq!(lines[48..], ["two", "lines"]);
        assert_eq!(logs.lines(&task(2)), Vec::<String>::new());
    }

    #[test]
    fn finished_tasks_are_evicted_before_running_ones() {
        let mut logs = TaskLogs::default();
        let line = "x".repeat(LOG_LINE_BYTES_MAX);
        let fill = |logs: &mut TaskLogs, number: u64| {
            (0..LOG_LINES_MAX).for_each(|_| logs.push(&task(number), &line));
        };
        logs.push(&task(0), "a quiet one");
        fill(&mut logs, 1);
        logs.end(&task(1));
        let each = LOG_LINES_MAX * cost(&line);
        for number in 2..=u64::try_from(LOG_BYTES_MAX / each).unwrap() + 1 {
            fill(&mut logs, number);
        }
        assert_eq!(logs.lines(&task(1)), Vec::<String>::new(), "the finished task should be evicted first");
        assert_eq!(logs.lines(&task(0)), ["a quiet one"]);
        fill(&mut logs, 9_999);
        assert_eq!(logs.lines(&task(0)), ["a quiet one"], "the largest logs should be trimmed first");
        assert_eq!(logs.lines(&task(9_999)).len(), LOG_LINES_MAX);
    }

    proptest! {
        /// For any sequence of logging, ending and forgetting, the byte count is accurate and no limit is
        /// exceeded.
        #[test]
        fn total_size_is_bounded(steps in prop::collection::vec((0u64..12, 0usize..1_200, 0u8..12), 1..60)) {
            let bytes_max = 40_000;
            let mut logs = TaskLogs::new(bytes_max);
            let mut ended = VecDeque::new();
            let mut next = 1_000;
            let mut names: Vec<u64> = (0..12).collect();
            for (at, length, action) in steps {
                let at = usize::try_from(at).unwrap();
                match action {
                    0 => {
                        logs.end(&task(names[at]));
                        ended.push_back(names[at]);
                        next += 1;
                        names[at] = next;
                    }
                    1 => if let Some(oldest) = ended.pop_front() {
                        logs.forget(&task(oldest));
                        prop_assert!(logs.lines(&task(oldest)).is_empty());
                    },
                    _ => (0..20).for_each(|_| logs.push(&task(names[at]), &"y".repeat(length))),
                }
                prop_assert!(logs.bytes <= bytes_max);
                let sum: usize = logs.tails.values().flat_map(|tail| &tail.lines).map(|line| cost(line)).sum();
                prop_assert_eq!(logs.bytes, sum);
                prop_assert!(logs.tails.values().all(|tail| tail.lines.len() <= LOG_LINES_MAX));
                prop_assert!(logs.ended.len() <= ended.len());
            }
        }
    }
}
