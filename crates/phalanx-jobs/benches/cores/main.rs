//! Benchmarks the cost of a small request in the I/O-free state machines (the cores), without sockets or
//! threads. `cargo bench -p phalanx-jobs --bench cores` measures time. `cargo xtask instructions` counts
//! instructions, which do not depend on the machine's load.

#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "any instant will do, and a bench may panic"
)]

mod end_to_end;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use phalanx_base::{Boot, Fence, Generation, Labels, NodeId, Role, RosterVersion};
use phalanx_jobs::wire::{Call, CallId, ClassId, Message, Verb};
use phalanx_jobs::{
    Acting, Config, ControlEvent, LinkNumber, Outcome, Owners, ProxyCall, RequestCounts, ShardCore, Transmit,
    WorkerCore, WorkerEvent, WorkerIdentity, WorkerLink,
};

/// A benchmark: its name, and a setup function that returns the closure to run repeatedly.
type Subject = (&'static str, fn() -> Box<dyn FnMut()>);

const SUBJECTS: &[Subject] = &[
    ("call-to-bytes", to_bytes),
    ("call-from-bytes", from_bytes),
    ("request", request),
    ("request-counts", request_counts),
    ("whole-call", end_to_end::end_to_end),
];

const LINK: LinkNumber = LinkNumber(1);

fn main() {
    let args: Vec<String> = std::env::args().filter(|arg| arg != "--bench").skip(1).collect();
    match args.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
        ["--subjects"] => SUBJECTS.iter().for_each(|(name, _)| println!("{name}")),
        ["--repeat", name, times] => {
            let (_, make) = SUBJECTS.iter().find(|(subject, _)| subject == name).unwrap();
            let mut subject = make();
            (0..times.parse::<u64>().unwrap()).for_each(|_| subject());
        }
        _ => divan::main(),
    }
}

#[divan::bench(args = 0..SUBJECTS.len())]
fn cores(bencher: divan::Bencher<'_, '_>, subject: usize) {
    bencher.bench_local(SUBJECTS[subject].1());
}

fn boot(name: &str) -> Boot {
    Boot { node: NodeId::new(name).unwrap(), generation: Generation::from_u64(1 << 60) }
}

fn class() -> ClassId {
    ClassId { name: "load".into(), version: 1 }
}

fn verb() -> Verb {
    Verb::Request { class: class(), body: Bytes::from_static(&[7; 64]) }
}

fn call() -> Message {
    let id = CallId { caller: boot("control-1"), sequence: 1 << 20 };
    let generation = boot("worker-1").generation;
    Call { id, fence: Fence(3), generation, remaining_ms: 30_000, verb: verb() }.into()
}

fn to_bytes() -> Box<dyn FnMut()> {
    let call = call();
    Box::new(move || drop(divan::black_box(call.to_frame())))
}

fn from_bytes() -> Box<dyn FnMut()> {
    let frame = call().to_frame();
    Box::new(move || drop(divan::black_box(Message::from_frame(&frame))))
}

/// An [`Owners`] view in which a single control node owns every worker.
struct SingleOwner(NodeId);

impl Owners for SingleOwner {
    fn acting(&self, _: &NodeId) -> Option<Acting> {
        Some(Acting { node: self.0.clone(), addresses: Default::default(), standbys: Vec::new() })
    }

    fn is_me(&self, control: &NodeId) -> bool {
        *control == self.0
    }

    fn is_down(&self, _: &NodeId) -> bool {
        false
    }

    fn controls(&self) -> Vec<NodeId> {
        vec![self.0.clone()]
    }

    fn roster(&self) -> RosterVersion {
        RosterVersion(1)
    }

    fn may_give(&self) -> bool {
        false
    }

    fn is_leaving(&self) -> bool {
        false
    }
}

/// Benchmarks a request from the control node's core to the worker's core, and its outcome back.
fn request() -> Box<dyn FnMut()> {
    let (mut now, control, worker) = (Instant::now(), boot("control-1"), boot("worker-1"));
    let identity = WorkerIdentity {
        boot: worker.clone(),
        role: Role::Worker,
        labels: Labels::default(),
        classes: vec![class()],
    };
    let mut ends = (
        ShardCore::new(Config::default(), Arc::new(SingleOwner(control.node.clone())), 1),
        WorkerCore::new(identity, Config::default()),
    );
    ends.1.handle_session(now, LINK, control.clone());
    ends.0.handle_link(now, WorkerLink { link: LINK, boot: worker.clone(), role: Role::Worker });
    exchange_frames(now, &mut ends.0, &mut ends.1);
    while ends.0.poll_event().is_some() {}
    while ends.1.poll_event().is_some() {}
    let mut sequence = 0;
    Box::new(move || {
        (sequence, now) = (sequence + 1, now + Duration::from_micros(10));
        let id = CallId { caller: control.clone(), sequence };
        let deadline = now + Duration::from_secs(30);
        let call = ProxyCall { id, generation: worker.generation, deadline, verb: verb() };
        ends.0.handle_call(now, &worker.node, call);
        exchange_frames(now, &mut ends.0, &mut ends.1);
        let Some(WorkerEvent::RunRequest { call, body, .. }) = ends.1.poll_event() else {
            panic!("the worker should run the request");
        };
        ends.1.handle_answer(&call, Outcome::Done(body));
        exchange_frames(now, &mut ends.0, &mut ends.1);
        let reply = ends.0.poll_event();
        assert!(matches!(reply, Some(ControlEvent::Reply(_, Outcome::Done(_)))), "{reply:?}");
    })
}

/// Benchmarks the metrics that each end records for a request.
fn request_counts() -> Box<dyn FnMut()> {
    let (mut counts, verb, begin) = (RequestCounts::default(), verb(), Instant::now());
    let (end, outcome) = (begin + Duration::from_micros(150), Outcome::Done(Bytes::new()));
    Box::new(move || counts.count(begin, end, divan::black_box(&verb), divan::black_box(&outcome)))
}

/// Delivers frames in both directions until neither core has any to send.
fn exchange_frames(now: Instant, control: &mut ShardCore, worker: &mut WorkerCore) {
    loop {
        if let Some(Transmit { lane, frame, .. }) = control.poll_transmit() {
            worker.handle_frame(now, LINK, lane, &frame).unwrap();
        } else if let Some(Transmit { lane, frame, .. }) = worker.poll_transmit() {
            control.handle_frame(now, LINK, lane, &frame);
        } else {
            return;
        }
    }
}
