//! Autoscaling: starts worker machines while jobs or batches wait for capacity, and stops machines that are
//! idle or dead.
//!
//! The `plan` module decides, and this module executes its orders. If several control nodes have the same
//! configuration, only one of them acts; it is chosen in the same way as a job's supervisor. Each machine is
//! recorded in the cluster state from before its start until after its stop, so a failover forgets none.

mod plan;
mod provider;
mod slurm;
mod survey;
mod token;

use std::collections::BTreeSet;
use std::time::Duration;

use phalanx::{Control, Entropy, NodeId, NodeSummary, OperatorRole, Permissions, SystemEntropy};
use phalanx_base::sorted::SortedMap;
use phalanx_batch::internal::FutureWorkers;
use phalanx_operator::api::Context;
use phalanx_operator::forms::ApiError;
use phalanx_operator::forms::leaving::{DrainKind, Leaving};
use phalanx_operator::{Door, Visitor};
use serde_json::json;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::program::{self, FailureKind};
use crate::config::{ProviderSettings, Provision};
use plan::{Order, Plan, Snapshot, Traits};
use provider::Provider;
pub(crate) use slurm::Shape as SlurmShape;
use slurm::Slurm;
use token::Tokens;

/// Interval between surveys, in which the provisioner reads the state of the cluster's workers and jobs.
const SURVEY_INTERVAL: Duration = Duration::from_secs(5);

/// The interval and the maximum number of the extra surveys that look for a batch which was just admitted.
const EAGER_INTERVAL: Duration = Duration::from_millis(100);
const EAGER_SURVEYS: u32 = 20;

/// Interval between queries of the provider, while the same workers are absent.
const STATUS_INTERVAL: Duration = Duration::from_secs(30);

/// The timeout for draining an idle worker. During the drain, the worker refuses tasks while its replicas
/// move to other workers. Unfinished transfers continue after the timeout, so that a later drain succeeds.
const DRAIN_MAX: Duration = Duration::from_secs(2 * 60);

/// Name of the cluster event that reports each start and stop of a machine.
const EVENT: &str = "phalanx.provision";

struct Provisioner {
    control: Control,
    provider: Provider,
    traits: Traits,
    tokens: Tokens,
    future: FutureWorkers,
    max: usize,
    /// When the provider was last queried, and about which workers.
    queried: Option<(Instant, BTreeSet<NodeId>)>,
    query_error: Option<String>,
    /// When to check the Slurm options next, and why the last check has failed.
    check_at: Instant,
    check_error: Option<String>,
    eager_surveys: u32,
    plan: Plan,
    is_acting: bool,
    drains: JoinSet<(NodeId, Result<(), ApiError>)>,
    draining: SortedMap<NodeId, AbortHandle>,
    /// The machines that are gone, and whose records are still to be removed.
    gone: BTreeSet<NodeId>,
}

/// Provisions workers until the future is dropped.
pub(super) async fn run(control: Control, provision: Provision, cluster: String) {
    let mut forgotten = control.subscribe_forgotten();
    let mut surveys = interval(SURVEY_INTERVAL);
    surveys.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let supply = control.batch_supply();
    let mut this = Provisioner::new(control, provision, cluster);
    this.publish();
    loop {
        tokio::select! {
            biased;
            Ok(worker) = forgotten.recv() => this.plan.handle_forgotten(now(), &worker),
            Some(drained) = this.drains.join_next() => match drained {
                Ok((worker, outcome)) => this.handle_drained(&worker, outcome).await,
                Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                Err(_) => {}
            },
            _ = surveys.tick() => {
                this.check_options().await;
                Box::pin(this.run_survey()).await;
                if this.eager_surveys > 0 {
                    this.eager_surveys -= 1;
                    surveys.reset_after(EAGER_INTERVAL);
                }
            }
            () = supply.wanted() => if this.eager_surveys == 0 && !this.plan.has_batches(now()) {
                this.eager_surveys = EAGER_SURVEYS;
                surveys.reset_after(EAGER_INTERVAL);
            },
        }
        this.publish();
    }
}

fn now() -> std::time::Instant {
    Instant::now().into_std()
}

impl Drop for Provisioner {
    fn drop(&mut self) {
        let workers = self.control.machines().list();
        let names = Vec::from_iter(workers.iter().filter(|it| self.future.includes(it)).map(NodeId::as_str));
        if self.future.is_slurm && !names.is_empty() {
            tracing::warn!(
                "the Slurm jobs keep running, so that this node can reuse them if it restarts; to end them: \
                 scancel $(squeue -h -o %i -n {})",
                names.join(",")
            );
        }
    }
}

