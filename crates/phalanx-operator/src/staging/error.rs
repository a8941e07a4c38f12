//! Constructors for the errors that arise on the client.

use std::fmt::Display;
use std::io;
use std::path::Path;

use phalanx::{BatchError, BatchErrorKind};

use crate::compat::Denied;
use crate::forms::{ApiError, Code, escape};

pub(crate) fn invalid(message: impl Display) -> BatchError {
    BatchError::new(BatchErrorKind::Invalid, message)
}

pub(crate) fn storage_error(message: impl Display) -> BatchError {
    BatchError::new(BatchErrorKind::Storage, message)
}

pub(crate) fn unexpected() -> BatchError {
    BatchError::new(BatchErrorKind::Unsupported, "the control node sent an unexpected response")
}

/// Converts the error of an operation that reads a batch.
pub(crate) fn read_error(ApiError { code, message }: ApiError) -> BatchError {
    let kind = match code {
        Code::Usage => BatchErrorKind::Invalid,
        Code::NotFound => BatchErrorKind::NotFound,
        Code::Denied => BatchErrorKind::Denied,
        Code::Unreachable => BatchErrorKind::Unavailable,
        _ => BatchErrorKind::Storage,
    };
    BatchError::new(kind, message)
}

/// Returns the error for a transfer of chunks, whose `error` has no code. `context` says what has failed.
pub(crate) fn transfer_error(context: &str, error: &str) -> BatchError {
    match Denied::of(error) {
        Some(_) => BatchError::new(BatchErrorKind::Denied, error),
        None => storage_error(format!("{context}: {error}")),
    }
}

/// Returns the error for an input that cannot be read.
pub(super) fn unreadable(path: &Path, error: &io::Error) -> String {
    format!("cannot read {}: {error}", escape::line(&path.to_string_lossy()))
}
