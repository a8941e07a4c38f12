//! The current time, as the driver passes it to the core.

use tokio::time::Instant;

/// A point in time on both clocks.
#[derive(Debug, Clone, Copy)]
pub(in crate::engine) struct Now {
    pub(in crate::engine) at: Instant,
    pub(in crate::engine) unix_ms: u64,
}
