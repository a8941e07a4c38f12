//! The limit on the puts that a quorum has acknowledged, and that still wait for their last replica.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

pub(super) const BYTES_MAX: usize = 32 << 20;

/// The memory that a waiting put takes besides its chunk.
const OVERHEAD_BYTES: usize = 1 << 10;

/// The memory for such puts. No writer waits for it, so a slow replica does not delay the others.
pub(super) struct Stragglers(Arc<Semaphore>);

impl Stragglers {
    pub(super) fn new() -> Self {
        Self(Arc::new(Semaphore::new(BYTES_MAX)))
    }

    /// Returns a permit to finish a put in the background. Without one, the writer leaves the last copy to repair.
    pub(super) fn admit(&self, chunk: &[u8]) -> Option<OwnedSemaphorePermit> {
        self.0.clone().try_acquire_many_owned((chunk.len() + OVERHEAD_BYTES) as u32).ok()
    }

    #[cfg(test)]
    pub(super) async fn finished(&self) {
        drop(self.0.acquire_many(BYTES_MAX as u32).await);
    }
}
