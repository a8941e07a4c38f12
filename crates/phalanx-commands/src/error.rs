//! Constructors for the errors that arise on the client.

use std::fmt::Display;
use std::io;
use std::path::Path;

use phalanx_batch::{BatchError, BatchErrorKind};

use crate::text::escape;

pub(crate) fn invalid(message: impl Display) -> BatchError {
    BatchError::new(BatchErrorKind::Invalid, message)
}

pub(crate) fn storage_error(message: impl Display) -> BatchError {
    BatchError::new(BatchErrorKind::Storage, message)
}

/// Returns the error for a transfer of chunks. `Store::explain` replaces it if the cause was an outage or a denial.
pub(crate) fn transfer_error(context: &str, error: &str) -> BatchError {
    storage_error(format!("{context}: {error}"))
}

/// Returns the error for an input that cannot be read.
pub(crate) fn unreadable(path: &Path, error: &io::Error) -> String {
    format!("cannot read {}: {error}", escape::line(&path.to_string_lossy()))
}
