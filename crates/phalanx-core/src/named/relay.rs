//! Passes the ends that a control node with a failed disk has handled to another node, which records them.
//!
//! Such a node cannot write to the cluster state. Without the records, another node would deliver the ends again.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use phalanx_base::NodeId;
use phalanx_consensus::StateStatus;
use phalanx_jobs::{ControlService, JobHandler, Nothing, RequestContext};
use phalanx_membership::ClusterView;
use phalanx_node_core::internal::{ControlContext, builtin_class};
use tokio::sync::watch;
use tokio::time::sleep;

use super::records::{HandledEnd, Names};
use crate::log;

builtin_class! {
    /// The class whose request is a list of [`HandledEnd`]s.
    RecordEnds = "phalanx.record-ends"
}

/// The interval between requests while the disk is failing.
const INTERVAL: Duration = Duration::from_millis(250);

/// The number of ends in one request.
const ENDS_MAX: usize = 500;

pub(super) fn start(cx: &mut ControlContext, names: Names) {
    cx.class::<RecordEnds>(Handler(names.clone()));

    let relay = Relay {
        names,
        service: cx.control.service.clone(),
        view: cx.control.membership.view(),
        state: cx.control.state.status_changes(),
    };
    cx.spawn(relay.run());
}

struct Relay {
    names: Names,
    service: ControlService,
    view: watch::Receiver<Arc<ClusterView>>,
    state: watch::Receiver<StateStatus>,
}

impl Relay {
    async fn run(mut self) {
        while self.state.wait_for(|state| state.storage_error.is_some()).await.is_ok() {
            let ends = self.names.unrecorded(ENDS_MAX);
            if !ends.is_empty()
                && let Some(peer) = self.healthy_peer()
            {
                let body = postcard::to_vec(&ends).expect("names and flags always encode");
                match self.service.worker(peer).request::<RecordEnds>(body.into()).await {
                    Ok(_) => self.names.forget_unrecorded(&ends),
                    Err(error) => log::debug!(%error, "cannot pass on the ends of named tasks; retrying"),
                }
            }
            sleep(INTERVAL).await;
        }
    }

    fn healthy_peer(&self) -> Option<NodeId> {
        let view = self.view.borrow().clone();
        let state = self.state.borrow();
        let is_healthy = |node: &&NodeId| view.is_alive(node) && !state.failing.contains(node);

        let nodes = view.members.iter().map(|member| &member.boot.node);
        nodes.filter(|node| **node != view.local.node).find(is_healthy).cloned()
    }
}

struct Handler(Names);

impl JobHandler<RecordEnds> for Handler {
    async fn request(&self, cx: RequestContext, body: Bytes) -> Result<Bytes, Nothing> {
        let Ok(ends) = postcard::from_bytes::<Vec<HandledEnd>>(&body) else { return cx.refuse().await };
        join_all(ends.into_iter().map(|end| self.0.record(end))).await;
        Ok(Bytes::new())
    }
}
