//! The I/O driver of one shard, which runs the proxies of many workers on one async task.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use phalanx_base::{Boot, Fence, Generation, Lane, NodeId, NodeStatus, Spawn};
use tokio::sync::{broadcast, mpsc, oneshot, watch};

use super::alarm::Alarm;
use super::event_dispatch::{HandledBatch, HandlerStates, Surroundings};
use super::exit_statuses::ExitStatuses;
use super::pages::{ShardChanges, ShardPage};
use super::reply::Reply;
use super::streams::{StreamEvent, Streams};
use super::worker_change::WorkerChange;
use super::{BURST_MAX, INBOX_MAX, now, peers};
use crate::call_map::CallMap;
use crate::carrier::Carrier;
use crate::config::Config;
use crate::control::{
    ControlEvent, DrainProgress, DriverRequest, LinkEnd, LossCounts, MissedWorker, ProxyCall, ShardCore,
    WorkerLink,
};
use crate::counts::{CallTally, CallTimer, ControlCounts};
use crate::extensions::Extensions;
use crate::ownership::{Owners, WorkerHistory};
use crate::registry::EventHandlers;
use crate::session::LinkNumber;
use crate::spans::Tracer;
use crate::wire::{
    CallId, ClassId, Declined, HostedWorker, Hosting, Instance, Kind, Message, Offer, Opening, TaskId, Wanted,
};

/// The latest counts of lost workers from each shard of the control node. A watch channel keeps only the
/// newest values, so no shard waits for the reader.
type ShardLosses = watch::Sender<Vec<LossCounts>>;

/// A message in a shard driver's inbox.
pub(super) enum Input {
    Link(Arc<dyn Carrier>),
    LinkEnded(LinkNumber, LinkEnd),
    Owners(Arc<dyn Owners>),
    Call(NodeId, ProxyCall, Extensions, Reply),
    Cancel(NodeId, CallId),
    Hosting(NodeId, oneshot::Sender<Hosting>),
    Serving(NodeId, oneshot::Sender<Option<HostedLink>>),
    Workers(oneshot::Sender<Vec<(NodeId, NodeStatus, Option<Fence>)>>),
    Hosted(NodeId, oneshot::Sender<Option<HostedWorker>>),
    Missed(NodeId, oneshot::Sender<Option<MissedWorker>>),
    Page(Option<NodeId>, oneshot::Sender<ShardPage>),
    Changes(Option<u64>, oneshot::Sender<ShardChanges>),
    Forget(NodeId, oneshot::Sender<crate::Forgotten>),
    Evict(NodeId),
    FinishHandlers(HandlerStage, oneshot::Sender<usize>),
    Rehosted(NodeId, Generation, Fence),
    WhenDrained(oneshot::Sender<()>),
    TasksOf(Arc<BTreeSet<String>>, oneshot::Sender<Vec<(NodeId, TaskId, Instance)>>),
    ReleaseAll,
    DrainProgress(oneshot::Sender<DrainProgress>),
    Counts(oneshot::Sender<ControlCounts>),
    Handled(HandledBatch),
    Survivors(NodeId, Generation, BTreeSet<TaskId>),
    EndAsLost(Boot, Vec<(TaskId, ClassId)>),
    Wanted(NodeId, Wanted),
    Offer(NodeId, Offer),
    Declined(NodeId, Declined),
}

/// Starts the calls that a request of the shard's core needs.
pub(super) type CallWorker = Box<dyn Fn(DriverRequest) + Send + Sync>;