impl Provisioner {
    fn new(control: Control, provision: Provision, cluster: String) -> Self {
        let Provision { provider, prefix, limits, is_advertised } = provision;
        let mut future = FutureWorkers { prefix, ..FutureWorkers::default() };
        let (has_status, is_temporary, provider) = match provider {
            ProviderSettings::Programs(programs) => {
                (programs.status.is_some(), programs.is_temporary, Provider::Programs { programs, cluster })
            }
            ProviderSettings::Slurm(slurm) => {
                let slurm = Slurm::new(slurm, limits);
                (future.is_slurm, future.outdated) = (true, slurm.outdated_workers());
                (true, true, Provider::Slurm(Box::new(slurm)))
            }
        };
        let traits = Traits { has_status, is_temporary };
        Self {
            tokens: Tokens { control: control.clone(), is_advertised },
            control,
            provider,
            traits,
            future,
            max: limits.max,
            queried: None,
            query_error: None,
            check_at: Instant::now(),
            check_error: None,
            eager_surveys: 0,
            plan: Plan::new(limits, traits),
            is_acting: false,
            drains: JoinSet::new(),
            draining: SortedMap::new(),
            gone: BTreeSet::new(),
        }
    }

    /// Updates the node's notice, and what its batch service knows about future workers.
    fn publish(&mut self) {
        let problems = self.plan.problems().or(self.query_error.clone()).filter(|_| self.is_acting);
        self.control.set_provisioning_notice(problems.or(self.check_error.clone()));
        self.future.delay = serde_json::from_slice(&self.control.machines().delay()).ok();
        if self.max > 0 {
            self.control.batch_supply().set(self.future.clone());
        }
    }

    /// Learns the size of a worker from Slurm. Every control node needs it, because each admits batches.
    async fn check_options(&mut self) {
        let Provider::Slurm(slurm) = &mut self.provider else { return };
        if slurm.shape.is_some() || self.check_at <= Instant::now() {
            let shape = slurm.check().await;
            self.check_at = Instant::now() + STATUS_INTERVAL;
            self.check_error = shape.as_ref().err().map(ToString::to_string);
            if let Ok(shape) = shape {
                (self.future.time_limit, self.future.size) = (shape.time_for_items(), shape.size);
            }
            self.publish();
        }
    }

    /// Adds the provider's status of the machines whose workers are not connected, if a query is due.
    async fn query_provider(&mut self, seen: &mut Snapshot) {
        let absent: BTreeSet<_> =
            seen.recorded.iter().filter(|it| !seen.workers.contains_key(*it)).cloned().collect();
        if absent.is_empty() {
            (self.queried, self.query_error) = (None, None);
            return;
        }
        if let Some((at, workers)) = &mut self.queried {
            workers.retain(|worker| absent.contains(worker));
            if at.elapsed() < STATUS_INTERVAL && *workers == absent {
                return;
            }
        }
        let status = self.provider.status(&absent, &self.tokens).await;
        let error = status.as_ref().err().map(|error| format!("cannot query the machines: {error}"));
        if let (Some(error), None) = (&error, &self.query_error) {
            tracing::warn!("{error}");
        }
        (self.queried, self.query_error) = (Some((Instant::now(), absent)), error);
        seen.status = status.unwrap_or_default();
    }

    /// Records why further workers are delayed, so that every control node can explain a batch's wait.
    async fn record_delay(&self) {
        let report = self.plan.delay(now()).and_then(|delay| serde_json::to_vec(&delay).ok());
        if let Err(error) = self.control.machines().set_delay(report.unwrap_or_default().into()).await {
            tracing::debug!(%error, "cannot record why workers are delayed");
        }
    }

    /// Returns whether this control node is responsible for starting and stopping worker machines. It must be
    /// ready, be in the majority, and be the node chosen for this work.
    fn is_responsible(&self) -> bool {
        let work = NodeId::new(EVENT).expect("the name of the event is a valid name");
        // A node that rejects the others' records because of its clock does not know the waiting jobs.
        let is_in_sync = self.control.sync_state().borrow().is_whole;
        is_in_sync && self.control.owned(NodeId::clone).owns(&work)
    }

