//! The basic workloads of a job cluster, with one process per node. Each runs three times: without faults,
//! with the worker's owner killed midway, and with the link to the owner cut midway.

mod calls;
mod data;
mod fixture;
mod node;
mod replacement;
mod state;
mod tasks;
mod unreachable_owner;

use fixture::{Fault, Fixture};

const WORKER: &str = "worker-1";

/// Runs `story` three times on one cluster, once with each [`Fault`], and repairs the cluster after each run.
async fn run_with_each_fault(story: impl AsyncFn(&mut Fixture, Fault)) {
    let mut fixture = Fixture::start(&[WORKER]).await;
    for fault in [Fault::None, Fault::OwnerKilled, Fault::LinkCut] {
        story(&mut fixture, fault).await;
        fixture.repair().await;
    }
}
