//! The worker's in-memory state of tasks: log progress, and anything that could not be written to disk.

use std::collections::VecDeque;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use phalanx_base::sorted::SortedMap;
use tokio::sync::watch;

use super::protocol::Ended;
use super::retention::{CreateDirError, Retention, RetentionLimits};

/// The maximum number of finished tasks whose state stays in memory because it could not be fully written to
/// disk. Each takes up to about 50 KB.
const REMEMBERED_MAX: usize = 64;

/// A failure to write part of a log to disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct LogFailure {
    /// The first offset that may be missing.
    pub(super) from: u64,
    /// The operating system's error message.
    pub(super) why: String,
}

impl fmt::Display for LogFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cannot write the program's log to the worker's disk: {}", self.why)
    }
}

/// The progress of a log.
#[derive(Debug, Clone, Copy, Default)]
struct Progress {
    end: u64,
    /// Whether a supervisor has created the program's process.
    has_started: bool,
    /// Whether the log has ended.
    is_closed: bool,
}

/// The in-memory state of a running task. It is kept after the task ends if the task's log or exit status
/// could not be written to disk.
#[derive(Debug, Default)]
pub(super) struct LiveTask {
    progress: watch::Sender<Progress>,
    log_failure: OnceLock<LogFailure>,
    ended: OnceLock<Ended>,
    is_unhealthy: AtomicBool,
}

impl LiveTask {
    pub(super) fn note_started(&self) {
        self.progress.send_modify(|progress| progress.has_started = true);
    }

    /// Waits until the program has started or its task has ended, and returns whether it has started.
    pub(super) async fn started(&self) -> bool {
        let mut progress = self.progress.subscribe();
        let settled = progress.wait_for(|progress| progress.has_started || progress.is_closed).await;
        settled.is_ok_and(|progress| progress.has_started)
    }

    /// Records the log's new end offset.
    pub(super) fn note_end(&self, end: u64) {
        self.progress.send_modify(|progress| progress.end = end);
    }

    /// Returns the log's end offset. If output before this offset is missing on disk, it will never be
    /// written.
    pub(super) fn end(&self) -> u64 {
        self.progress.borrow().end
    }

    /// Waits until the log grows past `offset` or ends. The future does not keep the task's state alive.
    pub(super) fn beyond(&self, offset: u64) -> impl Future<Output = ()> + Send + use<> {
        let mut progress = self.progress.subscribe();
        async move {
            // If the sender is dropped, no more output will follow either.
            let _ = progress.wait_for(|progress| progress.is_closed || progress.end > offset).await;
        }
    }

    /// Records that the log could not be written from its current end. Only the first failure is kept.
    pub(super) fn note_log_failure(&self, why: String) {
        let _ = self.log_failure.set(LogFailure { from: self.end(), why });
    }

    pub(super) fn log_failure(&self) -> Option<&LogFailure> {
        self.log_failure.get()
    }

    /// Records that the program failed its health check.
    pub(super) fn note_unhealthy(&self) {
        self.is_unhealthy.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_unhealthy(&self) -> bool {
        self.is_unhealthy.load(Ordering::Relaxed)
    }

    pub(super) fn note_ended(&self, ended: &Ended) {
        let _ = self.ended.set(ended.clone());
        self.close();
    }

    fn close(&self) {
        self.progress.send_modify(|progress| progress.is_closed = true);
    }

    pub(super) fn ended(&self) -> Option<&Ended> {
        self.ended.get()
    }
}

/// The tasks of this worker process, keyed by directory name.
#[derive(Debug, Default)]
pub(super) struct Tasks {
    running: SortedMap<String, Arc<LiveTask>>,
    retention: Retention,
    remembered: VecDeque<(String, Arc<LiveTask>)>,
}

impl Tasks {
    /// Creates the directory for a new task.
    pub(super) fn create_directory(
        &mut self,
        root: &Path,
        name: &str,
        limits: RetentionLimits,
    ) -> Result<PathBuf, CreateDirError> {
        let Self { running, retention, .. } = self;
        retention.create(root, name, limits, |name| running.contains_key(name))
    }

    /// Registers a task as running, or returns its state if it already is.
    pub(super) fn begin(&mut self, name: &str) -> Arc<LiveTask> {
        self.running.entry(name.to_owned()).or_default().clone()
    }

    /// Unregisters a finished task. Its state stays in memory if `remembers` returns `true`, which means that
    /// the exit status or part of the log could not be written to disk.
    pub(super) fn end(&mut self, name: &str, remembers: impl FnOnce(&LiveTask) -> bool) {
        let Some(live) = self.running.remove(name) else { return };
        live.close();
        if remembers(&live) {
            if self.remembered.len() == REMEMBERED_MAX {
                self.remembered.pop_front();
            }
            self.remembered.push_back((name.to_owned(), live));
        }
    }

    /// Returns a task's state and whether it is running.
    pub(super) fn find(&self, name: &str) -> Option<(Arc<LiveTask>, bool)> {
        let running = self.running.get(name).map(|live| (live.clone(), true));
        let remembered = || self.remembered.iter().rev().find(|(other, _)| other == name);
        running.or_else(|| remembered().map(|(_, live)| (live.clone(), false)))
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    fn is_ready(future: impl Future) -> bool {
        matches!(pin!(future).poll(&mut Context::from_waker(Waker::noop())), Poll::Ready(_))
    }

    #[test]
    fn only_incomplete_tasks_are_remembered_up_to_limit() {
        let mut tasks = Tasks::default();
        let names: Vec<String> = (0..=REMEMBERED_MAX).map(|number| format!("task-{number}")).collect();
        for name in &names {
            tasks.begin(name).note_log_failure("full".into());
            tasks.begin("task-well");
            assert!(tasks.find(name).unwrap().1);
            for name in [name, "task-well"] {
                tasks.end(name, |live| live.log_failure().is_some());
            }
        }
        assert!(tasks.find("task-well").is_none() && tasks.find(&names[0]).is_none());
        let (live, runs) = tasks.find(&names[1]).unwrap();
        assert_eq!((live.log_failure().unwrap().why.as_str(), runs), ("full", false));
    }

    #[test]
    fn log_failure_starts_at_current_end() {
        let live = LiveTask::default();
        live.note_end(7);
        live.note_log_failure("full".into());
        live.note_end(9);
        live.note_log_failure("again".into());
        assert_eq!(live.log_failure(), Some(&LogFailure { from: 7, why: "full".into() }));
    }

    #[test]
    fn waiting_reader_wakes_on_output_and_end() {
        let live = LiveTask::default();
        live.note_end(7);
        assert!(is_ready(live.beyond(6)));
        let (more, end) = (live.beyond(7), live.beyond(u64::MAX));
        live.note_end(8);
        assert!(is_ready(more) && !is_ready(live.beyond(8)));
        live.close();
        assert!(is_ready(end));
        let orphan = LiveTask::default().beyond(0);
        assert!(is_ready(orphan), "a dropped task produces no more output");
    }
}
