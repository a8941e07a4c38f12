//! Logs partial DNS failures, once when they start and once when they end.

use std::sync::atomic::{AtomicBool, Ordering};

use tracing::{debug, info, warn};

use crate::ResolveError;

/// Tracks whether some queries of the last DNS search failed.
#[derive(Debug, Default)]
pub(super) struct PartialFailureLog(AtomicBool);

impl PartialFailureLog {
    /// Logs that some DNS queries failed in a search that still found candidates. Only the first failure in a
    /// row is a warning. If `failed` is `None` after such a failure, logs the recovery.
    pub(super) fn log(&self, failed: Option<&ResolveError>) {
        let was_failing = self.0.swap(failed.is_some(), Ordering::Relaxed);
        match failed {
            Some(error) if was_failing => debug!(%error, "some DNS queries are still failing"),
            Some(error) => warn!(%error, "some DNS queries failed; retrying them at the next lookup"),
            None if was_failing => info!("all DNS queries succeed again"),
            None => {}
        }
    }
}
