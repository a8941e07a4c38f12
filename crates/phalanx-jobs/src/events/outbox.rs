//! The worker's end of the event logs: a bounded buffer of unacknowledged events.
//!
//! Emitting an event never waits for the network. When the outbox is full, the oldest entries of the largest
//! log are evicted and replaced by a gap, so a noisy task loses its own events rather than those of other
//! tasks. An event with a [`Credit`] has a budget of its own, and is never evicted.

use bytes::Bytes;
use phalanx_base::sorted::SortedMap;
use phalanx_base::{TraceParent, planted};

use super::Credit;
use super::log::{Entry, Log};
use crate::counts::WorkerCounts;
use crate::task_queries::StoredState;
use crate::wire::{ClassId, CursorsDigest, EventBody, Instance, TaskId, TaskSnapshot};

/// The maximum number of unacknowledged events in flight on one session. This covers a 10 ms round trip at
/// 100,000 events per second, and bounds what a control node must buffer for one worker.
pub const EVENTS_IN_FLIGHT_MAX: usize = 1_024;

/// The number of unacknowledged event bytes in flight at which a worker stops sending. With only a limit on
/// the count, large events could make a control node buffer a gigabyte for one worker.
pub const EVENTS_IN_FLIGHT_BYTES_MAX: usize = 8 << 20;

/// The maximum number of event logs on a worker, including those of finished tasks that await their final
/// acknowledgement.
pub const LOGS_MAX: usize = 8_192;

/// The maximum number of evictable events in one task's log. The count is limited because small events use more
/// memory than their payload size suggests.
const LOG_EVENTS_MAX: usize = 65_535;

/// A worker's buffer of unacknowledged events, with one log per task.
#[derive(Debug)]
pub struct Outbox {
    logs: SortedMap<TaskId, Log>,
    bytes: usize,
    bytes_max: usize,
    in_flight: usize,
    in_flight_bytes: usize,
    /// The number of task event logs that were fully acknowledged and removed during the worker's current
    /// session.
    closed: u64,
    /// The task whose entry was sent last. Round-robin sending continues after it, so that one busy task
    /// cannot starve the others.
    last_served: Option<TaskId>,
    /// The number of events that tasks have emitted, including the evicted ones counted in `lost`.
    emitted: u64,
    lost: u64,
}

impl Outbox {
    /// Creates an empty outbox that holds up to `bytes_max` bytes.
    #[must_use]
    pub fn new(bytes_max: usize) -> Self {
        Self {
            logs: SortedMap::new(),
            bytes: 0,
            bytes_max,
            in_flight: 0,
            in_flight_bytes: 0,
            closed: 0,
            last_served: None,
            emitted: 0,
            lost: 0,
        }
    }

