//! A program that is to run: its words, where it works, and what becomes of it.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::limits::Limits;

/// How many arguments a program gets, and how many variables its environment has, at most: as many as any build or
/// shell script needs; the kernel's own limit is on their bytes.
pub const ARGUMENTS_MAX: usize = 4_096;

/// The bytes of all arguments and of the environment together, at most: half of what the kernel takes with the smallest
/// usual stack.
pub const ARGUMENTS_BYTES_MAX: usize = 512 << 10;

/// The bytes of one argument or variable, at most: the kernel's `MAX_ARG_STRLEN`.
pub const ARGUMENT_BYTES_MAX: usize = (128 << 10) - 1;

/// A program to run, without a shell: nothing in its arguments is expanded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    /// The program: a name, or an absolute path, exactly as the worker's policy allows it.
    pub program: String,
    /// Its arguments, without its own name.
    pub arguments: Vec<String>,
    /// Its whole environment: nothing is inherited.
    pub environment: BTreeMap<String, String>,
    /// Where it works: an absolute path below one of the roots of the policy. `None` is the first of these.
    pub folder: Option<String>,
    /// What it may use, where that is less than the policy says.
    pub limits: Limits,
    /// Whether its standard input stays open for [`Tell::Write`](super::Tell::Write); else it is at its end from the start.
    pub stdin_open: bool,
    /// Whether its output is told as events; else it is in the log only.
    pub output_events: bool,
    /// What becomes of it when the worker's process ends.
    pub when_agent_ends: WhenAgentEnds,
    /// A terminal of its own, of this size, in the place of its three streams; all that it writes is standard output then, and
    /// it can always be written to.
    pub terminal: Option<TerminalSize>,
    /// Whether any end of its own but exit code 0 is a failure of its task, as
    /// [`ProcessError::ExitedBadly`](super::ProcessError::ExitedBadly).
    pub must_succeed: bool,
}

/// What becomes of a program when the process of its worker ends, however it ends.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum WhenAgentEnds {
    /// It is killed with all that it has started, and its task is lost.
    #[default]
    Kill,
    /// It goes on, and its task with it in the worker's next boot: under the same id, with its output, its input, and its exact
    /// end, also where that came in between. The worker's policy must allow it. Once it was told to stop it is not kept.
    Keep,
}

/// How large a terminal is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TerminalSize {
    /// Lines.
    pub rows: u16,
    /// Characters in a line.
    pub columns: u16,
}

impl Run {
    /// A program without arguments, environment or input, whose output is told.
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

    /// The program and its arguments: what lists show of it.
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

    /// Adds a variable to the environment, which is empty by default.
    #[must_use]
    pub fn environment(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.environment.insert(name.into(), value.into());
        self
    }

    /// Where it works.
    #[must_use]
    pub fn folder(mut self, folder: impl Into<String>) -> Self {
        self.folder = Some(folder.into());
        self
    }

    /// Gives it a terminal of so many rows and columns.
    #[must_use]
    pub fn terminal(mut self, rows: u16, columns: u16) -> Self {
        self.terminal = Some(TerminalSize { rows, columns });
        self
    }

    /// What it may use at most.
    #[must_use]
    pub fn limits(mut self, limits: Limits) -> Self {
        self.limits = limits;
        self
    }

    /// Leaves its standard input open.
    #[must_use]
    pub fn open_stdin(mut self) -> Self {
        self.stdin_open = true;
        self
    }

    /// Keeps it when the worker's process ends.
    #[must_use]
    pub fn keep(mut self) -> Self {
        self.when_agent_ends = WhenAgentEnds::Keep;
        self
    }

    /// Tells no output as events: it is in the log only.
    #[must_use]
    pub fn without_output_events(mut self) -> Self {
        self.output_events = false;
        self
    }

    /// Makes an end with another exit code than 0 a failure of its task, such as for a job that restarts what has failed. Not
    /// when it was told to stop. Its last lines and its exit are in the task's own log then.
    #[must_use]
    pub fn must_succeed(mut self) -> Self {
        self.must_succeed = true;
        self
    }

    /// Limits how long the program may run. Then it gets SIGTERM, and SIGKILL after its job's `stop-grace` (ten seconds
    /// without a job). Its task fails with [`ProcessError::ExitedBadly`](super::ProcessError::ExitedBadly), whatever its exit code.
    ///
    /// The timeout is stored in [`environment`](Run::environment), but the program does not see it. A worker older than 0.1.13 refuses
    /// the run with [`ProcessError::Invalid`](super::ProcessError::Invalid).
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        crate::timeout::set(&mut self.environment, timeout);
        self
    }

    /// The value set with [`timeout`](Self::timeout).
    #[must_use]
    pub fn get_timeout(&self) -> Option<Duration> {
        crate::timeout::get(&self.environment)
    }
}
