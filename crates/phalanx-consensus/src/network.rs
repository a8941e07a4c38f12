//! Sends requests to other control nodes, through a third node if there is no direct link.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use phalanx_base::{Boot, Lane, NodeId, Spawn};
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use crate::command::encode;
use crate::message::{Request, RequestError, Response};

/// The size limit of a request or a response.
pub const MESSAGE_BYTES_MAX: usize = phalanx_base::anchor::STATE_MESSAGE_BYTES_MAX;

/// The size at which a message takes no further entry, row or transaction. The last one may be as large again.
pub(crate) const CHUNK_BYTES: usize = 1 << 20;

/// The number of nodes that are tried as relays for one request.
const RELAYS_MAX: usize = 3;

/// The timeout of a request that may wait for the recipient's disk.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Carries requests between control nodes.
pub trait Network: Send + Sync + 'static {
    /// Passes `request` to `Consensus::serve` on the node `to`, at most once, and returns the response.
    fn request(
        &self,
        to: &NodeId,
        lane: Lane,
        request: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, RequestError>>;
}

/// This node's view of the control nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ControlNodes {
    /// The other control nodes that are alive.
    pub live: Vec<Boot>,
    /// Whether this node has found enough of the others to conclude that the cluster has no state yet.
    pub may_form: bool,
    /// Whether a control node that was not removed is not alive, so that its version is unknown.
    pub has_absent: bool,
    /// Whether this node had a replica in an earlier run.
    pub had_state: bool,
}

/// A client for requests to the other control nodes. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) me: NodeId,
    pub(crate) network: Arc<dyn Network>,
    pub(crate) nodes: watch::Receiver<ControlNodes>,
    pub(crate) spawn: Arc<dyn Spawn>,
}

impl Client {
    /// Sends a request. The I/O runs in a task of its own, because the caller may be a task of openraft, whose
    /// log is muted. Dropping the future cancels it.
    pub(crate) fn request(
        &self,
        to: &NodeId,
        request: &Request,
        limit: Duration,
    ) -> impl Future<Output = Result<Response, RequestError>> + Send + use<> {
        let (client, to, is_bulk, request) = (self.clone(), to.clone(), request.is_bulk(), encode(request));
        let (mut reply, response) = oneshot::channel();
        self.spawn.spawn(Box::pin(async move {
            tokio::select! {
                biased;
                () = reply.closed() => {}
                result = timeout(limit, client.deliver(&to, is_bulk, request)) => {
                    let _ = reply.send(result.unwrap_or(Err(RequestError::Lost)));
                }
            }
        }));
        async move { response.await.unwrap_or(Err(RequestError::Lost)) }
    }

    async fn deliver(&self, to: &NodeId, is_bulk: bool, request: Bytes) -> Result<Response, RequestError> {
        let mut result = self.send(to, is_bulk, request.clone()).await;
        if result != Err(RequestError::NotSent) {
            return result;
        }
        let relayed = encode(&Request::Relay { to: to.clone(), is_bulk, request });
        for relay in self.relays(to) {
            result = match self.send(&relay, is_bulk, relayed.clone()).await {
                Err(RequestError::NotSent | RequestError::Unsupported) => continue,
                Ok(Response::Undelivered(RequestError::NotSent)) => continue,
                Ok(Response::Undelivered(error)) => Err(error),
                result => result,
            };
            break;
        }
        result
    }

    /// Returns the nodes through which `to` may be reachable. There are none if the cluster has declared it dead.
    fn relays(&self, to: &NodeId) -> Vec<NodeId> {
        let nodes = self.nodes.borrow();
        let names = nodes.live.iter().map(|boot| &boot.node);
        let is_alive = names.clone().any(|name| name == to);
        names.filter(|name| is_alive && *name != to).take(RELAYS_MAX).cloned().collect()
    }

    /// Sends an encoded request over the direct link.
    pub(crate) async fn send(
        &self,
        to: &NodeId,
        is_bulk: bool,
        request: Bytes,
    ) -> Result<Response, RequestError> {
        let lane = if is_bulk { Lane::Bulk } else { Lane::Request };
        postcard::from_bytes(&self.network.request(to, lane, request).await?).map_err(|_| RequestError::Lost)
    }
}
