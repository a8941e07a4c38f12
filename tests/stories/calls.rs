//! Labels and requests.

use std::time::Duration;

use futures_util::future::join_all;
use phalanx::{CallError, CallOptions, Reason};
use tests::{Story, StoryRequest, soon, until};
use tokio::time::Instant;

use crate::stories::fixture::Fault;
use crate::stories::{Fixture, WORKER, run_with_each_fault};

fn within(milliseconds: u64) -> CallOptions {
    CallOptions { deadline: Duration::from_millis(milliseconds), ..CallOptions::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn labels_are_set_replaced_and_removed() {
    run_with_each_fault(async |fixture, fault| {
        let worker = fixture.worker(WORKER).await;
        let set = |text: &str| worker.set_labels(text.parse().unwrap());
        set("main;group=a;gpu").await.unwrap();
        fixture.inject(WORKER, fault).await;
        assert_eq!(worker.labels().await.unwrap(), "main;group=a;gpu".parse().unwrap());
        set("main;group=b").await.unwrap();
        assert_eq!(worker.labels().await.unwrap(), "main;group=b".parse().unwrap());
        // The worker's current owner has the labels too, so they appear in the node list.
        until("the list shows the labels", async || {
            let listed = fixture.any_client().await.nodes().await.unwrap().nodes;
            listed
                .iter()
                .any(|node| node.node.as_str() == WORKER && node.labels == "main;group=b".parse().unwrap())
        })
        .await;
        set("").await.unwrap();
        assert!(worker.labels().await.unwrap().is_empty());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_succeed_fail_and_panic() {
    run_with_each_fault(async |fixture, fault| {
        let worker = fixture.worker(WORKER).await;
        for round in 0..2 {
            assert_eq!(worker.request::<Story>(StoryRequest::Add(2, 40 + round)).await, Ok(42 + round));
            let failed = worker.request::<Story>(StoryRequest::Fail("no".into())).await;
            assert_eq!(failed, Err(CallError::Failed("no".into())));
            let panicked =
                worker.request::<Story>(StoryRequest::Panic("injected request panic".into())).await;
            assert_eq!(panicked, Err(CallError::Aborted(Reason::Panicked("injected request panic".into()))));
            if round == 0 {
                fixture.inject(WORKER, fault).await;
            }
        }
    })
    .await;
}

/// A fault occurs while a slow request is running. The request starts exactly once, and either succeeds or
/// has an unknown outcome.
#[tokio::test(flavor = "multi_thread")]
async fn slow_request_runs_once_across_fault() {
    let number = std::sync::atomic::AtomicU64::new(0);
    run_with_each_fault(async |fixture, fault| {
        let number = number.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let worker = fixture.worker(WORKER).await;
        let request = tokio::spawn({
            let worker = worker.clone();
            async move { worker.request::<Story>(StoryRequest::Later(number, 2_000)).await }
        });
        until("the request has started", async || {
            worker.request::<Story>(StoryRequest::Begun(number)).await == Ok(1)
        })
        .await;
        fixture.inject(WORKER, fault).await;
        let answer = soon("the request ends", request).await.unwrap();
        match (fault, &answer) {
            (Fault::None | Fault::OwnerKilled, Ok(answer)) => assert_eq!(*answer, number),
            // A cut link takes longer to detect than the call's retry timeout.
            (Fault::OwnerKilled | Fault::LinkCut, Err(CallError::Unknown(_))) => {}
            (Fault::LinkCut, Ok(answer)) => assert_eq!(*answer, number),
            _ => panic!("{fault:?}: {answer:?}"),
        }
        assert_eq!(
            worker.request::<Story>(StoryRequest::Begun(number)).await,
            Ok(1),
            "the request should start exactly once"
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn request_deadline_is_enforced() {
    run_with_each_fault(async |fixture, fault| {
        let worker = fixture.worker(WORKER).await;
        for round in 0..2 {
            let in_time =
                worker.clone().with(within(1_000)).request::<Story>(StoryRequest::Later(1, 100)).await;
            assert_eq!(in_time, Ok(1));
            let since = Instant::now();
            let late =
                worker.clone().with(within(100)).request::<Story>(StoryRequest::Later(2, 60_000)).await;
            assert_eq!(late, Err(CallError::Aborted(Reason::DeadlineExceeded)));
            assert!(
                since.elapsed() < Duration::from_secs(20),
                "the deadline should end the call before the handler returns"
            );
            if round == 0 {
                fixture.inject(WORKER, fault).await;
            }
        }
    })
    .await;
}

/// Blocking every handler thread for longer than the heartbeat timeout delays neither heartbeats nor other
/// requests.
#[tokio::test(flavor = "multi_thread")]
async fn blocking_handlers_delay_no_heartbeat_or_other_request() {
    let fixture = Fixture::start(&[WORKER]).await;
    let (owner, generation) = fixture.owner(WORKER).await;
    let worker = fixture.worker(WORKER).await.with(within(120_000));
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let blocked: Vec<_> = (0..threads)
        .map(|_| {
            let worker = worker.clone();
            tokio::spawn(async move { worker.request::<Story>(StoryRequest::Block(30_000)).await })
        })
        .collect();
    let mut requests = 0;
    while blocked.iter().any(|call| !call.is_finished()) {
        requests += 1;
        let soon = worker.clone().with(within(10_000));
        assert_eq!(soon.request::<Story>(StoryRequest::Add(requests, 1)).await, Ok(requests + 1));
        assert_eq!(soon.status().await, Ok(phalanx::NodeStatus::Ready));
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
    for answer in join_all(blocked).await {
        assert_eq!(answer.unwrap(), Ok(30_000));
    }
    assert!(requests > 20, "too few requests completed while the handlers were blocked: {requests}");
    assert_eq!(
        fixture.owner(WORKER).await,
        (owner, generation),
        "the worker should keep its owner and generation"
    );
}
