//! The task that keeps a node in the right group. It applies the [rules](crate::rules) to the announcements of the
//! control nodes, and publishes where requests must go.

pub(crate) mod allowance;
pub(crate) mod damage;
mod leader;
mod observation;
mod peers;
pub(crate) mod queue;
mod replica;
mod report;
mod server;
pub(crate) mod shared;
mod watchdog;

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use phalanx_base::sorted::SharedSort;
use phalanx_base::{Boot, Entropy, NodeId, Spawn};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until};

use crate::command::Command;
use crate::error::{HistoryError, RecoverError, StateError};
use crate::message::{Bulletin, Request, RequestError, Response};
use crate::network::{Client, ControlNodes, Network};
use crate::raft::{HEARTBEAT_MS, Progress};
use crate::rules::anchor::Lineage;
use crate::rules::announcement::{Announcement, Standing};
use crate::rules::group::{Group, GroupId};
use crate::rules::lifecycle::{NotRecoverable, Situation, Step};
use crate::status::StateStatus;
use crate::storage::identity::Founding;
use crate::storage::mirror::Mirror;
use crate::storage::{Disk, Storage, StorageError};
use leader::{Leader, propose};
use peers::Peers;
use queue::{Queue, Waiting};
use replica::Replica;
use shared::{Input, Route, Shared};
use watchdog::Watchdog;

/// The default limit on the size of the state.
pub const DEFAULT_QUOTA: u64 = 2 << 30;

/// The interval at which a node that has a group checks its timers and the progress of Raft.
const TICK: Duration = Duration::from_millis(250);

/// The time after which live voters are no longer expected to elect a leader.
const ELECTION_OVERDUE: Duration = Duration::from_secs(4);

/// The time limit for handing over this node's duties.
const DEPART_TIMEOUT: Duration = Duration::from_secs(5);

/// The delay before a failed import is repeated.
const IMPORT_RETRY: Duration = Duration::from_millis(500);

/// The age from which log entries are removed, once they weigh [`COMPACT_BYTES_MIN`] and an eighth of the state.
const COMPACT_AGE: Duration = Duration::from_secs(60);
const COMPACT_BYTES_MIN: u64 = 32 << 10;

/// The interval at which the leader compares the replicas, if the state has changed.
const COMPARE_INTERVAL: Duration = Duration::from_secs(600);

/// A voter without a leader stretches its timeouts by at least [`SLOW_SCALE`] if the round-trip time is above this
/// range, and restores them if it is below.
const SLOW_ROUND_TRIP: std::ops::Range<Duration> = Duration::from_millis(200)..Duration::from_millis(400);
const SLOW_SCALE: u32 = 4;

/// The capacity of the driver's inbox: enough for an announcement from every node of a large cluster.
const INBOX_MAX: usize = 1_024;

/// The identity and the dependencies of a node's replica.
pub struct Settings {
    /// The node's name and generation.
    pub boot: Boot,
    /// The cluster's name, for snapshot files.
    pub cluster: String,
    /// Whether the node waits for a group while it is empty, and creates only strict ones.
    pub is_strict: bool,
    /// The number of durable nodes, if it exceeds three, with which strict nodes form a group without a command.
    pub expected_nodes: usize,
    /// The node's failure zone.
    pub zone: String,
    /// The limit on the size of the state that this node enforces while it leads.
    pub quota: u64,
    /// The factor by which the heartbeat interval and the timeouts that depend on it are stretched.
    pub time_scale: u32,
    /// The disk that stores the node's database.
    pub disk: Arc<dyn Disk>,
    /// The in-memory copy of the framework's keys.
    pub mirror: Option<Arc<dyn Mirror>>,
    /// The links to the other control nodes.
    pub network: Arc<dyn Network>,
    /// The node's view of the control nodes.
    pub nodes: watch::Receiver<ControlNodes>,
    /// The spawner, whose tasks must end with the node.
    pub spawn: Arc<dyn Spawn>,
    /// The source of random IDs and election timeouts.
    pub entropy: Arc<dyn Entropy>,
    /// Returns the wall-clock time in milliseconds since the Unix epoch.
    pub unix_ms: Box<dyn Fn() -> u64 + Send + Sync>,
}

