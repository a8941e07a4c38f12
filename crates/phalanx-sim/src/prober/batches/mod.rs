//! The batch workload: submits batches at random control nodes, and follows their results at others.
//!
//! A batch's results are compared only within the [period](super::group) in which it was accepted. After that
//! period, the batch must still finish unless it is gone.

mod items;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use fastrand::Rng;
use phalanx::{BatchError, BatchErrorKind, Control, ItemError, StateMode};
use tokio::time::{sleep, timeout};

use super::{POLL_INTERVAL, wait_for_quorum};
use crate::cluster::Cluster;
use crate::properties::name;
use crate::world::random::stream;
pub(crate) use items::Executions;
use items::{Item, Outcome, Sleeper, resources};

/// The prefix of the batches' names. A number follows it.
const PREFIX: &str = "phalanx-sim-";

/// The number of unfinished batches at which no more are submitted.
const UNFINISHED_MAX: usize = 4;

/// Shorter than many faults, so that items also run again while their first worker is only cut off.
const LOST_AFTER: Duration = Duration::from_secs(10);

/// How long a client uses one control node, which may have died or be paused.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(15);

/// The time within which all batches must finish, counted from when the cluster state has a quorum again.
const FINISHED_WITHIN: Duration = Duration::from_secs(180);

/// The state that the clients and the final check share.
pub(crate) struct BatchWorkload {
    executions: Executions,
    accepted: Mutex<Vec<Arc<Accepted>>>,
}

