//! How a worker appends task events to their logs and sends them to the current owner.

use bytes::Bytes;
use phalanx_base::TraceParent;

use super::WorkerCore;
use crate::session::Session;
use crate::wire::{Ending, EventBody, EventEntry, TRACES_SINCE, TaskId};

/// The first wire version that supports the [`Ending`] message with a task's exit status.
const EXIT_STATUS_SINCE: u16 = 3;

impl WorkerCore {
    /// Appends an event that a task emitted. Events that do not fit in the outbox become a gap.
    pub fn handle_emit(&mut self, task: &TaskId, body: Bytes) {
        self.push_event(task, EventBody::Emitted(body));
        self.send_events();
    }

    /// Appends an event that a task emitted in a different span than the one that it was started in.
    pub fn handle_traced_emit(&mut self, task: &TaskId, body: Bytes, trace: TraceParent) {
        self.outbox.push_traced(task, EventBody::Emitted(body), trace);
        self.send_events();
    }

    /// Appends an entry to a task's event log, under the task's trace if it has one.
    pub(super) fn push_event(&mut self, task: &TaskId, body: EventBody) {
        match self.traces.get(&task.0) {
            None => self.outbox.push(task, body),
            Some(trace) => self.outbox.push_traced(task, body, trace),
        };
    }

    /// Sends pending events to the current owner, as far as the in-flight window allows.
    pub(super) fn send_events(&mut self) {
        let Some(present) = self.arbiter.present().filter(|_| self.may_send_events) else { return };
        let (link, fence) = (present.link, present.fence);
        let wire = self.sessions.get(&link).map_or(1, Session::wire);
        while let Some((task, entry)) = self.outbox.poll_send() {
            // Send the exit status first, so that the owner has it when the task's end arrives.
            if wire >= EXIT_STATUS_SINCE
                && entry.body.end().is_some()
                && let Some(ending) = self.tasks.ending(&task)
            {
                self.send(link, Ending { fence, task: task.clone(), ending });
            }
            let trace = self.outbox.trace_of(&task, entry.from).filter(|_| wire >= TRACES_SINCE);
            let event = EventEntry { fence, task, sequence: entry.from, body: entry.body };
            match trace {
                None => self.send(link, event),
                Some(trace) => self.transmit(link, event.to_traced_frame(&trace)),
            }
        }
    }
}
