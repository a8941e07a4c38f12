//! The handle through which a scenario accesses the simulated nodes and injects faults.

use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::{join_all, join3};
use phalanx::{Control, Worker};
use phalanx_base::{Boot, Role, Work};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::faults::{Episode, Fault, inject};
use crate::history::{Entry, History};
use crate::job_entry::JOBS_RUNNING_WITHIN;
use crate::operators::Operators;
use crate::prober::{
    BatchWorkload, Changes, Executions, Group, MqttWorkload, StateWorkload, Subscribers, Writes,
    check_changes, check_data, check_recovered_state, check_topics, is_ready, wait_for_quorum,
};
use crate::properties::name;
use crate::sampler::{disagreement, job_mismatch, misplaced};
use crate::sim::Sim;
use crate::world::{Running, World};

/// Interval between checks of a condition that is being waited for.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Time after the last fault within which all control nodes must agree on the membership.
const VIEWS_AGREE_WITHIN: Duration = Duration::from_secs(30);

/// Time after the last fault within which the cluster state must have a quorum again. Includes a recovery.
const QUORUM_WITHIN: Duration = Duration::from_secs(60);

/// Time after the last fault within which every worker must have a proxy.
const PROXIES_WITHIN: Duration = Duration::from_secs(60);

/// Time after the last fault within which every worker must be hosted by the owner that the ring assigns.
/// Includes the time for the roster to settle and the worker moves that follow.
const AT_OWNER_WITHIN: Duration = Duration::from_secs(90);

/// Time within which all control nodes must agree on subscriptions and retained messages, counted from when
/// every node is hosted. They exchange both by calls, which need a host.
const TOPICS_AGREE_WITHIN: Duration = Duration::from_secs(10);

/// Time after the last fault within which the MQTT clients must have all their messages.
const MQTT_WITHIN: Duration = Duration::from_secs(60);

/// A simulated cluster. Cheap to clone.
#[derive(Clone)]
pub struct Cluster {
    pub(crate) world: Arc<World>,
    pub(crate) operators: Arc<Operators>,
    pub(crate) group: Arc<Group>,
    /// The test writes to jobs and labels that control nodes have confirmed. Empty unless the simulation runs
    /// its built-in jobs.
    pub(crate) changes: Arc<Changes>,
    /// The subscribers of the topic workload, if it is enabled.
    pub(crate) subscribers: Option<Arc<Subscribers>>,
    /// The writes of the storage workload, if it is enabled.
    pub(crate) writes: Option<Arc<Writes>>,
    /// The workload of the cluster state, if it is enabled.
    pub(crate) state: Option<Arc<StateWorkload>>,
    /// The batch workload, if it is enabled.
    pub(crate) batches: Option<Arc<BatchWorkload>>,
    /// The MQTT workload, if it is enabled.
    pub(crate) mqtt: Option<Arc<MqttWorkload>>,
    is_supervised: bool,
    next: Arc<AtomicU64>,
    /// The tasks that inject the scenario's own faults. A fault can outlast the scenario.
    active_faults: Arc<Mutex<Vec<JoinHandle<()>>>>,
}

phalanx_base::opaque_debug!(Cluster);

impl Cluster {
    pub(crate) fn new(world: Arc<World>, sim: &Sim, executions: Option<Executions>) -> Self {
        // Numbers below 2^32 are reserved for identifying the scheduled faults.
        Self {
            world,
            operators: Arc::default(),
            group: Arc::default(),
            changes: Arc::default(),
            subscribers: sim.has_topics.then(Arc::default),
            writes: sim.has_data.then(Arc::default),
            state: sim.state_checker.map(StateWorkload::new),
            batches: executions.map(BatchWorkload::new),
            mqtt: sim.has_mqtt.then(Arc::default),
            is_supervised: sim.supervised,
            next: Arc::new(AtomicU64::new(1 << 32)),
            active_faults: Arc::default(),
        }
    }

    /// Returns the control node `control-{number}`, or `None` while it is down. Numbers start at 1.
    #[must_use]
    pub fn control(&self, number: usize) -> Option<Control> {
        self.control_named(&format!("control-{number}"))
    }

    pub(crate) fn control_named(&self, name: &str) -> Option<Control> {
        match self.world.process(name)?.node {
            Running::Control(control) => Some(*control),
            Running::Worker(_) => None,
        }
    }

    /// Returns the worker `worker-{number}`, or `None` while it is down. Numbers start at 1.
    #[must_use]
    pub fn worker(&self, number: usize) -> Option<Worker> {
        match self.world.process(&format!("worker-{number}"))?.node {
            Running::Worker(worker) => Some(worker),
            Running::Control(_) => None,
        }
    }

