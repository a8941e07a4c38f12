//! Forwards the CLI's standard input to a remote program.

use bytes::Bytes;
use phalanx::{CallError, Reason};
use phalanx_drivers::process::{ProcessError, Program, ProgramError, WRITE_BYTES_MAX};
use phalanx_operator::api::tasks::program::{retry, write};
use tokio::io::{AsyncReadExt, stdin};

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

/// Turns a "task has ended" error into success. The code that waits for the program's exit detects the end of
/// the task separately.
fn ignore_task_ended(outcome: Result<(), ProgramError>) -> Result<(), ProgramError> {
    outcome.or_else(|error| match error.reason() {
        Some(Reason::TaskEnded | Reason::NoSuchTask) => Ok(()),
        _ => Err(error),
    })
}
