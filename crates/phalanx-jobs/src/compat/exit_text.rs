//! Recovers a program's exit from the text of an exit status. The released formats of cluster events and job
//! records have no other field for it.

use crate::program_exit::{ProgramExit, SIGNALS};

const STOPPED: &str = "it was told to stop: ";
const EXITED: &str = "exited with code ";
const KILLED: &str = "killed by ";

impl ProgramExit {
    /// Formats the exit for a task's status text. Other nodes parse this format, so it must not change.
    pub(crate) fn to_status_text(self) -> String {
        match (self, self.signal_name()) {
            (Self::Code(code), _) => format!("{EXITED}{code}"),
            (Self::Signal(_), Some(name)) => format!("{KILLED}{name}"),
            (Self::Signal(signal), None) => format!("{KILLED}signal {signal}"),
        }
    }

    pub(crate) fn explained(self, why: Option<&str>) -> String {
        self.to_status_text() + &why.map_or_else(String::new, |why| format!(" ({why})"))
    }

    pub(crate) fn after_stop(self, why: Option<&str>) -> String {
        STOPPED.to_owned() + &self.explained(why)
    }

    /// Parses how a program exited from the [text](crate::TaskEnding::words) of an exit status. Use this for
    /// cluster events and job records, which carry only the text. A [`TaskEnding`](crate::TaskEnding) has the
    /// typed value.
    #[must_use]
    pub fn told_in(text: &str) -> Option<Self> {
        let text = text.strip_prefix(STOPPED).unwrap_or(text);
        // A reason in parentheses may follow the exit.
        let text = text.split_once(" (").map_or(text, |(exit, _)| exit);
        if let Some(code) = text.strip_prefix(EXITED) {
            return code.parse().ok().map(Self::Code);
        }
        let signal = text.strip_prefix(KILLED)?;
        let number = match signal.strip_prefix("signal ") {
            Some(number) => number.parse().ok(),
            None => SIGNALS.iter().position(|name| *name == signal).and_then(|at| i32::try_from(at + 1).ok()),
        };
        number.map(Self::Signal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_texts_are_parsed() {
        for (text, exit) in [
            ("exited with code 4", Some(ProgramExit::Code(4))),
            ("killed by SIGKILL (out of memory)", Some(ProgramExit::Signal(9))),
            ("killed by signal 40", Some(ProgramExit::Signal(40))),
            ("it was told to stop: exited with code 0", Some(ProgramExit::Code(0))),
            ("it was told to stop", None),
        ] {
            assert_eq!(ProgramExit::told_in(text), exit);
        }
    }
}
