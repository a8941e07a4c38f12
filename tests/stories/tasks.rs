//! Tasks and worker states.

use std::time::Duration;

use phalanx::{CallError, NodeStatus, Reason, TaskError, TaskId, TaskState};
use phalanx_operator::EventKind;
use tests::{Story, StoryTask, soon, until};

use crate::stories::fixture::{Fault, Fixture};
use crate::stories::{WORKER, run_with_each_fault};

#[tokio::test(flavor = "multi_thread")]
async fn running_task_accepts_commands_and_ended_task_refuses_them() {
    run_with_each_fault(async |fixture, fault| {
        let worker = fixture.worker(WORKER).await;
        let task = worker.start::<Story>(StoryTask::Listen).await.unwrap();
        assert_eq!(task.command(2).await.unwrap().0, 2);
        fixture.inject(WORKER, fault).await;
        assert_eq!(task.command(3).await.unwrap().0, 5, "the task should keep its state across the fault");
        task.stop(Duration::ZERO).await.unwrap();
        let end = soon("the task ends", task.output()).await.unwrap_err();
        assert!(matches!(end, TaskError::Stopped | TaskError::Failed(_)), "{end:?}");
        let late = task.command(4).await.unwrap_err();
        assert!(matches!(late.reason(), Some(Reason::TaskEnded)), "{late:?}");

        let task = worker.start::<Story>(StoryTask::Panic("injected task panic".into())).await.unwrap();
        let end = soon("the task ends", task.output()).await;
        assert_eq!(end, Err(TaskError::Aborted(Reason::Panicked("injected task panic".into()))));
        let details = worker.task_details(task.id()).await.unwrap().unwrap();
        assert!(
            details.end.unwrap().to_string().contains("injected task panic"),
            "the task details should contain the panic message"
        );
    })
    .await;
}

fn is_start(kind: &EventKind, id: &TaskId) -> bool {
    matches!(kind, EventKind::TaskStarted(started) if started.task == id.to_string())
}

fn is_end(kind: &EventKind, id: &TaskId, how: TaskState) -> bool {
    matches!(kind, EventKind::TaskStopped { task, state, .. } if task.task == id.to_string() && *state == how)
}

#[tokio::test(flavor = "multi_thread")]
async fn task_start_and_end_emit_events() {
    run_with_each_fault(async |fixture, fault| {
        let worker = fixture.worker(WORKER).await;
        let task = worker.start::<Story>(StoryTask::Listen).await.unwrap();
        until("the start event is emitted", async || {
            fixture.has_event(|kind| is_start(kind, task.id())).await
        })
        .await;
        fixture.inject(WORKER, fault).await;
        task.kill().await.unwrap();
        assert_eq!(soon("the task ends", task.output()).await, Err(TaskError::Killed));
        let killed = |kind: &EventKind| is_end(kind, task.id(), TaskState::Killed);
        until("the kill event is emitted", async || fixture.has_event(killed).await).await;

        let task = worker.start::<Story>(StoryTask::Panic("injected task panic".into())).await.unwrap();
        let failed = |kind: &EventKind| is_end(kind, task.id(), TaskState::Failed);
        until("the failure event is emitted", async || fixture.has_event(failed).await).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_goes_through_standby_stopped_and_ready() {
    run_with_each_fault(async |fixture, fault| {
        let worker = fixture.worker(WORKER).await;
        let task = worker.start::<Story>(StoryTask::Listen).await.unwrap();
        assert_eq!(worker.standby().await, Ok(NodeStatus::Standby));
        let refused = worker.start::<Story>(StoryTask::Listen).await.map(drop);
        assert_eq!(refused, Err(CallError::NotExecuted(Reason::NotReady(NodeStatus::Standby))));
        assert_eq!(
            task.command(7).await,
            Ok((7, Some(NodeStatus::Standby))),
            "the task should see the standby state and keep running"
        );
        fixture.inject(WORKER, fault).await;

        assert_eq!(worker.stop_tasks(Duration::from_secs(10)).await, Ok(NodeStatus::Stopping));
        let end = soon("the task ends", task.output()).await;
        assert_eq!(
            end,
            Err(TaskError::Failed("stopped at 7".into())),
            "the task should receive the stop signal"
        );
        until("the worker has stopped", async || worker.status().await == Ok(NodeStatus::Stopped)).await;
        assert_eq!(worker.take_tasks().await, Ok(NodeStatus::Ready));
        let task = worker.start::<Story>(StoryTask::Listen).await.unwrap();
        assert_eq!(task.command(0).await.unwrap().0, 0);
    })
    .await;
}

const CALLERS: usize = 8;
const CYCLES: usize = 50;

/// Several callers repeatedly start and stop tasks at the same time. Every caller must finish all its cycles,
/// even while a fault is injected.
#[tokio::test(flavor = "multi_thread")]
async fn eight_callers_start_and_stop_fifty_tasks_each() {
    run_with_each_fault(async |fixture: &mut Fixture, fault: Fault| {
        let worker = fixture.worker(WORKER).await;
        let callers: Vec<_> = (0..CALLERS)
            .map(|_| {
                let worker = worker.clone();
                tokio::spawn(async move {
                    let mut stopped = 0;
                    while stopped < CYCLES {
                        // A start with an unknown outcome may have left a task running. Such tasks are
                        // stopped below.
                        let Ok(task) = worker.start::<Story>(StoryTask::Listen).await else { continue };
                        while task.stop(Duration::from_secs(5)).await.is_err() {}
                        task.output().await.unwrap_err();
                        stopped += 1;
                    }
                })
            })
            .collect();
        fixture.inject(WORKER, fault).await;
        for caller in callers {
            soon("the caller finishes its cycles", caller).await.unwrap();
        }
        for left in worker.tasks().await.unwrap() {
            assert_ne!(fault, Fault::None, "no task should remain without a fault: {left:?}");
        }
        worker.stop_tasks(Duration::ZERO).await.unwrap();
        until("no task is running", async || worker.tasks().await.is_ok_and(|tasks| tasks.is_empty())).await;
        assert_eq!(worker.take_tasks().await, Ok(NodeStatus::Ready));
    })
    .await;
}