phalanx_base::opaque_debug!(Settings);

/// Starts the driver and the queues. Returns the shared state, and the queues of writes and of reads.
pub(crate) fn start(settings: Settings) -> (Arc<Shared>, [mpsc::Sender<Waiting>; 2]) {
    let Settings {
        boot, zone, quota, time_scale, disk, mirror, network, nodes, spawn, entropy, unix_ms, ..
    } = settings;
    let (inbox, inputs) = mpsc::channel(INBOX_MAX);
    let (route, status) =
        (watch::Sender::default(), watch::Sender::new(StateStatus { quota, ..Default::default() }));
    let (announcement, lineage) =
        (Announcement::blank(zone, disk.is_durable(), settings.is_strict), watch::Sender::default());
    let shared = Arc::new(Shared {
        client: Client { me: boot.node.clone(), network, nodes: nodes.clone(), spawn: spawn.clone() },
        storage: Storage::new(disk, spawn.clone(), mirror),
        entropy,
        unix_ms,
        allowance: watch::Sender::new(allowance::Allowance::new(quota)),
        cluster: settings.cluster,
        time_scale: time_scale.into(),
        lineage: lineage.subscribe(),
        inbox,
        route: route.subscribe(),
        status: status.subscribe(),
        wake: Default::default(),
        wants_group: Default::default(),
        handover_epoch: Default::default(),
        witnessed_ms: Default::default(),
        contact: Default::default(),
        requested_at: Default::default(),
    });
    let driver = Driver {
        replica: Replica::new(shared.clone()),
        shared: shared.clone(),
        inputs,
        nodes,
        route,
        status,
        own: Bulletin { boot, number: 1, announcement },
        progress: Progress::default(),
        peers: Peers::new(Instant::now()),
        exchanges: FuturesUnordered::new(),
        import: None,
        change: None,
        damage_report: None,
        departure: None,
        started_at: Instant::now(),
        is_settled: false,
        is_newcomer: false,
        compacted: (0, 0, Instant::now()),
        lineage,
        expected_nodes: settings.expected_nodes,
        time_scale_min: time_scale,
        watchdog: Watchdog::default(),
        is_hung: false,
        export_error: None,
        compared: (Instant::now(), 0),
    };
    spawn.spawn(Box::pin(driver.run()));
    let queues = [(); 2].map(|()| {
        let (sender, queue) = Queue::new(shared.clone());
        spawn.spawn(Box::pin(queue.run()));
        sender
    });
    (shared, queues)
}

type Exchange = BoxFuture<'static, (Boot, u64, Result<Response, RequestError>)>;

struct Driver {
    shared: Arc<Shared>,
    replica: Replica,
    inputs: mpsc::Receiver<Input>,
    nodes: watch::Receiver<ControlNodes>,
    route: watch::Sender<Route>,
    status: watch::Sender<StateStatus>,
    /// This node's latest announcement.
    own: Bulletin,
    /// The Raft state from which that was made.
    progress: Progress,
    peers: Peers,
    exchanges: FuturesUnordered<Exchange>,
    import: Option<Import>,
    /// The leader's change of the members that is in flight.
    change: Option<BoxFuture<'static, ()>>,
    /// The report of damage that is in flight. It returns whether it has succeeded.
    damage_report: Option<BoxFuture<'static, bool>>,
    /// The deadline of this node's departure, and the request that waits for it.
    departure: Option<(Instant, oneshot::Sender<()>)>,
    started_at: Instant,
    /// Whether the other members have had their chance to report a takeover since this node started.
    is_settled: bool,
    /// Whether this node has started without a replica, and has not found its place in a group yet.
    is_newcomer: bool,
    /// The member's appended bytes, its applied index and the time when its log was last compacted.
    compacted: (u64, u64, Instant),
    lineage: watch::Sender<Lineage>,
    expected_nodes: usize,
    time_scale_min: u32,
    watchdog: Watchdog,
    is_hung: bool,
    /// Why the replica cannot be read or saved before it joins another group.
    export_error: Option<StorageError>,
    /// The time and the revision at which this node last started a comparison of the replicas.
    compared: (Instant, u64),
}

