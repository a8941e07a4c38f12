//! Tests of the task table.

use std::time::Duration;

use super::*;
use crate::lifecycle::{EndSummary, TaskState};
use crate::operations::EndedTask;
use crate::outcome::Cap;
use crate::wire::CommandStream;
use bytes::Bytes;
use phalanx_base::{Boot, Generation, NodeId};
use proptest::collection::vec;
use proptest::prelude::*;

fn call(sequence: u64) -> CallId {
    let caller = Boot { node: NodeId::new("c").unwrap(), generation: Generation::from_u64(1) };
    CallId { caller, sequence }
}

fn class() -> ClassId {
    ClassId { name: "test".into(), version: 1 }
}

fn start(table: &mut TaskTable, task: &TaskId, on_disconnect: OnDisconnect) {
    let start = TaskStart { class: class(), instance: None, on_disconnect, waits: false };
    table.start(Instant::now(), task.clone(), start);
}

fn end(table: &mut TaskTable, task: &TaskId, end: TaskEnd) -> Option<Waiting> {
    table.end(Instant::now(), task, end)
}

#[test]
fn out_of_order_commands_are_rejected() {
    let task = TaskId(call(1));
    let stream = CommandStream(call(2));
    let mut table = TaskTable::default();
    assert_eq!(table.command(&task, &stream, 0, &call(3)), Err(Reason::NoSuchTask));
    start(&mut table, &task, OnDisconnect::Keep);
    assert_eq!(table.command(&task, &stream, 1, &call(4)), Err(Reason::CommandOutOfOrder));
    assert_eq!(table.command(&task, &stream, 0, &call(3)), Ok(()));
    assert_eq!(table.command(&task, &stream, 0, &call(5)), Err(Reason::CommandOutOfOrder));
    assert_eq!(table.command(&task, &stream, 1, &call(4)), Ok(()));
    table.command_done(&task, &call(3));
    let waiting = end(&mut table, &task, TaskEnd::Stopped).unwrap();
    assert_eq!(waiting.commands, [call(4)]);
    assert_eq!(table.command(&task, &stream, 2, &call(6)), Err(Reason::TaskEnded));
}

#[test]
fn task_outcome_never_changes() {
    let task = TaskId(call(1));
    let mut table = TaskTable::default();
    start(&mut table, &task, OnDisconnect::Keep);
    assert_eq!(table.watch(&task, &call(7)), Watch::Waiting);
    let done = TaskEnd::Done(Bytes::from_static(b"4"));
    assert_eq!(end(&mut table, &task, done.clone()).unwrap().watchers, [call(7)]);
    assert_eq!(end(&mut table, &task, TaskEnd::Lost), None);
    assert_eq!(table.watch(&task, &call(8)), Watch::Ended(done));
    assert_eq!(table.running(), 0);
}

#[test]
fn stopping_task_is_overdue_at_its_deadline() {
    let now = Instant::now();
    let task = TaskId(call(1));
    let mut table = TaskTable::default();
    start(&mut table, &task, OnDisconnect::StopAfter { milliseconds: 500 });
    let at = now + Duration::from_millis(500);
    table.stop(&task, at);
    assert_eq!(table.poll_timeout(), Some(at));
    assert_eq!(table.overdue(now), Vec::<TaskId>::new());
    assert_eq!(table.overdue(at), [task]);
}

#[test]
fn task_is_abandoned_once_unless_owner_returns() {
    let now = Instant::now();
    let task = TaskId(call(1));
    let mut table = TaskTable::default();
    start(&mut table, &task, OnDisconnect::StopAfter { milliseconds: 500 });
    start(&mut table, &TaskId(call(2)), OnDisconnect::Keep);
    let at = now + Duration::from_millis(500);
    table.on_disconnect(now);
    table.on_connect();
    assert_eq!((table.poll_timeout(), table.abandoned(at)), (None, Vec::new()));
    table.on_disconnect(now);
    assert_eq!(table.abandoned(now), Vec::<TaskId>::new());
    assert_eq!(table.poll_timeout(), Some(at));
    assert_eq!(table.abandoned(at), [task]);
    assert_eq!(table.abandoned(at), Vec::<TaskId>::new());
}

#[test]
fn a_task_with_a_full_queue_refuses_commands() {
    let task = TaskId(call(1));
    let stream = CommandStream(call(2));
    let mut table = TaskTable::default();
    start(&mut table, &task, OnDisconnect::Keep);
    for sequence in 0..COMMANDS_MAX as u64 {
        assert_eq!(table.command(&task, &stream, sequence, &call(10 + sequence)), Ok(()));
    }
    let refused = table.command(&task, &stream, COMMANDS_MAX as u64, &call(999));
    assert_eq!(refused, Err(Reason::Busy(Cap::Commands)));
}

