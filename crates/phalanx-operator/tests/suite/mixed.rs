//! Tests that workers and operators of wire version 1 and of the current version work together, without the
//! newer features.

use std::time::Duration;

use phalanx::{
    ClusterEvent, Config, Control, JobClass, JobHandler, NodeId, NodeStatus, Nothing, ProgramExit, Secret,
    StaticPeers, SystemEntropy, TaskContext, TaskState, TraceParent, WireRange, Worker,
};
use phalanx_operator::{Calls, Client, EventKind, EventsAsked, Server, Socket};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::time::timeout;

/// The timeout for any step, generous enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A job class whose task reports that its program exited with the given code.
struct Program;

impl JobClass for Program {
    const NAME: &'static str = "program";
    const VERSION: u32 = 1;
    type Request = Nothing;
    type Reply = Nothing;
    type Task = i64;
    type Output = ();
    type Command = Nothing;
    type CommandReply = Nothing;
    type Event = Nothing;
    type Error = Nothing;
}

impl JobHandler<Program> for Program {
    async fn task(&self, cx: TaskContext<Program>, code: i64) -> Result<(), Nothing> {
        cx.program_ended(ProgramExit::Code(code)).await;
        Ok(())
    }
}

/// A cluster of two control nodes. Each hosts one worker of each version.
struct Mixed {
    directory: tempfile::TempDir,
    secret: Secret,
    controls: Vec<Control>,
    workers: Vec<(u16, Worker)>,
    _servers: Vec<Server>,
}

const VERSIONS: [u16; 2] = [1, WireRange::SUPPORTED.max];

impl Mixed {
    async fn start() -> Self {
        test_kit::start_watchdog();
        test_kit::raise_open_file_limit();
        let secret = Secret::generate(&SystemEntropy::new());
        let directory = tempfile::tempdir().unwrap();
        let (mut controls, mut servers) = (Vec::<Control>::new(), Vec::new());
        for number in [1, 8] {
            let name = format!("control-{number}");
            let peers: Vec<_> = controls.iter().map(Control::local_addr).collect();
            let builder = Control::builder("media", &secret).id(&name).listen("127.0.0.1:0");
            let builder = builder.discover(StaticPeers::new(peers)).expected_controls(2);
            let control = builder.config(Config::local()).start().await.unwrap();
            let socket = Socket::bind(directory.path().join(format!("{name}.sock"))).await.unwrap();
            servers.push(Server::start(&control, Some(socket)));
            controls.push(control);
        }
        let mut workers = Vec::new();
        for control in &controls {
            let mut names = owned_by(control).await.into_iter();
            for wire in VERSIONS {
                let builder = Worker::builder("media", secret.worker_credential()).id(&names.next().unwrap());
                let builder = builder.listen("127.0.0.1:0").speaking(wire).job::<Program>(Program);
                let builder = builder.discover(StaticPeers::new([controls[0].local_addr()]));
                let worker = builder.config(Config::local()).start().await.unwrap();
                timeout(TIMEOUT, worker.wait_for(NodeStatus::Ready)).await.unwrap();
                workers.push((wire, worker));
            }
        }
        Self { directory, secret, controls, workers, _servers: servers }
    }

    async fn by_socket(&self, control: &Control) -> Calls {
        let path = self.directory.path().join(format!("{}.sock", control.id()));
        Client::connect_socket(path).await.unwrap().calls().await.unwrap()
    }

    async fn by_network(&self, control: &Control) -> Calls {
        let address = control.local_addr().into();
        let client = Client::connect_network("media", &self.secret, &[address]).await.unwrap();
        client.calls().await.unwrap()
    }
}

/// Waits until both control nodes own partitions, and returns two worker names that `control` owns.
async fn owned_by(control: &Control) -> Vec<String> {
    let mut ownership = control.ownership();
    let names = |owner: &NodeId, ownership: &phalanx::Ownership| -> Vec<String> {
        let named = (0..64).map(|number| format!("worker-{number}"));
        let is_owned =
            |name: &String| ownership.acting_owner(&NodeId::new(name).unwrap()).as_ref() == Some(owner);
        named.filter(is_owned).take(2).collect()
    };
    let id = control.id().clone();
    let shared = ownership.wait_for(|ownership| (1..64).contains(&names(&id, ownership).len()));
    let ownership = timeout(TIMEOUT, shared).await.unwrap().unwrap();
    names(&id, &ownership)
}

