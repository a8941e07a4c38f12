//! Drives the repair coordinator for this control node's share of the sets: polls the workers, and runs the
//! steps that the core plans.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use phalanx_base::NodeId;
use phalanx_data::wire::CopyError;
use phalanx_data::{DataWorker, Keeper, KnownSet, NoAnswer, SetName, Step};
use phalanx_jobs::Nodes;
use phalanx_membership::ClusterView;
use phalanx_placement::Metrics;
use tokio::sync::watch;
use tokio::time::Instant;

use super::surroundings::{Report, Surroundings, is_copies, record, reports};
use super::work::{Action, Outcome, Placement, Work};
use crate::runtime::timer::until;
use crate::shared::cluster::Ownership;
use crate::shared::knowledge::Knowledge;
use crate::shared::labelling::as_written;

/// The interval between polls of the workers while no repair is needed. In large clusters it grows with the
/// number of storage workers.
const LOOK_INTERVAL: Duration = Duration::from_secs(10);
const LOOK_INTERVAL_PER_WORKER: Duration = Duration::from_millis(5);

/// The delay between a change and the next poll of the workers.
const LOOK_SOON: Duration = Duration::from_millis(500);

/// The maximum number of repair steps in flight, in total and per worker. Workers also have to serve clients.
const STEPS_MAX: usize = 32;
const STEPS_OF_WORKER_MAX: usize = 4;

/// The result of one of the repair driver's asynchronous operations.
enum Done {
    Looked(Nodes, BTreeMap<NodeId, Report>),
    Placed(SetName),
    Worked(Box<Work>, Result<Outcome, NoAnswer>),
}

/// The task that monitors and repairs the sets assigned to this control node.
pub(crate) struct Keeping {
    around: Arc<Surroundings>,
    ownership: watch::Receiver<Ownership>,
    view: watch::Receiver<Arc<ClusterView>>,
    changes: watch::Receiver<u64>,
    knowledge: watch::Receiver<Knowledge>,
    core: Keeper,
    mine: BTreeSet<SetName>,
    /// Sets whose new replica sets are being published.
    placing: BTreeSet<SetName>,
    /// Sets that were logged as merged with a removed set of the same name.
    merged: BTreeSet<SetName>,
    waiting: VecDeque<Work>,
    under_way: Vec<Work>,
    work: FuturesUnordered<BoxFuture<'static, Done>>,
    look_at: Option<Instant>,
    is_looking: bool,
    /// Whether replicas have changed since the last poll, so that further steps may be possible.
    has_changed: bool,
}

