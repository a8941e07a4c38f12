//! Finds the absent workers for which restored jobs and batches wait, because they may only be cut off.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::AskError;
use crate::api::Context;
use crate::api::nodes::ForgetNode;
use phalanx::{BatchState, NodeId};
use phalanx_batch::internal::{Request, Response};
use tokio::time::{Instant, sleep};

use super::Messages;
use super::manifest::list_names;
use crate::forms::{ApiError, Code};

/// How long the supervisors may take to claim the restored jobs. Before that, forgetting a worker has no effect.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns workers that batches wait for, and whether the schedulers of all running batches have responded.
async fn awaited(cx: &Context) -> Result<(BTreeSet<NodeId>, bool), ApiError> {
    let (mut workers, mut is_known, mut after) = (BTreeSet::new(), true, String::new());
    loop {
        let Response::List(page) = cx.batches().call(Request::List(after)).await? else {
            return Err(AskError::Unexpected.into());
        };
        let Some(last) = page.last() else { return Ok((workers, is_known)) };
        after = last.spec.name.clone();
        for batch in page {
            is_known &= batch.state != BatchState::Running || batch.activity.is_some();
            workers.extend(batch.activity.map(|it| it.awaited_workers()).unwrap_or_default());
        }
    }
}

/// Returns the absent ones among `workers` and the workers of jobs.
async fn absent(cx: &Context, mut workers: BTreeSet<NodeId>) -> Result<BTreeSet<NodeId>, ApiError> {
    let mut client = cx.client().await?;
    for job in client.jobs().await? {
        let live = client.job(job.name).await?.instances.into_iter().filter(|it| it.state.is_live());
        workers.extend(live.filter_map(|it| Some(it.place?.node)));
    }
    let listed = client.nodes().await?;
    if let Some(node) = listed.silent.first().filter(|_| !workers.is_empty()) {
        return Err(ApiError::failed(format!("the control node {node} does not respond")));
    }
    Ok(&workers - &listed.nodes.into_iter().map(|it| it.node).collect())
}

pub(super) async fn warn(cx: &Context, messages: &Messages) {
    match absent(cx, BTreeSet::new()).await {
        Ok(workers) if workers.is_empty() => {}
        Ok(workers) => messages.send(format_args!(
            "warning: jobs wait for workers that are not connected: {}; if those are gone for good, run \
             `phalanx node forget` for each, or repeat the restore with --forget-workers",
            list_names(&workers)
        )),
        Err(error) => {
            messages.send(format_args!("warning: cannot check whether jobs wait for old workers: {error}"))
        }
    }
}

pub(super) async fn forget(cx: &Context) -> Result<(), ApiError> {
    let deadline = Instant::now() + CLAIM_TIMEOUT;
    loop {
        let (workers, is_known) = awaited(cx).await?;
        let workers = absent(cx, workers).await?;
        if workers.is_empty() && is_known {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(ApiError::failed(match workers.is_empty() {
                true => "a batch has no scheduler yet".to_owned(),
                false => format!("jobs or batches still wait for {}", list_names(&workers)),
            }));
        }
        for worker in workers {
            match cx.invoke(ForgetNode { name: worker.into() }).await {
                // The supervisors are notified even if the new cluster has never seen the worker.
                Err(error) if error.code != Code::NotFound => return Err(error),
                _ => {}
            }
        }
        sleep(Duration::from_secs(2)).await;
    }
}
