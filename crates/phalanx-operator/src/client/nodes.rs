//! Client requests that read and change the nodes of a cluster.

use phalanx::{Address, Labels, NodeId};
use tokio::time::timeout;

use super::{REPLY_TIMEOUT, Target};
use crate::{AskError, Client, Joined, NodeDetails, Nodes, Reply, Request};

impl Client {
    /// Returns all workers of the cluster, including the control nodes' built-in workers.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails.
    pub async fn nodes(&mut self) -> Result<Nodes, AskError> {
        if let Target::InProcess(listener, user) = &self.target {
            return timeout(REPLY_TIMEOUT, listener.nodes(user)).await.map_err(|_| AskError::TimedOut)?;
        }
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
        match self.request(Request::Node(node)).await? {
            Reply::Node(details) => Ok(*details),
            _ => Err(AskError::Unexpected),
        }
    }

    /// Makes the node connect to the nodes at these addresses, bypassing discovery. Returns the outcome for
    /// each address.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails.
    pub async fn join(&mut self, addresses: Vec<Address>) -> Result<Vec<Joined>, AskError> {
        match self.request(Request::Join(addresses)).await? {
            Reply::Joined(joined) => Ok(joined),
            _ => Err(AskError::Unexpected),
        }
    }

    /// Removes another control node from the cluster, for example one that has failed permanently.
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
