//! Client requests that read and change the nodes of a cluster.

use phalanx::{Address, Labels, NodeId};

use crate::message::{ReplyV2, RequestV2};
use crate::{AskError, Client, FailureKind, Joined, MissingNode, NodeDetails, Nodes, Reply, Request};

impl Client {
    /// Returns all workers of the cluster, including the control nodes' built-in workers.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails.
    pub async fn nodes(&mut self) -> Result<Nodes, AskError> {
        let mut all = Nodes::default();
        let mut reply = self.request(Request::Nodes).await?;
        loop {
            let Reply::Nodes { nodes, silent: unreachable, more } = reply else {
                return Err(AskError::Unexpected);
            };
            all.nodes.extend(nodes);
            all.silent.extend(unreachable);
            if !more {
                return Ok(all);
            }
            reply = self.receive_reply().await?;
        }
    }

    /// Returns the details of any node of the cluster.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails or the node does not exist.
    pub async fn node(&mut self, node: NodeId) -> Result<NodeDetails, AskError> {
        unpack!(self.request(Request::Node(node)).await?, Reply::Node(details) => *details)
    }

    /// Makes the node connect to the nodes at these addresses, bypassing discovery. Returns the outcome for
    /// each address.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails.
    pub async fn join(&mut self, addresses: Vec<Address>) -> Result<Vec<Joined>, AskError> {
        unpack!(self.request(Request::Join(addresses)).await?, Reply::Joined(joined) => joined)
    }

    /// Removes another control node from the cluster, for example one that has failed permanently.
    ///
    /// The files of a running node are copied to the other control nodes first. If that takes more than a minute, the
    /// request fails with [`AskError::TimedOut`]. Keep the node running in that case, and repeat the request.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails.
    pub async fn remove(&mut self, node: NodeId) -> Result<(), AskError> {
        self.execute(Request::Remove(node)).await
    }

    /// Makes the control nodes forget a disconnected worker that will not return.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails.
    pub async fn forget(&mut self, node: NodeId) -> Result<(), AskError> {
        self.execute(Request::Forget(node)).await
    }

    /// Sets a worker's labels permanently, as `Control::set_labels` does. `None` removes the override, so
    /// that the worker uses its configured labels from its next start.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails.
    pub async fn set_labels(&mut self, node: NodeId, labels: Option<Labels>) -> Result<(), AskError> {
        self.execute(Request::SetLabels { node, labels }).await
    }
}

// Client requests for missing workers, which disconnected without leaving gracefully.
impl Client {
    /// Returns the workers that disconnected without leaving gracefully and have not returned, sorted by
    /// name.
    ///
    /// Returns `None` if the node is too old to support this request. Such a node closes the connection, so
    /// make this the last request on it.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails.
    pub async fn missing(&mut self) -> Result<Option<Vec<MissingNode>>, AskError> {
        self.list_missing(None).await
    }

    /// Returns the last known state of a missing worker, or `None` if the worker is not missing. Like
    /// [`missing`](Self::missing), also returns `None` if the connected node's version is too old for this
    /// request.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails.
    pub async fn missing_node(&mut self, node: NodeId) -> Result<Option<MissingNode>, AskError> {
        Ok(self.list_missing(Some(node)).await?.and_then(|mut all| all.pop()))
    }

    async fn list_missing(&mut self, only: Option<NodeId>) -> Result<Option<Vec<MissingNode>>, AskError> {
        let mut all: Vec<MissingNode> = Vec::new();
        loop {
            let after = all.last().map(|last| last.node.clone());
            match self.request_v2(&RequestV2::Missing { worker: only.clone(), after }).await {
                Ok(ReplyV2::Missing { workers, more: true }) if !workers.is_empty() => all.extend(workers),
                Ok(ReplyV2::Missing { workers, .. }) => return Ok(Some([all, workers].concat())),
                Err(AskError::Failed(failure)) if failure.kind == FailureKind::NotUnderstood => {
                    return Ok(None);
                }
                other => return other.and(Err(AskError::Unexpected)),
            }
        }
    }
}
