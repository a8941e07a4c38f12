//! The control node's service, which runs the proxy shards, calls between control nodes, and the
//! application's calls on this node.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use phalanx_base::sorted::SharedSort;
use phalanx_base::{Boot, Generation, NodeId, Role, Spawn, TraceParent};
use tokio::sync::{broadcast, mpsc, oneshot, watch};

use super::activity::Activity;
use super::counters::CallerCounts;
use super::event_dispatch::Surroundings;
use super::exit_statuses::ExitStatuses;
use super::forgotten_workers::ForgottenWorkers;
use super::lookup::Locations;
use super::peers::relay::{self, LinkNumbers};
use super::shard::{Shard, ShardSettings};
use super::shards::LocalShards;
use super::worker_change::WorkerChange;
use super::worker_info::WorkerInfo;
use super::{INBOX_MAX, mass, now, peers, shard};
use crate::carrier::{Carrier, Stream};
use crate::config::Config;
use crate::control::{DriverRequest, LinkEnd, LossCounts};
use crate::counts::ControlCounts;
use crate::exit_status::TaskEnding;
use crate::observer::{NoObserver, Observer};
use crate::ownership::{Directory, Owners};
use crate::registry::EventHandlers;
use crate::session::LinkNumber;
use crate::spans::{Tracer, current_trace};
use crate::wire::{CallId, Instance, TaskId};

/// The number of changes that a subscriber may lag behind before it misses some and is notified of that.
const CHANGES_MAX: usize = 4_096;

/// How long after a change the roster of control nodes still counts as recently changed. This is shorter than
/// a call's default retry timeout, so that a call to an unknown worker eventually fails as not found.
const ROSTER_SETTLE_TIME: Duration = Duration::from_secs(3);

/// The settings and dependencies of a [`ControlService`].
pub struct ControlConfig {
    /// This node's name and generation, which identify the caller in every call ID that it creates.
    pub boot: Boot,
    /// Session timing and limits.
    pub config: Config,
    /// The number of shards to spread the proxies over. Use one per CPU core.
    pub shards: usize,
    /// The handlers for task events.
    pub handlers: EventHandlers,
    /// The initial assignment of workers to control nodes.
    pub owners: Arc<dyn Owners>,
    /// The record of which control node hosts each worker, or [`NoDirectory`](crate::NoDirectory) if there is
    /// none.
    pub directory: Arc<dyn Directory>,
    /// The spawner for the service's background work.
    pub spawn: Arc<dyn Spawn>,
}

phalanx_base::opaque_debug!(ControlConfig);

pub(super) struct Inner {
    pub(super) boot: Boot,
    pub(super) local: LocalShards,
    pub(super) peers: mpsc::Sender<peers::Input>,
    pub(super) relayed_links: LinkNumbers,
    spawn: Arc<dyn Spawn>,
    pub(super) owners: watch::Sender<Arc<dyn Owners>>,
    /// When this node learned of the current roster.
    roster_since: Mutex<Instant>,
    mass_failure: watch::Receiver<bool>,
    changes: broadcast::Sender<WorkerChange>,
    exit_statuses: Arc<ExitStatuses>,
    sequence: AtomicU64,
    /// A cache of worker locations. Stale entries are harmless, because the owner validates every call.
    pub(super) locations: Mutex<Locations>,
    pub(super) directory: Arc<dyn Directory>,
    pub(super) forgotten: ForgottenWorkers,
    /// The number of times that another control node was asked whether it hosts a worker.
    pub(super) location_lookups: AtomicU64,
    pub(super) callers: CallerCounts,
    pub(super) activity: Arc<Activity>,
    pub(super) surroundings: Arc<Surroundings>,
    pub(super) observer: Arc<dyn Observer>,
    pub(super) tracer: Option<Arc<dyn Tracer>>,
}

/// A cheaply cloneable handle to a control node's service. The service stops when the last handle is dropped.
#[derive(Clone)]
pub struct ControlService(pub(super) Arc<Inner>);

phalanx_base::opaque_debug!(ControlService);