/// An import in flight. The node joins the group if it succeeds.
struct Import {
    group: Group,
    leader: NodeId,
    work: BoxFuture<'static, Result<bool, StorageError>>,
}

impl Driver {
    async fn run(mut self) {
        self.replica.open(false).await;
        self.is_newcomer = self.replica.identity.is_none();

        let mut failure = self.shared.storage.failure();
        loop {
            self.act().await;
            let (deadline, is_detailed) = (self.next_deadline(), self.awaits_progress());
            tokio::select! {
                biased;
                Some(input) = self.inputs.recv() => {
                    let mut next = Some(input);
                    while let Some(input) = next {
                        if !self.handle(input).await {
                            return;
                        }
                        next = self.inputs.try_recv().ok();
                    }
                }
                Some((to, number, result)) = self.exchanges.next() => {
                    self.peers.end_exchange(&to, number, result, Instant::now());
                }
                Some(imported) = optional(self.import.as_mut().map(|import| &mut import.work)) => {
                    self.export_error = imported.clone().err();
                    if let Some(import) = self.import.take().filter(|_| imported == Ok(true)) {
                        self.join(import.group).await;
                    }
                }
                Some(()) = optional(self.change.as_mut()) => self.change = None,
                Some(is_reported) = optional(self.damage_report.as_mut()) => {
                    self.damage_report = None;
                    self.replica.damaged_at.take_if(|_| is_reported);
                }
                Some(()) = optional(self.replica.member.as_mut().map(|(_, watch)| watch.changed(is_detailed))) => {}
                Ok(()) = self.nodes.changed() => {}
                Ok(()) = failure.changed() => {}
                () = self.shared.wake.notified() => {}
                Some(()) = optional(deadline.map(sleep_until)) => {}
            }
        }
    }

    fn next_deadline(&self) -> Option<Instant> {
        let tick = self.replica.identity.as_ref().map(|_| Instant::now() + TICK);
        let retry = self.replica.failure.as_ref().map(|failure| failure.retry_at);
        let departure = self.departure.as_ref().map(|(deadline, _)| *deadline);
        [tick, retry, departure, self.peers.next_exchange(self.own.number)].into_iter().flatten().min()
    }

    /// Returns whether the node is waiting for Raft to get somewhere, and so must see each step at once.
    fn awaits_progress(&self) -> bool {
        let is_leaderless = matches!(self.own.announcement.standing, Standing::Leaderless { .. });
        (is_leaderless && self.progress.is_leader) || self.departure.is_some()
    }

    /// Handles a request. Returns false if the driver must end.
    async fn handle(&mut self, input: Input) -> bool {
        self.peers.set_live(&self.nodes.borrow().live, Instant::now());
        // The requester may have stopped waiting for any of the replies.
        match input {
            Input::Announced(bulletin, reply) => {
                let is_recorded = self.peers.record(*bulletin, Instant::now());
                let _ = reply
                    .send(Response::AnnouncedHistory { is_recorded, bulletin: self.own.clone().split() });
            }
            Input::AnnouncedByOutdated(bulletin, reply) => {
                let is_recorded = self.peers.record_outdated(*bulletin, Instant::now());
                // Without a response, the outdated node neither joins this group nor starts one.
                if !self.own.announcement.extra.history.has_epochs() {
                    let _ =
                        reply.send(Response::Announced { is_recorded, bulletin: self.own.clone().into() });
                }
            }
            Input::Create(reply) => drop(reply.send(self.create().await)),
            Input::CheckStrict(reply) => drop(reply.send(self.check_strict())),
            Input::LogReverted(id, reply) => {
                if self.own.announcement.raft_id == Some(id) {
                    tracing::warn!(
                        "this node's replica of the cluster state is older than it was, as after a restore from a \
                         backup; rejoining as a new member"
                    );
                    self.replica.detach().await;
                    self.observe();
                }
                let _ = reply.send(());
            }
            Input::RepeatHandover(id, _reply) if self.own.announcement.raft_id == Some(id) => {
                self.replica.detach().await;
                self.observe();
            }
            Input::RepeatHandover(..) => {}
            Input::PlanRecovery(reply) => {
                self.observe();
                drop(reply.send(self.plan_recovery().map(|(source, group)| (source, group.id))));
            }
            Input::Recover(group, reply) => drop(reply.send(self.recover(group).await)),
            Input::Depart(reply) => self.departure = Some((Instant::now() + DEPART_TIMEOUT, reply)),
            Input::Close(reply) => {
                self.replica.close().await;
                self.shared.storage.close();
                let _ = reply.send(());
                return false;
            }
        }
        true
    }

