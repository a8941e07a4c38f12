//! The specification of a program to run.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::limits::Limits;
use crate::health::HealthCheck;
use crate::options::RunOptions;
use crate::options::methods::common_methods;

/// The maximum number of arguments of a program. The same limit applies to its environment variables. It is
/// enough for any build or shell script. The kernel limits only their size, not their number.
pub const ARGUMENTS_MAX: usize = 4_096;

/// The maximum total size of a program's arguments and environment in bytes: half of what the kernel accepts
/// with the smallest common stack size.
pub const ARGUMENTS_BYTES_MAX: usize = 512 << 10;

/// The maximum size of one argument or environment variable in bytes: the kernel's `MAX_ARG_STRLEN`.
pub const ARGUMENT_BYTES_MAX: usize = (128 << 10) - 1;

/// The specification of a program to run. No shell is involved, so nothing in the arguments is expanded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    /// The program's name or absolute path, spelled exactly as in the worker's policy.
    pub program: String,
    /// The arguments, not including the program's name.
    pub arguments: Vec<String>,
    /// The program's environment. Only the worker's GPU selection, such as `CUDA_VISIBLE_DEVICES`, is inherited.
    pub environment: BTreeMap<String, String>,
    /// The working directory: an absolute path under one of the policy's roots, or `None` for the first root.
    pub folder: Option<String>,
    /// The requested resource limits. The policy's limits apply if they are lower.
    pub limits: Limits,
    /// Whether standard input stays open for [`Tell::Write`](super::Tell::Write). Otherwise it is closed from
    /// the start.
    pub stdin_open: bool,
    /// Whether the output is emitted as events. It is always written to the log.
    pub output_events: bool,
    /// Whether the program is killed or kept when the worker's process exits.
    pub when_agent_ends: WhenAgentEnds,
    /// The size of a pseudo-terminal that replaces the three standard streams. With a terminal, all output
    /// counts as standard output, and input is always open.
    pub terminal: Option<TerminalSize>,
    /// Whether any exit status other than code 0 fails the task with
    /// [`ProcessError::ExitedBadly`](super::ProcessError::ExitedBadly), unless the program was asked to stop.
    pub must_succeed: bool,
}

/// The fate of a program when its worker's process exits for any reason.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum WhenAgentEnds {
    /// The program and its descendants are killed when the agent exits, and the task ends as lost.
    #[default]
    Kill,
    /// The program keeps running, and the restarted worker resumes its task with the same ID, output and
    /// input. The exit status is preserved even if the program exits in between. The worker's policy must
    /// allow this. Once a program has been asked to stop, it no longer outlives the agent.
    Keep,
}

/// The size of a terminal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TerminalSize {
    /// The number of lines.
    pub rows: u16,
    /// The number of characters per line.
    pub columns: u16,
}

common_methods!(Run);

impl Run {
    /// Creates a run of `program` with no arguments, environment or input. Output is emitted as events.
    #[must_use]
    pub fn new(program: impl Into<String>) -> Self {
        Self {
            program: program.into(),
            arguments: Vec::new(),
            environment: BTreeMap::new(),
            folder: None,
            limits: Limits::default(),
            stdin_open: false,
            output_events: true,
            when_agent_ends: WhenAgentEnds::Kill,
            terminal: None,
            must_succeed: false,
        }
    }

    /// Returns the program and its arguments, as shown in task lists.
    #[must_use]
    pub fn words(&self) -> Vec<String> {
        [&self.program].into_iter().chain(&self.arguments).cloned().collect()
    }

    /// Adds an argument.
    #[must_use]
    pub fn argument(mut self, argument: impl Into<String>) -> Self {
        self.arguments.push(argument.into());
        self
    }

    /// Adds arguments.
    #[must_use]
    pub fn arguments<A: Into<String>>(mut self, arguments: impl IntoIterator<Item = A>) -> Self {
        self.arguments.extend(arguments.into_iter().map(Into::into));
        self
    }

    /// Runs the program in a pseudo-terminal of this size.
    #[must_use]
    pub fn terminal(mut self, rows: u16, columns: u16) -> Self {
        self.terminal = Some(TerminalSize { rows, columns });
        self
    }

    /// Sets the resource limits.
    #[must_use]
    pub fn limits(mut self, limits: Limits) -> Self {
        self.limits = limits;
        self
    }

    /// Keeps the program's standard input open for writing.
    #[must_use]
    pub fn open_stdin(mut self) -> Self {
        self.stdin_open = true;
        self
    }

    /// Keeps the program running when the worker's process exits.
    #[must_use]
    pub fn keep(mut self) -> Self {
        self.when_agent_ends = WhenAgentEnds::Keep;
        self
    }

    /// Disables output events. The output is still written to the log.
    #[must_use]
    pub fn without_output_events(mut self) -> Self {
        self.output_events = false;
        self
    }

    /// Makes any exit status other than code 0 fail the task, for example so that a job restarts it. Does not
    /// apply if the program was asked to stop. On failure, the last output lines and the exit status are
    /// written to the task's log.
    #[must_use]
    pub fn must_succeed(mut self) -> Self {
        self.must_succeed = true;
        self
    }

    /// Adds a health check. If the program fails the check, it is stopped and its task fails. Job supervisors
    /// learn each result if the job [waits for health](phalanx_jobs::HealthQuestions).
    ///
    /// The check is stored among the [environment variables](Run::environment) but is not passed to the
    /// program. Workers of 0.1.0 reject it with [`ProcessError::Invalid`](super::ProcessError::Invalid).
    #[must_use]
    pub fn health_check(self, check: &HealthCheck) -> Self {
        self.with(&RunOptions { health: Some(check.clone()), ..RunOptions::default() })
    }
}
