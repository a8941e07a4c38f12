//! A shard of proxies, which routes links, frames and calls to them and manages their timers.

mod moves;
mod timers;

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use phalanx_base::sorted::SortedMap;
use phalanx_base::{Boot, Fence, Generation, Lane, NodeId, NodeStatus, Role, TraceParent, planted};

use self::moves::Moves;
use self::timers::Timers;
use super::boots::{BatchResult, Boots};
use super::change_log::ChangeLog;
use super::drain::{Blocked, BlockedList, DrainProgress, Draining};
use super::event_logs::BootLogs;
use super::mass::{Losses, Presence};
use super::{
    BatchDetails, ControlEvent, DriverRequest, Effects, Handle, HandledClasses, LinkEnd, LossCounts,
    MissedWorker, Proxy, ProxyCall, WorkerLink,
};
use crate::config::Config;
use crate::counts::ControlCounts;
use crate::exit_status::TaskEnding;
use crate::extensions::Extensions;
use crate::outcome::{Outcome, Reason};
use crate::ownership::{Owners, WorkerHistory};
use crate::session::LinkNumber;
use crate::transmit::Transmit;
use crate::wire::{
    CallId, ClassId, Declined, Frame, HostedWorker, Hosting, Instance, Kind, Offer, TaskId, TracedFrame,
    Wanted,
};

/// The maximum number of proxies in one shard, so that 16 shards hold a million workers.
const PROXIES_MAX: usize = 65_536;

/// The result of a request to forget a worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Forgotten {
    /// The cluster did not know the worker that it was asked to forget.
    Unknown,
    /// The worker's state was dropped.
    Dropped,
    /// The worker is connected, so nothing was changed.
    Connected,
}

/// The I/O-free state machine of one shard of worker proxies.
///
/// Feed it frames, calls and the current time, and poll it for frames and events. This example connects it
/// directly to a worker's core:
///
/// ```rust
/// use std::{sync::Arc, time::{Duration, Instant}};
/// use phalanx_base::{Boot, Generation, Labels, NodeId, Role, RosterVersion};
/// use phalanx_jobs::wire::{CallId, ClassId, Verb};
/// use phalanx_jobs::{
///     Acting, Config, ControlEvent, LinkNumber, Outcome, Owners, ProxyCall, ShardCore, WorkerCore, WorkerEvent,
///     WorkerIdentity, WorkerLink,
/// };
///
/// /// A cluster with a single control node, which owns every worker.
/// struct Alone(NodeId);
/// impl Owners for Alone {
///     fn acting(&self, _: &NodeId) -> Option<Acting> {
///         Some(Acting { node: self.0.clone(), addresses: Default::default(), standbys: vec![] })
///     }
///     fn is_me(&self, control: &NodeId) -> bool { *control == self.0 }
///     fn is_down(&self, _: &NodeId) -> bool { false }
///     fn controls(&self) -> Vec<NodeId> { vec![self.0.clone()] }
///     fn roster(&self) -> RosterVersion { RosterVersion(1) }
/// }
///
/// let now = Instant::now();
/// let boot = |name: &str| Boot { node: NodeId::new(name).expect("a name"), generation: Generation::from_u64(1) };
/// let class = ClassId { name: "count".into(), version: 1 };
/// let identity = WorkerIdentity {
///     boot: boot("w"), role: Role::Worker, labels: Labels::default(), classes: vec![class.clone()],
/// };
/// let mut worker = WorkerCore::new(identity, Config::default());
/// let mut control = ShardCore::new(Config::default(), Arc::new(Alone(boot("a").node)), 1);
///
/// // A link comes up, and the control node claims the worker.
/// let link = LinkNumber(1);
/// worker.handle_session(now, link, boot("a"));
/// control.handle_link(now, WorkerLink { link, boot: boot("w"), role: Role::Worker });
///
/// let id = CallId { caller: boot("a"), sequence: 1 };
/// let mut call = Some(ProxyCall {
///     id: id.clone(),
///     generation: Generation::from_u64(1),
///     deadline: now + Duration::from_secs(5),
///     verb: Verb::Request { class, body: vec![21].into() },
/// });
/// let mut answer = None;
/// while answer.is_none() {
///     if let Some(sent) = control.poll_transmit() {
///         worker.handle_frame(now, link, sent.lane, &sent.frame)?;
///     } else if let Some(sent) = worker.poll_transmit() {
///         control.handle_frame(now, link, sent.lane, &sent.frame);
///     } else if let Some(WorkerEvent::RunRequest { call, body, .. }) = worker.poll_event() {
///         worker.handle_answer(&call, Outcome::Done(vec![body[0] * 2].into()));
///     } else if let Some(ControlEvent::Reply(of, outcome)) = control.poll_event() {
///         answer = Some((of, outcome));
///     } else if control.serving(&boot("w").node).is_some()
///         && let Some(call) = call.take()
///     {
///         control.handle_call(now, &boot("w").node, call);
///     }
/// }
/// assert_eq!(answer, Some((id, Outcome::Done(vec![42].into()))));
/// # Ok::<(), phalanx_jobs::Violation>(())
/// ```
pub struct ShardCore {
    config: Config,
    owners: Arc<dyn Owners>,
    proxies: SortedMap<NodeId, Proxy>,
    /// The event logs of dropped proxies, for as long as handlers expect something from them.
    orphaned: SortedMap<NodeId, Boots>,
    links: SortedMap<LinkNumber, NodeId>,
    timers: Timers,
    moves: Moves,
    /// The progress of the drain, if this node is leaving.
    draining: Option<Draining>,
    losses: Losses,
    handled: HandledClasses,
    effects: Effects,
}

