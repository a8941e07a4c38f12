//! Forwards the CLI's standard input to a remote program.

use std::time::Duration;

use bytes::Bytes;
use phalanx::{CallError, Reason};
use phalanx_drivers::process::{ProcessError, Program, ProgramError, WRITE_BYTES_MAX};
use tokio::io::{AsyncReadExt, stdin};
use tokio::time::sleep;

/// Backoff before retrying a write to a program whose input buffer is full.
const FULL_PAUSE: Duration = Duration::from_millis(50);

/// Backoff and number of retries for a worker that cannot be reached. Together they last 30 seconds, the same
/// as the retry timeout for output.
const REFUSED_PAUSE: Duration = Duration::from_secs(1);
const REFUSALS_MAX: u32 = 30;

/// Forwards all of standard input to a program. If `closes` is set, then closes the program's input.
///
/// # Errors
/// Returns the worker's error. A program that has closed its input or has exited is not an error.
pub(crate) async fn feed(program: &Program, closes: bool) -> Result<(), ProgramError> {
    let (mut input, mut buffer) = (stdin(), vec![0; WRITE_BYTES_MAX]);
    loop {
        // Treat a read error as the end of the input.
        let length = input.read(&mut buffer).await.unwrap_or(0);
        if length == 0 {
            return if closes { unless_over(persist(|| program.close_stdin()).await) } else { Ok(()) };
        }
        match write(program, Bytes::copy_from_slice(&buffer[..length])).await {
            Err(CallError::Failed(ProcessError::StdinClosed)) => return Ok(()),
            Err(error) => return unless_over(Err(error)),
            Ok(()) => {}
        }
    }
}

/// Writes to a program's standard input, and waits while its input buffer is full.
///
/// # Errors
/// Returns the worker's error.
pub(crate) async fn write(program: &Program, bytes: Bytes) -> Result<(), ProgramError> {
    loop {
        match persist(|| program.write(bytes.clone())).await {
            Err(CallError::Failed(ProcessError::StdinFull)) => sleep(FULL_PAUSE).await,
            written => return written,
        }
    }
}

/// Ignores the error that the task has ended, because the code that waits for the program's exit detects that
/// itself.
fn unless_over(outcome: Result<(), ProgramError>) -> Result<(), ProgramError> {
    outcome.or_else(|error| match error.reason() {
        Some(Reason::TaskEnded | Reason::NoSuchTask) => Ok(()),
        _ => Err(error),
    })
}

/// Retries a call that certainly was not executed, for example during a reconnect or a failover.
async fn persist<F: Future<Output = Result<(), ProgramError>>>(
    ask: impl Fn() -> F,
) -> Result<(), ProgramError> {
    for _ in 0..REFUSALS_MAX {
        match ask().await {
            Err(CallError::NotExecuted(reason))
                if !matches!(reason, Reason::TaskEnded | Reason::NoSuchTask) =>
            {
                tracing::debug!(%reason, "cannot send the program's input yet; retrying");
                sleep(REFUSED_PAUSE).await;
            }
            outcome => return outcome,
        }
    }
    ask().await
}