/// The settings and dependencies of a shard's driver.
pub(super) struct ShardSettings {
    pub(super) boot: Boot,
    pub(super) history: Option<Arc<dyn WorkerHistory>>,
    pub(super) config: Config,
    pub(super) owners: Arc<dyn Owners>,
    pub(super) handlers: EventHandlers,
    pub(super) spawn: Arc<dyn Spawn>,
    pub(super) changes: broadcast::Sender<WorkerChange>,
    pub(super) exit_statuses: Arc<ExitStatuses>,
    /// The number of shards that share the rate limit on moves.
    pub(super) shards: usize,
    /// This shard's index, and the channel on which all shards publish their loss counts.
    pub(super) losses: (usize, ShardLosses),
    /// The peer driver's inbox. The reference is weak because the peer driver holds the shards' inboxes.
    pub(super) peers: mpsc::WeakSender<peers::Input>,
    pub(super) tracer: Option<Arc<dyn Tracer>>,
    /// Set as soon as the service that owns the shard exists.
    pub(super) call_worker: Arc<OnceLock<CallWorker>>,
    pub(super) surroundings: Arc<Surroundings>,
}

/// The steps in which a control node finishes its event handlers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HandlerStage {
    /// Waits for the ends of all tasks, because their workers may be about to stop.
    ExpectStops,
    /// Waits for the running handlers, and for the ends of the tasks on stopping workers.
    Finish,
    /// Like `Finish`, and then calls no further handler. A later call might not be acknowledged, and would be repeated.
    Close,
}

pub(super) struct Shard {
    core: ShardCore,
    streams: Streams,
    states: HandlerStates,
    /// Whether a shutdown has finished the event handlers. Later entries stay in their workers' outboxes.
    are_handlers_closed: bool,
    replies: CallMap<(Reply, CallTimer)>,
    calls: CallTally,
    /// When the last frame or call arrived. Call durations use this time, which avoids another clock read per
    /// call.
    read_at: Instant,
    inbox: mpsc::Receiver<Input>,
    own_inbox: mpsc::WeakSender<Input>,
    spawn: Arc<dyn Spawn>,
    changes: broadcast::Sender<WorkerChange>,
    exit_statuses: Arc<ExitStatuses>,
    peers: mpsc::WeakSender<peers::Input>,
    losses: (usize, ShardLosses),
    published_losses: LossCounts,
    /// The callers of `handed_over` that are waiting for this shard to drain.
    drain_waiters: Vec<oneshot::Sender<()>>,
    alarm: Alarm,
    call_worker: Arc<OnceLock<CallWorker>>,
    tracer: Option<Arc<dyn Tracer>>,
}

impl Shard {
    pub(super) fn new(
        settings: ShardSettings,
        inbox: mpsc::Receiver<Input>,
        own_inbox: mpsc::WeakSender<Input>,
    ) -> Self {
        let mut core = ShardCore::new(settings.config, settings.owners, settings.shards);
        core.set_handled_classes(settings.handlers.names());
        core.end_lost_tasks(settings.handlers.awaiting_ends(), settings.history);

        Self {
            core,
            streams: Streams::new(Some(Opening::Session)),
            states: HandlerStates::new(
                settings.boot,
                settings.handlers,
                settings.surroundings,
                settings.tracer.clone(),
            ),
            are_handlers_closed: false,
            replies: CallMap::default(),
            calls: CallTally::default(),
            read_at: now(),
            inbox,
            own_inbox,
            spawn: settings.spawn,
            changes: settings.changes,
            exit_statuses: settings.exit_statuses,
            peers: settings.peers,
            losses: settings.losses,
            published_losses: LossCounts::default(),
            drain_waiters: Vec::new(),
            alarm: Alarm::default(),
            call_worker: settings.call_worker,
            tracer: settings.tracer,
        }
    }

    pub(super) async fn run(mut self) {
        while self.step().await {}
    }

    async fn step(&mut self) -> bool {
        self.alarm.set(self.core.poll_timeout());

        let mut input = None;
        let mut handled = 0;
        tokio::select! {
            biased;
            event = self.streams.next() => handled = self.handle_streams(event),
            message = self.inbox.recv() => match message {
                Some(message) => input = Some(message),
                None => return false,
            },
            () = self.alarm.wait() => {}
        }

        let mut taken = 0;
        while let Some(message) = input.take().or_else(|| self.inbox.try_recv().ok()) {
            self.handle_input(message);
            taken += 1;
            if taken >= BURST_MAX {
                break;
            }
        }

        if self.core.poll_timeout().is_some_and(|at| at <= now()) {
            self.read_at = now();
            self.core.handle_timeout(self.read_at);
        }

        self.drain();
        if handled.max(taken) >= BURST_MAX {
            self.streams.flush_and_yield().await;
        }
        true
    }

