//! Property tests with random actions on one worker and two control nodes. The safety properties hold after
//! each step. Once the faults stop, the worker has one owner and every event has been handled.

use std::time::Duration;

use bytes::Bytes;
use phalanx_base::{Generation, Role};
use phalanx_jobs::wire::{CallId, CommandStream, OnDisconnect, TaskId, Verb};
use phalanx_jobs::{Config, ProxyCall, TaskEnd};
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::FileFailurePersistence;

use crate::common::{World, command, output, request, start, start_attempt, start_with};

const NAMES: [&str; 2] = ["a", "b"];

#[derive(Debug, Clone, Copy)]
enum Action {
    /// Delivers this many frames, each from a randomly chosen lane.
    Deliver(Index, usize),
    /// Delivers one handover message to this control node.
    PeerMessage(usize),
    LosePeerMessages,
    Connect(usize),
    Cut(Index, bool, bool),
    Crash(usize),
    RestartWorker,
    /// The worker reports that it cannot reach this control node.
    OutOfReach(usize),
    /// Sets which control node should host the worker, as seen by one control node, or by both if the first
    /// field is `None`. The flag makes the viewing node consider the other one down.
    View(Option<usize>, usize, bool),
    /// Makes a task emit events of the given length and count.
    Emit(Index, usize, usize),
    End(Index),
    Handle(usize),
    Answer(Index),
    Call(usize, CallKind, Index, u64),
    Repeat(usize, Index),
    Cancel(usize, Index),
    Time(u64),
}

#[derive(Debug, Clone, Copy)]
enum CallKind {
    Request,
    Start,
    StartBound,
    StartAttempt,
    Command,
    Output,
    Stop,
    Kill,
}

fn call_kind() -> impl Strategy<Value = CallKind> {
    prop_oneof![
        4 => Just(CallKind::Request),
        4 => Just(CallKind::Start),
        1 => Just(CallKind::StartBound),
        3 => Just(CallKind::StartAttempt),
        3 => Just(CallKind::Command),
        1 => Just(CallKind::Output),
        1 => Just(CallKind::Stop),
        1 => Just(CallKind::Kill),
    ]
}

/// Generates only actions that are not faults. Without faults, no event must be handled twice.
fn fault_free_action() -> impl Strategy<Value = Action> {
    prop_oneof![
        16 => (any::<Index>(), 1usize..4).prop_map(|(at, count)| Action::Deliver(at, count)),
        10 => (any::<Index>(), 4usize..40).prop_map(|(at, count)| Action::Deliver(at, count)),
        10 => (0usize..2).prop_map(Action::PeerMessage),
        3 => (0usize..2).prop_map(Action::Connect),
        2 => (0usize..2).prop_map(|acting| Action::View(None, acting, false)),
        10 => (any::<Index>(), 0usize..200, 1usize..12)
            .prop_map(|(at, length, count)| Action::Emit(at, length, count)),
        1 => any::<Index>().prop_map(Action::End),
        8 => (0usize..2).prop_map(Action::Handle),
        3 => any::<Index>().prop_map(Action::Answer),
        8 => (0usize..2, call_kind(), any::<Index>(), 0u64..40)
            .prop_map(|(control, kind, at, seconds)| Action::Call(control, kind, at, seconds)),
        2 => (0usize..2, any::<Index>()).prop_map(|(control, at)| Action::Repeat(control, at)),
        1 => (0usize..2, any::<Index>()).prop_map(|(control, at)| Action::Cancel(control, at)),
        4 => prop_oneof![1u64..200, 200u64..1_200].prop_map(Action::Time),
    ]
}

fn action() -> impl Strategy<Value = Action> {
    prop_oneof![
        100 => fault_free_action(),
        2 => (any::<Index>(), any::<bool>(), any::<bool>()).prop_map(|(at, worker, control)| Action::Cut(at, worker, control)),
        1 => (0usize..2).prop_map(Action::Crash),
        1 => Just(Action::LosePeerMessages),
        1 => Just(Action::RestartWorker),
        2 => (0usize..2).prop_map(Action::OutOfReach),
        2 => (prop::option::of(0usize..2), 0usize..2, any::<bool>())
            .prop_map(|(who, acting, down)| Action::View(who, acting, down)),
        1 => (3_000u64..20_000).prop_map(Action::Time),
    ]
}

