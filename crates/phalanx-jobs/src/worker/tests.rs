//! Tests of how the worker's core handles control nodes' messages and kept tasks.

#![allow(clippy::disallowed_methods, reason = "any instant will do")]

use super::*;
use crate::session::Violation;
use crate::transmit::Transmit;
use crate::wire::{
    Attach, Beat, Call, Cancel, DecodeError, Frame, Kind, Nack, Redirect, StandDown, Standby, Verb,
};
use phalanx_base::{AddressList, Fence, Lane, RosterVersion};

fn boot(name: &str) -> Boot {
    Boot { node: NodeId::new(name).unwrap(), generation: Generation::from_u64(1) }
}

fn class() -> ClassId {
    ClassId { name: "test".into(), version: 1 }
}

fn worker(config: Config) -> WorkerCore {
    let labels = Labels::default();
    WorkerCore::new(
        WorkerIdentity { boot: boot("w"), role: Role::Worker, labels, classes: vec![class()] },
        config,
    )
}

fn attach() -> Frame {
    let roster = RosterVersion(1);
    let last_fence = Fence(0);
    Message::from(Attach { roster, last_fence, sees_down: None, handover_token: None, standbys: Vec::new() })
        .to_frame()
}

pub(super) fn heartbeat(fence: u64) -> Frame {
    Message::from(Beat { fence: Fence(fence), roster: RosterVersion(1), standbys: None }).to_frame()
}

pub(super) fn call(sequence: u64, fence: u64, verb: Verb) -> Frame {
    let id = CallId { caller: boot("a"), sequence };
    let call =
        Call { id, fence: Fence(fence), generation: Generation::from_u64(1), remaining_ms: 1_000, verb };
    Message::from(call).to_frame()
}

pub(super) fn start() -> Verb {
    let on_disconnect = crate::wire::OnDisconnect::Keep;
    Verb::Start { class: class(), body: Bytes::new(), on_disconnect, instance: None }
}

pub(super) fn sent(worker: &mut WorkerCore) -> Vec<Message> {
    std::iter::from_fn(|| worker.poll_transmit())
        .map(|Transmit { frame, .. }| Message::from_frame(&frame).unwrap())
        .collect()
}

pub(super) fn attached(now: Instant, config: Config) -> WorkerCore {
    let mut worker = worker(config);
    worker.handle_session(now, LinkNumber(1), boot("a"));
    worker.handle_frame(now, LinkNumber(1), Lane::Control, &attach()).unwrap();
    assert!(matches!(sent(&mut worker)[..], [Message::Attached(_)]));
    worker
}

fn kept_task_start(on_disconnect: crate::wire::OnDisconnect) -> crate::tasks::TaskStart {
    crate::tasks::TaskStart { class: class(), instance: None, on_disconnect, waits: false }
}

#[test]
fn protocol_violations_have_no_effect() {
    let now = Instant::now();
    let mut worker = worker(Config::default());
    worker.handle_session(now, LinkNumber(1), boot("a"));
    let mut refuse = |lane, frame: &Frame| worker.handle_frame(now, LinkNumber(1), lane, frame).unwrap_err();
    let stand_down = Message::from(StandDown { fence: Fence(1) }).to_frame();
    assert_eq!(refuse(Lane::Control, &stand_down), Violation::NotPermitted(Kind::StandDown));
    assert_eq!(refuse(Lane::Request, &attach()), Violation::WrongLane(Kind::Attach, Lane::Request));
    assert_eq!(refuse(Lane::Control, &heartbeat(1)), Violation::OutOfOrder(Kind::Beat));
    let malformed = Frame { kind: Kind::Attach as u8, body: Bytes::from_static(&[0xff]) };
    assert_eq!(refuse(Lane::Control, &malformed), Violation::Decode(DecodeError::Body(Kind::Attach)));
    assert_eq!((worker.poll_transmit(), worker.poll_event(), worker.owner()), (None, None, None));
    assert_eq!(worker.handle_frame(now, LinkNumber(7), Lane::Control, &attach()), Ok(()), "no such session");
    assert_eq!(worker.owner(), None);
}

