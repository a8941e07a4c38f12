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

#[cfg(feature = "process")]
pub(crate) use phalanx_operator::forms::signal_number;
pub(crate) use signals::{Interruptible, Interrupts, ended_by_user, given_up, pass_on};
pub(crate) use writer::{Why, Writer};

use crate::exit::{Exit, Failure};

/// The exit code for any failure that is not the remote program's own, as in `ssh`.
const FAILED: u8 = 255;

/// How long one long-poll request for output waits. This is shorter than every deadline along the request's
/// path.
pub(crate) const PAGE_WAIT: Duration = Duration::from_secs(10);

/// Interval between checks of whether a program or container has started.
pub(crate) const START_PAUSE: Duration = Duration::from_millis(10);

/// How long requests for output are retried during a reconnect or a failover.
const PATIENCE: Duration = Duration::from_secs(30);

/// Returns a handle to the same worker for reading output. Requests are not retried on a restarted worker,
/// because the output is lost with the worker's process.
pub(crate) fn reader(worker: &WorkerHandle) -> WorkerHandle {
    worker.clone().with(CallOptions { patience: PATIENCE, ..CallOptions::default() })
}

/// The retry timeout of a command that then reports the outage and waits with [`wait_for_worker`].
#[cfg(feature = "process")]
const SHORT_PATIENCE: Duration = Duration::from_secs(2);

/// Interval between checks of whether an unreachable worker is back.
#[cfg(feature = "process")]
const AWAY_PAUSE: Duration = Duration::from_secs(1);

/// Returns a handle to the same worker for reading output that survives a restart of the worker.
#[cfg(feature = "process")]
pub(crate) fn lasting_reader(worker: &WorkerHandle) -> WorkerHandle {
    let options = CallOptions { idempotent: true, patience: SHORT_PATIENCE, ..CallOptions::default() };
    worker.clone().with(options)
}

/// Reports that a worker is unreachable, and waits until it responds again.
///
/// # Errors
/// Returns `failure`, the original error, if the worker does not respond within the retry timeout.
#[cfg(feature = "process")]
pub(crate) async fn comes_back(worker: &WorkerHandle, failure: Failure) -> Result<(), Failure> {
    say!("phalanx: waiting up to {} s for {}: {failure}", PATIENCE.as_secs(), worker.id());
    let asking = async {
        while worker.info().await.is_err() {
            tokio::time::sleep(AWAY_PAUSE).await;
        }
    };
    tokio::time::timeout(PATIENCE, asking).await.map_err(|_| failure)
}

/// Returns the result that makes the CLI exit with a remote program's exit code.
pub(crate) fn end_with(code: u8) -> Result<(), Failure> {
    match code {
        0 => Ok(()),
        code => Err(Failure::new(Exit::Program(code), "")),
    }
}

/// Sets a failure's exit code to 255, to distinguish it from the remote program's exit codes. A failure that
/// already carries such a code is unchanged.
pub(crate) fn of_this_program(failure: Failure) -> Failure {
    if failure.is_of_program() { failure } else { failure.with(Exit::Program(FAILED)) }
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
    fn variables_need_a_name() {
        assert_eq!(variable("A=b=c"), Ok(("A".to_owned(), "b=c".to_owned())));
        assert_eq!(variable("A="), Ok(("A".to_owned(), String::new())));
        assert!(variable("A").is_err() && variable("=b").is_err());
    }
}