/// Every call made so far.
#[derive(Default)]
struct CallLog {
    calls: Vec<LoggedCall>,
}

/// A call, with the worker generation that it was first addressed to. Retries address the same generation.
#[derive(Clone)]
struct LoggedCall {
    id: CallId,
    generation: Generation,
    verb: Verb,
}

fn pick<T: Clone>(from: &[T], at: Index) -> Option<T> {
    (!from.is_empty()).then(|| at.get(from).clone())
}

fn step(world: &mut World, log: &mut CallLog, action: Action) {
    match action {
        Action::Deliver(at, count) => {
            for round in 0..count {
                let waiting = world.waiting();
                let Some((link, to, lane)) = pick(&waiting, at) else { break };
                // Vary the lane in each round, deterministically for replays.
                let (link, to, lane) = waiting
                    .get((at.index(usize::MAX) / (round + 1)) % waiting.len())
                    .copied()
                    .unwrap_or((link, to, lane));
                world.deliver(link, to, lane);
            }
        }
        Action::PeerMessage(to) => drop(world.deliver_peer_message(NAMES[to], NAMES[1 - to])),
        Action::LosePeerMessages => world.peer_messages.clear(),
        Action::Connect(control) => {
            // A worker does not dial a node that it is already connected to.
            if world.links_of(NAMES[control]).is_empty() {
                world.connect(NAMES[control]);
            }
        }
        Action::Cut(at, worker_sees, control_sees) => {
            let links: Vec<_> = world.wires.keys().copied().collect();
            if let Some(link) = pick(&links, at) {
                world.cut(link, worker_sees, control_sees);
            }
        }
        Action::Crash(control) => world.crash(NAMES[control]),
        Action::RestartWorker => world.restart_worker(),
        Action::OutOfReach(control) => world.strand(NAMES[control]),
        Action::View(None, acting, _) => world.set_acting(NAMES[acting]),
        Action::View(Some(who), acting, down) => {
            // A false suspicion is a fault: the events that the suspected node is handling are also handled
            // elsewhere.
            world.history.faulty |= down;
            world.set_view(NAMES[who], |view| {
                view.acting = Some(NAMES[acting]);
                view.down = down.then_some(NAMES[1 - who]).into_iter().collect();
            });
        }
        Action::Time(milliseconds) => world.jump(Duration::from_millis(milliseconds)),
        user_action => apply_user_action(world, log, user_action),
    }
    assert!(!world.worker.core.status().runs_requests() || world.worker.core.owner().is_some());
}

/// Applies an action of a handler or a caller.
fn apply_user_action(world: &mut World, log: &mut CallLog, action: Action) {
    match action {
        Action::Emit(at, length, count) => {
            let tasks: Vec<TaskId> = world.worker.tasks.iter().cloned().collect();
            if let Some(task) = pick(&tasks, at) {
                for number in 0..count {
                    world.emit(&task, Bytes::from(vec![number as u8; length]));
                }
            }
        }
        Action::End(at) => {
            let tasks: Vec<TaskId> = world.worker.tasks.iter().cloned().collect();
            if let Some(task) = pick(&tasks, at) {
                world.end(&task, TaskEnd::Done(Bytes::from_static(b"output")));
            }
        }
        Action::Handle(control) => drop(world.handle_one(NAMES[control])),
        Action::Answer(at) => {
            let requests = world.worker.requests.iter().cloned();
            let commands = world.worker.commands.iter().map(|(_, call, _)| call.clone());
            let calls: Vec<CallId> = requests.chain(commands).collect();
            if let Some(call) = pick(&calls, at) {
                world.answer(&call);
            }
        }
        Action::Call(control, kind, at, seconds) => {
            let verb = verb(world, log, kind, at);
            let id = world.call_within(NAMES[control], verb.clone(), Duration::from_secs(seconds));
            log.calls.push(LoggedCall { id, generation: world.worker.boot.generation, verb });
        }
        Action::Repeat(control, at) => {
            let idle = |called: &&LoggedCall| {
                !world.controls.values().any(|control| control.open.contains(&called.id))
            };
            let ended: Vec<LoggedCall> = log.calls.iter().filter(idle).cloned().collect();
            if let Some(LoggedCall { id, generation, verb }) = pick(&ended, at) {
                let call = ProxyCall { generation, ..world.proxy_call(id, verb, Duration::from_secs(10)) };
                world.submit(NAMES[control], call);
            }
        }
        Action::Cancel(control, at) => {
            if let Some(called) = pick(&log.calls, at) {
                world.cancel(NAMES[control], &called.id);
            }
        }
        other => panic!("{other:?} is not an action of a handler or caller"),
    }
}