    /// Brings the node's announcement up to date, takes the steps that are due, and publishes the result.
    async fn act(&mut self) {
        self.peers.set_live(&self.nodes.borrow_and_update().live, Instant::now());
        self.replica.check().await;
        if self.replica.failure.as_ref().is_some_and(|failure| failure.retry_at <= Instant::now()) {
            self.replica.open(false).await;
        }
        if self.replica.member.as_ref().is_some_and(|(member, _)| member.is_reverted()) {
            self.abdicate().await;
        }
        self.observe();
        while self.step().await {
            self.observe();
        }
        self.adapt_timeouts().await;
        self.lead();
        self.compact().await;
        self.is_newcomer = self.is_newcomer && !self.has_found_its_place();
        self.publish();
        self.report_damage();
        self.announce();
        if self
            .departure
            .as_ref()
            .is_some_and(|(deadline, _)| *deadline <= Instant::now() || self.may_depart())
        {
            let _ = self.departure.take().map(|(_, reply)| reply.send(()));
        }
    }

    /// Gives up the membership of a leader that has forgotten messages that it sent.
    async fn abdicate(&mut self) {
        tracing::warn!(
            "this node has forgotten writes to the cluster state, as after resuming from a memory snapshot; \
             giving up its lead and its vote"
        );
        match self.replica.group().filter(|_| self.own.announcement.extra.is_sole_voter) {
            // A sole voter may have acknowledged writes since, and no epoch shows where its log diverges.
            Some(mut group) => {
                group.detach(0);
                let (id, formed_ms) = (self.shared.entropy.bits64(), group.formed_ms + 1);
                self.replica.secede(Group { id, formed_ms, is_quorum: group.is_strict, ..group }).await;
            }
            None => self.replica.detach().await,
        }
    }

