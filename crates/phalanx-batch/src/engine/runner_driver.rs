//! The I/O loop of a worker's runner: it receives calls, and runs attempts through the classes' launchers.

use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{AbortHandle, AbortRegistration, Abortable, BoxFuture, MaybeDone, maybe_done};
use phalanx_base::sorted::SortedMap;
use phalanx_base::{Boot, NodeId, NodeStatus, Resources, Spawn, fields};
use phalanx_jobs::internal::Ledger;
use phalanx_jobs::internal::Mask;
use phalanx_jobs::items::{
    BatchId, Cause, ChunkStore, EventSink, ItemEnd, ItemFailure, ItemRun, ItemWarning, Launcher, OnExit,
    Probe, Remainder, STOP_GRACE, StopSignal, StopTerms,
};
use phalanx_jobs::wire::{ClassId, PAYLOAD_BYTES_MAX};
use phalanx_jobs::{JobHandler, JobHandlers, Nothing, RequestContext, WorkerView};
use phalanx_node::internal::{Alarm, ControlFeatures, Node, NodeContext, Service, StopPhase};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, timeout};

use super::attempts::{Attempt, Attempts, COLLECTION_TIMEOUT, Salvage};
use super::prefetch::Prefetcher;
use super::protocol::{
    Cached, Call, EarlierWork, Report, RunnerClass, bounded, encode, fail_on_warning, failure, shortened,
    worker_fault,
};
use super::runner::{Action, Allocation, Fetch, Mode, Runner, Start};
use crate::compat::FieldsRunnerClass;
use crate::model::Spec;
use crate::model::feature;
use crate::model::options::{KillWhenLost, Strict, ThreadLimit};
use crate::model::quota::Amount;
use crate::routes::{Work, WorkerRoutes};
use crate::store::{Courier, Peers};

/// The capacity of the runner's inbox, and the number of inputs that it takes at once.
const INBOX_MAX: usize = 256;

/// How long a shutdown waits for the schedulers to take back the worker's items.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The minimum interval between warnings about items that this worker cannot start or store.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

enum Input {
    Attach(watch::Receiver<WorkerView>, EventSink),
    Call(Boot, Call, oneshot::Sender<Bytes>),
    End(BatchId, u64, ItemEnd, Option<Salvage>),
    Held(BatchId, u64),
    Exited(BatchId, u64, Remainder),
    /// The input files of the item with this index have taken this long to arrive.
    Fetched(BatchId, u64, Duration),
    Allocation(Allocation),
    Load(oneshot::Sender<RunnerLoad>),
    PoolChecked(BatchId, Option<ItemWarning>),
    /// The first sender is dropped once no item runs, and the second once the worker may leave.
    Leave(oneshot::Sender<()>, oneshot::Sender<()>),
}

/// Starts the runner of a worker or of a control node.
pub(crate) fn start_runner(cx: &mut NodeContext, courier: Courier, peers: Arc<Peers>) {
    let (sender, inbox) = mpsc::channel(INBOX_MAX);
    let launchers = Launchers {
        worker: cx.boot.node.clone(),
        jobs: cx.jobs.clone(),
        spawn: cx.spawn.clone(),
        ledger: cx.ledger.clone(),
        cached: SortedMap::new(),
        routes: WorkerRoutes::new(
            &cx.jobs,
            cx.environment.entropy.clone(),
            cx.spawn.clone(),
            cx.is_scratch_cluster(),
        ),
    };
    let core = Runner::new(cx.boot.generation, cx.ledger.clone());
    let driver = Driver {
        core,
        launchers,
        courier,
        peers,
        controls: cx.control_features(),
        sender: sender.clone(),
        attempts: Attempts::new(cx.boot.generation),
        prefetcher: Prefetcher::new(),
        events: EventSink::default(),
        stop_deadline: None,
        stopping: Vec::new(),
        leaving: Vec::new(),
        reported: SortedMap::new(),
        warned_at: None,
        ended_at: None,
    };
    cx.spawn.spawn(Box::pin(driver.run(inbox)));
    cx.class::<RunnerClass>(RunnerHandle(sender.clone()));
    cx.class::<FieldsRunnerClass>(RunnerHandle(sender.clone()));
    cx.add(RunnerHandle(sender));
}