#[tokio::test]
async fn every_pair_of_versions_works() {
    let mixed = Mixed::start().await;
    for control in &mixed.controls {
        // An older node on the route drops the trace, but the call still works.
        let trace = TraceParent::new([7; 16], [7; 8], true).unwrap();
        let traced = mixed.by_socket(control).await.in_trace(trace);
        for calls in [mixed.by_socket(control).await, mixed.by_network(control).await, traced] {
            assert_eq!(calls.wire(), WireRange::SUPPORTED.max, "{}", control.id());
            for (wire, worker) in &mixed.workers {
                let handle = calls.worker(worker.id());
                let task = handle.start::<Program>(4).await.unwrap();
                assert_eq!(task.output().await, Ok(()));
                let details = handle.task_details(task.id()).await.unwrap().unwrap();
                assert_eq!(details.state, TaskState::Succeeded);
                let known = (*wire >= 2).then_some(ProgramExit::Code(4));
                assert_eq!(
                    handle.task_exit(task.id()).await,
                    Ok(known),
                    "{} by {}",
                    worker.id(),
                    control.id()
                );
                assert_eq!(control.worker(worker.id()).task_exit(task.id()).await, Ok(known));
                let note = handle.task_note(task.id()).await.unwrap();
                let description = note.and_then(|note| note.ending).map(|exit_status| exit_status.words);
                assert_eq!(description, known.map(|_| "exited with code 4".to_owned()));
            }
        }
    }
    let nodes = mixed.controls[0].nodes().await;
    let hosted = |control: &Control| {
        let owned = nodes.nodes.iter().filter(|node| node.owner == *control.id());
        owned.filter(|node| mixed.workers.iter().any(|(_, worker)| *worker.id() == node.node)).count()
    };
    assert_eq!(mixed.controls.iter().map(hosted).collect::<Vec<_>>(), [2, 2], "each hosts both versions");
}

#[tokio::test]
async fn forwarded_event_query_waits_for_a_new_event() {
    let mixed = Mixed::start().await;
    let [gateway, source] = &mixed.controls[..] else { panic!("two were started") };
    let calls = mixed.by_socket(gateway).await;
    let none = EventsAsked { newest: Some(0), ..EventsAsked::default() };
    let cursor = calls.events_of(source.id(), none).await.unwrap();
    assert!(cursor.events.is_empty() && cursor.through > 0);
    let next = EventsAsked { after: cursor.through, wait_ms: 20_000, ..EventsAsked::default() };
    let waiting = calls.events_of(source.id(), next);
    let publish = async { source.publish("deploy", "now").unwrap() };
    let (page, ()) = timeout(TIMEOUT, async { tokio::join!(waiting, publish) }).await.unwrap();
    let page = page.unwrap();
    assert!(page.events.iter().any(|event| matches!(event.kind, EventKind::User { .. })), "{page:?}");
    assert!(page.events.iter().all(|event| event.number > cursor.through));
}

/// A `TaskStopped` event must come with the program's exit status only if the worker has
/// a wire version that supports it.
#[tokio::test]
async fn exit_status_is_reported_only_over_links_that_support_it() {
    let mixed = Mixed::start().await;
    for (at, (wire, worker)) in mixed.workers.iter().enumerate() {
        let host = &mixed.controls[at / 2];
        let mut events = host.subscribe_since(0);
        let task = host.worker(worker.id()).start::<Program>(4).await.unwrap();
        let stopped = async {
            while let Some(event) = events.next().await {
                if matches!(&event, ClusterEvent::TaskStopped { task: stopped, .. } if stopped == task.id()) {
                    return;
                }
            }
        };
        timeout(TIMEOUT, stopped).await.unwrap();
        let exit_status = host.task_ending(worker.id(), task.id());
        let state = exit_status.map(|exit_status| exit_status.state);
        assert_eq!(state, (*wire >= 3).then_some(TaskState::Failed), "{} at {}", worker.id(), host.id());
    }
}

/// An operator of version 1 requests a gateway for calls without negotiating a wire version. The node must
/// reply in version 1.
#[tokio::test]
async fn version_1_operator_gets_a_version_1_reply() {
    let secret = Secret::generate(&SystemEntropy::new());
    let builder = Control::builder("media", &secret).id("control-1").listen("127.0.0.1:0");
    let control = builder.config(Config::local()).start().await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("media.sock");
    let _server = Server::start(&control, Some(Socket::bind(&path).await.unwrap()));
    let mut stream = UnixStream::connect(&path).await.unwrap();
    // The recorded encoding of `Request::Calls`.
    stream.write_all(&[0, 0, 0, 2, 1, 9]).await.unwrap();
    let mut answer = [0; 6];
    timeout(TIMEOUT, stream.read_exact(&mut answer)).await.unwrap().unwrap();
    assert_eq!(answer[4..], [1, 9], "`Reply::Calls` of version 1");
}