phalanx_base::opaque_debug!(ShardCore);

impl ShardCore {
    /// Creates an empty shard. `shards` is the number of shards that share the node's rate limit on moves.
    #[must_use]
    pub fn new(config: Config, owners: Arc<dyn Owners>, shards: usize) -> Self {
        Self {
            moves: Moves::new(config.settle, shards),
            config,
            owners,
            proxies: SortedMap::new(),
            orphaned: SortedMap::new(),
            links: SortedMap::new(),
            timers: Timers::default(),
            draining: None,
            losses: Losses::default(),
            handled: HandledClasses::default(),
            effects: Effects::default(),
        }
    }

    /// Declares the job classes for which this node has event handlers. The node does not store handler
    /// states for tasks of other classes. Call this before the first worker connects.
    pub fn set_handled_classes(&mut self, classes: impl IntoIterator<Item = ClassId>) {
        self.handled.classes = Some(Arc::new(classes.into_iter().collect()));
    }

    /// Makes the tasks of absent workers end at their handlers, after the time that `lost_after` has for their class.
    /// Call this before the first worker connects.
    pub(crate) fn end_lost_tasks(
        &mut self,
        lost_after: SortedMap<ClassId, Duration>,
        history: Option<Arc<dyn WorkerHistory>>,
    ) {
        self.handled.lost_after = Arc::new(lost_after);
        self.effects.history = history;
    }

    /// Applies a change of placement or membership to every proxy.
    pub fn handle_owners(&mut self, now: Instant, owners: Arc<dyn Owners>) {
        let down = |owners: &dyn Owners| -> Vec<NodeId> {
            owners.controls().into_iter().filter(|control| owners.is_down(control)).collect()
        };
        let seen = |owners: &dyn Owners| (owners.roster(), down(owners), owners.is_leaving());
        if seen(owners.as_ref()) != seen(self.owners.as_ref()) {
            self.moves.handle_change(now, owners.is_leaving());
        }

        self.owners = owners;
        if !self.owners.is_leaving() {
            self.draining = None;
        } else if self.draining.is_none() {
            let hosted = self.proxies.iter().filter(|(_, proxy)| proxy.serving().is_some());
            self.draining = Some(Draining::new(now, hosted.map(|(worker, _)| worker.clone()).collect()));
        }

        for proxy in self.proxies.values_mut() {
            proxy.apply_placement(now, self.owners.as_ref(), &mut self.effects);
        }
        let workers: Vec<NodeId> = self.proxies.keys().cloned().collect();
        for worker in workers {
            self.refresh(&worker);
        }
        self.start_handovers(now);
    }