/// The work that a runner has.
#[derive(Debug, Default)]
pub struct RunnerLoad {
    /// Whether any attempt has not ended, or any result is unrecorded.
    pub has_items: bool,
    /// Whether the program of any item runs. An attempt may instead wait for a transfer of files.
    pub has_programs: bool,
    /// When the last attempt ended.
    pub ended_at: Option<Instant>,
}

/// A handle to a node's runner. Its methods do nothing once the node has stopped.
pub struct RunnerHandle(mpsc::Sender<Input>);

phalanx_base::opaque_debug!(RunnerHandle);

impl RunnerHandle {
    /// Sets the terms on which the node has its machine. Call this once, as soon as the node has started.
    pub async fn set_allocation(&self, allocation: Allocation) {
        let _ = self.0.send(Input::Allocation(allocation)).await;
    }

    /// Returns the runner's current work.
    pub async fn load(&self) -> RunnerLoad {
        let (reply, load) = oneshot::channel();
        let _ = self.0.send(Input::Load(reply)).await;
        load.await.unwrap_or_default()
    }

    /// Stops the running items at the start of a shutdown, so that no program that ends from now on gets a result.
    async fn begin_shutdown(&self) {
        let (stopping, leaving) = (oneshot::channel().0, oneshot::channel().0);
        let _ = self.0.send(Input::Leave(stopping, leaving)).await;
        // The runner must see this before the worker's new status, which is the same for a shutdown and a drain.
        self.load().await;
    }
}

impl JobHandler<RunnerClass> for RunnerHandle {
    async fn request(&self, cx: RequestContext, body: Bytes) -> Result<Bytes, Nothing> {
        let (reply, response) = oneshot::channel();
        // `Launchers::admit` checks the fields, so that an unknown one refuses only its own batch.
        if let Ok(call) = fields::decode_unchecked(&body)
            && self.0.send(Input::Call(cx.caller().clone(), call, reply)).await.is_ok()
            && let Ok(response) = response.await
        {
            return Ok(response);
        }
        cx.refuse().await
    }
}

impl JobHandler<FieldsRunnerClass> for RunnerHandle {
    async fn request(&self, cx: RequestContext, body: Bytes) -> Result<Bytes, Nothing> {
        JobHandler::<RunnerClass>::request(self, cx, body).await
    }
}

impl Service for RunnerHandle {
    fn attach(&self, node: &Node) {
        // The inbox is empty, because the node has no link yet.
        let _ = self.0.try_send(Input::Attach(node.worker.view(), node.worker.event_sink()));
    }

    fn is_busy(&self) -> BoxFuture<'_, bool> {
        Box::pin(async { self.load().await.has_items })
    }

    fn stop(&self, phase: StopPhase) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if phase == StopPhase::Begin {
                return self.begin_shutdown().await;
            }

            let ((stopping, has_stopped), (leaving, has_left)) = (oneshot::channel(), oneshot::channel());
            if phase == StopPhase::HandOver && self.0.send(Input::Leave(stopping, leaving)).await.is_ok() {
                let _ = timeout(STOP_GRACE, has_stopped).await;
                // After a timeout, the schedulers treat the worker as lost.
                let _ = timeout(LEAVE_TIMEOUT, has_left).await;
            }
        })
    }
}

struct Launchers {
    worker: NodeId,
    jobs: JobHandlers,
    spawn: Arc<dyn Spawn>,
    ledger: Ledger,
    cached: SortedMap<ClassId, Arc<dyn Launcher>>,
    routes: WorkerRoutes,
}

impl Launchers {
    fn get(&mut self, class: &ClassId) -> Option<Arc<dyn Launcher>> {
        if !self.cached.contains_key(class) {
            self.cached.insert(class.clone(), self.jobs.launcher(class, &self.worker, &self.spawn)?);
        }
        self.cached.get(class).cloned()
    }

    /// Returns the limit on the running items of a batch's class, or why this worker could never run the
    /// batch.
    fn admit(&mut self, spec: &Spec) -> Result<Option<usize>, String> {
        spec.fields.check().map_err(|error| format!("{error}; upgrade the worker"))?;
        let launcher =
            self.get(&spec.class).ok_or_else(|| format!("the class {} runs no batches", spec.class.name))?;
        if !spec.secrets.is_empty() && !launcher.takes_secrets() {
            return Err(format!("the class {} cannot pass secrets to its items", spec.class.name));
        }
        let total = self.ledger.total();
        if total.fits(&spec.needs) == 0 {
            return Err(shortened(format!("an item needs {}, but the worker has {total}", spec.needs)));
        }
        launcher.check(&spec.template).map_err(shortened)?;
        self.routes.admit(spec, &*launcher).map_err(shortened)?;
        Ok(launcher.items_max())
    }
}

