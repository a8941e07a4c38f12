//! The CLI's error type, which pairs an exit code for scripts with a message for users.

use std::fmt;
use std::io;
use std::process::ExitCode;

#[cfg(any(feature = "process", feature = "docker"))]
use phalanx::TaskError;
use phalanx::{CallError, OperatorRole, Reason};
#[cfg(any(feature = "process", feature = "docker"))]
use phalanx_operator::forms::code_of;
use phalanx_operator::forms::{Code, Trouble};
use phalanx_operator::{AskError, ConnectError, Denied};

#[cfg(any(feature = "kv", feature = "wasm"))]
use crate::size::Size;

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
    #[cfg(any(feature = "process", feature = "docker"))]
    BrokenPipe,
    /// A remote program exited with this code, which becomes the CLI's exit code.
    #[cfg(any(feature = "process", feature = "docker"))]
    Program(u8),
}

impl Exit {
    fn number(self) -> u8 {
        match self {
            Self::Failed => Code::Failed.number(),
            Self::Usage => Code::Usage.number(),
            Self::NotFound => Code::NotFound.number(),
            Self::Unreachable => Code::Unreachable.number(),
            Self::Denied => Code::Denied.number(),
            #[cfg(any(feature = "process", feature = "docker"))]
            Self::BrokenPipe => 0,
            #[cfg(any(feature = "process", feature = "docker"))]
            Self::Program(code) => code,
        }
    }
}

/// An error that ends a command, with its exit code and message.
#[derive(Debug)]
pub(crate) struct Failure {
    exit: Exit,
    message: String,
}

impl Failure {
    pub(crate) fn new(exit: Exit, message: impl fmt::Display) -> Self {
        Self { exit, message: message.to_string() }
    }

    pub(crate) fn failed(message: impl fmt::Display) -> Self {
        Self::new(Exit::Failed, message)
    }

