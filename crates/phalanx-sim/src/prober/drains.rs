//! A simulated operator that drains one worker at a time and then makes it accept tasks again, as for machine
//! maintenance.

use std::time::Duration;

use phalanx::{NodeId, Worker};
use phalanx_base::Role;
use tokio::time::{sleep, timeout};

use super::supervised_jobs::{GRACE, POLL_INTERVAL, REQUEST_TIMEOUT};
use crate::cluster::Cluster;
use crate::world::random::stream;

/// Time to wait for a drained worker's tasks to move. If no other worker takes them, the drain is cancelled.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(90);

/// Drains random workers, one at a time, until the faults end.
pub(crate) async fn drain_workers(cluster: Cluster) {
    let mut random = stream(cluster.world.seed, "drains");
    let workers = cluster.world.machines.values().filter(|machine| machine.role == Role::Worker).count();
    if workers == 0 {
        return;
    }
    loop {
        sleep(Duration::from_millis(random.u64(5_000..20_000))).await;
        let (number, downtime) = (random.usize(1..=workers), Duration::from_millis(random.u64(1_000..8_000)));
        let Some(_work) = cluster.operators.begin_operation().await else { return };
        if let Some(worker) = cluster.worker(number) {
            drain(&cluster, &worker, downtime).await;
        }
    }
}

async fn drain(cluster: &Cluster, worker: &Worker, downtime: Duration) {
    let name = worker.id();
    if !send_command(cluster, worker, DrainCommand::Drain).await {
        return;
    }
    let left = async {
        while has_movable_tasks(cluster, name) && !cluster.operators.is_stopping() {
            sleep(POLL_INTERVAL).await;
        }
    };
    if timeout(DRAIN_TIMEOUT, left).await.is_ok() && !has_movable_tasks(cluster, name) {
        let _ = timeout(GRACE + REQUEST_TIMEOUT, worker.stop_tasks(GRACE)).await;
        sleep(downtime).await;
    }
    send_command(cluster, worker, DrainCommand::Ready).await;
}

/// Returns whether a worker runs tasks that can move. Tasks of a per-node job stay until the worker stops.
fn has_movable_tasks(cluster: &Cluster, worker: &NodeId) -> bool {
    let tasks = cluster.history().running_tasks();
    tasks.iter().any(|(node, instance)| node == worker && instance.name() != worker.as_str())
}

#[derive(Clone, Copy)]
enum DrainCommand {
    Drain,
    Ready,
}

/// Sends a command to a worker through each control node in turn until one succeeds. Returns `false` if the
/// worker stops first. A restarted worker accepts tasks without a command.
async fn send_command(cluster: &Cluster, worker: &Worker, command: DrainCommand) -> bool {
    while cluster.is_running(worker.boot()) {
        for control in cluster.running_controls() {
            let handle = control.worker(worker.id());
            let done = async {
                match command {
                    DrainCommand::Drain => handle.drain().await,
                    DrainCommand::Ready => handle.take_tasks().await,
                }
            };
            if matches!(timeout(REQUEST_TIMEOUT, done).await, Ok(Ok(_))) {
                return true;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
    false
}
