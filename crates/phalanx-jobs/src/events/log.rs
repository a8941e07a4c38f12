//! The worker's event log for one task: the unacknowledged entries and the send position.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use phalanx_base::TraceParent;

use super::Credit;
use crate::wire::{ClassId, EventBody, Instance};

/// The memory charged for each log entry in addition to its payload.
pub(super) const ENTRY_OVERHEAD_BYTES: usize = 64;

/// An entry in a task's event log. It covers one sequence number, unless it is a notice of lost events, which
/// covers a range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The first sequence number that the entry covers.
    pub from: u64,
    /// The entry's content: an event, a notice of lost events, or the end of the task.
    pub body: EventBody,
}

impl Entry {
    pub(super) fn through(&self) -> u64 {
        self.body.through(self.from)
    }

    pub(super) fn bytes(&self) -> usize {
        self.body.bytes() + ENTRY_OVERHEAD_BYTES
    }
}

/// The event log of one task.
#[derive(Debug)]
pub struct Log {
    pub(super) class: ClassId,
    pub(super) instance: Option<Instance>,
    entries: VecDeque<Entry>,
    /// The trace of each traced entry, by sequence number.
    traces: BTreeMap<u64, TraceParent>,
    /// The size of the entries that have no credit.
    pub(super) bytes: usize,
    next: u64,
    /// The sequence numbers of the events that may be evicted, in order.
    evictable: VecDeque<u64>,
    /// The credits of the other events, with their sequence numbers.
    credits: VecDeque<(u64, Credit)>,
    sent: u64,
    /// The highest sequence number that was sent in any session. The worker's owner cannot have handled later
    /// events, so a valid acknowledgement never exceeds this.
    highest_sent: u64,
    pub(super) acked: u64,
    /// The entries that were sent to the current owner in this session and are not yet acknowledged. An entry
    /// stays in this list even after it is evicted from the log, because the receiver may still hold it.
    pub(super) in_flight: VecDeque<InFlight>,
    pub(super) checkpoint: Option<Bytes>,
    /// Whether an owner has acknowledged anything, even if only the task's start.
    pub(super) is_acknowledged: bool,
    /// Whether the task has ended, so that no more entries follow.
    pub(super) ended: bool,
    /// Whether the log belongs to a batch item.
    pub(super) is_item: bool,
}

/// An entry that was sent but not acknowledged: its last sequence number and its size.
#[derive(Debug, Clone, Copy)]
pub(super) struct InFlight {
    through: u64,
    bytes: usize,
}

/// The buffer space and send window that are freed when a task's events are acknowledged.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Freed {
    /// The total size of the entries removed from the log, except those that had a credit.
    pub(super) bytes: usize,
    /// The number of log entries that had been sent and have just stopped counting as in flight.
    pub(super) in_flight: usize,
    /// The total size of the entries that are no longer in flight.
    pub(super) in_flight_bytes: usize,
}

impl Log {
    pub(super) fn new(class: ClassId, instance: Option<Instance>) -> Self {
        Self {
            class,
            instance,
            entries: VecDeque::new(),
            traces: BTreeMap::new(),
            bytes: 0,
            next: 1,
            evictable: VecDeque::new(),
            credits: VecDeque::new(),
            sent: 0,
            highest_sent: 0,
            acked: 0,
            in_flight: VecDeque::new(),
            checkpoint: None,
            is_acknowledged: false,
            ended: false,
            is_item: false,
        }
    }

    /// Appends an entry, and returns the number of bytes that it takes in the outbox. An event with a credit takes
    /// none, and is never evicted.
    pub(super) fn push(&mut self, body: EventBody, credit: Option<Credit>) -> usize {
        self.ended = matches!(body, EventBody::Ended(_));
        let entry = Entry { from: self.next, body };
        self.next += 1;

        let bytes = if credit.is_some() { 0 } else { entry.bytes() };
        match credit {
            Some(credit) => self.credits.push_back((entry.from, credit)),
            // A task's end is never evicted, because callers wait for it.
            None if self.ended => {}
            None => self.evictable.push_back(entry.from),
        }

        self.bytes += bytes;
        self.entries.push_back(entry);
        bytes
    }

    /// Returns the sequence number of the newest entry.
    pub(super) fn last_sequence(&self) -> u64 {
        self.next - 1
    }