#[test]
fn second_claim_is_refused_and_its_calls_are_fenced() {
    let now = Instant::now();
    let mut worker = attached(now, Config::default());
    worker.handle_session(now, LinkNumber(2), boot("b"));
    worker.handle_frame(now, LinkNumber(2), Lane::Control, &attach()).unwrap();
    assert_eq!(sent(&mut worker), [Nack { present: boot("a").node, fence: Fence(1) }.into()]);
    worker.handle_frame(now, LinkNumber(2), Lane::Request, &call(1, 1, start())).unwrap();
    assert!(matches!(
        &sent(&mut worker)[..],
        [Message::Outcome(reply)] if reply.outcome == Outcome::NotExecuted(Reason::Fenced)
    ));
    assert_eq!(worker.running_tasks(), 0);
}

#[test]
fn owner_on_a_replaced_link_yields_to_the_next_claim() {
    let now = Instant::now();
    let mut worker = attached(now, Config::default());
    worker.handle_link_replaced(LinkNumber(1));
    for (link, name) in [(LinkNumber(3), "b"), (LinkNumber(4), "c")] {
        worker.handle_session(now, link, boot(name));
        worker.handle_frame(now, link, Lane::Control, &attach()).unwrap();
    }
    let sent = sent(&mut worker);
    assert!(matches!(sent[..], [Message::StandDown(_), Message::Attached(_), Message::Nack(_)]), "{sent:?}");
}

#[test]
fn redirecting_links_are_closed_once_owner_is_found() {
    let now = Instant::now();
    let mut worker = worker(Config::default());
    let owner = Standby { node: boot("b").node, addresses: AddressList::default() };
    let redirect = Message::from(Redirect { owner, roster: RosterVersion(1) }).to_frame();
    for link in 1..=3 {
        worker.handle_session(now, LinkNumber(link), boot("a"));
    }
    worker.handle_frame(now, LinkNumber(1), Lane::Control, &redirect).unwrap();
    let closed = |worker: &mut WorkerCore| -> Vec<LinkNumber> {
        let events = std::iter::from_fn(|| worker.poll_event());
        events
            .filter_map(|event| match event {
                WorkerEvent::CloseLink(link, _) => Some(link),
                _ => None,
            })
            .collect()
    };
    assert!(closed(&mut worker).is_empty(), "the link is needed to report an unreachable owner");
    worker.handle_frame(now, LinkNumber(2), Lane::Control, &attach()).unwrap();
    assert_eq!(closed(&mut worker), [LinkNumber(1)], "link 3 has sent no redirect and stays open");
    // The owner redirects the worker to the next owner. Its link stays open, because it may still carry
    // replies.
    worker.handle_frame(now, LinkNumber(2), Lane::Control, &redirect).unwrap();
    worker.handle_link_lost(now, LinkNumber(2));
    worker.handle_frame(now, LinkNumber(3), Lane::Control, &attach()).unwrap();
    assert!(closed(&mut worker).is_empty());
}

#[test]
fn events_wait_for_first_heartbeat_under_current_fence() {
    let now = Instant::now();
    let mut worker = attached(now, Config::default());
    worker.handle_frame(now, LinkNumber(1), Lane::Request, &call(1, 1, start())).unwrap();
    worker.handle_emit(&TaskId(CallId { caller: boot("a"), sequence: 1 }), Bytes::from_static(b"1"));
    assert!(matches!(sent(&mut worker)[..], [Message::Outcome(_)]));
    worker.handle_frame(now, LinkNumber(1), Lane::Control, &heartbeat(1)).unwrap();
    assert!(matches!(sent(&mut worker)[..], [Message::Event(_)]));
    // A new session waits for a heartbeat again.
    worker.handle_link_lost(now, LinkNumber(1));
    worker.handle_session(now, LinkNumber(2), boot("a"));
    worker.handle_frame(now, LinkNumber(2), Lane::Control, &attach()).unwrap();
    assert!(matches!(sent(&mut worker)[..], [Message::Attached(_), Message::TaskSnapshot(_)]));
    worker.handle_frame(now, LinkNumber(2), Lane::Control, &heartbeat(1)).unwrap();
    assert!(sent(&mut worker).is_empty(), "a heartbeat with a stale fence must not release events");
    worker.handle_frame(now, LinkNumber(2), Lane::Control, &heartbeat(2)).unwrap();
    assert!(matches!(sent(&mut worker)[..], [Message::Event(_)]));
}

