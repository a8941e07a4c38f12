//! Tests the result that each kind of caller gets when its worker is lost, on every route into the cluster.
//! The result must arrive as soon as the worker's owner detects the loss, or when the caller's retry timeout
//! expires.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use phalanx::{
    Boot, CallOptions, Control, Forgotten, JobClass, JobHandler, NodeId, NodeStatus, Nothing, RequestContext,
    Signal, Spawn, TaskContext, WorkerHandle,
};
use phalanx_base::{Generation, Lane, Role, Work};
use phalanx_jobs::wire::Frame;
use phalanx_jobs::{Carrier, CarrierLost, FrameSink, FrameSource, Gateway, LinkNumber, Stream};
use phalanx_sim::{self as sim, Cluster, Effect, Fault};
use tokio::sync::mpsc;
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

/// Time that the worker takes for every request, command and task.
const WORK: Duration = Duration::from_secs(40);

/// The extra time allowed for a caller's result to arrive. It counts from when the worker's owner detects
/// that the worker is lost, or from the end of the retry timeout.
const MARGIN: Duration = Duration::from_secs(2);

/// The retry timeout of callers that wait longer than the default.
const LONG_RETRY_TIMEOUT: Duration = Duration::from_secs(25);

/// A job class whose requests, commands, transfers and tasks all take [`WORK`].
struct Slow;

impl JobClass for Slow {
    const NAME: &'static str = "slow";
    const VERSION: u32 = 1;
    type Request = ();
    type Reply = ();
    type Task = ();
    type Output = ();
    type Command = ();
    type CommandReply = ();
    type Event = Nothing;
    type Error = String;
}

impl JobHandler<Slow> for Slow {
    async fn request(&self, _: RequestContext, (): ()) -> Result<(), String> {
        sleep(WORK).await;
        Ok(())
    }

    async fn task(&self, cx: TaskContext<Slow>, (): ()) -> Result<(), String> {
        let mut work = std::pin::pin!(sleep(WORK));
        let (mut replies, mut incoming, mut outgoing) = (Vec::new(), Vec::new(), Vec::new());
        loop {
            tokio::select! {
                biased;
                () = &mut work => break,
                Some(transfer) = cx.transfer() => incoming.push(transfer),
                Some(transfer) = cx.outgoing() => outgoing.push(transfer),
                signal = cx.recv() => match signal {
                    Some(Signal::Command((), reply)) => replies.push(reply),
                    Some(_) => {}
                    None => return Err("stopped".to_owned()),
                },
            }
        }
        for reply in replies {
            reply.send(Ok(())).await;
        }
        for mut transfer in incoming {
            while transfer.next().await.is_some() {}
        }
        for transfer in outgoing {
            // The transfer's reader may be gone.
            let _ = transfer.finish().await;
        }
        Ok(())
    }
}

/// The kind of call that a caller waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CallKind {
    Request,
    Command,
    Output,
    /// Waits for a task's output with [`LONG_RETRY_TIMEOUT`].
    OutputWithLongRetry,
    /// Waits for a task's output with a retry timeout of zero.
    OutputWithoutRetry,
    Send,
    Fetch,
}

const ALL: [CallKind; 7] = [
    CallKind::Request,
    CallKind::Command,
    CallKind::Output,
    CallKind::OutputWithLongRetry,
    CallKind::OutputWithoutRetry,
    CallKind::Send,
    CallKind::Fetch,
];

impl CallKind {
    fn retry_timeout(self) -> Duration {
        match self {
            Self::OutputWithLongRetry => LONG_RETRY_TIMEOUT,
            Self::OutputWithoutRetry => Duration::ZERO,
            _ => CallOptions::default().patience,
        }
    }

    fn is_output(self) -> bool {
        matches!(self, Self::Output | Self::OutputWithLongRetry | Self::OutputWithoutRetry)
    }

    fn is_transfer(self) -> bool {
        matches!(self, Self::Send | Self::Fetch)
    }

    /// Makes the call and returns its result as text.
    async fn call(self, worker: WorkerHandle) -> String {
        let retry_timeout = self.retry_timeout();
        let worker = worker.with(CallOptions {
            deadline: 2 * WORK,
            patience: retry_timeout,
            ..CallOptions::default()
        });
        if self == Self::Request {
            return describe(worker.request::<Slow>(()).await);
        }
        let task = worker.start::<Slow>(()).await.unwrap();
        match self {
            Self::Command => describe(task.command(()).await),
            Self::Send => {
                let chunks = futures_util::stream::once(async {
                    sleep(WORK / 2).await;
                    Ok::<_, !>(Bytes::from_static(b"late"))
                });
                describe(task.send(chunks).await)
            }
            Self::Fetch => match task.fetch("").await {
                Ok(mut fetch) => describe(fetch.next().await.unwrap_or(Ok(Bytes::new()))),
                Err(error) => describe(Err::<(), _>(error)),
            },
            _ => describe(task.output().await),
        }
    }
}

