//! A control node's service: shards of proxies, calls between control nodes, and the calls of this node's users.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use phalanx_base::{Boot, Generation, NodeId, Role, Spawn, TraceParent};
use tokio::sync::{broadcast, mpsc, oneshot, watch};

use super::counting::CallerCounts;
use super::endings::Endings;
use super::given_up::GivenUp;
use super::locations::Locations;
use super::peers::relay::{self, LinkNumbers};
use super::shard::{Shard, ShardSettings};
use super::shards::Local;
use super::worker_change::WorkerChange;
use super::worker_info::WorkerInfo;
use super::{INBOX_MAX, mass, now, peers, shard};
use crate::carrier::{Carrier, Stream};
use crate::config::Config;
use crate::control::{LinkEnd, LossCounts};
use crate::ending::TaskEnding;
use crate::ownership::{Directory, Owners};
use crate::registry::EventHandlers;
use crate::session::LinkNumber;
use crate::spans::{Tracer, current_trace};
use crate::wire::{CallId, TaskId};

/// How many changes a slow subscriber may be behind before it is told that it has missed some.
const CHANGES_MAX: usize = 4_096;

/// How long a roster is new: less than the patience of a call, so that a worker which no control node knows is said to be so in
/// the end.
const NEW_ROSTER: Duration = Duration::from_secs(3);

/// What a control node's service runs with.
pub struct ControlConfig {
    /// This node and its boot: the callers' half of every id that it makes.
    pub boot: Boot,
    /// Timing and caps.
    pub config: Config,
    /// How many shards the proxies are spread over; one a core is right.
    pub shards: usize,
    /// What becomes of events.
    pub handlers: EventHandlers,
    /// Who owns whom, to begin with.
    pub owners: Arc<dyn Owners>,
    /// Which control node is said to host which worker; [`NoDirectory`](crate::NoDirectory) if there is no such record.
    pub directory: Arc<dyn Directory>,
    /// How it starts work.
    pub spawn: Arc<dyn Spawn>,
}

pub(super) struct Inner {
    pub(super) boot: Boot,
    pub(super) local: Local,
    pub(super) peers: mpsc::Sender<peers::Input>,
    pub(super) relayed_links: LinkNumbers,
    spawn: Arc<dyn Spawn>,
    owners: watch::Sender<Arc<dyn Owners>>,
    /// When this node learnt of the present roster.
    roster_since: Mutex<Instant>,
    mass_failure: watch::Receiver<bool>,
    changes: broadcast::Sender<WorkerChange>,
    endings: Arc<Endings>,
    sequence: AtomicU64,
    /// A cache and nothing more: no decision rests on it, since the owner checks what it is asked.
    pub(super) locations: Mutex<Locations>,
    pub(super) directory: Arc<dyn Directory>,
    pub(super) given_up: GivenUp,
    /// How often another control node was asked whether it hosts a worker.
    pub(super) locations_asked: AtomicU64,
    pub(super) callers: CallerCounts,
    pub(super) tracer: Option<Arc<dyn Tracer>>,
}

/// A handle to a control node's service: cheap to clone. It stops when the last one is dropped.
#[derive(Clone)]
pub struct ControlService(pub(super) Arc<Inner>);

impl ControlService {
    /// Starts the service.
    #[must_use]
    pub fn start(settings: ControlConfig) -> Self {
        Self::start_traced(settings, None)
    }