#[test]
fn waiting_task_is_starting_and_rejects_commands() {
    let now = Instant::now();
    let task = TaskId(call(1));
    let stream = CommandStream(call(2));
    let instance = crate::wire::Instance::new("web", "0", 2).unwrap();
    let mut table = TaskTable::default();
    let waiting = TaskStart {
        class: class(),
        instance: Some(instance.clone()),
        on_disconnect: OnDisconnect::Keep,
        waits: true,
    };
    table.start(now, task.clone(), waiting);
    assert_eq!(table.infos().next().unwrap().state, TaskState::Starting);
    assert_eq!(table.command(&task, &stream, 0, &call(3)), Err(Reason::TaskStarting));
    assert_eq!(table.check_alive(&task), Ok(()));
    let later = now + Duration::from_secs(3);
    table.begin(later, &task);
    assert_eq!(table.command(&task, &stream, 0, &call(3)), Ok(()));
    let details = table.details(later + Duration::from_secs(1), &task).unwrap();
    assert_eq!((details.state, details.running_ms, details.end), (TaskState::Running, 1_000, None));
    assert_eq!((details.instance, details.class), (Some(instance), class()));
}

#[test]
fn finished_task_is_retained_with_its_log() {
    let now = Instant::now();
    let task = TaskId(call(1));
    let mut table = TaskTable::default();
    start(&mut table, &task, OnDisconnect::Keep);
    table.log(&task, "about to fall");
    let panicked = Reason::Panicked("over".to_owned());
    let ended_at = now + Duration::from_secs(60);
    table.end(ended_at, &task, TaskEnd::Aborted(panicked.clone()));
    table.log(&task, "from beyond");
    let details = table.details(ended_at + Duration::from_secs(5), &task).unwrap();
    assert_eq!(
        (details.state, details.end),
        (TaskState::Failed, Some(EndSummary::Aborted(panicked.clone())))
    );
    assert_eq!((details.ended_ms_ago, details.log), (Some(5_000), vec!["about to fall".to_owned()]));
    assert!((59_000..=60_000).contains(&details.running_ms), "{}", details.running_ms);
    let ended: Vec<EndedTask> = table.ended(ended_at).collect();
    assert_eq!((ended.len(), &ended[0].end), (1, &EndSummary::Aborted(panicked)));
    assert_eq!(table.infos().count(), 0);
    assert_eq!(table.details(now, &TaskId(call(9))), None);
}

/// A task that was asked to stop must count as killed, whatever it returns, so that its supervisor does not
/// treat it as completed.
#[test]
fn stopped_task_counts_as_killed_and_keeps_its_output() {
    let now = Instant::now();
    let done = TaskEnd::Done(Bytes::from_static(b"output"));
    let failed = TaskEnd::Failed(Bytes::from_static(b"error"));
    let panicked = TaskEnd::Aborted(Reason::Panicked("over".to_owned()));
    let by_worker: fn(&mut TaskTable, &TaskId) = |table, task| table.stop(task, Instant::now());
    let by_command: fn(&mut TaskTable, &TaskId) = |table, task| table.note_stopping(task);
    let not_stopped: fn(&mut TaskTable, &TaskId) = |_, _| {};
    let killed = (TaskState::Killed, EndSummary::Stopped);
    for (number, (request_stop, end, (state, summary), line)) in [
        (by_worker, &done, killed.clone(), None),
        (by_command, &done, killed.clone(), None),
        (by_worker, &failed, killed.clone(), None),
        (by_command, &panicked, killed.clone(), Some("the handler panicked: over")),
        (by_worker, &TaskEnd::Stopped, killed, None),
        (by_worker, &TaskEnd::Killed, (TaskState::Killed, EndSummary::Killed), None),
        (not_stopped, &done, (TaskState::Succeeded, EndSummary::Done), None),
        (not_stopped, &failed, (TaskState::Failed, EndSummary::Failed), None),
    ]
    .into_iter()
    .enumerate()
    {
        let task = TaskId(call(number as u64));
        let mut table = TaskTable::default();
        start(&mut table, &task, OnDisconnect::Keep);
        table.set_outlives(&task, true);
        request_stop(&mut table, &task);
        let is_stopped = state == TaskState::Killed;
        let expected = if is_stopped { TaskState::Stopping } else { TaskState::Running };
        assert_eq!((table.infos().next().unwrap().state, table.outlives(&task)), (expected, !is_stopped));
        table.end(now, &task, end.clone());
        // A stop request has no effect on a finished task.
        table.stop(&task, now);
        table.note_stopping(&task);
        let details = table.details(now, &task).unwrap();
        assert_eq!((details.state, details.end.as_ref()), (state, Some(&summary)), "{end:?}");
        assert_eq!(details.log.first().map(String::as_str), line);
        assert_eq!(table.ended(now).next().unwrap().end, summary);
        assert_eq!(table.watch(&task, &call(99)), Watch::Ended(end.clone()));
    }
}