    /// Returns whether the outbox has capacity for the event log of another task. It can fill up with the
    /// entries that record tasks' ends, because those are never evicted.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.logs.len() < LOGS_MAX && self.bytes <= self.bytes_max
    }

    /// Opens the log of a new task.
    pub fn open(&mut self, task: TaskId, class: ClassId, instance: Option<Instance>) {
        self.logs.entry(task).or_insert_with(|| Log::new(class, instance));
    }

    /// Opens the log of a batch item's attempt.
    pub(crate) fn open_item(&mut self, task: TaskId, class: ClassId) {
        self.logs.entry(task).or_insert_with(|| Log::new(class, None)).is_item = true;
    }

    /// Returns the class of a log that belongs to a batch item.
    pub(crate) fn item_class(&self, task: &TaskId) -> Option<&ClassId> {
        self.logs.get(task).filter(|log| log.is_item).map(|log| &log.class)
    }

    /// Appends an entry to a task's log. Returns `false` if the log does not exist or the task has ended.
    pub fn push(&mut self, task: &TaskId, body: EventBody) -> bool {
        self.append(task, body, None, None).is_some()
    }

    /// Appends an entry like [`push`](Self::push), with its trace and its credit. Returns its sequence number.
    pub(crate) fn append(
        &mut self,
        task: &TaskId,
        body: EventBody,
        trace: Option<TraceParent>,
        credit: Option<Credit>,
    ) -> Option<u64> {
        let log = self.logs.get_mut(task).filter(|log| !log.ended)?;
        if let Some(trace) = trace {
            log.set_next_trace(trace);
        }
        self.emitted += u64::from(matches!(body, EventBody::Emitted(_)));
        let credit = if planted!("sent-event-evicted") { None } else { credit };
        self.bytes += log.push(body, credit);
        let sequence = log.last_sequence();

        while log.victims() > LOG_EVENTS_MAX
            && let Some(freed) = log.evict_oldest()
        {
            self.bytes -= freed;
            self.lost += 1;
        }
        while self.bytes > self.bytes_max {
            // Skip logs with nothing to evict: the largest one may hold only its task's end.
            let with_victims = self.logs.values_mut().filter(|log| log.victims() > 0);
            let Some(largest) = with_victims.max_by_key(|log| log.bytes) else { break };
            let Some(freed) = largest.evict_oldest() else { break };
            self.bytes -= freed;
            self.lost += 1;
        }
        Some(sequence)
    }

    /// Appends an entry that belongs to `trace` to a task's log. Returns `false` if the log does not exist or
    /// the task has ended.
    pub fn push_traced(&mut self, task: &TaskId, body: EventBody, trace: TraceParent) -> bool {
        self.append(task, body, Some(trace), None).is_some()
    }

    /// Returns the trace of a task's entry, if the entry is traced and not yet acknowledged.
    #[must_use]
    pub fn trace_of(&self, task: &TaskId, number: u64) -> Option<TraceParent> {
        self.logs.get(task)?.trace_of(number)
    }

    /// Rewinds the event logs of all tasks for a new session with a control node, so that unacknowledged
    /// entries are resent.
    pub fn rewind(&mut self) {
        self.in_flight = 0;
        self.in_flight_bytes = 0;
        self.closed = 0;
        self.logs.values_mut().for_each(Log::rewind);
    }

    /// Injected bug: treats sent events as acknowledged.
    #[cfg(phalanx_planted)]
    pub(crate) fn forget_unsent(&mut self) {
        let tasks: Vec<(TaskId, u64)> =
            self.logs.iter().map(|(task, log)| (task.clone(), log.sent())).collect();
        for (task, sent) in tasks {
            self.ack(&task, sent, None);
        }
    }

    /// Returns the next entry to send, unless the in-flight window is full. Logs are served round-robin.
    pub fn poll_send(&mut self) -> Option<(TaskId, Entry)> {
        if self.in_flight >= EVENTS_IN_FLIGHT_MAX || self.in_flight_bytes >= EVENTS_IN_FLIGHT_BYTES_MAX {
            return None;
        }
        let task = self.next_with_unsent()?;
        let entry = self.logs.get_mut(&task)?.send()?;
        self.in_flight += 1;
        self.in_flight_bytes += entry.bytes();
        self.last_served = Some(task.clone());
        Some((task, entry))
    }

    /// Acknowledges a task's entries up to and including `through`. They may have been handled in an earlier
    /// session whose acknowledgement was lost.
    pub fn ack(&mut self, task: &TaskId, through: u64, checkpoint: Option<Bytes>) {
        let Some(log) = self.logs.get_mut(task) else { return };
        let freed = log.ack(through, checkpoint);
        self.bytes -= freed.bytes;
        self.in_flight -= freed.in_flight;
        self.in_flight_bytes -= freed.in_flight_bytes;
        if log.is_done() {
            self.closed += 1;
            self.logs.remove(task);
        }
    }

    /// Returns a snapshot of each log, with its acknowledged position and checkpoint, to send to a new owner.
    pub fn snapshots(&self, fence: phalanx_base::Fence) -> impl Iterator<Item = TaskSnapshot> + '_ {
        self.logs.iter().map(move |(task, log)| TaskSnapshot {
            fence,
            task: task.clone(),
            class: log.class.clone(),
            acked: log.acked,
            checkpoint: if planted!("checkpoint-lost") { None } else { log.checkpoint.clone() },
            instance: log.instance.clone(),
        })
    }

    /// Returns the sequence number of a task's newest entry, or `None` if its log is closed.
    pub(crate) fn last_sequence(&self, task: &TaskId) -> Option<u64> {
        self.logs.get(task).map(Log::last_sequence)
    }

    /// Returns the handler's state for a task, or `None` while the entries up to `through` are unacknowledged.
    pub(crate) fn state_after(&self, task: &TaskId, through: u64) -> Option<StoredState> {
        let Some(log) = self.logs.get(task) else { return Some(StoredState::Ended) };
        if !log.is_acknowledged || log.acked < through {
            return None;
        }
        Some(log.checkpoint.clone().map_or(StoredState::Missing, StoredState::Stored))
    }

    /// Returns a hash of how far each task's event log has been acknowledged.
    #[must_use]
    pub fn cursors(&self) -> CursorsDigest {
        CursorsDigest::of(self.closed, self.logs.iter().map(|(task, log)| (task, log.acked)))
    }

    /// Writes the numbers of emitted and evicted events, and the buffered bytes, to `counts`.
    pub(crate) fn report_counts(&self, counts: &mut WorkerCounts) {
        counts.events_emitted = self.emitted;
        counts.events_lost = self.lost;
        counts.outbox_bytes = self.bytes as u64;
    }

    /// Returns the number of unacknowledged entries in the logs of the tasks that have ended.
    pub(crate) fn last_entries(&self) -> usize {
        self.logs.values().filter(|log| log.ended).map(Log::len).sum()
    }

    /// Returns whether an event that must not be lost is unacknowledged.
    pub(crate) fn has_credits(&self) -> bool {
        self.logs.values().any(Log::has_credits)
    }

    /// Returns the number of task event logs in the outbox.
    #[must_use]
    pub fn len(&self) -> usize {
        self.logs.len()
    }

    /// Returns whether the outbox has no logs.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.logs.is_empty()
    }

    fn next_with_unsent(&self) -> Option<TaskId> {
        // The last quarter of the window is reserved for tasks with nothing in flight. Otherwise, one task whose
        // handler is stuck would block the events of all others.
        let is_crowded = self.in_flight >= EVENTS_IN_FLIGHT_MAX / 4 * 3
            || self.in_flight_bytes >= EVENTS_IN_FLIGHT_BYTES_MAX / 4 * 3;
        let unsent = |(_, log): &(&TaskId, &Log)| {
            (!is_crowded || log.in_flight.is_empty()) && log.first_unsent().is_some()
        };
        let after = self.last_served.as_ref().and_then(|last_served| {
            self.logs.range((std::ops::Bound::Excluded(last_served), std::ops::Bound::Unbounded)).find(unsent)
        });
        after.or_else(|| self.logs.iter().find(unsent)).map(|(task, _)| task.clone())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::super::log::ENTRY_OVERHEAD_BYTES;
    use super::*;
    use crate::events::{Cursor, Received, SendBudget, SendWindow};
    use crate::outcome::TaskEnd;
    use crate::wire::CallId;
    use futures_util::FutureExt;
    use phalanx_base::{Boot, Generation, NodeId};
    use proptest::prelude::*;

    fn task(sequence: u64) -> TaskId {
        let caller = Boot { node: NodeId::new("c").unwrap(), generation: Generation::from_u64(1) };
        TaskId(CallId { caller, sequence })
    }

    fn class() -> ClassId {
        ClassId { name: "test".into(), version: 1 }
    }

    #[test]
    fn unacknowledged_task_does_not_block_other_tasks() {
        for (count, size) in [(2 * EVENTS_IN_FLIGHT_MAX, 0), (12, 1 << 20)] {
            let mut outbox = Outbox::new(16 << 20);
            let event = EventBody::Emitted(vec![0; size].into());
            (1..=2).for_each(|number| outbox.open(task(number), class(), None));
            (0..count).for_each(|_| assert!(outbox.push(&task(1), event.clone())));
            while outbox.poll_send().is_some() {}
            for sequence in 1..=3 {
                outbox.push(&task(2), event.clone());
                assert_eq!(outbox.poll_send().unwrap().0, task(2));
                outbox.ack(&task(2), sequence, None);
            }
        }
    }

    #[test]
    fn overflow_creates_one_gap_at_the_head() {
        let mut outbox = Outbox::new(4 * (ENTRY_OVERHEAD_BYTES + 10));
        outbox.open(task(1), class(), None);
        for _ in 0..9 {
            assert!(outbox.push(&task(1), EventBody::Emitted(Bytes::from(vec![0; 10]))));
        }
        let (_, first) = outbox.poll_send().unwrap();
        assert!(matches!(first, Entry { from: 1, body: EventBody::Gap { .. } }));
        let (_, second) = outbox.poll_send().unwrap();
        assert_eq!(second.from, first.through() + 1);
        assert!(outbox.bytes <= outbox.bytes_max);
    }

    #[test]
    fn log_is_removed_after_final_acknowledgement() {
        let mut outbox = Outbox::new(1 << 20);
        outbox.open(task(1), class(), None);
        outbox.push(&task(1), EventBody::Emitted(Bytes::new()));
        outbox.push(&task(1), EventBody::Ended(TaskEnd::Stopped));
        assert!(!outbox.push(&task(1), EventBody::Emitted(Bytes::new())));
        outbox.poll_send();
        outbox.ack(&task(1), 2, None);
        assert_eq!(outbox.len(), 1, "an unsent entry cannot be acknowledged");
        outbox.poll_send();
        outbox.ack(&task(1), 2, None);
        assert!(outbox.is_empty());
    }

    #[derive(Debug, Clone)]
    enum Action {
        Emit(usize, usize),
        EmitWithCredit(usize, usize),
        Send,
        Handle,
        Lose,
    }

    fn action() -> impl Strategy<Value = Action> {
        prop_oneof![
            4 => (0usize..2, 0usize..200).prop_map(|(task, bytes)| Action::Emit(task, bytes)),
            1 => (0usize..2, 0usize..200).prop_map(|(task, bytes)| Action::EmitWithCredit(task, bytes)),
            4 => Just(Action::Send),
            2 => Just(Action::Handle),
            1 => Just(Action::Lose),
        ]
    }

    proptest! {
        /// Each task's sequence numbers must be handled in order and exactly once, either as an event or as
        /// part of a notice of lost events. This must hold despite lost sessions, redelivery and overflow.
        /// No gap may cover an event with a credit, and the outbox must stay within its size limit.
        #[test]
        fn each_number_is_handled_once(actions in prop::collection::vec(action(), 1..300)) {
            let mut outbox = Outbox::new(1_500);
            let tasks = [task(1), task(2)];
            let mut cursors = [Cursor::default(); 2];
            let mut handled = [0u64; 2];
            let mut waiting: VecDeque<(usize, Entry)> = VecDeque::new();
            let window = SendWindow::new(SendBudget::new(usize::MAX));
            let mut with_credit = [Vec::new(), Vec::new()];
            for id in &tasks {
                outbox.open(id.clone(), class(), None);
            }
            for action in actions.into_iter().chain(std::iter::repeat_n(Action::Lose, 1)) {
                match action {
                    Action::Emit(at, bytes) => {
                        outbox.push(&tasks[at], EventBody::Emitted(Bytes::from(vec![0; bytes])));
                    }
                    Action::EmitWithCredit(at, bytes) => {
                        let credit = window.reserve(bytes).now_or_never();
                        let body = EventBody::Emitted(Bytes::from(vec![0; bytes]));
                        with_credit[at].extend(outbox.append(&tasks[at], body, None, credit));
                    }
                    Action::Send => {
                        if let Some((id, entry)) = outbox.poll_send() {
                            let at = usize::from(id == tasks[1]);
                            if let EventBody::Gap { through } = entry.body {
                                prop_assert!(!with_credit[at].iter().any(|number| (entry.from..=through).contains(number)));
                            }
                            match cursors[at].receive(entry.from, &entry.body) {
                                Received::Next => waiting.push_back((at, entry)),
                                Received::Repeat => {}
                                Received::Missing => prop_assert!(false, "sequence numbers were skipped without a gap: {entry:?}"),
                            }
                        }
                    }
                    Action::Handle => {
                        if let Some((at, entry)) = waiting.pop_front() {
                            prop_assert!(entry.from <= handled[at] + 1 && entry.through() > handled[at]);
                            handled[at] = entry.through();
                            cursors[at].handle(entry.through());
                            outbox.ack(&tasks[at], entry.through(), None);
                        }
                    }
                    Action::Lose => {
                        waiting.clear();
                        outbox.rewind();
                        for cursor in &mut cursors {
                            cursor.lose(None);
                        }
                    }
                }
                // Each event with a credit can split a gap in two.
                let gaps = 2 + with_credit[0].len() + with_credit[1].len();
                prop_assert!(outbox.bytes <= 1_500 + 2 * ENTRY_OVERHEAD_BYTES || outbox.bytes <= gaps * ENTRY_OVERHEAD_BYTES);
                prop_assert_eq!(outbox.in_flight, outbox.logs.values().map(|log| log.in_flight.len()).sum::<usize>());
                prop_assert!(outbox.in_flight <= EVENTS_IN_FLIGHT_MAX);
                prop_assert_eq!(outbox.bytes, outbox.logs.values().map(|log| log.bytes).sum::<usize>());
            }
        }
    }
}
