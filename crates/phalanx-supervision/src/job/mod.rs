//! A job under supervision: what was asked for, and its instances.
//!
//! What comes from workers is taken in here; what follows from it is decided in [`reconcile`](crate::reconcile), once for all
//! that came.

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

/// What is to become of an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    /// It is to run.
    Run,
    /// It is not to run now, and its record stays.
    Rest,
    /// It is not to be.
    Go,
}

#[derive(Debug)]
pub(crate) struct Job {
    pub(crate) spec: JobSpec,
    pub(crate) placing: Placing,
    task: TaskIdentity,
    stable: Option<Stable>,
    /// Identifies the job record that the driver was given last.
    recorded: Option<RecordKey>,
    pub(crate) is_removed: bool,
    pub(crate) instances: BTreeMap<InstanceName, Instance>,
    pub(crate) strays: Strays,
    /// Workers that are to be asked what they run, as soon as they are there.
    pub(crate) sought: BTreeSet<NodeId>,
    pub(crate) rollout: Option<Rollout>,
    pub(crate) status: JobStatus,
    /// What was last said of those that wait, and when.
    pub(crate) explained: Option<(usize, String, Instant)>,
    /// Whether the pause of an instance ends as soon as a full worker has room.
    pub(crate) awaits_room: bool,
    /// How often a worker was chosen: a lot for each.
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

    /// The instances that should run.
    pub(crate) fn wanted<'a>(&'a self, nodes: &'a Nodes) -> impl Iterator<Item = &'a Instance> {
        self.instances.values().filter(|instance| self.fate(&instance.record.instance, nodes) == Fate::Run)
    }

    /// Another supervisor's record of an instance. The newer of two records is the one that counts; what runs by ours is
    /// stopped if that is another attempt, or somewhere else.
    pub(crate) fn adopt(&mut self, record: InstanceRecord, nodes: &Nodes, moment: &mut Moment<'_>) {
        let name = record.instance.clone();
        if let Some(own) = self.instances.get_mut(&name) {
            let newness = |record: &InstanceRecord| (record.attempt, record.revision);
            if newness(&record) <= newness(&own.record) {
                let is_rival = record.attempt == own.record.attempt && !own.is_same_run(&record);
                if is_rival && record.state.is_live() {
                    // Two supervisors have started one each: what runs there is found, and stopped.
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

    /// What an instance runs here is not its present attempt any more.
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

    /// The fate of a per-node instance.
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
