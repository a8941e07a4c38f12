//! Carries a [`KvDiskError`] as a handler's refusal, because the class's error type cannot gain a variant.

use crate::kv::{KvCallError, KvDiskError};

pub(crate) const REFUSED: &str = "the worker's disk refuses the change, and nothing has changed: ";
pub(crate) const UNCONFIRMED: &str = "the worker's disk does not confirm the change, which may be gone after a restart: read the key again then: ";

impl KvDiskError {
    /// Returns the disk error that caused a call to fail, if there was one.
    #[must_use]
    pub fn of(error: &KvCallError) -> Option<Self> {
        let text = error.reason()?.handler_refusal()?;
        let refused = text.strip_prefix(REFUSED).map(|why| Self::Refused(why.to_owned()));
        refused.or_else(|| Some(Self::Unconfirmed(text.strip_prefix(UNCONFIRMED)?.to_owned())))
    }
}

#[cfg(test)]
mod tests {
    use phalanx_jobs::{CallError, Reason};

    use super::*;

    #[test]
    fn disk_errors_round_trip_through_a_refusal() {
        for error in [KvDiskError::Refused("x".into()), KvDiskError::Unconfirmed("x".into())] {
            let refusal = CallError::Aborted(Reason::Panicked(format!("`the handler` refuses: {error}")));
            assert_eq!(KvDiskError::of(&refusal), Some(error));
        }
    }
}
