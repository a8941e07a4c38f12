//! Trace propagation for a shard's calls and events.

use std::time::Instant;

use bytes::Bytes;
use phalanx_base::{Lane, NodeId, TraceParent};

use super::ShardCore;
use crate::control::{Handle, ProxyCall};
use crate::session::LinkNumber;
use crate::wire::{Frame, Kind, TracedFrame};

impl ShardCore {
    /// Forwards a call like [`handle_call`](Self::handle_call), within a trace. The trace is omitted for a
    /// worker that does not support tracing.
    pub fn handle_traced_call(&mut self, now: Instant, worker: &NodeId, call: ProxyCall, trace: TraceParent) {
        self.effects.trace = Some(trace);
        self.handle_call(now, worker, call);
        self.effects.trace = None;
    }

    /// Unwraps a traced frame and passes it to [`handle_frame`](Self::handle_frame) with its trace.
    pub(super) fn handle_traced_frame(&mut self, now: Instant, link: LinkNumber, lane: Lane, frame: &Frame) {
        let (trace, frame) = match TracedFrame::open(frame) {
            Ok(TracedFrame { trace, frame }) => (Some(trace), frame),
            // Substitute an empty event, so that the frame is rejected as malformed.
            Err(_) => (None, Frame { kind: Kind::Event as u8, body: Bytes::new() }),
        };
        self.effects.trace = trace;
        self.handle_frame(now, link, lane, &frame);
        self.effects.trace = None;
    }

    /// Takes the traces of a batch's events, by sequence number. Call this once per batch returned by
    /// [`poll_event`](Self::poll_event).
    pub fn take_traces(&mut self, batch: &Handle) -> Vec<(u64, TraceParent)> {
        let traces = &mut self.effects.traces;
        let at = traces.iter().position(|(worker, task, _)| *worker == batch.worker && *task == batch.task);
        at.and_then(|at| traces.remove(at)).map(|(.., traces)| traces).unwrap_or_default()
    }
}
