//! The error of every operation on batches.

use phalanx_base::extensions::Extension;
use phalanx_base::fields::{Extensible, Fields};
use phalanx_consensus::StateError;
use phalanx_node::internal::{FeatureError, RecordError};
use serde::{Deserialize, Serialize};

/// An error submitting, reading or changing a batch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct BatchError {
    kind: BatchErrorKind,
    message: String,
    fields: Fields<Self>,
}

/// The marker of [`BatchError::is_expired`]. A client of 0.1.13 could not decode another kind.
#[derive(Serialize, Deserialize)]
struct Expiry;

impl Extension for Expiry {
    const TAG: u16 = 1;
    const IS_CRITICAL: bool = false;
}

#[doc(hidden)]
impl Extensible for BatchError {
    const KIND: u8 = 15;
    const TAGS: &'static [u16] = &[Expiry::TAG];
}

/// The category of a [`BatchError`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum BatchErrorKind {
    /// The request is malformed, or exceeds a limit.
    Invalid,
    /// The batch does not exist, or the requested results have [expired](BatchError::is_expired).
    NotFound,
    /// The name is taken, or the batch's state does not allow the change.
    Conflict,
    /// The caller lacks a permission.
    Denied,
    /// No worker of the cluster could ever run the items.
    Unschedulable,
    /// The quota or a disk is full, stored data is lost, or a file cannot be transferred.
    Storage,
    /// A node or the quorum is unreachable. A change may have taken effect, and is safe to repeat.
    Unavailable,
    /// The node is a worker, or is too old for the request.
    Unsupported,
    /// The batch has ended without all of its outputs, because items failed or it was cancelled.
    Failed,
}

impl BatchError {
    #[doc(hidden)]
    pub fn new(kind: BatchErrorKind, message: impl std::fmt::Display) -> Self {
        Self { kind, message: message.to_string(), fields: Fields::default() }
    }

    pub(crate) fn invalid(message: impl std::fmt::Display) -> Self {
        Self::new(BatchErrorKind::Invalid, message)
    }

    pub(crate) fn conflict(message: impl std::fmt::Display) -> Self {
        Self::new(BatchErrorKind::Conflict, message)
    }

    pub(crate) fn unavailable(message: impl std::fmt::Display) -> Self {
        Self::new(BatchErrorKind::Unavailable, message)
    }

    pub(crate) fn no_quorum() -> Self {
        Self::unavailable("the control node has no quorum; retry, and see `phalanx status` if this persists")
    }

    pub(crate) fn expired(message: impl std::fmt::Display) -> Self {
        let mut error = Self::new(BatchErrorKind::NotFound, message);
        error.fields.set(&Expiry).expect("an empty field fits");
        error
    }

    /// Returns whether the requested results have outlived their queue's [retention](crate::BatchBuilder::retention).
    #[must_use]
    pub fn is_expired(&self) -> bool {
        matches!(self.fields.get(), Ok(Some(Expiry)))
    }

    /// Returns the error's category.
    #[must_use]
    pub fn kind(&self) -> BatchErrorKind {
        self.kind
    }
}

#[doc(hidden)]
impl From<FeatureError> for BatchError {
    fn from(error: FeatureError) -> Self {
        match error {
            FeatureError::TooOld { .. } | FeatureError::Down { .. } | FeatureError::NoServices { .. } => {
                Self::new(BatchErrorKind::Unsupported, error)
            }
            FeatureError::Record(RecordError::State(error)) => error.into(),
            FeatureError::Joining { .. } | FeatureError::Record(_) => Self::unavailable(error),
        }
    }
}

impl From<StateError> for BatchError {
    fn from(error: StateError) -> Self {
        match error {
            StateError::QuotaExceeded { .. } => Self::new(BatchErrorKind::Storage, error),
            StateError::TooLarge { .. } => Self::invalid(error),
            StateError::ConditionFailed { .. } => {
                Self::unavailable("the batch changed at the same time; retry")
            }
            _ => Self::unavailable(error),
        }
    }
}
