//! Drives the repair coordinator for this control node's share of the sets: polls the workers, and runs the
//! steps that the core plans.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use phalanx_base::NodeId;
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_data::wire::CopyError;
use phalanx_data::{DataWorker, Keeper, KnownSet, NoAnswer, SetName, Step};
use phalanx_jobs::Nodes;
use phalanx_membership::ClusterView;
use phalanx_node_core::internal::{ControlContext, Owned, hashed_key, until};
use phalanx_placement::Metrics;
use tokio::sync::watch;
use tokio::time::Instant;

use super::context::{DataContext, Report, is_replica_class, record, reports};
use super::steps::{Action, Outcome, RepairStep, ReplicaSetChanges};
use crate::labels::with_assigned_labels;
use crate::log;

/// The interval between polls of the workers while no repair is needed. In large clusters it grows with the
/// number of storage workers.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
const POLL_INTERVAL_PER_WORKER: Duration = Duration::from_millis(5);

/// The delay between a change and the next poll of the workers.
const POLL_AFTER_CHANGE: Duration = Duration::from_millis(500);

/// The maximum number of repair steps in flight, in total and per worker. Workers also have to serve clients.
const STEPS_MAX: usize = 32;
const STEPS_PER_WORKER_MAX: usize = 4;

/// The result of one of the repair driver's asynchronous operations.
enum Completion {
    Polled(Nodes, SortedMap<NodeId, Report>),
    Placed(SetName),
    StepFinished(Box<RepairStep>, Result<Outcome, NoAnswer>),
}

/// The task that monitors and repairs the sets assigned to this control node.
pub(crate) struct RepairDriver {
    context: Arc<DataContext>,
    owned: Owned<SetName>,
    view: watch::Receiver<Arc<ClusterView>>,
    changes: watch::Receiver<()>,
    core: Keeper,
    /// Sets whose new replica sets are being published.
    placing: SortedSet<SetName>,
    /// The data sets for which a warning was already logged that they may mix objects from before and after a
    /// removal of the data set.
    merged: SortedSet<SetName>,
    waiting: VecDeque<RepairStep>,
    in_flight: Vec<RepairStep>,
    work: FuturesUnordered<BoxFuture<'static, Completion>>,
    poll_at: Option<Instant>,
    is_polling: bool,
    /// Whether replicas have changed since the last poll, so that further steps may be possible.
    has_changed: bool,
}

impl RepairDriver {
    pub(crate) fn new(cx: &ControlContext, context: Arc<DataContext>) -> Self {
        Self {
            changes: context.catalog.changes(),
            context,
            owned: cx.owned(|set| hashed_key(&format!("data {set}"))),
            view: cx.control.membership.view(),
            core: Keeper::default(),
            placing: SortedSet::new(),
            merged: SortedSet::new(),
            waiting: VecDeque::new(),
            in_flight: Vec::new(),
            work: FuturesUnordered::new(),
            poll_at: Some(Instant::now()),
            is_polling: false,
            has_changed: false,
        }
    }

    /// Runs until the node stops.
    pub(crate) async fn run(mut self) {
        while self.turn().await {}
    }

    async fn turn(&mut self) -> bool {
        tokio::select! {
            biased;
            Some(done) = self.work.next() => self.handle(done),
            changed = self.changes.changed() => match changed {
                Ok(()) => self.poll_soon(),
                Err(_) => return false,
            },
            changed = self.owned.changed() => match changed {
                Some(_) => self.poll_soon(),
                None => return false,
            },
            () = until(self.poll_at) => {
                self.poll_at = None;
                self.poll_workers();
            }
        }
        self.start_queued_steps();
        true
    }

    fn poll_soon(&mut self) {
        let soon = Instant::now() + POLL_AFTER_CHANGE;
        self.poll_at = Some(self.poll_at.map_or(soon, |at| at.min(soon)));
    }