#[test]
fn output_calls_do_not_count_toward_request_limit() {
    let now = Instant::now();
    let config = Config { running_requests_max: 1, tasks_max: 1, ..Config::default() };
    let mut worker = attached(now, config);
    let task = TaskId(CallId { caller: boot("a"), sequence: 1 });
    let request = || Verb::Request { class: class(), body: Bytes::new() };
    let output = || Verb::Output { task: task.clone() };
    let verbs = [start(), output(), output(), output(), request(), request()];
    for (sequence, verb) in (1..).zip(verbs) {
        worker.handle_frame(now, LinkNumber(1), Lane::Request, &call(sequence, 1, verb)).unwrap();
    }
    let refused: Vec<u64> = sent(&mut worker)
        .into_iter()
        .filter_map(|message| match message {
            Message::Outcome(reply) if matches!(reply.outcome, Outcome::NotExecuted(_)) => {
                Some(reply.id.sequence)
            }
            _ => None,
        })
        .collect();
    assert_eq!(refused, [6]);
    worker.handle_timeout(now + Duration::from_secs(1));
    assert_eq!((worker.running_requests, worker.running.len()), (0, 0));
}

#[test]
fn excessive_call_timeout_is_capped() {
    let now = Instant::now();
    let mut worker = attached(now, Config::default());
    let id = CallId { caller: boot("a"), sequence: 1 };
    let verb = Verb::Request { class: class(), body: Bytes::new() };
    let generation = Generation::from_u64(1);
    let call = Call { id: id.clone(), fence: Fence(1), generation, remaining_ms: u64::MAX, verb };
    worker.handle_frame(now, LinkNumber(1), Lane::Request, &Message::from(call).to_frame()).unwrap();
    assert_eq!(worker.running.get(&id).unwrap().deadline, now + CALL_TIME_MAX);
    let cancel = Message::from(Cancel { id }).to_frame();
    worker.handle_frame(now, LinkNumber(1), Lane::Request, &cancel).unwrap();
    assert!(worker.running.is_empty());
}

#[test]
fn refused_claim_wins_when_owner_releases_worker() {
    let now = Instant::now();
    let mut worker = attached(now, Config::default());
    worker.handle_session(now, LinkNumber(2), boot("b"));
    worker.handle_frame(now, LinkNumber(2), Lane::Control, &attach()).unwrap();
    assert!(matches!(sent(&mut worker)[..], [Message::Nack(_)]));
    let owner = Standby { node: boot("b").node, addresses: phalanx_base::AddressList::default() };
    let release = Message::from(crate::wire::Release { fence: Fence(1), owner }).to_frame();
    worker.handle_frame(now, LinkNumber(1), Lane::Control, &release).unwrap();
    assert!(matches!(&sent(&mut worker)[..], [Message::Attached(attached)] if attached.fence == Fence(2)));
    assert_eq!(worker.owner(), Some(&boot("b").node));
}

#[test]
fn expired_call_never_starts() {
    let now = Instant::now();
    let mut worker = attached(now, Config::default());
    let id = CallId { caller: boot("a"), sequence: 1 };
    let generation = Generation::from_u64(1);
    let call = Call { id: id.clone(), fence: Fence(1), generation, remaining_ms: 0, verb: start() };
    worker.handle_frame(now, LinkNumber(1), Lane::Request, &Message::from(call).to_frame()).unwrap();
    let outcome = Outcome::NotExecuted(Reason::DeadlineExceeded);
    assert_eq!(sent(&mut worker), [Message::Outcome(crate::wire::OutcomeOf { id, outcome })]);
    assert_eq!(worker.running_tasks(), 0);
}

#[test]
fn usage_is_reported_on_change_and_to_each_new_owner() {
    let now = Instant::now();
    let mut worker = attached(now, Config::default());
    let gauges = |worker: &mut WorkerCore| {
        let sent = sent(worker).into_iter();
        let gauges = sent.filter_map(|message| match message {
            Message::Gauge(gauge) => gauge.usage.cpu_percent,
            _ => None,
        });
        gauges.collect::<Vec<u8>>()
    };
    let usage = |cpu| Usage { cpu_percent: Some(cpu), ..Usage::default() };
    let mut at = now;
    for (cpu, expected) in [(40, vec![40]), (44, vec![]), (45, vec![45]), (45, vec![])] {
        worker.handle_usage(usage(cpu));
        at += 2 * Config::default().beat_interval;
        worker.handle_frame(at, LinkNumber(1), Lane::Control, &heartbeat(1)).unwrap();
        worker.handle_timeout(at);
        assert_eq!(gauges(&mut worker), expected, "{cpu}");
    }
    worker.handle_link_lost(at, LinkNumber(1));
    worker.handle_session(at, LinkNumber(2), boot("a"));
    worker.handle_frame(at, LinkNumber(2), Lane::Control, &attach()).unwrap();
    assert_eq!(gauges(&mut worker), [45], "a new owner gets the usage immediately");
}

