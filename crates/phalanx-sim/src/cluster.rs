//! The handle through which a scenario accesses the simulated nodes and injects faults.

use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use phalanx::{Control, Worker};
use phalanx_base::{Boot, Work};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::faults::{Episode, Fault, inject};
use crate::hands::Hands;
use crate::history::{Entry, History};
use crate::job_entry::KEPT_WITHIN;
use crate::prober::{Notes, Subscribers, Writes, check_changes, check_data, check_topics};
use crate::properties::name;
use crate::sampler::{disagreement, misplaced, unkept};
use crate::sim::Sim;
use crate::world::{Running, World};

/// Interval between checks of a condition that is being waited for.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// Length in seconds of the alternating phases in which the built-in workload makes changes and makes none.
const LEFT_ALONE_S: u64 = 45;

/// Time after the last fault within which all control nodes must agree on the membership.
const VIEWS_AGREE_WITHIN: Duration = Duration::from_secs(30);

/// Time after the last fault within which every worker must have a proxy.
const PROXIES_WITHIN: Duration = Duration::from_secs(60);

/// Time after the last fault within which every worker must be hosted by the owner that the ring assigns.
/// Includes the settle time and the moves that follow it.
const AT_HOME_WITHIN: Duration = Duration::from_secs(90);

/// Time within which all control nodes must agree on subscriptions and retained messages, counted from when
/// they agree on the membership.
const TOPICS_AGREE_WITHIN: Duration = Duration::from_secs(10);

/// A simulated cluster. Cheap to clone.
#[derive(Clone)]
pub struct Cluster {
    pub(crate) world: Arc<World>,
    pub(crate) hands: Arc<Hands>,
    /// The changes that control nodes have confirmed. Empty unless the built-in jobs run.
    pub(crate) notes: Arc<Notes>,
    /// The subscribers of the topic workload, if it is enabled.
    pub(crate) subscribers: Option<Arc<Subscribers>>,
    /// The writes of the storage workload, if it is enabled.
    pub(crate) writes: Option<Arc<Writes>>,
    is_supervised: bool,
    next: Arc<AtomicU64>,
    /// The tasks that inject the scenario's own faults. A fault can outlast the scenario.
    under_way: Arc<Mutex<Vec<JoinHandle<()>>>>,
}

impl Cluster {
    pub(crate) fn new(world: Arc<World>, sim: &Sim) -> Self {
        // Numbers below 2^32 are reserved for the episodes of the fault schedule.
        Self {
            world,
            hands: Arc::default(),
            notes: Arc::default(),
            subscribers: sim.has_topics.then(Arc::default),
            writes: sim.has_data.then(Arc::default),
            is_supervised: sim.supervised,
            next: Arc::new(AtomicU64::new(1 << 32)),
            under_way: Arc::default(),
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

    /// Returns whether the built-in workload is in a phase without changes. These phases check that a node
    /// retries a failed write to its store without waiting for the next change.
    pub(crate) fn is_left_alone(&self) -> bool {
        self.elapsed().as_secs() % (2 * LEFT_ALONE_S) >= LEFT_ALONE_S
    }

    /// Returns whether this boot of a node is still running.
    pub(crate) fn runs(&self, boot: &Boot) -> bool {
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
        self.under_way.lock().unwrap_or_else(PoisonError::into_inner).push(injected);
    }

    /// Injects a fault like [`fault`](Self::fault), and waits until it has ended.
    pub async fn during(&self, fault: Fault, length: Duration) {
        let episode = Episode { begin: self.elapsed(), length, fault };
        inject(self.world.clone(), self.number(), vec![episode]).await;
    }

    /// Waits until all faults that the scenario injected have ended.
    pub(crate) async fn faults_over(&self) {
        let under_way = std::mem::take(&mut *self.under_way.lock().unwrap_or_else(PoisonError::into_inner));
        for fault in under_way {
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
    pub async fn wait_for(&self, what: &str, limit: Duration, mut is_so: impl FnMut() -> bool) {
        let waiting = async {
            while !is_so() {
                sleep(LOOK_INTERVAL).await;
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
            sleep(LOOK_INTERVAL).await;
        }
    }

    /// Marks the end of the faults, stops the simulated operators, and checks that each liveness property
    /// holds by its deadline. The last deadline is 90 seconds later.
    pub async fn settle(&self) {
        self.hands.rest().await;
        self.world.history.record(&Entry::Quiet);
        let begin = self.elapsed();
        self.agrees_by(begin + VIEWS_AGREE_WITHIN).await;
        if let Some(subscribers) = &self.subscribers {
            check_topics(self, subscribers, TOPICS_AGREE_WITHIN).await;
        }
        self.placed_by(begin + PROXIES_WITHIN, false, name::ONE_PROXY).await;
        if let Some(writes) = &self.writes {
            check_data(self, writes).await;
        }
        self.kept_by(begin + KEPT_WITHIN).await;
        if self.is_supervised {
            check_changes(self).await;
        }
        self.placed_by(begin + AT_HOME_WITHIN, true, name::AT_OWNER).await;
    }

    /// Checks at the end of the quiet period that the liveness properties still hold.
    pub(crate) async fn still_settled(&self) {
        let now = self.elapsed();
        self.agrees_by(now).await;
        self.placed_by(now, true, name::AT_OWNER).await;
        self.kept_by(now).await;
        if let Some(subscribers) = &self.subscribers {
            check_topics(self, subscribers, Duration::ZERO).await;
        }
    }

    async fn agrees_by(&self, limit: Duration) {
        while let Some(disagreement) = disagreement(&self.world) {
            if self.elapsed() >= limit {
                return self.world.history.violated(name::VIEWS_AGREE, disagreement);
            }
            sleep(LOOK_INTERVAL).await;
        }
    }

    async fn kept_by(&self, limit: Duration) {
        while let Some(unkept) = unkept(&self.world).await {
            if self.elapsed() >= limit {
                return self.world.history.violated(name::JOB_KEPT, unkept);
            }
            sleep(LOOK_INTERVAL).await;
        }
    }

    async fn placed_by(&self, limit: Duration, at_home: bool, property: &'static str) {
        while let Some(misplaced) = misplaced(&self.world, at_home).await {
            if self.elapsed() >= limit {
                return self.world.history.violated(property, misplaced);
            }
            sleep(LOOK_INTERVAL).await;
        }
    }
}
