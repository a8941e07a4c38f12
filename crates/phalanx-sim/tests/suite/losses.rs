//! Tests the result that each kind of caller gets when its worker is lost, on every route into the cluster.
//! The result must arrive as soon as the worker's owner detects the loss, or when the caller's retry timeout
//! expires.

use std::convert::Infallible;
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

/// Time by which a result may lag behind the owner's detection of the loss, or behind the retry timeout.
const MARGIN: Duration = Duration::from_secs(2);

/// The retry timeout of callers that wait longer than the default.
const LONG: Duration = Duration::from_secs(25);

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
        let (mut replies, mut coming, mut going) = (Vec::new(), Vec::new(), Vec::new());
        loop {
            tokio::select! {
                biased;
                () = &mut work => break,
                Some(transfer) = cx.transfer() => coming.push(transfer),
                Some(transfer) = cx.outgoing() => going.push(transfer),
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
        for mut transfer in coming {
            while transfer.next().await.is_some() {}
        }
        for transfer in going {
            // The transfer's reader may be gone.
            let _ = transfer.finish().await;
        }
        Ok(())
    }
}

/// The kind of call that a caller waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Asks {
    Request,
    Command,
    Output,
    /// Waits for a task's output with [`LONG_RETRY_TIMEOUT`].
    PatientOutput,
    /// Waits for a task's output with a retry timeout of zero.
    ImpatientOutput,
    Send,
    Fetch,
}

const ALL: [Asks; 7] = [
    Asks::Request,
    Asks::Command,
    Asks::Output,
    Asks::PatientOutput,
    Asks::ImpatientOutput,
    Asks::Send,
    Asks::Fetch,
];

impl Asks {
    fn patience(self) -> Duration {
        match self {
            Self::PatientOutput => LONG,
            Self::ImpatientOutput => Duration::ZERO,
            _ => CallOptions::default().patience,
        }
    }

    fn is_output(self) -> bool {
        matches!(self, Self::Output | Self::PatientOutput | Self::ImpatientOutput)
    }

    fn is_transfer(self) -> bool {
        matches!(self, Self::Send | Self::Fetch)
    }

    /// Makes the call and returns its result as text.
    async fn ask(self, worker: WorkerHandle) -> String {
        let patience = self.patience();
        let worker = worker.with(CallOptions { deadline: 2 * WORK, patience, ..CallOptions::default() });
        if self == Self::Request {
            return heard(worker.request::<Slow>(()).await);
        }
        let task = worker.start::<Slow>(()).await.unwrap();
        match self {
            Self::Command => heard(task.command(()).await),
            Self::Send => {
                let chunks = futures_util::stream::once(async {
                    sleep(WORK / 2).await;
                    Ok::<_, Infallible>(Bytes::from_static(b"late"))
                });
                heard(task.send(chunks).await)
            }
            Self::Fetch => match task.fetch("").await {
                Ok(mut fetch) => heard(fetch.next().await.unwrap_or(Ok(Bytes::new()))),
                Err(error) => heard(Err::<(), _>(error)),
            },
            _ => heard(task.output().await),
        }
    }
}

fn heard<T, E: Debug>(end: Result<T, E>) -> String {
    end.map_or_else(|error| format!("{error:?}"), |_| ANSWER.to_owned())
}

const ANSWER: &str = "the answer";
const AWAY: &str = "Unknown(NotConnected)";

/// The result that one caller received, and the time at which it arrived.
struct Heard {
    asks: Asks,
    way: &'static str,
    what: String,
    at: Duration,
}

impl Heard {
    /// Asserts that the caller's result is the expected one, and that it arrived between `after` and `by`
    /// plus [`MARGIN`].
    fn check(&self, what: &str, after: Duration, by: Duration) {
        let Self { asks, way, at, .. } = self;
        assert_eq!(self.what, what, "{asks:?} via {way} at {at:?}");
        assert!(
            (after..by + MARGIN).contains(at),
            "{asks:?} via {way} returned at {at:?}, expected between {after:?} and {by:?}"
        );
    }
}