    pub(crate) fn usage(message: impl fmt::Display) -> Self {
        Self::new(Exit::Usage, message)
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
    #[cfg(any(feature = "process", feature = "docker"))]
    pub(crate) fn is_broken_pipe(&self) -> bool {
        self.exit == Exit::BrokenPipe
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

/// Rewords a line that reports a missing permission, and returns any other line unchanged. Nodes cannot send
/// this wording, because released clients parse the original.
pub(crate) fn reword_denial(line: &str) -> String {
    let Some(Denied { who, needs, class, .. }) = Denied::of(line) else { return line.to_owned() };
    // `who` includes any context that precedes the operator's name.
    let name = who.rsplit(' ').next().unwrap_or_default();
    let rest = line.rsplit('`').next().unwrap_or_default();
    let lacks = match &class {
        Some(class) => format!("permission to run the job class {class}"),
        None => format!("the {needs} role"),
    };
    // Without `--classes`, the `run` role allows every class.
    let (classes, note) = match (needs, class) {
        (OperatorRole::Run, Some(class)) => {
            (format!(" --classes {class}"), format!(", adding any other classes that {name} needs"))
        }
        (OperatorRole::Run, None) => (" --classes CLASS".to_owned(), String::new()),
        _ => Default::default(),
    };
    format!(
        "{who} lacks {lacks}; ask an operator with the admin role to run `phalanx invite operator {name} \
         --role {needs}{classes} --out FILE`{note}{rest}"
    )
}

/// Returns the message for a worker that lacks a driver. `key` is the configuration key that enables it.
pub(crate) fn driver_disabled(key: &str) -> String {
    format!("the worker does not run this job class: set {key} in the worker's configuration")
}

impl From<Code> for Exit {
    fn from(code: Code) -> Self {
        match code {
            Code::Failed => Self::Failed,
            Code::Usage => Self::Usage,
            Code::NotFound => Self::NotFound,
            Code::Unreachable => Self::Unreachable,
            Code::Denied => Self::Denied,
        }
    }
}

impl From<Trouble> for Failure {
    fn from(error: Trouble) -> Self {
        Self { exit: error.code.into(), message: error.message }
    }
}

impl From<Failure> for Trouble {
    fn from(failure: Failure) -> Self {
        let code = match failure.exit {
            Exit::Usage => Code::Usage,
            Exit::NotFound => Code::NotFound,
            Exit::Unreachable => Code::Unreachable,
            Exit::Denied => Code::Denied,
            _ => Code::Failed,
        };
        Self { code, message: failure.message }
    }
}

impl From<ConnectError> for Failure {
    fn from(error: ConnectError) -> Self {
        Trouble::from(error).into()
    }
}

impl From<AskError> for Failure {
    fn from(error: AskError) -> Self {
        Trouble::from(error).into()
    }
}

/// A job class's error type that can be formatted for the CLI's users.
pub(crate) trait ClassError: fmt::Debug {
    /// The configuration key that enables the class, if the class is a driver.
    const ENABLED_BY: Option<&'static str> = None;

    /// Returns the error message, with a suggested fix if there is one.
    fn message(&self) -> String;
}

impl ClassError for phalanx::Nothing {
    fn message(&self) -> String {
        "the call failed".to_owned()
    }
}

#[cfg(feature = "kv")]
impl ClassError for phalanx_drivers::kv::KvError {
    const ENABLED_BY: Option<&'static str> = Some("drivers.kv.enabled");

    fn message(&self) -> String {
        let raise = |key: &str| format!("raise drivers.kv.{key} in the worker's configuration");
        match self {
            Self::Value { bytes, bytes_max } => format!(
                "the value is {}, but the worker's limit is {}: send it as a file, or {}",
                Size(*bytes),
                Size(*bytes_max),
                raise("value-bytes-max")
            ),
            Self::BytesFull { bytes_max } => {
                format!(
                    "the key-value store is full ({}): remove some keys, or {}",
                    Size(*bytes_max),
                    raise("bytes-max")
                )
            }
            Self::KeysFull { keys_max } => {
                format!(
                    "the key-value store is full ({keys_max} keys): remove some keys, or {}",
                    raise("keys-max")
                )
            }
            _ => self.to_string(),
        }
    }
}

#[cfg(feature = "process")]
impl ClassError for phalanx_drivers::process::ProcessError {
    const ENABLED_BY: Option<&'static str> = Some("drivers.process.programs");

    fn message(&self) -> String {
        self.to_string()
    }
}

#[cfg(feature = "docker")]
impl ClassError for phalanx_drivers::docker::DockerError {
    const ENABLED_BY: Option<&'static str> = Some("drivers.docker.images");

    fn message(&self) -> String {
        self.to_string()
    }
}

#[cfg(feature = "wasm")]
impl ClassError for phalanx_drivers::wasm::WasmError {
    const ENABLED_BY: Option<&'static str> = Some("drivers.wasm.signers");

    fn message(&self) -> String {
        match self {
            Self::TooLarge { bytes, bytes_max } => format!(
                "the module is {}, but the worker's limit is {}: strip it, or raise \
                 drivers.wasm.module-bytes-max in the worker's configuration",
                Size(*bytes),
                Size(*bytes_max)
            ),
            _ => self.to_string(),
        }
    }
}

impl<E: ClassError> From<CallError<E>> for Failure {
    fn from(error: CallError<E>) -> Self {
        match (&error, E::ENABLED_BY) {
            (CallError::NotExecuted(Reason::NoSuchClass), Some(key)) => {
                Self::failed(format!("the call was not executed: {}", driver_disabled(key)))
            }
            _ => Trouble::of_call(&error, ClassError::message).into(),
        }
    }
}

#[cfg(feature = "docker")]
impl From<phalanx_drivers::docker::ImageError> for Failure {
    fn from(error: phalanx_drivers::docker::ImageError) -> Self {
        match error {
            phalanx_drivers::docker::ImageError::Start(error) => error.into(),
            phalanx_drivers::docker::ImageError::Task(error) => error.into(),
        }
    }
}

#[cfg(any(feature = "process", feature = "docker"))]
impl<E: ClassError> From<TaskError<E>> for Failure {
    fn from(error: TaskError<E>) -> Self {
        match &error {
            TaskError::Failed(class_error) => Self::failed(class_error.message()),
            TaskError::Aborted(reason) | TaskError::Unknown(reason) => {
                Self::new(code_of(reason).into(), &error)
            }
            _ => Self::failed(error),
        }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::failed(error)
    }
}

#[cfg(all(test, feature = "kv"))]
mod tests {
    use phalanx_drivers::kv::KvError;

    use super::*;

    #[test]
    fn denial_suggests_a_complete_command() {
        let sent = "w1: ns lacks the right run for the class docker; an operator who may admin can give it: \
                    `phalanx invite operator ns --role run`";
        assert_eq!(
            reword_denial(sent),
            "w1: ns lacks permission to run the job class docker; ask an operator with the admin role to run \
             `phalanx invite operator ns --role run --classes docker --out FILE`, adding any other classes \
             that ns needs"
        );
    }

    #[test]
    fn kv_limit_errors_name_the_configuration_key() {
        let disabled = Failure::from(CallError::<KvError>::NotExecuted(Reason::NoSuchClass));
        assert!(disabled.message.contains("drivers.kv.enabled"), "{disabled}");
        for (error, fragments) in [
            (
                KvError::Value { bytes: 10 << 20, bytes_max: 64 << 10 },
                ["10.0 MiB", "drivers.kv.value-bytes-max"],
            ),
            (KvError::BytesFull { bytes_max: 16 << 20 }, ["16.0 MiB", "drivers.kv.bytes-max"]),
            (KvError::KeysFull { keys_max: 7 }, ["7 keys", "drivers.kv.keys-max"]),
        ] {
            let message = error.message();
            assert!(
                fragments.iter().all(|fragment| message.contains(fragment)) && !message.contains('_'),
                "{message}"
            );
        }
    }
}
