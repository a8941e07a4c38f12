//! Tests of a proxy's defenses against misbehaving workers, and of its memory limits.

use super::boots::Boots;
use super::event_logs::BootLogs;
use super::limits::{EVENTS_BYTES_MAX, STATES_BYTES_MAX, TASKS_MAX};
use super::{ControlEvent, DriverRequest, Effects, HandledClasses, LinkEnd, Proxy};
use crate::events::{EVENTS_IN_FLIGHT_MAX, LOGS_MAX};
use crate::session::Violation;
use crate::wire::{CHECKPOINT_BYTES_MAX, CallId, ClassId, EventBody, EventEntry, Kind, TaskId, TaskSnapshot};
use bytes::Bytes;
use phalanx_base::{Boot, Fence, Generation, NodeId};

fn task(sequence: u64) -> TaskId {
    let caller = Boot { node: NodeId::new("c").unwrap(), generation: Generation::from_u64(1) };
    TaskId(CallId { caller, sequence })
}

fn class() -> ClassId {
    ClassId { name: "test".into(), version: 1 }
}

#[allow(clippy::disallowed_methods, reason = "any instant will do")]
fn now() -> std::time::Instant {
    std::time::Instant::now()
}

fn new_logs() -> BootLogs {
    BootLogs::new(NodeId::new("w").unwrap(), Generation::from_u64(1), HandledClasses::default())
}

fn event(task: &TaskId, sequence: u64, body: EventBody) -> EventEntry {
    EventEntry { fence: Fence(1), task: task.clone(), sequence, body }
}

fn snapshot(task: &TaskId, acked: u64) -> TaskSnapshot {
    let task = task.clone();
    let class = class();
    TaskSnapshot { fence: Fence(1), task, class, acked, checkpoint: None, instance: None }
}

fn batches(fx: &mut Effects) -> Vec<Vec<(u64, EventBody)>> {
    std::mem::take(&mut fx.events)
        .into_iter()
        .filter_map(|event| match event {
            ControlEvent::Handle(batch) => Some(batch.entries),
            _ => None,
        })
        .collect()
}

#[test]
fn snapshot_count_is_bounded_and_enforced() {
    let mut logs = new_logs();
    assert_eq!(logs.begin(u32::try_from(LOGS_MAX).unwrap() + 1), Err(Violation::Flood));
    assert_eq!(logs.begin(1), Ok(()));
    assert!(!logs.is_resumed());
    assert_eq!(logs.resume(snapshot(&task(1), 0)), Ok(None));
    assert!(logs.is_resumed());
    let unannounced = logs.resume(snapshot(&task(2), 0));
    assert_eq!(unannounced, Err(Violation::OutOfOrder(Kind::TaskSnapshot)));
}

#[test]
fn event_flood_and_skipped_number_are_violations() {
    let mut logs = new_logs();
    let mut fx = Effects::default();
    logs.open(task(1), class(), None, None);
    let emitted = || EventBody::Emitted(Bytes::new());
    for sequence in 1..=2 * EVENTS_IN_FLIGHT_MAX as u64 {
        assert_eq!(logs.receive(event(&task(1), sequence, emitted())), Ok(false));
    }
    let next = 2 * EVENTS_IN_FLIGHT_MAX as u64 + 1;
    assert_eq!(logs.receive(event(&task(1), next, emitted())), Err(Violation::Flood));
    logs.open(task(2), class(), None, None);
    let hole = logs.receive(event(&task(2), 2, emitted()));
    assert_eq!(hole, Err(Violation::OutOfOrder(Kind::Event)));
    assert_eq!(
        logs.receive(event(&task(9), 1, emitted())),
        Ok(true),
        "events of an unknown task are ignored"
    );
    logs.dispatch_all(now(), &mut fx);
    assert_eq!(batches(&mut fx).len(), 1);
}

#[test]
fn gap_through_maximum_number_is_accepted() {
    let mut logs = new_logs();
    let mut fx = Effects::default();
    logs.open(task(1), class(), None, None);
    assert_eq!(logs.receive(event(&task(1), 1, EventBody::Gap { through: u64::MAX })), Ok(false));
    let after = event(&task(1), u64::MAX, EventBody::Emitted(Bytes::new()));
    assert_eq!(logs.receive(after), Ok(true), "no entry can follow the gap");
    logs.close(now(), |_| false, &mut fx);
}

#[test]
fn one_batch_is_dispatched_at_a_time_and_stale_results_are_ignored() {
    let mut logs = new_logs();
    let mut fx = Effects::default();
    logs.open(task(1), class(), None, None);
    for sequence in 1..=3 {
        logs.receive(event(&task(1), sequence, EventBody::Emitted(Bytes::new()))).unwrap();
        logs.dispatch(now(), &task(1), &mut fx);
    }
    assert_eq!(batches(&mut fx).len(), 1);
    assert!(!logs.is_idle());
    assert_eq!(logs.handled(&task(1), 3, None), None, "the result of another batch is ignored");
    assert!(logs.handled(&task(1), 1, None).is_some());
    assert_eq!(logs.handled(&task(1), 1, None), None);
    logs.dispatch(now(), &task(1), &mut fx);
    assert_eq!(batches(&mut fx)[0].len(), 2);
}

