//! A draining control node hands over its workers, and reports what blocks those that remain.

use std::time::Duration;

use phalanx::{
    BlockReason, Control, DrainOptions, EventContext, EventHandler, JobClass, JobHandler, NodeId, Nothing,
    TaskContext, TaskId,
};
use tests::{Cluster, EntryKind, Probe, ProbeEvent, ProbeRequest, Work, soon, until};
use tokio::sync::watch;

/// A job class whose event handler blocks until a gate opens.
enum Gate {}

impl JobClass for Gate {
    const NAME: &'static str = "gate";
    const VERSION: u32 = 1;
    type Request = Nothing;
    type Reply = Nothing;
    type Task = u64;
    type Output = u64;
    type Command = Nothing;
    type CommandReply = Nothing;
    type Event = u64;
    type Error = String;
}

/// The worker-side handler of [`Gate`]. Its task emits one number and waits to be stopped.
struct Knock;

impl JobHandler<Gate> for Knock {
    async fn task(&self, cx: TaskContext<Gate>, number: u64) -> Result<u64, String> {
        cx.emit(number).await.map_err(|error| error.to_string())?;
        while cx.recv().await.is_some_and(|signal| !matches!(signal, phalanx::Signal::Stop { .. })) {}
        Ok(number)
    }
}

/// The event handler of [`Gate`]. It records which control node received each event, and blocks while `shut`
/// names that node.
#[derive(Clone)]
struct GateHandler {
    on: &'static str,
    handled_on: watch::Sender<Vec<&'static str>>,
    shut: watch::Receiver<Option<&'static str>>,
}

impl EventHandler<Gate> for GateHandler {
    type State = u64;

    async fn event(&self, _: &EventContext, count: &mut u64, _: u64) {
        *count += 1;
        self.handled_on.send_modify(|nodes| nodes.push(self.on));
        let _ = self.shut.clone().wait_for(|shut| *shut != Some(self.on)).await;
    }
}

/// A test cluster of two control nodes and a worker with one task. On the control node that owns the worker,
/// the event handler is blocked while handling that task's event.
struct Gated {
    cluster: Cluster,
    leaver: Control,
    stayer: String,
    task: TaskId,
    handled_on: watch::Receiver<Vec<&'static str>>,
    shut: watch::Sender<Option<&'static str>>,
}