struct Driver {
    core: Runner<oneshot::Sender<Bytes>>,
    launchers: Launchers,
    courier: Courier,
    peers: Arc<Peers>,
    controls: ControlFeatures,
    sender: mpsc::Sender<Input>,
    attempts: Attempts,
    prefetcher: Prefetcher,
    events: EventSink,
    /// The deadline of the running attempts, while the worker stops its tasks.
    stop_deadline: Option<Instant>,
    stopping: Vec<oneshot::Sender<()>>,
    leaving: Vec<oneshot::Sender<()>>,
    /// The cached files that were last reported for each step, and the epoch of that report.
    reported: SortedMap<BatchId, (u64, Cached)>,
    warned_at: Option<Instant>,
    ended_at: Option<Instant>,
}

impl Driver {
    async fn run(mut self, mut inbox: mpsc::Receiver<Input>) {
        let Some(Input::Attach(mut view, events)) = inbox.recv().await else { return };
        self.events = events;
        let (mut alarm, mut inputs, ledger) = (Alarm::default(), Vec::new(), self.launchers.ledger.clone());
        let mut items = 0;
        loop {
            self.follow_stop_deadline();
            match view.borrow_and_update().status {
                NodeStatus::Ready => self.core.handle_mode(Mode::Ready),
                NodeStatus::Launching | NodeStatus::Standby => self.core.handle_mode(Mode::Draining),
                NodeStatus::Stopping | NodeStatus::Stopped => self.core.handle_mode(Mode::Stopped),
                _ if self.stop_deadline.is_some() => self.core.handle_mode(Mode::Stopped),
                // Items outlive the link to the worker's owner.
                NodeStatus::Connecting | NodeStatus::NotConnected => {}
            }
            let now = Instant::now();
            inputs.drain(..).for_each(|input| self.handle(now, input));
            // The core is about to see what its own items have released, so that needs no further round.
            let _ = ledger.released().now_or_never();
            let deadline = self.core.advance(now, |batch| self.courier.is_waiting(batch));
            if std::mem::replace(&mut items, self.core.items()) != items {
                ledger.set_items(items);
            }
            while let Some(action) = self.core.poll_action() {
                self.perform(now, action);
            }
            self.prefetcher.prune();
            self.stopping.retain(|_| self.core.has_running_items());
            if !self.leaving.is_empty() && self.core.is_settled() {
                self.leaving.clear();
            }
            // A worker without batches is not woken by its tasks.
            let is_busy = !self.core.is_empty();
            tokio::select! {
                biased;
                () = self.courier.requested() => {
                    self.core.handle_transfers(|batch| self.courier.is_waiting(batch));
                }
                _ = inbox.recv_many(&mut inputs, INBOX_MAX) => {}
                Ok(()) = view.changed(), if is_busy => {}
                () = ledger.released(), if is_busy => {}
                () = alarm.wait(deadline) => {}
            }
        }
    }

    /// Reads the worker's stop deadline, which also bounds the attempts that are already stopping.
    fn follow_stop_deadline(&mut self) {
        let current = self.launchers.ledger.stop_deadline().map(Instant::from_std);
        if std::mem::replace(&mut self.stop_deadline, current) != current
            && let Some(deadline) = current
        {
            for attempt in self.attempts.running.values().filter(|it| it.stop.is_requested()) {
                attempt.stop.request_with(StopTerms { deadline, wants_result: true });
            }
        }
    }

    fn stop_attempt(&self, now: Instant, run: u64) {
        let Some(attempt) = self.attempts.running.get(&run) else { return };
        if self.core.is_stopped() {
            let deadline = self.stop_deadline.unwrap_or(now + STOP_GRACE);
            attempt.stop.request_with(StopTerms { deadline, wants_result: true });
        } else {
            attempt.stop.request();
        }
    }

