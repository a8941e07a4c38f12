//! The error type of the CLI and the HTTP API: a code for scripts and a message for people.

use std::fmt;

use phalanx::{CallError, Nothing, OperatorError, Reason};
use phalanx_data::DataError;
use phalanx_transport::{CloseReason, DialError};
use serde::{Deserialize, Serialize};

use super::Size;
use crate::quorum::{is_outcome_unknown, lacks_quorum};
use crate::{AskError, ConnectError, Denied, Failure, FailureKind};

/// The category of an [`ApiError`]. Scripts rely on the corresponding exit codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Code {
    /// The request is invalid, so nothing was attempted.
    Usage,
    /// The requested item does not exist.
    NotFound,
    /// A node that the operation needs is unreachable or busy. The outcome of a change may be unknown.
    Unreachable,
    /// The operator is not authenticated, or lacks the permission.
    Denied,
    /// The change was refused because the cluster state has no quorum. Nothing has changed.
    NoQuorum,
    /// The operation failed. A category that only a later version knows also counts as this one.
    #[serde(other)]
    Failed,
}

impl Code {
    /// Returns the exit code of the `phalanx` CLI for this category.
    #[must_use]
    pub fn number(self) -> u8 {
        match self {
            Self::Failed | Self::NoQuorum => 1,
            Self::Usage => 2,
            Self::NotFound => 3,
            Self::Unreachable => 4,
            Self::Denied => 5,
        }
    }
}

/// An error of a CLI command or an HTTP API request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiError {
    /// The category of the error.
    pub code: Code,
    /// A human-readable description of the problem and its remedy.
    pub message: String,
}

impl ApiError {
    /// Creates an error from its category and message. [`Code::Failed`] is refined if the message includes an
    /// error of the cluster state, which the released error types carry only as text.
    ///
    /// A failure whose cause is a missing permission becomes just that refusal. The text around it would mislead:
    /// a client that every replica refuses concludes that the replicas are lost.
    pub fn new(code: Code, message: impl fmt::Display) -> Self {
        let message = message.to_string();
        if let (Code::Failed | Code::Unreachable, Some(denied)) = (code, Denied::quoted_in(&message)) {
            return Self { code: Code::Denied, message: denied.to_string() };
        }
        let code = match code {
            Code::Failed if is_outcome_unknown(&message) => Code::Unreachable,
            Code::Failed if lacks_quorum(&message) => Code::NoQuorum,
            code => code,
        };
        Self { code, message }
    }

    /// Creates an error with [`Code::Failed`], for an operation that failed.
    pub fn failed(message: impl fmt::Display) -> Self {
        Self::new(Code::Failed, message)
    }

    /// Creates an error with [`Code::Usage`], for an invalid request.
    pub fn usage(message: impl fmt::Display) -> Self {
        Self::new(Code::Usage, message)
    }

    /// Converts a call error. `describe` formats an error of the job class's own type.
    pub fn of_call<E>(error: &CallError<E>, describe: impl FnOnce(&E) -> String) -> Self {
        match error {
            CallError::Failed(error) => Self::failed(describe(error)),
            CallError::Aborted(reason) => {
                Self::new(code_of(reason), format!("the call was aborted on the worker: {}", told(reason)))
            }
            CallError::NotExecuted(reason) => {
                Self::new(code_of(reason), format!("the call was not executed: {}", told(reason)))
            }
            CallError::Unknown(reason) => {
                Self::new(code_of(reason), format!("the outcome is unknown: {}", told(reason)))
            }
        }
    }
}

impl fmt::Display for ApiError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for ApiError {}

impl From<ConnectError> for ApiError {
    fn from(error: ConnectError) -> Self {
        if let Some(rejection) = certificate_error(&error) {
            return rejection;
        }
        let code = match &error {
            ConnectError::NoNode { .. } | ConnectError::Lost(_) => Code::Unreachable,
            ConnectError::Denied { .. } => Code::Denied,
            ConnectError::System { .. } => Code::Failed,
            ConnectError::Network(error) => network_error_code(error),
        };
        Self::new(code, error)
    }
}

