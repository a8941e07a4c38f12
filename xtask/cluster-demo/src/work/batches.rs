//! Runs each pass over the files as one batch, which the parent submits as an operator. The cluster schedules and retries
//! the items.

use std::sync::Arc;
use std::time::Duration;

use phalanx_core::{BatchErrorKind, Batches};
use phalanx_operator::Client;
use phalanx_operator::api::Context;
use phalanx_operator::api::batches::DescribeBatch;
use tokio::sync::watch;
use tokio::time::sleep;

use super::{Progress, Work};
use crate::AnyError;
use crate::protocol::Digest;

/// The interval between queries of a batch's status, and the backoff after a failed pass.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long a worker may be unreachable before its items run elsewhere. Outlasts a control node's failover.
const LOST_AFTER: Duration = Duration::from_secs(5);

const NOT_ACCEPTED: &str =
    "the cluster has not accepted the next batch, which needs a majority of the voting control nodes";
const NO_QUORUM: &str = "there is no quorum, because most of the voting control nodes are dead or frozen; \
                         new control nodes cannot replace them";

pub(crate) struct BatchSubmitter {
    work: Work,
    /// The number of batches that were submitted. The name of a batch has its number.
    submitted: u64,
    removed: u64,
}

impl BatchSubmitter {
    pub(crate) fn new(work: Work) -> Self {
        Self { work, submitted: 0, removed: 0 }
    }

    /// Runs passes until it is dropped. After an outage, calls `connect` again and starts a new pass.
    pub(crate) async fn run<F: Future<Output = Result<Client, AnyError>>>(mut self, connect: impl Fn() -> F) {
        self.work.begin(NOT_ACCEPTED);
        loop {
            let error = match connect().await {
                Ok(client) => self.run_passes(&Context::new(client, Arc::default())).await,
                Err(error) => error,
            };
            self.work.progress.send_modify(|progress| progress.obstacle = error.to_string());
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn run_passes(&mut self, cx: &Context) -> AnyError {
        loop {
            if let Err(error) = self.run_pass(cx).await {
                return error;
            }
        }
    }

    async fn run_pass(&mut self, cx: &Context) -> Result<(), AnyError> {
        let batches = cx.batches();
        self.submitted += 1;
        let paths: Vec<_> = self.work.files.iter().map(|file| file.path.clone().into_os_string()).collect();
        let name = batch_name(self.submitted);
        let batch = batches.batch::<Digest>(paths).name(&name).lost_after(LOST_AFTER).submit().await?;
        let (progress, mut results) = (self.work.progress.clone(), batch.results());
        let retried_before = progress.borrow().retried;
        let check = async {
            while let Some(result) = results.next().await {
                let (index, output) = result?;
                self.work.check(index, output.ok()).await?;
            }
            Ok::<_, AnyError>(())
        };
        let poll = async {
            loop {
                if let Err(error) = describe(cx, &name, retried_before, &progress).await {
                    return error;
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            checked = check => checked?,
            error = poll => return Err(error),
        }
        describe(cx, &name, retried_before, &progress).await?;
        self.work.finish_pass();
        progress.send_modify(|progress| NOT_ACCEPTED.clone_into(&mut progress.obstacle));
        self.remove_old_batches(&batches).await
    }

    /// Removes all batches except the last one, which stays for the dashboard.
    async fn remove_old_batches(&mut self, batches: &Batches) -> Result<(), AnyError> {
        while self.removed + 1 < self.submitted {
            match batches.attach::<Digest>(&batch_name(self.removed + 1)).await {
                Ok(batch) => {
                    // A batch that was abandoned during an outage may still be running.
                    if batch.remove().await.is_err() {
                        batch.cancel().await?;
                        batch.remove().await?;
                    }
                }
                Err(error) if error.kind() == BatchErrorKind::NotFound => {}
                Err(error) => return Err(error.into()),
            }
            self.removed += 1;
        }
        Ok(())
    }
}

fn batch_name(number: u64) -> String {
    format!("pass-{number}")
}

/// Updates `progress` with the status of the batch `name`.
async fn describe(
    cx: &Context,
    name: &str,
    retried_before: u64,
    progress: &watch::Sender<Progress>,
) -> Result<(), AnyError> {
    let view = cx.invoke(DescribeBatch { name: name.to_owned() }).await?;
    progress.send_modify(|progress| {
        progress.retried = retried_before + view.retried;
        progress.running = view.workers;
        progress.obstacle = match view.waiting.into_iter().next() {
            _ if view.stale => NO_QUORUM.to_owned(),
            reason => reason.unwrap_or_else(|| format!("batch {name} is {}", view.state)),
        };
    });
    Ok(())
}