    /// Handles a new link to a worker.
    pub fn handle_link(&mut self, now: Instant, link: WorkerLink) {
        let worker = link.boot.node.clone();
        if link.role == Role::Control {
            self.forget_impostor(now, &worker);
        } else if self.proxies.len() >= PROXIES_MAX && !self.proxies.contains_key(&worker) {
            let event =
                ControlEvent::CloseLink(link.link, "this control node hosts as many workers as it can");
            return self.effects.event(event);
        } else if self.proxies.get(&worker).is_some_and(Proxy::is_control_node) {
            // Reject a worker that uses a control node's name. The real control node may have lost its link
            // only briefly, so its tasks must not be treated as lost.
            return self.effects.event(ControlEvent::CloseLink(link.link, "a control node has this name"));
        }

        self.links.insert(link.link, worker.clone());
        let proxy = self.proxies.entry(worker.clone()).or_insert_with(|| {
            let orphaned = self.orphaned.remove(&worker);
            let mut boots = orphaned.unwrap_or_else(|| Boots::new(worker.clone(), self.handled.clone()));
            // Only a proxy keeps earlier generations out.
            if boots.generation() > Some(link.boot.generation) {
                boots.restart_below(now, link.boot.generation, &mut self.effects);
            }
            Proxy::new(worker.clone(), boots)
        });

        proxy.handle_link(now, link, &self.config, self.owners.as_ref(), &mut self.effects);
        self.refresh(&worker);
    }

    /// Drops the proxy of any worker that has taken the name of the control node `control`. A worker's
    /// credential is less trusted than a control node's, so that worker's reports must not affect the real
    /// control node.
    fn forget_impostor(&mut self, now: Instant, control: &NodeId) {
        if let Some(proxy) = self.proxies.get(control).filter(|proxy| !proxy.is_control_node()) {
            if let Some(link) = proxy.link_id() {
                self.handle_link_lost(now, link, false);
            }
            self.drop_proxy(control);
            self.orphaned.remove(control);
        }
    }

    /// Handles a lost link. `left` means that the worker announced that it is stopping, so no node needs to
    /// look for it.
    pub fn handle_link_lost(&mut self, now: Instant, link: LinkNumber, left: bool) {
        self.handle_link_ended(now, link, if left { LinkEnd::Left } else { LinkEnd::Lost });
    }

    /// Handles the end of a link. `end` is the reason, as far as it is known.
    pub fn handle_link_ended(&mut self, now: Instant, link: LinkNumber, end: LinkEnd) {
        self.effects.transmits.retain(|transmit| transmit.link != link);
        let Some(worker) = self.links.remove(&link) else { return };
        if let Some(proxy) = self.proxies.get_mut(&worker) {
            proxy.handle_link_ended(now, link, end, &mut self.effects);
            if proxy.is_disposable() {
                return self.drop_proxy(&worker);
            }
        }
        self.refresh(&worker);
    }

    /// Handles a frame received on a link. Closes the link if the peer violates the protocol.
    pub fn handle_frame(&mut self, now: Instant, link: LinkNumber, lane: Lane, frame: &Frame) {
        if frame.kind == Kind::TracedEvent as u8 {
            return self.handle_traced_frame(now, link, lane, frame);
        }

        let Some(worker) = self.links.get(&link).cloned() else { return };
        let Some(proxy) = self.proxies.get_mut(&worker) else { return };
        let current = proxy.link_id() == Some(link);
        let status = proxy.status();
        let done = if current {
            proxy.handle_frame(now, lane, frame, self.owners.as_ref(), &mut self.effects)
        } else {
            Ok(())
        };
        let is_routine = is_routine(frame.kind) && proxy.status() == status;

        if let Err(violation) = done {
            tracing::warn!(%worker, %violation, "closing the link to a worker that breaks the protocol");
            self.effects.event(ControlEvent::CloseLink(link, "the worker broke the protocol"));
            self.handle_link_lost(now, link, false);
        } else if is_routine && self.draining.is_none() {
            // A routine frame never moves the proxy's timer earlier.
            return;
        }
        self.refresh(&worker);
    }

    /// Drops a lost worker's state immediately, because it has been declared dead. Its tasks end as lost. A
    /// connected worker is left alone.
    pub fn handle_forget(&mut self, worker: &NodeId) -> Forgotten {
        let forgotten = self.handle_evict(worker);
        let Some(boots) = self.orphaned.get_mut(worker) else { return forgotten };

        boots.expire();
        self.refresh(worker);
        Forgotten::Dropped
    }