/// Returns a [`Code::Denied`] error if the connection failed because the node rejected or does not support
/// the certificate.
fn certificate_error(error: &ConnectError) -> Option<ApiError> {
    let why = match error {
        ConnectError::Lost(error) => error.to_string(),
        ConnectError::Network(OperatorError::Connect(phalanx::ConnectError::Dial { socket, error })) => {
            match error {
                DialError::Refused(CloseReason::Application { detail, .. }) => detail.clone(),
                // The version ranges overlap, so the dial can only have failed because the node does not
                // support certificates.
                DialError::Version { ours, theirs } if ours.common(*theirs).is_some() => {
                    let problem = "is older than 0.1.6 and does not support certificates: upgrade it, or connect \
                         to another one";
                    return Some(ApiError::new(
                        Code::Denied,
                        format!("the control node at {socket} {problem}"),
                    ));
                }
                _ => return None,
            }
        }
        _ => return None,
    };
    Denied::is_told_by(&why).then(|| ApiError::new(Code::Denied, why))
}

fn network_error_code(error: &OperatorError) -> Code {
    match error {
        OperatorError::NoAddress => Code::Usage,
        OperatorError::Start(_) => Code::Failed,
        OperatorError::Connect(phalanx::ConnectError::Dial { error, .. }) => match error {
            DialError::WrongSecret | DialError::WrongCluster { .. } | DialError::RoleNotProven { .. } => {
                Code::Denied
            }
            _ => Code::Unreachable,
        },
        OperatorError::Connect(_) => Code::Unreachable,
    }
}

impl From<AskError> for ApiError {
    fn from(error: AskError) -> Self {
        let code = match &error {
            AskError::Failed(failure) => match failure.kind {
                FailureKind::NotFound => Code::NotFound,
                FailureKind::Busy => Code::Unreachable,
                _ if Denied::is_told_by(&failure.message) => Code::Denied,
                FailureKind::Refused | FailureKind::ControlOnly | FailureKind::NotUnderstood => Code::Failed,
            },
            AskError::Broken(_) | AskError::Closed | AskError::TimedOut => Code::Unreachable,
            AskError::Wire(_) | AskError::Unexpected => Code::Failed,
        };
        Self::new(code, error)
    }
}

impl From<Failure> for ApiError {
    fn from(failure: Failure) -> Self {
        AskError::Failed(failure).into()
    }
}

impl From<CallError<Nothing>> for ApiError {
    fn from(error: CallError<Nothing>) -> Self {
        Self::of_call(&error, |_| "the call failed".to_owned())
    }
}

impl From<DataError> for ApiError {
    fn from(error: DataError) -> Self {
        let code = match &error {
            DataError::NotFound(_) | DataError::NoSet(_) => Code::NotFound,
            DataError::Name(_) => Code::Usage,
            DataError::NotKnown { .. } => Code::Unreachable,
            _ => Code::Failed,
        };
        Self::new(code, error)
    }
}

/// Describes a call's failure reason for operators. Any remedy refers to the configuration, because operators
/// cannot change handler code.
#[must_use]
pub fn told(reason: &Reason) -> String {
    match reason {
        Reason::NoSuchClass => {
            "the worker does not run this job class: if it is a built-in driver, enable it under \
             [drivers] in the worker's configuration"
                .to_owned()
        }
        Reason::TooLarge { bytes, bytes_max } => {
            format!(
                "the message is too large: it has {}, and the limit is {}",
                Size(*bytes),
                Size(*bytes_max)
            )
        }
        reason => reason.to_string(),
    }
}

/// Returns the error category for a call's failure reason.
#[must_use]
pub fn code_of(reason: &Reason) -> Code {
    match reason {
        _ if reason.gateway_refusal().is_some_and(Denied::is_told_by) => Code::Denied,
        Reason::NotFound | Reason::NoSuchTask => Code::NotFound,
        Reason::NotConnected
        | Reason::NotHosted
        | Reason::OwnerUnreachable(_)
        | Reason::LinkLost
        | Reason::DeadlineExceeded
        | Reason::Busy(_) => Code::Unreachable,
        _ => Code::Failed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_by_every_replica_is_not_reported_as_data_loss() {
        let denied = Denied::new("anna b", phalanx::OperatorRole::Run, Some("driver.data")).to_string();
        let error = ApiError::failed(format!("too few replicas answer (w1: {denied}; w2: {denied}); retry"));
        assert_eq!(error, ApiError { code: Code::Denied, message: denied });
    }

    #[test]
    fn messages_refer_to_configuration_and_use_readable_sizes() {
        let refused = ApiError::from(CallError::<Nothing>::NotExecuted(Reason::NoSuchClass));
        assert!(refused.message.contains("[drivers]"), "{refused}");
        let large = told(&Reason::TooLarge { bytes: 10 << 20, bytes_max: 1 << 20 });
        assert!(large.contains("10.0 MiB") && large.contains("1.0 MiB"), "{large}");
    }
}
