//! The basic workloads of a job cluster, with one process per node. Each runs three times: without faults,
//! with the worker's owner killed midway, and with the link to the owner cut midway.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod calls;
mod data;
mod node;
mod reach;
mod stage;
mod tasks;

use stage::{Blow, Stage};

const WORKER: &str = "worker-1";

/// Runs `story` three times on one cluster, once with each [`Fault`], and repairs the cluster after each run.
async fn tell(story: impl AsyncFn(&mut Stage, Blow)) {
    let mut stage = Stage::start(&[WORKER]).await;
    for blow in [Blow::None, Blow::ProxyKilled, Blow::LinkCut] {
        story(&mut stage, blow).await;
        stage.mend().await;
    }
}
