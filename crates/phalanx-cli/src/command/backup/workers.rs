//! Finds the absent workers that have tasks of restored jobs. A job waits for such a worker, which may only be cut off.

use std::collections::BTreeSet;
use std::time::Duration;

use phalanx::NodeId;
use phalanx_operator::api::Context;
use phalanx_operator::api::nodes::ForgetNode;
use phalanx_operator::forms::Code;
use tokio::time::{Instant, sleep};

use super::manifest::list_names;
use crate::exit::Failure;

/// How long the supervisors may take to claim the restored jobs. Before that, forgetting a worker has no effect.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(60);

async fn absent(cx: &Context) -> Result<BTreeSet<NodeId>, Failure> {
    let (mut client, mut workers) = (cx.client().await?, BTreeSet::new());
    for job in client.jobs().await? {
        let live = client.job(job.name).await?.instances.into_iter().filter(|it| it.state.is_live());
        workers.extend(live.filter_map(|it| Some(it.place?.node)));
    }
    let listed = client.nodes().await?;
    if let Some(node) = listed.silent.first().filter(|_| !workers.is_empty()) {
        return Err(Failure::failed(format!("the control node {node} does not respond")));
    }
    Ok(&workers - &listed.nodes.into_iter().map(|it| it.node).collect())
}

pub(super) async fn warn(cx: &Context) {
    match absent(cx).await {
        Ok(workers) if workers.is_empty() => {}
        Ok(workers) => errln!(
            "warning: jobs wait for workers that are not connected: {}; if those are gone for good, run \
             `phalanx node forget` for each, or repeat the restore with --forget-workers",
            list_names(&workers)
        ),
        Err(error) => errln!("warning: cannot check whether jobs wait for old workers: {error}"),
    }
}

pub(super) async fn forget(cx: &Context) -> Result<(), Failure> {
    let deadline = Instant::now() + CLAIM_TIMEOUT;
    loop {
        let workers = absent(cx).await?;
        if workers.is_empty() {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(Failure::failed(format!("jobs still wait for {}", list_names(&workers))));
        }
        for worker in workers {
            match cx.invoke(ForgetNode { name: worker.into() }).await {
                // The supervisors are notified even if the new cluster has never seen the worker.
                Err(error) if error.code != Code::NotFound => return Err(error.into()),
                _ => {}
            }
        }
        sleep(Duration::from_secs(2)).await;
    }
}