impl ControlService {
    /// Starts the service.
    #[must_use]
    pub fn start(settings: ControlConfig) -> Self {
        Self::start_traced(settings, None)
    }

    /// Starts the service, recording spans with `tracer` if one is given.
    #[must_use]
    pub fn start_traced(settings: ControlConfig, tracer: Option<Arc<dyn Tracer>>) -> Self {
        let ControlConfig { boot, config, shards, handlers, owners, directory, spawn } = settings;
        let (changes, _) = broadcast::channel(CHANGES_MAX);
        let (peers, inbox) = mpsc::channel(INBOX_MAX);
        let exit_statuses = Arc::<ExitStatuses>::default();
        let count = shards.max(1);
        let call_worker = Arc::<OnceLock<shard::CallWorker>>::default();
        let surroundings =
            Arc::new(Surroundings { state_types: handlers.state_types(), ..Surroundings::default() });
        let (losses, losses_receiver) = watch::channel(vec![LossCounts::default(); count]);
        let shards: Vec<mpsc::Sender<shard::Input>> = (0..count)
            .map(|number| {
                let (sender, inbox) = mpsc::channel(INBOX_MAX);
                let settings = ShardSettings {
                    boot: boot.clone(),
                    history: directory.clone().history(),
                    config: config.clone(),
                    owners: owners.clone(),
                    handlers: handlers.clone(),
                    spawn: spawn.clone(),
                    changes: changes.clone(),
                    exit_statuses: exit_statuses.clone(),
                    shards: count,
                    losses: (number, losses.clone()),
                    peers: peers.downgrade(),
                    tracer: tracer.clone(),
                    call_worker: call_worker.clone(),
                    surroundings: surroundings.clone(),
                };
                spawn.spawn(Box::pin(Shard::new(settings, inbox, sender.downgrade()).run()));
                sender
            })
            .collect();
        let local =
            LocalShards { shards: shards.into(), generation: boot.generation, releases: Arc::default() };
        spawn.spawn(Box::pin(peers::Peers::new(local.clone(), inbox).run()));
        let (mass_sender, mass_failure) = watch::channel(false);
        spawn.spawn(Box::pin(mass::follow(losses_receiver, changes.downgrade(), mass_sender)));
        let (owners, owners_receiver) = watch::channel(owners);
        let relayed_links = LinkNumbers::default();
        spawn.spawn(Box::pin(relay::maintain(owners_receiver, peers.downgrade(), relayed_links.clone())));
        let inner = Arc::new(Inner {
            boot,
            local,
            peers,
            relayed_links,
            spawn,
            owners,
            roster_since: Mutex::new(now()),
            mass_failure,
            changes,
            exit_statuses,
            sequence: AtomicU64::new(1),
            locations: Mutex::default(),
            directory,
            forgotten: ForgottenWorkers::default(),
            location_lookups: AtomicU64::new(0),
            callers: CallerCounts::default(),
            activity: Arc::default(),
            surroundings,
            observer: handlers.observer.unwrap_or_else(|| Arc::new(NoObserver)),
            tracer,
        });
        let service = Arc::downgrade(&inner);
        inner.surroundings.service.get_or_init(|| service.clone());
        inner.spawn.spawn(Box::pin(mass::find_rehosted(service.clone(), inner.mass_failure.clone())));

        call_worker.get_or_init(|| {
            Box::new(move |request| match (request, service.upgrade().map(Self)) {
                (DriverRequest::ListSurvivors(worker, boot), Some(service)) => {
                    service.list_survivors(worker, boot)
                }
                (DriverRequest::StopLost(worker, boot, task), Some(service)) => {
                    service.stop_lost(worker, boot, task)
                }
                // The shard cancels handlers itself, and a stopped service makes no calls.
                (DriverRequest::CancelHandlers(..), _) | (_, None) => {}
            })
        });
        Self(inner)
    }

    /// Registers a new link to a worker, to another control node, or to this node's own worker.
    pub async fn link_up(&self, carrier: Arc<dyn Carrier>) {
        if carrier.role() == Role::Control && carrier.peer().node != self.0.boot.node {
            let _ = self.0.peers.send(peers::Input::Link(carrier.clone())).await;
        }
        // Ignore the error: a stopped service has no use for the link.
        let shard = self.0.local.shard(&carrier.peer().node);
        let _ = shard.send(shard::Input::Link(carrier)).await;
    }

