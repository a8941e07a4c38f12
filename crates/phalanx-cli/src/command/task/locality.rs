//! Data locality for `--near`: finds the workers that hold an object, and pins the object on one of them for
//! a task.

use phalanx::{NodeId, WorkerHandle};
use phalanx_data::{DataError, DataSet, Whereabouts, object_of};
use phalanx_operator::Calls;

use crate::exit::Failure;
use phalanx_operator::forms::Workers;

/// A stored object, and the workers that hold a complete replica of it.
pub(super) struct Locality {
    object: String,
    set: DataSet,
    holders: Whereabouts,
}

impl Locality {
    /// Looks up which workers hold an object.
    pub(super) async fn locate(calls: &Calls, object: &str) -> Result<Self, Failure> {
        let (set, name) = object_of(object).map_err(Failure::usage)?;
        let set = calls.data(set);
        let holders = set.whereabouts(name.as_str()).await?;
        Ok(Self { object: object.to_owned(), set, holders })
    }

    /// Labels the workers that hold the object, so that worker selection can require it.
    pub(super) fn label(&self, workers: Workers) -> Workers {
        workers.near(&self.object, &self.holders.workers)
    }

    /// Pins the object on `worker`, and returns a handle for starting one task that has the object as its
    /// input.
    pub(super) async fn hold(&self, worker: WorkerHandle) -> Result<WorkerHandle, DataError> {
        let name = self.object.split_once('/').map_or("", |(_, name)| name);
        let held = self.set.hold(name, &self.holders.entry, worker.id()).await?;
        Ok(worker.beside(held))
    }

    /// Pins the object on the first of `workers` where that succeeds, and returns the handle for that worker.
    #[cfg_attr(not(feature = "process"), allow(dead_code, reason = "only the process driver starts tasks"))]
    pub(super) async fn first(&self, calls: &Calls, workers: Vec<NodeId>) -> Result<WorkerHandle, Failure> {
        let mut last = None;
        for worker in workers {
            match self.hold(calls.worker(&worker)).await {
                Ok(handle) => return Ok(handle),
                Err(error) => last = Some(error),
            }
        }
        Err(last.map_or_else(|| Failure::failed("no worker was selected"), Failure::from))
    }
}
