//! Clients on all control nodes that increment one counter at the same time, through `Jobs::change` and
//! `Jobs::edit`. The counter is the input of a job without tasks. Each [period](super::group) has its own.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use phalanx::{Control, Count, JobEditError, JobName, JobSpec, Jobs, StateError, StateMode};
use tokio::time::sleep;

use super::steady::Steady;
use super::supervised_jobs::JOB_PREFIX;
use crate::cluster::Cluster;
use crate::properties::name;
use crate::world::World;
use crate::world::random::stream;

const ROUND_INTERVAL_MS: Range<u64> = 5_000..15_000;

/// The delay of an increment within its round. An increment takes about as long, so they overlap.
const DELAY_MS: Range<u64> = 0..10;

#[derive(Default)]
struct Counter {
    period: u64,
    increments: Mutex<Increments>,
}

#[derive(Default)]
struct Increments {
    /// The number of increments that have begun, without those that certainly had no effect.
    possible: u64,
    /// The values that acknowledged increments have written.
    acknowledged: BTreeSet<u64>,
}

impl Counter {
    fn increments(&self) -> MutexGuard<'_, Increments> {
        self.increments.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Starts rounds of increments. The last one follows the faults, and shows whether they have undone any.
pub(crate) async fn run_increments(cluster: Cluster) {
    let (mut random, mut counter) = (stream(cluster.world.seed, "increments"), Arc::<Counter>::default());
    while !cluster.operators.is_stopping() {
        sleep(Duration::from_millis(random.u64(ROUND_INTERVAL_MS))).await;
        let Some(period) = cluster.period() else { continue };
        if counter.period != period {
            counter = Arc::new(Counter { period, ..Counter::default() });
        }
        for (process, control) in cluster.world.controls() {
            let (delay, locks) = (Duration::from_millis(random.u64(DELAY_MS)), random.bool());
            World::run_in(
                &process,
                Box::pin(increment(cluster.clone(), control, counter.clone(), delay, locks)),
            );
        }
    }
}

fn value_of(spec: &JobSpec) -> u64 {
    Jobs::body::<Steady>(spec).expect("the counter should be a number")
}

async fn increment(cluster: Cluster, control: Control, counter: Arc<Counter>, delay: Duration, locks: bool) {
    sleep(delay).await;
    let is_covered = || cluster.period() == Some(counter.period);
    if !is_covered() || control.consensus().local_status().mode != StateMode::Quorum {
        return;
    }
    let job: JobName =
        format!("{JOB_PREFIX}counter/{}", counter.period).parse().expect("the job name should be valid");
    let next = |current: Option<&JobSpec>| {
        Jobs::spec::<Steady>(job.clone(), &(current.map_or(0, value_of) + 1), Count::Exactly(0))
            .expect("a number should be a valid job input")
    };
    let earlier = {
        let mut increments = counter.increments();
        increments.possible += 1;
        increments.acknowledged.last().copied().unwrap_or_default()
    };
    let result = match locks {
        true => {
            control.jobs().change(&job, |spec| *spec = next(Some(spec))).await.map_err(JobEditError::from)
        }
        false => control.jobs().edit(&job, |current| Ok(next(current))).await,
    };
    let mut increments = counter.increments();
    match result {
        Ok(spec) if is_covered() => {
            let (value, possible) = (value_of(&spec), increments.possible);
            if !increments.acknowledged.insert(value) || value <= earlier || value > possible {
                let what = format!(
                    "{} incremented {job} to {value}, which was expected to be a new value from {} to {possible}",
                    control.id(),
                    earlier + 1
                );
                cluster.history().violated(name::EDITS_COUNT, what);
            }
        }
        // Only `edit` returns this as a type.
        Err(JobEditError::State(error)) if error != StateError::Unknown => increments.possible -= 1,
        _ => {}
    }
}