    fn situation(&self) -> Situation<'_> {
        let me = &self.own.boot.node;
        Situation {
            me,
            nodes: self.peers.live().chain([(me, &self.own.announcement)]).collect(),
            forks: self.peers.forks().collect(),
            expected_nodes: self.expected_nodes,
            is_complete: self.peers.is_complete() && self.is_settled,
            has_state: self.shared.storage.header().borrow().group.is_some(),
            may_form: self.nodes.borrow().may_form && !self.has_lost_state(),
            is_election_overdue: Instant::now()
                >= self.peers.changed_at + self.shared.scaled(ELECTION_OVERDUE),
        }
    }

    /// Returns whether the node's state file has vanished. An empty cluster then starts only on an operator's command.
    fn has_lost_state(&self) -> bool {
        self.nodes.borrow().had_state && self.replica.identity.is_none() && self.replica.failure.is_none()
    }

    /// Takes the next step toward the right group. Returns whether the node's identity has changed.
    async fn step(&mut self) -> bool {
        let step = self.situation().next_step();
        let has_state = self.shared.storage.header().borrow().group.is_some();
        let import = self.import.take();
        match step {
            None => return false,
            Some(Step::Join { group, leader: Some(leader) }) if has_state => {
                let import = import.filter(|import| (import.group.id, &import.leader) == (group.id, &leader));
                self.import = Some(import.unwrap_or_else(|| self.start_import(group, leader)));
                return false;
            }
            Some(Step::Join { group, .. }) => self.join(group).await,
            Some(Step::Found) => {
                if has_state {
                    tracing::info!("taking over the cluster state, because its leader is gone");
                }
                self.found(None, false).await;
            }
            Some(Step::Detach) => self.replica.detach().await,
            Some(Step::Secede(branch)) => {
                tracing::warn!("this node's replica of the cluster state has forked; joining the other side");
                self.replica.secede(branch).await;
            }
            Some(Step::DiscardDamaged) => {
                tracing::warn!("moving the damaged cluster state aside, to copy it from the leader");
                self.replica.open(true).await;
            }
        }
        self.replica.failure.is_none()
    }

    fn start_import(&self, group: Group, leader: NodeId) -> Import {
        let announced = self.peers.get(leader.as_str()).and_then(|peer| peer.announcement());
        let history = announced.map(|node| node.extra.history.clone()).unwrap_or_default();
        self.shared.handover_epoch.store(history.epochs.last().map_or(0, |it| it.id), Ordering::Relaxed);
        let export = replica::export(self.shared.clone(), group.clone(), history);
        let (shared, id, to) = (self.shared.clone(), group.id, leader.clone());
        let work = Box::pin(async move {
            let imported = match export.await {
                Ok(Some(export)) => Ok(replica::import(&shared, export, id, to).await.is_some()),
                nothing => nothing.map(|_| true),
            };
            if imported != Ok(true) {
                sleep(IMPORT_RETRY).await;
            }
            imported
        });
        Import { group, leader, work }
    }

    async fn join(&mut self, group: Group) {
        tracing::debug!(group = group.id, "joining a group");
        self.replica.join(group).await;
    }

    /// Starts a group as its only voter. `replaces` is the quorum group that an operator has declared lost.
    async fn found(&mut self, replaces: Option<Group>, is_ordered: bool) {
        let Shared { client, entropy, unix_ms, storage, .. } = self.shared.as_ref();
        let is_empty = storage.header().borrow().group.is_none();
        let founding = Founding {
            node: client.me.clone(),
            group: entropy.bits64(),
            raft_id: entropy.bits64(),
            unix_ms: unix_ms(),
            has_epochs: is_empty && self.are_all_upgraded(),
            is_strict: (is_empty && self.own.announcement.extra.is_strict_node)
                || replaces.as_ref().is_some_and(|lost| lost.is_strict),
            is_ordered,
            witnessed_ms: self.shared.witnessed_ms.load(Ordering::Relaxed),
            replaces,
        };
        self.export_error = None;
        self.replica.found(founding).await;
        self.observe();
    }

    fn are_all_upgraded(&self) -> bool {
        self.peers.is_complete() && self.peers.outdated().next().is_none() && !self.nodes.borrow().has_absent
    }

    async fn create(&mut self) -> Result<(), HistoryError> {
        self.observe();
        self.situation().check_creation()?;
        self.found(None, true).await;
        self.replica
            .failure
            .as_ref()
            .map_or(Ok(()), |it| Err(StateError::Storage(it.error.to_string()).into()))
    }

    fn check_strict(&mut self) -> Result<(), HistoryError> {
        self.observe();
        let (nodes, members) = (self.situation().nodes, &self.progress.members);
        if !self.own.announcement.extra.history.has_epochs() {
            return Err(HistoryError::NoEpochs);
        }
        // A learner that misses the change could still take over.
        for id in members.names.keys() {
            let (name, node) =
                nodes.iter().find(|(_, it)| it.raft_id == Some(*id)).ok_or(HistoryError::Unreachable)?;
            if members.is_voter(*id) && !node.is_durable {
                return Err(HistoryError::NotDurable((*name).clone()));
            }
        }
        Ok(())
    }

    /// Returns the time in which a majority of the voters responds, if this node is one of several.
    fn round_trip(&self) -> Option<Duration> {
        let members = &self.progress.members;
        let voters = members
            .voters
            .last()
            .filter(|it| self.own.announcement.raft_id.is_some_and(|id| it.contains(&id)))?;
        let mut times: Vec<_> =
            voters.iter().filter_map(|id| self.peers.round_trip(members.names.get(id)?)).collect();
        times.shared_sort();
        times.get((voters.len() / 2).checked_sub(1)?).copied()
    }

    /// Fits the timeouts to the links while there is no working leader. With short ones, no election would finish, and
    /// a leader would refuse writes because its lease has expired.
    async fn adapt_timeouts(&mut self) {
        let is_late = self.progress.is_leader
            && self.progress.quorum_age > Some(self.shared.scaled(SLOW_ROUND_TRIP.end * 2));
        let is_leaderless =
            matches!(self.own.announcement.standing, Standing::Leaderless { is_voter: true, .. });
        if self.is_hung || !(is_late || is_leaderless) {
            return;
        }
        let members = &self.progress.members;
        for (_, name) in members.names.iter().filter(|(id, _)| members.is_voter(**id)) {
            self.peers.measure(name, Instant::now());
        }
        let scale = match self.round_trip() {
            Some(time) if time > SLOW_ROUND_TRIP.end => {
                // A heartbeat interval covers the round trip. Jitter around a boundary must not keep restarting Raft.
                let heartbeats = time.as_millis().div_ceil(HEARTBEAT_MS.into()) as u32;
                let needed = heartbeats.next_power_of_two().max(SLOW_SCALE).max(self.time_scale_min);
                self.shared.time_scale.load(Ordering::Relaxed).clamp(needed, needed * 2)
            }
            Some(time) if !time.is_zero() && time < SLOW_ROUND_TRIP.start => self.time_scale_min,
            _ => return,
        };
        if self.shared.time_scale.swap(scale, Ordering::Relaxed) != scale {
            tracing::info!(scale, "adapting the timeouts of the cluster state to the round-trip time");
            self.replica.restart().await;
            self.observe();
        }
    }

    fn plan_recovery(&self) -> Result<(NodeId, Group), RecoverError> {
        let (situation, voters) = (self.situation(), &self.progress.members.voters);
        let has_majority = |voters: &BTreeSet<_>| {
            let live = situation.nodes.values().filter(|node| node.is_healthy());
            live.filter(|node| node.raft_id.is_some_and(|id| voters.contains(&id))).count() > voters.len() / 2
        };
        let is_electing =
            !situation.is_election_overdue && !voters.is_empty() && voters.iter().all(has_majority);
        match situation.recovery_source() {
            Ok(_) if is_electing => Err(RecoverError::Electing),
            Ok((source, group)) => Ok((source.clone(), group.clone())),
            Err(NotRecoverable::NoGroup) => Err(RecoverError::NoState),
            Err(NotRecoverable::HasLeader(node)) => Err(RecoverError::HasLeader(node)),
            Err(NotRecoverable::Unknown) => Err(RecoverError::Unavailable),
        }
    }

    async fn recover(&mut self, lost: GroupId) -> bool {
        self.observe();
        let Ok((source, group)) = self.plan_recovery() else { return false };
        if (&source, group.id) != (&self.own.boot.node, lost) {
            return false;
        }
        tracing::warn!(
            "recovering the cluster state from this node's replica; acknowledged writes may be missing"
        );
        self.import = None;
        // Both sides of a fork have the group's ID. They become rivals, so that the operator can still merge them.
        let id = self.peers.forks().next().map_or(group.id, |(.., fork)| fork.own);
        self.found(Some(Group { id, ..group }).filter(|group| group.is_quorum), true).await;
        self.replica.failure.is_none()
    }

    fn leader(&self) -> Option<Leader<'_>> {
        let (member, _) = self.replica.member.as_ref()?;
        (self.own.announcement.standing == Standing::Leading).then(|| Leader {
            member,
            progress: &self.progress,
            own: &self.own.announcement,
            generation: self.own.boot.generation.as_u64(),
            peers: &self.peers,
            started_at: self.started_at,
        })
    }

    /// Starts the leader's next epoch, comparison, or change of the members.
    fn lead(&mut self) {
        let in_flight = self.change.take();
        let Some((member, _)) =
            self.replica.member.as_ref().filter(|_| self.progress.is_leader && !self.is_hung)
        else {
            return;
        };
        let (history, revision) =
            (&self.own.announcement.extra.history, self.shared.storage.header().borrow().revision);
        let (leader, lacks_nonce) = (self.leader(), history.lacks_nonce(self.progress.term, member.id));
        let may_begin = |leader: &Leader<'_>| {
            !history.has_epochs() && self.are_all_upgraded() && leader.has_all_members()
        };
        let is_due = Instant::now() >= self.compared.0 + COMPARE_INTERVAL && revision != self.compared.1;
        self.change = if in_flight.is_some() {
            in_flight.filter(|_| lacks_nonce || leader.is_some())
        } else if lacks_nonce || leader.as_ref().is_some_and(may_begin) {
            let (nonce, voters) = (self.shared.entropy.bits64(), self.progress.members.voter_count());
            Some(propose(&self.shared, member.clone(), Command::BeginEpoch { nonce, voters }))
        } else if is_due && history.has_epochs() && self.peers.forks().next().is_none() {
            self.compared = (Instant::now(), revision);
            Some(propose(&self.shared, member.clone(), Command::Compare))
        } else {
            leader.and_then(|leader| leader.next_change(&self.shared))
        };
    }

    /// Shortens a log of large or old entries. openraft limits only their number.
    async fn compact(&mut self) {
        let Some((member, _)) = &self.replica.member else { return };
        let ((bytes, index, at), header) = (self.compacted, self.shared.storage.header().borrow().clone());
        let appended = member.appended_bytes().abs_diff(bytes);
        let is_old =
            Instant::now() >= at + COMPACT_AGE && appended >= COMPACT_BYTES_MIN.max(header.bytes / 8);
        if is_old || appended >= self.shared.allowance().log_bytes {
            self.compacted =
                (member.appended_bytes(), header.applied.map_or(0, |it| it.index), Instant::now());
            member.compact(index).await;
        }
    }

    fn announce(&mut self) {
        let number = self.own.number;
        for (to, limit) in self.peers.start_exchanges(number, Instant::now()) {
            let request = match self.peers.get(to.node.as_str()).is_some_and(|peer| peer.is_outdated) {
                true => Request::Announce(self.own.clone().into()),
                false => Request::AnnounceHistory(self.own.clone().split()),
            };
            let response = self.shared.client.request(&to.node, &request, limit);
            self.exchanges.push(Box::pin(async move { (to, number, response.await) }));
        }
    }

    /// Returns whether the group can do without this node, or no other node could take its place.
    fn may_depart(&self) -> bool {
        let (Some((member, _)), Some(group)) = (&self.replica.member, &self.own.announcement.group) else {
            return true;
        };
        // Of two nodes that stop at once, at least one now knows of the other.
        if !self.peers.have_recorded(self.own.number) {
            return false;
        }
        let staying = self
            .peers
            .live()
            .map(|(_, node)| node)
            .filter(|node| node.is_healthy() && !node.is_stopping && node.group_id() == Some(group.id));
        let staying: Vec<_> = staying.filter(|node| node.is_durable || !group.is_quorum).collect();
        let keeps_majority = |voters: &BTreeSet<_>| {
            let voting = staying.iter().filter(|node| node.raft_id.is_some_and(|id| voters.contains(&id)));
            !voters.contains(&member.id) || voting.count() > voters.len() / 2
        };
        let Progress { is_leader, are_members_committed, members, .. } = &self.progress;
        // A strict group does not shrink, so waiting would not save its quorum.
        staying.is_empty()
            || (group.is_strict && staying.len() <= members.voter_count() / 2)
            || (!is_leader && *are_members_committed && members.voters.iter().all(keeps_majority))
    }
}

/// Awaits a future, or waits forever if there is none.
async fn optional<F: Future>(future: Option<F>) -> Option<F::Output> {
    match future {
        Some(future) => Some(future.await),
        None => pending().await,
    }
}
