//! Shared code for commands that attach to a remote program or container: output, signal forwarding and exit
//! codes.

mod signals;
mod writer;

use std::time::Duration;

use phalanx::{CallOptions, WorkerHandle};
#[cfg(not(feature = "process"))]
use phalanx_drivers::docker::{Chunk, Gap, Stream};
#[cfg(feature = "process")]
use phalanx_drivers::process::{Chunk, Gap, Stream};

pub(crate) use super::interrupts::Interrupts;
pub(crate) use signals::{Interruptible, abandon, forward_signals, interrupted};
pub(crate) use writer::{Why, Writer};

use crate::exit::{Exit, Failure};

/// The exit code for any failure that is not the remote program's own, as in `ssh`.
const FAILED: u8 = 255;

/// How long one long-poll request for output waits. This is shorter than every deadline along the request's
/// path.
pub(crate) const PAGE_WAIT: Duration = Duration::from_secs(10);

/// How long requests for output are retried during a reconnect or a failover.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns a handle to the same worker for reading output. Requests are not retried on a restarted worker,
/// because the output is lost with the worker's process.
pub(crate) fn reader(worker: &WorkerHandle) -> WorkerHandle {
    worker.clone().with(CallOptions { patience: RETRY_TIMEOUT, ..CallOptions::default() })
}

/// The retry timeout for reading the output of a program that survives a restart of its worker. It can be
/// short, because after it the CLI reports the outage and keeps waiting with [`wait_for_worker`].
#[cfg(feature = "process")]
const SHORT_RETRY_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval between checks of whether an unreachable worker is back.
#[cfg(feature = "process")]
const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);

/// Returns a handle to the same worker for reading a program's output. Its calls are marked as idempotent, so
/// they are retried after the worker restarts.
#[cfg(feature = "process")]
pub(crate) fn persistent_reader(worker: &WorkerHandle) -> WorkerHandle {
    let options = CallOptions { idempotent: true, patience: SHORT_RETRY_TIMEOUT, ..CallOptions::default() };
    worker.clone().with(options)
}

/// Reports that a worker is unreachable, and waits until it responds again.
///
/// # Errors
/// Returns `failure`, the original error, if the worker does not respond within the retry timeout.
#[cfg(feature = "process")]
pub(crate) async fn wait_for_worker(worker: &WorkerHandle, failure: Failure) -> Result<(), Failure> {
    errln!("phalanx: waiting up to {} s for {}: {failure}", RETRY_TIMEOUT.as_secs(), worker.id());
    let polling = async {
        while worker.info().await.is_err() {
            tokio::time::sleep(RECONNECT_INTERVAL).await;
        }
    };
    tokio::time::timeout(RETRY_TIMEOUT, polling).await.map_err(|_| failure)
}

/// Returns the result that makes the CLI exit with a remote program's exit code.
pub(crate) fn exit_with(code: u8) -> Result<(), Failure> {
    match code {
        0 => Ok(()),
        code => Err(Failure::new(Exit::Program(code), "")),
    }
}

/// Sets a failure's exit code to 255, to distinguish it from the remote program's exit codes. A failure that
/// already carries such a code is unchanged.
pub(crate) fn into_cli_failure(failure: Failure) -> Failure {
    if failure.is_program_exit() { failure } else { failure.with_exit(Exit::Program(FAILED)) }
}

/// Parses an environment variable given as `NAME=VALUE`.
pub(crate) fn variable(text: &str) -> Result<(String, String), &'static str> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err("invalid environment variable: use NAME=VALUE"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn environment_variable_requires_a_name() {
        assert_eq!(variable("A=b=c"), Ok(("A".to_owned(), "b=c".to_owned())));
        assert_eq!(variable("A="), Ok(("A".to_owned(), String::new())));
        assert!(variable("A").is_err() && variable("=b").is_err());
    }
}
