//! Runs the replicated cluster state on a control node, over its links to the other control nodes.
//!
//! Each request is a stream of its own, with one frame in each direction. Requests do not pass through the job
//! layer, so they never wait for application code.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use phalanx_base::{Boot, Lane, NodeId, Role, Spawn};
use phalanx_consensus::Transaction;
use phalanx_consensus::internal::{
    Consensus, ControlNodes, DEFAULT_QUOTA, Mirror, Network, Obstacle, RequestError, Settings,
};
use phalanx_consensus::{StateMode, StateStatus};
use phalanx_jobs::Stream;
use phalanx_jobs::wire::Frame;
use phalanx_membership::driver::RemoveFailed;
use phalanx_membership::{ClusterView, MemberView, RemoveError};
use phalanx_transport::Link;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use super::formation::Formation;
use super::sync_state::SyncState;
use crate::peering::control_side::ControlSide;
use crate::runtime::store::{StateDisk, Store, StoreError, follow_disk};
use crate::runtime::stored;
use crate::setup::NodeContext;
use phalanx_adapters::Gossip;
use phalanx_adapters::internal::{STATE_FRAME, stream};

/// Returns whether the cluster writes a root key for itself, and either version of it is good enough after a merge.
fn is_bookkeeping(root: &str) -> bool {
    const ROOTS: [&str; 3] = ["backup", "batch-ages", "batch-count"];
    const TABLES: [&str; 5] = [
        "core/node-releases/",
        "core/unreachable-workers/",
        "core/upgraded-cluster/",
        "core/upgraded-nodes/",
        "core/used-features/",
    ];
    ROOTS.contains(&root) || TABLES.iter().any(|table| root.starts_with(table))
}

/// The longest probe timeout of the membership presets for one site. A node that allows more is far from its peers,
/// and doubles its Raft timeouts.
const NEARBY_ROUND_TRIP: Duration = Duration::from_millis(500);

/// How long a group may lack a leader before the node logs a warning. An election takes less.
const LEADERLESS_WARNING_DELAY: Duration = Duration::from_secs(5);

/// How long a new node looks for other control nodes before it concludes that the cluster has no state. It is shorter
/// than a request waits.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a removal waits for the leader to change the voters.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);

/// The part of a replica's [`Settings`] that the application chooses.
pub(crate) struct StateOptions {
    pub(crate) is_strict: bool,
    pub(crate) expected_nodes: usize,
    pub(crate) zone: String,
    pub(crate) quota: Option<u64>,
}

/// The watches from which a node learns which control nodes are alive, and whether it has found them all.
pub(crate) struct Discovered {
    pub(crate) view: watch::Receiver<Arc<ClusterView>>,
    pub(crate) formation: watch::Receiver<Formation>,
    pub(crate) sync_state: watch::Receiver<SyncState>,
    /// Whether the node has a way to discover other control nodes.
    pub(crate) expects_peers: bool,
    /// Whether the node had a replica before this start. If that is gone, the cluster is not a new one.
    pub(crate) had_state: bool,
}

/// Returns whether the node has ever had a replica. Version 0.1.13 stored only that it had records.
pub(crate) fn had_state(store: &dyn Store) -> Result<bool, StoreError> {
    Ok(store.read(stored::HAD_STATE)?.is_some() || store.read(stored::RECORDS)?.is_some())
}

