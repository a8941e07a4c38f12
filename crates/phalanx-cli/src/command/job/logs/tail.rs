//! Reads the log of one task, either up to its current end or until the task ends.

use std::time::Duration;

use phalanx::{CallError, NodeId, TaskId, WorkerHandle};
#[cfg(feature = "docker")]
use phalanx_drivers::docker::{self, DockerError, OutputState};
#[cfg(not(feature = "process"))]
use phalanx_drivers::docker::{Chunk, Gap};
#[cfg(feature = "process")]
use phalanx_drivers::process::{self, Chunk, Gap, LogState, ProcessError};
use phalanx_operator::forms::Utf8Chunks;
use tokio::sync::mpsc;

use super::super::super::remote::{PAGE_WAIT, reader};
use crate::exit::Failure;

/// The kind of task that writes a log.
#[derive(Debug, Clone, Copy)]
pub(super) enum Kind {
    #[cfg(feature = "process")]
    Program,
    #[cfg(feature = "docker")]
    Container,
}

impl Kind {
    /// Returns the kind for a job class, or `None` if tasks of that class have no log.
    pub(super) fn of(class: &str) -> Option<Self> {
        match class {
            #[cfg(feature = "process")]
            "process" => Some(Self::Program),
            #[cfg(feature = "docker")]
            "docker" => Some(Self::Container),
            _ => None,
        }
    }
}

/// A position in a task's log. `from` is the next offset to read, or [`u64::MAX`] once the log has ended.
pub(super) struct Tail {
    pub(super) instance: String,
    pub(super) node: NodeId,
    pub(super) task: TaskId,
    pub(super) from: u64,
}

/// An event read from a task's log, with the task that it belongs to.
pub(super) struct LogEntry {
    pub(super) instance: String,
    pub(super) node: NodeId,
    pub(super) task: TaskId,
    pub(super) event: LogEvent,
}

pub(super) enum LogEvent {
    Output(Chunk),
    Gap(Gap),
    /// The task will write no more output.
    End,
    /// The log cannot be read at the moment. Holds the error message.
    Failed(Failure),
}

/// A page of a program's or a container's log.
struct Page {
    gap: Option<Gap>,
    chunks: Vec<Chunk>,
    next: u64,
    is_last: bool,
}

impl Tail {
    /// Reads the log and sends its entries to `sender`. Returns the position at which reading stopped.
    pub(super) async fn read(
        mut self,
        kind: Kind,
        worker: WorkerHandle,
        should_follow: bool,
        sender: mpsc::Sender<LogEntry>,
    ) -> Self {
        let (reader, wait) = (reader(&worker), if should_follow { PAGE_WAIT } else { Duration::ZERO });
        let mut aligner = Utf8Chunks::default();
        loop {
            let page = match page(kind, &reader, &self.task, self.from, wait).await {
                Ok(Some(page)) => page,
                // The log does not exist yet, or no longer exists.
                Ok(None) => return self,
                Err(failure) => {
                    let _ = sender.send(self.entry(LogEvent::Failed(failure))).await;
                    return self;
                }
            };
            let is_empty = page.next == self.from;
            let before_gap = if page.gap.is_some() { aligner.flush() } else { Vec::new() };
            let mut chunks: Vec<Chunk> = page.chunks.into_iter().flat_map(|it| aligner.push(it)).collect();
            if page.is_last || is_empty && !should_follow {
                chunks.extend(aligner.flush());
            }
            let events = before_gap.into_iter().map(LogEvent::Output).chain(page.gap.map(LogEvent::Gap));
            let events = events.chain(chunks.into_iter().map(LogEvent::Output));
            for event in events.chain(page.is_last.then_some(LogEvent::End)) {
                // The send fails only if the command is exiting.
                let _ = sender.send(self.entry(event)).await;
            }
            self.from = if page.is_last { u64::MAX } else { page.next };
            if page.is_last || is_empty && !should_follow {
                return self;
            }
        }
    }

    fn entry(&self, event: LogEvent) -> LogEntry {
        LogEntry { instance: self.instance.clone(), node: self.node.clone(), task: self.task.clone(), event }
    }
}

async fn page(
    kind: Kind,
    reader: &WorkerHandle,
    task: &TaskId,
    from: u64,
    wait: Duration,
) -> Result<Option<Page>, Failure> {
    match kind {
        #[cfg(feature = "process")]
        Kind::Program => match process::follow(reader, task, from, wait).await {
            Ok(process::Page { gap, chunks, next, state }) => {
                Ok(Some(Page { gap, chunks, next, is_last: state != LogState::GoesOn }))
            }
            Err(CallError::Failed(ProcessError::NoSuchLog)) => Ok(None),
            Err(error) => Err(error.into()),
        },
        #[cfg(feature = "docker")]
        Kind::Container => match docker::follow(reader, task, from, wait).await {
            Ok(docker::Page { gap, chunks, next, state }) => {
                let is_last = !matches!(state, OutputState::GoesOn | OutputState::Begins);
                Ok(Some(Page { gap, chunks, next, is_last }))
            }
            Err(CallError::Failed(DockerError::NoSuchOutput)) => Ok(None),
            Err(error) => Err(error.into()),
        },
    }
}
