//! Tests the lifecycle of a task: a later attempt of an instance supersedes earlier ones, an ended task keeps
//! its last output lines, and each owner reports each start and end once.

use std::time::Duration;

use phalanx_base::Role;
use phalanx_jobs::wire::{CallId, CommandStream, Instance, TaskId, Verb};
use phalanx_jobs::{
    Config, EndSummary, LOG_LINES_MAX, Outcome, ProgramExit, Reason, SUPERSEDED_GRACE, TaskDetails, TaskEnd,
    TaskState,
};

use crate::common::{World, bytes, class, command, output, start, start_attempt};

const SECOND: Duration = Duration::from_secs(1);

fn outcome(world: &mut World, id: &CallId) -> Outcome {
    let [outcome] = world.control("a").outcomes(id)[..] else {
        panic!("{id} should have exactly one outcome")
    };
    outcome.clone()
}

fn attempt(world: &mut World, number: u64) -> TaskId {
    let id = world.call("a", start_attempt(number));
    world.settle();
    assert_eq!(outcome(world, &id), Outcome::Done(bytes("")));
    TaskId(id)
}

fn refused(reason: Reason) -> Outcome {
    Outcome::NotExecuted(reason)
}

fn details(world: &World, task: &TaskId) -> TaskDetails {
    world.worker.core.task_details(world.now, task).expect("the worker should know the task")
}

fn state(world: &World, task: &TaskId) -> TaskState {
    details(world, task).state
}

#[test]
fn attempt_that_is_not_newer_is_refused_before_it_runs() {
    let mut world = World::attached();
    let first = attempt(&mut world, 5);
    for number in [5, 4, 0] {
        let id = world.call("a", start_attempt(number));
        world.settle();
        assert_eq!(outcome(&mut world, &id), refused(Reason::Superseded));
    }
    assert_eq!((world.worker.tasks.len(), world.worker.stopping.len()), (1, 0));
    let instance = Instance::new("job", "0", 5).unwrap();
    assert_eq!(details(&world, &first).instance, Some(instance.clone()));
    assert_eq!(world.worker.core.tasks().next().unwrap().instance, Some(instance));
    // The attempt is still refused after its task has ended.
    world.end(&first, TaskEnd::Done(bytes("")));
    let again = world.call("a", start_attempt(5));
    world.settle();
    assert_eq!(outcome(&mut world, &again), refused(Reason::Superseded));
    attempt(&mut world, 6);
}

#[test]
fn retried_start_is_not_a_new_attempt() {
    let mut world = World::attached();
    let task = attempt(&mut world, 5);
    let call = world.proxy_call(task.0.clone(), start_attempt(5), 30 * SECOND);
    world.submit("a", call);
    world.settle();
    assert_eq!(world.control("a").outcomes(&task.0), [&Outcome::Done(bytes("")); 2]);
    assert_eq!(world.worker.tasks.len(), 1);
}

#[test]
fn later_attempt_starts_after_the_earlier_one_ends() {
    let mut world = World::attached();
    let first = attempt(&mut world, 1);
    let second = attempt(&mut world, 2);
    assert_eq!((state(&world, &first), state(&world, &second)), (TaskState::Stopping, TaskState::Starting));
    assert_eq!(world.worker.stopping, [(first.clone(), world.now + SUPERSEDED_GRACE)]);
    assert!(!world.worker.tasks.contains(&second));
    // A waiting task accepts no commands yet, but a caller can wait for its output.
    let too_early = world.call("a", command(&second, &CommandStream(second.0.clone()), 0));
    let waiting = world.call("a", output(&second));
    world.settle();
    assert_eq!(outcome(&mut world, &too_early), refused(Reason::TaskStarting));
    world.end(&first, TaskEnd::Failed(bytes("told to stop")));
    assert_eq!((state(&world, &first), state(&world, &second)), (TaskState::Killed, TaskState::Running));
    world.end(&second, TaskEnd::Done(bytes("second")));
    world.settle();
    let end = postcard::to_vec(&TaskEnd::Done(bytes("second"))).unwrap();
    assert_eq!(outcome(&mut world, &waiting), Outcome::Done(end.into()));
}

#[test]
fn superseded_attempt_is_aborted_after_its_grace() {
    let mut world = World::attached();
    let first = attempt(&mut world, 1);
    let second = attempt(&mut world, 2);
    world.advance(SUPERSEDED_GRACE - Duration::from_millis(1));
    assert_eq!((world.worker.aborted.len(), state(&world, &second)), (0, TaskState::Starting));
    world.advance(Duration::from_millis(1));
    assert_eq!(world.worker.aborted, std::slice::from_ref(&first));
    assert_eq!(details(&world, &first).end, Some(EndSummary::Stopped));
    assert_eq!((state(&world, &first), state(&world, &second)), (TaskState::Killed, TaskState::Running));
    assert_eq!(details(&world, &second).running_ms, 0, "the second attempt should have just started");
}