    /// Waits until this node's records are up to date. Returns `false` if there is no quorum.
    async fn catch_up(&self) -> bool {
        let caught_up = self.control.records().catch_up().await;
        caught_up.inspect_err(|error| tracing::debug!(%error, "provisioning is paused")).is_ok()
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
                tracing::warn!(%worker, %error, "cannot remove the record of a machine; will retry");
                return false;
            }
            self.gone.pop_first();
        }
        true
    }

    async fn run_survey(&mut self) {
        let (was_acting, is_recorded) = (self.is_acting, self.remove_gone().await);
        self.is_acting = self.is_responsible();
        if !self.is_acting {
            self.drains.abort_all();
            return self.draining.clear();
        }
        if !was_acting {
            tracing::info!(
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
        let known = self.plan.problems();
        let orders = self.plan.handle_snapshot(now(), &seen, || new_name(&self.future.prefix));
        if let Some(problems) = self.plan.problems().filter(|problems| Some(problems) != known.as_ref()) {
            tracing::warn!("{problems}");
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
                Order::StopLost(worker) => self.stop_lost(&worker).await,
                Order::Forget(worker) => drop(self.control.forget(&worker).await),
            }
        }
        self.record_delay().await;
    }

    /// Records a machine, and then starts it.
    async fn start(&mut self, worker: &NodeId) {
        let added = self.control.machines().add(worker, self.max, |other| self.future.includes(other)).await;
        match added {
            Ok(true) => self.run_start(worker).await,
            // Another control node has just started a machine.
            Ok(false) => return self.plan.handle_removed(worker),
            Err(error) => {
                tracing::warn!(%worker, %error, "cannot record a machine, so it was not started");
                self.plan.handle_removed(worker);
                // The write may have taken effect.
                self.gone.insert(worker.clone());
                return;
            }
        }
        self.release(worker).await;
    }

    async fn run_start(&mut self, worker: &NodeId) {
        let outcome = self.provider.start(worker, &self.tokens).await;
        self.report(worker, "start", &outcome);
        let Err(failure) = outcome else { return };
        let mut may_exist = failure.kind == FailureKind::Unknown;
        if failure.kind == FailureKind::Exited {
            // Run `stop` to clean up, because `start` may have created the machine before it failed. Usually
            // no machine exists, and `stop` fails too.
            if let Err(error) = self.provider.stop(worker).await {
                tracing::debug!(%worker, %error, "cannot clean up after a failed start");
                may_exist = self.traits.has_status;
            }
        }
        self.plan.handle_start_failed(now(), worker, &failure.to_string());
        if !may_exist {
            self.plan.handle_removed(worker);
        }
    }

    fn drain(&mut self, worker: NodeId, nodes: &[NodeSummary]) {
        let draining: BTreeSet<NodeId> = self.draining.keys().cloned().collect();
        if let Some(set) = survey::pinning_set(&self.control, &worker, nodes, &draining) {
            if self.plan.handle_pinned(now(), &worker) {
                tracing::info!(%worker, %set, "keeping an idle worker: too few other workers can hold the replicas of this set");
            }
            return;
        }
        let (control, name) = (self.control.clone(), worker.clone());
        let drain = self.drains.spawn(async move {
            let outcome = async { drain_operation(&control, &name).await?.drain(DRAIN_MAX, None).await };
            let outcome = Box::pin(outcome).await;
            (name, outcome)
        });
        self.draining.insert(worker, drain);
    }

    async fn handle_drained(&mut self, worker: &NodeId, outcome: Result<(), ApiError>) {
        // The drain may have ended just before it was cancelled.
        if self.draining.remove(worker).is_some() {
            match outcome {
                Ok(()) => self.stop_drained(worker).await,
                Err(error) => self.keep(worker, &error),
            }
        }
    }

    fn keep(&mut self, worker: &NodeId, reason: &ApiError) {
        tracing::info!(%worker, %reason, "cannot drain an idle worker; will retry later");
        self.plan.handle_drain_failed(now(), worker);
    }

    async fn stop_drained(&mut self, worker: &NodeId) {
        // Confirm that the worker is still drained: since the drain, the `start` and `stop` programs for
        // other machines may have run for minutes.
        let confirmed = async { drain_operation(&self.control, worker).await?.confirm_drained().await };
        match Box::pin(confirmed).await {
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
            // This removes the worker's credential, and lets its items run again at once.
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

    fn report(&self, worker: &NodeId, action: &str, outcome: &Result<(), program::Failure>) {
        match outcome {
            Ok(()) => tracing::info!(%worker, "ran the provisioning program to {action} a worker"),
            Err(failure) => tracing::warn!(%worker, "cannot {action} a worker: {failure}"),
        }
        // Events reach every worker, so they omit the program's output, which may reveal details of the cloud
        // account.
        let error = outcome.as_ref().err().map(|failure| &failure.summary);
        let event = json!({ "worker": worker.as_str(), "what": action, "error": error });
        if let Err(error) = self.control.publish(EVENT, event.to_string()) {
            tracing::debug!(%error, "cannot publish a provisioning event");
        }
    }
}

/// Creates the operation that drains a worker. `phalanx node drain` uses the same operation, so the same
/// safety checks apply.
async fn drain_operation(control: &Control, worker: &NodeId) -> Result<Leaving, ApiError> {
    Ok(Leaving::new(context(control), worker).await?.with_kind(DrainKind::ScaleDown))
}

fn context(control: &Control) -> Context {
    Door::new(control).context(&Visitor::new("provision", Permissions::new(OperatorRole::Admin)))
}

/// Generates a random name for a new worker.
fn new_name(prefix: &str) -> NodeId {
    let number = SystemEntropy::new().bits64() & 0xffff_ffff;
    NodeId::new(&format!("{prefix}-{number:08x}"))
        .expect("the configuration has validated the prefix and its length")
}