    fn handle(&mut self, now: Instant, input: Input) {
        match input {
            Input::Attach(..) => {}
            Input::Call(from, Call::Exchange(exchange), reply) => {
                self.core.handle_exchange(now, &from, exchange, reply, |spec| self.launchers.admit(spec));
            }
            Input::Call(_, Call::Check(spec), reply) => {
                _ = reply.send(encode(&self.launchers.admit(&spec).err()))
            }
            Input::Call(_, Call::End(batches), reply) => {
                _ = reply.send(encode(&self.core.end_batches(&batches)))
            }
            Input::Call(_, Call::Inspect(only), reply) => {
                _ = reply.send(encode(&self.attempts.inspect(now, only)))
            }
            Input::Call(_, Call::Output(batch, run, offsets), reply) => {
                let output = self.attempts.output(batch, run);
                let read = async move { output?.read(offsets).await };
                self.launchers.spawn.spawn_user(Box::pin(read.map(|pieces| _ = reply.send(encode(&pieces)))));
            }
            Input::Call(_, Call::Stopped(collected), reply) => {
                let stopped = self.attempts.collect(now, &collected, |batch| self.courier.is_waiting(batch));
                _ = reply.send(encode(&stopped));
            }
            Input::Call(_, Call::Usage(recorded), reply) => {
                _ = reply.send(encode(&self.attempts.read_meter(now, recorded)))
            }
            Input::Call(_, Call::InPlace(call), reply) => {
                let launcher = self.launchers.get(&call.class);
                self.launchers.routes.serve_shared(*call, launcher, reply);
            }
            Input::Call(_, Call::InPlaceWithSide(mut call, side), reply) => {
                call.settings.side_directory = Some(side);
                let launcher = self.launchers.get(&call.class);
                self.launchers.routes.serve_shared(*call, launcher, reply);
            }
            Input::Call(_, Call::S3(call), reply) => self.launchers.routes.serve_bucket(*call, reply),
            Input::Allocation(allocation) => self.core.allocation = allocation,
            Input::Load(reply) => {
                let has_programs = self.attempts.running.values().any(|it| it.stop.has_listener());
                _ = reply.send(RunnerLoad {
                    has_items: self.core.items() > 0,
                    has_programs,
                    ended_at: self.ended_at,
                });
            }
            Input::Held(batch, run) => {
                self.attempts.release(now, run);
                self.core.handle_held(batch, run);
            }
            Input::Exited(batch, run, remainder) => {
                if self.core.handle_exit(now, batch, run, remainder) {
                    self.attempts.release(now, run);
                }
            }
            Input::Fetched(batch, index, time) => self.core.handle_fetched(now, batch, index, time),
            Input::PoolChecked(batch, warning) => self.core.handle_pool_check(batch, warning),
            Input::End(batch, run, end, salvage) => {
                self.ended_at = Some(now);
                if self.attempts.running.get(&run).is_some_and(|it| it.stop.is_unaffected()) {
                    self.core.handle_unaffected(batch, run);
                }
                self.attempts.end(now, run, salvage.filter(|_| !self.core.is_stopped()));
                // The message stays out of the log, because it may contain the program's output.
                if let Some(cause @ (Cause::Shortage | Cause::Storage)) = worker_fault(&end)
                    && self.warned_at.is_none_or(|at| at + WARNING_INTERVAL <= now)
                {
                    self.warned_at = Some(now);
                    tracing::warn!(%batch, %cause, "cannot run a batch item; `phalanx batch describe` shows why");
                }
                self.core.handle_end(now, batch, run, end);
            }
            Input::Leave(stopping, leaving) => {
                self.core.leave(now);
                self.attempts.stopped.clear();
                self.stopping.push(stopping);
                self.leaving.push(leaving);
            }
        }
    }