    /// Reports a lost link. `left` means that the peer closed it because it is stopping, so no node needs to
    /// look for it.
    pub async fn link_lost(&self, peer: &NodeId, link: LinkNumber, left: bool) {
        self.link_ended(peer, link, if left { LinkEnd::Left } else { LinkEnd::Lost }).await;
    }

    /// Reports that a link has ended, with the reason as far as it is known. If the peer's process has
    /// exited, waiting callers fail immediately.
    pub async fn link_ended(&self, peer: &NodeId, link: LinkNumber, end: LinkEnd) {
        let _ = self.0.peers.send(peers::Input::LinkLost(link)).await;
        let _ = self.0.local.shard(peer).send(shard::Input::LinkEnded(link, end)).await;
    }

    /// Waits until this node has no calls in flight and hosts no worker that belongs to another owner, so
    /// that it can leave. Use this once its [`Owners`] report that it is leaving. Cancellation safe.
    pub async fn handed_over(&self) {
        let requests = self.0.local.shards().map(|shard| async move {
            let (reply, response) = oneshot::channel();
            // A stopped shard has nothing left to hand over.
            if shard.send(shard::Input::WhenDrained(reply)).await.is_ok() {
                let _ = response.await;
            }
        });
        join_all(requests).await;
    }

    /// Immediately releases every worker that has another owner, because this node must leave. Events that
    /// handlers are still processing are redelivered to the next owner, and callers retry there.
    pub async fn release_all(&self) {
        for shard in self.0.local.shards() {
            let _ = shard.send(shard::Input::ReleaseAll).await;
        }
    }

    /// Applies a change of placement or membership.
    pub async fn set_owners(&self, owners: Arc<dyn Owners>) {
        let before = self.0.owners.send_replace(owners.clone());
        if before.roster() != owners.roster() {
            *self.0.roster_since.lock().unwrap_or_else(PoisonError::into_inner) = now();
        }
        for shard in self.0.local.shards.iter() {
            let _ = shard.send(shard::Input::Owners(owners.clone())).await;
        }
    }

    /// Returns the workers that this node hosts or was recently connected to, sorted by name.
    pub async fn workers(&self) -> Vec<WorkerInfo> {
        let requests = self.0.local.shards.iter().map(|shard| async move {
            let (reply, response) = oneshot::channel();
            shard.send(shard::Input::Workers(reply)).await.ok()?;
            response.await.ok()
        });
        let mut workers: Vec<WorkerInfo> = join_all(requests)
            .await
            .into_iter()
            .flatten()
            .flatten()
            .map(|(worker, status, hosted)| WorkerInfo { worker, status, hosted })
            .collect();
        workers.shared_sort_by(|a, b| a.worker.cmp(&b.worker));
        workers
    }

    /// Returns the tasks of these jobs that run on the workers that this node hosts. Calls no worker.
    #[doc(hidden)]
    pub async fn hosted_tasks_of(&self, jobs: BTreeSet<String>) -> Vec<(NodeId, TaskId, Instance)> {
        let jobs = &Arc::new(jobs);
        let requests = self.0.local.shards().map(|shard| async move {
            let (reply, response) = oneshot::channel();
            shard.send(shard::Input::TasksOf(jobs.clone(), reply)).await.ok()?;
            response.await.ok()
        });
        join_all(requests).await.into_iter().flatten().flatten().collect()
    }

    /// Drops this node's state for a lost worker that will not return. Calls on this node, including those
    /// waiting for the worker, fail immediately, its tasks end as lost, and the worker no longer counts as missing.
    /// Other control nodes are not affected.
    pub async fn forget(&self, worker: &NodeId) -> crate::Forgotten {
        let (reply, response) = oneshot::channel();
        // A stopped service reports the worker as unknown.
        let _ = self.0.local.shard(worker).send(shard::Input::Forget(worker.clone(), reply)).await;
        let forgotten = response.await.unwrap_or(crate::Forgotten::Unknown);
        if forgotten != crate::Forgotten::Connected {
            self.cache_location(worker, None);
            self.0.forgotten.insert(now(), worker);
        }
        forgotten
    }

