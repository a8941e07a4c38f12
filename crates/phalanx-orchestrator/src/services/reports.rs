//! The worker's side of service discovery: a long poll that returns its endpoints when they change.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::NodeId;
use phalanx_jobs::internal::TaskEndpoint;
use phalanx_jobs::{JobHandler, Nothing, RequestContext, WorkerView};
use phalanx_membership::ClusterView;
use phalanx_node::internal::{Node, NodeContext, Service, SharedLinks, builtin_class, reachable_ip};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::records::encode;

builtin_class! {
    /// Returns a worker's encoded [`Report`]. If the request is the hash of the current report, the worker replies
    /// when the report changes, or with no bytes after [`HOLD`].
    pub(super) EndpointsClass = "phalanx.endpoints"
}

/// How long a worker holds a request while its endpoints do not change.
pub(super) const HOLD: Duration = Duration::from_secs(20);

/// The endpoints of one worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Report {
    /// The worker's owner. A change ends the long polls, which would otherwise delay the former owner's drain.
    pub(super) owner: Option<NodeId>,
    pub(super) address: IpAddr,
    pub(super) endpoints: Vec<TaskEndpoint>,
}

/// Makes a node's worker report its endpoints.
pub fn start(cx: &mut NodeContext) {
    let reporter = Reporter { address: cx.task_address, sources: Arc::default() };
    cx.class::<EndpointsClass>(reporter.clone());
    cx.add(reporter);
}

#[derive(Clone)]
struct Reporter {
    /// The configured address of the worker's tasks.
    address: Option<IpAddr>,
    sources: Arc<OnceLock<Sources>>,
}

struct Sources {
    endpoints: watch::Receiver<Vec<TaskEndpoint>>,
    worker: watch::Receiver<WorkerView>,
    cluster: Option<watch::Receiver<Arc<ClusterView>>>,
    listen: IpAddr,
    links: SharedLinks,
}

impl Sources {
    fn detect_address(&self) -> IpAddr {
        let advertised = self.cluster.as_ref().and_then(|view| {
            let view = view.borrow();
            view.member(&view.local.node)?.address.as_ref()?.socket_addr()
        });
        let advertised = advertised.map(|socket| socket.ip()).filter(|ip| !ip.is_unspecified());
        advertised.unwrap_or_else(|| reachable_ip(self.listen, &self.links))
    }
}

impl Service for Reporter {
    fn attach(&self, node: &Node) {
        self.sources.get_or_init(|| Sources {
            endpoints: node.worker.endpoints(),
            worker: node.worker.view(),
            cluster: node.control.as_ref().map(|control| control.membership.view()),
            listen: node.endpoint.local_addr().ip(),
            links: node.links.clone(),
        });
    }
}

impl JobHandler<EndpointsClass> for Reporter {
    async fn request(&self, cx: RequestContext, known: Bytes) -> Result<Bytes, Nothing> {
        let Some(sources) = self.sources.get() else { return cx.refuse().await };
        let address = self.address.unwrap_or_else(|| sources.detect_address()).to_canonical();
        let (mut endpoints, mut worker) = (sources.endpoints.clone(), sources.worker.clone());
        let deadline = Instant::now() + HOLD;
        loop {
            let owner = worker.borrow_and_update().owner.clone();
            let current = endpoints.borrow_and_update().clone();
            let report = encode(&Report { owner: owner.clone(), address, endpoints: current });
            if blake3::hash(&report).as_bytes()[..] != known[..] {
                return Ok(report);
            }
            let is_running = tokio::select! {
                biased;
                changed = endpoints.changed() => changed.is_ok(),
                moved = worker.wait_for(|view| view.owner != owner) => moved.is_ok(),
                () = sleep_until(deadline) => return Ok(Bytes::new()),
            };
            if !is_running {
                return cx.refuse().await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_match_the_released_vectors() {
        test_kit::check_vectors!("endpoints": Report);
    }
}
