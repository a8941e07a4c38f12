//! Tracks the containers of this worker's running tasks and briefly retains the output of finished ones.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use phalanx_base::sorted::SortedMap;
use phalanx_jobs::wire::TaskId;

use super::backlog::Backlog;
use super::class::OutputState;

/// The maximum number of finished tasks whose output is retained, for callers that are still reading it or
/// investigating a failure. The oldest output is evicted when this count or the total size `ENDED_BYTES_MAX`
/// is exceeded.
const ENDED_MAX: usize = 256;
const ENDED_BYTES_MAX: usize = 16 << 20;

/// A running task's container name and output backlog.
#[derive(Debug, Clone)]
struct Task {
    container: String,
    backlog: Arc<Backlog>,
}

#[derive(Debug, Default)]
struct State {
    running: SortedMap<TaskId, Task>,
    /// The container names of running batch items.
    items: BTreeSet<String>,
    /// The backlogs of finished tasks, each with its size in bytes when the task ended.
    ended: VecDeque<(TaskId, Arc<Backlog>, usize)>,
    ended_bytes: usize,
}

/// The registry of running and recently finished container tasks.
#[derive(Debug, Default)]
pub(super) struct Tasks(Mutex<State>);

/// A guard that keeps a task registered as running until it is dropped.
pub(super) struct Registered {
    tasks: Arc<Tasks>,
    task: TaskId,
    pub(super) container: String,
    pub(super) backlog: Arc<Backlog>,
}

impl Drop for Registered {
    fn drop(&mut self) {
        // Wake any waiting reader, however the task ended.
        self.backlog.close(OutputState::Over);
        self.tasks.lock().end(&self.task);
    }
}

/// A guard that keeps a batch item's container from being listed as an orphan.
pub(super) struct RegisteredItem {
    tasks: Arc<Tasks>,
    pub(super) container: String,
}

impl Drop for RegisteredItem {
    fn drop(&mut self) {
        self.tasks.lock().items.remove(&self.container);
    }
}

impl State {
    fn end(&mut self, task: &TaskId) {
        let Some(Task { backlog, .. }) = self.running.remove(task) else { return };
        let bytes = backlog.cost();
        self.ended_bytes += bytes;
        self.ended.push_back((task.clone(), backlog, bytes));
        while (self.ended.len() > ENDED_MAX || self.ended_bytes > ENDED_BYTES_MAX)
            && let Some((_, _, bytes)) = self.ended.pop_front()
        {
            self.ended_bytes -= bytes;
        }
    }
}

impl Tasks {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a task and its container name. If `is_attached` is set, the container's output buffer keeps
    /// all output that has not been read yet.
    pub(super) fn register(
        self: &Arc<Self>,
        task: &TaskId,
        container: String,
        is_attached: bool,
    ) -> Registered {
        let backlog = Arc::new(Backlog::new(is_attached));
        let entry = Task { container: container.clone(), backlog: backlog.clone() };
        self.lock().running.insert(task.clone(), entry);
        Registered { tasks: self.clone(), task: task.clone(), container, backlog }
    }

    pub(super) fn register_item(self: &Arc<Self>, container: String) -> RegisteredItem {
        self.lock().items.insert(container.clone());
        RegisteredItem { tasks: self.clone(), container }
    }

    /// Returns the container name of a running task.
    pub(super) fn container(&self, task: &TaskId) -> Option<String> {
        self.lock().running.get(task).map(|task| task.container.clone())
    }

    /// Returns the container names of all running tasks and batch items.
    pub(super) fn containers(&self) -> BTreeSet<String> {
        let state = self.lock();
        state.running.values().map(|task| &task.container).chain(&state.items).cloned().collect()
    }

    /// Returns the output backlog of a running or recently finished task.
    pub(super) fn backlog(&self, task: &TaskId) -> Option<Arc<Backlog>> {
        let state = self.lock();
        let running = state.running.get(task).map(|task| &task.backlog);
        let ended = || state.ended.iter().find(|(own, ..)| own == task).map(|(_, backlog, _)| backlog);
        running.or_else(ended).cloned()
    }
}

#[cfg(test)]
mod tests {
    use phalanx_base::{Boot, Generation, NodeId};
    use phalanx_jobs::wire::CallId;

    use super::*;
    use crate::docker::Stream;

    fn task(sequence: u64) -> TaskId {
        let caller = Boot { node: NodeId::new("c").unwrap(), generation: Generation::from_u64(1) };
        TaskId(CallId { caller, sequence })
    }

    #[tokio::test]
    async fn finished_task_output_is_retained_until_evicted() {
        let tasks = Arc::new(Tasks::default());
        let first = tasks.register(&task(1), "one".to_owned(), false);
        assert_eq!(tasks.container(&task(1)).as_deref(), Some("one"));
        first.backlog.push(Stream::Stdout, b"word");
        drop(first);
        assert!(tasks.container(&task(1)).is_none() && tasks.containers().is_empty());
        let page = tasks.backlog(&task(1)).unwrap().page(0, std::time::Duration::ZERO).await;
        assert_eq!((page.next, page.state), (4, OutputState::Over));
        for number in 2..2 + ENDED_MAX as u64 {
            drop(tasks.register(&task(number), "more".to_owned(), false));
        }
        assert!(tasks.backlog(&task(1)).is_none() && tasks.backlog(&task(2)).is_some());
        assert_eq!(tasks.lock().ended_bytes, 0);
        for number in 1_000..1_020 {
            let large = tasks.register(&task(number), "large".to_owned(), false);
            (0..40).for_each(|_| large.backlog.push(Stream::Stdout, &[0; 32 << 10]));
        }
        assert!(tasks.backlog(&task(2)).is_none() && tasks.backlog(&task(1_019)).is_some());
        assert!(tasks.lock().ended_bytes <= ENDED_BYTES_MAX);
    }
}
