//! The job class of the batch workload, and the ground truth of its executions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use phalanx::{JobHandler, Resources, TaskContext, WorkerBuilder, job_class};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::properties::name;
use crate::world::NodeSeams;

/// The resource that the items need. Other workloads and the user's classes do not compete for it.
const RESOURCE: &str = "phalanx-sim";

/// The amount of [`RESOURCE`] that each worker has, in tenths.
const WORKER_TENTHS: u32 = 20;

job_class! {
    /// Sleeps, and returns the number of the execution as its output or error.
    pub(super) struct Sleeper = "phalanx-sim.sleeper", version 1 { task: Item => usize, error: usize }
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Item {
    /// The number of the batch, and the item's index.
    pub(super) id: (u64, u64),
    /// The batch's need.
    pub(super) tenths: u32,
    pub(super) duration: Duration,
    /// The number of executions that fail before one succeeds.
    pub(super) failures: usize,
}

/// An item's result: the execution that succeeded or failed, or `None` if its workers were lost.
pub(super) type Outcome = Option<Result<usize, usize>>;

pub(super) fn resources(tenths: u32) -> Resources {
    Resources::new().with(RESOURCE, f64::from(tenths) / 10.0)
}

/// The executions of all items, on all workers. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Executions(Arc<Mutex<Log>>);

#[derive(Default)]
struct Log {
    total: usize,
    starts: BTreeMap<(u64, u64), usize>,
    returned: BTreeSet<((u64, u64), Result<usize, usize>)>,
}

impl Executions {
    fn log(&self) -> MutexGuard<'_, Log> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Lets a worker run the items.
    pub(crate) fn serve(&self, builder: WorkerBuilder, seams: &NodeSeams) -> WorkerBuilder {
        let handler = Handler { executions: self.clone(), seams: seams.clone(), used: AtomicU32::new(0) };
        builder.resources(resources(WORKER_TENTHS)).job::<Sleeper>(handler)
    }

    /// Returns whether the executions of an item justify `outcome`.
    pub(super) fn explain(&self, id: (u64, u64), outcome: Outcome) -> bool {
        let log = self.log();
        match outcome {
            Some(result) => log.returned.contains(&(id, result)),
            None => log.starts.contains_key(&id),
        }
    }

    /// Returns the result that a new execution will have.
    fn start(&self, item: &Item) -> Result<usize, usize> {
        let log = &mut *self.log();
        let starts = log.starts.entry(item.id).or_default();
        (*starts, log.total) = (*starts + 1, log.total + 1);
        if *starts > item.failures { Ok(log.total) } else { Err(log.total) }
    }
}

/// The handler in one process of a worker. It adds up the needs of its items without consulting the ledger.
struct Handler {
    executions: Executions,
    seams: NodeSeams,
    used: AtomicU32,
}

/// Subtracts an item's need when its execution ends or is dropped.
struct Usage<'a>(&'a AtomicU32, u32);

impl Drop for Usage<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Ordering::Relaxed);
    }
}

impl JobHandler<Sleeper> for Handler {
    async fn task(&self, _: TaskContext<Sleeper>, item: Item) -> Result<usize, usize> {
        let used = self.used.fetch_add(item.tenths, Ordering::Relaxed) + item.tenths;
        let _usage = Usage(&self.used, item.tenths);
        if used > WORKER_TENTHS {
            let (worker, used, total) = (&self.seams.name, resources(used), resources(WORKER_TENTHS));
            let what = format!("{worker} has {total}, but its items use {used} at the start of {item:?}");
            self.seams.history.violated(name::NOT_OVERBOOKED, what);
        }
        let result = self.executions.start(&item);
        sleep(item.duration).await;
        self.executions.log().returned.insert((item.id, result));
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_returned_execution_of_the_same_item_explains_a_result() {
        let executions = Executions::default();
        let item = Item { id: (1, 0), tenths: 1, duration: Duration::ZERO, failures: 1 };
        assert_eq!([executions.start(&item), executions.start(&item)], [Err(1), Ok(2)]);
        executions.log().returned.insert((item.id, Ok(2)));
        assert!(executions.explain(item.id, Some(Ok(2))));
        for (id, outcome) in [((1, 1), Some(Ok(2))), (item.id, Some(Err(1))), ((1, 1), None)] {
            assert!(!executions.explain(id, outcome), "{id:?} {outcome:?}");
        }
    }
}