/// Starts every kind of call to a worker on every route, injects a fault, and passes each caller's outcome to
/// `check`. The time that `inject` returns, such as when the owner detected the loss, is passed to `check`
/// too.
fn hear(happens: &impl AsyncFn(&Cluster, &Control) -> Duration, check: impl Fn(&Heard, Duration)) {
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
        let ways = [
            ("its owner", owner.worker(worker())),
            ("another control node", other.worker(worker())),
            ("a gateway", gateway.worker(worker())),
        ];
        let callers = ways.iter().flat_map(|(way, handle)| ALL.map(|asks| (*way, handle.clone(), asks)));
        let callers: Vec<_> = callers
            .map(|(way, handle, asks)| {
                let cluster = cluster.clone();
                tokio::spawn(async move {
                    let what = asks.ask(handle).await;
                    Heard { asks, way, what, at: cluster.elapsed() }
                })
            })
            .collect();
        cluster.sleep(3 * SECOND).await;
        let known = happens(&cluster, &owner).await;
        for heard in join_all(callers).await {
            check(&heard.unwrap(), known);
        }
    });
}

/// Waits until the owner reports the worker as disconnected, and returns the time at which it did.
async fn missed(cluster: &Cluster, owner: &Control) -> Duration {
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
fn a_worker_that_is_killed() {
    let killed = async |cluster: &Cluster, owner: &Control| {
        for number in [1, 2] {
            // An operator cannot evict a live worker. The refused eviction must not affect callers that learn
            // of the loss later.
            assert_eq!(cluster.control(number).unwrap().forget(worker()).await, Forgotten::Connected);
        }
        cluster.fault(crash(), 100 * SECOND);
        missed(cluster, owner).await
    };
    hear(&killed, |heard, known| match heard.asks {
        asks if asks.is_output() => {
            heard.check(AWAY, known + asks.patience() - SECOND / 10, known + asks.patience())
        }
        asks if asks.is_transfer() => heard.check("LinkLost", Duration::ZERO, known),
        _ => heard.check(AWAY, Duration::ZERO, known),
    });
}

#[test]
fn a_worker_that_is_killed_and_given_up() {
    let given_up = async |cluster: &Cluster, owner: &Control| {
        cluster.fault(crash(), 100 * SECOND);
        missed(cluster, owner).await;
        cluster.sleep(SECOND).await;
        assert_eq!(owner.forget(worker()).await, Forgotten::Dropped);
        cluster.elapsed()
    };
    hear(&given_up, |heard, known| match heard.asks {
        Asks::Output | Asks::PatientOutput => heard.check("Lost", known - SECOND / 10, known),
        asks if asks.is_transfer() => heard.check("LinkLost", Duration::ZERO, known),
        _ => heard.check(AWAY, Duration::ZERO, known),
    });
}

#[test]
fn a_worker_that_is_cut_off_for_a_moment() {
    let cut_off = async |cluster: &Cluster, _: &Control| {
        cluster.during(cut(), 5 * SECOND).await;
        cluster.elapsed()
    };
    hear(&cut_off, |heard, known| heard.check(ANSWER, known, known + WORK));
}

#[test]
fn a_worker_whose_link_is_lost_and_comes_back() {
    let cut_off = async |cluster: &Cluster, owner: &Control| {
        cluster.fault(cut(), 13 * SECOND);
        missed(cluster, owner).await
    };
    hear(&cut_off, |heard, known| match heard.asks {
        Asks::ImpatientOutput => heard.check("Unknown(LinkLost)", Duration::ZERO, known),
        asks if asks.is_transfer() => heard.check("LinkLost", Duration::ZERO, known),
        _ => heard.check(ANSWER, known, known + WORK),
    });
}

#[test]
fn a_worker_that_starts_again() {
    let started_again = async |cluster: &Cluster, owner: &Control| {
        cluster.fault(crash(), 5 * SECOND);
        missed(cluster, owner).await
    };
    hear(&started_again, |heard, known| match heard.asks {
        Asks::Output | Asks::PatientOutput => heard.check("Lost", known, known + 5 * SECOND),
        asks if asks.is_transfer() => heard.check("LinkLost", Duration::ZERO, known),
        _ => heard.check(AWAY, Duration::ZERO, known),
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
        let theirs = Stream { sink: Box::new(Frames(Some(back))), source: Box::new(Came(from)) };
        let control = self.0.clone();
        drop(tokio::spawn(async move { control.serve_gateway(theirs).await }));
        let ours = Stream { sink: Box::new(Frames(Some(to))), source: Box::new(Came(answers)) };
        Box::pin(std::future::ready(Ok(ours)))
    }

    fn close(&self, _: &str) {}
}

struct Frames(Option<mpsc::Sender<Frame>>);

impl FrameSink for Frames {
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

struct Came(mpsc::Receiver<Frame>);

impl FrameSource for Came {
    fn next(&mut self) -> BoxFuture<'_, Result<Option<Frame>, CarrierLost>> {
        Box::pin(async move { Ok(self.0.recv().await) })
    }
}