/// Starts the node's replica of the cluster state.
pub(crate) fn start(
    node: &NodeContext,
    options: StateOptions,
    gossip: Gossip,
    mirror: Arc<dyn Mirror>,
    found: Discovered,
) -> Consensus {
    let nodes = watch::Sender::new(ControlNodes { has_absent: true, ..ControlNodes::default() });
    let wall_clock = node.environment.wall_clock.clone();
    let settings = Settings {
        boot: node.boot.clone(),
        cluster: node.cluster.clone(),
        is_strict: options.is_strict,
        expected_nodes: options.expected_nodes,
        zone: options.zone,
        quota: options.quota.unwrap_or(DEFAULT_QUOTA),
        time_scale: if node.config.membership.probe_rtt > NEARBY_ROUND_TRIP { 2 } else { 1 },
        disk: Arc::new(StateDisk(node.environment.store.clone())),
        mirror: Some(mirror),
        network: Arc::new(Links(gossip)),
        nodes: nodes.subscribe(),
        spawn: node.spawn.clone(),
        entropy: node.environment.entropy.clone(),
        unix_ms: Box::new(move || wall_clock.unix_ms()),
    };
    let had_state = found.had_state;
    let unmarked = (!had_state).then(|| node.store_writer.clone());
    node.spawn.spawn(Box::pin(found.follow(nodes)));
    let consensus = Consensus::start(settings);
    let dismissal = consensus.clone().resolve_conflicts(is_bookkeeping, |_, _| Ok(Some(Transaction::new())));
    node.spawn.spawn(Box::pin(dismissal));
    if let Some(path) = node.environment.store.state_path().filter(|_| !node.environment.store.is_scratch()) {
        let floor = super::quota_floor::load(node, &path, &consensus, had_state);
        node.spawn.spawn(Box::pin(follow_disk(
            path,
            options.quota,
            floor,
            consensus.clone(),
            node.spawn.clone(),
        )));
    }
    let status = consensus.status_changes();
    node.spawn.spawn(Box::pin(async move {
        // The mark follows the first synced write, so a crash during the file's creation leaves a new node.
        let mark = async {
            wait_for(&mut status.clone(), |now| !now.members.is_empty()).await?;
            unmarked.map(|store_writer| store_writer.put(stored::HAD_STATE, &b"1"[..]))
        };
        tokio::join!(
            mark,
            log_waiting(status.clone()),
            log_leader_loss(status.clone()),
            log_rivals(status.clone())
        );
    }));
    consensus
}

/// Logs the start and the end of each lasting period in which the node waits for a replica, until the node stops.
async fn log_waiting(mut status: watch::Receiver<StateStatus>) -> Option<()> {
    loop {
        wait_for(&mut status, |now| now.obstacle == Some(Obstacle::NoState)).await?;
        let received = wait_for(&mut status, |now| now.obstacle != Some(Obstacle::NoState));
        if let Ok(received) = timeout(LEADERLESS_WARNING_DELAY, received).await {
            received?;
            continue;
        }
        tracing::warn!("{}", Obstacle::NoState);
        wait_for(&mut status, |now| now.obstacle != Some(Obstacle::NoState)).await?;
        tracing::info!("this control node now has the cluster state");
    }
}

/// Logs the start and the end of each lasting period without a leader, until the node stops.
async fn log_leader_loss(mut status: watch::Receiver<StateStatus>) -> Option<()> {
    loop {
        wait_for(&mut status, |now| now.mode != StateMode::Unformed && now.leader.is_none()).await?;
        let elected = wait_for(&mut status, |now| now.mode == StateMode::Unformed || now.leader.is_some());
        if let Ok(elected) = timeout(LEADERLESS_WARNING_DELAY, elected).await {
            elected?;
            continue;
        }
        let unreachable_voters = name_list(&status.borrow().unreachable_voters());
        tracing::warn!(
            unreachable_voters,
            "the cluster state has no leader, so this node refuses changes to it; see `phalanx state`"
        );
        let leader = wait_for(&mut status, |now| now.leader.is_some()).await?.leader?;
        tracing::info!(%leader, "the cluster state has a leader again");
    }
}

/// Logs when rival groups appear and disappear, until the node stops.
async fn log_rivals(mut status: watch::Receiver<StateStatus>) -> Option<()> {
    loop {
        let rivals = name_list(&wait_for(&mut status, |now| !now.rivals.is_empty()).await?.rivals);
        tracing::warn!(
            rivals,
            "other control nodes have a separate cluster state; if they belong to this cluster, run `phalanx \
             state keep` or `phalanx state merge` on a node that has the right one"
        );
        wait_for(&mut status, |now| now.rivals.is_empty()).await?;
        tracing::info!("no live control node has a separate cluster state any more");
    }
}

/// Returns the first status that satisfies `condition`, or `None` if the node stops before that.
async fn wait_for(
    status: &mut watch::Receiver<StateStatus>,
    condition: fn(&StateStatus) -> bool,
) -> Option<StateStatus> {
    Some(status.wait_for(condition).await.ok()?.clone())
}