    /// Handles `first` and any further events that are ready, up to a burst. Returns the number handled.
    fn handle_streams(&mut self, first: StreamEvent) -> usize {
        let mut event = Some(first);
        for handled in 0..BURST_MAX {
            let Some(event) = event.take().or_else(|| self.streams.ready()) else { return handled };
            self.handle_stream(event);
        }
        BURST_MAX
    }

    fn handle_stream(&mut self, event: StreamEvent) {
        match event {
            StreamEvent::Frame(link, lane, frame) => {
                self.read_at = now();
                self.core.handle_frame(self.read_at, link, lane, &frame);
            }
            // Only close the link here. The link's holder then reports why it ended, which distinguishes a
            // worker that left from one that was lost.
            StreamEvent::Lost(link) => {
                if let Some(carrier) = self.streams.carrier(link) {
                    carrier.close("a stream was lost");
                }
            }
        }
    }

    /// Returns the number of tasks that a shutdown must still wait for.
    fn finish_handlers(&mut self, stage: HandlerStage) -> usize {
        if self.are_handlers_closed {
            return 0;
        }

        let unfinished = self.core.finish_handlers(now(), stage == HandlerStage::ExpectStops);
        self.are_handlers_closed = stage == HandlerStage::Close && unfinished == 0;
        unfinished
    }

    fn handle_input(&mut self, input: Input) {
        match input {
            Input::Link(carrier) => {
                let link = carrier.id();
                let boot = carrier.peer().clone();
                let role = carrier.role();
                let wire = carrier.wire();
                self.streams.add_link(carrier);
                self.core.handle_link(now(), WorkerLink { link, boot, role });
                self.core.handle_wire(link, wire);
            }
            Input::LinkEnded(link, end) => {
                if end == LinkEnd::Left {
                    self.read_last_frames();
                }
                self.forget_link(link, end);
            }
            Input::Evict(worker) => drop(self.core.handle_evict(&worker)),
            Input::FinishHandlers(stage, reply) => drop(reply.send(self.finish_handlers(stage))),
            Input::Hosted(worker, reply) => drop(reply.send(self.core.hosted(&worker))),
            Input::Missed(worker, reply) => drop(reply.send(self.core.missed(now(), &worker))),
            Input::Page(after, reply) => drop(reply.send(ShardPage::read(&self.core, after.as_ref()))),
            Input::Changes(since, reply) => drop(reply.send(ShardChanges::read(&self.core, since))),
            Input::WhenDrained(reply) => {
                self.drain_waiters.retain(|waiter| !waiter.is_closed());
                self.drain_waiters.push(reply);
            }
            Input::Forget(worker, reply) => drop(reply.send(self.core.handle_forget(&worker))),
            Input::Rehosted(worker, boot, fence) => self.core.handle_rehosted(&worker, boot, fence),
            Input::TasksOf(jobs, reply) => drop(reply.send(self.core.tasks_of(&jobs))),
            Input::ReleaseAll => self.core.release_all(now()),
            Input::DrainProgress(reply) => drop(reply.send(self.core.drain_progress(now()))),
            Input::Counts(reply) => drop(reply.send(self.counts())),
            Input::Owners(owners) => self.core.handle_owners(now(), owners),
            Input::Call(worker, call, extensions, mut reply) => {
                let trace = reply.begin_span(self.tracer.as_ref(), &worker, &call.verb);
                self.read_at = now();
                let timer = self.calls.begin(self.read_at, &call.verb);
                self.replies.insert(call.id.clone(), (reply, timer));
                self.core.handle_extended_call(self.read_at, &worker, call, &extensions, trace);
            }
            Input::Cancel(worker, id) => self.core.handle_cancel(&worker, &id),
            // The caller may have stopped waiting.
            Input::Hosting(worker, reply) => drop(reply.send(self.core.hosting(&worker))),
            Input::Serving(worker, reply) => drop(reply.send(self.serving(&worker))),
            Input::Workers(reply) => {
                let workers =
                    self.core.workers().map(|(worker, status, hosted)| (worker.clone(), status, hosted));
                drop(reply.send(workers.collect()));
            }
            Input::Handled(handled) => self.handle_handled(handled),
            Input::Survivors(worker, boot, tasks) => self.core.handle_survivors(now(), &worker, boot, &tasks),
            Input::EndAsLost(worker, tasks) => self.core.end_as_lost(now(), &worker, tasks),
            Input::Wanted(by, wanted) => self.core.handle_wanted(now(), &by, &wanted),
            Input::Offer(from, offer) => self.core.handle_offer(now(), from, offer),
            Input::Declined(by, declined) => self.core.handle_declined(now(), &by, &declined),
        }
    }