fn describe<T, E: Debug>(end: Result<T, E>) -> String {
    end.map_or_else(|error| format!("{error:?}"), |_| SUCCESS.to_owned())
}

const SUCCESS: &str = "the answer";
const NOT_CONNECTED: &str = "Unknown(NotConnected)";

/// The result that one caller received, and the time at which it arrived.
struct Outcome {
    kind: CallKind,
    route: &'static str,
    result: String,
    at: Duration,
}

impl Outcome {
    /// Asserts that the caller got the expected result, no earlier than `after` and no later than [`MARGIN`]
    /// past `by`.
    fn check(&self, expected: &str, after: Duration, by: Duration) {
        let Self { kind, route, at, .. } = self;
        assert_eq!(self.result, expected, "{kind:?} via {route} at {at:?}");
        assert!(
            (after..by + MARGIN).contains(at),
            "{kind:?} via {route} returned at {at:?}, expected between {after:?} and {by:?}"
        );
    }
}

/// Starts every kind of call to a worker on every route: through its owner, another control node and a
/// gateway. Then injects a fault, and passes each caller's outcome to `check`. `check` also receives the time
/// value returned by `inject`, such as the time at which the owner detected the loss.
fn run_callers(inject: &impl AsyncFn(&Cluster, &Control) -> Duration, check: impl Fn(&Outcome, Duration)) {
    let sim = sim::cluster().controls(2).workers(1).worker(|builder, _| builder.job::<Slow>(Slow));
    sim.run(async |cluster| {
        cluster.formed().await;
        let controls = [1, 2].map(|number| cluster.control(number).unwrap());
        let owner = controls[0].ownership().borrow().acting_owner(&worker()).unwrap();
        let [owner, other] = match owner == *controls[0].id() {
            true => controls,
            false => {
                let [first, second] = controls;
                [second, first]
            }
        };
        let gateway = gateway(&other);
        let routes = [
            ("its owner", owner.worker(worker())),
            ("another control node", other.worker(worker())),
            ("a gateway", gateway.worker(worker())),
        ];
        let callers =
            routes.iter().flat_map(|(route, handle)| ALL.map(|kind| (*route, handle.clone(), kind)));
        let callers: Vec<_> = callers
            .map(|(route, handle, kind)| {
                let cluster = cluster.clone();
                tokio::spawn(async move {
                    let result = kind.call(handle).await;
                    Outcome { kind, route, result, at: cluster.elapsed() }
                })
            })
            .collect();
        cluster.sleep(3 * SECOND).await;
        let detected_at = inject(&cluster, &owner).await;
        for outcome in join_all(callers).await {
            check(&outcome.unwrap(), detected_at);
        }
    });
}

/// Waits until the owner reports the worker as disconnected, and returns the time at which it did.
async fn wait_for_disconnect(cluster: &Cluster, owner: &Control) -> Duration {
    loop {
        let workers = owner.workers().await;
        let is_missed = |status| matches!(status, NodeStatus::NotConnected | NodeStatus::Stopped);
        if workers.iter().any(|info| info.worker == worker() && is_missed(info.status)) {
            return cluster.elapsed();
        }
        cluster.sleep(SECOND / 20).await;
    }
}

fn crash() -> Fault {
    Fault::Crash { node: "worker-1".to_owned(), silent: false, wipe: false }
}

fn cut() -> Fault {
    let to = vec!["control-1".to_owned(), "control-2".to_owned()];
    Fault::Network { effect: Effect::Cut, from: vec!["worker-1".to_owned()], to, both_ways: true }
}

#[test]
fn callers_fail_when_their_worker_is_killed() {
    let killed = async |cluster: &Cluster, owner: &Control| {
        for number in [1, 2] {
            // An operator cannot evict a live worker. The refused eviction must not affect callers that learn
            // of the loss later.
            assert_eq!(cluster.control(number).unwrap().forget(worker()).await, Forgotten::Connected);
        }
        cluster.fault(crash(), 100 * SECOND);
        wait_for_disconnect(cluster, owner).await
    };
    run_callers(&killed, |outcome, detected_at| match outcome.kind {
        kind if kind.is_output() => outcome.check(
            NOT_CONNECTED,
            detected_at + kind.retry_timeout() - SECOND / 10,
            detected_at + kind.retry_timeout(),
        ),
        kind if kind.is_transfer() => outcome.check("LinkLost", Duration::ZERO, detected_at),
        _ => outcome.check(NOT_CONNECTED, Duration::ZERO, detected_at),
    });
}

