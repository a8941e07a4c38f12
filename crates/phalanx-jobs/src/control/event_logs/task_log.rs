//! The proxy's view of one task's event log.

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use bytes::Bytes;
use phalanx_base::{NodeId, TraceParent};

use crate::control::{ControlEvent, Effects};
use crate::events::Cursor;
use crate::lifecycle::EndSummary;
use crate::wire::{ClassId, EventBody, Instance, TaskId};

/// The last lifecycle event that this node has reported for a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reported {
    Nothing,
    Started,
    Ended,
}

/// The proxy's state for one task's event log.
#[derive(Debug)]
pub(super) struct TaskEventLog {
    pub(super) class: ClassId,
    pub(super) instance: Option<Instance>,
    pub(super) reported: Reported,
    pub(super) cursor: Cursor,
    pub(super) waiting: VecDeque<(u64, EventBody)>,
    /// The traces of queued entries, by sequence number.
    pub(super) traces: BTreeMap<u64, TraceParent>,
    /// The last sequence number of the batch that the handler is processing, if any.
    pub(super) dispatched_through: Option<u64>,
    /// When the last batch was dispatched.
    pub(super) dispatched_at: Option<Instant>,
    pub(super) restore: Option<Option<Bytes>>,
    /// The handler's state after the last batch, kept in case the acknowledgement is lost.
    pub(super) checkpoint: Option<Bytes>,
    /// Whether the worker stores the latest checkpoint, or will once the acknowledgement arrives.
    pub(super) kept_by_worker: bool,
    pub(super) ended: bool,
    /// Whether the worker is known to have this log in the current session.
    pub(super) confirmed: bool,
}

impl TaskEventLog {
    pub(super) fn new(class: ClassId, instance: Option<Instance>) -> Self {
        Self {
            class,
            instance,
            reported: Reported::Nothing,
            cursor: Cursor::default(),
            waiting: VecDeque::new(),
            traces: BTreeMap::new(),
            dispatched_through: None,
            dispatched_at: None,
            restore: None,
            checkpoint: None,
            kept_by_worker: true,
            ended: false,
            confirmed: true,
        }
    }

    /// Reports the task's end, if its start was reported and its end was not.
    pub(super) fn report_end(&mut self, worker: &NodeId, task: &TaskId, end: EndSummary, fx: &mut Effects) {
        if self.reported != Reported::Started {
            return;
        }
        self.reported = Reported::Ended;
        let (class, instance) = (self.class.clone(), self.instance.clone());
        let (worker, task) = (worker.clone(), task.clone());
        fx.event(ControlEvent::TaskEnded { worker, task, class, instance, end });
    }

    /// Returns the size in bytes of the task's stored states.
    pub(super) fn state_bytes(&self) -> usize {
        let kept = [self.restore.as_ref().and_then(Option::as_ref), self.checkpoint.as_ref()];
        kept.into_iter().flatten().map(Bytes::len).sum()
    }
}
