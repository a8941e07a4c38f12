//! The I/O driver of the provisioner for one kind of workers. `Plan` decides which machines to start, drain and stop, and
//! this module executes its orders.
//!
//! Only one control node starts and stops machines. That node is chosen in the same way as a job's supervisor. A machine is
//! recorded in the cluster state before it is started, and its record is removed only after it has stopped, so no machine is
//! forgotten in a failover.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::{AbortHandle, BoxFuture, abortable};
use futures_util::{FutureExt, StreamExt, stream};
use phalanx_base::sorted::SortedMap;
use phalanx_batch::internal::{FutureWorkers, WaitReason};
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::drain::Drainer;
use super::kind::{WorkerKind, worker_name};
use super::plan::{LIMIT_RETRY, Order, Plan, Snapshot, Status, Traits};
use super::provider::{ErasedProvider, FailureKind, ProvisionError};
use super::survey;
use crate::log;
use crate::{Control, NodeId, NodeStatus, NodeSummary, Resources};

/// Interval between surveys, in which the provisioner reads the state of the cluster's workers and jobs.
const SURVEY_INTERVAL: Duration = Duration::from_secs(5);

/// After this node has admitted a batch that no connected worker can run, the provisioner makes extra surveys until it sees
/// waiting work. These are the interval and the maximum number of those surveys.
const EAGER_INTERVAL: Duration = Duration::from_millis(100);
const EAGER_SURVEYS: u32 = 20;

/// Interval between status queries to the provider, as long as the set of workers that are not connected stays the same.
const STATUS_INTERVAL: Duration = Duration::from_secs(30);

/// The timeout for draining an idle worker. During the drain, the worker refuses tasks while its replicas
/// move to other workers. Unfinished transfers continue after the timeout, so that a later drain succeeds.
const DRAIN_MAX: Duration = Duration::from_secs(2 * 60);

/// Name of the cluster event that reports each start and stop of a machine.
const EVENT: &str = "phalanx.provision";

/// The current problem of each kind of workers, if any. The problems are joined into the node's provisioning notice.
pub(super) struct Problems {
    control: Control,
    by_kind: Mutex<Vec<Option<String>>>,
}

impl Problems {
    pub(super) fn new(control: Control, kinds: usize) -> Self {
        Self { control, by_kind: Mutex::new(vec![None; kinds]) }
    }

    fn set(&self, position: usize, problem: Option<String>) {
        let mut by_kind = self.by_kind.lock().unwrap_or_else(PoisonError::into_inner);
        by_kind[position] = problem;

        let text = by_kind.iter().flatten().cloned().reduce(|text, next| format!("{text}; {next}"));
        let node = &self.control.node;
        node.notices.set_provisioning(node.environment.wall_clock.unix_ms(), text);
    }
}

/// A worker, and the outcome of its drain. An error has the reason why the worker must keep running.
type Drained = (NodeId, Result<(), String>);

struct Provisioner<'a> {
    control: Control,
    provider: Box<dyn ErasedProvider>,
    drainer: Arc<dyn Drainer>,
    traits: Traits,
    future: FutureWorkers,
    /// The resources that the kind declares. They override those in the provider's *offer*, its description of a new worker.
    declared: Resources,
    max: usize,
    /// The index of this kind in `prefixes`, which has the name prefixes of all kinds.
    position: usize,
    prefixes: &'a [String],
    problems: &'a Problems,
    /// When the provider was last queried, and about which workers.
    queried: Option<(Instant, BTreeSet<NodeId>)>,
    query_error: Option<String>,
    /// When to ask for the provider's offer, or `None` once it is known.
    offer_at: Option<Instant>,
    /// Why the last request for the offer has failed.
    offer_error: Option<ProvisionError>,
    /// A description of a declared resource or label that the most recently seen workers of this kind lack.
    shortfall: Option<String>,
    eager_surveys: u32,
    plan: Plan,
    is_acting: bool,
    /// The queue of drains to run. Each worker has at most one drain at a time.
    drains: mpsc::UnboundedSender<BoxFuture<'static, Option<Drained>>>,
    draining: SortedMap<NodeId, AbortHandle>,
    /// The machines that are gone, and whose records are still to be removed.
    gone: BTreeSet<NodeId>,
}

