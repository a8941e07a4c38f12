//! Tests trace propagation between the cores: calls and events carry their trace, and still work with a peer
//! that does not support traces.

#![allow(clippy::disallowed_methods, reason = "a manual clock has to begin somewhere")]

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use phalanx_base::{Boot, Generation, Role, TraceParent};
use phalanx_jobs::wire::{CallId, OnDisconnect, TaskId, Verb};
use phalanx_jobs::{
    Config, ControlEvent, Handle, LinkNumber, Outcome, ProxyCall, ShardCore, TaskEnd, WorkerCore,
    WorkerEvent, WorkerIdentity, WorkerLink,
};

use super::common::{View, class, node};

const LINK: LinkNumber = LinkNumber(1);

/// Control node `a` and the worker that it hosts.
struct Pair {
    now: Instant,
    control: ShardCore,
    worker: WorkerCore,
    calls: u64,
}

fn boot(name: &str) -> Boot {
    Boot { node: node(name), generation: Generation::from_u64(1) }
}

fn trace(span: u8) -> TraceParent {
    TraceParent::new([7; 16], [span; 8], true).unwrap()
}

impl Pair {
    fn with_wire_version(wire: u16) -> Self {
        let view = View {
            me: "a",
            acting: Some("a"),
            down: Default::default(),
            all: vec!["a"],
            roster: 1,
            may_give: true,
            leaving: false,
        };
        let identity = WorkerIdentity {
            boot: boot("w"),
            role: Role::Worker,
            labels: Default::default(),
            classes: vec![class()],
        };
        let control = ShardCore::new(Config::default(), Arc::new(view), 1);
        let mut pair = Self {
            now: Instant::now(),
            control,
            worker: WorkerCore::new(identity, Config::default()),
            calls: 0,
        };
        pair.worker.handle_session(pair.now, LINK, boot("a"));
        pair.worker.handle_wire(LINK, wire);
        pair.control.handle_link(pair.now, WorkerLink { link: LINK, boot: boot("w"), role: Role::Worker });
        pair.control.handle_wire(LINK, wire);
        pair.exchange_frames();
        pair.worker_events();
        pair
    }

    /// Delivers frames in both directions until neither core has any to send.
    fn exchange_frames(&mut self) {
        loop {
            if let Some(sent) = self.control.poll_transmit() {
                self.worker.handle_frame(self.now, LINK, sent.lane, &sent.frame).unwrap();
            } else if let Some(sent) = self.worker.poll_transmit() {
                self.control.handle_frame(self.now, LINK, sent.lane, &sent.frame);
            } else {
                return;
            }
        }
    }

    fn worker_events(&mut self) -> Vec<WorkerEvent> {
        std::iter::from_fn(|| self.worker.poll_event()).collect()
    }

    fn call(&mut self, verb: Verb, trace: Option<TraceParent>) -> CallId {
        self.calls += 1;
        let id = CallId { caller: boot("a"), sequence: self.calls };
        let (generation, deadline) = (boot("w").generation, self.now + Duration::from_secs(5));
        let call = ProxyCall { id: id.clone(), generation, deadline, verb };
        match trace {
            None => self.control.handle_call(self.now, &node("w"), call),
            Some(trace) => self.control.handle_traced_call(self.now, &node("w"), call, trace),
        }
        self.exchange_frames();
        id
    }

    fn start(&mut self, trace: Option<TraceParent>) -> TaskId {
        let (on_disconnect, instance) = (OnDisconnect::Keep, None);
        TaskId(self.call(Verb::Start { class: class(), body: Bytes::new(), on_disconnect, instance }, trace))
    }

    /// Handles the pending batches, and returns the sequence number and trace of each traced event.
    fn handled_traces(&mut self) -> Vec<(u64, TraceParent)> {
        self.exchange_frames();
        let mut traces = Vec::new();
        while let Some(event) = self.control.poll_event() {
            if let ControlEvent::Handle(batch) = event {
                traces.extend(self.control.take_traces(&batch));
                let Handle { worker, generation, task, entries, .. } = batch;
                let through = entries.last().unwrap().0;
                self.control.handle_handled(self.now, &worker, generation, &task, through, None);
            }
        }
        traces
    }
}

#[test]
fn request_keeps_its_trace_until_it_is_answered() {
    let mut pair = Pair::with_wire_version(5);
    let verb = || Verb::Request { class: class(), body: Bytes::new() };
    let (traced, plain) = (pair.call(verb(), Some(trace(1))), pair.call(verb(), None));
    assert_eq!((pair.worker.trace_of(&traced), pair.worker.trace_of(&plain)), (Some(trace(1)), None));
    for id in [&traced, &plain] {
        pair.worker.handle_answer(id, Outcome::Done(Bytes::new()));
        assert_eq!(pair.worker.trace_of(id), None);
    }
}

#[test]
fn events_carry_their_own_trace_or_that_of_their_task() {
    let mut pair = Pair::with_wire_version(5);
    let (traced, plain) = (pair.start(Some(trace(1))), pair.start(None));
    // Give the task its own span. Its events that have no span of their own inherit that one.
    pair.worker.set_trace(&traced.0, trace(2));
    pair.worker.handle_emit(&traced, Bytes::new());
    pair.worker.handle_traced_emit(&traced, Bytes::new(), trace(3));
    pair.worker.handle_emit(&plain, Bytes::new());
    pair.worker.handle_task_end(pair.now, &traced, TaskEnd::Stopped);
    let mut traces = pair.handled_traces();
    traces.extend(pair.handled_traces());
    assert_eq!(traces, [(1, trace(2)), (2, trace(3)), (3, trace(2))]);
    assert_eq!(pair.worker.trace_of(&traced.0), None);
}

#[test]
fn peer_without_trace_support_gets_untraced_calls_and_events() {
    let mut pair = Pair::with_wire_version(4);
    let task = pair.start(Some(trace(1)));
    let events = pair.worker_events();
    assert!(events.iter().any(|event| matches!(event, WorkerEvent::RunTask { .. })), "{events:?}");
    assert_eq!(pair.worker.trace_of(&task.0), None);
    pair.worker.handle_traced_emit(&task, Bytes::new(), trace(3));
    assert_eq!(pair.handled_traces(), []);
}

#[test]
fn traced_frame_with_an_invalid_trace_closes_the_link() {
    let mut pair = Pair::with_wire_version(5);
    pair.start(Some(trace(1)));
    let frame = phalanx_jobs::wire::Frame { kind: 42, body: vec![0; 60].into() };
    pair.control.handle_frame(pair.now, LINK, phalanx_base::Lane::Event, &frame);
    let mut events = std::iter::from_fn(|| pair.control.poll_event());
    assert!(events.any(|event| matches!(event, ControlEvent::CloseLink(LINK, _))));
    let frame = phalanx_jobs::wire::Frame { kind: 33, body: vec![0; 60].into() };
    assert!(pair.worker.handle_frame(pair.now, LINK, phalanx_base::Lane::Request, &frame).is_err());
}