    /// Starts fetching the list of the cluster's workers, and asking each worker that stores data which
    /// replicas it holds.
    fn poll_workers(&mut self) {
        let sets = self.context.catalog.list().into_iter().map(|(name, _)| name);
        for lost in self.owned.update(self.owned.authority(), sets) {
            self.core.handle_let_go(&lost);
        }
        if self.owned.keys().is_empty() {
            self.context.stats.update(SortedMap::new());
        }
        if self.is_polling || self.owned.keys().is_empty() {
            // A change of the assigned sets triggers an earlier poll.
            self.poll_at = (!self.is_polling).then(|| Instant::now() + POLL_INTERVAL);
            return;
        }
        self.is_polling = true;
        let context = self.context.clone();
        self.work.push(Box::pin(async move {
            let nodes = with_assigned_labels(&context.records, context.service.nodes().await);
            let with_data = nodes.nodes.iter().filter(|node| node.classes.iter().any(is_replica_class));
            let reports = reports(context.as_ref(), with_data.map(|node| node.node.clone()).collect()).await;
            Completion::Polled(nodes, reports)
        }));
    }

    fn handle(&mut self, done: Completion) {
        match done {
            Completion::Polled(nodes, reports) => {
                self.is_polling = false;
                self.handle_poll(nodes, reports);
            }
            Completion::Placed(set) => {
                self.placing.remove(&set);
                self.poll_soon();
            }
            Completion::StepFinished(work, outcome) => {
                self.in_flight.retain(|other| *other != *work);
                self.handle_step_result(&work, outcome);
            }
        }
    }

    fn handle_step_result(&mut self, work: &RepairStep, outcome: Result<Outcome, NoAnswer>) {
        let RepairStep { shard, orders, worker, action } = work;
        match outcome {
            Ok(Outcome::Received(from, transferred)) => {
                // A transfer from a former replica counts as a change even if it copied nothing, because that
                // replica can then be released.
                self.has_changed |= transferred.entries > 0 || !orders.places.present.contains(&from);
                self.core.handle_given(shard, &from, worker, transferred.number, transferred.entries);
                self.context.stats.add_repaired(transferred.entries);
            }
            Ok(Outcome::Repaired(entries)) => {
                self.has_changed |= entries > 0;
                if let Action::Fill(sources) = action {
                    self.has_changed = true;
                    // A former replica takes no writes, so after the fill it has no more entries to transfer
                    // to this worker.
                    for former in sources.iter().filter(|source| orders.places.former.contains(*source)) {
                        self.core.handle_given(shard, former, worker, orders.places.number, 0);
                    }
                }
                self.context.stats.add_repaired(entries);
            }
            Ok(Outcome::Released) => {
                self.has_changed = true;
                self.core.handle_released(shard, worker, orders.places.number);
            }
            Ok(Outcome::Notified(replica_set)) => {
                self.has_changed |= replica_set.number > orders.places.number;
                self.core.handle_told(shard, worker, replica_set);
            }
            Ok(Outcome::Damaged) => self.has_changed = true,
            Ok(Outcome::Unchanged) => {}
            Err(NoAnswer::Copy(CopyError::Corrupt)) => log::warn!(
                shard = %shard,
                %worker,
                "cannot repair some objects, because no replica supplied intact bytes; write or remove them again"
            ),
            Err(error) => log::debug!(shard = %shard, %worker, ?action, %error, "a repair step failed"),
        }
    }

