//! Assigns a [`Code`] to the errors of connections, calls and data sets.

use phalanx::{CallError, Nothing, OperatorError, Reason};
use phalanx_data::DataError;
use phalanx_transport::{CloseReason, DialError};

use super::Size;
pub use crate::error::{ApiError, Code};
use crate::{AskError, ConnectError, Denied};

impl ApiError {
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
                let code =
                    if code_of(reason).is_transient() { Code::UnknownOutcome } else { code_of(reason) };
                Self::new(code, format!("the outcome is unknown: {}", told(reason)))
            }
        }
    }
}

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

/// Returns a [`Code::Denied`] error if the connection failed because the node rejected the certificate.
fn certificate_error(error: &ConnectError) -> Option<ApiError> {
    let why = match error {
        ConnectError::Lost(error) => error.to_string(),
        ConnectError::Network(OperatorError::Connect(phalanx::ConnectError::Dial {
            error: DialError::Refused(CloseReason::Application { detail, .. }),
            ..
        })) => detail.clone(),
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
        let code = match error {
            AskError::Failed(failure) => return failure.into(),
            AskError::Broken(_) | AskError::Closed | AskError::TimedOut => Code::UnknownOutcome,
            AskError::Wire(_) | AskError::Unexpected => Code::Failed,
        };
        Self::new(code, error)
    }
}

impl From<CallError<Nothing>> for ApiError {
    fn from(error: CallError<Nothing>) -> Self {
        Self::of_call(&error, |_| "the call failed".to_owned())
    }
}

impl From<DataError> for ApiError {
    fn from(error: DataError) -> Self {
        // Report only the denial: a client that every replica refuses would conclude that the replicas are lost.
        if let Some(denied) = crate::compat::denial_in(&error) {
            return Self::new(Code::Denied, denied);
        }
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
        let silent =
            vec![phalanx_data::Refusal { worker: "w1".parse().unwrap(), why: format!("refused: {denied}") }];
        let error = ApiError::from(DataError::NotFoundYet {
            name: phalanx_data::ObjectName::new("a").unwrap(),
            silent,
        });
        assert_eq!(ApiError::from(DataError::SourceChanged(denied.clone())).code, Code::Failed);
        assert_eq!(ApiError::of_call(&CallError::Failed(&denied), ToString::to_string).code, Code::Failed);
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
