//! The file workload. Workers summarize the files in passes, and the parent checks each result against its own. The files
//! reach the workers as `uploads`, or with `--with batches` as the items of `batches`.

#[cfg(feature = "services")]
mod batches;
mod input;
mod uploads;

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::AnyError;
use crate::protocol::Summary;

#[cfg(feature = "services")]
pub(crate) use batches::BatchSubmitter;
pub(crate) use input::{Expected, load};
pub(crate) use uploads::Uploads;

/// How long the workload may go without a result before it counts as stalled.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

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
    /// The number of running items or tasks, by worker.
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

/// The files, and the check of their results.
pub(crate) struct Work {
    files: Vec<Expected>,
    progress: watch::Sender<Progress>,
}

impl Work {
    /// Creates the workload. `seed` determines the order of the files.
    pub(crate) fn new(mut files: Vec<Expected>, seed: u64) -> Self {
        files.sort_by_cached_key(|file| {
            *blake3::hash(format!("{seed} {:?}", file.path).as_bytes()).as_bytes()
        });
        let progress = watch::Sender::new(Progress { files: files.len(), ..Progress::default() });
        Self { files, progress }
    }

    pub(crate) fn progress(&self) -> watch::Receiver<Progress> {
        self.progress.subscribe()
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

    fn begin(&self, obstacle: &str) {
        self.progress.send_modify(|progress| {
            progress.advanced_at = Some(Instant::now());
            obstacle.clone_into(&mut progress.obstacle);
        });
    }

    fn finish_pass(&self) {
        self.progress.send_modify(|progress| {
            progress.passes += 1;
            progress.is_verified = self.files.iter().all(|file| file.is_verified);
        });
    }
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
