//! Tracks which of a worker's calls and tasks belong to a trace. Most do not, and they cost nothing here.

use std::time::Instant;

use phalanx_base::{Lane, TraceParent};

use super::WorkerCore;
use crate::call_map::CallMap;
use crate::session::{LinkNumber, Violation};
use crate::wire::{CallId, Frame, TracedFrame};

/// The trace contexts of running calls and tasks. A task is keyed by the ID of the call that started it.
#[derive(Debug, Default)]
pub(super) struct Traces {
    /// The trace context of the frame that is being handled.
    arriving: Option<TraceParent>,
    running: CallMap<TraceParent>,
}

impl Traces {
    /// Assigns the current frame's trace context, if it has one, to the call that the frame started.
    pub(super) fn record(&mut self, call: &CallId) {
        if let Some(trace) = self.arriving {
            self.running.insert(call.clone(), trace);
        }
    }

    pub(super) fn get(&self, call: &CallId) -> Option<TraceParent> {
        if self.running.is_empty() { None } else { self.running.get(call).copied() }
    }

    /// Removes the trace context of a finished call or task.
    pub(super) fn forget(&mut self, call: &CallId) {
        if !self.running.is_empty() {
            self.running.remove(call);
        }
    }
}

impl WorkerCore {
    /// Handles a traced frame like [`handle_frame`](Self::handle_frame), and assigns its trace to the call
    /// that it starts.
    pub(super) fn handle_traced_frame(
        &mut self,
        now: Instant,
        link: LinkNumber,
        lane: Lane,
        frame: &Frame,
    ) -> Result<(), Violation> {
        let TracedFrame { trace, frame } = TracedFrame::open(frame)?;
        self.traces.arriving = Some(trace);
        let handled = self.handle_frame(now, link, lane, &frame);
        self.traces.arriving = None;
        handled
    }

    /// Returns the trace context of a running request, command or task. For a task, pass the ID of the call
    /// that started it.
    #[must_use]
    pub fn trace_of(&self, call: &CallId) -> Option<TraceParent> {
        self.traces.get(call)
    }

    /// Makes `trace`, the span of a call or task on this worker, the parent of all further spans of that call
    /// or task. Does nothing if the call or task is not traced.
    pub fn set_trace(&mut self, call: &CallId, trace: TraceParent) {
        if let Some(known) = self.traces.running.get_mut(call) {
            *known = trace;
        }
    }
}