/// Provisions the workers of one kind, until the future is dropped. `prefixes` has the name prefixes of all kinds, and
/// `position` is the index of this kind among them.
#[expect(clippy::disallowed_methods, reason = "the plan limits the number of drains")]
pub(super) fn run<'a>(
    control: Control,
    kind: WorkerKind,
    position: usize,
    prefixes: &'a [String],
    problems: &'a Problems,
) -> BoxFuture<'a, !> {
    let WorkerKind { provider, has_status, drainer, limits, workers } = kind;
    let traits = Traits { has_status, is_temporary: workers.is_temporary };
    let has_several = prefixes.len() > 1;
    let (drains, mut requested) = mpsc::unbounded_channel();
    let mut provisioner = Provisioner {
        control,
        provider,
        drainer,
        traits,
        declared: workers.size.clone(),
        future: FutureWorkers { is_declared: has_several, is_size_pending: has_several, ..workers },
        max: limits.max,
        position,
        prefixes,
        problems,
        queried: None,
        query_error: None,
        offer_at: Some(Instant::now()),
        offer_error: None,
        shortfall: None,
        eager_surveys: 0,
        plan: Plan::new(limits, traits),
        is_acting: false,
        drains,
        draining: SortedMap::new(),
        gone: BTreeSet::new(),
    };
    // Register the kind now, so that all kinds are registered before any of them makes its first survey.
    provisioner.publish();

    // Drains run concurrently with the main loop, so that they continue while the provisioner waits for its provider.
    let (finished, outcomes) = mpsc::unbounded_channel();
    let drains = stream::poll_fn(move |cx| requested.poll_recv(cx)).for_each_concurrent(None, move |drain| {
        let finished = finished.clone();
        async move {
            if let Some(drained) = drain.await {
                let _ = finished.send(drained);
            }
        }
    });
    futures_util::future::join(provisioner.serve(outcomes), drains).map(|(never, ())| never).boxed()
}

fn now() -> std::time::Instant {
    Instant::now().into_std()
}

impl Drop for Provisioner<'_> {
    fn drop(&mut self) {
        self.control.batch_supply().remove(&self.future.prefix);
        self.problems.set(self.position, None);
    }
}

