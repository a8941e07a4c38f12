//! The request and task contexts that a worker passes to its handlers.
//!
//! Contexts communicate with the worker's I/O driver through bounded, runtime-independent channels, so a
//! handler can run on any executor and be tested without one.

mod deadlines;
mod item;
mod request;
mod task;

use std::future::pending;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use bytes::Bytes;
use phalanx_base::{NodeStatus, Spawn, TraceParent};

pub(crate) use self::deadlines::Deadlines;
pub use self::deadlines::Lease;
pub(crate) use self::item::ItemShared;
pub use self::item::{EventSink, ItemInfo};
pub use self::request::RequestContext;
#[cfg(feature = "tokio")]
pub(crate) use self::request::RequestShared;
pub(crate) use self::task::TaskShared;
pub use self::task::{CommandReply, EmitError, Signal, TaskContext};
use crate::events::{Credit, OpenCommand};
use crate::extensions::Extensions;
use crate::outcome::{Outcome, Reason, TaskEnd};
use crate::program_exit::ProgramExit;
use crate::session::LinkNumber;
use crate::spans::Scope;
use crate::task_usage::TaskUsage;
use crate::wire::{CallId, ClassId, TaskId};

/// A message from a handler or one of its transfers to the worker's I/O driver.
#[derive(Debug)]
pub(crate) enum FromUser {
    /// A transfer over `link` has ended. `bytes` is the number of bytes delivered, or `None` if the transfer
    /// failed.
    TransferEnd {
        link: LinkNumber,
        is_incoming: bool,
        /// Whether a shutdown waits for the transfer.
        is_awaited: bool,
        bytes: Option<u64>,
    },
    /// An event. It has a trace if it was emitted within another span than the task's own, and a credit if it must
    /// not be lost.
    Emit(TaskId, Bytes, Option<Box<TraceParent>>, Option<Credit>),
    /// Log lines of a task, each within the line length limit.
    Log(TaskId, Vec<String>),
    Answer(CallId, Outcome),
    Exit(TaskId, ProgramExit),
    Program(TaskId, Vec<String>),
    ExitReason(TaskId, String),
    EndExtensions(TaskId, Extensions),
    /// The result of a task's latest health check.
    Health(TaskId, bool),
    /// A task's named ports, and whether it has a health check.
    Ports(TaskId, Vec<(String, u16)>, bool),
    Usage(TaskId, Option<TaskUsage>),
    TaskEnd(TaskId, TaskEnd),
    Outlives(TaskId, bool),
    Stopping(TaskId),
    TransferExpected,
    /// An attempt of a batch item is about to emit its first event.
    OpenItemLog(TaskId, ClassId),
    CloseItemLog(TaskId, TaskEnd),
}

/// A message from the worker's I/O driver to a task.
#[derive(Debug)]
pub(crate) enum ToTask {
    /// A command, with its span if it is traced.
    Command(CallId, Bytes, Option<Box<Scope>>, OpenCommand),
    Status(NodeStatus),
    Stop(Instant),
}

/// A flag that a handler sets to reject a call. The I/O driver checks it after polling the handler.
#[derive(Debug, Default)]
pub(crate) struct Refusal {
    is_set: AtomicBool,
    reason: OnceLock<Reason>,
}

impl Refusal {
    pub(crate) fn is_set(&self) -> bool {
        self.is_set.load(Ordering::Relaxed)
    }

    /// Returns the reason to report to the caller.
    pub(crate) fn reason(&self) -> Reason {
        self.reason.get().cloned().unwrap_or(Reason::NotSupported)
    }

    /// Marks the request as refused, and never returns. The I/O driver sees the mark and drops the handler.
    async fn set<T>(&self) -> T {
        self.is_set.store(true, Ordering::Relaxed);
        pending().await
    }
}

/// The error returned when a handler's blocking work panics.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the blocking work panicked")]
pub struct BlockingPanicked;

/// Allows `?` in a handler whose error type is `String`.
impl From<BlockingPanicked> for String {
    fn from(error: BlockingPanicked) -> Self {
        error.to_string()
    }
}

pub(crate) async fn blocking<T: Send + 'static>(
    spawn: &dyn Spawn,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, BlockingPanicked> {
    let (sender, receiver) = async_channel::bounded(1);
    spawn.spawn_blocking(Box::new(move || {
        // The caller may have been dropped, in which case the result is not needed.
        let _ = sender.send_blocking(work());
    }));
    receiver.recv().await.map_err(|_| BlockingPanicked)
}
