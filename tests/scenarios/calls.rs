//! Each outcome of a call has its own type, whether the call is made on the worker's owner or forwarded by
//! another control node.

use std::time::Duration;

use phalanx::{CallError, CallOptions, JobClass, JobHandler, NodeId, Nothing, Reason, TaskError};
use tests::{Cluster, Probe, ProbeError, ProbeRequest, shared, soon, until};
use tokio::time::Instant;

/// A job class that no worker has a handler for.
struct Unhandled;

/// A job class whose handler implements no methods.
struct Unimplemented;

/// The next version of [`Probe`].
struct ProbeNext;

macro_rules! text_class {
    ($class:ident, $name:expr, $version:literal) => {
        impl JobClass for $class {
            const NAME: &'static str = $name;
            const VERSION: u32 = $version;
            type Request = String;
            type Reply = String;
            type Task = String;
            type Output = String;
            type Command = Nothing;
            type CommandReply = Nothing;
            type Event = Nothing;
            type Error = Nothing;
        }
    };
}

text_class!(Unhandled, "unheard", 1);
text_class!(Unimplemented, "silent", 1);
text_class!(ProbeNext, Probe::NAME, 2);

struct EmptyHandler;

impl JobHandler<Unimplemented> for EmptyHandler {}

/// The worker of the shared cluster that these tests call by default.
const WORKER: &str = "shared-w1";

fn not_executed<T, E>(reason: Reason) -> Result<T, CallError<E>> {
    Err(CallError::NotExecuted(reason))
}

