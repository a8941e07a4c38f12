//! What is simulated: how large the cluster is, what its nodes are made of, and what goes wrong.

use std::sync::Arc;
use std::time::Duration;

use phalanx::{Config, ControlBuilder, Copies, WorkerBuilder};

use crate::faults::Faults;
use crate::prober::{Probe, ProbeEvents, ProbeJobs, Scripted, ScriptedJobs, Steady, SteadyJobs};
use crate::world::{IndexDisks, MakeControl, MakeWorker, NodeSeams, Plan};

/// A cluster to be simulated, and how.
#[derive(Clone)]
#[must_use = "call run() to run it"]
pub struct Sim {
    pub(crate) controls: usize,
    pub(crate) workers: usize,
    pub(crate) config: Config,
    pub(crate) seeds: std::ops::Range<u64>,
    pub(crate) faults: Faults,
    pub(crate) fault_time: Duration,
    pub(crate) probed: bool,
    pub(crate) supervised: bool,
    pub(crate) drained: bool,
    pub(crate) has_lifecycles: bool,
    pub(crate) has_topics: bool,
    pub(crate) has_data: bool,
    pub(crate) has_disk_damage: bool,
    pub(crate) until_broken: bool,
    pub(crate) introduced: bool,
    pub(crate) starts: MakeStart,
    pub(crate) make_control: MakeControl,
    pub(crate) make_worker: MakeWorker,
}

/// When the node of that name starts first, with that seed.
type MakeStart = Arc<dyn Fn(&str, u64) -> Duration + Send + Sync>;

/// A cluster of one control node and no worker, on a good day, with one seed. Add to it.
pub fn cluster() -> Sim {
    Sim {
        controls: 1,
        workers: 0,
        config: Config::default(),
        seeds: 1..2,
        faults: Faults::none(),
        fault_time: Duration::from_secs(60),
        probed: false,
        supervised: false,
        drained: false,
        has_lifecycles: false,
        has_topics: false,
        has_data: false,
        has_disk_damage: false,
        until_broken: false,
        introduced: true,
        starts: Arc::new(|_, _| Duration::ZERO),
        make_control: Arc::new(|builder, _| builder),
        make_worker: Arc::new(|builder, _| builder),
    }
}

impl Sim {
    /// So many control nodes, `control-1` and so on; 200 at most.
    pub fn controls(mut self, count: usize) -> Self {
        self.controls = count.clamp(1, 200);
        self
    }

    /// So many workers, `worker-1` and so on; 200 at most.
    pub fn workers(mut self, count: usize) -> Self {
        self.workers = count.min(200);
        self
    }

    /// Timing and caps of all nodes.
    pub fn config(mut self, config: Config) -> Self {
        self.config = config;
        self
    }

    /// So many seeds, beginning with 1.
    pub fn seeds(mut self, count: u64) -> Self {
        self.seeds = self.seeds.start..self.seeds.start + count;
        self
    }

    /// Begins with this seed.
    pub fn first_seed(mut self, seed: u64) -> Self {
        self.seeds = seed..seed + (self.seeds.end - self.seeds.start);
        self
    }

    /// What goes wrong.
    pub fn faults(mut self, faults: Faults) -> Self {
        self.faults = faults;
        self
    }

    /// For how long things go wrong, from the begin on: a minute unless something else is given here.
    pub fn fault_time(mut self, time: Duration) -> Self {
        self.fault_time = time;
        self
    }

    /// Adds to the builder of each control node, at each of its starts: job classes, handlers of events, labels.
    pub fn control(
        mut self,
        make: impl Fn(ControlBuilder, &NodeSeams) -> ControlBuilder + Send + Sync + 'static,
    ) -> Self {
        self.make_control = Arc::new(make);
        self
    }

    /// Adds to the builder of each worker, at each of its starts.
    pub fn worker(
        mut self,
        make: impl Fn(WorkerBuilder, &NodeSeams) -> WorkerBuilder + Send + Sync + 'static,
    ) -> Self {
        self.make_worker = Arc::new(make);
        self
    }

    /// Lets the kit's own job class run beside the user's, with calls of all kinds on every control node: by it the promises
    /// about calls, tasks, events and transfers are checked.
    pub fn probed(mut self) -> Self {
        self.probed = true;
        self
    }

