//! Sends the cancellation of a worker's drain to every control node, because any of them may be running it.
//!
//! The worker's own state is not enough: after a restart or another drain, it no longer shows that it was made ready.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use phalanx_base::{NodeId, RosterState};
use phalanx_jobs::{CallOptions, ControlService, JobHandler, Nothing, RequestContext};
use phalanx_membership::ClusterView;
use phalanx_node::internal::{ControlContext, Service, builtin_class};
use tokio::sync::{broadcast, watch};

builtin_class! {
    /// The class whose request is the name of a worker that is being made ready.
    pub(crate) CancelDrain = "phalanx.cancel-drain"
}

/// The number of cancellations that a drain may lag behind.
const QUEUED_MAX: usize = 1_024;

const TIMEOUT: Duration = Duration::from_secs(3);

/// A control node's sender and receiver of cancellations.
pub struct DrainCancellations {
    local: broadcast::Sender<Bytes>,
    service: ControlService,
    view: watch::Receiver<Arc<ClusterView>>,
}

impl Service for DrainCancellations {}

impl DrainCancellations {
    pub(crate) fn start(cx: &mut ControlContext) {
        let local = broadcast::Sender::new(QUEUED_MAX);
        cx.class::<CancelDrain>(Handler(local.clone()));
        cx.add(Self { local, service: cx.control.service.clone(), view: cx.control.membership.view() });
    }

    /// Returns a future that completes at the first cancellation after this call, or if it may have missed one.
    pub fn cancelled(&self, worker: &NodeId) -> impl Future<Output = ()> + Send + use<> {
        let (mut names, worker) = (self.local.subscribe(), worker.to_string());
        async move { while names.recv().await.is_ok_and(|name| name != worker) {} }
    }

    /// Cancels a worker's drains. Returns the control nodes that have not confirmed it.
    pub async fn cancel(&self, worker: &NodeId) -> Vec<NodeId> {
        let (name, view) = (Bytes::from(worker.to_string()), self.view.borrow().clone());
        // An error means that no drain runs here.
        let _ = self.local.send(name.clone());
        let mut calls = Vec::new();
        for entry in view.roster.entries() {
            if entry.node != view.local.node && entry.state != RosterState::Gone {
                let options = CallOptions { deadline: TIMEOUT, ..CallOptions::default() };
                let (peer, name) = (self.service.worker(entry.node.clone()).with(options), name.clone());
                calls.push(async move {
                    peer.request::<CancelDrain>(name).await.err().map(|_| peer.id().clone())
                });
            }
        }
        join_all(calls).await.into_iter().flatten().collect()
    }
}

struct Handler(broadcast::Sender<Bytes>);

impl JobHandler<CancelDrain> for Handler {
    async fn request(&self, _: RequestContext, name: Bytes) -> Result<Bytes, Nothing> {
        if let Some(worker) = str::from_utf8(&name).ok().and_then(|name| NodeId::new(name).ok()) {
            // An error means that no drain runs here.
            let _ = self.0.send(worker.to_string().into());
        }
        Ok(Bytes::new())
    }
}