    /// Drops a lost worker's proxy, as its expiry would. The worker's tasks may continue if it returns.
    pub(crate) fn handle_evict(&mut self, worker: &NodeId) -> Forgotten {
        let Some(proxy) = self.proxies.get(worker) else { return Forgotten::Unknown };
        if !proxy.is_lost() {
            return Forgotten::Connected;
        }
        self.drop_proxy(worker);
        Forgotten::Dropped
    }

    /// Lets the event handlers finish, because this node shuts down. Returns the number of tasks to wait for.
    /// With `expects_stops`, every worker counts as stopping.
    pub(crate) fn finish_handlers(&mut self, now: Instant, expects_stops: bool) -> usize {
        let has_majority = self.owners.may_give();
        let mut backlog = 0;
        for proxy in self.proxies.values_mut() {
            backlog += proxy.wind_down(now, expects_stops, &mut self.effects);
            backlog += proxy.boots.finish_absence(now, has_majority, &mut self.effects);
        }
        for boots in self.orphaned.values_mut() {
            backlog += boots.finish_absence(now, has_majority, &mut self.effects);
        }
        backlog
    }

    fn boots(&self, worker: &NodeId) -> Option<&Boots> {
        self.proxies.get(worker).map(|proxy| &proxy.boots).or_else(|| self.orphaned.get(worker))
    }

    /// Returns the generation of the process whose events this shard follows.
    pub(crate) fn generation(&self, worker: &NodeId) -> Option<Generation> {
        self.boots(worker)?.generation()
    }

    /// Handles a report that another control node hosts `worker`.
    #[cfg_attr(not(feature = "tokio"), allow(dead_code, reason = "only the driver queries other nodes"))]
    pub(crate) fn handle_rehosted(&mut self, worker: &NodeId, generation: Generation, fence: Fence) {
        if let Some(proxy) = self.proxies.get_mut(worker) {
            proxy.handle_rehosted(generation, fence);
            self.refresh(worker);
        }
    }

    /// Completes a [`DriverRequest::ListSurvivors`].
    #[cfg_attr(not(feature = "tokio"), allow(dead_code, reason = "only the driver serves requests"))]
    pub(crate) fn handle_survivors(
        &mut self,
        now: Instant,
        worker: &NodeId,
        generation: Generation,
        tasks: &BTreeSet<TaskId>,
    ) {
        let hosted = self.proxies.get_mut(worker).map(|proxy| &mut proxy.boots);
        if let Some(boots) = hosted.or_else(|| self.orphaned.get_mut(worker)) {
            boots.handle_survivors(now, generation, tasks, &mut self.effects);
            self.refresh(worker);
        }
    }

    /// Ends named tasks of one boot of a worker as lost.
    #[cfg_attr(not(feature = "tokio"), allow(dead_code, reason = "only the driver knows names"))]
    pub(crate) fn end_as_lost(&mut self, now: Instant, worker: &Boot, tasks: Vec<(TaskId, ClassId)>) {
        let Boot { node, generation } = worker;
        let boots = match self.proxies.get_mut(node) {
            Some(proxy) => &mut proxy.boots,
            None => {
                let unknown = || Boots::new(node.clone(), self.handled.clone());
                self.orphaned.entry(node.clone()).or_insert_with(unknown)
            }
        };
        boots.end_as_lost(now, *generation, tasks, &mut self.effects);
        self.refresh(node);
    }

    /// Takes the details of a batch. Call this for each batch that [`poll_event`](Self::poll_event) returns.
    #[cfg_attr(not(feature = "tokio"), allow(dead_code, reason = "only the driver runs handlers"))]
    pub(crate) fn take_details(&mut self, batch: &Handle) -> BatchDetails {
        let details = self.effects.details.pop_front_if(|(task, _)| *task == batch.task);
        details.map(|(_, details)| details).unwrap_or_default()
    }

    /// Returns the next request. The shard makes no requests before the first call. Poll this before the events, so that
    /// a cancellation cannot hit a later batch.
    #[cfg_attr(not(feature = "tokio"), allow(dead_code, reason = "only the driver serves requests"))]
    pub(crate) fn poll_request(&mut self) -> Option<DriverRequest> {
        self.effects.requests.get_or_insert_default().pop_front()
    }

