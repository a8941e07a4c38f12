//! Autoscaling: starts worker machines while jobs or batches wait for capacity, and stops machines that are
//! idle or dead.
//!
//! The `plan` module decides, and this module executes its orders. If several control nodes have the same
//! configuration, only one of them acts; it is chosen in the same way as a job's supervisor. Each machine is
//! recorded in the cluster state from before its start until after its stop, so a failover forgets none.

mod plan;
mod program;
mod survey;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use phalanx::{Control, Entropy, NodeId, NodeSummary, OperatorRole, Permissions, SystemEntropy};
use phalanx_operator::forms::ApiError;
use phalanx_operator::forms::leaving::{DrainKind, Leaving};
use phalanx_operator::{Door, Visitor};
use serde_json::json;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::config::Provision;
use plan::{Order, Plan};
use program::FailureKind;

/// Interval between surveys, in which the provisioner reads the state of the cluster's workers and jobs.
const SURVEY_INTERVAL: Duration = Duration::from_secs(5);

/// The timeout for draining an idle worker. During the drain, the worker refuses tasks while its replicas
/// move to other workers. Unfinished transfers continue after the timeout, so that a later drain succeeds.
const DRAIN_MAX: Duration = Duration::from_secs(2 * 60);

/// Name of the cluster event that reports each start and stop of a machine.
const EVENT: &str = "phalanx.provision";

struct Provisioner {
    control: Control,
    provision: Provision,
    cluster: String,
    plan: Plan,
    is_acting: bool,
    drains: JoinSet<(NodeId, Result<(), ApiError>)>,
    draining: BTreeMap<NodeId, AbortHandle>,
    /// The machines that are gone, and whose records are still to be removed.
    gone: BTreeSet<NodeId>,
}

/// Provisions workers until the future is dropped.
pub(super) async fn run(control: Control, provision: Provision, cluster: String) {
    let mut forgotten = control.subscribe_forgotten();
    let mut surveys = interval(SURVEY_INTERVAL);
    surveys.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (plan, drains, draining) = (Plan::new(provision.limits), JoinSet::new(), BTreeMap::new());
    let gone = BTreeSet::new();
    let mut this =
        Provisioner { control, provision, cluster, plan, is_acting: false, drains, draining, gone };
    loop {
        tokio::select! {
            biased;
            Ok(worker) = forgotten.recv() => this.plan.handle_forgotten(now(), &worker),
            Some(drained) = this.drains.join_next() => match drained {
                Ok((worker, outcome)) => this.handle_drained(&worker, outcome).await,
                Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                Err(_) => {}
            },
            _ = surveys.tick() => this.run_survey().await,
        }
        this.control.set_provisioning_notice(this.plan.problems().filter(|_| this.is_acting));
    }
}

fn now() -> std::time::Instant {
    Instant::now().into_std()
}

impl Provisioner {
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
        let prefix = &self.provision.prefix;
        let Some((seen, nodes)) = survey::survey(&self.control, prefix).await else { return };
        let orders = self.plan.handle_snapshot(now(), &seen, || new_name(prefix));
        let cancelled = self.draining.extract_if(.., |worker, _| !self.plan.is_draining(worker));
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
    }

    /// Records a machine, and then starts it.
    async fn start(&mut self, worker: &NodeId) {
        let (machines, Provision { prefix, limits, .. }) = (self.control.machines(), &self.provision);
        match machines.add(worker, limits.max, |other| survey::is_ours(other, prefix)).await {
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
        let outcome = program::run(&self.provision.start, worker, &self.cluster).await;
        self.report(worker, "start", &outcome);
        let Err(failure) = outcome else { return };
        if failure.kind == FailureKind::Exited {
            // Run `stop` to clean up, because `start` may have created the machine before it failed. Usually
            // no machine exists, and `stop` fails too.
            if let Err(error) = program::run(&self.provision.stop, worker, &self.cluster).await {
                tracing::debug!(%worker, %error, "cannot clean up after a failed start");
            }
        }
        self.plan.handle_start_failed(now(), worker, &failure.to_string());
        if failure.kind != FailureKind::Unknown {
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
        let outcome = program::run(&self.provision.stop, worker, &self.cluster).await;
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
    let cx = Door::new(control).context(&Visitor::new("provision", Permissions::new(OperatorRole::Admin)));
    Ok(Leaving::new(cx, worker).await?.with_kind(DrainKind::ScaleDown))
}

/// Generates a random name for a new worker.
fn new_name(prefix: &str) -> NodeId {
    let number = SystemEntropy::new().bits64() & 0xffff_ffff;
    NodeId::new(&format!("{prefix}-{number:08x}"))
        .expect("the configuration has validated the prefix and its length")
}
