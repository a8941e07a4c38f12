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
use phalanx_node_core::internal::{ControlContext, Service, builtin_class};
use serde::{Deserialize, Serialize};
use tokio::sync::{broadcast, watch};
use tokio::time::sleep;

builtin_class! {
    /// The class whose request is a [`Cancellation`].
    pub(crate) CancelDrain = "phalanx.cancel-drain"
}

/// The number of cancellations that a drain may lag behind.
const QUEUED_MAX: usize = 1_024;

/// The wait for a live node. A call reaches it through the host of its built-in worker, which may have to fail over.
const TIMEOUT: Duration = Duration::from_secs(15);

/// The wait for a node that appears to be down.
const DOWN_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Serialize, Deserialize)]
struct Cancellation {
    worker: NodeId,
    /// The control node that starts a new drain, or `None` if the worker is being made ready.
    successor: Option<NodeId>,
}

/// A control node's sender and receiver of cancellations.
pub struct DrainCancellations {
    local: broadcast::Sender<Cancellation>,
    service: ControlService,
    view: watch::Receiver<Arc<ClusterView>>,
}

phalanx_base::opaque_debug!(DrainCancellations);

impl Service for DrainCancellations {}

impl DrainCancellations {
    pub(crate) fn start(cx: &mut ControlContext) {
        let local = broadcast::Sender::new(QUEUED_MAX);
        cx.class::<CancelDrain>(Handler(local.clone()));
        cx.add(Self { local, service: cx.control.service.clone(), view: cx.control.membership.view() });
    }

    /// Returns a future that completes at the first cancellation after this call, or if it may have missed one.
    /// Its output is the control node that has replaced the drain, if any. A new drain does not replace a stop.
    pub fn cancelled(
        &self,
        worker: &NodeId,
        is_stop: bool,
    ) -> impl Future<Output = Option<NodeId>> + Send + use<> {
        let mut cancellations = self.local.subscribe();
        let worker = worker.clone();
        async move {
            loop {
                let next = cancellations.recv().await.ok()?;
                if next.worker == worker && !(is_stop && next.successor.is_some()) {
                    return next.successor;
                }
            }
        }
    }

    /// Cancels a worker's drains, or only those on other nodes if this node `replaces` them. Returns the control nodes
    /// that have not confirmed it.
    pub async fn cancel(&self, worker: &NodeId, replaces: bool) -> Vec<NodeId> {
        let view = self.view.borrow().clone();
        let cancellation =
            Cancellation { worker: worker.clone(), successor: replaces.then(|| view.local.node.clone()) };
        let body = Bytes::from(postcard::to_vec(&cancellation).unwrap_or_default());
        if !replaces {
            // An error means that no drain runs here.
            let _ = self.local.send(cancellation);
        }

        let mut calls = Vec::new();
        for entry in view.roster.entries() {
            if entry.node != view.local.node && entry.state != RosterState::Gone {
                let options = CallOptions { deadline: TIMEOUT, ..CallOptions::default() };
                let peer = self.service.worker(entry.node.clone()).with(options);
                let body = body.clone();
                calls.push(async move {
                    let down = async {
                        sleep(DOWN_TIMEOUT).await;
                        drop(self.view.clone().wait_for(|view| !view.is_alive(peer.id())).await);
                    };
                    tokio::select! {
                        biased;
                        reply = peer.request::<CancelDrain>(body) => reply.err().map(|_| peer.id().clone()),
                        () = down => Some(peer.id().clone()),
                    }
                });
            }
        }

        join_all(calls).await.into_iter().flatten().collect()
    }
}

struct Handler(broadcast::Sender<Cancellation>);

impl JobHandler<CancelDrain> for Handler {
    async fn request(&self, _: RequestContext, body: Bytes) -> Result<Bytes, Nothing> {
        if let Ok(cancellation) = postcard::from_bytes(&body) {
            // An error means that no drain runs here.
            let _ = self.0.send(cancellation);
        }
        Ok(Bytes::new())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_match_the_released_vectors() {
        assert_eq!(<CancelDrain as phalanx_jobs::JobClass>::NAME, "phalanx.cancel-drain");
        test_kit::check_vectors!("drains": Cancellation);
    }
}