#[test]
fn ended_tasks_are_remembered_while_their_ack_may_be_lost() {
    let mut logs = new_logs();
    let mut fx = Effects::default();
    let last = 3 * EVENTS_IN_FLIGHT_MAX as u64;
    for number in 1..=last {
        logs.open(task(number), class(), None, None);
        let end = EventBody::Ended(crate::outcome::TaskEnd::Stopped);
        logs.receive(event(&task(number), 1, end)).unwrap();
        logs.dispatch(now(), &task(number), &mut fx);
        assert!(logs.handled(&task(number), 1, Some(Bytes::from_static(b"state"))).is_some());
        assert!(!logs.contains(&task(number)), "the ended task's log is removed");
    }
    assert!(logs.ended_capacity() < 2 * EVENTS_IN_FLIGHT_MAX, "the full queue does not grow");
    logs.rewind();
    logs.begin(2).unwrap();
    let again = logs.resume(snapshot(&task(last), 0)).unwrap().unwrap();
    assert_eq!((again.task, again.through, again.checkpoint), (task(last), 1, None));
    assert_eq!(logs.resume(snapshot(&task(1), 0)), Ok(None), "an evicted task is treated as a new log");
}

/// A placement that assigns no owners, for testing only a shard's link handling.
struct NoOwners;

impl crate::ownership::Owners for NoOwners {
    fn acting(&self, _: &NodeId) -> Option<crate::ownership::Acting> {
        None
    }
    fn is_me(&self, _: &NodeId) -> bool {
        false
    }
    fn is_down(&self, _: &NodeId) -> bool {
        false
    }
    fn controls(&self) -> Vec<NodeId> {
        Vec::new()
    }
    fn roster(&self) -> phalanx_base::RosterVersion {
        phalanx_base::RosterVersion(0)
    }
}

#[test]
#[allow(clippy::disallowed_methods, reason = "any instant will do")]
fn late_link_of_earlier_boot_is_closed() {
    let now = std::time::Instant::now();
    let mut shard = super::ShardCore::new(crate::Config::default(), std::sync::Arc::new(NoOwners), 1);
    let link = |link, generation| super::WorkerLink {
        link: crate::LinkNumber(link),
        boot: Boot { node: NodeId::new("w").unwrap(), generation: Generation::from_u64(generation) },
        role: phalanx_base::Role::Worker,
    };
    shard.handle_link(now, link(1, 2));
    shard.handle_link(now, link(2, 1));
    let closed: Vec<_> = std::iter::from_fn(|| shard.poll_event())
        .filter_map(|event| match event {
            ControlEvent::CloseLink(link, _) => Some(link),
            _ => None,
        })
        .collect();
    assert_eq!(closed, [crate::LinkNumber(2)]);
}

#[test]
fn restart_loses_only_tasks_that_do_not_continue() {
    let mut logs = new_logs();
    let mut fx = Effects::default();
    for number in [1, 2] {
        logs.open(task(number), class(), None, None);
        logs.receive(event(&task(number), 1, EventBody::Emitted(Bytes::new()))).unwrap();
    }
    assert!(!logs.is_done(), "the boot has not been closed yet");
    logs.close(now(), |id| *id == task(2), &mut fx);
    let delivered = std::mem::take(&mut fx.events).into_iter().filter_map(|event| match event {
        ControlEvent::Handle(batch) => Some((batch.task, batch.entries)),
        _ => None,
    });
    let lost = vec![
        (1, EventBody::Emitted(Bytes::new())),
        (2, EventBody::Gap { through: u64::MAX }),
        (u64::MAX, EventBody::Ended(crate::outcome::TaskEnd::Lost)),
    ];
    assert_eq!(delivered.collect::<Vec<_>>(), [(task(1), lost)]);
    logs.close(now(), |_| false, &mut fx);
    assert!(batches(&mut fx).is_empty(), "the loss is reported only once");
    assert!(logs.handled(&task(1), u64::MAX, None).is_some());
    assert!(logs.is_done());
}

/// Resumes the event logs of `count` tasks, each with an event handler checkpoint of the maximum size. The
/// checkpoints share one buffer, so they take little memory.
fn resume_tasks(logs: &mut BootLogs, count: usize) {
    let state = Bytes::from(vec![0; CHECKPOINT_BYTES_MAX]);
    logs.begin(u32::try_from(count).unwrap()).unwrap();
    for number in 1..=count as u64 {
        let snapshot = TaskSnapshot { checkpoint: Some(state.clone()), ..snapshot(&task(number), 1) };
        assert_eq!(logs.resume(snapshot), Ok(None), "exceeding the state limit is not a violation");
    }
}

