//! Shuts a node down after a framework task has panicked.
//!
//! Without that task the node would still appear healthy, and peers would keep relying on it. So it shuts
//! down as gracefully as it still can, for a service manager or the embedding application to restart it.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use crate::peering::node::Running;

/// The time limit for a shutdown after a panic. It is twice the tasks' stop grace period: one half for
/// stopping tasks, and one half for the other steps. Without a limit, a step that waits for the panicked task
/// would hang forever.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);

/// Stops the node when dropped, so that it also stops if the graceful shutdown panics.
struct StopOnDrop(Arc<Running>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.end();
    }
}

/// Runs the `graceful` shutdown with a time limit, and then stops the node whatever the outcome.
pub(crate) async fn shut_down(node: Arc<Running>, graceful: impl Future<Output = ()>) {
    let _stop = StopOnDrop(node);
    if timeout(SHUTDOWN_TIMEOUT, graceful).await.is_err() {
        tracing::error!(
            "graceful shutdown after a panic timed out; other nodes will see this node as crashed"
        );
    }
}