async fn gated(controls: [&'static str; 2], worker: &str) -> Gated {
    let mut cluster = Cluster::start(&[], &[]).await;
    let (handled_sender, handled_on) = watch::channel(Vec::new());
    let (shut, shut_receiver) = watch::channel(None);
    for on in controls {
        let handler = GateHandler { on, handled_on: handled_sender.clone(), shut: shut_receiver.clone() };
        let builder = cluster.control_builder(on).expected_controls(2).events::<Gate>(handler);
        cluster.adopt_control(builder.start().await.unwrap());
    }
    cluster.control_nodes_formed().await;
    cluster.adopt_worker(cluster.worker_builder(worker).job::<Gate>(Knock).start().await.unwrap());
    cluster.formed().await;
    let [owner, stayer] = cluster.owner_and_non_owner(worker);
    shut.send_replace(controls.into_iter().find(|name| *name == owner));
    let task = cluster.through(&stayer, worker).start::<Gate>(1).await.unwrap().id().clone();
    soon("the handler receives the event", handled_on.clone().wait_for(|handled_on| !handled_on.is_empty()))
        .await
        .unwrap();
    let leaver = cluster.take_control(&owner);
    Gated { cluster, leaver, stayer, task, handled_on, shut }
}

async fn hosted_by(cluster: &Cluster, control: &str) -> usize {
    cluster.control(control).workers().await.into_iter().filter(|info| info.hosted.is_some()).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_reports_blocking_handler_and_finishes_when_it_returns() {
    let Gated { cluster, leaver, task, handled_on, shut, .. } = gated(["gate-c1", "gate-c2"], "gate-w").await;
    let drain = leaver.drain(DrainOptions::default()).await;
    let mut progress = drain.watch();
    let held_up = progress.wait_for(|progress| {
        let is_named = |reason: &BlockReason| matches!(reason, BlockReason::Handler { .. });
        let mut blocked = progress.blocked.iter();
        progress.left == 1 && blocked.any(|blocked| is_named(&blocked.reason) && blocked.waited.as_secs() > 0)
    });
    let held_up = soon("the drain reports the handler", held_up).await.unwrap().clone();
    let blocked = &held_up.blocked[0];
    assert_eq!(blocked.worker.as_str(), "gate-w");
    let BlockReason::Handler { task: named, class } = &blocked.reason else { panic!("{held_up:?}") };
    assert_eq!((named, &*class.name), (&task, "gate"));
    let total = held_up.total;
    assert_eq!((held_up.released, held_up.left), (0, 1), "the other workers should still move: {held_up:?}");
    shut.send_replace(None);
    let done = soon("all workers are handed over", drain.finished()).await;
    assert_eq!((done.moved, done.left, done.released), (total, 0, 0), "{done:?}");
    assert_eq!(handled_on.borrow().len(), 1, "the event should be handled once");
    soon("the drained node shuts down", leaver.shutdown()).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_left_at_drain_deadline_are_released_and_reported() {
    let Gated { cluster, leaver, stayer, task, handled_on, shut } =
        gated(["late-c1", "late-c2"], "late-w").await;
    let drain = leaver.drain(DrainOptions { deadline: Duration::from_secs(2) }).await;
    let done = soon("the drain deadline passes", drain.finished()).await;
    assert_eq!((done.released, done.left, done.moved), (1, 0, done.total - 1), "{done:?}");
    let why: Vec<_> = done.blocked.iter().map(|blocked| (blocked.worker.as_str(), &blocked.reason)).collect();
    let class = phalanx::ClassId { name: "gate".into(), version: 1 };
    assert_eq!(why, [("late-w", &BlockReason::Handler { task, class })]);
    // The event that the handler was processing is redelivered to the new owner.
    let again = handled_on.clone();
    soon("the new owner receives the event", again.clone().wait_for(|handled_on| handled_on.len() == 2))
        .await
        .unwrap();
    assert_eq!(again.borrow()[1], stayer);
    until("the stuck handler is dropped", async || shut.receiver_count() == 2).await;
    shut.send_replace(None);
    soon("the drained node shuts down", leaver.shutdown()).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn drained_node_hosts_no_workers_but_forwards_calls() {
    let workers = ["drain-w1", "drain-w2", "drain-w3", "drain-w4"];
    let cluster = Cluster::start(&["drain-c1", "drain-c2"], &workers).await;
    let leaver = cluster.ring_owner(workers[0]);
    let mine = hosted_by(&cluster, &leaver).await;
    let task = cluster.through(&leaver, workers[0]).start::<Probe>(Work::Tick(5)).await.unwrap();
    cluster.record.wait_events(task.id(), 10).await;
    let control = cluster.control(&leaver);
    let drain = control.drain(DrainOptions::default()).await;
    // A second call observes the drain that is already running.
    let second = control.drain(DrainOptions::default()).await;
    let done = soon("all workers are handed over", drain.finished()).await;
    assert_eq!((done.total, done.moved), (mine, mine), "{done:?}");
    assert_eq!(done.blocked, []);
    assert_eq!(soon("the second drain finishes too", second.finished()).await, done);
    assert!(control.workers().await.iter().all(|info| info.hosted.is_none()));
    for worker in workers {
        let handle = control.worker(NodeId::new(worker).unwrap());
        assert_eq!(handle.request::<Probe>(ProbeRequest::Echo(1, "on".into())).await.unwrap().text, "on");
    }
    let seen = cluster.record.of(task.id()).len();
    for (entry, number) in cluster.record.wait_events(task.id(), seen + 10).await.iter().zip(1..) {
        assert_eq!((entry.sequence, &entry.what), (number, &EntryKind::Event(ProbeEvent::Number(number))));
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelled_drain_ends_and_the_workers_return() {
    let Gated { cluster, leaver, shut, .. } = gated(["undo-c1", "undo-c2"], "undo-w").await;
    let is_owner = async || cluster.worker("undo-w").owner().as_ref() == Some(leaver.id());
    let blocked = leaver.drain(DrainOptions::default()).await;
    assert!(leaver.cancel_drain().await);
    assert_eq!(soon("the blocked drain ends", blocked.finished()).await.released, 0);
    assert!(is_owner().await);

    shut.send_replace(None);
    soon("the second drain finishes", leaver.drain(DrainOptions::default()).await.finished()).await;
    until("the worker has moved", async || !is_owner().await).await;
    assert!(leaver.cancel_drain().await);
    until("the worker returns", is_owner).await;
    soon("the node shuts down", leaver.shutdown()).await;
    assert!(!leaver.cancel_drain().await);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_without_receiver_finishes_and_keeps_workers() {
    let cluster = Cluster::start(&["lone-c1"], &["lone-w1"]).await;
    let control = cluster.control("lone-c1");
    let drain = control.drain(DrainOptions::default()).await;
    let done = soon("the drain finishes without waiting", drain.finished()).await;
    assert_eq!((done.total, done.left, done.released), (2, 2, 0), "{done:?}");
    assert!(done.blocked.iter().all(|blocked| blocked.reason == BlockReason::NoReceiver), "{done:?}");
    let hosted = hosted_by(&cluster, "lone-c1").await;
    assert_eq!((hosted, cluster.worker("lone-w1").owner().as_ref()), (2, Some(control.id())));
    cluster.shutdown().await;
}
