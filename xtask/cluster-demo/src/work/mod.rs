//! The file workload. Each pass over the files is one batch, which the parent submits as an operator. The
//! cluster schedules and retries the items, and the parent checks each result against its own.

mod input;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use phalanx::{BatchErrorKind, Batches};
use phalanx_operator::Client;
use phalanx_operator::api::Context;
use phalanx_operator::api::batches::DescribeBatch;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::AnyError;
use crate::protocol::{Digest, Summary};

pub(crate) use input::{Expected, load};

/// The interval between queries of a batch's status, and the backoff after a failed pass.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long a worker may be unreachable before its items run elsewhere. Outlasts a control node's failover.
const LOST_AFTER: Duration = Duration::from_secs(5);

/// How long the workload may go without a result before it counts as stalled.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

const NOT_ACCEPTED: &str =
    "the cluster has not accepted the next batch, which needs a majority of the voting control nodes";
const NO_QUORUM: &str = "there is no quorum, because most of the voting control nodes are dead or frozen; \
                         new control nodes cannot replace them";

/// The state of the workload, summed over all passes.
#[derive(Debug, Clone, Default)]
pub(crate) struct Progress {
    pub(crate) files: usize,
    pub(crate) passes: u64,
    /// Whether every file has yielded the correct result at least once.
    pub(crate) is_verified: bool,
    /// The number of correct results.
    pub(crate) done: usize,
    /// The total size of the files in `done`.
    pub(crate) bytes: u64,
    pub(crate) mismatches: u64,
    /// The number of items that failed.
    pub(crate) lost: u64,
    /// The number of attempts that were lost with their worker, and were followed by another.
    pub(crate) retried: u64,
    /// The number of running items, by worker.
    pub(crate) running: BTreeMap<String, u32>,
    /// The time of the last result, or of the workload's start.
    advanced_at: Option<Instant>,
    /// The most likely reason if no results arrive.
    obstacle: String,
}

impl Progress {
    /// Returns the reason why no result has arrived for `STALL_TIMEOUT`, or `None` if one has.
    pub(crate) fn stall(&self) -> Option<&str> {
        (Instant::now() - self.advanced_at? >= STALL_TIMEOUT).then_some(&self.obstacle)
    }
}

/// Submits the batches, and checks their results.
pub(crate) struct Work {
    files: Vec<Expected>,
    /// The number of batches that were submitted. The name of a batch has its number.
    submitted: u64,
    removed: u64,
    progress: watch::Sender<Progress>,
}

impl Work {
    /// Creates the workload. `seed` determines the order of the files.
    pub(crate) fn new(mut files: Vec<Expected>, seed: u64) -> Self {
        files.sort_by_cached_key(|file| {
            *blake3::hash(format!("{seed} {:?}", file.path).as_bytes()).as_bytes()
        });
        let obstacle = NOT_ACCEPTED.to_owned();
        let progress = watch::Sender::new(Progress { files: files.len(), obstacle, ..Progress::default() });
        Self { files, submitted: 0, removed: 0, progress }
    }

    pub(crate) fn progress(&self) -> watch::Receiver<Progress> {
        self.progress.subscribe()
    }

    /// Runs passes until it is dropped. After an outage, calls `connect` again and starts a new pass.
    pub(crate) async fn run<F: Future<Output = Result<Client, AnyError>>>(mut self, connect: impl Fn() -> F) {
        self.progress.send_modify(|progress| progress.advanced_at = Some(Instant::now()));
        loop {
            let error = match connect().await {
                Ok(client) => self.run_passes(&Context::new(client, Arc::default())).await,
                Err(error) => error,
            };
            self.progress.send_modify(|progress| progress.obstacle = error.to_string());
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
        let paths: Vec<_> = self.files.iter().map(|file| file.path.clone().into_os_string()).collect();
        let name = batch_name(self.submitted);
        let batch = batches.batch::<Digest>(paths).name(&name).lost_after(LOST_AFTER).submit().await?;
        let (progress, mut results) = (self.progress.clone(), batch.results());
        let retried_before = progress.borrow().retried;
        let check = async {
            while let Some(result) = results.next().await {
                let (index, output) = result?;
                self.check(index, output.ok()).await?;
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
        progress.send_modify(|progress| {
            progress.passes += 1;
            progress.is_verified = self.files.iter().all(|file| file.is_verified);
            NOT_ACCEPTED.clone_into(&mut progress.obstacle);
        });
        self.remove_old_batches(&batches).await
    }

    /// Checks the output of the item at `index`, which is `None` if the item failed.
    async fn check(&mut self, index: u64, output: Option<Summary>) -> Result<(), AnyError> {
        let file = self.files.get_mut(usize::try_from(index)?).ok_or("a result belongs to no item")?;
        // If the file was edited since it was last read, the worker may have seen any version of it.
        let is_edited = output.as_ref().is_some_and(|output| *output != file.summary) && file.reload().await;
        self.progress.send_modify(|progress| {
            progress.advanced_at = Some(Instant::now());
            match output {
                Some(output) if output == file.summary => {
                    file.is_verified = true;
                    progress.done += 1;
                    progress.bytes += output.bytes;
                }
                Some(_) => progress.mismatches += u64::from(!is_edited),
                None => progress.lost += 1,
            }
        });
        Ok(())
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn wrong_result_is_a_mismatch_unless_the_file_was_edited() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        std::fs::write(&path, "one").unwrap();
        let mut work = Work::new(load(directory.path()).unwrap(), 1);
        let old = Summary::of_file(&path).unwrap();
        std::fs::write(&path, "one two").unwrap();
        let new = Summary::of_file(&path).unwrap();
        for output in [Some(old.clone()), Some(new), Some(old), None] {
            work.check(0, output).await.unwrap();
        }
        let progress = work.progress.borrow();
        assert_eq!((progress.done, progress.bytes, progress.mismatches, progress.lost), (2, 10, 1, 1));
    }
}
