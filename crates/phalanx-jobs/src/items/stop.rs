//! The request to stop an attempt, and the grace period that follows it.

use std::time::Duration;

use tokio::sync::watch;

/// The time between SIGTERM and SIGKILL for an item that is cancelled, or whose worker stops.
pub const STOP_GRACE: Duration = Duration::from_secs(10);

/// The runner's request to stop one attempt. The attempt has ended as soon as it has no [`StopListener`].
#[derive(Debug, Clone, Default)]
pub struct StopSignal(watch::Sender<bool>);

/// Keeps a stopped attempt alive. A launcher holds one while the item's program runs, and for at most
/// [`STOP_GRACE`] after the request.
#[derive(Debug)]
pub struct StopListener(watch::Receiver<bool>);

impl StopSignal {
    /// Asks the attempt to stop.
    pub fn request(&self) {
        self.0.send_replace(true);
    }

    /// Returns whether a stop was requested.
    #[must_use]
    pub fn is_requested(&self) -> bool {
        *self.0.borrow()
    }

    /// Returns a listener, which also sees an earlier request.
    #[must_use]
    pub fn listen(&self) -> StopListener {
        StopListener(self.0.subscribe())
    }

    /// Waits until a stop was requested and no listener is left.
    pub async fn completed(&self) {
        self.listen().requested().await;
        self.0.closed().await;
    }
}

impl StopListener {
    /// Waits for the request. Cancellation safe.
    pub async fn requested(&mut self) {
        let _ = self.0.wait_for(|is_requested| *is_requested).await;
    }
}