    /// Returns the tasks of these jobs that run on the workers hosted here.
    #[cfg_attr(not(feature = "tokio"), allow(dead_code, reason = "only the driver lists tasks"))]
    pub(crate) fn tasks_of(&self, jobs: &BTreeSet<String>) -> Vec<(NodeId, TaskId, Instance)> {
        let mut found = Vec::new();
        for (worker, proxy) in self.proxies.iter().filter(|(_, proxy)| proxy.serving().is_some()) {
            for (task, _, instance) in proxy.boots.current().into_iter().flat_map(BootLogs::running) {
                let instance = instance.filter(|instance| jobs.contains(instance.job()));
                found.extend(instance.map(|instance| (worker.clone(), task.clone(), instance.clone())));
            }
        }
        found
    }

    /// Removes a proxy and emits [`ControlEvent::Forgotten`].
    fn drop_proxy(&mut self, worker: &NodeId) {
        if let Some(Proxy { counted, mut boots, .. }) = self.proxies.remove(worker) {
            self.losses.change(worker, counted, Presence::Away);

            if self.orphaned.len() >= PROXIES_MAX {
                boots.expire();
            }
            if boots.are_needed() && !planted!("forgotten-tasks-stay") {
                self.orphaned.insert(worker.clone(), boots);
            } else {
                boots.retire(&self.effects);
            }
        }
        self.refresh(worker);
        self.effects.event(ControlEvent::Forgotten(worker.clone()));
    }

    /// Forwards a call to a worker. Each call produces exactly one [`ControlEvent::Reply`].
    pub fn handle_call(&mut self, now: Instant, worker: &NodeId, call: ProxyCall) {
        self.handle_extended_call(now, worker, call, &Extensions::default(), None);
    }

    /// Forwards a call like [`handle_call`](Self::handle_call), with its extension list and trace.
    pub(crate) fn handle_extended_call(
        &mut self,
        now: Instant,
        worker: &NodeId,
        call: ProxyCall,
        extensions: &Extensions,
        trace: Option<TraceParent>,
    ) {
        match self.proxies.get_mut(worker) {
            Some(proxy) => proxy.handle_call(now, call, extensions, trace, &mut self.effects),
            None => {
                let outcome = Outcome::NotExecuted(Reason::NotHosted);
                self.effects.event(ControlEvent::Reply(call.id, outcome));
            }
        }
        self.refresh_after_call(worker);
    }

    /// Cancels a call whose caller has stopped waiting.
    pub fn handle_cancel(&mut self, worker: &NodeId, id: &CallId) {
        if let Some(proxy) = self.proxies.get_mut(worker) {
            proxy.handle_cancel(id, &mut self.effects);
        }
    }

    /// Records that the event handler has processed a task's events up to `through`.
    pub fn handle_handled(
        &mut self,
        now: Instant,
        worker: &NodeId,
        generation: Generation,
        task: &TaskId,
        through: u64,
        checkpoint: Option<Bytes>,
    ) {
        let result = BatchResult { generation, task, through, checkpoint };
        if let Some(proxy) = self.proxies.get_mut(worker) {
            proxy.handle_returned(now, result, &mut self.effects);
        } else if let Some(boots) = self.orphaned.get_mut(worker) {
            boots.handle_returned(now, result, &mut self.effects);
            boots.dispatch_held_back(now, false, &mut self.effects);
        }
        self.refresh(worker);
    }

    /// Returns the next frame to send.
    pub fn poll_transmit(&mut self) -> Option<Transmit> {
        self.effects.transmits.pop_front()
    }

    /// Returns the next exit status of an ended task, in a form meant for display. Each status is available
    /// before the task's [`ControlEvent::TaskEnded`] event.
    pub fn poll_ending(&mut self) -> Option<(NodeId, TaskId, TaskEnding)> {
        self.effects.exit_statuses.pop_front()
    }

    /// Returns the next event for the I/O driver to act on.
    pub fn poll_event(&mut self) -> Option<ControlEvent> {
        self.effects.events.pop_front()
    }

