//! Starts containers and streams their output until they exit.

use std::time::Duration;

use phalanx::{CallError, TaskId, WorkerHandle};
use phalanx_drivers::docker::{Container, DockerError, Finished, OutputState, Run, follow, run};
use tokio::time::sleep;

use super::super::remote::{Interruptible, PAGE_WAIT, START_POLL_INTERVAL, Why, Writer, reader};
use crate::exit::Failure;

/// Starts a container, and waits until it is running or the worker reports an error.
pub(super) async fn start(worker: &WorkerHandle, spec: Run) -> Result<Container, Failure> {
    let container = run(worker, spec).await?;
    let reader = reader(worker);
    let started = async {
        loop {
            match follow(&reader, container.task().id(), 0, PAGE_WAIT).await {
                // The output exists only after the worker's policy has accepted the container.
                Err(CallError::Failed(DockerError::NoSuchOutput)) => sleep(START_POLL_INTERVAL).await,
                Ok(page) if page.state == OutputState::Begins => {}
                page => return page.map(drop),
            }
        }
    };
    tokio::select! {
        biased;
        end = container.finished() => { end?; }
        started = started => started?,
    }
    Ok(container)
}

/// Writes a container's output, starting at offset `from`. If `should_follow` is set, also waits for new
/// output. Returns the state of the output when reading stopped.
pub(super) async fn pump(
    worker: &WorkerHandle,
    task: &TaskId,
    mut from: u64,
    should_follow: bool,
    writer: &mut Writer,
) -> Result<OutputState, Failure> {
    let reader = reader(worker);
    let wait = if should_follow { PAGE_WAIT } else { Duration::ZERO };
    loop {
        let page = follow(&reader, task, from, wait).await?;
        if let Some(gap) = page.gap {
            writer.gap(gap, &Why::Dropped)?;
        }
        writer.output(page.chunks).await?;
        let is_empty = page.next == from;
        from = page.next;
        match page.state {
            OutputState::GoesOn | OutputState::Begins if should_follow || !is_empty => {}
            state => return Ok(state),
        }
    }
}

/// Writes a container's output until it exits, and returns its exit status.
pub(super) async fn stream_until_exit(
    worker: &WorkerHandle,
    container: &Container,
    writer: &mut Writer,
) -> Result<Finished, Failure> {
    pump(worker, container.task().id(), 0, true, writer).await?;
    Ok(container.finished().await?)
}

/// Converts a container's exit code into the CLI's exit code.
pub(super) fn code(exit_code: i64) -> u8 {
    u8::try_from(exit_code & 0xff).unwrap_or(u8::MAX)
}

impl Interruptible for Container {
    async fn interrupt(&self, signal: i32) -> bool {
        self.signal(signal).await.is_ok()
    }

    async fn force_stop(&self) -> bool {
        self.stop(Duration::ZERO).await.is_ok()
    }
}