#[test]
fn instance_end_is_awaited_until_it_is_reported() {
    let now = Instant::now();
    let mut table = TaskTable::default();
    let tasks = [1, 2].map(|number| TaskId(call(number)));
    for (task, instance) in tasks.iter().zip([None, crate::wire::Instance::new("web", "0", 1).ok()]) {
        let start = TaskStart { class: class(), instance, on_disconnect: OnDisconnect::Keep, waits: false };
        table.start(now, task.clone(), start);
    }
    table.end(now, &tasks[0], TaskEnd::Stopped);
    assert!(table.are_ends_heard(now), "a task without a job has no supervisor to wait for");
    table.end(now, &tasks[1], TaskEnd::Stopped);
    assert!(!table.are_ends_heard(now));
    assert!(table.are_ends_heard(now + END_HEARD_MAX), "the wait for the supervisor should time out");
    table.note_heard(&tasks[1]);
    assert!(table.are_ends_heard(now));
}

#[test]
fn oldest_finished_tasks_are_evicted_with_their_logs() {
    let mut table = TaskTable::default();
    let count = ENDED_TASKS_MAX as u64 + 3;
    for number in 0..count {
        let task = TaskId(call(number));
        start(&mut table, &task, OnDisconnect::Keep);
        table.log(&task, "a line");
        end(&mut table, &task, TaskEnd::Killed);
    }
    let now = Instant::now();
    assert_eq!(table.ended(now).count(), ENDED_TASKS_MAX);
    assert_eq!(table.details(now, &TaskId(call(2))), None);
    let kept = table.details(now, &TaskId(call(3))).unwrap();
    assert_eq!((kept.state, kept.log), (TaskState::Killed, vec!["a line".to_owned()]));
    // Large outputs reach the size limit, so tasks are evicted before the count limit is reached.
    let large = Bytes::from(vec![0; ENDED_OUTPUT_BYTES_MAX / 4]);
    for number in count..count + 5 {
        let task = TaskId(call(number));
        start(&mut table, &task, OnDisconnect::Keep);
        end(&mut table, &task, TaskEnd::Done(large.clone()));
    }
    assert!(table.ended(now).count() <= 5);
    assert_eq!(table.details(now, &TaskId(call(3))), None);
}

/// A random operation on one of a few tasks.
#[derive(Debug, Clone, Copy)]
enum Step {
    Start { stop_after: Option<u64> },
    Stop { within: u64 },
    Outlive(bool),
    End,
    Disconnect,
    Connect,
    Abandon,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        proptest::option::of(0..20_u64).prop_map(|stop_after| Step::Start { stop_after }),
        (0..20_u64).prop_map(|within| Step::Stop { within }),
        any::<bool>().prop_map(Step::Outlive),
        Just(Step::End),
        Just(Step::Disconnect),
        Just(Step::Connect),
        Just(Step::Abandon),
    ]
}

proptest! {
    /// The deadline index and the counters agree with a full scan of all tasks.
    #[test]
    fn indexes_match_full_scan(steps in vec((0..6_u64, 0..5_u64, step()), 1..60)) {
        let mut now = Instant::now();
        let mut table = TaskTable::default();
        for (number, passed, step) in steps {
            now += Duration::from_millis(passed);
            let task = TaskId(call(number));
            match step {
                Step::Start { stop_after } if table.check_alive(&task) == Err(Reason::NoSuchTask) => {
                    let on_disconnect = stop_after.map_or(OnDisconnect::Keep, |milliseconds| {
                        OnDisconnect::StopAfter { milliseconds }
                    });
                    start(&mut table, &task, on_disconnect);
                }
                Step::Start { .. } => {}
                Step::Stop { within } => table.stop(&task, now + Duration::from_millis(within)),
                Step::Outlive(outlives) => table.set_outlives(&task, outlives),
                Step::End => drop(table.end(now, &task, TaskEnd::Stopped)),
                Step::Disconnect => table.on_disconnect(now),
                Step::Connect => table.on_connect(),
                Step::Abandon => drop(table.abandoned(now)),
            }
            let running = table.running.values();
            prop_assert_eq!(table.poll_timeout(), running.clone().filter_map(RunningTask::due_at).min());
            prop_assert_eq!(table.outliving(), running.filter(|running| running.outlives()).count());
            let overdue = table.running.iter().filter(|(_, running)| running.stop_at.is_some_and(|at| at <= now));
            prop_assert_eq!(table.overdue(now), overdue.map(|(task, _)| task.clone()).collect::<Vec<_>>());
        }
    }
}