    /// Returns when to call [`ShardCore::handle_timeout`].
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        let times = [self.timers.first(), self.moves.poll_timeout(), self.losses.poll_timeout()];
        times.into_iter().flatten().min()
    }

    /// Handles all timers that have expired by `now`.
    pub fn handle_timeout(&mut self, now: Instant) {
        while let Some(worker) = self.timers.pop(now) {
            if let Some(boots) = self.orphaned.get_mut(&worker) {
                boots.handle_timeout(now, self.owners.may_give(), &mut self.effects);
            }

            let proxy = self.proxies.get_mut(&worker);
            if proxy.is_some_and(|proxy| proxy.handle_timeout(now, self.owners.as_ref(), &mut self.effects)) {
                self.drop_proxy(&worker);
            } else {
                self.refresh(&worker);
            }
        }
        self.losses.handle_timeout(now);
        self.start_handovers(now);
    }

    /// A cheaper [`refresh`](Self::refresh) for use after a call has started. Starting a call changes nothing
    /// but the timer of the worker's proxy, so only the timer needs an update.
    fn refresh_after_call(&mut self, worker: &NodeId) {
        if self.draining.is_some() {
            return self.refresh(worker);
        }
        if let Some(next) = self.proxies.get(worker).and_then(|proxy| proxy.in_flight.poll_timeout()) {
            self.timers.set(worker, next);
        }
    }

    /// Updates the shard's indexes for a proxy: its timer, its place in the handover queue, and the drain and
    /// loss counts.
    fn refresh(&mut self, worker: &NodeId) {
        let proxy = self.proxies.get_mut(worker);
        self.moves.update(worker, proxy.as_deref(), self.owners.as_ref());
        if let Some(draining) = &mut self.draining {
            draining.update(worker, proxy.as_deref());
        }

        let Some(proxy) = proxy else { return self.refresh_orphaned(worker) };
        proxy.ack_discarded(&mut self.effects);

        // A leaving node closes its links on purpose, so its workers do not count as lost.
        let presence = match proxy.presence() {
            Presence::Missing(_) if self.owners.is_leaving() => Presence::Away,
            presence => presence,
        };
        if presence != proxy.counted {
            self.effects.changes.record(worker);
            self.losses.change(worker, std::mem::replace(&mut proxy.counted, presence), presence);
        }

        let check_at = proxy.poll_session().map(|at| self.timers.next_check(at));
        if let Some(next) = [proxy.poll_timeout(), check_at].into_iter().flatten().min() {
            self.timers.set(worker, next);
        }
    }

    /// Sets the timer of a worker that has no proxy, or drops its event logs once they are no longer needed.
    fn refresh_orphaned(&mut self, worker: &NodeId) {
        self.timers.remove(worker);
        let Some(boots) = self.orphaned.get(worker) else { return };

        if let Some(next) = boots.poll_timeout() {
            self.timers.set(worker, next);
        } else if !boots.are_needed() {
            boots.retire(&self.effects);
            self.orphaned.remove(worker);
            self.effects.event(ControlEvent::Forgotten(worker.clone()));
        }
    }
}

/// Returns whether frames of this kind usually affect only the proxy of the worker that sent them. These are
/// call outcomes, reports and usage gauges.
fn is_routine(kind: u8) -> bool {
    [Kind::Outcome, Kind::Report, Kind::Gauge].iter().any(|routine| *routine as u8 == kind)
}

// Read-only queries about a shard's workers.
impl ShardCore {
    /// Iterates over the shard's workers with their status and, if they are hosted here, their fencing token.
    pub fn workers(&self) -> impl Iterator<Item = (&NodeId, NodeStatus, Option<Fence>)> {
        self.proxies
            .iter()
            .map(|(worker, proxy)| (worker, proxy.status(), proxy.serving().map(|(_, fence, _)| fence)))
    }

    /// Returns a worker's details if it is hosted here.
    #[must_use]
    pub fn hosted(&self, worker: &NodeId) -> Option<HostedWorker> {
        self.proxies.get(worker)?.hosted()
    }

    /// Returns the log of the workers whose [details](Self::hosted) have changed.
    pub(crate) fn changes(&self) -> &ChangeLog {
        &self.effects.changes
    }

