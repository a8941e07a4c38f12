//! A worker that exceeds its flow-control window or impersonates a control node loses its link. Other nodes
//! are unaffected.

use std::future::pending;
use std::sync::{Arc, LazyLock, Mutex};

use bytes::Bytes;
use phalanx::{
    Boot, EventContext, EventHandler, Fence, Generation, JobClass, Labels, NodeId, NodeStatus, Nothing, Role,
};
use phalanx_base::Lane;
use phalanx_jobs::wire::{
    Attached, CallId, ClassId, EventBody, EventEntry, FRAME_RULES, Frame, Kind, Message, Opening,
    PAYLOAD_BYTES_MAX, TaskId, TaskSnapshot,
};
use phalanx_transport::{
    AdmitAll, CloseReason, Endpoint, EndpointConfig, FrameCaps, FrameReceiver, FrameSender, Link, LinkLost,
    LocalNode, Seams,
};
use tests::{CLUSTER_NAME, Cluster, Probe, ProbeRequest, Work, logs, soon, until};

static CAPS: LazyLock<FrameCaps> = LazyLock::new(|| {
    let cap = |caps: FrameCaps, kind, bytes| caps.with(kind, u32::try_from(bytes).unwrap());
    FRAME_RULES.iter().fold(FrameCaps::new(), |caps, rule| cap(caps, rule.kind as u8, rule.bytes_max))
});

/// A job class whose tasks emit large events.
struct Loud;

impl JobClass for Loud {
    const NAME: &'static str = "loud";
    const VERSION: u32 = 1;
    type Request = Nothing;
    type Reply = Nothing;
    type Task = Nothing;
    type Output = Nothing;
    type Command = Nothing;
    type CommandReply = Nothing;
    type Event = Vec<u8>;
    type Error = Nothing;
}

/// An event handler that never returns.
struct Stuck;

impl EventHandler<Loud> for Stuck {
    type State = ();

    async fn event(&self, _: &EventContext, (): &mut (), _: Vec<u8>) {
        pending().await
    }
}

/// A hand-written worker that speaks the wire protocol but ignores flow control.
struct RogueWorker {
    _endpoint: Endpoint,
    link: Link,
}

impl RogueWorker {
    async fn dial(cluster: &Cluster, name: &str) -> Self {
        let boot = Boot { node: NodeId::new(name).unwrap(), generation: Generation::from_u64(7) };
        let local = LocalNode { cluster: CLUSTER_NAME.into(), boot, role: Role::Worker };
        let credential = cluster.secret.worker_credential().into();
        let here = "127.0.0.1:0".parse().unwrap();
        let endpoint = Endpoint::bind(
            EndpointConfig::default(),
            local,
            credential,
            here,
            &Seams::real(),
            Arc::new(AdmitAll),
        );
        let endpoint = endpoint.unwrap();
        let link = endpoint.dial(cluster.addresses()[0]).await.unwrap();
        Self { _endpoint: endpoint, link }
    }

    /// Accepts the next stream from the control node, and asserts that it is on `lane`.
    async fn lane(&self, lane: Lane) -> (FrameSender, FrameReceiver) {
        let (opened, sender, mut receiver) = self.link.accept().await.unwrap();
        assert_eq!((opened, next_kind(&mut receiver).await), (lane, Kind::Opening as u8));
        (sender, receiver)
    }
}

impl RogueWorker {
    /// Accepts the control node's attach request and claims to run `tasks` of class [`Loud`]. Returns the
    /// sender of the event lane.
    async fn attach(&self, fence: Fence, tasks: &[TaskId]) -> FrameSender {
        let (mut sender, mut receiver) = self.lane(Lane::Control).await;
        assert_eq!(next_kind(&mut receiver).await, Kind::Attach as u8);
        let class = ClassId { name: Loud::NAME.into(), version: Loud::VERSION };
        let attached = Attached {
            fence,
            status: NodeStatus::Ready,
            labels: Labels::default(),
            classes: vec![class.clone()],
            tasks: u32::try_from(tasks.len()).unwrap(),
        };
        let (kind, body) = frame(attached);
        sender.send(kind, body).await.unwrap();
        for task in tasks {
            let (class, task) = (class.clone(), task.clone());
            let snapshot = TaskSnapshot { fence, task, class, acked: 0, checkpoint: None, instance: None };
            let (kind, body) = frame(snapshot);
            sender.send(kind, body).await.unwrap();
        }
        let (events, _) = self.lane(Lane::Event).await;
        while next_kind(&mut receiver).await != Kind::Beat as u8 {}
        events
    }
}

async fn next_kind(receiver: &mut FrameReceiver) -> u8 {
    receiver.next(&CAPS).await.unwrap().unwrap().kind
}

fn frame(message: impl Into<Message>) -> (u8, Bytes) {
    let Frame { kind, body } = message.into().to_frame();
    (kind, body)
}

/// The number of tasks that each emit one event of nearly the maximum size at the same time.
const EVENTS: u64 = 200;

