//! The task that keeps a node in the right group. It applies the [rules](crate::rules) to the announcements of the
//! control nodes, and publishes where requests must go.

mod leader;
mod peers;
pub(crate) mod queue;
mod replica;
mod report;
mod server;
pub(crate) mod shared;

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use phalanx_base::{Boot, Entropy, NodeId, Spawn};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until};

use crate::error::RecoverError;
use crate::message::{Bulletin, Request, RequestError, Response};
use crate::network::{Client, ControlNodes, Network};
use crate::raft::Progress;
use crate::rules::announcement::{Announcement, Standing, StorageState};
use crate::rules::group::{Group, GroupId};
use crate::rules::lifecycle::{NotRecoverable, Situation, Step};
use crate::status::StateStatus;
use crate::storage::mirror::Mirror;
use crate::storage::{Disk, Storage};
use leader::Leader;
use peers::Peers;
use queue::{Queue, Waiting};
use replica::Replica;
use shared::{Input, Route, Shared};

/// The default limit on the size of the state.
pub const DEFAULT_QUOTA: u64 = 2 << 30;

/// The interval at which a node that has a group checks its timers and the progress of Raft.
const TICK: Duration = Duration::from_millis(250);

/// How long a leader counts as working after its last contact with a majority, or with this node.
const CONTACT_TIMEOUT: Duration = Duration::from_millis(2_200);

/// How long a restarted member of a single-voter group waits for the other members before it acts without them.
/// One of them may have taken over.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);

/// The time after which live voters are no longer expected to elect a leader.
const ELECTION_OVERDUE: Duration = Duration::from_secs(4);

/// The time limit for handing over this node's duties.
const DEPART_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout of an exchange of announcements.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(2);

/// The delay before a failed import is repeated.
const IMPORT_RETRY: Duration = Duration::from_millis(500);

/// The log keeps between one and two times this many bytes, however few entries that is.
const LOG_BYTES: u64 = 64 << 20;

/// The capacity of the driver's inbox: enough for an announcement from every node of a large cluster.
const INBOX_MAX: usize = 1_024;

/// The identity and the dependencies of a node's replica.
pub struct Settings {
    /// The node's name and generation.
    pub boot: Boot,
    /// The node's failure zone.
    pub zone: String,
    /// The limit on the size of the state that this node enforces while it leads.
    pub quota: u64,
    /// The factor by which the heartbeat interval and the timeouts that depend on it are stretched.
    pub time_scale: u32,
    /// The place of the node's database.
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

/// Starts the driver and the queues. Returns the shared state, and the queues of writes and of reads.
pub(crate) fn start(settings: Settings) -> (Arc<Shared>, [mpsc::Sender<Waiting>; 2]) {
    let Settings { boot, zone, quota, time_scale, disk, mirror, network, nodes, spawn, entropy, unix_ms } =
        settings;
    let (inbox, inputs) = mpsc::channel(INBOX_MAX);
    let (route, status) =
        (watch::Sender::default(), watch::Sender::new(StateStatus { quota, ..Default::default() }));
    let announcement = Announcement {
        zone,
        is_durable: disk.is_durable(),
        storage: StorageState::Healthy,
        group: None,
        raft_id: None,
        standing: Standing::Leaderless { position: None, is_voter: false },
        is_stopping: false,
        wants_group: false,
    };
    let shared = Arc::new(Shared {
        client: Client { me: boot.node.clone(), network, nodes: nodes.clone(), spawn: spawn.clone() },
        storage: Storage::new(disk, spawn.clone(), mirror),
        entropy,
        unix_ms,
        quota,
        time_scale,
        inbox,
        route: route.subscribe(),
        status: status.subscribe(),
        wake: Default::default(),
        wants_group: Default::default(),
        contact: Default::default(),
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
        departure: None,
        started_at: Instant::now(),
        is_settled: false,
        compacted: (0, 0),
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
    /// The deadline of this node's departure, and the request that waits for it.
    departure: Option<(Instant, oneshot::Sender<()>)>,
    started_at: Instant,
    /// Whether the other members have had their chance to report a takeover since this node started.
    is_settled: bool,
    /// The member's appended bytes and applied index when its log was last compacted.
    compacted: (u64, u64),
}

/// An import in flight. The node joins the group if it succeeds.
struct Import {
    group: Group,
    leader: NodeId,
    work: BoxFuture<'static, bool>,
}

impl Driver {
    async fn run(mut self) {
        self.replica.open(false).await;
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
                Some(is_imported) = optional(self.import.as_mut().map(|import| &mut import.work)) => {
                    if let Some(import) = self.import.take().filter(|_| is_imported) {
                        self.join(import.group).await;
                    }
                }
                Some(()) = optional(self.change.as_mut()) => self.change = None,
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
                let _ = reply.send(Response::Announced { is_recorded, bulletin: self.own.clone().into() });
            }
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
            Input::PlanRecovery(reply) => {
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
        self.observe();
        while self.step().await {
            self.observe();
        }
        self.lead();
        self.compact().await;
        self.publish();
        self.announce();
        if self
            .departure
            .as_ref()
            .is_some_and(|(deadline, _)| *deadline <= Instant::now() || self.may_depart())
        {
            let _ = self.departure.take().map(|(_, reply)| reply.send(()));
        }
    }

    fn situation(&self) -> Situation<'_> {
        let me = &self.own.boot.node;
        Situation {
            me,
            nodes: self.peers.live().chain([(me, &self.own.announcement)]).collect(),
            is_complete: self.peers.is_complete() && self.is_settled,
            has_state: self.shared.storage.header().borrow().group.is_some(),
            may_form: self.nodes.borrow().may_form,
            is_election_overdue: Instant::now()
                >= self.peers.changed_at + ELECTION_OVERDUE * self.shared.time_scale,
        }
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
                self.replica.found(None).await;
            }
            Some(Step::Detach) => self.replica.detach().await,
            Some(Step::DiscardDamaged) => {
                tracing::warn!("moving the damaged cluster state aside, to copy it from the leader");
                self.replica.open(true).await;
            }
        }
        self.replica.failure.is_none()
    }

