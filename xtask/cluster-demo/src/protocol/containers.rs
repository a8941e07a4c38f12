//! The operations and results of the container scenario.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The name of the image that the demo builds, and the only one that workers may run.
#[cfg(all(feature = "docker", unix))]
pub(crate) const IMAGE: &str = "phalanx-demo:1";

/// The exit code of a container that fails on purpose. A stopped container exits with `STOPPED_WITH`.
const FAILS_WITH: i64 = 7;
const STOPPED_WITH: i64 = 5;

/// The behaviour of a demo container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Script {
    /// Prints this number and exits successfully.
    Say(u64),
    /// Prints this number and exits with an error.
    Fail(u64),
    /// The container runs until it gets `SIGTERM`, and then prints `stopped`. The control node stops the
    /// container as soon as the container is ready.
    Wait,
}

impl Script {
    /// Returns the shell command that implements the script.
    #[cfg(all(feature = "docker", unix))]
    pub(crate) fn shell(self) -> String {
        match self {
            Self::Say(number) => format!("echo said {number}"),
            Self::Fail(number) => format!("echo failed {number}; exit {FAILS_WITH}"),
            Self::Wait => format!(
                "trap 'echo stopped; exit {STOPPED_WITH}' TERM; touch /tmp/ready; while :; do sleep 0.05; done"
            ),
        }
    }

    /// Returns the expected exit code and last line of output.
    pub(crate) fn expected(self) -> (i64, String) {
        match self {
            Self::Say(number) => (0, format!("said {number}")),
            Self::Fail(number) => (FAILS_WITH, format!("failed {number}")),
            Self::Wait => (STOPPED_WITH, "stopped".to_owned()),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ContainerOperation {
    /// Loads the image archive at this path on the worker.
    Load(PathBuf),
    Run(Script),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ContainerOutcome {
    Loaded,
    Ended { exit_code: i64, last_line: String },
}