    /// Iterates over the details of the hosted workers in name order, starting after the name `after`.
    pub fn hosted_after(&self, after: Option<&NodeId>) -> impl Iterator<Item = HostedWorker> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.proxies.range::<NodeId, _>((from, Bound::Unbounded)).filter_map(|(_, proxy)| proxy.hosted())
    }

    /// Returns whether this node hosts `worker`, expects a change of host, has lost it, or does not know it.
    #[must_use]
    pub fn hosting(&self, worker: &NodeId) -> Hosting {
        self.proxies.get(worker).map_or(Hosting::Unknown, Proxy::hosting)
    }

    /// Returns the link, fencing token and generation to use for transfers, if this node hosts `worker`.
    #[must_use]
    pub fn serving(&self, worker: &NodeId) -> Option<(LinkNumber, Fence, Generation)> {
        self.proxies.get(worker)?.serving()
    }

    /// Returns whether this shard tracks the events of `task` from the process of `worker` that has this
    /// generation.
    #[must_use]
    pub fn follows(&self, worker: &NodeId, generation: Generation, task: &TaskId) -> bool {
        self.boots(worker).is_some_and(|boots| boots.follows(generation, task))
    }

    /// Returns the details of a worker that disconnected without leaving gracefully. They are available for
    /// as long as this node keeps the worker's proxy.
    #[must_use]
    pub fn missed(&self, now: Instant, worker: &NodeId) -> Option<MissedWorker> {
        self.proxies.get(worker)?.missed(now)
    }

    /// Returns the numbers of hosted and lost workers. Any `handle_…` call may change them.
    #[must_use]
    pub fn losses(&self) -> LossCounts {
        self.losses.counts()
    }

    /// Adds this shard's hosted workers and handover counts to `counts`.
    pub(crate) fn collect_counts(&self, counts: &mut ControlCounts) {
        for (_, status, _) in self.workers().filter(|(_, _, hosted)| hosted.is_some()) {
            *counts.workers.entry(status).or_default() += 1;
        }
        counts.handovers = self.effects.handovers.clone();
        counts.handovers.waiting = self.moves.waiting() as u64;
    }

    /// Returns whether this shard of worker proxies is drained, so that this node can leave. A drained shard
    /// has no calls in flight and hosts no worker that belongs to another control node.
    #[must_use]
    pub fn is_empty_handed(&self) -> bool {
        self.proxies.values().all(|proxy| proxy.is_drained(self.owners.as_ref()))
    }
}

// The drain of a shard whose node is leaving: its progress, its blockers and the final release of workers.
impl ShardCore {
    /// Immediately releases every worker that is hosted here but is now assigned to another control node,
    /// because this node must leave. Events that handlers are still processing are redelivered to the next
    /// owner.
    pub fn release_all(&mut self, now: Instant) {
        let mut released = Vec::new();
        let mut reasons = BlockedList::default();
        let since = self.draining.as_ref().map_or(now, Draining::since);
        for (worker, proxy) in &mut self.proxies {
            let blocked = proxy.blocked(now, since, self.owners.as_ref());
            if proxy.release(now, self.owners.as_ref(), &mut self.effects) {
                released.push(worker.clone());
                if let Some(blocked) = blocked {
                    reasons.add(blocked);
                }
            }
        }
        if let Some(draining) = &mut self.draining {
            draining.record_released(&released, reasons.into_vec());
        }
        for worker in &released {
            self.refresh(worker);
        }
    }

    /// Returns the progress of this shard's drain. All counts are zero unless the node is leaving.
    #[must_use]
    pub fn drain_progress(&self, now: Instant) -> DrainProgress {
        self.draining
            .as_ref()
            .map_or_else(DrainProgress::default, |draining| draining.progress(self.blocked(now)))
    }

    /// Returns the workers whose handover is blocked, with the reasons.
    fn blocked(&self, now: Instant) -> Vec<Blocked> {
        let Some(draining) = &self.draining else { return Vec::new() };
        let mut list = BlockedList::default();
        for proxy in self.proxies.values() {
            if let Some(blocked) = proxy.blocked(now, draining.since(), self.owners.as_ref()) {
                list.add(blocked);
            }
        }
        list.into_vec()
    }
}

// Handovers in a shard: starting them, and handling other control nodes' handover messages.
impl ShardCore {
    /// Starts queued handovers, as far as the rate limit allows.
    fn start_handovers(&mut self, now: Instant) {
        while let Some(worker) = self.moves.start_next(now) {
            if let Some(proxy) = self.proxies.get_mut(&worker) {
                proxy.start_handover(now, self.owners.as_ref(), &mut self.effects);
            }
            self.refresh(&worker);
        }
    }

