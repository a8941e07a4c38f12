//! The messages of tasks' event logs: entries and their acknowledgements.

use bytes::Bytes;
use phalanx_base::Fence;
use serde::{Deserialize, Serialize};

use super::{ClassId, TaskId};
use crate::exit_status::TaskEnding;
use crate::outcome::{Reason, TaskEnd, truncate_reason};

/// One entry of a task's event log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventEntry {
    /// The fencing token of this session.
    pub fence: Fence,
    /// The task that the entry belongs to.
    pub task: TaskId,
    /// The entry's sequence number, starting at 1. For a notice of lost events, this is the number of the
    /// first lost event.
    pub sequence: u64,
    /// The entry's content: an event, a notice of lost events, or the task's end.
    pub body: EventBody,
}

/// The first wire version in which a worker may open an event log by itself.
pub(crate) const LOG_OPENINGS_SINCE: u16 = 9;

impl EventEntry {
    /// Returns the message that precedes the first entry of a batch item's log. The worker's owner has not started the item,
    /// and so does not know its class. No entry has the sequence number 0.
    pub(crate) fn opening(fence: Fence, task: TaskId, class: &ClassId) -> Self {
        let class = postcard::to_vec(class).expect("a string and a number always encode");
        Self { fence, task, sequence: 0, body: EventBody::Emitted(class.into()) }
    }

    /// Returns the class that an [opening](Self::opening) names.
    pub(crate) fn opened_class(&self) -> Option<ClassId> {
        match &self.body {
            EventBody::Emitted(class) if self.sequence == 0 => postcard::from_bytes(class).ok(),
            _ => None,
        }
    }
}

/// The content of an entry in a task's event log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventBody {
    /// An encoded event that the task emitted.
    Emitted(Bytes),
    /// A range of events that were lost because they did not fit in the outbox.
    Gap {
        /// The sequence number of the last lost event.
        through: u64,
    },
    /// The task's outcome. This is the last entry of the log.
    Ended(TaskEnd),
}

impl EventBody {
    /// Returns the size of the application's payload in this entry, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Emitted(body) | Self::Ended(TaskEnd::Done(body) | TaskEnd::Failed(body)) => body.len(),
            Self::Gap { .. } | Self::Ended(_) => 0,
        }
    }

    /// Returns the last sequence number that the entry covers, given its first one.
    pub(crate) fn through(&self, sequence: u64) -> u64 {
        match self {
            Self::Gap { through } => *through,
            Self::Emitted(_) | Self::Ended(_) => sequence,
        }
    }

    /// Truncates a panic message to the usual limit, because a misbehaving worker could send one as large as
    /// a frame.
    pub(crate) fn truncate_message(&mut self) {
        if let Self::Ended(TaskEnd::Aborted(Reason::Panicked(text))) = self {
            *text = truncate_reason(text);
        }
    }

    /// Returns the task's outcome if this entry marks the task's end.
    #[must_use]
    pub fn end(&self) -> Option<&TaskEnd> {
        match self {
            Self::Ended(end) => Some(end),
            Self::Emitted(_) | Self::Gap { .. } => None,
        }
    }
}

/// An owner's acknowledgement that it has handled a task's events.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ack {
    /// The fencing token of this session.
    pub fence: Fence,
    /// The task whose events were handled.
    pub task: TaskId,
    /// The sequence number up to which all events were handled.
    pub through: u64,
    /// The event handler's state after these events, for the worker to store.
    pub checkpoint: Option<Bytes>,
}

/// A message with a task's exit status, for display to operators. Whenever the worker sends or resends the
/// last entry of the task's event log, it sends this message first. Added in wire version 3.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ending {
    /// The fencing token of this session.
    pub fence: Fence,
    /// The task that ended.
    pub task: TaskId,
    /// The task's exit status.
    pub ending: TaskEnding,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn opening_of_a_log_is_stable() {
        let bytes = [1, 1, b'n', 2, 3, 0, 0, 3, 1, b'c', 4];
        let entry: EventEntry = postcard::from_bytes(&bytes).unwrap();
        let class = ClassId { name: "c".into(), version: 4 };
        assert_eq!(entry.opened_class().as_ref(), Some(&class));

        let opening = EventEntry::opening(entry.fence, entry.task, &class);
        assert_eq!(postcard::to_vec(&opening).unwrap(), bytes);
        assert_eq!(LOG_OPENINGS_SINCE, 9);
    }
}
