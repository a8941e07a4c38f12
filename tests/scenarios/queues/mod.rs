//! A Rust service can trust its queue: handlers behave as in tasks, and each item has a handle.

mod deploys;
mod embedded;
mod handlers;
mod items;

use phalanx::prelude::*;
use phalanx::{BatchItem, ItemState, Resources, WorkerBuilder};
use tests::{Cluster, until};

/// Starts a worker with two cores, and waits until every control node can reach it.
async fn add_worker(
    cluster: &mut Cluster,
    name: &str,
    register: impl FnOnce(WorkerBuilder) -> WorkerBuilder,
) {
    let builder = cluster.worker_builder(name).resources(Resources::new().cores(2.0));
    cluster.adopt_worker(register(builder).start().await.unwrap());
    cluster.settled().await;
}

async fn wait_for<C: JobClass>(item: &BatchItem<C>, state: ItemState) {
    until("the item changes its state", async || match item.status().await {
        Ok(current) if current == state => Ok(()),
        other => Err(format!("{other:?} instead of {state:?}")),
    })
    .await;
}