fn id(sequence: u64) -> TaskId {
    TaskId(CallId { caller: boot("a"), sequence })
}

fn began(worker: &mut WorkerCore) -> bool {
    std::iter::from_fn(|| worker.poll_event()).any(|event| matches!(event, WorkerEvent::RunTask { .. }))
}

#[test]
fn kept_task_continues_and_duplicate_start_is_ignored() {
    let now = Instant::now();
    let mut worker = worker(Config { tasks_max: 1, ..Config::default() });
    for sequence in [5, 6] {
        assert!(worker.handle_kept(now, id(sequence), kept_task_start(crate::wire::OnDisconnect::Keep)));
        assert!(
            !worker.handle_kept(now, id(sequence), kept_task_start(crate::wire::OnDisconnect::Keep)),
            "a task cannot be adopted twice"
        );
    }
    worker.handle_session(now, LinkNumber(1), boot("a"));
    worker.handle_frame(now, LinkNumber(1), Lane::Control, &attach()).unwrap();
    let initial_state = sent(&mut worker);
    assert!(matches!(
        initial_state[..],
        [Message::Attached(_), Message::TaskSnapshot(_), Message::TaskSnapshot(_)]
    ));
    let outcome = |worker: &mut WorkerCore, frame: &Frame| {
        worker.handle_frame(now, LinkNumber(1), Lane::Request, frame).unwrap();
        match &sent(worker)[..] {
            [Message::Outcome(reply)] => Some(reply.outcome.clone()),
            [] => None,
            other => panic!("{other:?}"),
        }
    };
    // The retry is still addressed to the worker's previous boot.
    let Message::Call(mut repeat) = Message::from_frame(&call(5, 1, start())).unwrap() else { panic!() };
    repeat.generation = Generation::from_u64(0);
    let repeat = Message::from(repeat).to_frame();
    assert_eq!(outcome(&mut worker, &repeat), Some(Outcome::Done(crate::codec::unit())));
    assert!(!began(&mut worker));
    let full = Some(Outcome::NotExecuted(Reason::Busy(crate::outcome::Cap::Tasks)));
    assert_eq!(outcome(&mut worker, &call(7, 1, start())), full, "kept tasks count toward the task limit");
    assert_eq!(outcome(&mut worker, &call(8, 1, Verb::Output { task: id(5) })), None);
    let stream = crate::wire::CommandStream(CallId { caller: boot("a"), sequence: 9 });
    let command = Verb::Command { task: id(5), stream, sequence: 0, body: Bytes::new() };
    assert_eq!(outcome(&mut worker, &call(10, 1, command)), None);
    assert!(matches!(worker.poll_event(), Some(WorkerEvent::Command { task, .. }) if task == id(5)));
    let done = TaskEnd::Done(Bytes::from_static(b"ended"));
    worker.handle_task_end(now, &id(5), done.clone());
    let messages: Vec<_> = sent(&mut worker);
    let end = Outcome::Done(crate::codec::encode_end(&done));
    assert!(
        messages.iter().any(|reply| matches!(reply, Message::Outcome(reply) if reply.outcome == end)),
        "{messages:?}"
    );
    let lost = Some(Outcome::NotExecuted(Reason::NoSuchTask));
    assert_eq!(
        outcome(&mut worker, &call(11, 1, Verb::Output { task: id(4) })),
        lost,
        "this task was not kept"
    );
}

