//! `wait_ready` returns once a new node is ready, or explains why it is not.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use phalanx::prelude::*;
use phalanx::{NodeStatus, ReadyError};
use tests::{OWN_ADDRESS, soon};

job_class! {
    struct Adder = "adder", version 1 { request: u64 => u64, task: u64 => u64, event: u64, error: AnyError }
}

fn control(secret: &Secret) -> phalanx::ControlBuilder {
    Control::builder("ready", secret).id("ready-c").listen("127.0.0.1:0")
}

/// Starts a worker that cannot become ready, and returns the error message of `wait_ready`.
async fn ready_error(builder: phalanx::WorkerBuilder) -> String {
    let worker = builder.start().await.unwrap();
    soon("`wait_ready` fails", worker.wait_ready()).await.unwrap_err().to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_without_owner_reports_why() {
    let (secret, other) = (Secret::random(), Secret::random());
    let control = control(&secret).start().await.unwrap();
    let worker = |secret: &Secret| Worker::builder("ready", secret).listen("127.0.0.1:0");
    // The last worker has no peer addresses. All three wait out the same ten seconds concurrently.
    let (wrong_secret, unreachable, no_peers) = tokio::join!(
        ready_error(worker(&other).peers(control.local_addr())),
        ready_error(worker(&secret).peers("127.0.0.1:1, localhost:1")),
        ready_error(worker(&secret).peers("")),
    );
    let address = control.local_addr().to_string();
    assert!(wrong_secret.contains(&address) && wrong_secret.contains("secret"), "{wrong_secret}");
    assert!(
        unreachable.contains("127.0.0.1:1: its host reports that no process listens on that port"),
        "{unreachable}"
    );
    assert!(no_peers.contains("`peers`"), "{no_peers}");
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_waits_for_control_node_that_starts_later() {
    // A node must be able to bind its address again at once.
    if test_kit::rerun_in_own_process() {
        return;
    }

    let secret = Secret::random();
    let first = control(&secret).listen(OWN_ADDRESS).start().await.unwrap();
    let address = first.local_addr();
    first.shutdown().await;
    let worker = Worker::builder("ready", &secret).peers(vec![address]).start().await.unwrap();
    let waiting = tokio::spawn({
        let worker = worker.clone();
        async move { worker.wait_ready().await }
    });
    let control = control(&secret).listen(&address.to_string()).start().await.unwrap();
    soon("the worker is ready", waiting).await.unwrap().unwrap();
    control.worker(worker.id()).status().await.unwrap();
    worker.standby().await;
    assert_eq!(worker.status(), NodeStatus::Standby, "the status change should be visible immediately");
    assert!(matches!(worker.wait_ready().await, Err(ReadyError::AtRest { status: NodeStatus::Standby, .. })));
    worker.shutdown().await;
    assert_eq!(worker.wait_ready().await, Err(ReadyError::Stopped));
}

#[tokio::test(flavor = "multi_thread")]
async fn control_node_is_ready_once_expected_peers_join() {
    let secret = Secret::random();
    let first = control(&secret).expected_controls(2).form_deadline(Duration::from_millis(100));
    let first = first.start().await.unwrap();
    let error = soon("the formation deadline passes", first.wait_ready()).await.unwrap_err();
    assert!(error.to_string().contains("only 1 of 2 expected control nodes"), "{error}");
    let second = control(&secret).id("ready-d").peers(first.local_addr()).expected_controls(2);
    let second = second.job::<Adder>(request_fn(async |number| Ok(number + 1))).start().await.unwrap();
    soon("the second control node is ready", second.wait_ready()).await.unwrap();
    soon("the first control node is ready", first.wait_ready()).await.unwrap();
    assert_eq!(first.worker(second.id()).request::<Adder>(1).await.unwrap(), 2);
    second.shutdown().await;
    assert_eq!(second.wait_ready().await, Err(ReadyError::Stopped));
}

#[tokio::test(flavor = "multi_thread")]
async fn handler_closures_share_captured_state() {
    let (secret, sum, event_sum) =
        (Secret::random(), Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
    let handler_sum = event_sum.clone();
    let control = control(&secret)
        .events::<Adder>(event_fn(async move |number| {
            handler_sum.fetch_add(number, Ordering::Relaxed);
        }))
        .start()
        .await
        .unwrap();
    let adds = sum.clone();
    let requests = request_fn(async move |number| match adds.fetch_add(number, Ordering::Relaxed) + number {
        sum if sum > 10 => Err("that is too much")?,
        sum => Ok(sum),
    });
    let tasks = task_fn(async move |cx: TaskContext<Adder>, number| {
        cx.emit(number).await?;
        Ok(sum.load(Ordering::Relaxed) + number)
    });
    let worker = Worker::builder("ready", &secret).peers(control.local_addr());
    let worker = worker.job::<Adder>(tasks.with(requests)).start().await.unwrap();
    soon("the worker is ready", worker.wait_ready()).await.unwrap();
    let adder = control.worker(worker.id());
    assert_eq!(adder.request::<Adder>(3).await.unwrap(), 3);
    assert_eq!(
        adder.request::<Adder>(4).await.unwrap(),
        7,
        "each call should see the effects of earlier ones"
    );
    let error = adder.request::<Adder>(5).await.unwrap_err();
    assert_eq!(error.to_string(), "the job failed: that is too much");
    assert_eq!(adder.start::<Adder>(100).await.unwrap().output().await.unwrap(), 112);
    tests::until("the event is handled", async || event_sum.load(Ordering::Relaxed) == 100).await;
}
