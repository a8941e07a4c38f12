//! The exit code or signal of a task's program, and its text form.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::extensions::Extension;

/// The names of the Linux signals, in numerical order starting at 1. Programs and containers run only on
/// Linux.
pub(crate) const SIGNALS: [&str; 31] = [
    "SIGHUP",
    "SIGINT",
    "SIGQUIT",
    "SIGILL",
    "SIGTRAP",
    "SIGABRT",
    "SIGBUS",
    "SIGFPE",
    "SIGKILL",
    "SIGUSR1",
    "SIGSEGV",
    "SIGUSR2",
    "SIGPIPE",
    "SIGALRM",
    "SIGTERM",
    "SIGSTKFLT",
    "SIGCHLD",
    "SIGCONT",
    "SIGSTOP",
    "SIGTSTP",
    "SIGTTIN",
    "SIGTTOU",
    "SIGURG",
    "SIGXCPU",
    "SIGXFSZ",
    "SIGVTALRM",
    "SIGPROF",
    "SIGWINCH",
    "SIGIO",
    "SIGPWR",
    "SIGSYS",
];

/// How a task's program exited, independent of the task's own outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ProgramExit {
    /// The program exited with this code.
    Code(i64),
    /// The program was killed by this signal.
    Signal(i32),
}

impl ProgramExit {
    /// Returns whether the program exited with code 0.
    #[must_use]
    pub fn is_success(self) -> bool {
        self == Self::Code(0)
    }

    /// Returns the Linux name of the signal that killed the program, such as `SIGKILL`. Returns `None` if the
    /// program exited with a code or the signal has no name.
    #[must_use]
    pub fn signal_name(self) -> Option<&'static str> {
        let Self::Signal(signal) = self else { return None };
        SIGNALS.get(usize::try_from(signal).ok()?.checked_sub(1)?).copied()
    }
}

/// The worker adds a program's exit to the extension list of its task's end.
#[doc(hidden)]
impl Extension for ProgramExit {
    const TAG: u16 = 2;
    const IS_CRITICAL: bool = false;
}

impl fmt::Display for ProgramExit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Code(code) => write!(f, "exit code {code}"),
            Self::Signal(signal) => match self.signal_name() {
                Some(name) => write!(f, "signal {signal} ({name})"),
                None => write!(f, "signal {signal}"),
            },
        }
    }
}
