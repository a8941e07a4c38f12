//! A task's events arrive once and in order, its commands arrive in order, and it ends exactly once, with a
//! reason.

use std::time::Duration;

use futures_util::future::join_all;
use phalanx::{CallError, Reason, TaskError};
use tests::{EntryKind, Probe, ProbeCommand, ProbeError, ProbeEvent, RecordEntry, Work, shared, soon};

const WORKER: &str = "shared-w3";

/// Asserts that `entries` are the numbers 1 to `last`, once each and in order, followed by `end`. Also checks
/// that the event handler's state was never lost, and that no event was applied to it twice.
fn assert_complete(entries: &[RecordEntry], last: u64, end: &Result<String, TaskError<ProbeError>>) {
    let expected = (1..=last).map(|number| EntryKind::Event(ProbeEvent::Number(number)));
    let expected: Vec<EntryKind> = expected.chain([EntryKind::Ended(end.clone())]).collect();
    let actual: Vec<EntryKind> = entries.iter().map(|seen| seen.what.clone()).collect();
    assert_eq!(actual, expected);
    assert!(entries.iter().zip(1..).all(|(seen, number)| seen.sequence == number), "{entries:?}");
    assert!(entries.iter().zip(0..).all(|(seen, before)| seen.before == before), "{entries:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn events_arrive_once_in_order_and_every_caller_gets_output() {
    let controls = shared().owner_and_non_owner(WORKER);
    for control in &controls {
        let task = shared().through(control, WORKER).start::<Probe>(Work::Count(500)).await.unwrap();
        let end = Ok("counted to 500".to_owned());
        let (first, second) =
            soon("both callers get the output", async { tokio::join!(task.output(), task.output()) }).await;
        assert_eq!((first, second), (end.clone(), end.clone()));
        let entries = shared().record.wait_ended(task.id()).await;
        assert_complete(&entries, 500, &end);
        assert!(
            entries.iter().all(|seen| seen.control == controls[0]),
            "only the owner should handle events"
        );
        assert_eq!(soon("the output is still available", task.output()).await, end);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_tasks_have_separate_events() {
    let counts = (0..24_u64).map(|number| {
        let control = if number % 2 == 0 { "shared-c1" } else { "shared-c2" };
        let worker = ["shared-w1", "shared-w2", "shared-c1"][usize::try_from(number % 3).unwrap()];
        let handle = shared().through(control, worker);
        async move { (10 + number, handle.start::<Probe>(Work::Count(10 + number)).await.unwrap()) }
    });
    for (last, task) in join_all(counts).await {
        let end = soon("a task ends", task.output()).await;
        assert_eq!(end, Ok(format!("counted to {last}")));
        assert_complete(&shared().record.wait_ended(task.id()).await, last, &end);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_arrive_in_send_order() {
    for control in shared().owner_and_non_owner(WORKER) {
        let task = shared().through(&control, WORKER).start::<Probe>(Work::Listen).await.unwrap();
        // All commands are in flight at once. They are polled, and therefore sent, in this order.
        let replies =
            soon("all commands get replies", join_all((1..=40).map(|n| task.command(ProbeCommand::Note(n)))))
                .await;
        let expected: Vec<_> = (1..=40).map(Ok).collect();
        assert_eq!(replies, expected);
        assert_eq!(
            task.command(ProbeCommand::Refuse("not so".into())).await,
            Err(CallError::Failed(ProbeError("not so".into())))
        );
        assert_eq!(task.command(ProbeCommand::Finish).await, Ok(0));
        let noted: Vec<String> = (1..=40).map(|n: u64| n.to_string()).collect();
        assert_eq!(soon("the task ends", task.output()).await, Ok(noted.join(" ")));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn other_handles_make_no_command_fail() {
    for control in shared().owner_and_non_owner(WORKER) {
        let worker = shared().through(&control, WORKER);
        let task = worker.start::<Probe>(Work::Listen).await.unwrap();
        assert_eq!(task.command(ProbeCommand::Note(1)).await, Ok(1));

        // The worker tracks 64 streams of commands for a task.
        for _ in 0..70 {
            let other = worker.task::<Probe>(task.id()).await.unwrap();
            let reply = other.command(ProbeCommand::Refuse("no".into())).await;
            assert_eq!(reply, Err(CallError::Failed(ProbeError("no".into()))));
        }

        let commands = (2..=20).map(|number| task.command(ProbeCommand::Note(number)));
        let replies = soon("all commands get replies", join_all(commands)).await;
        assert_eq!(replies, Vec::from_iter((2..=20).map(Ok)));
        task.kill().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stopped_task_returns_its_own_result() {
    for control in shared().owner_and_non_owner(WORKER) {
        let task = shared().through(&control, WORKER).start::<Probe>(Work::Listen).await.unwrap();
        assert_eq!(task.command(ProbeCommand::Note(5)).await, Ok(1));
        assert_eq!(task.stop(Duration::from_secs(60)).await, Ok(()));
        let end = Err(TaskError::Failed(ProbeError("stopped after 5".into())));
        assert_eq!(soon("the task ends", task.output()).await, end);
        let entries = shared().record.wait_ended(task.id()).await;
        assert_complete(&entries, 0, &end);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn task_that_ignores_stop_is_dropped_after_grace() {
    for control in shared().owner_and_non_owner(WORKER) {
        let number = shared().ledger.number();
        let task = shared().through(&control, WORKER).start::<Probe>(Work::Deaf(number)).await.unwrap();
        shared().ledger.wait_begun(number).await;
        assert_eq!(task.stop(Duration::from_millis(200)).await, Ok(()));
        assert_eq!(soon("the task is dropped", task.output()).await, Err(TaskError::Stopped));
        shared().ledger.wait_dropped(number).await;
        let entries = shared().record.wait_ended(task.id()).await;
        assert_complete(&entries, 0, &Err(TaskError::Stopped));
        let late = task.command(ProbeCommand::Finish).await.unwrap_err();
        assert!(matches!(late.reason(), Some(Reason::TaskEnded | Reason::NoSuchTask)), "{late:?}");
    }
}
