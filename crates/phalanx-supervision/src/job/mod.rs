//! A supervised job: its spec and its instances.
//!
//! This module only records input from workers. [`reconcile`](crate::reconcile) decides what to do about it,
//! once per batch of inputs.

mod aside;
mod reports;
mod strays;
mod versions;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use phalanx_base::{NodeId, NodeStatus};

use crate::event::JobStatus;
use crate::instance::{Instance, Moment};
use crate::job_record::TaskIdentity;
use crate::name::InstanceName;
use crate::nodes::Nodes;
use crate::placing::Placing;
use crate::reconcile::INSTANCES_MAX;
use crate::record::InstanceRecord;
use crate::rollout::Rollout;
use crate::spec::{Count, JobSpec};
pub(crate) use strays::Strays;
use versions::{RecordKey, Stable};

/// The desired state of an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    /// The instance should run.
    Run,
    /// The instance should not run for now, but its record is kept.
    Rest,
    /// The instance should be stopped and its record deleted.
    Go,
}

#[derive(Debug)]
pub(crate) struct Job {
    pub(crate) spec: JobSpec,
    pub(crate) placing: Placing,
    task: TaskIdentity,
    stable: Option<Stable>,
    /// Identifies the job record that was last handed to the driver.
    recorded: Option<RecordKey>,
    pub(crate) is_removed: bool,
    pub(crate) instances: BTreeMap<InstanceName, Instance>,
    pub(crate) strays: Strays,
    /// The workers whose tasks must be listed as soon as they are connected.
    pub(crate) sought: BTreeSet<NodeId>,
    pub(crate) rollout: Option<Rollout>,
    pub(crate) status: JobStatus,
    /// The instance count, reason and time of the last `JobEvent::Waiting`.
    pub(crate) explained: Option<(usize, String, Instant)>,
    /// Whether an instance's backoff ends as soon as a full worker has capacity.
    pub(crate) awaits_room: bool,
    /// The number of placement decisions so far. It gives each decision a different random seed.
    pub(crate) draws: u64,
    pub(crate) wake_at: Option<Instant>,
}

impl Job {
    pub(crate) fn new(spec: JobSpec) -> Self {
        Self {
            placing: Placing::new(&spec),
            task: TaskIdentity::of(&spec),
            stable: None,
            recorded: None,
            spec,
            is_removed: false,
            instances: BTreeMap::new(),
            strays: Strays::default(),
            sought: BTreeSet::new(),
            rollout: None,
            status: JobStatus::default(),
            explained: None,
            awaits_room: false,
            draws: 0,
            wake_at: None,
        }
    }

    pub(crate) fn max_parallel(&self) -> usize {
        usize::try_from(self.spec.update.max_parallel).unwrap_or(usize::MAX)
    }

    /// Returns the instances that should run.
    pub(crate) fn wanted<'a>(&'a self, nodes: &'a Nodes) -> impl Iterator<Item = &'a Instance> {
        self.instances.values().filter(|instance| self.fate(&instance.record.instance, nodes) == Fate::Run)
    }

    /// Merges another supervisor's record of an instance. The newer record wins. If the local record loses
    /// and names another attempt or worker, its task is stopped.
    pub(crate) fn adopt(&mut self, record: InstanceRecord, nodes: &Nodes, moment: &mut Moment<'_>) {
        let name = record.instance.clone();
        if let Some(own) = self.instances.get_mut(&name) {
            let newness = |record: &InstanceRecord| (record.attempt, record.revision);
            if newness(&record) <= newness(&own.record) {
                let is_rival = record.attempt == own.record.attempt && !own.is_same_run(&record);
                if is_rival && record.state.is_live() {
                    // Two supervisors each started this attempt. List the other worker so that its task is
                    // found and stopped.
                    self.sought.extend(record.place.as_ref().map(|place| place.node.clone()));
                }
                own.insist(&record);
                return;
            }
            if own.outdo(&record) {
                return;
            }
            if !own.is_same_run(&record) {
                self.abandon(&name, nodes, moment.now);
            }
        } else if self.instances.len() >= INSTANCES_MAX {
            return;
        }
        if let Some(place) = &record.place {
            self.strays.remove(&(name.clone(), record.attempt, place.node.clone()));
        }
        let lost = record.ended.iter().filter(|ended| ended.may_run);
        self.sought.extend(lost.filter_map(|ended| ended.node.clone()));
        self.instances.insert(name, Instance::adopted(record, &self.spec, moment));
    }

    /// Turns the instance's live task into an orphan, because it is no longer the current attempt.
    fn abandon(&mut self, name: &InstanceName, nodes: &Nodes, now: Instant) {
        let Some(own) = self.instances.get(name).filter(|own| own.state().is_live()) else { return };
        let Some(place) = &own.record.place else { return };
        self.sought.insert(place.node.clone());
        if let Some(task) = &place.task {
            let stray = (name.clone(), own.record.attempt, place.node.clone());
            self.strays.add(now, stray, task.clone(), nodes.listings());
        }
    }

    pub(crate) fn fate(&self, name: &InstanceName, nodes: &Nodes) -> Fate {
        let fate = match (name, self.spec.count) {
            _ if self.is_removed => Fate::Go,
            (InstanceName::Index(index), Count::Exactly(count)) if *index < count => Fate::Run,
            (InstanceName::Node(node), Count::PerNode) => self.fate_on(node, self.instances.get(name), nodes),
            _ => Fate::Go,
        };
        if fate == Fate::Run && self.spec.stopped { Fate::Rest } else { fate }
    }

    /// Returns the desired state of the per-node instance on worker `name`.
    fn fate_on(&self, name: &NodeId, instance: Option<&Instance>, nodes: &Nodes) -> Fate {
        let lives = instance.is_some_and(|one| one.state().is_live());
        // A final result is kept while its worker is away, or the task would run again when the worker returns.
        let is_final =
            instance.is_some_and(|one| one.state().is_terminal() && !one.record.has_successor(&self.spec));
        let is_kept = lives || is_final;
        let Some(node) = nodes.node(name) else { return if is_kept { Fate::Run } else { Fate::Go } };
        let matches = self.placing.matches(node) || lives && self.placing.keeps(node);
        let takes_tasks = node.report.status.takes_tasks() || node.report.status == NodeStatus::NotConnected;
        match () {
            () if !matches || !lives && nodes.is_revoked(name) => Fate::Go,
            () if is_kept || takes_tasks => Fate::Run,
            // The record keeps the attempt number, which this boot of the worker remembers too.
            () if node.is_connected() => Fate::Rest,
            () => Fate::Go,
        }
    }
}
