//! The builder of a simulation: the cluster's size, the nodes' configuration, the workloads and the faults.

use std::collections::BTreeSet;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use phalanx::{Config, ControlBuilder, Copies, WorkerBuilder};
use phalanx_base::Role;
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::faults::{Episode, Faults, inject};
use crate::prober::{
    Executions, Probe, ProbeEvents, ProbeJobs, Scripted, ScriptedJobs, Starts, Steady, SteadyJobs,
    check_attempts, damage_disks, drain_workers, move_data, operate_group, run_callers, run_finite_jobs,
    run_increments, run_jobs, run_topic_clients, run_updates, run_writers, watch_controls,
};
use crate::properties::register::Checker;
use crate::report::{ONLY, Report, SEED, explain};
use crate::sampler::watch_owners;
use crate::world::{IndexDisks, MakeControl, MakeWorker, NodeSeams, Plan, World};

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
    pub(crate) has_mqtt: bool,
    pub(crate) has_data: bool,
    pub(crate) has_disk_damage: bool,
    pub(crate) has_batches: bool,
    /// The linearizability checker, if the workload of the cluster state is enabled.
    pub(crate) state_checker: Option<Checker>,
    pub(crate) until_broken: bool,
    pub(crate) quiet_time: Duration,
    pub(crate) has_static_peers: bool,
    pub(crate) starts: MakeStart,
    pub(crate) make_control: MakeControl,
    pub(crate) make_worker: MakeWorker,
}