/// A batch whose submission was acknowledged.
struct Accepted {
    number: u64,
    items: u64,
    period: Option<u64>,
    /// The results that any client has read, by index.
    results: Mutex<BTreeMap<u64, Outcome>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl BatchWorkload {
    pub(crate) fn new(executions: Executions) -> Arc<Self> {
        Arc::new(Self { executions, accepted: Mutex::default() })
    }

    /// Submits batches until the faults end. Every other round submits two, which compete for the workers.
    pub(crate) async fn run(self: Arc<Self>, cluster: Cluster) {
        let mut random = stream(cluster.world.seed, "batches");
        let mut followers = Vec::<tokio::task::JoinHandle<()>>::new();
        loop {
            sleep(Duration::from_millis(random.u64(8_000..20_000))).await;
            for _ in 0..random.usize(1..=2) {
                if cluster.operators.is_stopping() {
                    return;
                }
                followers.retain(|follower| !follower.is_finished());
                if followers.len() < UNFINISHED_MAX
                    && let Ok(batch) = self.submit(&cluster, &mut random).await
                {
                    followers.push(tokio::spawn(self.clone().follow(cluster.clone(), batch, random.fork())));
                }
            }
        }
    }

    async fn submit(&self, cluster: &Cluster, random: &mut Rng) -> Result<Arc<Accepted>, String> {
        let control = random.choice(cluster.running_controls()).ok_or("no control node is running")?;
        let (number, count, tenths) = (cluster.number(), random.u64(6..=16), random.u32(3..=20));
        let item = |index| {
            let duration = Duration::from_millis(random.u64(0..90).pow(2));
            Item { id: (number, index), tenths, duration, failures: random.usize(0..10).saturating_sub(7) }
        };
        let items: Vec<Item> = (0..count).map(item).collect();
        let builder = control.batch::<Sleeper>(items).name(format!("{PREFIX}{number}"));
        let builder = builder.needs(resources(tenths)).priority(random.i32(0..=1)).retries(1);
        let builder = if random.u8(0..4) == 0 { builder.max_running(4) } else { builder };
        let period = period_at(cluster, &control);
        let submitted = timeout(CLIENT_TIMEOUT, Box::pin(builder.lost_after(LOST_AFTER).submit())).await;
        submitted.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
        let batch = Arc::new(Accepted { number, items: count, period, results: Mutex::default() });
        lock(&self.accepted).push(batch.clone());
        Ok(batch)
    }

    /// Reads a batch at changing control nodes until it has finished or the faults end.
    async fn follow(self: Arc<Self>, cluster: Cluster, batch: Arc<Accepted>, mut random: Rng) {
        while !cluster.operators.is_stopping() {
            if let Some(control) = random.choice(cluster.running_controls())
                && self.read(&cluster, &control, &batch).await.is_ok()
            {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Checks a batch's results from the first one on. Returns an error unless the batch has finished or is gone.
    async fn read(&self, cluster: &Cluster, control: &Control, batch: &Accepted) -> Result<(), String> {
        let (name, period) = (format!("{PREFIX}{}", batch.number), period_at(cluster, control));
        let violated = |property, what: String| {
            cluster.history().violated(property, format!("batch {name} at {}: {what}", control.id()));
        };
        let is_covered =
            || period.is_some() && period == batch.period && period == period_at(cluster, control);
        let mut indexes = BTreeSet::new();
        let reading = async {
            let mut results = control.batches().attach::<Sleeper>(&name).await?.results();
            while let Some((index, result)) = results.next().await.transpose()? {
                let outcome = outcome(&result);
                if !outcome.is_some_and(|outcome| self.executions.explain((batch.number, index), outcome)) {
                    violated(
                        name::RESULT_IS_REAL,
                        format!("no execution of index {index} explains {result:?}"),
                    );
                }
                let is_first = indexes.insert(index);
                let Some(outcome) = outcome.filter(|_| is_covered()) else { continue };
                let earlier = *lock(&batch.results).entry(index).or_insert(outcome);
                if !is_first {
                    violated(name::ONE_RESULT, format!("index {index} has a second result"));
                } else if earlier != outcome {
                    violated(
                        name::RESULT_KEPT,
                        format!("index {index} had {earlier:?}, and has {outcome:?}"),
                    );
                }
            }
            Ok::<_, BatchError>(())
        };
        match timeout(CLIENT_TIMEOUT, Box::pin(reading)).await {
            Ok(Ok(())) if is_covered() && !indexes.iter().copied().eq(0..batch.items) => {
                violated(
                    name::ONE_RESULT,
                    format!("{} items have ended with results {indexes:?}", batch.items),
                );
            }
            Ok(Ok(())) => {}
            Ok(Err(error)) if is_covered() && error.kind() != BatchErrorKind::Unavailable => {
                violated(name::RESULT_KEPT, error.to_string());
            }
            Ok(Err(error)) if error.kind() == BatchErrorKind::NotFound => {}
            Ok(Err(error)) => return Err(format!("cannot read batch {name} at {}: {error}", control.id())),
            Err(_) => {
                let (node, count) = (control.id(), batch.items);
                return Err(format!("batch {name} at {node} has {count} items, and results for {indexes:?}"));
            }
        }
        Ok(())
    }

    /// Runs after the faults have ended. Checks that a new batch is accepted, and that every control node has the
    /// complete results of all batches. The wait for a quorum ends at `quorum_limit`.
    pub(crate) async fn check(&self, cluster: &Cluster, quorum_limit: Duration) {
        wait_for_quorum(cluster, quorum_limit).await;
        let (limit, mut random) =
            (cluster.elapsed() + FINISHED_WITHIN, stream(cluster.world.seed, "last batch"));
        let keeps_trying = async |why: String| {
            let is_late = cluster.elapsed() >= limit;
            if is_late {
                cluster.history().violated(name::BATCH_FINISHES, why);
            }
            sleep(POLL_INTERVAL).await;
            !is_late
        };
        while let Err(why) = self.submit(cluster, &mut random).await {
            if !keeps_trying(format!("a new batch is not accepted: {why}")).await {
                return;
            }
        }
        let accepted = lock(&self.accepted).clone();
        for mut control in cluster.running_controls() {
            for batch in &accepted {
                while let Err(why) = self.read(cluster, &control, batch).await {
                    if !keeps_trying(why).await {
                        return;
                    }
                    // A node that was leaving when the faults ended returns as a new process.
                    let current =
                        cluster.running_controls().into_iter().find(|node| node.id() == control.id());
                    control = current.unwrap_or(control);
                }
            }
        }
    }
}

/// Returns the current period, unless `control` is outside the group.
fn period_at(cluster: &Cluster, control: &Control) -> Option<u64> {
    cluster.period().filter(|_| control.consensus().local_status().mode == StateMode::Quorum)
}

/// Returns `None` for an end that the workload's items never have, such as a panic.
fn outcome(result: &Result<usize, ItemError<usize>>) -> Option<Outcome> {
    match result {
        Ok(execution) => Some(Some(Ok(*execution))),
        Err(ItemError::Failed { error, .. }) => Some(Some(Err(*error))),
        Err(ItemError::Ended { reason, .. }) if reason.starts_with("worker lost") => Some(None),
        Err(_) => None,
    }
}