    fn start_import(&self, group: Group, leader: NodeId) -> Import {
        let import = replica::import(self.shared.clone(), group.clone(), leader.clone());
        let work = Box::pin(async move {
            let is_imported = import.await.is_some();
            if !is_imported {
                sleep(IMPORT_RETRY).await;
            }
            is_imported
        });
        Import { group, leader, work }
    }

    async fn join(&mut self, group: Group) {
        tracing::debug!(group = group.id, "joining a group");
        self.replica.join(group).await;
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
        self.replica.found(Some(group).filter(|group| group.is_quorum)).await;
        self.observe();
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

    /// Starts the leader's next change of the members.
    fn lead(&mut self) {
        let in_flight = self.change.take();
        self.change = self.leader().and_then(|leader| in_flight.or_else(|| leader.next_change(&self.shared)));
    }

    /// Shortens a log of few but large entries. openraft limits only their number.
    async fn compact(&mut self) {
        let Some((member, _)) = &self.replica.member else { return };
        let (bytes, index) = self.compacted;
        if member.appended_bytes().abs_diff(bytes) >= LOG_BYTES {
            let applied = self.shared.storage.header().borrow().applied;
            self.compacted = (member.appended_bytes(), applied.map_or(0, |applied| applied.index));
            member.compact(index).await;
        }
    }

    fn announce(&mut self) {
        let number = self.own.number;
        for to in self.peers.start_exchanges(number, Instant::now()) {
            let request = Request::Announce(self.own.clone().into());
            let response = self.shared.client.request(&to.node, &request, EXCHANGE_TIMEOUT);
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
        staying.is_empty()
            || (!is_leader && *are_members_committed && members.voters.iter().all(keeps_majority))
    }

    /// Reads the state of the replica and of Raft into this node's announcement.
    fn observe(&mut self) {
        let member = self.replica.member.as_ref().map(|(member, _)| member.clone());
        self.progress = member.map(|member| member.progress()).unwrap_or_default();
        let has_answered = |name: &String| {
            name == self.own.boot.node.as_str()
                || self.peers.get(name).is_some_and(|peer| peer.announcement().is_some())
        };
        let names = &self.progress.members.names;
        self.is_settled |= (self.replica.identity.is_none() && self.replica.failure.is_none())
            || (!names.is_empty() && names.values().all(has_answered))
            || Instant::now() >= self.started_at + SETTLE_TIMEOUT;
        let group = self.replica.group();
        let announcement = Announcement {
            storage: self.replica.failure.as_ref().map_or(StorageState::Healthy, |failure| failure.state),
            raft_id: self.replica.identity.as_ref().and_then(|identity| identity.raft_id),
            standing: self.standing(group.as_ref()),
            is_stopping: self.own.announcement.is_stopping || self.departure.is_some(),
            wants_group: group.is_none() && self.shared.wants_group.load(Ordering::Relaxed),
            group,
            ..self.own.announcement.clone()
        };
        if announcement != self.own.announcement {
            (self.own.announcement, self.own.number) = (announcement, self.own.number + 1);
            self.peers.changed_at = Instant::now();
        }
    }

    fn standing(&self, group: Option<&Group>) -> Standing {
        let identity = self.replica.identity.as_ref();
        let (Progress { is_leader, quorum_age, last, members, .. }, id) =
            (&self.progress, identity.and_then(|identity| identity.raft_id));
        let votes = |voters: &BTreeSet<_>| id.is_some_and(|id| voters.contains(&id));
        let is_alone = members.voters.iter().all(|voters| voters.len() == 1 && votes(voters));
        let has_quorum =
            is_alone || quorum_age.is_some_and(|age| age < CONTACT_TIMEOUT * self.shared.time_scale);
        if *is_leader && has_quorum && (self.is_settled || !is_alone) {
            Standing::Leading
        } else if group.and_then(|group| self.followed(group.id)).is_some() {
            Standing::Following
        } else {
            let position = (*last).max(identity.and_then(|identity| identity.position));
            Standing::Leaderless { position, is_voter: members.voters.iter().any(votes) }
        }
    }

    /// Returns the node that replicates to this one, if it leads `group` with a quorum by its own account.
    fn followed(&self, group: GroupId) -> Option<NodeId> {
        let (leader, _) = self
            .shared
            .contact()
            .clone()
            .filter(|(_, at)| Instant::now() < *at + CONTACT_TIMEOUT * self.shared.time_scale)?;
        let peer = self.peers.get(leader.as_str()).filter(|peer| peer.absent_since.is_none())?;
        let node = peer.announcement()?;
        (node.standing == Standing::Leading && node.group_id() == Some(group)).then_some(leader)
    }
}

/// Awaits a future, or waits forever if there is none.
async fn optional<F: Future>(future: Option<F>) -> Option<F::Output> {
    match future {
        Some(future) => Some(future.await),
        None => pending().await,
    }
}
