//! The error type of built-in operations.

use crate::class::Nothing;
use crate::outcome::{CallError, Reason};

/// An error from a built-in operation on a worker.
pub type OperationError = CallError<Nothing>;

/// The error for a reply of the wrong kind, which indicates a worker of an incompatible version.
pub(super) const UNEXPECTED: OperationError = CallError::Unknown(Reason::Malformed);
