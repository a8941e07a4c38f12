//! Queuing of incoming events and their dispatch to handlers, at most one batch per task at a time.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Instant;

use bytes::Bytes;
use phalanx_base::{TraceParent, planted};

use super::{BootLogs, PendingAck};
use crate::control::limits::{DispatchedBatches, ENTRIES_MAX, EVENTS_BYTES_MAX};
use crate::control::{ControlEvent, Effects, Handle};
use crate::events::{EVENTS_IN_FLIGHT_MAX, Received};
use crate::session::Violation;
use crate::wire::{ClassId, EventBody, EventEntry, Kind, TaskId};

/// The maximum number of entries per batch: enough to amortize the cost of a batch without delaying its
/// acknowledgement.
const BATCH_MAX: usize = 64;

/// The number of ended tasks remembered in case their last acknowledgement is lost. Each such task occupies
/// an in-flight entry at the worker, and acknowledgements arrive in order, so the event window is the bound.
const ENDED_MAX: usize = EVENTS_IN_FLIGHT_MAX;

impl BootLogs {
    /// Queues an incoming entry for [`BootLogs::dispatch`]. Returns whether the entry was a duplicate.
    pub(crate) fn receive(&mut self, mut event: EventEntry) -> Result<bool, Violation> {
        let Some(log) = self.tasks.get_mut(&event.task) else { return Ok(true) };
        // A gap may have grown since its start was received. The handler must see each sequence number only
        // once.
        let first = event.sequence.max(log.cursor.received().saturating_add(1));
        match log.cursor.receive(event.sequence, &event.body) {
            Received::Repeat => return Ok(true),
            Received::Missing => return Err(Violation::OutOfOrder(Kind::Event)),
            Received::Next => {}
        }
        // The worker's in-flight window bounds both queued and dispatched entries.
        if self.waiting >= ENTRIES_MAX || self.waiting_bytes >= EVENTS_BYTES_MAX {
            return Err(Violation::Flood);
        }
        event.body.truncate_message();
        if planted!("gap-not-told") && matches!(event.body, EventBody::Gap { .. }) {
            return Ok(false);
        }
        self.waiting += 1;
        self.waiting_bytes += event.body.bytes();
        log.waiting.push_back((first, event.body));
        Ok(false)
    }

    /// Records the trace of a received entry, if it has one.
    pub(crate) fn record_trace(&mut self, task: &TaskId, number: u64, trace: Option<TraceParent>) {
        if let (Some(trace), Some(log)) = (trace, self.tasks.get_mut(task)) {
            log.traces.insert(number, trace);
        }
    }

    /// Dispatches the next batch to each idle handler.
    pub(crate) fn dispatch_all(
        &mut self,
        now: Instant,
        dispatched: &mut DispatchedBatches,
        fx: &mut Effects,
    ) {
        let mut tasks: Vec<TaskId> = self.tasks.keys().cloned().collect();
        if planted!("unsorted") {
            tasks.sort_by_cached_key(shuffled);
        }
        for task in tasks {
            self.dispatch(now, &task, dispatched, fx);
        }
    }

    /// Dispatches deferred batches while the handlers have capacity.
    pub(crate) fn dispatch_held_back(
        &mut self,
        now: Instant,
        dispatched: &mut DispatchedBatches,
        fx: &mut Effects,
    ) {
        while dispatched.has_capacity()
            && let Some(task) = self.held_back.pop_first()
        {
            self.dispatch(now, &task, dispatched, fx);
        }
    }

    /// Dispatches a task's next batch, unless its handler is busy or the handlers together are at capacity.
    pub(crate) fn dispatch(
        &mut self,
        now: Instant,
        task: &TaskId,
        dispatched: &mut DispatchedBatches,
        fx: &mut Effects,
    ) {
        let Some(log) = self.tasks.get_mut(task) else { return };
        if log.dispatched_through.is_some() || log.waiting.is_empty() {
            return;
        }
        if !dispatched.has_capacity() {
            self.held_back.insert(task.clone());
            return;
        }
        let count = log.waiting.len().min(BATCH_MAX);
        let entries: Vec<(u64, EventBody)> = log.waiting.drain(..count).collect();
        self.waiting = self.waiting.saturating_sub(count);
        let bytes: usize = entries.iter().map(|(_, body)| body.bytes()).sum();
        self.waiting_bytes = self.waiting_bytes.saturating_sub(bytes);
        log.dispatched_through = entries.last().map(|(sequence, body)| match body {
            EventBody::Gap { through } => *through,
            EventBody::Emitted(_) | EventBody::Ended(_) => *sequence,
        });
        if let (Some(through), false) = (log.dispatched_through, log.traces.is_empty()) {
            let later = log.traces.split_off(&through.saturating_add(1));
            let traces = std::mem::replace(&mut log.traces, later);
            fx.traces(self.worker.clone(), task.clone(), traces.into_iter().collect());
        }
        log.dispatched_at = Some(now);
        log.ended |= matches!(entries.last(), Some((_, EventBody::Ended(_))));
        dispatched.begin(self.generation, task, &entries);
        self.states_bytes -= log.state_bytes();
        let restore = log.restore.take();
        self.states_bytes += log.state_bytes();
        fx.event(ControlEvent::Handle(Handle {
            worker: self.worker.clone(),
            generation: self.generation,
            task: task.clone(),
            class: log.class.clone(),
            restore,
            entries,
        }));
    }

    /// Records that a handler has finished a batch. Returns the acknowledgement to send.
    pub(crate) fn handled(
        &mut self,
        task: &TaskId,
        through: u64,
        checkpoint: Option<Bytes>,
    ) -> Option<PendingAck> {
        // Ignore the result of a batch that an earlier incarnation of this proxy dispatched.
        let log = self.tasks.get_mut(task).filter(|log| log.dispatched_through == Some(through))?;
        log.dispatched_through = None;
        if through > log.cursor.handled() {
            self.states_bytes -= log.state_bytes();
            log.cursor.handle(through);
            let budget = self.states_bytes_max.saturating_sub(self.states_bytes);
            log.checkpoint = checkpoint.clone().filter(|state| state.len() <= budget);
            log.kept_by_worker = checkpoint.is_some();
            self.states_bytes += log.state_bytes();
        }
        let closes = log.ended && log.waiting.is_empty();
        let handled = PendingAck { task: task.clone(), through, checkpoint, closes };
        if closes {
            self.remove(task);
            self.ended.push_back(PendingAck { checkpoint: None, ..handled.clone() });
            if self.ended.len() > ENDED_MAX {
                self.ended.pop_front();
            }
        } else if !log.confirmed && self.expected == 0 {
            self.remove(task);
        }
        Some(handled)
    }

    /// Returns whether no handler is processing a batch.
    pub(crate) fn is_idle(&self) -> bool {
        self.tasks.values().all(|log| log.dispatched_through.is_none())
    }

    /// Returns the task whose handler has been running the longest, with its class and the dispatch time.
    pub(crate) fn oldest_dispatched(&self) -> Option<(&TaskId, &ClassId, Instant)> {
        let dispatched = self.tasks.iter().filter(|(_, log)| log.dispatched_through.is_some());
        dispatched
            .filter_map(|(task, log)| Some((task, &log.class, log.dispatched_at?)))
            .min_by_key(|(.., dispatched_at)| *dispatched_at)
    }
}

/// Injected bug: returns a sort key that differs between processes, like the iteration order of a hash map.
fn shuffled(task: &TaskId) -> u64 {
    let mut hasher = DefaultHasher::new();
    (std::process::id(), task).hash(&mut hasher);
    hasher.finish()
}
