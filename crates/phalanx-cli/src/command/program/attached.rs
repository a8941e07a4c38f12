//! Reads the output of an attached program, which blocks until its output is read. Either all of the output
//! arrives, or the command fails.

use std::future::pending;

use phalanx::{CallError, TaskError, WorkerHandle};
use phalanx_drivers::process::{
    Exit as ProgramExit, Finished, LogState, Output, OutputError, ProcessError, Program, Run, follow, run,
};
use phalanx_operator::api::tasks::program::start;
use tokio::time::timeout;

use super::super::remote::{PAGE_WAIT, Writer, into_cli_failure, reader};
use super::{TASK_END_TIMEOUT, stream_until_exit};
use crate::exit::Failure;

/// A program started by this command, and its output stream. `output` is `None` if the worker is too old to
/// support attached programs.
pub(crate) struct Attached {
    pub(crate) program: Program,
    output: Option<Output>,
}

/// Starts a program that blocks until this command reads its output. Returns once it is running or the worker
/// reports an error.
pub(crate) async fn attach(worker: &WorkerHandle, request: Run) -> Result<Attached, Failure> {
    let program = run(worker, request.clone().attached()).await?;
    let mut output = program.output();
    let end = tokio::select! {
        biased;
        end = program.finished() => Some(end),
        begun = output.begin() => match begun {
            Ok(()) => None,
            Err(OutputError::Over) => Some(program.finished().await),
            Err(error) => return Err(Failure::failed(error)),
        },
    };
    match end {
        // A worker of version 0.1.0 rejects an attached run without starting it, so retry
        // unattached. If the request is invalid for another reason, the worker rejects it again.
        Some(Err(TaskError::Failed(ProcessError::Invalid(_)))) => {
            let program = start(worker, request, |warning| errln!("phalanx: {warning}")).await?;
            return Ok(Attached { program, output: None });
        }
        Some(Err(error)) => return Err(error.into()),
        Some(Ok(_)) | None => {}
    }
    if let Some(notice) = output.take_notice() {
        errln!("phalanx: {notice}");
    }
    Ok(Attached { program, output: Some(output) })
}

/// Writes all of a program's output until it exits, and returns its exit status.
///
/// # Errors
/// Fails if output is missing or the worker is lost.
pub(crate) async fn read(
    worker: &WorkerHandle,
    attached: &mut Attached,
    writer: &mut Writer,
) -> Result<ProgramExit, Failure> {
    let Attached { program, output: Some(output) } = attached else {
        let exit = stream_until_exit(worker, &attached.program, false, writer).await?;
        return writer.check_complete().map_err(into_cli_failure).map(|()| exit);
    };
    tokio::select! {
        biased;
        exit = read_all(program, output, writer) => exit,
        lost = until_lost(worker, program) => Err(lost),
    }
}

async fn read_all(
    program: &Program,
    output: &mut Output,
    writer: &mut Writer,
) -> Result<ProgramExit, Failure> {
    while let Some(chunk) = output.next().await {
        match chunk {
            Ok(chunk) => writer.output(vec![chunk]).await?,
            Err(OutputError::Over) => return Err(truncation_error(program, output.received()).await),
            Err(error) => return Err(Failure::failed(format!("the output is incomplete: {error}"))),
        }
    }
    output.exit().ok_or_else(|| Failure::failed("the worker did not report the program's exit status"))
}

/// Returns the error for a task that ended before all of its output was read.
async fn truncation_error(program: &Program, received: u64) -> Failure {
    let Ok(finished) = timeout(TASK_END_TIMEOUT, program.finished()).await else {
        return Failure::failed("the worker stopped sending output without giving a reason");
    };
    into_cli_failure(match finished {
        Ok(Finished { exit, stdout_bytes, stderr_bytes, .. }) => Failure::failed(format!(
            "{} bytes of output are missing: the task was stopped before they were read ({exit})",
            stdout_bytes.saturating_add(stderr_bytes).saturating_sub(received)
        )),
        Err(error) if received == 0 => error.into(),
        Err(error) => {
            Failure::from(error).wrap(|why| format!("the output ends after {received} bytes: {why}"))
        }
    })
}

/// Waits until the worker is lost or stays unreachable past the retry timeout. Keeps a request in flight,
/// because that detects the loss soonest.
async fn until_lost(worker: &WorkerHandle, program: &Program) -> Failure {
    let reader = reader(worker);
    loop {
        // Long-poll at an offset that the log will never reach.
        match follow(&reader, program.task().id(), u64::MAX, PAGE_WAIT).await {
            Ok(page) if page.state == LogState::GoesOn => {}
            // The exit status arrives with the output, and an unreadable log does not mean that the worker is
            // lost.
            Ok(_) | Err(CallError::Failed(_)) => pending().await,
            Err(error) => return error.into(),
        }
    }
}