    /// Starts the service of a node that records spans, if it has a tracer.
    #[must_use]
    pub fn start_traced(settings: ControlConfig, tracer: Option<Arc<dyn Tracer>>) -> Self {
        let ControlConfig { boot, config, shards, handlers, owners, directory, spawn } = settings;
        let (changes, _) = broadcast::channel(CHANGES_MAX);
        let (peers, inbox) = mpsc::channel(INBOX_MAX);
        let endings = Arc::<Endings>::default();
        let count = shards.max(1);
        let (losses, losses_receiver) = watch::channel(vec![LossCounts::default(); count]);
        let shards: Vec<mpsc::Sender<shard::Input>> = (0..count)
            .map(|number| {
                let (sender, inbox) = mpsc::channel(INBOX_MAX);
                let settings = ShardSettings {
                    config: config.clone(),
                    owners: owners.clone(),
                    handlers: handlers.clone(),
                    spawn: spawn.clone(),
                    changes: changes.clone(),
                    endings: endings.clone(),
                    shards: count,
                    losses: (number, losses.clone()),
                    peers: peers.downgrade(),
                    tracer: tracer.clone(),
                };
                spawn.spawn(Box::pin(Shard::new(settings, inbox, sender.downgrade()).run()));
                sender
            })
            .collect();
        let local = Local { shards: shards.into() };
        spawn.spawn(Box::pin(peers::Peers::new(local.clone(), inbox).run()));
        let (mass_sender, mass_failure) = watch::channel(false);
        spawn.spawn(Box::pin(mass::follow(losses_receiver, changes.downgrade(), mass_sender)));
        let (owners, followed) = watch::channel(owners);
        let relayed_links = LinkNumbers::default();
        spawn.spawn(Box::pin(relay::maintain(followed, peers.downgrade(), relayed_links.clone())));
        Self(Arc::new(Inner {
            boot,
            local,
            peers,
            relayed_links,
            spawn,
            owners,
            roster_since: Mutex::new(now()),
            mass_failure,
            changes,
            endings,
            sequence: AtomicU64::new(1),
            locations: Mutex::default(),
            directory,
            given_up: GivenUp::default(),
            locations_asked: AtomicU64::new(0),
            callers: CallerCounts::default(),
            tracer,
        }))
    }

    /// A link is up: to a worker, to another control node, or to this node's own worker.
    pub async fn link_up(&self, carrier: Arc<dyn Carrier>) {
        if carrier.role() == Role::Control && carrier.peer().node != self.0.boot.node {
            let _ = self.0.peers.send(peers::Input::Link(carrier.clone())).await;
        }
        // A service that has stopped wants to know nothing.
        let shard = self.0.local.shard(&carrier.peer().node);
        let _ = shard.send(shard::Input::Link(carrier)).await;
    }

    /// A link is lost. `left`: the peer has closed it because it stops, so that no node has to look for it.
    pub async fn link_lost(&self, peer: &NodeId, link: LinkNumber, left: bool) {
        self.link_ended(peer, link, if left { LinkEnd::Left } else { LinkEnd::Lost }).await;
    }

    /// A link has ended, and this much is known of its peer. Callers that wait for an answer hear at once that none will come
    /// when the peer's process has ended.
    pub async fn link_ended(&self, peer: &NodeId, link: LinkNumber, end: LinkEnd) {
        let _ = self.0.peers.send(peers::Input::LinkLost(link)).await;
        let _ = self.0.local.shard(peer).send(shard::Input::LinkEnded(link, end)).await;
    }

    /// Waits until nothing is hosted here that has another owner, and no call is under way: then this node may go. For a
    /// node whose [`Owners`] say that it leaves. Cancellation safe.
    pub async fn handed_over(&self) {
        let asked = self.0.local.shards().map(|shard| async move {
            let (reply, answer) = oneshot::channel();
            // A shard that has stopped has nothing left.
            if shard.send(shard::Input::WhenEmptyHanded(reply)).await.is_ok() {
                let _ = answer.await;
            }
        });
        join_all(asked).await;
    }

    /// Gives up at once every worker that has another owner: this node must go. What handlers have in hand comes again
    /// at the next owner, and callers ask again there.
    pub async fn release_all(&self) {
        for shard in self.0.local.shards() {
            let _ = shard.send(shard::Input::ReleaseAll).await;
        }
    }

    /// Placement or membership has changed.
    pub async fn set_owners(&self, owners: Arc<dyn Owners>) {
        let before = self.0.owners.send_replace(owners.clone());
        if before.roster() != owners.roster() {
            *self.0.roster_since.lock().unwrap_or_else(PoisonError::into_inner) = now();
        }
        for shard in self.0.local.shards.iter() {
            let _ = shard.send(shard::Input::Owners(owners.clone())).await;
        }
    }

    /// The workers that this node knows: those whose proxies it hosts, and those it has lately met.
    pub async fn workers(&self) -> Vec<WorkerInfo> {
        let asked = self.0.local.shards.iter().map(|shard| async move {
            let (reply, answer) = oneshot::channel();
            shard.send(shard::Input::Workers(reply)).await.ok()?;
            answer.await.ok()
        });
        let mut workers: Vec<WorkerInfo> = join_all(asked)
            .await
            .into_iter()
            .flatten()
            .flatten()
            .map(|(worker, status, hosted)| WorkerInfo { worker, status, hosted })
            .collect();
        workers.sort_by(|a, b| a.worker.cmp(&b.worker));
        workers
    }

