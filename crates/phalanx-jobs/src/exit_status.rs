//! A task's exit status, as shown in lists, events and records: a state, one line of text, and the exit code
//! or signal of its program.
//!
//! A task whose program failed can still return an output to its callers. Its exit status nevertheless shows
//! the failure, because users and scripts care about the program's result.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::lifecycle::{EndSummary, TaskState};
use crate::outcome::{REASON_TEXT_BYTES_MAX, truncate_to};
use crate::program_exit::ProgramExit;

/// The maximum length of the status text: the handler's reason plus the text around it.
const TEXT_BYTES_MAX: usize = 2 * REASON_TEXT_BYTES_MAX;

/// The exit status of a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TaskEnding {
    /// The task's final state. This is `Failed` if the task's program failed, even if the task returned an
    /// output.
    pub state: TaskState,
    /// One line that describes how and why the task ended. Its length is limited to about
    /// [`REASON_TEXT_BYTES_MAX`] bytes.
    pub words: String,
    /// The exit code or signal of the task's program, if it ran one.
    pub exit: Option<ProgramExit>,
}

impl TaskEnding {
    /// Builds the exit status from the task's outcome, its program's exit, and the reason `why` that its
    /// handler gave.
    #[must_use]
    pub fn new(end: &EndSummary, exit: Option<ProgramExit>, why: Option<&str>) -> Self {
        let has_failed = exit.is_some_and(|exit| !exit.is_success());
        let state = match end.state() {
            TaskState::Succeeded if has_failed => TaskState::Failed,
            state => state,
        };
        let text = match (end, exit, why) {
            (EndSummary::Done | EndSummary::Failed, Some(exit), _) => exit.explained(why),
            (EndSummary::Stopped, Some(exit), _) => exit.after_stop(why),
            (EndSummary::Done | EndSummary::Failed, None, Some(why)) => why.to_owned(),
            (end, ..) => end.to_string(),
        };
        Self { state, words: text, exit }
    }

    /// Truncates the text to the maximum length that a well-behaved worker sends.
    pub(crate) fn shortened(mut self) -> Self {
        if self.words.len() > TEXT_BYTES_MAX {
            self.words = truncate_to(&self.words, TEXT_BYTES_MAX);
        }
        self
    }
}

impl fmt::Display for TaskEnding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.words)
    }
}

/// Normalizes a handler's reason for a task's end into one line that is short enough for any exit status.
pub(crate) fn normalize_reason(text: &str) -> String {
    let line: Vec<&str> = text.split_whitespace().collect();
    truncate_to(&line.join(" "), REASON_TEXT_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::outcome::Reason;

    #[test]
    fn exit_status_has_expected_state_and_text() {
        let four = ProgramExit::Code(4);
        let killed = ProgramExit::Signal(9);
        let success = ProgramExit::Code(0);
        let panicked = EndSummary::Aborted(Reason::Panicked("over".to_owned()));
        for (end, exit, why, state, text) in [
            (EndSummary::Done, Some(four), None, TaskState::Failed, "exited with code 4"),
            (EndSummary::Failed, Some(four), None, TaskState::Failed, "exited with code 4"),
            (EndSummary::Done, Some(success), None, TaskState::Succeeded, "exited with code 0"),
            (
                EndSummary::Done,
                Some(killed),
                Some("out of memory"),
                TaskState::Failed,
                "killed by SIGKILL (out of memory)",
            ),
            (EndSummary::Done, None, None, TaskState::Succeeded, "it has ended with its output"),
            (EndSummary::Failed, None, Some("not started: x"), TaskState::Failed, "not started: x"),
            (EndSummary::Failed, None, None, TaskState::Failed, "its handler returned an error"),
            (
                EndSummary::Stopped,
                Some(success),
                None,
                TaskState::Killed,
                "it was told to stop: exited with code 0",
            ),
            (EndSummary::Stopped, None, Some("x"), TaskState::Killed, "it was told to stop"),
            (EndSummary::Killed, None, None, TaskState::Killed, "it was killed"),
            (panicked, Some(four), None, TaskState::Failed, "the handler panicked: over"),
        ] {
            let status = TaskEnding::new(&end, exit, why);
            assert_eq!((status.state, status.words.as_str()), (state, text));
        }
    }

    proptest! {
        /// The exit can be parsed back from the status text for any reason, and unrelated text yields no
        /// exit.
        #[test]
        fn exit_round_trips_through_status_text(code: i64, signal in 1..65_i32, why in prop::option::of(".{0,40}"), stopped: bool, other in ".{0,40}") {
            let end = if stopped { EndSummary::Stopped } else { EndSummary::Done };
            for exit in [ProgramExit::Code(code), ProgramExit::Signal(signal)] {
                let status = TaskEnding::new(&end, Some(exit), why.as_deref());
                prop_assert_eq!(ProgramExit::told_in(&status.words), Some(exit));
            }
            prop_assert_eq!(ProgramExit::told_in(&format!("not started: {other}")), None);
            prop_assert!(normalize_reason(&other.repeat(100)).len() <= REASON_TEXT_BYTES_MAX);
        }
    }
}
