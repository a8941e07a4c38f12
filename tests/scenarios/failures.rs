//! A panic or error in application code ends only that request or task, with a reason.

use std::time::Duration;

use futures_util::future::join_all;
use phalanx::{CallError, ClusterEvent, Config, NodeStatus, Reason, TaskError};
use tests::{Cluster, EntryKind, Probe, ProbeCommand, ProbeError, ProbeRequest, Work, shared, soon};
use tokio::time::Instant;

const WORKER: &str = "shared-w2";

#[tokio::test(flavor = "multi_thread")]
async fn panic_in_request_ends_only_that_request() {
    let ledger = &shared().ledger;
    for control in shared().owner_and_non_owner(WORKER) {
        let worker = shared().through(&control, WORKER);
        let task = worker.start::<Probe>(Work::Listen).await.unwrap();
        let number = ledger.number();
        let neighbour = tokio::spawn({
            let worker = worker.clone();
            async move { worker.request::<Probe>(ProbeRequest::Hang(number)).await }
        });
        ledger.wait_begun(number).await;

        let answer = worker.request::<Probe>(ProbeRequest::Panic("injected request panic".into())).await;
        assert_eq!(answer, Err(CallError::Aborted(Reason::Panicked("injected request panic".into()))));

        assert_eq!(task.command(ProbeCommand::Note(7)).await, Ok(1));
        let echo = worker.request::<Probe>(ProbeRequest::Echo(ledger.number(), "well".into())).await.unwrap();
        assert_eq!(echo.text, "well");
        assert!(!ledger.was_dropped(number) && !neighbour.is_finished());
        assert_eq!(shared().worker(WORKER).status(), NodeStatus::Ready);
        neighbour.abort();
        assert_eq!(task.command(ProbeCommand::Finish).await, Ok(0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn panic_or_error_in_task_ends_only_that_task() {
    let record = &shared().record;
    for control in shared().owner_and_non_owner(WORKER) {
        let worker = shared().through(&control, WORKER);
        let neighbour = worker.start::<Probe>(Work::Listen).await.unwrap();
        let task = worker.start::<Probe>(Work::Panic("injected task panic".into())).await.unwrap();
        let end = Err(TaskError::Aborted(Reason::Panicked("injected task panic".into())));
        assert_eq!(soon("the panicked task ends", task.output()).await, end);
        let entries = record.wait_ended(task.id()).await;
        assert_eq!(entries.iter().map(|seen| seen.what.clone()).collect::<Vec<_>>(), [EntryKind::Ended(end)]);

        let task = worker.start::<Probe>(Work::Fail("no".into())).await.unwrap();
        let end = Err(TaskError::Failed(ProbeError("no".into())));
        assert_eq!(soon("the failed task ends", task.output()).await, end);
        let late = task.command(ProbeCommand::Note(1)).await.unwrap_err();
        assert!(matches!(late.reason(), Some(Reason::TaskEnded | Reason::NoSuchTask)), "{late:?}");

        assert_eq!(neighbour.command(ProbeCommand::Note(7)).await, Ok(1));
        assert_eq!(neighbour.command(ProbeCommand::Finish).await, Ok(0));
        assert_eq!(soon("the other task ends", neighbour.output()).await, Ok("7".into()));
    }
}

/// How long the handlers block their threads. This is well above the heartbeat timeout, `SILENCE_MAX`.
const BLOCKED: Duration = Duration::from_secs(3);
const SILENCE_MAX: Duration = Duration::from_millis(1_750);

#[tokio::test(flavor = "multi_thread")]
async fn blocking_handlers_do_not_delay_heartbeats() {
    let mut config = Config::default();
    config.jobs.beat_interval = Duration::from_millis(250);
    config.jobs.silence_max = SILENCE_MAX;
    let cluster = Cluster::start_with(config, &["block-c1", "block-c2"], &["block-w1", "block-w2"]).await;
    let mut events: Vec<_> = cluster.controls().map(|control| control.subscribe()).collect();

    // Block the handlers of a worker and of a control node. The control node must keep routing calls.
    let threads = u64::try_from(std::thread::available_parallelism().map_or(1, usize::from)).unwrap();
    let mut blocked = Vec::new();
    for (worker, base) in [("block-w1", 0), ("block-c1", 100)] {
        for number in base..base + threads {
            let handle = cluster.through("block-c2", worker);
            let milliseconds = u64::try_from(BLOCKED.as_millis()).unwrap();
            blocked.push(tokio::spawn(async move {
                handle.request::<Probe>(ProbeRequest::Block(number, milliseconds)).await
            }));
            cluster.ledger.wait_begun(number).await;
        }
    }
    let since = Instant::now();
    for (control, number) in [("block-c1", 500), ("block-c2", 501)] {
        for worker in ["block-w2", "block-c2"] {
            let answer = cluster
                .through(control, worker)
                .request::<Probe>(ProbeRequest::Echo(number, "on".into()))
                .await;
            assert_eq!(answer.unwrap().text, "on");
        }
    }
    assert!(
        since.elapsed() < BLOCKED && blocked.iter().all(|call| !call.is_finished()),
        "blocked handlers delayed other calls"
    );
    for answer in join_all(blocked).await {
        assert_eq!(answer.unwrap().map(|answer| answer.text), Ok(String::new()));
    }
    assert!(since.elapsed() > SILENCE_MAX, "the handlers should block for longer than the heartbeat timeout");
    for events in &mut events {
        while let Ok(event) = tokio::time::timeout(Duration::ZERO, events.next()).await {
            let lost = matches!(&event, Some(ClusterEvent::Worker { status: NodeStatus::NotConnected, .. }));
            assert!(!lost, "a session was lost while a handler blocked: {event:?}");
        }
    }
    cluster.settled().await;
    cluster.shutdown().await;
}
