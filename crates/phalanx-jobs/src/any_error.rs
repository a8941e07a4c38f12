//! A type-erased error that is serialized as its message.

use std::error::Error;
use std::fmt;

use serde::{Deserialize, Serialize};

/// A type-erased error that keeps only its message. Use it for a job class whose callers display errors but
/// do not match on them.
///
/// With `error: AnyError`, a handler can use `?` on any error, including those of `anyhow`, and on strings. `AnyError` is serialized as a
/// string, so a class can switch its error type from `String` without changing its version.
///
/// ```
/// # use phalanx_jobs::{AnyError, JobHandlers, RegisterError, job_class, request_fn};
/// job_class! { struct Size = "size", version 1 { request: String => u64, error: AnyError } }
///
/// # let mut jobs = JobHandlers::default();
/// jobs.register::<Size, _>(request_fn(async |path: String| {
///     if path.is_empty() {
///         Err("name a file")?;
///     }
///     Ok(std::fs::metadata(path)?.len())
/// }))?;
/// # Ok::<(), RegisterError>(())
/// ```
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct AnyError(String);

impl AnyError {
    /// Returns the error message, including the messages of its sources.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Converts this into a standard error, so that `?` can turn it into a boxed error or one of `anyhow`. `AnyError` cannot
    /// implement [`Error`] itself, because every such type converts into it.
    ///
    /// ```
    /// # use phalanx_jobs::AnyError;
    /// fn report(outcome: Result<u64, AnyError>) -> Result<u64, Box<dyn std::error::Error>> {
    ///     Ok(outcome.map_err(AnyError::into_error)?)
    /// }
    /// assert_eq!(report(Err("no luck".into())).unwrap_err().to_string(), "no luck");
    /// ```
    #[must_use]
    pub fn into_error(self) -> impl Error + Send + Sync + 'static {
        Message(self.0)
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Message(String);

/// Keeps the error's message and appends the message of each source that it does not already contain.
impl<E: Into<Box<dyn Error + Send + Sync>>> From<E> for AnyError {
    fn from(error: E) -> Self {
        let error = error.into();
        let mut message = error.to_string();
        let mut source = error.source();
        while let Some(cause) = source {
            let cause_message = cause.to_string();
            if !message.contains(&cause_message) {
                message = format!("{message}: {cause_message}");
            }
            source = cause.source();
        }
        Self(message)
    }
}

impl fmt::Display for AnyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Prints only the message, because call errors format their inner error with `Debug`.
impl fmt::Debug for AnyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BlockingPanicked, CallError, EmitError, TransferError};

    #[derive(Debug, thiserror::Error)]
    #[error("the film has no end")]
    struct Endless(#[source] TransferError);

    /// The errors of context methods convert with `?` into each common handler error type.
    #[test]
    fn context_errors_convert_with_question_mark() {
        fn fails<E: From<EmitError> + From<BlockingPanicked> + From<TransferError>>(
            which: u8,
        ) -> Result<(), E> {
            match which {
                0 => Err(EmitError::ShuttingDown)?,
                1 => Err(BlockingPanicked)?,
                _ => Err(TransferError::Abandoned)?,
            }
        }
        for which in 0..3 {
            let text = fails::<String>(which).unwrap_err();
            assert_eq!(fails::<AnyError>(which).unwrap_err().as_str(), text);
            assert_eq!(fails::<Box<dyn Error + Send + Sync>>(which).unwrap_err().to_string(), text);
        }
    }

    #[test]
    fn includes_each_source_once_and_serializes_as_string() {
        let error = AnyError::from(Endless(TransferError::Source("the tape is torn".to_owned())));
        let message = "the film has no end: the source of the transfer failed: the tape is torn";
        assert_eq!(error.to_string(), message);
        assert_eq!(postcard::to_vec(&error), postcard::to_vec(message));
        assert_eq!(CallError::Failed(error).to_string(), format!("the job failed: {message}"));
        assert_eq!(AnyError::from("short").as_str(), "short");
    }
}