    /// Handles a request from the control node `by` to hand a worker over to it. That node already has a link
    /// to the worker.
    pub fn handle_wanted(&mut self, now: Instant, by: &NodeId, wanted: &Wanted) {
        let worker = &wanted.worker;
        let Some(proxy) = self.proxies.get_mut(worker) else { return };
        // If the rate limit does not allow the handover yet, the other node repeats its request.
        if self.moves.start(now, worker) {
            proxy.start_handover(now, self.owners.as_ref(), &mut self.effects);
        }
        proxy.handle_wanted(now, by, wanted, &mut self.effects);
        self.refresh(worker);
    }

    /// Handles a handover offer from a worker's current owner.
    pub fn handle_offer(&mut self, now: Instant, from: NodeId, offer: Offer) {
        let worker = offer.worker.clone();
        let Some(proxy) = self.proxies.get_mut(&worker) else {
            let declined = Declined { worker, fence: offer.fence, number: offer.number };
            return self.effects.event(ControlEvent::Decline { to: from, declined });
        };
        proxy.handle_offer(now, from, offer, self.owners.as_ref(), &mut self.effects);
        self.refresh(&worker);
    }

    /// Handles another control node's refusal of a handover offer.
    pub fn handle_declined(&mut self, now: Instant, by: &NodeId, declined: &Declined) {
        if let Some(proxy) = self.proxies.get_mut(&declined.worker) {
            proxy.handle_declined(now, by, declined, &mut self.effects);
        }
        self.refresh(&declined.worker);
    }
}

// Link-level information about a worker: its wire version and transport acknowledgements.
impl ShardCore {
    /// Sets the wire version of the worker on `link`. Until this is called, version 1 is assumed.
    pub fn handle_wire(&mut self, link: LinkNumber, wire: u16) {
        if let Some(proxy) = self.proxy_over(link) {
            proxy.set_wire(wire);
        }
    }

    /// Records the total number of transport-level acknowledgements received from the worker's process over
    /// `link`. Call this each time a [`Beat`](crate::wire::Beat) is sent, because an idle worker gives no
    /// other sign of being alive.
    pub fn handle_acknowledged(&mut self, now: Instant, link: LinkNumber, count: u64) {
        if let Some(proxy) = self.proxy_over(link) {
            proxy.handle_acknowledged(now, count);
        }
    }

    fn proxy_over(&mut self, link: LinkNumber) -> Option<&mut Proxy> {
        let proxy = self.links.get(&link).and_then(|worker| self.proxies.get_mut(worker));
        proxy.filter(|proxy| proxy.link_id() == Some(link))
    }
}

// Trace propagation for a shard's calls and events.
impl ShardCore {
    /// Forwards a call like [`handle_call`](Self::handle_call), within a trace. The trace is omitted for a
    /// worker that does not support tracing.
    pub fn handle_traced_call(&mut self, now: Instant, worker: &NodeId, call: ProxyCall, trace: TraceParent) {
        self.handle_extended_call(now, worker, call, &Extensions::default(), Some(trace));
    }

    /// Unwraps a traced frame and passes it to [`handle_frame`](Self::handle_frame) with its trace.
    fn handle_traced_frame(&mut self, now: Instant, link: LinkNumber, lane: Lane, frame: &Frame) {
        let (trace, frame) = match TracedFrame::open(frame) {
            Ok(TracedFrame { trace, frame }) => (Some(trace), frame),
            // Substitute an empty event, so that the frame is rejected as malformed.
            Err(_) => (None, Frame { kind: Kind::Event as u8, body: Bytes::new() }),
        };
        self.effects.trace = trace;
        self.handle_frame(now, link, lane, &frame);
        self.effects.trace = None;
    }

    /// Takes the traces of a batch's events, by sequence number. Call this once per batch returned by
    /// [`poll_event`](Self::poll_event).
    pub fn take_traces(&mut self, batch: &Handle) -> Vec<(u64, TraceParent)> {
        let traces = &mut self.effects.traces;
        let at = traces.iter().position(|(worker, task, _)| *worker == batch.worker && *task == batch.task);
        at.and_then(|at| traces.remove(at)).map(|(.., traces)| traces).unwrap_or_default()
    }
}
