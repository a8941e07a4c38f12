//! Records the task events that control nodes handle, in order.

use std::ops::RangeInclusive;

use phalanx::{EventContext, EventHandler, Generation, NodeId, TaskError, TaskId};
use tokio::sync::watch;

use crate::probe::{Probe, ProbeError, ProbeEvent};
use crate::wait::soon;

/// The event handler call that a [`RecordEntry`] describes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EntryKind {
    /// An event that the task emitted.
    Event(ProbeEvent),
    /// A range of events that were lost.
    Gap(RangeInclusive<u64>),
    /// The task's result.
    Ended(Result<String, TaskError<ProbeError>>),
}

/// One call of a control node's event handler.
#[derive(Debug, Clone)]
pub struct RecordEntry {
    /// The name of the control node that handled the entry.
    pub control: String,
    /// The worker that runs the task.
    pub worker: NodeId,
    /// The generation of the worker process.
    pub generation: Generation,
    /// The task that the entry belongs to.
    pub task: TaskId,
    /// The event's sequence number within its task.
    pub sequence: u64,
    /// The number of this task's entries that were handled before this one, as counted in the event handler's
    /// state.
    pub before: u64,
    /// The item that was handled: an event, a notice of lost events, or the task's result.
    pub what: EntryKind,
}

/// All entries that the control nodes of one cluster have handled. Clones share their state.
#[derive(Debug, Clone, Default)]
pub struct Record(watch::Sender<Vec<RecordEntry>>);

impl Record {
    /// Returns all entries of a task.
    #[must_use]
    pub fn of(&self, task: &TaskId) -> Vec<RecordEntry> {
        self.0.borrow().iter().filter(|entry| entry.task == *task).cloned().collect()
    }

    /// Returns the events that a task emitted, leaving out notices of lost events and the task's result.
    #[must_use]
    pub fn events(&self, task: &TaskId) -> Vec<ProbeEvent> {
        let event = |entry: RecordEntry| match entry.what {
            EntryKind::Event(payload) => Some(payload),
            EntryKind::Gap(_) | EntryKind::Ended(_) => None,
        };
        self.of(task).into_iter().filter_map(event).collect()
    }

    /// Waits until a task's entries satisfy `holds`, and returns them.
    pub async fn wait_for(
        &self,
        what: &str,
        task: &TaskId,
        holds: impl Fn(&[RecordEntry]) -> bool,
    ) -> Vec<RecordEntry> {
        let mut changes = self.0.subscribe();
        let waiting = async {
            loop {
                let entries: Vec<RecordEntry> =
                    changes.borrow_and_update().iter().filter(|entry| entry.task == *task).cloned().collect();
                // `changed` cannot fail while `self` holds the sender.
                if holds(&entries) || changes.changed().await.is_err() {
                    return entries;
                }
            }
        };
        soon(what, waiting).await
    }

    /// Waits until at least `count` entries have been recorded for a task, and returns them.
    pub async fn wait_events(&self, task: &TaskId, count: usize) -> Vec<RecordEntry> {
        self.wait_for(&format!("{count} events of {task}"), task, |entry| entry.len() >= count).await
    }

    /// Waits until a task has ended, and returns its entries.
    pub async fn wait_ended(&self, task: &TaskId) -> Vec<RecordEntry> {
        let is_end = |entry: &RecordEntry| matches!(entry.what, EntryKind::Ended(_));
        self.wait_for(&format!("the end of {task}"), task, |entry| entry.iter().any(is_end)).await
    }
}

/// The event handler for [`Probe`], which appends every call to a [`Record`].
#[derive(Debug, Clone)]
pub struct Recorder {
    control: String,
    record: Record,
}

impl Recorder {
    /// Creates a handler for the control node called `control`.
    #[must_use]
    pub fn new(control: &str, record: &Record) -> Self {
        Self { control: control.to_owned(), record: record.clone() }
    }

    fn write(&self, cx: &EventContext, before: &mut u64, what: EntryKind) {
        let entry = RecordEntry {
            control: self.control.clone(),
            worker: cx.worker.clone(),
            generation: cx.generation,
            task: cx.task.clone(),
            sequence: cx.sequence,
            before: *before,
            what,
        };
        *before += 1;
        self.record.0.send_modify(|entries| entries.push(entry));
    }
}

impl EventHandler<Probe> for Recorder {
    type State = u64;

    async fn event(&self, cx: &EventContext, before: &mut u64, event: ProbeEvent) {
        self.write(cx, before, EntryKind::Event(event));
    }

    async fn gap(&self, cx: &EventContext, before: &mut u64, missing: RangeInclusive<u64>) {
        self.write(cx, before, EntryKind::Gap(missing));
    }

    async fn ended(&self, cx: &EventContext, before: &mut u64, end: Result<String, TaskError<ProbeError>>) {
        self.write(cx, before, EntryKind::Ended(end));
    }
}