    /// Handles the frames that have already arrived, so that the end of a link does not overtake its last outcomes.
    fn read_last_frames(&mut self) {
        // The limit matters only if other links keep delivering.
        for _ in 0..16 * INBOX_MAX {
            let Some(event) = self.streams.ready() else { return };
            self.handle_stream(event);
        }
    }

    fn counts(&self) -> ControlCounts {
        let calls_in_flight = self.replies.len() as u64;
        let mut counts = ControlCounts { calls_in_flight, ..ControlCounts::default() };
        self.calls.collect(&mut counts);
        self.states.collect_counts(&mut counts);
        self.core.collect_counts(&mut counts);
        counts
    }

    fn serving(&self, worker: &NodeId) -> Option<HostedLink> {
        let (link, fence, generation) = self.core.serving(worker)?;
        Some(HostedLink { carrier: self.streams.carrier(link)?.clone(), fence, generation })
    }

    fn handle_handled(&mut self, mut handled: HandledBatch) {
        let follows = self.core.follows(&handled.worker, handled.generation, &handled.task);
        self.states.store(&mut handled, follows);
        let HandledBatch { worker, generation, task, through, checkpoint, .. } = handled;
        self.core.handle_handled(now(), &worker, generation, &task, through, checkpoint);
    }

    fn close_link(&mut self, link: LinkNumber, why: &str) {
        if let Some(carrier) = self.streams.carrier(link) {
            carrier.close(why);
        }
        self.forget_link(link, LinkEnd::Lost);
    }

    fn forget_link(&mut self, link: LinkNumber, end: LinkEnd) {
        self.streams.remove_link(link);
        self.read_at = now();
        self.core.handle_link_ended(self.read_at, link, end);
    }

    fn drain(&mut self) {
        loop {
            if let Some(transmit) = self.core.poll_transmit() {
                if transmit.frame.kind == Kind::Beat as u8 {
                    self.report_acknowledgements(transmit.link);
                }
                if !self.streams.push(transmit.link, transmit.lane, transmit.frame) {
                    self.close_link(transmit.link, "the worker is not reading its stream");
                }
            } else if let Some((worker, task, exit_status)) = self.core.poll_ending() {
                self.exit_statuses.insert(&worker, task, exit_status);
            } else if let Some(request) = self.core.poll_request() {
                self.handle_request(request);
            } else if let Some(event) = self.core.poll_event() {
                self.handle_event(event);
            } else {
                break;
            }
        }

        let counts = self.core.losses();
        if self.published_losses != counts {
            self.published_losses = counts;
            let (number, losses) = &self.losses;
            losses.send_modify(|all| all[*number] = counts);
        }

        if !self.drain_waiters.is_empty() && self.core.is_empty_handed() {
            for waiter in self.drain_waiters.drain(..) {
                // The caller may have stopped waiting.
                let _ = waiter.send(());
            }
        }
    }

