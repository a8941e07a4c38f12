//! Tracks whether a watch is failing, so that the failure is logged once and not at every retry.

use std::fmt::Display;
use std::sync::atomic::{AtomicBool, Ordering};

use tracing::{debug, info, warn};

/// Whether the watch on a server is currently failing.
#[derive(Debug, Default)]
pub(crate) struct Outage(AtomicBool);

impl Outage {
    /// Records a watch failure. Logs a warning for the first failure of an outage, and at debug level after
    /// that.
    pub(crate) fn failed(&self, server: &'static str, error: &dyn Display) {
        if self.0.swap(true, Ordering::Relaxed) {
            debug!(server, %error, "the discovery watch is still failing");
        } else {
            warn!(server, %error, "the discovery watch failed; retrying");
        }
    }

    /// Records that the watch works, and logs the recovery if it was failing.
    pub(crate) fn recovered(&self, server: &'static str) {
        if self.0.swap(false, Ordering::Relaxed) {
            info!(server, "the discovery watch has recovered");
        }
    }
}