    /// Returns the first control node that is running and not paused.
    ///
    /// # Panics
    ///
    /// Panics if every control node is down or paused.
    #[must_use]
    pub fn any_control(&self) -> Control {
        self.running_controls()
            .into_iter()
            .next()
            .expect("at least one control node should be running and not paused")
    }

    /// Returns every control node that is running and not paused.
    pub(crate) fn running_controls(&self) -> Vec<Control> {
        let running = self.world.controls().into_iter().filter(|(process, _)| process.gate.is_running());
        running.map(|(_, control)| control).collect()
    }

    /// Returns the number of the current period in quorum mode without a recovery or a merge, if there is one.
    pub(crate) fn period(&self) -> Option<u64> {
        self.group.period(&self.world)
    }

    /// Returns whether this boot (process incarnation) of a node is still running.
    pub(crate) fn is_running(&self, boot: &Boot) -> bool {
        self.world.process(boot.node.as_str()).is_some_and(|process| process.boot == *boot)
    }

    /// Returns whether the cluster supervises the simulator's built-in jobs.
    pub(crate) fn is_supervised(&self) -> bool {
        self.is_supervised
    }

    /// Returns the run's history, in which a scenario can record its own entries and read the violations.
    #[must_use]
    pub fn history(&self) -> &Arc<History> {
        &self.world.history
    }

    /// Returns how many messages of the [MQTT workload](Sim::mqtt) have been acknowledged and must reach a
    /// subscriber.
    #[must_use]
    pub fn mqtt_acknowledged(&self) -> usize {
        self.mqtt.as_ref().map_or(0, |mqtt| mqtt.owed())
    }