    fn handle_request(&mut self, request: DriverRequest) {
        if let DriverRequest::CancelHandlers(worker, boot) = request {
            self.states.cancel(&worker, boot, |task| self.core.follows(&worker, boot, task));
        } else if let Some(call_worker) = self.call_worker.get() {
            call_worker(request);
        }
    }

    /// Tells the shard's state machine how many acknowledgements the link has received. This is called
    /// whenever a heartbeat is sent, so that the state machine knows whether earlier heartbeats arrived.
    fn report_acknowledgements(&mut self, link: LinkNumber) {
        if let Some(count) = self.streams.carrier(link).and_then(|carrier| carrier.acknowledged()) {
            self.core.handle_acknowledged(now(), link, count);
        }
    }

    fn handle_event(&mut self, event: ControlEvent) {
        match event {
            ControlEvent::OpenEventLane(link) => self.streams.open(link, Lane::Event),
            ControlEvent::Reply(id, outcome) => {
                if let Some((reply, timer)) = self.replies.remove(&id) {
                    self.calls.end(self.read_at, timer, &outcome);
                    reply.send(id, outcome);
                }
            }
            ControlEvent::Handle(batch)
                if self.are_handlers_closed && self.states.has_handler(&batch.class) => {}
            ControlEvent::Handle(batch) => {
                let details = self.core.take_details(&batch);
                // The inbox is gone only while the shard is shutting down.
                let Some(inbox) = self.own_inbox.upgrade() else { return };
                let traces = self.core.take_traces(&batch);
                if let Some(handled) = self.states.handle(batch, details, traces, self.spawn.as_ref(), &inbox)
                {
                    self.handle_handled(handled);
                }
            }
            ControlEvent::Forgotten(worker) => {
                self.states.forget(&worker, |generation, task| self.core.follows(&worker, generation, task));
            }
            ControlEvent::Status { worker, status, hosted } => {
                // There may be no subscribers.
                drop(self.changes.send(WorkerChange::Status { worker, status, hosted }));
            }
            ControlEvent::TaskStarted { worker, task, class, instance } => {
                if let Some(generation) = self.core.generation(&worker) {
                    self.states.observe_start(&Boot { node: worker.clone(), generation }, &task, &class);
                }
                drop(self.changes.send(WorkerChange::TaskStarted { worker, task, class, instance }));
            }
            ControlEvent::TaskEnded { worker, task, class, instance, end } => {
                drop(self.changes.send(WorkerChange::TaskEnded { worker, task, class, instance, end }));
            }
            ControlEvent::Labelled(worker) => drop(self.changes.send(WorkerChange::Labelled { worker })),
            ControlEvent::Redelivered(count) => drop(self.changes.send(WorkerChange::Redelivered { count })),
            ControlEvent::Want { from, wanted } => self.send_to_peer(from, wanted.into()),
            ControlEvent::Offer { to, mut offer, states_of } => {
                self.states.add(&mut offer, &states_of);
                self.send_to_peer(to, offer.into());
            }
            ControlEvent::Decline { to, declined } => self.send_to_peer(to, declined.into()),
            ControlEvent::CloseLink(link, why) => self.close_link(link, why),
        }
    }

    /// Passes a handover message to the peer driver. If its inbox is full, the message is dropped and the
    /// request or offer is repeated later.
    fn send_to_peer(&self, to: NodeId, message: Message) {
        if let Some(peers) = self.peers.upgrade() {
            let _ = peers.try_send(peers::Input::Handover(to, message));
        }
    }
}

// Direct access to a hosted worker's link, for transfers that bypass its proxy.

/// The link to a hosted worker, with the fencing token and generation that a transfer's opening frame must
/// carry.
pub(super) struct HostedLink {
    pub(super) carrier: Arc<dyn Carrier>,
    pub(super) fence: Fence,
    pub(super) generation: Generation,
}