    /// Lets the cluster keep jobs of the kit at their number, and remember changes: by them the promises about jobs are checked.
    /// As soon as anything has gone wrong, an operator stops one of their tasks now and then.
    pub fn supervised(mut self) -> Self {
        self.supervised = true;
        self
    }

    /// Lets an operator drain one worker after the other and take each back, as before an update of its machine: a worker that
    /// drains takes no task, and its tasks are stopped in the end.
    pub fn drained(mut self) -> Self {
        self.drained = true;
        self
    }

    /// Like [`supervised`](Self::supervised), and an operator also runs finite jobs and rolling updates to an unhealthy version, while
    /// workers are cut off. This checks that a success is final and that an update stays within `max_parallel`.
    pub fn job_lifecycles(mut self) -> Self {
        self.has_lifecycles = true;
        self.supervised()
    }

    /// Lets programs at the control nodes publish and subscribe: by them the promises about topics are checked.
    pub fn topics(mut self) -> Self {
        self.has_topics = true;
        self
    }

    /// Lets workers keep data with copies, and programs at the control nodes write some: by them the promises about data are checked.
    /// What a worker's disk has not synced is lost when its process is killed.
    pub fn data(mut self) -> Self {
        self.has_data = true;
        self
    }

    /// Damages the workers' data disks: flips bytes, truncates objects and indexes, and empties and rolls back disks. Checks that no
    /// read returns wrong bytes, that no list lacks an acknowledged object, and that the damage is repaired.
    ///
    /// This needs at least three workers. It cuts off and crashes workers by itself, so use it without other faults.
    pub fn damaged_disks(mut self) -> Self {
        self.has_disk_damage = true;
        self
    }

    /// No node is told where another one is: the nodes find each other by the strategies that the scenario gives to their
    /// builders, or by hand.
    pub fn strangers(mut self) -> Self {
        self.introduced = false;
        self
    }

    /// When each node starts first, by its name and the seed: at once unless something else is given here.
    pub fn starts(mut self, starts: impl Fn(&str, u64) -> Duration + Send + Sync + 'static) -> Self {
        self.starts = Arc::new(starts);
        self
    }

    /// Ends a run as soon as a promise is broken.
    pub fn until_broken(mut self) -> Self {
        self.until_broken = true;
        self
    }

    /// Every option in force, for a reader who wants to know what a failing run was made of.
    pub(crate) fn options(&self) -> String {
        let Self { controls, workers, config, faults, fault_time, .. } = self;
        let Self {
            probed, supervised, drained, has_lifecycles, has_topics, has_data, has_disk_damage, ..
        } = self;
        format!(
            "{controls} control nodes, {workers} workers, probed: {probed}, supervised: {supervised}, drained: {drained}, job lifecycles: {has_lifecycles}, topics: {has_topics}, data: {has_data}, damaged disks: {has_disk_damage}, fault time: {fault_time:?}\n{faults:?}\n{config:?}"
        )
    }

    pub(crate) fn plan(&self) -> Plan {
        let (make_control, make_worker) = (self.make_control.clone(), self.make_worker.clone());
        let (probed, supervised, has_lifecycles) = (self.probed, self.supervised, self.has_lifecycles);
        let data: Option<Arc<IndexDisks>> = (self.has_data || self.has_disk_damage).then(Arc::default);
        let disks = data.clone();
        Plan {
            controls: self.controls,
            workers: self.workers,
            config: self.config.clone(),
            introduced: self.introduced,
            make_control: Arc::new(move |builder: ControlBuilder, seams: &NodeSeams| {
                let builder = make_control(builder, seams);
                if probed { builder.events::<Probe>(ProbeEvents::new(seams)) } else { builder }
            }),
            make_worker: Arc::new(move |builder: WorkerBuilder, seams: &NodeSeams| {
                let builder = make_worker(builder, seams);
                let builder = if probed { builder.job::<Probe>(ProbeJobs::new(seams)) } else { builder };
                let builder =
                    if supervised { builder.job::<Steady>(SteadyJobs::new(seams)) } else { builder };
                let builder = if has_lifecycles {
                    builder.job::<Scripted>(ScriptedJobs(seams.clone()))
                } else {
                    builder
                };
                match &disks {
                    Some(disks) => builder.job::<Copies>(disks.server(&seams.name)),
                    None => builder,
                }
            }),
            data,
        }
    }
}