/// Dispatches an event of task `number`, and returns the saved state that its event handler is restored from,
/// if any.
fn restored(logs: &mut BootLogs, number: u64) -> Option<Bytes> {
    let mut fx = Effects::default();
    logs.receive(event(&task(number), 2, EventBody::Emitted(Bytes::new()))).unwrap();
    logs.dispatch(now(), &task(number), &mut fx);
    fx.events.into_iter().find_map(|event| match event {
        ControlEvent::Handle(batch) => batch.restore,
        _ => None,
    })?
}

#[test]
fn state_limit_fits_default_worker_and_caps_larger_one() {
    let mut worker = new_logs();
    resume_tasks(&mut worker, crate::Config::default().tasks_max);
    assert_eq!(worker.states_bytes(), STATES_BYTES_MAX);
    assert!(restored(&mut worker, 1).is_some() && restored(&mut worker, 4_096).is_some());

    let mut greedy = new_logs();
    for _ in 0..2 {
        resume_tasks(&mut greedy, LOGS_MAX);
        assert_eq!(greedy.states_bytes(), STATES_BYTES_MAX);
    }
    assert!(restored(&mut greedy, 1).is_some());
    assert_eq!(restored(&mut greedy, LOGS_MAX as u64), None, "the handler starts without a state");

    let other = HandledClasses { classes: Some(std::sync::Arc::default()), ..HandledClasses::default() };
    let mut unhandled = BootLogs::new(NodeId::new("w").unwrap(), Generation::from_u64(1), other);
    resume_tasks(&mut unhandled, LOGS_MAX);
    assert_eq!(
        (unhandled.states_bytes(), unhandled.states_to_offer().0.len()),
        (0, 0),
        "the worker stores the states of unhandled classes"
    );
}

#[test]
fn interrupted_sessions_leave_bounded_number_of_tasks() {
    let mut logs = new_logs();
    for session in 0..6 {
        logs.begin(u32::try_from(LOGS_MAX).unwrap()).unwrap();
        for number in 1..LOGS_MAX as u64 {
            logs.resume(snapshot(&task(session * LOGS_MAX as u64 + number), 0)).unwrap();
        }
        logs.rewind();
        assert!(logs.len() <= TASKS_MAX + LOGS_MAX);
    }
}

fn new_boots() -> (Boots, Effects) {
    let boots = Boots::new(NodeId::new("w").unwrap(), HandledClasses::default());
    (boots, Effects { requests: Some([].into()), ..Effects::default() })
}

/// A worker sends 1 MiB events for many tasks, over several restarts, to handlers that never return.
#[test]
fn stuck_handlers_neither_block_later_boots_nor_accumulate() {
    let ((mut boots, mut fx), megabyte) = (new_boots(), Bytes::from(vec![0; 1 << 20]));
    for boot in 1..=7 {
        boots.begin(now(), Generation::from_u64(boot), &mut fx);
        let flood = (1..100).map(task).find_map(|task| {
            let logs = boots.current_mut().unwrap();
            logs.open(task.clone(), class(), None, None);
            let received = logs.receive(event(&task, 1, EventBody::Emitted(megabyte.clone())));
            boots.dispatch(now(), &task, &mut fx);
            received.err()
        });
        assert_eq!((flood, batches(&mut fx).len()), (Some(Violation::Flood), EVENTS_BYTES_MAX >> 20));
    }
    boots.current_mut().unwrap().handled(&task(1), 1, None).unwrap();
    boots.dispatch_held_back(now(), true, &mut fx);
    assert_eq!(batches(&mut fx).len(), 1, "a handler that returns frees capacity for one deferred batch");
    let cancel = |boot| DriverRequest::CancelHandlers(NodeId::new("w").unwrap(), Generation::from_u64(boot));
    assert_eq!(fx.requests.unwrap(), [1, 2].map(cancel));
}

#[test]
fn interrupted_list_of_tasks_loses_only_those_that_the_worker_lacks() {
    let worker = NodeId::new("w").unwrap();
    let generation = Generation::from_u64(2);
    let (mut boots, mut fx) = new_boots();
    boots.begin(now(), Generation::from_u64(1), &mut fx);
    (1..=3).for_each(|number| boots.current_mut().unwrap().open(task(number), class(), None, None));
    boots.begin(now(), generation, &mut fx);
    boots.current_mut().unwrap().begin(2).unwrap();
    boots.current_mut().unwrap().resume(snapshot(&task(1), 0)).unwrap();
    let mut proxy = Proxy::new(worker.clone(), boots);
    (0..2).for_each(|_| proxy.lose(now(), LinkEnd::Lost, &mut fx));
    assert!(batches(&mut fx).is_empty() && !proxy.is_disposable());
    assert_eq!(fx.requests.take().unwrap(), [DriverRequest::ListSurvivors(worker, generation)]);
    proxy.boots.handle_survivors(now(), generation, &[task(2)].into(), &mut fx);
    assert!(matches!(&*fx.events.make_contiguous(), [ControlEvent::Handle(lost)] if lost.task == task(3)));
}