    /// Drops the proxy of a lost worker early, which frees its name for a lower generation. The worker may still return.
    #[doc(hidden)]
    pub async fn evict(&self, worker: &NodeId) {
        // A stopped service has no proxies.
        let _ = self.0.local.shard(worker).send(shard::Input::Evict(worker.clone())).await;
        self.cache_location(worker, None);
    }

    /// Returns this node's counters since it started, and its current gauges. Cancellation safe.
    pub async fn counts(&self) -> ControlCounts {
        let requests = self.0.local.shards().map(|shard| async move {
            let (reply, response) = oneshot::channel();
            shard.send(shard::Input::Counts(reply)).await.ok()?;
            response.await.ok()
        });
        let mut counts = ControlCounts::default();
        for shard in join_all(requests).await.into_iter().flatten() {
            counts.add(shard);
        }
        counts.lookups = self.locations_asked();
        self.0.callers.report(&mut counts);
        counts
    }

    /// Returns how many times this node has asked another control node whether that node hosts a given
    /// worker. A call needs one such lookup if placement or the [`Directory`] names the right host. It needs
    /// none if the same worker was called recently.
    #[must_use]
    pub fn locations_asked(&self) -> u64 {
        self.0.location_lookups.load(Ordering::Relaxed)
    }

    /// Subscribes to changes of the workers that this node hosts. A subscriber that lags is notified of how
    /// many changes it missed.
    #[must_use]
    pub fn subscribe(&self) -> broadcast::Receiver<WorkerChange> {
        self.0.changes.subscribe()
    }

    /// Returns whether the tasks of lost workers may be replaced elsewhere now. Check this immediately before
    /// each replacement, and check again later if it returns `false`. Replacement is not allowed:
    ///
    /// - during a [`WorkerChange::MassFailure`], because the lost workers are probably still running;
    /// - while this node sees at most half of the control nodes, because the others may replace the same
    ///   tasks;
    /// - while this node is leaving, because its workers belong to the next owner.
    #[must_use]
    pub fn may_replace(&self) -> bool {
        let owners = self.owners();
        let has_mass_failure = *self.0.mass_failure.borrow();
        !has_mass_failure && owners.may_give() && !owners.is_leaving()
    }

    /// Returns a task's human-readable exit status after [`WorkerChange::TaskEnded`] has reported its end.
    /// The node keeps about the last 16,384. Returns `None` if the status was evicted or the worker is older
    /// than version 0.1.12.
    #[must_use]
    pub fn task_ending(&self, worker: &NodeId, task: &TaskId) -> Option<TaskEnding> {
        self.0.exit_statuses.find(worker, task)
    }

    /// Returns the caller's current trace, which a call made from here would join. Pass it to
    /// [`WorkerHandle::in_trace`](crate::WorkerHandle::in_trace) to continue the trace in calls made from
    /// another async task.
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

    /// Returns whether this node has just started or its roster has just changed. In that case, a worker with
    /// no known host might be hosted by a control node that this node has not contacted yet.
    pub(super) fn has_new_roster(&self) -> bool {
        let since = *self.0.roster_since.lock().unwrap_or_else(PoisonError::into_inner);
        now().saturating_duration_since(since) < ROSTER_SETTLE_TIME
    }

    /// Returns a call ID that is unique within this node's process.
    pub(super) fn new_id(&self) -> CallId {
        CallId { caller: self.0.boot.clone(), sequence: self.0.sequence.fetch_add(1, Ordering::Relaxed) }
    }

    pub(super) fn cached_location(&self, worker: &NodeId) -> Option<(NodeId, Generation)> {
        self.0.locations.lock().unwrap_or_else(PoisonError::into_inner).find(worker)
    }

    pub(super) fn cache_location(&self, worker: &NodeId, location: Option<(NodeId, Generation)>) {
        self.0.locations.lock().unwrap_or_else(PoisonError::into_inner).set(worker, location);
    }
}
