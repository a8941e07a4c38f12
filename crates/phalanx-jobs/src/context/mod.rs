//! What a worker's handler holds in its hands: the context of a request, and that of a task.
//!
//! Contexts talk to the worker's driver through bounded channels that need no runtime, so that a handler can be driven
//! by any executor, and tested without one.

mod deadlines;
mod request;
mod task;

use std::convert::Infallible;
use std::future::pending;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use bytes::Bytes;
use phalanx_base::{NodeStatus, Spawn, TraceParent};

pub(crate) use self::deadlines::Deadlines;
pub use self::request::RequestContext;
#[cfg(feature = "tokio")]
pub(crate) use self::request::RequestLife;
pub(crate) use self::task::TaskLife;
pub use self::task::{CommandReply, EmitError, Signal, TaskContext};
use crate::outcome::{Outcome, Reason, TaskEnd};
use crate::program_exit::ProgramExit;
use crate::session::LinkNumber;
use crate::spans::Scope;
use crate::wire::{CallId, TaskId};

/// What user code, and what carries its transfers, tells the worker's driver.
#[derive(Debug)]
pub(crate) enum FromUser {
    /// Over which link, into a task or from one, and how many bytes have arrived; `None` where it has failed.
    TransferEnd {
        link: LinkNumber,
        is_incoming: bool,
        bytes: Option<u64>,
    },
    Emit(TaskId, Bytes),
    /// Within another span than the task's own.
    TracedEmit(TaskId, Bytes, Box<TraceParent>),
    /// Lines, each within its cap.
    Log(TaskId, Vec<String>),
    Answer(CallId, Outcome),
    Exit(TaskId, ProgramExit),
    Program(TaskId, Vec<String>),
    Why(TaskId, String),
    /// What the last check of a task has said.
    Health(TaskId, bool),
    TaskEnd(TaskId, TaskEnd),
    Outlives(TaskId, bool),
    Stopping(TaskId),
}

/// What the worker's driver tells a task.
#[derive(Debug)]
pub(crate) enum ToTask {
    /// With the span of the command, where it belongs to a trace.
    Command(CallId, Bytes, Option<Box<Scope>>),
    Status(NodeStatus),
    Stop(Instant),
}

/// Set by a handler that does not take a kind of call; looked at by the driver that polls it.
#[derive(Debug, Default)]
pub(crate) struct Refusal {
    is_set: AtomicBool,
    why: OnceLock<Reason>,
}

impl Refusal {
    pub(crate) fn is_set(&self) -> bool {
        self.is_set.load(Ordering::Relaxed)
    }

    /// What the caller is told.
    pub(crate) fn reason(&self) -> Reason {
        self.why.get().cloned().unwrap_or(Reason::NotSupported)
    }

    /// Never returns: the driver that polls the handler sees the mark and drops it.
    async fn set<T>(&self) -> T {
        self.is_set.store(true, Ordering::Relaxed);
        let never: Infallible = pending().await;
        match never {}
    }
}

/// Blocking work that panicked.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the blocking work panicked")]
pub struct BlockingPanicked;

/// For `?` in a handler whose error is a text.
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
        // The caller may be gone, and wants no answer then.
        let _ = sender.send_blocking(work());
    }));
    receiver.recv().await.map_err(|_| BlockingPanicked)
}
