//! A supervised job: its spec and its instances.
//!
//! This module only records input from workers. [`reconcile`](crate::reconcile) decides what to do about it,
//! once per batch of inputs.

mod orphans;
mod reports;
mod set_aside;
mod versions;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use phalanx_base::{NodeId, NodeStatus};

use crate::event::JobStatus;
use crate::instance::{Context, Instance};
use crate::job_record::TaskIdentity;
use crate::name::InstanceName;
use crate::nodes::Nodes;
use crate::placement::PlacementRules;
use crate::reconcile::INSTANCES_MAX;
use crate::record::InstanceRecord;
use crate::rollout::Rollout;
use crate::spec::{Count, JobSpec};
pub(crate) use orphans::Orphans;
use versions::{RecordKey, Stable};

/// The desired state of an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Desired {
    /// The instance should run.
    Run,
    /// The instance should not run for now, but its record is kept.
    Idle,
    /// The instance should be stopped and its record deleted.
    Remove,
}

#[derive(Debug)]
pub(crate) struct Job {
    pub(crate) spec: JobSpec,
    pub(crate) placement: PlacementRules,
    task: TaskIdentity,
    stable: Option<Stable>,
    /// Identifies the job record that was last handed to the driver.
    recorded: Option<RecordKey>,
    pub(crate) is_removed: bool,
    pub(crate) instances: BTreeMap<InstanceName, Instance>,
    pub(crate) orphans: Orphans,
    /// The workers whose tasks must be listed as soon as they are connected.
    pub(crate) workers_to_list: BTreeSet<NodeId>,
    pub(crate) rollout: Option<Rollout>,
    pub(crate) status: JobStatus,
    /// The instance count, reason and time of the last `JobEvent::Waiting`.
    pub(crate) last_waiting_event: Option<(usize, String, Instant)>,
    /// Whether an instance's backoff ends as soon as a full worker has capacity.
    pub(crate) awaits_capacity: bool,
    /// The number of placement decisions so far. It gives each decision a different random seed.
    pub(crate) placements: u64,
    pub(crate) wake_at: Option<Instant>,
}

impl Job {
    pub(crate) fn new(spec: JobSpec) -> Self {
        Self {
            placement: PlacementRules::new(&spec),
            task: TaskIdentity::of(&spec),
            stable: None,
            recorded: None,
            spec,
            is_removed: false,
            instances: BTreeMap::new(),
            orphans: Orphans::default(),
            workers_to_list: BTreeSet::new(),
            rollout: None,
            status: JobStatus::default(),
            last_waiting_event: None,
            awaits_capacity: false,
            placements: 0,
            wake_at: None,
        }
    }

    pub(crate) fn max_parallel(&self) -> usize {
        usize::try_from(self.spec.update.max_parallel).unwrap_or(usize::MAX)
    }

    /// Returns the instances that should run.
    pub(crate) fn wanted<'a>(&'a self, nodes: &'a Nodes) -> impl Iterator<Item = &'a Instance> {
        self.instances
            .values()
            .filter(|instance| self.desired(&instance.record.instance, nodes) == Desired::Run)
    }

    /// Merges another supervisor's record of an instance. The newer record wins. If the local record loses
    /// and names another attempt or worker, its task is stopped.
    pub(crate) fn adopt(&mut self, record: InstanceRecord, nodes: &Nodes, context: &mut Context<'_>) {
        let name = record.instance.clone();
        if let Some(own) = self.instances.get_mut(&name) {
            let recency = |record: &InstanceRecord| (record.attempt, record.revision);
            if recency(&record) <= recency(&own.record) {
                let is_conflict = record.attempt == own.record.attempt && !own.is_same_run(&record);
                if is_conflict && record.state.is_live() {
                    // Two supervisors each started this attempt. List the other worker so that its task is
                    // found and stopped.
                    self.workers_to_list.extend(record.place.as_ref().map(|place| place.node.clone()));
                }
                own.rewrite_if_overwritten(&record);
                return;
            }
            if own.keep_local_state(&record) {
                return;
            }
            if !own.is_same_run(&record) {
                self.abandon(&name, nodes, context.now);
            }
        } else if self.instances.len() >= INSTANCES_MAX {
            return;
        }
        if let Some(place) = &record.place {
            self.orphans.remove(&(name.clone(), record.attempt, place.node.clone()));
        }
        let lost = record.ended.iter().filter(|ended| ended.may_run);
        self.workers_to_list.extend(lost.filter_map(|ended| ended.node.clone()));
        self.instances.insert(name, Instance::adopt(record, &self.spec, context));
    }

    /// Turns the instance's live task into an orphan, because it is no longer the current attempt.
    fn abandon(&mut self, name: &InstanceName, nodes: &Nodes, now: Instant) {
        let Some(own) = self.instances.get(name).filter(|own| own.state().is_live()) else { return };
        let Some(place) = &own.record.place else { return };
        self.workers_to_list.insert(place.node.clone());
        if let Some(task) = &place.task {
            let orphan = (name.clone(), own.record.attempt, place.node.clone());
            self.orphans.add(now, orphan, task.clone(), nodes.listings());
        }
    }

    pub(crate) fn desired(&self, name: &InstanceName, nodes: &Nodes) -> Desired {
        let desired = match (name, self.spec.count) {
            _ if self.is_removed => Desired::Remove,
            (InstanceName::Index(index), Count::Exactly(count)) if *index < count => Desired::Run,
            (InstanceName::Node(node), Count::PerNode) => {
                self.desired_on(node, self.instances.get(name), nodes)
            }
            _ => Desired::Remove,
        };
        if desired == Desired::Run && self.spec.stopped { Desired::Idle } else { desired }
    }

    /// Returns the desired state of the per-node instance on worker `name`.
    fn desired_on(&self, name: &NodeId, instance: Option<&Instance>, nodes: &Nodes) -> Desired {
        let is_live = instance.is_some_and(|one| one.state().is_live());
        // A final result is kept while its worker is away, or the task would run again when the worker returns.
        let is_final =
            instance.is_some_and(|one| one.state().is_terminal() && !one.record.has_successor(&self.spec));
        let is_kept = is_live || is_final;
        let Some(node) = nodes.node(name) else {
            return if is_kept { Desired::Run } else { Desired::Remove };
        };
        let matches = self.placement.matches(node) || is_live && self.placement.may_stay_on(node);
        let takes_tasks = node.report.status.takes_tasks() || node.report.status == NodeStatus::NotConnected;
        match () {
            () if !matches || !is_live && nodes.is_revoked(name) => Desired::Remove,
            () if is_kept || takes_tasks => Desired::Run,
            // The record keeps the attempt number, which this boot of the worker remembers too.
            () if node.is_connected() => Desired::Idle,
            () => Desired::Remove,
        }
    }
}
