//! Task names: `WORKER/CALLER@GENERATION#NUMBER`, or any abbreviation that matches only one task.
//!
//! A task's ID identifies its caller but not its worker, so the full name starts with the worker. Commands
//! then need not search for the task, and can still reach one that is no longer listed, for example to read
//! its log.
//!
//! A named task can also be given by the name that its application has chosen, which may be any text.

use std::fmt;
use std::str::FromStr;

use phalanx::{NodeId, TaskId};

use super::task_row::Row;

/// The maximum length of a named task's name.
const NAME_BYTES_MAX: usize = 256;

/// Returns the full name of a task, as `WORKER/TASK_ID`.
pub fn shown(worker: &NodeId, task: &TaskId) -> String {
    format!("{worker}/{task}")
}

/// A task name as a user writes it. This can be the full name from [`shown`], a prefix of the full name, a
/// prefix of the task's ID, just the number at the end of the name, or the name of a named task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskName {
    /// The worker, if the name specifies one.
    pub worker: Option<NodeId>,
    rest: String,
    /// False if the text can only be the name of a named task.
    is_id: bool,
}

/// The error for a text that is not a valid [`TaskName`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TaskNameError;

impl fmt::Display for TaskNameError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "invalid task name: use the name from `phalanx task ls`, a prefix of it, or the number \
             after its `#`",
        )
    }
}

impl std::error::Error for TaskNameError {}

impl FromStr for TaskName {
    type Err = TaskNameError;
    fn from_str(text: &str) -> Result<Self, TaskNameError> {
        if let Some(id) = Self::parse_id(text) {
            return Ok(id);
        }
        if text.is_empty() || text.len() > NAME_BYTES_MAX || text.contains(char::is_control) {
            return Err(TaskNameError);
        }
        Ok(Self { worker: None, rest: text.to_owned(), is_id: false })
    }
}

impl fmt::Display for TaskName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.worker {
            Some(worker) => write!(f, "{worker}/{}", self.rest),
            None => f.write_str(&self.rest),
        }
    }
}

/// How well a [`TaskName`] matches a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fit {
    /// The name does not match the task.
    Not,
    /// The name is an abbreviation that matches the task, and possibly others.
    InPart,
    /// The task had this name, and has ended. A newer task on an unreachable worker may have the name now.
    Formerly,
    /// The application has given the task this name.
    Named,
    /// The name matches, and contains the task's full ID.
    Wholly,
}

impl TaskName {
    fn parse_id(text: &str) -> Option<Self> {
        let (worker, rest) = match text.split_once('/') {
            Some((worker, rest)) => (Some(worker.parse().ok()?), rest),
            None => (None, text),
        };
        let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "._-@#".contains(letter);
        let is_id = (worker.is_some() || !rest.is_empty()) && rest.chars().all(is_allowed);
        is_id.then(|| Self { worker, rest: rest.to_owned(), is_id })
    }

    /// Returns whether the text is a full name or an abbreviation, if no named task has it.
    pub(super) fn is_id(&self) -> bool {
        self.is_id
    }

    /// Returns the same text as the name of a named task, so that a slash in it selects no worker.
    pub(super) fn to_named(&self) -> Self {
        Self { worker: None, rest: self.to_string(), is_id: false }
    }

    /// Like [`fits`](Self::fits), but also compares the name of a named task.
    pub(super) fn fits_row(&self, worker: &NodeId, row: &Row) -> Fit {
        let fit = self.fits(worker, &row.task);
        if self.worker.is_some() || row.name.as_ref() != Some(&self.rest) {
            return fit;
        }
        fit.max(if row.ended.is_some() { Fit::Formerly } else { Fit::Named })
    }

    /// Returns the worker and task ID if the name is complete, so that no lookup is needed.
    pub fn whole(&self) -> Option<(NodeId, TaskId)> {
        Some((self.worker.clone()?, self.rest.parse().ok()?))
    }

    /// Returns whether this task name, which can be abbreviated, matches `task` on `worker` exactly, partly
    /// or not at all.
    pub fn fits(&self, worker: &NodeId, task: &TaskId) -> Fit {
        if !self.is_id || self.worker.as_ref().is_some_and(|own| own != worker) {
            return Fit::Not;
        }
        let id = task.to_string();
        let names_worker = || self.worker.is_none() && worker.as_str().starts_with(&self.rest);
        if id == self.rest {
            Fit::Wholly
        } else if id.starts_with(&self.rest) || names_worker() || self.number() == Some(task.0.sequence) {
            Fit::InPart
        } else {
            Fit::Not
        }
    }

    /// Parses the name as a task's sequence number, with or without a leading `#`.
    fn number(&self) -> Option<u64> {
        self.rest.strip_prefix('#').unwrap_or(&self.rest).parse().ok()
    }
}

/// Formats a job's instance for text output: `JOB#N`, or `JOB@WORKER` in a per-node job.
///
/// `instance` is the name that nodes report, such as `[0]`, `#0`, `[worker-1]` or `worker-1`.
#[doc(hidden)]
pub fn instance_name(job: impl std::fmt::Display, instance: impl std::fmt::Display) -> String {
    let instance = instance.to_string();
    let name = instance.trim_matches(['[', ']', '#']);
    let separator = if name.parse::<u32>().is_ok() { '#' } else { '@' };
    format!("{job}{separator}{name}")
}

#[cfg(test)]
mod tests {
    use super::super::samples::{id, task_id};
    use super::*;

    fn name(text: &str) -> TaskName {
        text.parse().expect(text)
    }

    #[test]
    fn displayed_name_and_its_abbreviations_match_the_task() {
        let (worker, task) = (id("worker-1"), task_id(7));
        let text = shown(&worker, &task);
        assert_eq!(text, "worker-1/control-1@1a2b#7");
        assert_eq!(name(&text).to_string(), text);
        assert_eq!(name(&text).whole(), Some((worker.clone(), task.clone())));
        assert_eq!(name(&text).fits(&worker, &task), Fit::Wholly);
        assert_eq!(name("control-1@1a2b#7").whole(), None, "the name has no worker");
        for short in
            ["7", "#7", "control-1@1a2b#7", "cont", "worker", "worker-1/", "worker-1/7", "worker-1/control"]
        {
            assert_ne!(name(short).fits(&worker, &task), Fit::Not, "{short}");
        }
        for other in ["8", "worker-2/", "control-1@1a2c", "worker-1/8", "worker-1/control-1@1a2b#71", "17"] {
            assert_eq!(name(other).fits(&worker, &task), Fit::Not, "{other}");
        }
    }

    #[test]
    fn invalid_names_are_rejected() {
        for invalid in ["", "worker-1/7\u{1b}", &"ä".repeat(129)] {
            assert_eq!(invalid.parse::<TaskName>(), Err(TaskNameError), "{invalid:?}");
        }
        for text in ["/7", "a b", "a/b/c", "ä"] {
            assert!(!name(text).is_id() && name(text).to_string() == text, "{text}");
        }
    }
}
