//! Finds the kept tasks, which have survived a restart of a worker's process. The worker collects them from its
//! handlers. A control node that has no session with the worker queries it. A control node also stops the tasks that
//! have survived their own loss.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use phalanx_base::{Generation, NodeId, Spawn};
use tokio::time::{sleep, timeout};

use super::control::ControlService;
use super::now;
use super::shard::Input;
use super::worker_handle::WorkerHandle;
use crate::attempts::{Attempts, CallOptions};
use crate::config::DISCONNECT_GRACE;
use crate::registry::{AnyKept, JobHandlers};
use crate::wire::{TaskId, Verb};

/// How long a handler is given to report its tasks that outlived the previous worker process. The handler may
/// have to read the disk for this. The worker has no owner during this time.
pub const KEPT_TIMEOUT: Duration = Duration::from_secs(10);

/// How much longer than each handler's own timeout to wait for all handlers together. An overall limit is
/// needed because a handler that blocks its thread also stops the other handlers' timeouts from firing.
const MARGIN: Duration = Duration::from_secs(1);

/// Collects from all handlers the tasks that survived the worker's restart. The tasks of a handler that times
/// out are lost. If a handler blocks its thread, the tasks of all handlers are lost.
pub(super) async fn collect_kept_tasks(jobs: &JobHandlers, spawn: &dyn Spawn) -> Vec<AnyKept> {
    let (sender, receiver) = async_channel::bounded(1);
    let requests: Vec<_> = jobs
        .all()
        .map(|job| async move {
            let tasks = timeout(KEPT_TIMEOUT, job.kept()).await;
            tasks.unwrap_or_else(|_| {
                let class = job.name().name;
                tracing::error!(%class, "a handler took too long to report its tasks that survived the worker's restart: \
                     they are lost");
                Vec::new()
            })
        })
        .collect();

    spawn.spawn_user(Box::pin(async move {
        let tasks: Vec<AnyKept> = join_all(requests).await.into_iter().flatten().collect();
        // The worker may have timed out and dropped the receiver.
        let _ = sender.send(tasks).await;
    }));

    match timeout(KEPT_TIMEOUT + MARGIN, receiver.recv()).await {
        Ok(Ok(tasks)) => tasks,
        Ok(Err(_)) | Err(_) => {
            tracing::error!("the handlers did not report their kept tasks: the tasks are lost");
            Vec::new()
        }
    }
}

/// How long a restarted worker may be unreachable before its earlier tasks count as lost. The worker's proxy
/// outlasts this.
const SURVIVORS_TIMEOUT: Duration = Duration::from_secs(60);

const RETRY_DELAY: Duration = Duration::from_secs(1);

impl ControlService {
    /// Queries a worker in the background, and sends its tasks to the shard of its proxy.
    pub(super) fn list_survivors(&self, worker: NodeId, generation: Generation) {
        let tasks = known_tasks(self.worker(worker.clone()));
        let shard = self.0.local.shard(&worker).clone();
        self.spawn().spawn(Box::pin(async move {
            // A stopped shard no longer tracks its tasks.
            let _ = shard.send(Input::Survivors(worker, generation, tasks.await)).await;
        }));
    }

    /// Stops a task that was declared lost while its worker was unreachable. If the call fails with the worker's link,
    /// the worker's next owner repeats it.
    pub(super) fn stop_lost(&self, worker: NodeId, generation: Generation, task: TaskId) {
        tracing::warn!(%worker, %task, "stopping a task that was declared lost while its worker was absent");

        let service = self.clone();
        self.spawn().spawn(Box::pin(async move {
            let verb = Verb::Stop { task, grace_ms: DISCONNECT_GRACE.as_secs() * 1_000 };
            let mut attempts = Attempts::new(now(), &CallOptions::default(), true);
            service.call_in(&worker, &verb, Some(generation), &mut attempts).await;
        }));
    }
}

/// Returns the running and ended tasks that a worker knows, or none if it does not respond in time.
async fn known_tasks(worker: WorkerHandle) -> BTreeSet<TaskId> {
    let query = async {
        loop {
            // In this order, a task that ends between the two calls is still listed.
            if let Ok(running) = worker.tasks().await
                && let Ok(ended) = worker.ended_tasks().await
            {
                return running
                    .into_iter()
                    .map(|it| it.task)
                    .chain(ended.into_iter().map(|it| it.task))
                    .collect();
            }
            sleep(RETRY_DELAY).await;
        }
    };
    timeout(SURVIVORS_TIMEOUT, query).await.unwrap_or_default()
}
