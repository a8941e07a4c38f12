//! A simulated operator that drains one worker at a time and then makes it accept tasks again, as for machine
//! maintenance.

use std::time::Duration;

use phalanx::{NodeId, Worker};
use phalanx_base::Role;
use tokio::time::{sleep, timeout};

use super::keeping::{ANSWER_TIME, GRACE, LOOK_INTERVAL};
use crate::cluster::Cluster;
use crate::world::random::stream;

/// Time to wait for a drained worker's tasks to move. If no other worker takes them, the drain is cancelled.
const PATIENCE: Duration = Duration::from_secs(90);

/// Drains random workers, one at a time, until the faults end.
pub(crate) async fn drain_workers(cluster: Cluster) {
    let mut random = stream(cluster.world.seed, "drains");
    let workers = cluster.world.machines.values().filter(|machine| machine.role == Role::Worker).count();
    if workers == 0 {
        return;
    }
    loop {
        sleep(Duration::from_millis(random.u64(5_000..20_000))).await;
        let (number, away) = (random.usize(1..=workers), Duration::from_millis(random.u64(1_000..8_000)));
        let Some(_work) = cluster.hands.work().await else { return };
        if let Some(worker) = cluster.worker(number) {
            drain(&cluster, &worker, away).await;
        }
    }
}

async fn drain(cluster: &Cluster, worker: &Worker, away: Duration) {
    let name = worker.id();
    if !ask(cluster, worker, Order::Drain).await {
        return;
    }
    let left = async {
        while has_tasks(cluster, name) && !cluster.hands.are_resting() {
            sleep(LOOK_INTERVAL).await;
        }
    };
    if timeout(PATIENCE, left).await.is_ok() && !has_tasks(cluster, name) {
        let _ = timeout(GRACE + ANSWER_TIME, worker.stop_tasks(GRACE)).await;
        sleep(away).await;
    }
    ask(cluster, worker, Order::Ready).await;
}

/// Returns whether a worker runs tasks that can move. Tasks of a per-node job stay until the worker stops.
fn has_tasks(cluster: &Cluster, worker: &NodeId) -> bool {
    let tasks = cluster.history().running_tasks();
    tasks.iter().any(|(node, instance)| node == worker && instance.name() != worker.as_str())
}

#[derive(Clone, Copy)]
enum Order {
    Drain,
    Ready,
}

/// Sends a command to a worker through each control node in turn until one succeeds. Returns `false` if the
/// worker stops first. A restarted worker accepts tasks without a command.
async fn ask(cluster: &Cluster, worker: &Worker, order: Order) -> bool {
    while cluster.runs(worker.boot()) {
        for control in cluster.running_controls() {
            let handle = control.worker(worker.id());
            let done = async {
                match order {
                    Order::Drain => handle.drain().await,
                    Order::Ready => handle.take_tasks().await,
                }
            };
            if matches!(timeout(ANSWER_TIME, done).await, Ok(Ok(_))) {
                return true;
            }
        }
        sleep(LOOK_INTERVAL).await;
    }
    false
}
