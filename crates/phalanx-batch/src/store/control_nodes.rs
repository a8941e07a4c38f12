//! The other nodes that store chunks, as a running control node sees and reaches them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use phalanx_base::{NodeId, RosterState};
use phalanx_consensus::internal::Consensus;
use phalanx_jobs::{CallOptions, ControlService};
use phalanx_membership::ClusterView;
use phalanx_node::internal::Records;
use tokio::sync::watch;

use super::placement;
use super::policy::Member;
use super::server::{ChunksClass, Network, NoReply};
use super::streams::Pipes;
use super::transfer::Direction;

/// The time limit of one message to a replica. The replica keeps its reply for this long, in case of a retry.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) struct ControlNodes {
    pub(super) records: Records,
    pub(super) view: watch::Receiver<Arc<ClusterView>>,
    pub(super) state: Consensus,
    pub(super) service: ControlService,
    pub(super) pipes: Arc<Pipes>,
}

impl Network for ControlNodes {
    fn members(&self) -> Vec<Member> {
        members(&self.view.borrow())
    }

    fn absent(&self) -> Vec<NodeId> {
        absent(&self.view.borrow())
    }

    fn voters(&self) -> usize {
        self.state.status_changes().borrow().members.iter().filter(|member| member.is_voter).count()
    }

    fn group(&self) -> Option<u64> {
        self.state.group()
    }

    fn workers(&self) -> Vec<placement::Listed> {
        placement::listed(&self.records)
    }

    fn refresh(&self) -> BoxFuture<'_, bool> {
        self.records.refresh().boxed()
    }

    fn call(&self, node: &NodeId, request: Bytes) -> BoxFuture<'static, Result<Bytes, NoReply>> {
        let options =
            CallOptions { deadline: MESSAGE_TIMEOUT, patience: Duration::from_secs(1), idempotent: true };
        let node = self.service.worker(node.clone()).with(options);
        Box::pin(async move { node.request::<ChunksClass>(request).await.map_err(NoReply::from) })
    }

    fn transfer(
        &self,
        node: &NodeId,
        direction: Direction,
        request: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, NoReply>> {
        let call = self.call(node, request.clone());
        let Some(pipe) = self.pipes.get(node, direction) else { return call };
        Box::pin(async move {
            match pipe.call(request).await {
                Ok(response) if !response.is_empty() => Ok(response),
                _ => call.await,
            }
        })
    }
}

fn members(view: &ClusterView) -> Vec<Member> {
    let entries = view.roster.entries().iter().filter(|entry| entry.state != RosterState::Gone);
    let members = entries.map(|entry| Member {
        node: entry.node.clone(),
        is_alive: view.is_alive(&entry.node),
        is_leaving: entry.state == RosterState::Draining,
    });
    let mut members: Vec<_> = members.collect();
    if members.iter().all(|member| member.node != view.local.node) {
        members.push(Member { node: view.local.node.clone(), is_alive: true, is_leaving: false });
    }
    members
}

/// Returns the nodes that are gone. The roster also has the removed ones, which are no longer members.
fn absent(view: &ClusterView) -> Vec<NodeId> {
    let gone = view.roster.entries().iter().filter(|entry| entry.state == RosterState::Gone);
    let nodes = gone.map(|entry| entry.node.clone());
    nodes.filter(|node| *node != view.local.node && view.member(node).is_some()).collect()
}
