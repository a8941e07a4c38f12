//! The CLI's error type, which pairs an exit code for scripts with a message for users.

use std::fmt;
use std::io;
use std::process::ExitCode;

#[cfg(any(feature = "process", feature = "docker"))]
use phalanx::TaskError;
use phalanx::{BatchError, CallError};
#[cfg(feature = "files")]
pub(crate) use phalanx_operator::forms::driver_disabled;
use phalanx_operator::forms::{ApiError, Code};
use phalanx_operator::{AskError, ConnectError};

/// The reason for the CLI's exit code. The numeric codes are stable, because scripts depend on them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exit {
    /// The operation failed.
    Failed,
    /// The command line or the configuration is invalid. Nothing was attempted.
    Usage,
    /// The requested node, job, task or other resource does not exist.
    NotFound,
    /// No node could be reached.
    Unreachable,
    /// The node denied this user access.
    Denied,
    /// The output pipe was closed, for example by `head`. This is not a failure, and the exit code is 0.
    BrokenPipe,
    /// A remote program exited with this code, which becomes the CLI's exit code.
    Program(u8),
}

impl Exit {
    fn category(self) -> Code {
        match self {
            Self::Failed | Self::BrokenPipe | Self::Program(_) => Code::Failed,
            Self::Usage => Code::Usage,
            Self::NotFound => Code::NotFound,
            Self::Unreachable => Code::Unreachable,
            Self::Denied => Code::Denied,
        }
    }

    fn number(self) -> u8 {
        match self {
            Self::BrokenPipe => 0,
            Self::Program(code) => code,
            exit => exit.category().number(),
        }
    }
}

/// An error that ends a command, with its exit code and message.
#[derive(Debug)]
pub(crate) struct Failure {
    exit: Exit,
    /// The `kind` in JSON output. Several categories share an exit code.
    pub(crate) category: Code,
    message: String,
}

impl Failure {
    pub(crate) fn new(exit: Exit, message: impl fmt::Display) -> Self {
        Self { exit, category: exit.category(), message: message.to_string() }
    }

    pub(crate) fn failed(message: impl fmt::Display) -> Self {
        Self::new(Exit::Failed, message)
    }

    /// Returns a general failure that `describe` words around this one. A denial is returned unchanged, because
    /// only its own remedy helps.
    pub(crate) fn wrap(self, describe: impl FnOnce(&Self) -> String) -> Self {
        if self.exit == Exit::Denied { self } else { Self::failed(describe(&self)) }
    }

    pub(crate) fn usage(message: impl fmt::Display) -> Self {
        Self::new(Exit::Usage, message)
    }

    /// Returns the same failure with a further line.
    pub(crate) fn with_hint(self, hint: &str) -> Self {
        Self { message: format!("{}\n{hint}", self.message), ..self }
    }

    pub(crate) fn with_optional_hint(self, hint: Option<&str>) -> Self {
        hint.into_iter().fold(self, Self::with_hint)
    }

    /// Returns whether no node could be reached, in which case a retry may succeed.
    pub(crate) fn is_unreachable(&self) -> bool {
        self.exit == Exit::Unreachable
    }

    /// Returns the reason for the exit code.
    pub(crate) fn exit(&self) -> Exit {
        self.exit
    }

    pub(crate) fn code(&self) -> ExitCode {
        ExitCode::from(self.exit.number())
    }

    /// Returns whether the CLI must exit with this failure's code unchanged. That is the case for a remote
    /// program's exit code, and for the code 0 that results from a closed output pipe.
    #[cfg(any(feature = "process", feature = "docker"))]
    pub(crate) fn is_program_exit(&self) -> bool {
        matches!(self.exit, Exit::Program(_) | Exit::BrokenPipe)
    }

    /// Returns whether the output pipe was closed.
    pub(crate) fn is_broken_pipe(&self) -> bool {
        self.exit == Exit::BrokenPipe
    }

    /// Returns whether the operator lacks a permission.
    #[cfg(any(feature = "process", feature = "docker"))]
    pub(crate) fn is_denied(&self) -> bool {
        self.exit == Exit::Denied
    }

    /// Returns the same failure with a different exit code.
    #[cfg(any(feature = "process", feature = "docker"))]
    pub(crate) fn with_exit(self, exit: Exit) -> Self {
        Self { exit, ..self }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl From<Code> for Exit {
    fn from(code: Code) -> Self {
        let specific = [Self::Usage, Self::NotFound, Self::Unreachable, Self::Denied];
        specific.into_iter().find(|exit| exit.number() == code.number()).unwrap_or(Self::Failed)
    }
}

impl From<ApiError> for Failure {
    fn from(error: ApiError) -> Self {
        Self { exit: error.code.into(), category: error.code, message: error.message }
    }
}

impl From<Failure> for ApiError {
    fn from(failure: Failure) -> Self {
        Self { code: failure.category, message: failure.message }
    }
}

impl From<ConnectError> for Failure {
    fn from(error: ConnectError) -> Self {
        ApiError::from(error).into()
    }
}

impl From<BatchError> for Failure {
    fn from(error: BatchError) -> Self {
        ApiError::from(error).into()
    }
}

impl From<AskError> for Failure {
    fn from(error: AskError) -> Self {
        ApiError::from(error).into()
    }
}

impl<E> From<CallError<E>> for Failure
where
    CallError<E>: Into<ApiError>,
{
    fn from(error: CallError<E>) -> Self {
        Into::<ApiError>::into(error).into()
    }
}

#[cfg(any(feature = "process", feature = "docker"))]
impl<E: fmt::Debug + fmt::Display> From<TaskError<E>> for Failure {
    fn from(error: TaskError<E>) -> Self {
        ApiError::of_task(&error).into()
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::failed(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_survives_a_failure_and_determines_the_exit_code() {
        for code in
            [Code::Failed, Code::NoQuorum, Code::Usage, Code::NotFound, Code::Unreachable, Code::Denied]
        {
            let failure = Failure::from(ApiError::new(code, "any text"));
            assert_eq!(failure.exit.number(), code.number());
            assert_eq!(ApiError::from(failure).code, code);
        }
    }
}