#[tokio::test(flavor = "multi_thread")]
async fn worker_that_exceeds_window_loses_only_its_own_link() {
    // Other tests assert that the log of the process reports no violation.
    if test_kit::rerun_in_own_process() {
        return;
    }

    let mut cluster = Cluster::start(&[], &[]).await;
    let control = cluster.control_builder("greedy-c").events::<Loud>(Stuck).start().await.unwrap();
    cluster.adopt_control(control);
    cluster.add_worker("honest").await;
    cluster.formed().await;

    let rogue = RogueWorker::dial(&cluster, "greedy").await;
    let (fence, caller) = (Fence(1), rogue.link.peer().boot.clone());
    let tasks: Vec<TaskId> =
        (0..EVENTS).map(|sequence| TaskId(CallId { caller: caller.clone(), sequence })).collect();
    let mut events = rogue.attach(fence, &tasks).await;
    let mut sent = 0;
    for task in tasks {
        let body = EventBody::Emitted(vec![0; PAYLOAD_BYTES_MAX - 100].into());
        let (kind, body) = frame(EventEntry { fence, task, sequence: 1, body });
        if events.send(kind, body).await.is_err() {
            break;
        }
        sent += 1;
    }
    soon("the control node closes the link", rogue.link.closed()).await;
    assert!(sent < 60, "{sent} megabytes were accepted from a worker whose window is nine");
    let line = logs().with(&["breaks the protocol", "greedy"]).pop().unwrap();
    assert!(line.contains("more than its window"), "{line}");
    let answer =
        cluster.through("greedy-c", "honest").request::<Probe>(ProbeRequest::Echo(1, "here".into())).await;
    assert_eq!(answer.unwrap().text, "here");
    cluster.shutdown().await;
}

/// An event handler that records which worker each event came from.
#[derive(Clone, Default)]
struct EventSources(Arc<Mutex<Vec<NodeId>>>);

impl EventHandler<Loud> for EventSources {
    type State = ();

    async fn event(&self, cx: &EventContext, (): &mut (), _: Vec<u8>) {
        self.0.lock().unwrap().push(cx.worker.clone());
    }
}

/// A rogue worker pretends to run another worker's task, and sends an event for that task. The event must be
/// attributed to the rogue worker, and the real task must keep running.
#[tokio::test(flavor = "multi_thread")]
async fn worker_cannot_report_for_another_worker() {
    // Other tests assert that the log of the process reports no violation.
    if test_kit::rerun_in_own_process() {
        return;
    }

    let (mut cluster, sources) = (Cluster::start(&[], &[]).await, EventSources::default());
    let control = cluster.control_builder("liar-c").events::<Loud>(sources.clone()).start().await.unwrap();
    cluster.adopt_control(control);
    cluster.add_worker("honest").await;
    cluster.formed().await;
    let task = cluster.through("liar-c", "honest").start::<Probe>(Work::Listen).await.unwrap();

    let liar = RogueWorker::dial(&cluster, "liar").await;
    let mut events = liar.attach(Fence(1), &[task.id().clone()]).await;
    let body = EventBody::Emitted(postcard::to_vec(&b"lie".to_vec()).unwrap().into());
    let (kind, body) = frame(EventEntry { fence: Fence(1), task: task.id().clone(), sequence: 1, body });
    events.send(kind, body).await.unwrap();
    until("the event is handled", async || !sources.0.lock().unwrap().is_empty()).await;
    assert_eq!(sources.0.lock().unwrap().as_slice(), ["liar".parse().unwrap()]);
    let tasks = cluster.through("liar-c", "honest").tasks().await.unwrap();
    assert!(tasks.iter().any(|info| info.task == *task.id()), "the real task should keep running: {tasks:?}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_that_opens_control_node_stream_loses_its_link() {
    // Other tests assert that the log of the process reports no violation.
    if test_kit::rerun_in_own_process() {
        return;
    }

    let cluster = Cluster::start(&["forged-c"], &["honest"]).await;
    let streams = [
        (Lane::Control, Opening::Session),
        (Lane::Control, Opening::Gossip),
        (Lane::Request, Opening::Peer),
        (Lane::Request, Opening::Gateway),
        (Lane::Event, Opening::Metadata),
        (Lane::Event, Opening::News),
    ];
    for (lane, opening) in streams {
        let forger = RogueWorker::dial(&cluster, "forger").await;
        let (mut sender, _receiver) = forger.link.open(lane).await.unwrap();
        let Frame { kind, body } = opening.to_frame();
        // Ignore a send error. Opening the stream on this lane can already be a violation that closes the
        // link.
        let _ = sender.send(kind, body).await;
        let lost = soon(&format!("{opening:?} closes the link"), forger.link.closed()).await;
        assert_eq!(lost, LinkLost::ClosedByPeer(CloseReason::Violation), "{opening:?}");
    }
    let answer =
        cluster.through("forged-c", "honest").request::<Probe>(ProbeRequest::Echo(1, "here".into())).await;
    assert_eq!(answer.unwrap().text, "here");
    cluster.shutdown().await;
}