impl Provisioner<'_> {
    async fn serve(mut self, mut drained: mpsc::UnboundedReceiver<Drained>) -> ! {
        let mut forgotten = self.control.subscribe_forgotten();
        let mut wanted = self.control.batch_supply().wanted();
        let mut surveys = interval(SURVEY_INTERVAL);
        surveys.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                Ok(worker) = forgotten.recv() => self.plan.handle_forgotten(now(), &worker),
                Some((worker, outcome)) = drained.recv() => self.handle_drained(&worker, outcome).await,
                _ = surveys.tick() => {
                    self.learn_offer().await;
                    Box::pin(self.run_survey()).await;
                    if self.eager_surveys > 0 {
                        self.eager_surveys -= 1;
                        surveys.reset_after(EAGER_INTERVAL);
                    }
                }
                Ok(()) = wanted.changed() => if self.eager_surveys == 0 && !self.plan.has_batches(now()) {
                    self.eager_surveys = EAGER_SURVEYS;
                    surveys.reset_after(EAGER_INTERVAL);
                },
            }
            self.publish();
        }
    }

    /// Returns the suffix of the key under which the kind's delay is recorded.
    fn delay_key(&self) -> &str {
        if self.position == 0 { "" } else { &self.future.prefix }
    }

    /// Updates the node's notice, and passes the current description of this kind's future workers to the batch service.
    fn publish(&mut self) {
        let problems = self.plan.problems().or(self.query_error.clone()).or(self.shortfall.clone());
        let problems = if self.is_acting { problems.or_else(|| self.orphan()) } else { None };
        let offer_error = self.offer_error.as_ref().filter(|error| error.kind != FailureKind::AtLimit);
        self.problems.set(self.position, problems.or(offer_error.map(ToString::to_string)));

        self.future.delay = serde_json::from_slice(&self.control.machines().delay(self.delay_key())).ok();
        self.future.is_exhausted = self.plan.is_exhausted(now()) || self.shortfall.is_some();
        self.future.unused_by_batches = self.plan.unused_by().clone();
        self.future.is_unused_by_jobs = self.plan.has_unplaceable_instances();
        self.future.spare = if self.shortfall.is_some() { 0 } else { self.plan.spare(now()) };
        if self.max > 0 {
            self.control.batch_supply().set(self.future.clone());
        }
    }

    /// Returns a warning if a recorded machine belongs to an additional kind that has been removed from the configuration. No
    /// provider is left that could stop such a machine.
    fn orphan(&self) -> Option<String> {
        let further = format!("{}.", self.future.prefix);
        let is_orphan = |worker: &NodeId| {
            let has_kind = |prefix| worker.as_str().starts_with(&format!("{prefix}-"));
            worker.as_str().starts_with(&further) && !self.prefixes.iter().any(has_kind)
        };

        let worker = self.control.machines().list().into_iter().find(is_orphan)?;
        Some(format!(
            "the machine {worker} may still exist, but its kind was removed: restore the kind with max = 0 until its \
             machines have stopped"
        ))
    }

    /// Requests the size and the time limit of a worker from the provider, if a request is due. Every control node does this,
    /// because each of them needs the information to admit batches.
    async fn learn_offer(&mut self) {
        if self.offer_at.is_none_or(|due| Instant::now() < due) {
            return;
        }

        match self.provider.offer().await {
            Ok(offer) => {
                self.future.time_limit = offer.time_limit;
                self.future.size =
                    self.declared.iter().fold(offer.size, |size, (name, amount)| size.with(name, amount));
                self.future.is_size_pending = false;
                self.offer_at = None;
                self.offer_error = None;
            }
            Err(error) => {
                let delay = if error.kind == FailureKind::AtLimit { LIMIT_RETRY } else { STATUS_INTERVAL };
                self.offer_at = Some(Instant::now() + delay);
                self.offer_error = Some(error);
            }
        }
        self.publish();
    }

    /// If a query is due, asks the provider for the status of the machines whose workers are not connected, and adds it to
    /// `seen`.
    async fn query_provider(&mut self, seen: &mut Snapshot) {
        let absent: BTreeSet<_> =
            seen.recorded.iter().filter(|it| !seen.workers.contains_key(*it)).cloned().collect();
        if absent.is_empty() || !self.traits.has_status {
            (self.queried, self.query_error) = (None, None);
            return;
        }
        if let Some((at, workers)) = &mut self.queried {
            workers.retain(|worker| absent.contains(worker));
            if at.elapsed() < STATUS_INTERVAL && *workers == absent {
                return;
            }
        }
        let status = self.provider.status(&absent).await;
        let error = status.as_ref().err().map(|error| format!("cannot query the machines: {error}"));
        if let (Some(error), None) = (&error, &self.query_error) {
            log::warn!("{error}");
        }

        if let Ok(mut listed) = status {
            let mut status_of = |worker| listed.remove(worker).map_or(Status::Unlisted, Status::from);
            seen.status = absent.iter().map(|worker| (worker.clone(), status_of(worker))).collect();
        }
        self.queried = Some((Instant::now(), absent));
        self.query_error = error;
    }

    /// Records in the cluster state why new workers are delayed, so that every control node can explain why a batch is
    /// waiting.
    async fn record_delay(&mut self) {
        let delay = match &self.offer_error {
            Some(error) if self.future.is_size_pending => Some(WaitReason {
                text: format!(
                    "The provider refuses further workers for now: {}.",
                    error.to_string().trim_end_matches('.')
                ),
                is_stalled: error.kind != FailureKind::AtLimit,
            }),
            _ => self.plan.delay(now()),
        };

        let report = delay.and_then(|delay| serde_json::to_vec(&delay).ok());
        if let Err(error) =
            self.control.machines().set_delay(self.delay_key(), report.unwrap_or_default().into()).await
        {
            log::debug!(%error, "cannot record why workers are delayed");
        }
    }

    /// Returns whether this control node is responsible for starting and stopping worker machines. It must be
    /// ready, be in the majority, and be the node chosen for this work.
    fn is_responsible(&self) -> bool {
        let work = NodeId::new(EVENT).expect("the name of the event is a valid name");
        // A node whose clock is wrong may reject the records of the other nodes. It then does not know which jobs are
        // waiting, and must not act.
        let is_in_sync = self.control.sync_state().borrow().is_whole;
        is_in_sync && self.control.owned(NodeId::clone).owns(&work)
    }

    /// Waits until this node's records are up to date. Returns `false` if there is no quorum.
    async fn catch_up(&mut self) -> bool {
        let caught_up = self.control.records().catch_up().await;
        caught_up.inspect_err(|error| log::debug!(%error, "provisioning is paused")).is_ok()
    }

    /// Removes a machine's record, unless the machine may still exist.
    async fn release(&mut self, worker: &NodeId) {
        if !self.plan.may_exist(worker) {
            self.gone.insert(worker.clone());
            self.remove_gone().await;
        }
    }

    /// Removes the records of the machines that are gone. Returns `false` if some are left.
    async fn remove_gone(&mut self) -> bool {
        while let Some(worker) = self.gone.first() {
            if let Err(error) = self.control.machines().remove(worker).await {
                log::warn!(%worker, %error, "cannot remove the record of a machine; will retry");
                return false;
            }
            self.gone.pop_first();
        }
        true
    }

    async fn run_survey(&mut self) {
        let was_acting = self.is_acting;
        let is_recorded = self.remove_gone().await;
        self.is_acting = self.is_responsible();
        if !self.is_acting {
            self.draining.values().for_each(AbortHandle::abort);
            return self.draining.clear();
        }
        if !was_acting {
            log::info!(
                "this control node is now the provisioner: it starts workers for waiting jobs and stops \
                 idle ones"
            );
            self.plan.handle_takeover();
        }
        if !is_recorded || !self.catch_up().await {
            return;
        }
        let Some((mut seen, nodes)) = survey::survey(&self.control, &self.future).await else { return };
        if !seen.batches.is_empty() || seen.waiting > 0 {
            self.eager_surveys = 0;
        }
        self.query_provider(&mut seen).await;
        self.compare_sizes(&nodes);

        let known = self.plan.problems();
        let entropy = &self.control.node.environment.entropy;
        let new_name =
            || worker_name(&self.future.prefix, entropy.bits64()).expect("the prefix is validated");
        let orders = self.plan.handle_snapshot(now(), &seen, new_name);
        if let Some(problems) = self.plan.problems().filter(|problems| Some(problems) != known.as_ref()) {
            log::warn!("{problems}");
        }
        let cancelled = self.draining.extract_if(|worker, _| !self.plan.is_draining(worker));
        cancelled.for_each(|(_, drain)| drain.abort());
        for order in orders {
            match order {
                Order::Start(worker) => self.start(&worker).await,
                Order::Drain(worker) => self.drain(worker, &nodes),
                // If the worker does not respond, the next survey repeats the order.
                Order::Resume(worker) => drop(self.control.worker(&worker).take_tasks().await),
                Order::StopDrained(worker) => self.stop_drained(&worker).await,
                Order::StopHeld(worker) => self.stop(&worker).await,
                Order::StopLost(worker) => self.stop_lost(&worker).await,
                Order::Forget(worker) => drop(self.control.forget(&worker).await),
            }
        }
        self.record_delay().await;
    }

    /// Compares the ready workers of this kind with its declared resources and labels. Sets `shortfall` if none of them has
    /// all that is declared, and clears it if one does. Does nothing if no worker is ready.
    fn compare_sizes(&mut self, nodes: &[NodeSummary]) {
        let is_sample = |it: &&NodeSummary| {
            it.status == NodeStatus::Ready
                && self.future.includes(&it.node)
                && !self.future.outdated.contains(&it.node)
        };
        if let Some(shortfall) = nodes
            .iter()
            .filter(is_sample)
            .map(|it| survey::shortfall(&self.declared, &self.future.labels, it))
            .min()
        {
            self.shortfall = shortfall;
        }
    }

    /// Records a machine, and then starts it.
    async fn start(&mut self, worker: &NodeId) {
        let future = &self.future;
        let added = self.control.machines().add(worker, self.max, |other| future.includes(other)).await;
        match added {
            Ok(true) => self.run_start(worker).await,
            // The kind has reached its maximum, because another control node has just started a machine.
            Ok(false) => return self.plan.handle_removed(worker),
            Err(error) => {
                log::warn!(%worker, %error, "cannot record a machine, so it was not started");
                self.plan.handle_removed(worker);
                // The write may have taken effect despite the error, so the record has to be removed later.
                self.gone.insert(worker.clone());
                return;
            }
        }
        self.release(worker).await;
    }

    async fn run_start(&mut self, worker: &NodeId) {
        let outcome = self.provider.start(worker).await;
        if let Some(refusal) = outcome.as_ref().err().filter(|error| error.kind == FailureKind::AtLimit) {
            log::debug!(%worker, %refusal, "the provider is at its limit");
            return self.plan.handle_at_limit(now(), worker, &refusal.to_string());
        }
        self.report(worker, "start", &outcome);
        let Err(failure) = outcome else { return self.plan.handle_started() };

        let mut may_exist = failure.kind == FailureKind::Unknown;
        // The provider may have created the machine before it failed.
        if matches!(failure.kind, FailureKind::Failed | FailureKind::Exited)
            && let Err(error) = self.provider.stop(worker).await
        {
            log::debug!(%worker, %error, "cannot clean up after a failed start");
            may_exist = true;
        }
        self.plan.handle_provider_failed(now(), worker, &failure.to_string());
        if !may_exist {
            self.plan.handle_removed(worker);
        }
    }

    fn drain(&mut self, worker: NodeId, nodes: &[NodeSummary]) {
        let draining: BTreeSet<NodeId> = self.draining.keys().cloned().collect();
        if let Some(set) = survey::pinning_set(&self.control, &worker, nodes, &draining) {
            if self.plan.handle_pinned(now(), &worker) {
                log::info!(%worker, %set, "keeping an idle worker: too few other workers can hold the replicas of this set");
            }
            return;
        }

        let (drain, handle) = abortable(self.drainer.drain(self.control.clone(), worker.clone(), DRAIN_MAX));
        self.draining.insert(worker.clone(), handle);
        let _ = self.drains.send(drain.map(|outcome| Some((worker, outcome.ok()?))).boxed());
    }

    async fn handle_drained(&mut self, worker: &NodeId, outcome: Result<(), String>) {
        // The drain may have ended just before it was cancelled.
        if self.draining.remove(worker).is_some() {
            match outcome {
                Ok(()) => self.stop_drained(worker).await,
                Err(error) => self.keep(worker, &error),
            }
        }
    }

    fn keep(&mut self, worker: &NodeId, reason: &str) {
        log::info!(%worker, %reason, "cannot drain an idle worker; will retry later");
        self.plan.handle_drain_failed(now(), worker);
    }

    async fn stop_drained(&mut self, worker: &NodeId) {
        // Confirm that the worker is still drained: since the drain, the provider may have taken minutes for
        // other machines.
        match self.drainer.confirm(self.control.clone(), worker.clone()).await {
            Ok(()) => self.stop(worker).await,
            Err(error) => self.keep(worker, &error),
        }
    }

    async fn stop_lost(&mut self, worker: &NodeId) {
        // The worker may have come back since the survey.
        if self
            .control
            .nodes()
            .await
            .nodes
            .iter()
            .all(|node| node.node != *worker || !node.status.runs_requests())
        {
            self.stop(worker).await;
            // Forgetting the worker removes its credential, and lets its items run again immediately.
            if self.traits.is_temporary && self.plan.has_ended(worker) {
                self.control.forget(worker).await;
            }
        }
    }

    /// Stops a machine, and then removes its record.
    async fn stop(&mut self, worker: &NodeId) {
        if !self.catch_up().await {
            // A later survey orders the stop again.
            if self.plan.is_draining(worker) {
                self.plan.handle_drain_failed(now(), worker);
            }
            return;
        }
        let outcome = self.provider.stop(worker).await;
        self.report(worker, "end", &outcome);
        match outcome {
            Ok(()) => self.plan.handle_stopped(now(), worker),
            Err(failure) => self.plan.handle_stop_failed(now(), worker, &failure.to_string()),
        }
        self.release(worker).await;
    }

    fn report(&self, worker: &NodeId, action: &str, outcome: &Result<(), ProvisionError>) {
        match outcome {
            Ok(()) => log::info!(%worker, "ran the provisioning program to {action} a worker"),
            Err(failure) => log::warn!(%worker, "cannot {action} a worker: {failure}"),
        }
        // Events reach every worker, so they omit the provider's message, which may reveal details of the cloud
        // account.
        let error = outcome.as_ref().err().map(|failure| &failure.summary);
        let event = json!({ "worker": worker.as_str(), "what": action, "error": error });
        if let Err(error) = self.control.publish(EVENT, event.to_string()) {
            log::debug!(%error, "cannot publish a provisioning event");
        }
    }
}
