//! The exit status of a task, shown consistently in lists, details and events.

use phalanx::{EndSummary, ProgramExit, TaskEnding, TaskState};
use serde_json::{Value, json};

use crate::api::tasks::ProgramExitView;

/// The classes whose tasks run a program. Such a task completes with an output, not an error, even if its
/// program fails.
const PROGRAM_CLASSES: [&str; 2] = ["process", "docker"];

/// The state of a finished task for which no node has reported whether its program succeeded.
pub const UNJUDGED: &str = "ended";

/// The exit status of a task, as far as nodes have reported it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ending {
    /// The task's final state, such as `succeeded`.
    pub state: &'static str,
    /// The worker's description of how the task ended.
    pub words: String,
    exit: Option<ProgramExit>,
}

impl From<TaskEnding> for Ending {
    fn from(status: TaskEnding) -> Self {
        Self { state: status.state.as_str(), words: status.words, exit: status.exit }
    }
}

impl Ending {
    /// Builds an exit status from a task state and its description, as reported by events and by nodes of
    /// older versions.
    ///
    /// Older nodes report success even if the task's program failed. If the description does not show whether
    /// the program succeeded, the state is [`UNJUDGED`].
    pub fn told(class: &str, state: TaskState, description: &str) -> Self {
        let exit = ProgramExit::told_in(description);
        let runs_program = PROGRAM_CLASSES.contains(&class.split('/').next().unwrap_or_default());
        if exit.is_none()
            && runs_program
            && state == TaskState::Succeeded
            && description == EndSummary::Done.to_string()
        {
            let description =
                "the task ended, but its node is too old to report the program's exit status".to_owned();
            return Self { state: UNJUDGED, words: description, exit };
        }
        Self { state: state.as_str(), words: description.to_owned(), exit }
    }

    /// Returns the JSON keys for the exit code and signal. They are null if the task has no program exit, or
    /// none was reported.
    pub fn exit_form(status: Option<&Self>) -> ProgramExitView {
        status.and_then(|status| status.exit).into()
    }
}

/// Parses the exit code or signal from the text that describes how a task ended, and returns a JSON object
/// with that information.
pub fn exit_told_in(description: &str) -> Value {
    json!(ProgramExitView::from(ProgramExit::told_in(description)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn success_is_not_reported_without_a_known_exit() {
        let old = EndSummary::Done.to_string();
        for (class, description, state) in [
            ("process/1", old.as_str(), "ended"),
            ("docker/1", &old, "ended"),
            ("camera/1", &old, "succeeded"),
            ("process/1", "exited with code 0", "succeeded"),
            ("docker/1", "the image is there", "succeeded"),
        ] {
            assert_eq!(
                Ending::told(class, TaskState::Succeeded, description).state,
                state,
                "{class}: {description}"
            );
        }
        let failed = Ending::told("process/1", TaskState::Failed, "killed by SIGKILL (out of memory)");
        let expected = json!({"exit_code": null, "exit_signal": 9, "exit_signal_name": "SIGKILL"});
        assert_eq!((failed.state, json!(Ending::exit_form(Some(&failed)))), ("failed", expected));
    }
}