#[test]
fn intermediate_attempt_never_starts() {
    let mut world = World::attached();
    let [first, between, last] = [1, 2, 3].map(|number| attempt(&mut world, number));
    assert_eq!(details(&world, &between).end, Some(EndSummary::Aborted(Reason::Superseded)));
    assert_eq!(state(&world, &between), TaskState::Killed);
    assert_eq!(state(&world, &last), TaskState::Starting);
    // A waiting task can be stopped or killed before it has started.
    world.call("a", Verb::Stop { task: last.clone(), grace_ms: 60_000 });
    world.settle();
    assert_eq!(state(&world, &last), TaskState::Killed);
    let killed = attempt(&mut world, 4);
    world.call("a", Verb::Kill { task: killed.clone() });
    world.settle();
    assert_eq!(details(&world, &killed).end, Some(EndSummary::Killed));
    assert_eq!(world.worker.aborted, []);
    world.end(&first, TaskEnd::Done(bytes("")));
    assert_eq!(world.worker.tasks.len(), 0);
    assert_eq!(world.worker.core.running_tasks(), 0);
    world.advance(60 * SECOND);
    assert_eq!(
        world.history.missing(world.worker.boot.generation),
        [],
        "each task's end should be handled as an event"
    );
}

#[test]
fn waiting_attempt_starts_after_the_owner_changes() {
    let mut world = World::attached();
    let first = attempt(&mut world, 1);
    let second = attempt(&mut world, 2);
    world.set_acting("b");
    world.advance(SECOND);
    world.cut_all();
    world.end(&first, TaskEnd::Stopped);
    assert_eq!(
        state(&world, &second),
        TaskState::Running,
        "the task was accepted under a fence that was valid then"
    );
}

#[test]
fn stopping_worker_does_not_start_waiting_tasks() {
    let mut world = World::attached();
    let first = attempt(&mut world, 1);
    let second = attempt(&mut world, 2);
    world.worker.core.handle_stop(world.now, world.now + 60 * SECOND);
    world.drain();
    assert_eq!(state(&world, &second), TaskState::Killed);
    world.end(&first, TaskEnd::Stopped);
    assert_eq!(world.worker.core.status(), phalanx_base::NodeStatus::Stopped);
}

#[test]
fn kill_ends_a_task_immediately_and_is_idempotent() {
    let mut world = World::attached();
    let task = TaskId(world.call("a", start()));
    world.settle();
    let waiting = world.call("a", output(&task));
    let kill = world.call("a", Verb::Kill { task: task.clone() });
    world.settle();
    assert_eq!(outcome(&mut world, &kill), Outcome::Done(bytes("")));
    assert_eq!(world.worker.aborted, std::slice::from_ref(&task));
    let end = Outcome::Done(postcard::to_vec(&TaskEnd::Killed).unwrap().into());
    assert_eq!(outcome(&mut world, &waiting), end);
    let again = world.call("a", Verb::Kill { task: task.clone() });
    let late = world.call("a", command(&task, &CommandStream(task.0.clone()), 0));
    let unknown_task = world.call("a", Verb::Kill { task: TaskId(again.clone()) });
    world.settle();
    assert_eq!(outcome(&mut world, &again), Outcome::Done(bytes("")));
    assert_eq!(outcome(&mut world, &late), refused(Reason::TaskEnded));
    assert_eq!(outcome(&mut world, &unknown_task), refused(Reason::NoSuchTask));
}

#[test]
fn ended_task_keeps_its_exit_status_and_last_log_lines() {
    let mut world = World::attached();
    let task = TaskId(world.call("a", start()));
    world.settle();
    for number in 0..LOG_LINES_MAX + 5 {
        world.worker.core.handle_log(&task, &format!("line {number}"));
    }
    world.advance(7 * SECOND);
    assert_eq!(world.worker.core.task_exit(&task), None);
    world.worker.core.handle_program_end(&task, ProgramExit::Signal(9));
    let panicked = Reason::Panicked("over".to_owned());
    world.end(&task, TaskEnd::Aborted(panicked.clone()));
    world.advance(3 * SECOND);
    let TaskDetails { state, running_ms, ended_ms_ago, end, log, class: task_class, .. } =
        details(&world, &task);
    assert_eq!(
        (state, running_ms, ended_ms_ago, task_class),
        (TaskState::Failed, 7_000, Some(3_000), class())
    );
    assert_eq!(end, Some(EndSummary::Aborted(panicked)));
    assert_eq!((log.len(), log[0].as_str()), (LOG_LINES_MAX, "line 5"));
    assert_eq!(world.worker.core.ended_tasks(world.now).count(), 1);
    world.worker.core.handle_program_end(&task, ProgramExit::Code(0));
    assert_eq!(
        world.worker.core.task_exit(&task),
        Some(ProgramExit::Signal(9)),
        "an exit status should never change"
    );
    world.restart_worker();
    assert_eq!(
        world.worker.core.task_details(world.now, &task),
        None,
        "the task belonged to the previous boot"
    );
}

