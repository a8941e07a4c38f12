//! Makes an idle worker safe to stop.

use std::time::Duration;

use futures_util::future::BoxFuture;
use phalanx_base::{NodeId, NodeStatus};
use phalanx_batch::internal::is_storage_worker;
use phalanx_data::Copies;
use phalanx_jobs::DrainKind;
use tokio::time::{Instant, sleep};

use crate::{ClassId, Control, JobClass, JobSpec, OperationError, TaskInfo, WorkerHandle};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Returns whether a task is an instance of a per-node job. Such a task supports the node's other work, so it
/// never blocks the node's removal.
#[doc(hidden)]
#[must_use]
pub fn is_per_node(node: &NodeId, task: &TaskInfo) -> bool {
    task.instance.as_ref().is_some_and(|instance| instance.name() == node.as_str())
}

/// Returns whether a worker with these job classes can store replicas.
#[doc(hidden)]
#[must_use]
pub fn stores_replicas(classes: &[ClassId]) -> bool {
    classes.iter().any(|class| &*class.name == Copies::NAME)
}

/// Prepares a connected worker for the stop of its machine. An error is the reason why the machine must keep running.
///
/// This is a trait so that the agent can supply the drain of `phalanx node drain`. That drain also moves replicas, and is
/// implemented in a higher layer than this crate.
#[doc(hidden)]
pub trait Drainer: Send + Sync + 'static {
    /// Makes the worker refuse new tasks, waits up to `limit` until it has no work left, and stops the tasks of its
    /// per-node jobs.
    fn drain(
        &self,
        control: Control,
        worker: NodeId,
        limit: Duration,
    ) -> BoxFuture<'static, Result<(), String>>;

    /// Checks that the worker is still drained.
    fn confirm(&self, control: Control, worker: NodeId) -> BoxFuture<'static, Result<(), String>>;
}

/// The default drainer. It cannot move data, so it refuses to drain a worker that may hold any.
pub(super) struct Stateless;

impl Drainer for Stateless {
    fn drain(
        &self,
        control: Control,
        name: NodeId,
        limit: Duration,
    ) -> BoxFuture<'static, Result<(), String>> {
        Box::pin(async move {
            let worker = control.worker(&name);
            let mut deadline = Instant::now() + limit;
            status(&control, &worker).await?;
            worker.drain_as(DrainKind::ScaleDown).await.map_err(describe)?;

            loop {
                match status(&control, &worker).await? {
                    NodeStatus::Stopped if worker.unfinished().await.map_err(describe)? == 0 => return Ok(()),
                    NodeStatus::Ready => return Err("it was made ready, or has restarted".to_owned()),
                    NodeStatus::Standby if !has_work(&worker).await.map_err(describe)? => {
                        deadline +=
                            worker.stop_tasks_gracefully(JobSpec::STOP_GRACE).await.map_err(describe)?;
                    }
                    _ if Instant::now() >= deadline => return Err("its tasks have not ended".to_owned()),
                    _ => {}
                }
                sleep(POLL_INTERVAL).await;
            }
        })
    }

    fn confirm(&self, control: Control, name: NodeId) -> BoxFuture<'static, Result<(), String>> {
        Box::pin(async move {
            match status(&control, &control.worker(&name)).await? {
                NodeStatus::Stopped => Ok(()),
                status => Err(format!("it is {status}")),
            }
        })
    }
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
fn describe(error: OperationError) -> String {
    error.to_string()
}

/// Returns the status of a worker. Fails if it may hold data.
async fn status(control: &Control, worker: &WorkerHandle) -> Result<NodeStatus, String> {
    let info = worker.info().await.map_err(describe)?;
    if stores_replicas(&info.classes) || is_storage_worker(control.records(), worker.id()) {
        return Err("it may hold data".to_owned());
    }
    Ok(info.status)
}

/// Returns whether a worker has batch items, or tasks other than those of per-node jobs.
async fn has_work(worker: &WorkerHandle) -> Result<bool, OperationError> {
    let has_tasks = worker.tasks().await?.iter().any(|task| !is_per_node(worker.id(), task));
    Ok(has_tasks || worker.resources().await?.is_some_and(|usage| usage.items > 0))
}
