//! The builder of a simulation: the cluster's size, the nodes' configuration, the workloads and the faults.

use std::sync::Arc;
use std::time::Duration;

use phalanx::{Config, ControlBuilder, Copies, WorkerBuilder};

use crate::faults::Faults;
use crate::prober::{Probe, ProbeEvents, ProbeJobs, Scripted, ScriptedJobs, Steady, SteadyJobs};
use crate::world::{IndexDisks, MakeControl, MakeWorker, NodeSeams, Plan};

/// A builder for a simulation. Create it with [`cluster`], and start it with [`run`](Self::run).
#[derive(Clone)]
#[must_use = "a simulation does nothing until `run` is called"]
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
    pub(crate) has_static_peers: bool,
    pub(crate) starts: MakeStart,
    pub(crate) make_control: MakeControl,
    pub(crate) make_worker: MakeWorker,
}

/// A function that returns the time of a node's first start, given the node's name and the seed.
type MakeStart = Arc<dyn Fn(&str, u64) -> Duration + Send + Sync>;

/// Returns a simulation builder with one control node, no workers, no faults and one seed.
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
        has_static_peers: true,
        starts: Arc::new(|_, _| Duration::ZERO),
        make_control: Arc::new(|builder, _| builder),
        make_worker: Arc::new(|builder, _| builder),
    }
}

impl Sim {
    /// Sets the number of control nodes, from 1 to 200. They are named `control-1`, `control-2`, ….
    pub fn controls(mut self, count: usize) -> Self {
        self.controls = count.clamp(1, 200);
        self
    }

    /// Sets the number of workers, at most 200. They are named `worker-1`, `worker-2`, ….
    pub fn workers(mut self, count: usize) -> Self {
        self.workers = count.min(200);
        self
    }

    /// Sets the timeouts and limits of all nodes.
    pub fn config(mut self, config: Config) -> Self {
        self.config = config;
        self
    }

    /// Sets the number of consecutive seeds to run. The first seed is 1 by default.
    pub fn seeds(mut self, count: u64) -> Self {
        self.seeds = self.seeds.start..self.seeds.start + count;
        self
    }

    /// Sets the first seed to run.
    pub fn first_seed(mut self, seed: u64) -> Self {
        self.seeds = seed..seed + (self.seeds.end - self.seeds.start);
        self
    }

    /// Sets the faults to inject.
    pub fn faults(mut self, faults: Faults) -> Self {
        self.faults = faults;
        self
    }

    /// Sets the period, from the start of the run, in which random faults are injected. The default is one
    /// minute.
    pub fn fault_time(mut self, time: Duration) -> Self {
        self.fault_time = time;
        self
    }

    /// Sets a function that customizes each control node's builder, for example with job classes, event
    /// handlers or labels. The function is called at every start of a node.
    pub fn control(
        mut self,
        make: impl Fn(ControlBuilder, &NodeSeams) -> ControlBuilder + Send + Sync + 'static,
    ) -> Self {
        self.make_control = Arc::new(make);
        self
    }

    /// Sets a function that customizes each worker's builder. The function is called at every start of a
    /// worker.
    pub fn worker(
        mut self,
        make: impl Fn(WorkerBuilder, &NodeSeams) -> WorkerBuilder + Send + Sync + 'static,
    ) -> Self {
        self.make_worker = Arc::new(make);
        self
    }

    /// Runs the built-in [`Probe`] job class next to your own, with all kinds of calls from every control
    /// node. This checks the properties of calls, tasks, events and transfers.
    pub fn probed(mut self) -> Self {
        self.probed = true;
        self
    }

    /// Runs built-in supervised jobs and makes changes that the cluster must persist. This checks the
    /// properties of jobs. After the first fault, a simulated operator also stops one of the jobs' tasks from
    /// time to time.
    pub fn supervised(mut self) -> Self {
        self.supervised = true;
        self
    }

    /// Adds a simulated operator that drains one worker at a time, as for machine maintenance. A drained
    /// worker accepts no tasks and has its remaining tasks stopped. It then accepts tasks again.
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

    /// Runs publishers and subscribers on the control nodes. This checks the properties of topics.
    pub fn topics(mut self) -> Self {
        self.has_topics = true;
        self
    }

    /// Enables replicated object storage on the workers and runs writers on the control nodes. This checks
    /// the properties of storage. Data that a worker has not synced to disk is lost when its process is
    /// killed.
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

    /// Starts the nodes without each other's addresses. They must find each other through the discovery
    /// strategies that the scenario adds to their builders, or be connected manually.
    pub fn strangers(mut self) -> Self {
        self.has_static_peers = false;
        self
    }

    /// Sets a function that returns the time of each node's first start, given the node's name and the seed.
    /// By default all nodes start immediately.
    pub fn starts(mut self, starts: impl Fn(&str, u64) -> Duration + Send + Sync + 'static) -> Self {
        self.starts = Arc::new(starts);
        self
    }

    /// Ends a run as soon as a property is violated.
    pub fn until_broken(mut self) -> Self {
        self.until_broken = true;
        self
    }

    /// Formats all options as text for the report of a failed run.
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
            has_static_peers: self.has_static_peers,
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
