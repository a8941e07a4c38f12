//! How long a node that stops waits for each of its parts.
//!
//! Each part has a limit of its own for all that it can wait for: peers that are silent, tasks that do not stop. So these limits here pass
//! only where a part hangs, which is a fault. Then the node stops without it, and the log names it.

use std::time::Duration;

use phalanx_base::NodeId;
use tokio::time::timeout;

/// How long most parts may take: several times what they need.
const USUAL: Duration = Duration::from_secs(20);

/// A part of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    /// Workers, which other control nodes take within a minute, or which are released soon after it.
    Workers,
    /// Tasks, beyond their stop grace, and callers that wait to learn how they ended.
    Tasks,
    /// What it has written down, which a slow disk takes in its time.
    Store,
    /// What it publishes, and its clients.
    Topics,
    /// Its place in the cluster.
    Membership,
    Links,
    /// All else that runs.
    Work,
}

impl Part {
    fn limit(self) -> Duration {
        match self {
            Self::Workers => Duration::from_secs(90),
            Self::Tasks => Duration::from_secs(30),
            Self::Store => Duration::from_secs(60),
            Self::Topics | Self::Membership | Self::Links | Self::Work => USUAL,
        }
    }

    /// Waits until this part of a node has ended, or hangs.
    pub(crate) async fn ends(self, node: &NodeId, end: impl Future<Output = ()>) {
        self.ends_after(node, Duration::ZERO, end).await;
    }

    /// Like [`ends`](Self::ends), for a part that is entitled to `grace` on top of its limit.
    pub(crate) async fn ends_after(self, node: &NodeId, grace: Duration, end: impl Future<Output = ()>) {
        if timeout(self.limit() + grace, end).await.is_err() {
            tracing::error!(%node, part = ?self, "a part of this node hangs, and the node stops without it; please report this");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_node_stops_without_a_part_that_hangs() {
        let node: NodeId = "athens".parse().unwrap();
        let parts = [
            Part::Workers,
            Part::Tasks,
            Part::Store,
            Part::Topics,
            Part::Membership,
            Part::Links,
            Part::Work,
        ];
        for part in parts {
            part.ends(&node, async {}).await;
            part.ends(&node, pending()).await;
        }
    }
}