#[test]
fn owner_gets_the_exit_status_if_the_wire_version_supports_it() {
    let mut world = World::new(Role::Worker, Config::default());
    for (wire, is_reported) in [(3, true), (2, false)] {
        world.wire = wire;
        world.connect("a");
        world.settle();
        let [failed, stopped] = [(); 2].map(|()| TaskId(world.call("a", start())));
        world.settle();
        world.worker.core.handle_program(&failed, vec!["sh".to_owned()]);
        world.worker.core.handle_program_end(&failed, ProgramExit::Signal(9));
        world.worker.core.handle_why(&failed, "out of memory".to_owned());
        world.worker.core.handle_stopping(&stopped);
        for task in [&failed, &stopped] {
            world.end(task, TaskEnd::Done(bytes("")));
        }
        world.settle();
        let note = world.worker.core.task_note(&failed).unwrap();
        assert_eq!(
            (note.program, &note.ending.as_ref().unwrap().state),
            (vec!["sh".to_owned()], &TaskState::Failed)
        );
        let lifecycles = &world.control("a").lifecycles;
        let reported = [&failed, &stopped]
            .map(|task| lifecycles.exit_statuses.get(task).map(|ending| ending.words.clone()));
        let expected = ["killed by SIGKILL (out of memory)", "it was told to stop"].map(str::to_owned);
        assert_eq!(reported, if is_reported { expected.map(Some) } else { [None, None] });
        // Callers still get the tasks' output.
        assert_eq!(
            [&failed, &stopped].map(|task| &lifecycles.ended[task]),
            [&EndSummary::Done, &EndSummary::Done]
        );
        world.cut_all();
    }
}

#[test]
fn owner_reports_each_start_and_end_once() {
    let mut world = World::attached();
    let [kept, ended] = [(); 2].map(|()| TaskId(world.call("a", start())));
    world.settle();
    world.end(&ended, TaskEnd::Done(bytes("")));
    // The task's end is in flight when the link is lost, so it is sent again.
    world.cut_all();
    world.connect("a");
    world.advance(SECOND);
    let lifecycles = &world.control("a").lifecycles;
    assert_eq!(lifecycles.started.values().copied().collect::<Vec<_>>(), [1, 1]);
    assert_eq!(lifecycles.ended.get(&ended), Some(&EndSummary::Done));
    assert_eq!(lifecycles.ended.len(), 1);
    // Retrying the start of a task that has already ended does not start it again.
    let repeat = world.proxy_call(ended.0.clone(), start(), 30 * SECOND);
    world.submit("a", repeat);
    world.settle();
    assert_eq!(world.control("a").lifecycles.started[&ended], 1);
    // The next owner learns of the running task and reports its start too.
    world.set_acting("b");
    world.advance(60 * SECOND);
    assert!(world.hosts("b"));
    assert_eq!(world.control("b").lifecycles.started.keys().collect::<Vec<_>>(), [&kept]);
    // A new boot of the worker has none of the tasks.
    world.restart_worker();
    world.connect("b");
    world.advance(SECOND);
    assert_eq!(world.control("b").lifecycles.ended.get(&kept), Some(&EndSummary::Lost));
    assert_eq!(world.control("b").lifecycles.started[&kept], 1);
    assert_eq!(world.control("a").lifecycles.ended.len(), 1, "a is no longer the owner");
}

#[test]
fn start_with_a_lost_reply_is_reported_from_the_snapshot() {
    let mut world = World::new(Role::Worker, Config::default());
    world.connect("a");
    world.settle();
    let task = TaskId(world.call("a", start_attempt(3)));
    while !world.worker.tasks.contains(&task) {
        let (link, to, lane) = world.waiting()[0];
        world.deliver(link, to, lane);
    }
    world.cut_all();
    assert_eq!(world.control("a").lifecycles.started.len(), 0);
    assert_eq!(outcome(&mut world, &task.0), Outcome::Unknown(Reason::LinkLost));
    world.connect("a");
    world.advance(SECOND);
    assert_eq!(world.control("a").lifecycles.started.get(&task), Some(&1));
    // The retried start gets a reply but is not reported again.
    let repeat = world.proxy_call(task.0.clone(), start_attempt(3), 30 * SECOND);
    world.submit("a", repeat);
    world.settle();
    assert_eq!(world.control("a").lifecycles.started[&task], 1);
}