    fn handle_poll(&mut self, nodes: Nodes, reports: SortedMap<NodeId, Report>) {
        let workers = u32::try_from(reports.len()).unwrap_or(u32::MAX);
        self.poll_at = Some(Instant::now() + POLL_INTERVAL.max(POLL_INTERVAL_PER_WORKER * workers));
        // The workers of an unreachable control node will soon fail over, so they must not count as lost.
        let is_complete = {
            let view = self.view.borrow();
            !nodes.silent.iter().any(|control| view.is_alive(control))
        };
        if !is_complete {
            return self.poll_soon();
        }
        let now = Instant::now().into_std();
        let with_reports = nodes.nodes.into_iter().filter(|node| reports.contains_key(&node.node));
        self.core.handle_workers(with_reports.map(|node| DataWorker {
            metrics: Metrics::from(&node.usage),
            node: node.node,
            labels: node.labels,
            status: node.status,
        }));
        record(&mut self.core, reports);
        self.waiting.clear();
        let may_replace = self.context.service.may_replace();
        let mut seen = SortedMap::new();
        for set in self.owned.keys().clone() {
            let Some(known) = self.context.catalog.set(&set) else { continue };
            if self.core.has_unrecorded_removal(&set, &known.policy) && self.merged.insert(set.clone()) {
                log::warn!(
                    %set,
                    "a worker knows of a removal of this set that this control node has no record of; \
                     the set may mix objects from before and after that removal"
                );
            }
            let seed = self.context.entropy.bits64();
            let set_state = (&set, &known.policy, known.parts.as_slice());
            let steps = match self.placing.contains(&set) {
                true => Vec::new(),
                false => self.core.steps(now, set_state, may_replace, seed),
            };
            if !known.policy.is_removed {
                seen.insert(set.clone(), self.core.tally(now, set_state, may_replace));
            }
            self.plan(set, known, steps);
        }
        self.context.stats.update(seen);
    }

    /// Queues the repair steps of a set, and starts publishing its new replica sets.
    fn plan(&mut self, set: SetName, known: Arc<KnownSet>, steps: Vec<Step>) {
        let mut changes = ReplicaSetChanges::default();
        for step in steps {
            let (shard, worker, action) = match step {
                Step::Place(shard, replica_set) => {
                    changes.replica_sets.insert(shard.part, replica_set);
                    continue;
                }
                Step::Mark { of: shard, worker, filled } => {
                    changes.marks.entry((worker, filled)).or_default().push(shard.part);
                    continue;
                }
                Step::Give { of: shard, from, to } => (shard, to, Action::Receive(from)),
                Step::Fill { of: shard, from, to } => (shard, to, Action::Fill(from)),
                Step::Heal { of: shard, from, to } => (shard, to, Action::Heal(from)),
                Step::Tell { of: shard, worker } => (shard, worker, Action::Notify),
                Step::Release { of: shard, worker } => (shard, worker, Action::Release),
                // Ignore steps that a newer version of the core may add.
                _ => continue,
            };
            let orders = known.orders(shard.part);
            self.waiting.push_back(RepairStep { shard, orders, worker, action });
        }
        if !changes.replica_sets.is_empty() {
            let context = self.context.clone();
            self.placing.insert(set.clone());
            self.work.push(Box::pin(async move {
                if let Err(error) = changes.publish(&context, &set, &known).await {
                    log::warn!(%set, %error, "cannot commit new replica sets; will retry");
                }
                Completion::Placed(set)
            }));
        }
    }

    /// Starts queued repair steps, within the concurrency limits. If all steps have finished and any of them
    /// changed a replica, schedules a new poll of the workers.
    fn start_queued_steps(&mut self) {
        let mut deferred = VecDeque::new();
        while let Some(work) = self.waiting.pop_front() {
            if self.in_flight.iter().any(|other| work.duplicates(other)) {
                continue;
            }
            let steps_of = |worker: &NodeId| {
                self.in_flight.iter().filter(|other| other.workers().any(|it| it == worker)).count()
            };
            let is_busy = work.workers().any(|worker| steps_of(worker) >= STEPS_PER_WORKER_MAX);
            if is_busy || self.in_flight.len() >= STEPS_MAX {
                deferred.push_back(work);
                continue;
            }
            self.in_flight.push(work.clone());
            let context = self.context.clone();
            self.work.push(Box::pin(async move {
                let outcome = work.run(context).await;
                Completion::StepFinished(Box::new(work), outcome)
            }));
        }
        self.waiting = deferred;
        if self.waiting.is_empty() && self.in_flight.is_empty() && std::mem::take(&mut self.has_changed) {
            self.poll_soon();
        }
    }
}