#[test]
fn tasks_are_lost_when_their_killed_worker_is_evicted() {
    let evicted = async |cluster: &Cluster, owner: &Control| {
        cluster.fault(crash(), 100 * SECOND);
        wait_for_disconnect(cluster, owner).await;
        cluster.sleep(SECOND).await;
        assert_eq!(owner.forget(worker()).await, Forgotten::Dropped);
        cluster.elapsed()
    };
    run_callers(&evicted, |outcome, detected_at| match outcome.kind {
        CallKind::Output | CallKind::OutputWithLongRetry => {
            outcome.check("Lost", detected_at - SECOND / 10, detected_at)
        }
        kind if kind.is_transfer() => outcome.check("LinkLost", Duration::ZERO, detected_at),
        _ => outcome.check(NOT_CONNECTED, Duration::ZERO, detected_at),
    });
}

#[test]
fn calls_survive_a_brief_network_cut() {
    let cut_off = async |cluster: &Cluster, _: &Control| {
        cluster.during(cut(), 5 * SECOND).await;
        cluster.elapsed()
    };
    run_callers(&cut_off, |outcome, detected_at| outcome.check(SUCCESS, detected_at, detected_at + WORK));
}

#[test]
fn calls_resume_when_a_lost_link_comes_back() {
    let cut_off = async |cluster: &Cluster, owner: &Control| {
        cluster.fault(cut(), 13 * SECOND);
        wait_for_disconnect(cluster, owner).await
    };
    run_callers(&cut_off, |outcome, detected_at| match outcome.kind {
        CallKind::OutputWithoutRetry => outcome.check("Unknown(LinkLost)", Duration::ZERO, detected_at),
        kind if kind.is_transfer() => outcome.check("LinkLost", Duration::ZERO, detected_at),
        _ => outcome.check(SUCCESS, detected_at, detected_at + WORK),
    });
}

#[test]
fn tasks_are_lost_when_their_worker_restarts() {
    let started_again = async |cluster: &Cluster, owner: &Control| {
        cluster.fault(crash(), 5 * SECOND);
        wait_for_disconnect(cluster, owner).await
    };
    run_callers(&started_again, |outcome, detected_at| match outcome.kind {
        CallKind::Output | CallKind::OutputWithLongRetry => {
            outcome.check("Lost", detected_at, detected_at + 5 * SECOND)
        }
        kind if kind.is_transfer() => outcome.check("LinkLost", Duration::ZERO, detected_at),
        _ => outcome.check(NOT_CONNECTED, Duration::ZERO, detected_at),
    });
}

fn worker() -> NodeId {
    "worker-1".parse().unwrap()
}

/// Returns a gateway for a client that is not a node and calls through this control node.
fn gateway(control: &Control) -> Gateway {
    let me = Boot { node: "program".parse().unwrap(), generation: Generation::from_u64(1) };
    Gateway::start(me, Arc::new(Memory(control.clone())), &OnTokio)
}

struct OnTokio;

impl Spawn for OnTokio {
    fn spawn(&self, work: Work) {
        drop(tokio::spawn(work));
    }

    fn spawn_user(&self, work: Work) {
        self.spawn(work);
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        work();
    }
}

/// An in-memory link to a control node, which is never lost.
struct Memory(Control);

impl Carrier for Memory {
    fn id(&self) -> LinkNumber {
        LinkNumber(1)
    }

    fn peer(&self) -> &Boot {
        self.0.boot()
    }

    fn role(&self) -> Role {
        Role::Control
    }

    fn open(&self, _: Lane) -> BoxFuture<'static, Result<Stream, CarrierLost>> {
        let ((to, from), (back, answers)) = (mpsc::channel(8), mpsc::channel(8));
        let theirs =
            Stream { sink: Box::new(FrameSender(Some(back))), source: Box::new(FrameReceiver(from)) };
        let control = self.0.clone();
        drop(tokio::spawn(async move { control.serve_gateway(theirs).await }));
        let ours = Stream { sink: Box::new(FrameSender(Some(to))), source: Box::new(FrameReceiver(answers)) };
        Box::pin(std::future::ready(Ok(ours)))
    }

    fn close(&self, _: &str) {}
}

struct FrameSender(Option<mpsc::Sender<Frame>>);

impl FrameSink for FrameSender {
    fn send<'a>(&'a mut self, frames: &'a [Frame]) -> BoxFuture<'a, Result<(), CarrierLost>> {
        Box::pin(async move {
            let sender = self.0.as_ref().ok_or(CarrierLost)?;
            for frame in frames {
                sender.send(frame.clone()).await.map_err(|_| CarrierLost)?;
            }
            Ok(())
        })
    }

    fn finish(&mut self) {
        self.0 = None;
    }
}

struct FrameReceiver(mpsc::Receiver<Frame>);

impl FrameSource for FrameReceiver {
    fn next(&mut self) -> BoxFuture<'_, Result<Option<Frame>, CarrierLost>> {
        Box::pin(async move { Ok(self.0.recv().await) })
    }
}
