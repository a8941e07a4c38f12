//! Time limits for the stages of a node's shutdown.
//!
//! Each stage has its own timeouts for unreachable peers and for tasks that do not stop. So these limits
//! expire only if a stage hangs, which is a bug. The node then logs the stage and continues to shut down.

use std::time::Duration;

use phalanx_base::NodeId;
use tokio::time::timeout;

/// The time limit of most stages: several times what they need.
const DEFAULT_LIMIT: Duration = Duration::from_secs(20);

/// A stage of a node's shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ShutdownStage {
    /// Handing workers over to other control nodes, which takes up to a minute, and releasing the rest.
    Workers,
    /// The stage that stops tasks and reports their outcomes to waiting callers. The tasks' stop grace period
    /// is added to this stage's time limit.
    Tasks,
    /// Flushing pending writes to the store, which can take long on a slow disk.
    Store,
    /// Moving the clients of services to other nodes.
    HandOver,
    /// Closing the services.
    Services,
    /// Leaving the cluster's membership.
    Membership,
    Links,
    /// Stopping all remaining background tasks.
    Work,
}

impl ShutdownStage {
    fn limit(self) -> Duration {
        match self {
            Self::Workers => Duration::from_secs(90),
            Self::Tasks => Duration::from_secs(30),
            Self::Store | Self::HandOver => Duration::from_secs(60),
            Self::Services | Self::Membership | Self::Links | Self::Work => DEFAULT_LIMIT,
        }
    }

    /// Runs this stage until it completes or exceeds its time limit, which is logged as an error.
    pub(crate) async fn run(self, node: &NodeId, end: impl Future<Output = ()>) {
        self.run_with_grace(node, Duration::ZERO, end).await;
    }

    /// Like [`run`](Self::run), but adds `grace` to the stage's time limit.
    pub(crate) async fn run_with_grace(self, node: &NodeId, grace: Duration, end: impl Future<Output = ()>) {
        if timeout(self.limit() + grace, end).await.is_err() {
            tracing::error!(%node, stage = ?self, "a shutdown stage timed out and was skipped; please report this bug");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn hanging_stage_does_not_block_shutdown() {
        let node: NodeId = "athens".parse().unwrap();
        let stages = [
            ShutdownStage::Workers,
            ShutdownStage::Tasks,
            ShutdownStage::Store,
            ShutdownStage::HandOver,
            ShutdownStage::Services,
            ShutdownStage::Membership,
            ShutdownStage::Links,
            ShutdownStage::Work,
        ];
        for stage in stages {
            stage.run(&node, async {}).await;
            stage.run(&node, pending()).await;
        }
    }
}
