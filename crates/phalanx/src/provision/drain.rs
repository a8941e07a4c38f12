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
#[must_use]
pub fn is_per_node(node: &NodeId, task: &TaskInfo) -> bool {
    task.instance.as_ref().is_some_and(|instance| instance.name() == node.as_str())
}

/// Returns whether a worker with these job classes can store replicas.
#[must_use]
pub fn stores_replicas(classes: &[ClassId]) -> bool {
    classes.iter().any(|class| &*class.name == Copies::NAME)
}

/// The steps before the machine of a connected worker is stopped. An error says why it must keep running.
///
/// The agent uses the drain of `phalanx node drain`, which also moves replicas, and belongs to a higher layer.
pub trait Drainer: Send + Sync + 'static {
    /// Makes the worker refuse tasks, waits up to `limit` until its work has left, and stops its per-node jobs.
    fn drain(
        &self,
        control: Control,
        worker: NodeId,
        limit: Duration,
    ) -> BoxFuture<'static, Result<(), String>>;

    /// Checks that the worker is still drained.
    fn confirm(&self, control: Control, worker: NodeId) -> BoxFuture<'static, Result<(), String>>;
}

/// Drains only the workers that cannot hold data.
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
                    NodeStatus::Stopped => return Ok(()),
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