    fn perform(&mut self, now: Instant, action: Action<oneshot::Sender<Bytes>>) {
        match action {
            Action::Start(start) => self.start(now, start),
            Action::Fetch(fetch) => self.fetch(fetch),
            Action::Kill(run) => self.stop_attempt(now, run),
            Action::Abort(run) => self.attempts.abort(run),
            Action::Reply(sender, mut reply) => {
                let reports = reply.iter_mut().flat_map(|reply| &mut reply.reports);
                reports.for_each(|report| self.add_cached(report));
                // A caller that has given up asks again.
                _ = sender.send(encode(&reply));
            }
            Action::CheckPool(batch, spec) => {
                let (launcher, sender) = (self.launchers.get(&spec.class), self.sender.clone());
                self.launchers.spawn.spawn_user(Box::pin(async move {
                    let warning = async { launcher?.check_pool(batch).await }.await;
                    let _ = sender.send(Input::PoolChecked(batch, warning)).await;
                }));
            }
            Action::Release(batch, spec) => {
                self.reported.remove(&batch);
                self.launchers.routes.release(batch);
                self.launchers.get(&spec.class).iter().for_each(|one| one.release(batch))
            }
        }
    }

    fn add_cached(&mut self, report: &mut Report) {
        let Some((spec, owner)) = self.core.fed_step(report.batch) else { return };
        if report.wanted > 0 && self.core.has_earlier_work(spec) {
            // Without this hint, the worker only takes an item whose input it lacks.
            let _ = report.fields.set(&EarlierWork);
        }
        let files = self.launchers.get(&spec.class).into_iter().flat_map(|launcher| launcher.cached(owner));
        let current = (report.epoch, Cached::new(files.map(|(_, hash)| hash)));
        if self.reported.get(&report.batch) != Some(&current) && report.fields.set(&current.1).is_ok() {
            self.reported.insert(report.batch, current);
        }
    }

    fn fetch(&mut self, fetch: Fetch) {
        let Fetch { batch, index, .. } = fetch;
        let Some(launcher) = self.launchers.get(&fetch.spec.class).filter(|it| it.fetches_inputs()) else {
            return;
        };
        if !self.launchers.routes.has_stored_inputs() {
            return;
        }

        let store = self.peers.store(batch, self.courier.store(batch));
        let Some(work) = self.prefetcher.begin(fetch, &*launcher, store) else { return };

        let sender = self.sender.clone();
        self.launchers.spawn.spawn_user(Box::pin(async move {
            if let Some(time) = work.await {
                let _ = sender.send(Input::Fetched(batch, index, time)).await;
            }
        }));
    }

    fn on_exit(&self, batch: BatchId, run: u64) -> OnExit {
        let sender = self.sender.clone();
        // If the inbox is full, the attempt keeps its resources until it ends.
        Arc::new(move |remainder| drop(sender.try_send(Input::Exited(batch, run, remainder))))
    }

    fn store(&mut self, batch: BatchId, run: u64, index: u64) -> Arc<dyn ChunkStore> {
        let sender = self.sender.clone();
        let on_hold = move || sender.try_send(Input::Held(batch, run)).is_ok();
        let store = self.peers.store(batch, self.courier.item_store(batch, Arc::new(on_hold)));
        self.prefetcher.attach(batch, index, store)
    }

    fn start(&mut self, started_at: Instant, start: Start) {
        let (abort, aborted) = start.spec.has::<KillWhenLost>().then(AbortHandle::new_pair).unzip();
        let entry = new_attempt(started_at, &start, abort);
        let Start { batch, owner, run, spec, needs, devices, secrets, index, ticket, item, .. } = start;
        let (stop, probe, attempt) = (entry.stop.clone(), entry.probe.clone(), ticket.attempt);
        self.attempts.running.insert(run, entry);
        let (template, timeout) = (spec.template.clone(), spec.timeout);
        let inputs = spec.step.as_ref().and_then(|step| step.inputs.clone());
        let input = ItemRun {
            batch,
            owner,
            template,
            index,
            item,
            inputs,
            attempt,
            tick: spec.tick(),
            timeout,
            needs: needs.clone(),
            devices,
            secrets,
            store: self.store(batch, run, index),
            files: None,
            on_exit: spec.max_running.is_none().then(|| self.on_exit(batch, run)),
            uploads: spec.uploads(),
            layout: spec.layout(),
            inheritance: spec.inheritance(),
            caches_outputs: spec.step.is_some() || spec.retention().is_none(),
            limits_threads: spec.has::<ThreadLimit>(),
            is_followed: start.is_followed,
            reactor: tokio::runtime::Handle::current(),
            stop: stop.clone(),
            events: self.events.clone(),
            probe: probe.clone(),
        };
        let work = self.attempt(&spec, input);
        self.launchers.spawn.spawn_user(Box::pin(supervise(
            abortable(work, aborted),
            (batch, run),
            (spec, needs),
            (stop, probe),
            self.sender.clone(),
        )));
    }

