//! The exit status of a task, shown consistently in lists, details and events.

use phalanx::{EndSummary, ProgramExit, TaskEnding, TaskState};
use serde_json::{Value, json};

/// The classes whose tasks run a program. Such a task produces an output even if its program fails.
const OF_PROGRAMS: [&str; 2] = ["process", "docker"];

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
    fn from(ending: TaskEnding) -> Self {
        Self { state: ending.state.as_str(), words: ending.words, exit: ending.exit }
    }
}

impl Ending {
    /// Builds an exit status from the state and description that events and older nodes report.
    ///
    /// Older nodes report success even if the task's program failed. When the description does not settle
    /// this, the state is [`UNJUDGED`].
    pub fn told(class: &str, state: TaskState, words: &str) -> Self {
        let exit = ProgramExit::told_in(words);
        let is_of_program = OF_PROGRAMS.contains(&class.split('/').next().unwrap_or_default());
        if exit.is_none()
            && is_of_program
            && state == TaskState::Succeeded
            && words == EndSummary::Done.to_string()
        {
            let words =
                "the task ended, but its node is too old to report the program's exit status".to_owned();
            return Self { state: UNJUDGED, words, exit };
        }
        Self { state: state.as_str(), words: words.to_owned(), exit }
    }

    /// Returns the JSON keys for the exit code and signal. They are null if the task has no program exit, or
    /// none was reported.
    pub fn exit_form(ending: Option<&Self>) -> Value {
        exit_form(ending.and_then(|ending| ending.exit))
    }
}

/// Parses the exit code or signal from an exit status description, and returns it as JSON keys.
pub fn exit_told_in(words: &str) -> Value {
    exit_form(ProgramExit::told_in(words))
}

/// Returns the JSON keys for a program's exit code and signal.
fn exit_form(exit: Option<ProgramExit>) -> Value {
    let (code, signal) = match exit {
        Some(ProgramExit::Code(code)) => (Some(code), None),
        Some(ProgramExit::Signal(signal)) => (None, Some(signal)),
        _ => (None, None),
    };
    let name = exit.and_then(ProgramExit::signal_name);
    json!({"exit_code": code, "exit_signal": signal, "exit_signal_name": name})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_says_succeeded_who_cannot_know() {
        let old = EndSummary::Done.to_string();
        for (class, words, state) in [
            ("process/1", old.as_str(), "ended"),
            ("docker/1", &old, "ended"),
            ("camera/1", &old, "succeeded"),
            ("process/1", "exited with code 0", "succeeded"),
            ("docker/1", "the image is there", "succeeded"),
        ] {
            assert_eq!(Ending::told(class, TaskState::Succeeded, words).state, state, "{class}: {words}");
        }
        let failed = Ending::told("process/1", TaskState::Failed, "killed by SIGKILL (out of memory)");
        let expected = json!({"exit_code": null, "exit_signal": 9, "exit_signal_name": "SIGKILL"});
        assert_eq!((failed.state, Ending::exit_form(Some(&failed))), ("failed", expected));
    }
}