    /// Drops what this node keeps for a worker that is lost and will not come back. Callers at this node learn at once that no
    /// control node hosts it, also those that wait for it. It does not count as missing any more. Other control nodes keep what
    /// they know.
    pub async fn forget(&self, worker: &NodeId) -> crate::Forgotten {
        let (reply, answer) = oneshot::channel();
        // A service that has stopped knows no worker.
        let _ = self.0.local.shard(worker).send(shard::Input::Forget(worker.clone(), reply)).await;
        let forgotten = answer.await.unwrap_or(crate::Forgotten::Unknown);
        if forgotten != crate::Forgotten::Connected {
            self.cache_location(worker, None);
            self.0.given_up.note(now(), worker);
        }
        forgotten
    }

    /// How many questions this node has put to other control nodes since its start, whether they host a worker: one for each
    /// worker that it has not called lately, as long as placement or the [`Directory`] is right.
    #[must_use]
    pub fn locations_asked(&self) -> u64 {
        self.0.locations_asked.load(Ordering::Relaxed)
    }

    /// What changes about the workers whose proxies this node hosts, from now on. A reader that is too slow is told how
    /// many changes were missed.
    #[must_use]
    pub fn subscribe(&self) -> broadcast::Receiver<WorkerChange> {
        self.0.changes.subscribe()
    }

    /// Whether work of workers that are lost may be started elsewhere now. A caller that replaces anything must ask right before
    /// each replacement, and ask again later where the answer is no: not while most workers are lost at one time
    /// ([`WorkerChange::MassFailure`]), since those are likely to run on out of sight; not while this node sees
    /// at most half of the control nodes, since the others may replace the same; and not while it leaves, since its
    /// workers are the next owner's.
    #[must_use]
    pub fn may_replace(&self) -> bool {
        let (owners, has_mass_failure) = (self.owners(), *self.0.mass_failure.borrow());
        !has_mass_failure && owners.may_give() && !owners.is_leaving()
    }

    /// How a task has ended, for people, after [`WorkerChange::TaskEnded`] has told that it has: as its worker has said to this
    /// node, which remembers the last 16,384. `None` also of a worker of a version before 0.1.2.
    #[must_use]
    pub fn task_ending(&self, worker: &NodeId, task: &TaskId) -> Option<TaskEnding> {
        self.0.endings.find(worker, task)
    }

    /// The trace that the code which asks is in, as a call from there would find it. For what makes its calls beside its caller:
    /// [`WorkerHandle::in_trace`](crate::WorkerHandle::in_trace) lets them go on in it.
    #[must_use]
    pub fn trace_here(&self) -> Option<TraceParent> {
        self.0.tracer.as_ref().and_then(|tracer| tracer.current()).or_else(current_trace)
    }

    pub(super) async fn peer_stream(&self, link: LinkNumber, stream: Stream) {
        let _ = self.0.peers.send(peers::Input::Stream(link, stream)).await;
    }

    pub(super) fn spawn(&self) -> &dyn Spawn {
        self.0.spawn.as_ref()
    }

    pub(super) fn owners(&self) -> Arc<dyn Owners> {
        self.0.owners.borrow().clone()
    }

    /// Whether this node has lately learnt of control nodes that it did not know, or is new itself: then a worker that
    /// no control node is known to host may be hosted by one that it has not met.
    pub(super) fn knows_little(&self) -> bool {
        let since = *self.0.roster_since.lock().unwrap_or_else(PoisonError::into_inner);
        now().saturating_duration_since(since) < NEW_ROSTER
    }

    /// A new id, never used before in this boot.
    pub(super) fn new_id(&self) -> CallId {
        CallId { caller: self.0.boot.clone(), sequence: self.0.sequence.fetch_add(1, Ordering::Relaxed) }
    }

    pub(super) fn cached_location(&self, worker: &NodeId) -> Option<(NodeId, Generation)> {
        self.0.locations.lock().unwrap_or_else(PoisonError::into_inner).find(worker)
    }

    pub(super) fn cache_location(&self, worker: &NodeId, location: Option<(NodeId, Generation)>) {
        self.0.locations.lock().unwrap_or_else(PoisonError::into_inner).keep(worker, location);
    }
}
