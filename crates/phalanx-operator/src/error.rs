//! The error of requests and operations: a code for programs and a message for people.

#![cfg_attr(
    not(feature = "json"),
    allow(unreachable_pub, dead_code, reason = "only the operations export it")
)]

use std::fmt::Display;

use phalanx::{JobChangeError, JobEditError, LabelsChangeError, RuleChangeError, SetChangeError, SpecError};
use phalanx_consensus::internal::StateFault;
use phalanx_node::internal::RecordError;
use serde::{Deserialize, Serialize};

use crate::audit::AuditResult;

/// The category of an [`ApiError`]. Scripts rely on the names, the exit codes and the HTTP statuses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Code {
    /// The request is invalid, so nothing was attempted.
    Usage,
    /// A node or a worker has rejected a value in the request.
    Invalid,
    /// A value in the request exceeds a size limit of a node or a worker.
    TooLarge,
    /// The requested item does not exist.
    NotFound,
    /// The node no longer has the transfer that the request continues.
    Expired,
    /// A node that the operation needs is unreachable or busy. The outcome of a change may be unknown.
    Unreachable,
    /// The request may or may not have taken effect.
    UnknownOutcome,
    /// The operator is not authenticated, or lacks the permission.
    Denied,
    /// The change was refused because the cluster state has no quorum. Nothing has changed.
    NoQuorum,
    /// The request needs a control node, but was sent to a worker.
    ControlOnly,
    /// The node does not know the request.
    Unsupported,
    /// The operation failed. A category from a later version that this version does not know is also decoded as this one.
    #[serde(other)]
    Failed,
}

impl Code {
    /// Returns the exit code, the HTTP status, the audit result, and whether a caller that polls tries again.
    fn row(self) -> (u8, u16, AuditResult, bool) {
        match self {
            Self::Failed | Self::ControlOnly | Self::Unsupported => (1, 409, AuditResult::Failed, false),
            Self::Invalid => (1, 400, AuditResult::Failed, false),
            Self::TooLarge => (1, 413, AuditResult::Failed, false),
            Self::NoQuorum => (1, 503, AuditResult::Failed, false),
            Self::Usage => (2, 400, AuditResult::Failed, false),
            Self::NotFound => (3, 404, AuditResult::Failed, false),
            Self::Expired => (4, 404, AuditResult::Failed, false),
            Self::Unreachable => (4, 503, AuditResult::Failed, true),
            Self::UnknownOutcome => (4, 503, AuditResult::Unknown, true),
            Self::Denied => (5, 403, AuditResult::Denied, false),
        }
    }

    /// Returns the exit code of the `phalanx` CLI for this category.
    #[must_use]
    pub fn number(self) -> u8 {
        self.row().0
    }

    /// Returns the status of an HTTP response with this error.
    #[must_use]
    pub fn http_status(self) -> u16 {
        self.row().1
    }

    pub(crate) fn audit_result(self) -> AuditResult {
        self.row().2
    }

    /// Returns whether an idempotent request is worth repeating.
    pub(crate) fn is_transient(self) -> bool {
        self.row().3
    }
}

/// An error of a CLI command or an HTTP API request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    /// The category of the error.
    pub code: Code,
    /// A human-readable description of the problem and its remedy.
    pub message: String,
}

impl ApiError {
    /// Creates an error. The message has no effect on the code.
    pub fn new(code: Code, message: impl Display) -> Self {
        Self { code, message: message.to_string() }
    }

    /// Creates an error with [`Code::Failed`]. Use `From` for an error whose type has a more exact code.
    pub fn failed(message: impl Display) -> Self {
        Self::new(Code::Failed, message)
    }

    /// Creates an error with [`Code::Usage`].
    pub fn usage(message: impl Display) -> Self {
        Self::new(Code::Usage, message)
    }

    /// Puts `context` before the message of `cause`, and keeps its code.
    pub(crate) fn caused(context: impl Display, cause: impl Into<Self>) -> Self {
        let Self { code, message } = cause.into();
        Self::new(code, format!("{context}: {message}"))
    }

    pub(crate) fn of_state(fault: Option<StateFault>, message: impl Display) -> Self {
        match fault {
            Some(StateFault::NoQuorum) => Self::new(Code::NoQuorum, message),
            Some(StateFault::Unknown) => Self::new(Code::UnknownOutcome, message),
            None => Self::failed(message),
        }
    }
}

macro_rules! from_write_errors {
    ($($error:ty),*) => {$(
        impl From<$error> for ApiError {
            fn from(error: $error) -> Self {
                Self::of_state(error.state_fault(), error)
            }
        }
    )*};
}

from_write_errors!(RecordError, LabelsChangeError, RuleChangeError, SetChangeError);

impl From<JobChangeError> for ApiError {
    fn from(error: JobChangeError) -> Self {
        match error {
            JobChangeError::NotFound(_) => {
                Self::new(Code::NotFound, format!("{error}: list the jobs with `phalanx job ls`"))
            }
            JobChangeError::Spec(SpecError::Count { .. }) => Self::new(Code::Invalid, error),
            _ => Self::of_state(error.state_fault(), error),
        }
    }
}

impl From<JobEditError> for ApiError {
    fn from(error: JobEditError) -> Self {
        match error {
            JobEditError::State(error) => Self::of_state(error.state_fault(), error),
            error => JobChangeError::from(error).into(),
        }
    }
}

impl ApiError {
    /// Returns the same error, with `hint` appended to its message as a new line.
    pub(crate) fn with_hint(self, hint: &str) -> Self {
        Self { message: format!("{}\n{hint}", self.message), ..self }
    }

    /// Returns an error with `Code::Failed`, whose message `describe` builds from this error. An error with `Code::Denied`
    /// is returned unchanged: its message already says what to do, and other advice would not help.
    pub(crate) fn wrap(self, describe: impl FnOnce(&Self) -> String) -> Self {
        if self.code == Code::Denied { self } else { Self::failed(describe(&self)) }
    }
}