#[test]
fn stopping_worker_leaves_outliving_tasks_running() {
    let now = Instant::now();
    let mut worker = attached(now, Config::default());
    for sequence in 1..=3 {
        worker.handle_frame(now, LinkNumber(1), Lane::Request, &call(sequence, 1, start())).unwrap();
    }
    worker.handle_outlives(&id(2), true);
    worker.handle_outlives(&id(3), true);
    // An explicit stop applies even to a task that outlives the worker.
    let stop = Verb::Stop { task: id(3), grace_ms: 1_000 };
    worker.handle_frame(now, LinkNumber(1), Lane::Request, &call(9, 1, stop)).unwrap();
    let _ = std::iter::from_fn(|| worker.poll_event()).count();
    worker.handle_stop(now, now + Duration::from_secs(9));
    let stopped: Vec<_> = std::iter::from_fn(|| worker.poll_event())
        .filter_map(|event| match event {
            WorkerEvent::StopTask(task, _) => Some(task),
            _ => None,
        })
        .collect();
    assert_eq!(stopped, [id(1)], "the third already has an earlier deadline");
    worker.handle_task_end(now, &id(1), TaskEnd::Stopped);
    assert_eq!(worker.status(), NodeStatus::Stopping);
    worker.handle_task_end(now, &id(3), TaskEnd::Stopped);
    assert_eq!(
        (worker.status(), worker.running_tasks(), worker.outliving_tasks()),
        (NodeStatus::Stopped, 1, 1)
    );
}

#[test]
fn a_graceful_stop_gives_each_task_its_own_grace() {
    let now = Instant::now();
    let seconds = Duration::from_secs;
    let mut worker = attached(now, Config::default());
    for sequence in 1..=3 {
        worker.handle_frame(now, LinkNumber(1), Lane::Request, &call(sequence, 1, start())).unwrap();
    }
    worker.handle_stop_grace(&id(1), seconds(60));
    worker.handle_stop_grace(&id(2), seconds(1));
    assert_eq!(worker.handle_graceful_stop(now, seconds(10)), seconds(60));
    let deadlines = std::iter::from_fn(|| worker.poll_event()).filter_map(|event| match event {
        WorkerEvent::StopTask(_, at) => Some(at - now),
        _ => None,
    });
    assert_eq!(deadlines.collect::<Vec<_>>(), [60, 1, 10].map(seconds));
}

#[test]
fn kept_task_disconnect_timer_starts_with_worker() {
    let now = Instant::now();
    let mut worker = worker(Config::default());
    let on_disconnect = crate::wire::OnDisconnect::StopAfter { milliseconds: 700 };
    assert!(worker.handle_kept(now, id(1), kept_task_start(on_disconnect)));
    let at = now + Duration::from_millis(700);
    assert_eq!(worker.poll_timeout(), Some(at));
    worker.handle_timeout(at);
    assert_eq!(worker.poll_event(), Some(WorkerEvent::StopTask(id(1), at + DISCONNECT_GRACE)));
}

proptest::proptest! {
    /// A task that survived a worker restart is never started again, however often its start request is
    /// retried and whichever worker generation the retry addresses. Every other task ID starts at most once.
    /// The IDs of the surviving tasks have arbitrary caller generations.
    #[test]
    fn kept_task_never_starts_again(
        kept in proptest::collection::btree_set((1_u64..4, 0_u64..12), 0..10),
        starts in proptest::collection::vec((1_u64..4, 0_u64..12, 0_u64..3), 1..60),
    ) {
        let now = Instant::now();
        let call_id = |generation, sequence| {
            let generation = Generation::from_u64(generation);
            CallId { caller: Boot { node: boot("a").node, generation }, sequence }
        };
        let mut worker = worker(Config::default());
        for (generation, sequence) in &kept {
            let task = TaskId(call_id(*generation, *sequence));
            assert!(worker.handle_kept(now, task, kept_task_start(crate::wire::OnDisconnect::Keep)));
        }
        worker.handle_session(now, LinkNumber(1), boot("a"));
        worker.handle_frame(now, LinkNumber(1), Lane::Control, &attach()).unwrap();
        let mut begun = std::collections::BTreeSet::new();
        for (generation, sequence, worker_generation) in starts {
            let Message::Call(mut start) = Message::from_frame(&call(sequence, 1, start())).unwrap() else { panic!() };
            start.id = call_id(generation, sequence);
            start.generation = Generation::from_u64(worker_generation);
            worker.handle_frame(now, LinkNumber(1), Lane::Request, &Message::from(start).to_frame()).unwrap();
            if began(&mut worker) {
                assert!(!kept.contains(&(generation, sequence)));
                assert!(begun.insert((generation, sequence)));
                assert_eq!(worker_generation, 1);
            }
        }
        assert_eq!(worker.running_tasks(), kept.len() + begun.len());
    }
}