phalanx_base::opaque_debug!(Sim);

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
        has_mqtt: false,
        has_data: false,
        has_disk_damage: false,
        has_batches: false,
        state_checker: None,
        until_broken: false,
        quiet_time: QUIET_TIME,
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

    /// Adds a built-in workload that runs alongside your own job classes. Every control node makes all kinds
    /// of calls of the [`Probe`] job class, to check the guarantees of calls, tasks, events and transfers.
    pub fn probed(mut self) -> Self {
        self.probed = true;
        self
    }

    /// Enables a workload that checks the properties of jobs. It runs built-in supervised jobs, and makes
    /// changes that the cluster must persist. After the first fault, a simulated operator also stops one of
    /// the jobs' tasks from time to time.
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

    /// Like [`supervised`](Self::supervised), but adds a simulated operator that runs finite jobs and rolling
    /// updates to an unhealthy version while workers are cut off. This checks that a success is final and
    /// that an update stays within `max_parallel`.
    pub fn job_lifecycles(mut self) -> Self {
        self.has_lifecycles = true;
        self.supervised()
    }

    /// Runs publishers and subscribers on the control nodes. This checks the properties of topics.
    pub fn topics(mut self) -> Self {
        self.has_topics = true;
        self
    }

    /// Connects MQTT clients to the control nodes, and checks the properties of persistent sessions, retained
    /// messages and wills. These hold only while at most one node is lost, so use [`Faults::one_at_a_time`].
    pub fn mqtt(mut self) -> Self {
        self.has_mqtt = true;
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

    /// Runs clients of the cluster state on the control nodes, and checks that it is linearizable and that its
    /// locks are exclusive.
    ///
    /// This needs at least three control nodes, and the Cargo feature `cluster-state`.
    #[cfg(feature = "cluster-state")]
    pub fn cluster_state(mut self) -> Self {
        self.state_checker = Some(crate::properties::linearizability::is_linearizable);
        self
    }

    /// Submits batches at the control nodes, and checks that each item gets exactly one result and that no worker
    /// is overbooked. This needs at least three control nodes and a worker.
    pub fn batches(mut self) -> Self {
        self.has_batches = true;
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
        let Self { controls, workers, config, faults, fault_time, has_batches, has_mqtt, .. } = self;
        let Self {
            probed, supervised, drained, has_lifecycles, has_topics, has_data, has_disk_damage, ..
        } = self;
        let has_state = self.state_checker.is_some();
        format!(
            "{controls} control nodes, {workers} workers, probed: {probed}, supervised: {supervised}, drained: {drained}, job lifecycles: {has_lifecycles}, topics: {has_topics}, MQTT: {has_mqtt}, data: {has_data}, damaged disks: {has_disk_damage}, cluster state: {has_state}, batches: {has_batches}, fault time: {fault_time:?}\n{faults:?}\n{config:?}"
        )
    }

    fn plan(&self, starts: Starts, executions: Option<Executions>) -> Plan {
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
                    if supervised { builder.job::<Steady>(SteadyJobs::new(seams, &starts)) } else { builder };
                let builder = if has_lifecycles {
                    builder.job::<Scripted>(ScriptedJobs(seams.clone(), starts.clone()))
                } else {
                    builder
                };
                let builder = match &executions {
                    Some(executions) => executions.serve(builder, seams),
                    None => builder,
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

/// Length of the quiet period, in which the cluster is observed after the last fault.
const QUIET_TIME: Duration = Duration::from_secs(120);

/// Interval between checks for a violation, if the run ends at the first one.
const VIOLATION_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of runs spent on minimizing the fault schedule of a failing seed.
const SHRINK_RUNS_MAX: usize = 48;

impl Sim {
    /// Runs the scenario once for each seed, and checks all properties throughout.
    ///
    /// # Panics
    ///
    /// Panics if a property is violated or the scenario panics. The message gives the seed, the violations,
    /// the faults, and how to replay the run.
    pub fn run<F>(&self, scenario: impl Fn(Cluster) -> F)
    where
        F: Future<Output = ()>,
    {
        for seed in self.chosen_seeds() {
            let report = self.run_seed(seed, &scenario);
            if !report.is_good() {
                let report = self.shrink(&report, &scenario);
                panic!("{}", explain(&report));
            }
        }
    }

    fn chosen_seeds(&self) -> std::ops::Range<u64> {
        match std::env::var(SEED).ok().and_then(|seed| seed.parse().ok()) {
            Some(seed) => seed..seed + 1,
            None => self.seeds.clone(),
        }
    }

    /// Runs one seed and returns its report. If `PHALANX_SIM_ONLY` is set, injects only the scheduled faults
    /// that the variable lists.
    pub fn run_seed<F>(&self, seed: u64, scenario: impl Fn(Cluster) -> F) -> Report
    where
        F: Future<Output = ()>,
    {
        let only = std::env::var(ONLY).ok();
        let only = only.map(|list| list.split(',').filter_map(|number| number.trim().parse().ok()).collect());
        self.run_only(seed, only.as_ref(), &scenario)
    }

    /// Runs one seed with the scheduled faults listed in `only`, or with all of them if `only` is `None`.
    fn run_only<F>(
        &self,
        seed: u64,
        only: Option<&BTreeSet<usize>>,
        scenario: &impl Fn(Cluster) -> F,
    ) -> Report
    where
        F: Future<Output = ()>,
    {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        // Tokio wakes competing tasks in random order. Seeding that order requires `tokio_unstable`.
        #[cfg(tokio_unstable)]
        runtime.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_be_bytes()));
        let runtime = runtime.enable_time().start_paused(true).build();
        let runtime = runtime.expect("building a runtime without threads or I/O should not fail");
        let report = runtime.block_on(self.simulate(seed, only, scenario));
        drop(runtime);
        report
    }

    async fn simulate<F>(
        &self,
        seed: u64,
        only: Option<&BTreeSet<usize>>,
        scenario: &impl Fn(Cluster) -> F,
    ) -> Report
    where
        F: Future<Output = ()>,
    {
        let (starts, started) = Starts::channel();
        let executions = self.has_batches.then(Executions::default);
        let world = World::new(seed, self.plan(starts, executions.clone()));
        let names = |role| -> Vec<String> {
            let machines = world.machines.iter().filter(|(_, machine)| machine.role == role);
            machines.map(|(name, _)| name.clone()).collect()
        };
        let (controls, workers) = (names(Role::Control), names(Role::Worker));
        let episodes =
            self.faults.episodes(seed, self.fault_time, &controls, &workers).into_iter().enumerate();
        let episodes: Vec<(usize, Episode)> =
            episodes.filter(|(number, _)| only.is_none_or(|only| only.contains(number))).collect();
        let cluster = Cluster::new(world.clone(), self, executions);
        tokio::spawn(world.network.clone().deliver());
        for name in world.machines.keys() {
            let start = (self.starts)(name, seed);
            if start.is_zero() {
                world.clone().ensure_running(name.clone()).await;
            } else {
                let (world, name) = (world.clone(), name.clone());
                tokio::spawn(async move {
                    sleep(start).await;
                    world.ensure_running(name).await;
                });
            }
        }
        tokio::spawn(watch_owners(world.clone()));
        tokio::spawn(check_attempts(cluster.clone(), started));
        self.spawn_workloads(&cluster);
        let played = run_scenario(&cluster, &episodes, self.quiet_time, scenario(cluster.clone()));
        let failed = tokio::select! {
            biased;
            () = wait_for_violation(&cluster), if self.until_broken => None,
            failed = played => failed,
        };
        let report = Report {
            seed,
            hash: world.trace.finish(),
            simulated: cluster.elapsed(),
            options: self.options(),
            episodes,
            violations: world.history.violations(),
            counts: world.history.counts(),
            datagrams: world.network.sent().0,
            failed,
        };
        world.end_all();
        report
    }

    /// Spawns the built-in workloads and simulated operators that are enabled.
    fn spawn_workloads(&self, cluster: &Cluster) {
        tokio::spawn(operate_group(cluster.clone()));
        if self.probed {
            tokio::spawn(run_callers(cluster.clone()));
        }
        if self.supervised {
            tokio::spawn(watch_controls(cluster.clone()));
            tokio::spawn(run_jobs(cluster.clone()));
            tokio::spawn(run_increments(cluster.clone()));
        }
        if self.has_lifecycles {
            tokio::spawn(run_finite_jobs(cluster.clone()));
            tokio::spawn(run_updates(cluster.clone()));
        }
        if self.drained {
            tokio::spawn(drain_workers(cluster.clone()));
        }
        if let Some(writes) = cluster.writes.clone() {
            tokio::spawn(run_writers(cluster.clone(), writes));
            tokio::spawn(move_data(cluster.clone()));
        }
        if self.has_disk_damage {
            tokio::spawn(damage_disks(cluster.clone()));
        }
        if let Some(subscribers) = cluster.subscribers.clone() {
            tokio::spawn(run_topic_clients(cluster.clone(), subscribers));
        }
        if let Some(mqtt) = cluster.mqtt.clone() {
            tokio::spawn(mqtt.run(cluster.clone()));
        }
        if let Some(state) = &cluster.state {
            state.spawn(cluster);
        }
        if let Some(batches) = cluster.batches.clone() {
            tokio::spawn(batches.run(cluster.clone()));
        }
    }

    /// Minimizes the fault schedule of a failed run by removing faults as long as the same property is still
    /// violated. Returns the report of the smallest failing run found.
    pub fn shrink<F>(&self, failed: &Report, scenario: &impl Fn(Cluster) -> F) -> Report
    where
        F: Future<Output = ()>,
    {
        let same = |report: &Report| match (failed.violations.first(), report.violations.first()) {
            (Some(one), Some(other)) => one.property == other.property,
            (None, None) => failed.failed.is_some() && report.failed.is_some(),
            _ => false,
        };
        let mut best = failed.clone();
        let mut size = best.episodes.len().div_ceil(2);
        let mut runs = 0;
        while size > 0 && runs < SHRINK_RUNS_MAX {
            let numbers: Vec<usize> = best.episodes.iter().map(|(number, _)| *number).collect();
            let mut shorter = None;
            for chunk in numbers.chunks(size) {
                runs += 1;
                let only = numbers.iter().filter(|number| !chunk.contains(number)).copied().collect();
                let report = self.run_only(best.seed, Some(&only), scenario);
                if same(&report) {
                    shorter = Some(report);
                    break;
                }
                if runs >= SHRINK_RUNS_MAX {
                    break;
                }
            }
            match shorter {
                Some(report) => best = report,
                None => size /= 2,
            }
            size = size.min(best.episodes.len());
        }
        best
    }
}

/// Runs a scenario while its faults are injected, then observes the quiet period. Returns the panic message
/// if the scenario panicked.
async fn run_scenario(
    cluster: &Cluster,
    episodes: &[(usize, Episode)],
    quiet_time: Duration,
    scenario: impl Future<Output = ()>,
) -> Option<String> {
    let world = cluster.world.clone();
    let episodes = episodes.iter().map(|(_, episode)| episode.clone()).collect();
    let injected = tokio::spawn(inject(world.clone(), 0, episodes));
    let outcome = AssertUnwindSafe(scenario).catch_unwind().await;
    // The injection task neither panics nor is aborted, so joining it cannot fail.
    let _ = injected.await;
    cluster.wait_for_faults().await;
    let quiet_until = cluster.elapsed() + quiet_time;
    if let Err(panic) = outcome {
        return Some(panic_message(&*panic));
    }
    cluster.settle().await;
    sleep(quiet_until.saturating_sub(cluster.elapsed())).await;
    cluster.check_still_settled().await;
    world.history.finish();
    None
}

/// Waits until a property is violated.
async fn wait_for_violation(cluster: &Cluster) {
    while cluster.history().violations().is_empty() {
        sleep(VIOLATION_POLL_INTERVAL).await;
    }
}

fn panic_message(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "a panic without a message".to_owned())
}