impl Keeping {
    pub(crate) fn new(
        around: Arc<Surroundings>,
        ownership: watch::Receiver<Ownership>,
        view: watch::Receiver<Arc<ClusterView>>,
    ) -> Self {
        Self {
            changes: around.known.changes(),
            knowledge: around.metadata.knowledge(),
            around,
            ownership,
            view,
            core: Keeper::default(),
            mine: BTreeSet::new(),
            placing: BTreeSet::new(),
            merged: BTreeSet::new(),
            waiting: VecDeque::new(),
            under_way: Vec::new(),
            work: FuturesUnordered::new(),
            look_at: Some(Instant::now()),
            is_looking: false,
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
                Ok(()) => self.look_soon(),
                Err(_) => return false,
            },
            // The node is assigned no sets until its metadata is in sync.
            changed = self.knowledge.changed() => match changed {
                Ok(()) => self.look_soon(),
                Err(_) => return false,
            },
            changed = self.ownership.changed() => match changed {
                Ok(()) => self.look_soon(),
                Err(_) => return false,
            },
            () = until(self.look_at) => {
                self.look_at = None;
                self.look();
            }
        }
        self.go_on();
        true
    }

    fn look_soon(&mut self) {
        let soon = Instant::now() + LOOK_SOON;
        self.look_at = Some(self.look_at.map_or(soon, |at| at.min(soon)));
    }

    /// Returns the sets assigned to this node. There are none while it lacks a majority or has not synced its
    /// metadata.
    fn share(&self) -> BTreeSet<SetName> {
        let serves = self.view.borrow().majority && self.around.metadata.knowledge().borrow().has_asked;
        let (ownership, me) = (self.ownership.borrow(), &self.view.borrow().local.node);
        let is_mine = |name: &SetName| serves && ownership.acting_owner(&place_of(name)).as_ref() == Some(me);
        self.around.known.list().into_iter().map(|(name, _)| name).filter(is_mine).collect()
    }

    /// Starts listing the cluster's workers, and querying those that store data for their replicas.
    fn look(&mut self) {
        let mine = self.share();
        for let_go in self.mine.difference(&mine) {
            self.core.handle_let_go(let_go);
        }
        self.mine = mine;
        if self.mine.is_empty() {
            self.around.kept.handle_seen(BTreeMap::new());
        }
        if self.is_looking || self.mine.is_empty() {
            // A change of the assigned sets triggers an earlier poll.
            self.look_at = (!self.is_looking).then(|| Instant::now() + LOOK_INTERVAL);
            return;
        }
        self.is_looking = true;
        let around = self.around.clone();
        self.work.push(Box::pin(async move {
            let nodes = as_written(&around.metadata, around.service.nodes().await).await;
            let with_data = nodes.nodes.iter().filter(|node| node.classes.iter().any(is_copies));
            let reports = reports(around.as_ref(), with_data.map(|node| node.node.clone()).collect()).await;
            Done::Looked(nodes, reports)
        }));
    }

    fn handle(&mut self, done: Done) {
        match done {
            Done::Looked(nodes, reports) => {
                self.is_looking = false;
                self.handle_looked(nodes, reports);
            }
            Done::Placed(set) => {
                self.placing.remove(&set);
                self.look_soon();
            }
            Done::Worked(work, outcome) => {
                self.under_way.retain(|other| *other != *work);
                self.handle_worked(&work, outcome);
            }
        }
    }

    fn handle_worked(&mut self, work: &Work, outcome: Result<Outcome, NoAnswer>) {
        let Work { of, orders, worker, action } = work;
        match outcome {
            Ok(Outcome::Received(from, given)) => {
                // A former replica with nothing left to transfer is released next.
                self.has_changed |= given.entries > 0 || !orders.places.present.contains(&from);
                self.core.handle_given(of, &from, worker, given.number, given.entries);
                self.around.kept.handle_given(given.entries);
            }
            Ok(Outcome::Repaired(entries)) => {
                self.has_changed |= entries > 0;
                if let Action::Fill(sources) = action {
                    self.has_changed = true;
                    // A former replica takes no writes, so it has nothing left for the replica that it has
                    // just filled.
                    for former in sources.iter().filter(|source| orders.places.former.contains(*source)) {
                        self.core.handle_given(of, former, worker, orders.places.number, 0);
                    }
                }
                self.around.kept.handle_given(entries);
            }
            Ok(Outcome::Released) => {
                self.has_changed = true;
                self.core.handle_released(of, worker, orders.places.number);
            }
            Ok(Outcome::Told(places)) => {
                self.has_changed |= places.number > orders.places.number;
                self.core.handle_told(of, worker, places);
            }
            Ok(Outcome::Damaged) => self.has_changed = true,
            Ok(Outcome::Unchanged) => {}
            Err(NoAnswer::Copy(CopyError::Corrupt)) => tracing::warn!(
                shard = %of,
                %worker,
                "cannot repair some objects, because no replica supplied intact bytes; write or remove them again"
            ),
            Err(error) => tracing::debug!(shard = %of, %worker, ?action, %error, "a repair step failed"),
        }
    }

    fn handle_looked(&mut self, nodes: Nodes, reports: BTreeMap<NodeId, Report>) {
        let workers = u32::try_from(reports.len()).unwrap_or(u32::MAX);
        self.look_at = Some(Instant::now() + LOOK_INTERVAL.max(LOOK_INTERVAL_PER_WORKER * workers));
        // The workers of an unreachable control node will soon fail over, so they must not count as lost.
        let is_whole = {
            let view = self.view.borrow();
            !nodes.silent.iter().any(|control| view.is_alive(control))
        };
        if !is_whole {
            return self.look_soon();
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
        let may_replace = self.around.service.may_replace();
        let mut seen = BTreeMap::new();
        for set in self.mine.clone() {
            let Some(known) = self.around.known.set(&set) else { continue };
            if self.core.has_unrecorded_removal(&set, &known.policy) && self.merged.insert(set.clone()) {
                tracing::warn!(
                    %set,
                    "a worker knows of a removal of this set that this control node has no record of; \
                     the set may mix objects from before and after that removal"
                );
            }
            let lot = self.around.entropy.bits64();
            let kept = (&set, &known.policy, known.parts.as_slice());
            let steps = match self.placing.contains(&set) {
                true => Vec::new(),
                false => self.core.steps(now, kept, may_replace, lot),
            };
            if !known.policy.is_removed {
                seen.insert(set.clone(), self.core.tally(now, kept, may_replace));
            }
            self.plan(set, &known, steps);
        }
        self.around.kept.handle_seen(seen);
    }

    /// Queues the repair steps of a set, and starts publishing its new replica sets.
    fn plan(&mut self, set: SetName, known: &KnownSet, steps: Vec<Step>) {
        let mut placement = Placement::default();
        for step in steps {
            let (of, worker, action) = match step {
                Step::Place(of, places) => {
                    placement.places.insert(of.part, places);
                    continue;
                }
                Step::Mark { of, worker, filled } => {
                    placement.marks.entry((worker, filled)).or_default().push(of.part);
                    continue;
                }
                Step::Give { of, from, to } => (of, to, Action::Receive(from)),
                Step::Fill { of, from, to } => (of, to, Action::Fill(from)),
                Step::Heal { of, from, to } => (of, to, Action::Heal(from)),
                Step::Tell { of, worker } => (of, worker, Action::Tell),
                Step::Release { of, worker } => (of, worker, Action::Release),
                // Ignore steps that a newer version of the core may add.
                _ => continue,
            };
            let orders = known.orders(of.part);
            self.waiting.push_back(Work { of, orders, worker, action });
        }
        if !placement.places.is_empty() {
            let around = self.around.clone();
            self.placing.insert(set.clone());
            self.work.push(Box::pin(async move {
                if let Err(error) = placement.publish(&around, &set).await {
                    tracing::warn!(%set, %error, "cannot persist the replica sets");
                }
                Done::Placed(set)
            }));
        }
    }

    /// Starts queued steps, within the concurrency limits. Once all have finished, schedules a poll if they
    /// changed any replica.
    fn go_on(&mut self) {
        let mut left = VecDeque::new();
        while let Some(work) = self.waiting.pop_front() {
            if self.under_way.iter().any(|other| work.duplicates(other)) {
                continue;
            }
            let of_worker = |worker: &NodeId| {
                self.under_way.iter().filter(|other| other.workers().any(|it| it == worker)).count()
            };
            let is_busy = work.workers().any(|worker| of_worker(worker) >= STEPS_OF_WORKER_MAX);
            if is_busy || self.under_way.len() >= STEPS_MAX {
                left.push_back(work);
                continue;
            }
            self.under_way.push(work.clone());
            let around = self.around.clone();
            self.work.push(Box::pin(async move {
                let outcome = work.run(around).await;
                Done::Worked(Box::new(work), outcome)
            }));
        }
        self.waiting = left;
        if self.waiting.is_empty() && self.under_way.is_empty() && std::mem::take(&mut self.has_changed) {
            self.look_soon();
        }
    }
}

/// Hashes a set's name to a node ID on the ring, so that the set gets a repair coordinator and standbys just
/// as a worker gets an owner.
fn place_of(set: &SetName) -> NodeId {
    let mut hasher = blake3::Hasher::new();
    hasher.update(b"data ").update(set.as_str().as_bytes());
    let mut bits = [0; 16];
    bits.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
    NodeId::from_bits(u128::from_le_bytes(bits))
}