#[tokio::test(flavor = "multi_thread")]
async fn unsupported_call_is_refused_with_reason() {
    let mut cluster = Cluster::start(&["take-c1", "take-c2"], &["take-w"]).await;
    let mute = cluster.worker_builder("take-mute").job::<Unimplemented>(EmptyHandler).start().await.unwrap();
    cluster.adopt_worker(mute);
    cluster.settled().await;

    for control in cluster.owner_and_non_owner("take-w") {
        let probe = cluster.through(&control, "take-w");
        let text = String::from("?");
        assert_eq!(probe.request::<Unhandled>(text.clone()).await, not_executed(Reason::NoSuchClass));
        let other = Reason::OtherVersion { ours: 2, theirs: 1 };
        assert_eq!(probe.request::<ProbeNext>(text.clone()).await, not_executed(other.clone()));
        assert_eq!(probe.start::<ProbeNext>(text.clone()).await.map(|_| ()), not_executed(other));
        assert_eq!(
            probe.start::<Unhandled>(text.clone()).await.map(|_| ()),
            not_executed(Reason::NoSuchClass)
        );

        let mute = cluster.through(&control, "take-mute");
        let refused = mute.request::<Unimplemented>(text.clone()).await.unwrap_err();
        assert_eq!(refused.reason(), Some(&Reason::NotSupported), "{refused:?}");
        // The worker finds out that a task is unsupported only after starting it, so the error is the task's
        // result.
        let task = mute.start::<Unimplemented>(text).await.unwrap();
        let end = soon("the unsupported task ends", task.output()).await;
        assert_eq!(end, Err(TaskError::Aborted(Reason::NotSupported)));
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_request_is_not_sent() {
    for control in shared().owner_and_non_owner(WORKER) {
        let (number, fits) = (shared().ledger.number(), shared().ledger.number());
        let handle = shared().through(&control, WORKER);
        let answer = handle.request::<Probe>(ProbeRequest::Echo(number, "x".repeat(1 << 20))).await;
        let Err(CallError::NotExecuted(Reason::TooLarge { bytes, bytes_max })) = answer else {
            panic!("{answer:?}")
        };
        assert!(bytes > bytes_max && bytes_max == 1 << 20, "{bytes} {bytes_max}");
        // A request just under the limit succeeds, and so does its response.
        let text = "x".repeat((1 << 20) - 128);
        let answer = handle.request::<Probe>(ProbeRequest::Echo(fits, text.clone())).await.unwrap();
        assert!(answer.text == text);
        assert_eq!((shared().ledger.begun(number), shared().ledger.begun(fits)), (0, 1));
        // The size is checked before the worker is looked up.
        let unknown = shared()
            .through(&control, "nobody")
            .request::<Probe>(ProbeRequest::Fail("x".repeat(1 << 20)))
            .await;
        assert!(matches!(unknown, Err(CallError::NotExecuted(Reason::TooLarge { .. }))), "{unknown:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn handler_error_is_returned_to_caller() {
    for control in shared().owner_and_non_owner(WORKER) {
        let answer =
            shared().through(&control, WORKER).request::<Probe>(ProbeRequest::Fail("no".into())).await;
        assert_eq!(answer, Err(CallError::Failed(ProbeError("no".into()))));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn deadline_drops_handler_and_fails_call() {
    let options = CallOptions { deadline: Duration::from_millis(300), ..CallOptions::default() };
    for control in shared().owner_and_non_owner(WORKER) {
        let handle = shared().through(&control, WORKER).with(options.clone());
        until("the worker reports the deadline before the caller times out", async || {
            let (number, since) = (shared().ledger.number(), Instant::now());
            let answer = handle.request::<Probe>(ProbeRequest::Hang(number)).await.unwrap_err();
            let took = since.elapsed();
            // The call is guaranteed to return within one second of its deadline. Allow one more second for a
            // loaded machine.
            assert!(took < options.deadline + Duration::from_secs(2), "{took:?}");
            assert_eq!(answer.reason(), Some(&Reason::DeadlineExceeded), "{answer:?}");
            let is_from_worker = matches!(answer, CallError::Aborted(_));
            if is_from_worker {
                assert!(took >= options.deadline, "{took:?}");
                shared().ledger.wait_dropped(number).await;
            }
            is_from_worker
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn dropping_call_cancels_request() {
    for control in shared().owner_and_non_owner(WORKER) {
        let number = shared().ledger.number();
        let handle = shared().through(&control, WORKER);
        tokio::select! {
            biased;
            answer = handle.request::<Probe>(ProbeRequest::Hang(number)) => panic!("{answer:?}"),
            () = shared().ledger.wait_begun(number) => {}
        }
        shared().ledger.wait_dropped(number).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn busy_worker_refuses_requests_until_it_has_capacity() {
    let mut config = phalanx::Config::default();
    config.jobs.running_requests_max = 2;
    let cluster = Cluster::start_with(config, &["full-c1"], &["full-w"]).await;
    let handle = cluster.through("full-c1", "full-w");
    let hang = |number| {
        let handle = handle.clone();
        tokio::spawn(async move { handle.request::<Probe>(ProbeRequest::Hang(number)).await })
    };
    let (first, second) = (hang(1), hang(2));
    cluster.ledger.wait_begun(1).await;
    cluster.ledger.wait_begun(2).await;
    let third = handle.request::<Probe>(ProbeRequest::Hang(3)).await;
    assert!(matches!(third, Err(CallError::NotExecuted(Reason::Busy(_)))), "{third:?}");
    first.abort();
    until("the worker has capacity again", async || {
        handle.request::<Probe>(ProbeRequest::Echo(4, String::new())).await.is_ok()
    })
    .await;
    assert_eq!(cluster.ledger.begun(3), 0);
    second.abort();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_on_stopped_control_node_fail_with_shutting_down() {
    let mut cluster = Cluster::start(&["over-c1", "over-c2"], &["over-w"]).await;
    let hang = cluster.ledger.number();
    let control = cluster.take_control(&cluster.non_owner("over-w"));
    let handle = control.worker(NodeId::new("over-w").unwrap());
    let in_flight = tokio::spawn({
        let handle = handle.clone();
        async move { handle.request::<Probe>(ProbeRequest::Hang(hang)).await }
    });
    cluster.ledger.wait_begun(hang).await;
    soon("the control node shuts down", control.shutdown_within(Duration::from_secs(1))).await;
    let answer = soon("the in-flight call ends", in_flight).await.unwrap();
    assert_eq!(answer, Err(CallError::Unknown(Reason::ShuttingDown)));
    let answer =
        soon("a later call is refused", handle.request::<Probe>(ProbeRequest::Echo(0, String::new()))).await;
    assert_eq!(answer, not_executed(Reason::ShuttingDown));
    cluster.shutdown().await;
}