    /// Returns the simulated time since the start of the run.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.world.clock.elapsed()
    }

    /// Returns a number that is unique within the run. Every run of a seed yields the same sequence.
    #[must_use]
    pub fn number(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    /// Spawns `work` in a node's process, so that it is paused and killed with the node. Does nothing if the
    /// node is down.
    pub fn run_on(&self, node: &str, work: impl Future<Output = ()> + Send + 'static) {
        let work: Work = Box::pin(work);
        if let Some(process) = self.world.process(node) {
            World::run_in(&process, work);
        }
    }

    /// Injects a fault that starts now and lasts for `length`, in addition to any other faults. Returns
    /// immediately.
    pub fn fault(&self, fault: Fault, length: Duration) {
        let episode = Episode { begin: self.elapsed(), length, fault };
        let injected = tokio::spawn(inject(self.world.clone(), self.number(), vec![episode]));
        self.active_faults.lock().unwrap_or_else(PoisonError::into_inner).push(injected);
    }

    /// Injects a fault like [`fault`](Self::fault), and waits until it has ended.
    pub async fn during(&self, fault: Fault, length: Duration) {
        let episode = Episode { begin: self.elapsed(), length, fault };
        inject(self.world.clone(), self.number(), vec![episode]).await;
    }

    /// Waits until all faults that the scenario injected have ended.
    pub(crate) async fn wait_for_faults(&self) {
        let active_faults =
            std::mem::take(&mut *self.active_faults.lock().unwrap_or_else(PoisonError::into_inner));
        for fault in active_faults {
            // The injection task neither panics nor is aborted, so joining it cannot fail.
            let _ = fault.await;
        }
    }

    /// Waits for `time` of simulated time.
    pub async fn sleep(&self, time: Duration) {
        sleep(time).await;
    }

    /// Polls a condition until it is true, for at most `limit`.
    ///
    /// # Panics
    ///
    /// Panics if the condition is still false after `limit`. The panic message includes `what`.
    pub async fn wait_for(&self, what: &str, limit: Duration, mut condition: impl FnMut() -> bool) {
        let waiting = async {
            while !condition() {
                sleep(POLL_INTERVAL).await;
            }
        };
        if timeout(limit, waiting).await.is_err() {
            panic!("timed out after {limit:?} waiting until {what}");
        }
    }

    /// Waits until all control nodes see each other and every worker has a proxy.
    ///
    /// # Panics
    ///
    /// Panics if the cluster has not formed after a minute of simulated time.
    pub async fn formed(&self) {
        let limit = self.elapsed() + Duration::from_secs(60);
        loop {
            let missing = match disagreement(&self.world) {
                Some(disagreement) => Some(disagreement),
                None => misplaced(&self.world, false).await,
            };
            let Some(missing) = missing else { return };
            assert!(self.elapsed() < limit, "the cluster did not form within 60 s: {missing}");
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Marks the end of the faults, stops the simulated operators, and checks that each liveness property
    /// holds by its deadline. The last deadline is 90 seconds later, unless the cluster state needs a recovery
    /// or batches are running.
    pub async fn settle(&self) {
        self.operators.stop().await;
        self.world.history.record(&Entry::Quiet);
        let begin = self.elapsed();
        self.check_views_by(begin + VIEWS_AGREE_WITHIN).await;
        let state = async {
            if let Some(state) = &self.state {
                Box::pin(state.check(self)).await;
            }
        };
        let batches = async {
            if let Some(batches) = &self.batches {
                Box::pin(batches.check(self, begin + QUORUM_WITHIN)).await;
            }
        };
        join3(state, batches, self.check_services(begin)).await;
    }

    /// Checks the liveness properties of topics, workers, storage and jobs. The faults ended at `begin`.
    async fn check_services(&self, begin: Duration) {
        self.check_hosts_by(begin + PROXIES_WITHIN, false, name::ONE_PROXY).await;
        if let Some(subscribers) = &self.subscribers {
            check_topics(self, subscribers, TOPICS_AGREE_WITHIN).await;
        }
        if let Some(mqtt) = &self.mqtt {
            Box::pin(mqtt.check_by(self, begin + MQTT_WITHIN)).await;
        }
        if self.is_supervised || self.writes.is_some() {
            wait_for_quorum(self, begin + QUORUM_WITHIN).await;
        }
        if let Some(writes) = &self.writes {
            check_data(self, writes).await;
        }
        self.check_jobs_by(begin.max(self.group.recovered_at()) + JOBS_RUNNING_WITHIN).await;
        if self.is_supervised {
            check_changes(self).await;
        }
        self.check_hosts_by(begin + AT_OWNER_WITHIN, true, name::AT_OWNER).await;
    }

    /// Checks at the end of the quiet period that the liveness properties still hold.
    pub(crate) async fn check_still_settled(&self) {
        let now = self.elapsed();
        self.check_views_by(now).await;
        self.check_hosts_by(now, true, name::AT_OWNER).await;
        self.check_jobs_by(now).await;
        if let Some(subscribers) = &self.subscribers {
            check_topics(self, subscribers, Duration::ZERO).await;
        }
        if let Some(mqtt) = &self.mqtt {
            Box::pin(mqtt.check_by(self, now)).await;
        }
    }

    async fn check_views_by(&self, limit: Duration) {
        while let Some(disagreement) = disagreement(&self.world) {
            if self.elapsed() >= limit {
                return self.world.history.violated(name::VIEWS_AGREE, disagreement);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn check_jobs_by(&self, limit: Duration) {
        while let Some(mismatch) = job_mismatch(&self.world).await {
            if self.elapsed() >= limit {
                return self.world.history.violated(name::JOB_KEPT, mismatch);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn check_hosts_by(&self, limit: Duration, at_owner: bool, property: &'static str) {
        while let Some(misplaced) = misplaced(&self.world, at_owner).await {
            if self.elapsed() >= limit {
                return self.world.history.violated(property, misplaced);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Time that a restarted control node may take to become ready.
const READY_WITHIN: Duration = Duration::from_secs(120);

/// Interval between checks of whether a restarted control node is ready.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The way all nodes stop in [`Cluster::blackout`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Blackout {
    /// All nodes shut down gracefully at the same moment.
    Leave,
    /// All processes are killed at the same moment, as in a power failure.
    Crash,
}

impl Cluster {
    /// Stops all nodes at once and restarts them after `length`. Returns when every control node is ready.
    ///
    /// In a [supervised](crate::Sim::supervised) cluster, also checks that each control node still has the
    /// changes that were confirmed before the stop.
    pub async fn blackout(&self, how: Blackout, length: Duration) {
        let confirmed = self.changes.confirmed_in(self.period());
        let before: Vec<_> = self.world.controls().into_iter().map(|(process, _)| process.boot).collect();
        let stops = self.world.machines.keys().map(|node| {
            let node = node.clone();
            let fault = match how {
                Blackout::Leave => Fault::Leave { node },
                Blackout::Crash => Fault::Crash { node, silent: false, wipe: false },
            };
            self.during(fault, length)
        });
        join_all(stops).await;
        let controls = self.world.machines.iter().filter(|(_, machine)| machine.role == Role::Control);
        let starts = controls.map(|(name, _)| async {
            let ready = async {
                loop {
                    let control = self.control_named(name).filter(|control| !before.contains(control.boot()));
                    if let Some(control) = control.filter(is_ready) {
                        return control;
                    }
                    sleep(READY_POLL_INTERVAL).await;
                }
            };
            if let Ok(control) = timeout(READY_WITHIN, ready).await
                && self.is_supervised()
            {
                check_recovered_state(self, &control, &confirmed).await;
            }
        });
        join_all(starts).await;
    }
}