fn verb(world: &World, log: &CallLog, kind: CallKind, at: Index) -> Verb {
    let tasks: Vec<TaskId> = world.worker.tasks.iter().cloned().collect();
    let task = pick(&tasks, at);
    match (kind, task) {
        (CallKind::Start, _) => start(),
        (CallKind::StartAttempt, _) => start_attempt(at.index(6) as u64),
        (CallKind::Kill, Some(task)) => Verb::Kill { task },
        (CallKind::StartBound, _) => start_with(OnDisconnect::StopAfter { milliseconds: 4_000 }),
        (CallKind::Command, Some(task)) => {
            let stream = CommandStream(task.0.clone());
            let of_task = |verb: &Verb| matches!(verb, Verb::Command { task: target, .. } if *target == task);
            let sequence = log.calls.iter().filter(|called| of_task(&called.verb)).count() as u64;
            command(&task, &stream, sequence)
        }
        (CallKind::Output, Some(task)) => output(&task),
        (CallKind::Stop, Some(task)) => Verb::Stop { task, grace_ms: 2_000 },
        _ => request(),
    }
}

/// Ends the faults and advances the clock. Then asserts that the worker has one owner, every event is handled
/// and every call has an outcome.
fn assert_recovers(world: &mut World, acting: usize) {
    let (acting, other) = (NAMES[acting], NAMES[1 - acting]);
    world.set_acting(acting);
    world.automatic = true;
    world.close_dead_links();
    for _ in 0..120 {
        world.advance(Duration::from_secs(1));
        world.close_dead_links();
        // Approximate the worker's search for an owner: dial every node that it is not connected to.
        let shared = world.role == Role::Control;
        if world.worker.core.owner().is_none() || shared {
            for name in NAMES {
                if world.links_of(name).is_empty() {
                    world.connect(name);
                }
            }
        }
    }
    assert!(world.hosts(acting) && !world.hosts(other));
    assert_eq!(world.worker.core.owner().map(|owner| owner.as_str()), Some(acting));
    assert_eq!(world.history.missing(world.worker.boot.generation), []);
    for control in world.controls.values() {
        assert!(control.open.is_empty(), "calls without an outcome: {:?}", control.open);
        assert!(control.pending_batches.is_empty());
    }
    assert!(world.worker.requests.is_empty() || world.worker.core.poll_timeout().is_some());
}

fn run_actions(role: Role, actions: Vec<Action>, acting: usize) -> World {
    let config = Config {
        running_requests_max: 3,
        tasks_max: 3,
        outbox_bytes_max: 2_000,
        settle: Duration::from_millis(300),
        ..Config::default()
    };
    let mut world = World::new(role, config);
    world.automatic = false;
    // Cover both wire version 1 and version 3.
    world.wire = if actions.len().is_multiple_of(2) { 3 } else { 1 };
    let mut log = CallLog::default();
    for name in NAMES {
        world.connect(name);
    }
    for action in actions {
        step(&mut world, &mut log, action);
    }
    assert_recovers(&mut world, acting);
    world
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 80,
        failure_persistence: Some(Box::new(FileFailurePersistence::WithSource("regressions"))),
        ..ProptestConfig::default()
    })]

    #[test]
    fn properties_hold_through_faults(
        shared: bool,
        actions in prop::collection::vec(action(), 1..250),
        acting in 0usize..2,
    ) {
        run_actions(if shared { Role::Control } else { Role::Worker }, actions, acting);
    }

    #[test]
    fn handovers_lose_and_repeat_no_event(
        shared: bool,
        actions in prop::collection::vec(fault_free_action(), 1..250),
        acting in 0usize..2,
    ) {
        run_actions(if shared { Role::Control } else { Role::Worker }, actions, acting);
    }
}