    fn attempt(&mut self, spec: &Arc<Spec>, input: ItemRun) -> Work {
        let Some(launcher) = self.launchers.get(&spec.class) else { return Box::pin(async { None }) };

        let start = self.launchers.routes.starter(launcher.clone());
        let takes_value = spec.is_fed() && spec.command().is_none_or(|command| command.pool.is_some());
        let controls = self.controls.clone();
        let mask = Mask::new(&input.secrets);
        let launch = move |input| -> Work {
            Box::pin(async move {
                let mut end = match load_value(input, takes_value).await {
                    Ok(input) => start(input).await,
                    Err(failure) => ItemEnd::from(failure),
                };
                mask.apply_to_end(&mut end);

                // A node that ignores the field would lose its chunk, and the result could then not be read at all.
                if end.has_attribute_chunks()
                    && Box::pin(controls.is_lacking(&feature::ATTRIBUTE_CHUNKS)).await
                {
                    end.remove_attributes();
                }
                Some(end)
            })
        };
        self.launchers.routes.run(spec, &*launcher, input, launch)
    }
}

fn new_attempt(started_at: Instant, start: &Start, abort: Option<AbortHandle>) -> Attempt {
    Attempt {
        batch: start.batch,
        index: start.index,
        ticket: start.ticket.clone(),
        started_at,
        abort,
        stop: StopSignal::default(),
        probe: Probe::default(),
        owner: start.owner.clone(),
        reserved: Amount::of(&start.needs),
        charged: (started_at, 0),
    }
}

fn abortable(work: Work, aborted: Option<AbortRegistration>) -> Work {
    let Some(aborted) = aborted else { return work };
    Box::pin(async { Abortable::new(work, aborted).await.ok()? })
}

/// Runs an attempt, and reports its end. A stopped program frees its resources first, and then stores its output.
async fn supervise(
    work: Work,
    (batch, run): (BatchId, u64),
    (spec, needs): (Arc<Spec>, Arc<Resources>),
    (stop, probe): (StopSignal, Probe),
    sender: mpsc::Sender<Input>,
) {
    let mut work = pin!(maybe_done(async {
        let end = AssertUnwindSafe(work).catch_unwind().await.ok().flatten();
        let end = end.unwrap_or_else(|| failure(Cause::Aborted, "the class's launcher panicked"));
        let mut end = if spec.has::<Strict>() { fail_on_warning(end) } else { end };
        end.set_usage(probe.lock().usage);
        spec.record_settings(&needs, &mut end);
        end
    }));
    tokio::select! {
        biased;
        () = stop.completed() => {}
        () = &mut work => {}
    }
    // The core ignores the outcome of an attempt that it has stopped.
    let stopped = || failure(Cause::Cancelled, "");
    if !stop.is_requested() || spec.lease.is_some() || probe.lock().output.is_none() {
        let end = work.as_mut().take_output().unwrap_or_else(stopped);
        work.set(MaybeDone::Gone);
        return drop(sender.send(Input::End(batch, run, end, None)).await);
    }
    let (outcome, salvage) = watch::channel(None);
    let _ = sender.send(Input::End(batch, run, stopped(), Some(salvage))).await;
    let store = async {
        work.as_mut().await;
        probe.lock().output = None;
        outcome.send_replace(work.take_output().map(bounded));
        outcome.closed().await;
    };
    tokio::select! {
        biased;
        () = outcome.closed() => {}
        _ = timeout(COLLECTION_TIMEOUT, store) => {}
    }
}

/// Makes the result of an earlier step the item's value, for a pooled process or a Rust class, which get no files.
async fn load_value(mut run: ItemRun, takes_value: bool) -> Result<ItemRun, ItemFailure> {
    crate::model::flow::load_file_list(&mut run).await?;
    if takes_value && let Some(value) = run.item.file.take() {
        if value.size() > PAYLOAD_BYTES_MAX as u64 {
            let message = format!("the result of the earlier step exceeds {PAYLOAD_BYTES_MAX} bytes");
            return Err(ItemFailure::new(Cause::OutputLimit, &message));
        }
        run.item.values = vec![value.read(&*run.store).await?];
    }
    Ok(run)
}
