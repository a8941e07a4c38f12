//! Streams a container's output until it exits.

use std::time::Duration;

use phalanx::{TaskId, WorkerHandle};
use phalanx_drivers::docker::{Container, Finished, OutputState, follow};

use super::super::remote::{Interruptible, PAGE_WAIT, Why, Writer, reader};
use crate::exit::Failure;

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
