//! Conversions of the built-in drivers' errors.

use std::fmt::{Debug, Display};

use phalanx::{CallError, Reason, TaskError};
#[cfg(feature = "process")]
use phalanx_drivers::process::ProcessError;

use super::{ApiError, code_of};

/// Returns the message for a worker that lacks a driver. `key` is the configuration key that enables it.
#[must_use]
pub fn driver_disabled(key: &str) -> String {
    format!("the worker does not run this job class: set {key} in the worker's configuration")
}

impl ApiError {
    /// Converts the error of a call to the driver that the configuration key `key` enables.
    pub fn of_driver_call<E>(error: &CallError<E>, key: &str, describe: impl FnOnce(&E) -> String) -> Self {
        match error {
            CallError::NotExecuted(Reason::NoSuchClass) => {
                Self::failed(format!("the call was not executed: {}", driver_disabled(key)))
            }
            _ => Self::of_call(error, describe),
        }
    }

    /// Converts the error with which a task ended.
    pub fn of_task<E: Debug + Display>(error: &TaskError<E>) -> Self {
        match error {
            TaskError::Failed(error) => Self::failed(error),
            TaskError::Aborted(reason) | TaskError::Unknown(reason) => Self::new(code_of(reason), error),
            _ => Self::failed(error),
        }
    }
}

#[cfg(feature = "process")]
impl From<CallError<ProcessError>> for ApiError {
    fn from(error: CallError<ProcessError>) -> Self {
        match &error {
            CallError::Failed(error @ ProcessError::Invalid(_)) => Self::new(super::Code::Invalid, error),
            _ => Self::of_driver_call(&error, "drivers.process.programs", ToString::to_string),
        }
    }
}