fn name_list(nodes: &[NodeId]) -> String {
    nodes.iter().map(NodeId::as_str).collect::<Vec<_>>().join(", ")
}

impl ControlSide {
    /// Removes another control node from the voters of a strict cluster, and then from the roster. In that order, a
    /// running node still helps to commit its own removal.
    ///
    /// # Errors
    /// Returns [`RemoveFailed`] if the node is still in the roster.
    pub async fn remove(&self, node: &NodeId) -> Result<(), RemoveFailed> {
        let votes =
            |now: &StateStatus| now.is_strict && now.members.iter().any(|it| it.is_voter && it.node == *node);
        let (view, mut status) = (self.membership.view().borrow().clone(), self.state.status_changes());
        let is_voter = votes(&status.borrow());
        if is_voter && view.local.node != *node {
            if !view.majority || self.state.remove_voter(node).await.is_err() {
                return Err(RemoveError::Minority.into());
            }
            let changed = async { drop(status.wait_for(|now| !votes(now)).await) };
            self.records.timeout(REMOVAL_TIMEOUT, changed).await;
        }
        match self.membership.remove(node.clone()).await {
            // The roster forgets a node that has been down for long, but the voters do not.
            Err(RemoveFailed::Refused(RemoveError::Unknown { .. })) if is_voter => Ok(()),
            result => result,
        }
    }
}

impl Discovered {
    async fn follow(mut self, nodes: watch::Sender<ControlNodes>) {
        let (alone_at, mut is_searching) = (Instant::now() + SEARCH_TIMEOUT, self.expects_peers);
        loop {
            let view = self.view.borrow_and_update().clone();
            let is_live = |member: &&MemberView| {
                member.role == Role::Control && member.boot != view.local && member.liveness.is_alive()
            };
            let live: Vec<Boot> =
                view.members.iter().filter(is_live).map(|member| member.boot.clone()).collect();
            is_searching &= live.is_empty();
            let is_formed = self.formation.borrow_and_update().is_formed();
            let has_synced = self.sync_state.borrow_and_update().has_synced;
            let may_form = is_formed && has_synced && view.majority && !is_searching && !self.had_state;
            let has_absent = view.members.iter().any(|member| !member.liveness.is_alive());
            let current = ControlNodes { live, may_form, has_absent, had_state: self.had_state };
            nodes.send_if_modified(|old| std::mem::replace(old, current) != *old);
            tokio::select! {
                biased;
                Ok(()) = self.view.changed() => {}
                Ok(()) = self.formation.changed() => {}
                Ok(()) = self.sync_state.changed() => {}
                () = sleep_until(alone_at), if is_searching => is_searching = false,
                else => return,
            }
        }
    }
}

/// Returns whether a stream from this peer may carry a request about the cluster state.
pub(crate) fn accepts(link: &Link, lane: Lane) -> bool {
    link.peer().role == Role::Control && matches!(lane, Lane::Request | Lane::Bulk)
}

/// Answers the request that was the first frame of `stream`.
pub(crate) async fn serve(consensus: &Consensus, request: &[u8], mut stream: Stream) {
    let response = Frame { kind: STATE_FRAME, body: consensus.serve(request).await };
    if stream.sink.send(&[response]).await.is_ok() {
        stream.sink.finish();
    }
}

struct Links(Gossip);

impl Network for Links {
    fn request(
        &self,
        to: &NodeId,
        lane: Lane,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, RequestError>> {
        let link = self.0.link(to);
        Box::pin(async move {
            let link = link.ok_or(RequestError::NotSent)?;
            let (sender, receiver) = link.open(lane).await.map_err(|_| RequestError::NotSent)?;
            let mut stream = stream(sender, receiver);
            stream.sink.send(&[Frame { kind: STATE_FRAME, body }]).await.map_err(|_| RequestError::Lost)?;
            stream.sink.finish();
            match stream.source.next().await {
                Ok(Some(Frame { kind: STATE_FRAME, body })) => Ok(body),
                _ => Err(RequestError::Lost),
            }
        })
    }
}
