//! A simulated operator that moves a set's replicas off some workers, and reverts the change before the
//! replicas have finished moving.

use std::time::Duration;

use phalanx::{NodeId, SetName};
use phalanx_base::Role;
use tokio::time::{sleep, timeout};

use super::data::SET;
use super::supervised_jobs::{POLL_INTERVAL, REQUEST_TIMEOUT};
use crate::cluster::Cluster;
use crate::world::random::stream;

/// The maximum number of workers that are excluded from storing the data set at one time. It leaves enough
/// workers for all replicas of a shard.
const AVOIDED_MAX: usize = 3;

/// Repeatedly excludes random workers from the set and allows them again, until the faults end.
pub(crate) async fn move_data(cluster: Cluster) {
    let mut random = stream(cluster.world.seed, "data moves");
    let workers = cluster.world.machines.iter().filter(|(_, machine)| machine.role == Role::Worker);
    let mut workers: Vec<NodeId> = workers.filter_map(|(name, _)| name.parse().ok()).collect();
    loop {
        sleep(Duration::from_millis(random.u64(1_000..15_000))).await;
        let Some(_work) = cluster.operators.begin_operation().await else { return };
        random.shuffle(&mut workers);
        for worker in workers.iter().take(random.usize(1..=AVOIDED_MAX)) {
            avoid(&cluster, worker, true).await;
        }
        let until = cluster.elapsed() + Duration::from_millis(random.u64(500..20_000));
        while cluster.elapsed() < until && !cluster.operators.is_stopping() {
            sleep(POLL_INTERVAL).await;
        }
        // Retry, because a change fails without a quorum.
        while !are_all_allowed(&cluster) {
            for worker in &workers {
                avoid(&cluster, worker, false).await;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn set() -> SetName {
    SetName::new(SET).expect("the set name should be valid")
}

async fn avoid(cluster: &Cluster, worker: &NodeId, avoid: bool) {
    let Some(control) = cluster.running_controls().into_iter().next() else { return };
    // The change may fail during faults.
    let _ = timeout(REQUEST_TIMEOUT, control.data_sets().avoid(&set(), worker, avoid)).await;
}

fn are_all_allowed(cluster: &Cluster) -> bool {
    let controls = cluster.running_controls();
    let known = controls.iter().map(|control| control.data_sets().known(&set()));
    !controls.is_empty() && known.into_iter().all(|known| known.is_none_or(|it| it.policy.avoided.is_empty()))
}