    /// Returns whether an event with a credit is unacknowledged.
    pub(super) fn has_credits(&self) -> bool {
        !self.credits.is_empty()
    }

    /// Assigns `trace` to the next entry that is appended.
    pub(super) fn set_next_trace(&mut self, trace: TraceParent) {
        self.traces.insert(self.next, trace);
    }

    /// Returns the trace of the entry with sequence number `number`, if it has one.
    pub(super) fn trace_of(&self, number: u64) -> Option<TraceParent> {
        self.traces.get(&number).copied()
    }

    /// Returns the number of entries, including those that only mark lost events.
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns the number of events that may be evicted.
    pub(super) fn victims(&self) -> usize {
        self.evictable.len()
    }

    /// Rewinds the send position for a new session, so that unacknowledged entries are resent.
    pub(super) fn rewind(&mut self) {
        self.sent = self.acked;
        self.in_flight.clear();
    }

    /// Returns the position up to which the log has been sent. This exists only for a deliberately injected
    /// bug, which treats sent events as acknowledged.
    #[cfg(phalanx_planted)]
    pub(super) fn sent(&self) -> u64 {
        self.sent
    }

    /// Returns the next entry not yet sent in this session, and marks it as in flight.
    pub(super) fn send(&mut self) -> Option<Entry> {
        let entry = self.first_unsent()?.clone();
        self.sent = entry.through();
        self.highest_sent = self.highest_sent.max(self.sent);
        self.in_flight.push_back(InFlight { through: self.sent, bytes: entry.bytes() });
        Some(entry)
    }

    /// Acknowledges all entries up to and including `through`, and returns the capacity that this frees.
    pub(super) fn ack(&mut self, through: u64, checkpoint: Option<Bytes>) -> Freed {
        let mut freed = Freed::default();
        let through = through.min(self.highest_sent);
        self.is_acknowledged = true;
        if through <= self.acked {
            // The handler's state before the first event.
            if self.acked == 0 {
                self.checkpoint = checkpoint;
            }
            return freed;
        }

        while let Some(first) = self.entries.pop_front_if(|first| first.through() <= through) {
            freed.bytes += first.bytes();
        }
        while let Some((_, credit)) = self.credits.pop_front_if(|(number, _)| *number <= through) {
            freed.bytes -= credit.bytes;
        }
        while self.evictable.pop_front_if(|number| *number <= through).is_some() {}
        while let Some(first) = self.in_flight.pop_front_if(|first| first.through <= through) {
            freed.in_flight += 1;
            freed.in_flight_bytes += first.bytes;
        }
        self.traces.retain(|number, _| *number > through);

        self.bytes -= freed.bytes;
        self.sent = self.sent.max(through);
        self.acked = through;
        // `None` means that the handler state has outgrown the checkpoint limit. The previous checkpoint
        // would not match the acknowledged position, so it must not be kept.
        self.checkpoint = checkpoint;
        freed
    }

    /// Returns whether the final entry, the task's end, has been acknowledged.
    pub(super) fn is_done(&self) -> bool {
        self.ended && self.entries.is_empty()
    }

    pub(super) fn first_unsent(&self) -> Option<&Entry> {
        let at = self.entries.partition_point(|entry| entry.through() <= self.sent);
        self.entries.get(at)
    }

    /// Evicts the oldest event that has no credit, and records it in a gap. Returns the number of bytes freed, or
    /// `None` if nothing can be evicted.
    pub(super) fn evict_oldest(&mut self) -> Option<usize> {
        let before = self.bytes;
        let through = self.evictable.pop_front()?;
        let at = self.entries.partition_point(|entry| entry.from < through);
        self.traces.remove(&through);
        self.bytes -= self.entries.remove(at)?.bytes();

        let previous = at.checked_sub(1).and_then(|previous| self.entries.get_mut(previous));
        match previous {
            Some(gap @ Entry { body: EventBody::Gap { .. }, .. }) => {
                // If the gap was already sent, resend it with its new end. The receiver accepts a gap whose
                // start it already knows.
                if self.sent >= gap.from && self.sent < through {
                    self.sent = gap.from - 1;
                }
                gap.body = EventBody::Gap { through };
            }
            _ => {
                let gap = Entry { from: through, body: EventBody::Gap { through } };
                self.bytes += gap.bytes();
                self.entries.insert(at, gap);
            }
        }
        Some(before.saturating_sub(self.bytes))
    }
}
