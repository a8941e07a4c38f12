//! `phalanx batch run --local`: runs a batch on a cluster inside this process.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use phalanx_jobs::items::STOP_GRACE;
use tokio::time::{sleep, timeout};

use crate::agent::{Embedded, docker_socket};
use crate::command::interrupts::Interrupts;
use crate::exit::{Exit, Failure};
use crate::target::Target;

/// The interval between checks of the temporary directory's free space.
const SPACE_INTERVAL: Duration = Duration::from_secs(1);

/// The time within which two signals count as one. `timeout` signals both its child and its process group.
const REPEAT_INTERVAL: Duration = Duration::from_millis(200);

/// The options of `batch run` that affect a local run.
pub(super) struct Options<'a> {
    /// The flags that need a cluster that outlives the command, each with whether it is given.
    pub(super) lasting: &'a [(&'a str, bool)],
    /// The number of items to run at once, even if the machine has fewer cores.
    pub(super) parallelism: Option<u32>,
    pub(super) has_image: bool,
}

/// The cluster of one local run.
pub(super) struct Local {
    cluster: Arc<Embedded>,
    /// Whether the command follows its batch, and so handles the first signal itself.
    pub(super) is_attached: Cell<bool>,
}

impl Local {
    /// Points `target` at a new embedded cluster.
    pub(super) fn prepare(target: &mut Target, options: &Options<'_>) -> Result<Self, Failure> {
        if let Some((flag, _)) = options.lasting.iter().find(|(_, is_given)| *is_given) {
            return Err(needs_cluster(flag));
        }
        if let Some(flag) = target.flag() {
            return Err(Failure::usage(format!(
                "--local runs the batch in this process, but {flag} selects a cluster: remove one of them"
            )));
        }
        let docker = options.has_image.then(docker_socket).transpose();
        let docker = docker.map_err(|why| Failure::usage(format!("cannot run the image: {why}")))?;
        let cluster = Arc::new(Embedded::new(options.parallelism.unwrap_or(0) as usize, docker));
        target.embed(cluster.clone());
        Ok(Self { cluster, is_attached: Cell::new(false) })
    }

    /// Runs the command until it ends or a signal arrives, and then removes the cluster.
    pub(super) async fn run(
        &self,
        command: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        let interrupted = async {
            // Until then the command may block on its input, and signals must keep their default action.
            self.cluster.starting.notified().await;
            let mut interrupts = Interrupts::listen()?;
            let signal = tokio::select! {
                biased;
                signal = interrupts.next() => signal,
                () = warn_when_full() => interrupts.next().await,
            };
            if self.is_attached.get() {
                errln!(
                    "phalanx: the batch was interrupted; stopping its items (press Ctrl-C again to kill them)"
                );
                sleep(REPEAT_INTERVAL).await;
                Interrupts::listen()?.next().await;
            }
            let exit = Exit::Program(128 + (signal & 0x7f) as u8);
            Err(Failure::new(exit, "the batch was interrupted, and its running items were killed"))
        };
        let command = async {
            let result = command.await;
            if result.is_err() {
                let _ = timeout(STOP_GRACE, self.cluster.items_ended()).await;
            }
            result
        };
        let result = tokio::select! {
            biased;
            result = interrupted => result,
            // The command's own message about a signal or a closed pipe describes a batch that lasts.
            result = command => result.map_err(|failure| match failure.exit() {
                exit @ Exit::Program(_) => Failure::new(exit, ""),
                _ => failure,
            }),
        };
        self.cluster.stop().await;
        result
    }
}

/// Returns after printing a warning, once the temporary directory has too little space for results.
async fn warn_when_full() {
    let directory = std::env::temp_dir();
    loop {
        sleep(SPACE_INTERVAL).await;
        let Ok(disk) = rustix::fs::statvfs(&directory) else { continue };
        let [free, total] = [disk.f_bavail, disk.f_blocks].map(|blocks| blocks.saturating_mul(disk.f_frsize));
        if is_full(free, total) {
            errln!(
                "phalanx: warning: the temporary directory {} is almost full ({} MiB free), and large results \
                 wait for space: free some, or press Ctrl-C and set TMPDIR to a larger directory",
                directory.display(),
                free >> 20
            );
            return;
        }
    }
}

/// Returns whether the node may refuse a write. It reserves 1 GiB or a tenth of the disk, and writes up to 32 MiB
/// at once. A file system without a limit reports a size of zero.
fn is_full(free: u64, total: u64) -> bool {
    total > 0 && free < (total / 10).min(1 << 30) + (32 << 20)
}

/// Returns the error for an option that needs a cluster that outlives the command.
fn needs_cluster(option: &str) -> Failure {
    Failure::usage(format!(
        "{option} needs a cluster that outlives this command: start one with `phalanx dev`, and remove --local"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_is_full_shortly_before_its_reserve() {
        assert!(is_full(4 << 20, 8 << 20) && is_full(1 << 30, 1 << 40));
        assert!(!is_full(2 << 30, 1 << 40) && !is_full(0, 0));
    }
}
