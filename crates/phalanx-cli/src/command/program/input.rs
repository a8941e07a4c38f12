//! Forwards the CLI's standard input to a remote program.

use std::time::Duration;

use bytes::Bytes;
use phalanx::{CallError, Reason};
use phalanx_drivers::process::{ProcessError, Program, ProgramError, WRITE_BYTES_MAX};
use tokio::io::{AsyncReadExt, stdin};
use tokio::time::sleep;

/// Backoff before retrying a write to a program whose input buffer is full.
const FULL_BACKOFF: Duration = Duration::from_millis(50);

/// The delay before each retry while a worker is unreachable. All `RETRIES_MAX` retries together take 30
/// seconds, which matches the retry timeout for reading the program's output.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
const RETRIES_MAX: u32 = 30;

/// Forwards all of standard input to a program. If `closes` is set, then closes the program's input.
///
/// # Errors
/// Returns the worker's error. A program that has closed its input or has exited is not an error.
pub(crate) async fn forward_stdin(program: &Program, closes: bool) -> Result<(), ProgramError> {
    let (mut input, mut buffer) = (stdin(), vec![0; WRITE_BYTES_MAX]);
    loop {
        // Treat a read error as the end of the input.
        let length = input.read(&mut buffer).await.unwrap_or(0);
        if length == 0 {
            return if closes { ignore_task_ended(retry(|| program.close_stdin()).await) } else { Ok(()) };
        }
        match write(program, Bytes::copy_from_slice(&buffer[..length])).await {
            Err(CallError::Failed(ProcessError::StdinClosed)) => return Ok(()),
            Err(error) => return ignore_task_ended(Err(error)),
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
        match retry(|| program.write(bytes.clone())).await {
            Err(CallError::Failed(ProcessError::StdinFull)) => sleep(FULL_BACKOFF).await,
            written => return written,
        }
    }
}

/// Turns a "task has ended" error into success. The code that waits for the program's exit detects the end of
/// the task separately.
fn ignore_task_ended(outcome: Result<(), ProgramError>) -> Result<(), ProgramError> {
    outcome.or_else(|error| match error.reason() {
        Some(Reason::TaskEnded | Reason::NoSuchTask) => Ok(()),
        _ => Err(error),
    })
}

/// Retries a call that certainly was not executed, for example during a reconnect or a failover.
async fn retry<F: Future<Output = Result<(), ProgramError>>>(
    call: impl Fn() -> F,
) -> Result<(), ProgramError> {
    for _ in 0..RETRIES_MAX {
        match call().await {
            Err(CallError::NotExecuted(reason))
                if !matches!(reason, Reason::TaskEnded | Reason::NoSuchTask) =>
            {
                tracing::debug!(%reason, "cannot send the program's input yet; retrying");
                sleep(RETRY_BACKOFF).await;
            }
            outcome => return outcome,
        }
    }
    call().await
}
