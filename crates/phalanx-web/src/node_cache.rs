//! A cache of the cluster's node list that all viewers share. It is refreshed on demand, so no requests are
//! made while there are no viewers.

use std::sync::Arc;
use std::time::Duration;

use phalanx_operator::forms::{Rows, Trouble, rows};
use phalanx_operator::{ControlStatus, Member, MissingNode, Nodes, Part, Status};
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

use crate::connector::Connector;

/// A snapshot of the cluster's nodes, and of the serving node's status.
pub(crate) struct Snapshot {
    pub(crate) status: Status,
    pub(crate) nodes: Nodes,
    missing: Vec<MissingNode>,
    at: Instant,
    changes: u64,
}

/// A cache of the latest [`Snapshot`].
pub(crate) struct NodeCache {
    last: Mutex<Option<Arc<Snapshot>>>,
    /// The number of changes that were made through this server.
    changes: watch::Sender<u64>,
}

impl Snapshot {
    /// Creates a test snapshot that lists these nodes. The serving node's own status is that of a ready
    /// worker.
    #[cfg(test)]
    pub(crate) fn from_nodes(nodes: Nodes) -> Self {
        use phalanx::{Boot, Generation, NodeStatus};
        use phalanx_operator::WorkerStatus;

        let node =
            Boot { node: "w".parse().expect("the name is valid"), generation: Generation::from_u64(1) };
        let status = Status {
            cluster: "media".to_owned(),
            node,
            listen: ([127, 0, 0, 1], 1).into(),
            version: String::new(),
            ready: true,
            explanation: String::new(),
            part: Part::Worker(WorkerStatus { status: NodeStatus::Ready, owner: None }),
        };
        Self { status, nodes, missing: Vec::new(), at: Instant::now(), changes: 0 }
    }

    /// Returns the control node status of the serving node, or `None` if it is a worker.
    pub(crate) fn control(&self) -> Option<&ControlStatus> {
        match &self.status.part {
            Part::Control(control) => Some(control),
            Part::Worker(_) => None,
        }
    }

    /// Returns the combined records of each node, by name.
    pub(crate) fn rows(&self) -> Rows<'_> {
        let members: &[Member] = self.control().map_or(&[], |control| &control.members);
        rows(&self.nodes, members, &self.missing)
    }
}

impl NodeCache {
    pub(crate) fn new() -> Self {
        Self { last: Mutex::default(), changes: watch::Sender::new(0) }
    }

    /// Invalidates the cache after a change, and wakes the watchers.
    pub(crate) fn invalidate(&self) {
        self.changes.send_modify(|changes| *changes += 1);
    }

    /// Returns a receiver that is notified whenever a change made through this web server invalidates the
    /// cache.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Returns a snapshot that is at most `age_max` old. Concurrent callers share one refresh.
    pub(crate) async fn get(
        &self,
        connector: &Connector,
        age_max: Duration,
    ) -> Result<Arc<Snapshot>, Trouble> {
        let mut last = self.last.lock().await;
        let changes = *self.changes.borrow();
        if let Some(snapshot) = &*last
            && snapshot.changes == changes
            && snapshot.at.elapsed() <= age_max
        {
            return Ok(snapshot.clone());
        }
        let at = Instant::now();
        let mut client = connector.shared_client().await?;
        let nodes = client.nodes().await?;
        let status = client.status().await?;
        // An older node closes the connection on this request, in which case no missing workers are listed.
        let missing = client.missing().await?.unwrap_or_default();
        Ok(last.insert(Arc::new(Snapshot { status, nodes, missing, at, changes })).clone())
    }
}
