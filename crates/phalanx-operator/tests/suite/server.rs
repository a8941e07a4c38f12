//! Tests with real nodes and clients, over the Unix socket and the network.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use phalanx::{
    Address, Class, ClusterEvent, Config, Control, Count, JobName, JobSpec, NodeId, NodeStatus, Right,
    Rights, Secret, StaticPeers, SystemEntropy, Worker,
};
use phalanx_operator::{
    AskError, Client, ConnectError, Door, EventKind, FailureKind, Formation, Node as ToldNode, Nodes,
    Operated, Part, REQUEST_BYTES_MAX, Server, Socket, Told, Visitor,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::time::timeout;

/// The timeout for any step, generous enough for a busy machine.
const PATIENCE: Duration = Duration::from_secs(20);

struct Node {
    folder: tempfile::TempDir,
    secret: Secret,
    control: Control,
    server: Server,
}

impl Node {
    async fn start() -> Self {
        let secret = Secret::generate(&SystemEntropy::new());
        let builder = Control::builder("media", &secret).id("control-1").listen("127.0.0.1:0");
        let control = builder.config(Config::local()).start().await.unwrap();
        let folder = tempfile::tempdir().unwrap();
        let server =
            Server::start(&control, Some(Socket::bind(folder.path().join("media.sock")).await.unwrap()));
        Self { folder, secret, control, server }
    }

    fn socket(&self) -> PathBuf {
        self.folder.path().join("media.sock")
    }

    async fn client(&self) -> Client {
        Client::connect_socket(self.socket()).await.unwrap()
    }

    fn address(&self) -> Address {
        self.control.local_addr().into()
    }
}

fn id(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

fn kind(error: &AskError) -> Option<FailureKind> {
    match error {
        AskError::Failed(failure) => Some(failure.kind),
        _ => None,
    }
}

/// Sends one request of each basic type, and checks the replies.
async fn ask_everything(client: &mut Client, node: &Node) {
    let status = client.status().await.unwrap();
    assert_eq!((status.cluster.as_str(), status.node.node.as_str()), ("media", "control-1"));
    assert_eq!(status.listen, node.control.local_addr());
    let Part::Control(control) = status.part else { panic!("the node is a control node") };
    assert_eq!(control.formation, Formation::Formed);
    assert_eq!(control.members.len(), 1);

    let unknown = client.node(id("nobody")).await.unwrap_err();
    assert_eq!(kind(&unknown), Some(FailureKind::NotFound), "{unknown}");
    let removed = client.remove(id("nobody")).await.unwrap_err();
    assert_eq!(kind(&removed), Some(FailureKind::NotFound), "{removed}");
    let forgotten = client.forget(id("nobody")).await.unwrap_err();
    assert_eq!(kind(&forgotten), Some(FailureKind::NotFound), "{forgotten}");
    let joined = client.join(vec![node.address()]).await.unwrap();
    assert!(joined[0].outcome.is_err(), "a node does not join itself: {joined:?}");
    client.publish("news", Bytes::from_static(b"hello")).await.unwrap();
    let named = client.publish("", Bytes::new()).await.unwrap_err();
    assert_eq!(kind(&named), Some(FailureKind::Refused), "{named}");
}

#[tokio::test]
async fn an_answer_longer_than_any_question_comes_by_the_socket() {
    let node = Node::start().await;
    let class = Class { name: "c".repeat(JobSpec::CLASS_NAME_BYTES_MAX), version: 1 };
    let jobs = node.control.jobs();
    let name = |number| format!("{number}-{}", "j".repeat(JobName::LENGTH_MAX - 4)).parse().unwrap();
    let names: Vec<JobName> = (100..500).map(name).collect();
    for name in &names {
        let spec = JobSpec::new(name.clone(), class.clone(), Bytes::new(), Count::Exactly(0));
        jobs.apply(spec).await.unwrap();
    }
    let listed = timeout(PATIENCE, node.client().await.jobs()).await.unwrap().unwrap();
    let length: usize = listed.iter().map(|job| job.name.as_str().len() + job.class.len()).sum();
    assert!(listed.iter().map(|job| &job.name).eq(&names) && length > REQUEST_BYTES_MAX, "{length}");
    node.server.close().await;
}

#[tokio::test]
async fn everything_is_answered_by_the_socket_and_over_the_network() {
    let node = Node::start().await;
    ask_everything(&mut node.client().await, &node).await;
    let mut remote = Client::connect_network("media", &node.secret, &[node.address()]).await.unwrap();
    ask_everything(&mut remote, &node).await;

    let mut events = node.control.subscribe();
    let worker = Worker::builder("media", node.secret.worker_credential())
        .id("worker-1")
        .listen("127.0.0.1:0")
        .discover(StaticPeers::new([node.control.local_addr()]))
        .start()
        .await
        .unwrap();
    timeout(PATIENCE, worker.wait_for(NodeStatus::Ready)).await.unwrap();
    // The worker is ready as soon as it has granted its fence, but its control node learns that a moment
    // later.
    let is_ready = |event: &ClusterEvent| match event {
        ClusterEvent::Worker { worker, status, .. } => {
            *worker == id("worker-1") && *status == NodeStatus::Ready
        }
        _ => false,
    };
    let ready = async { while !is_ready(&events.next().await.unwrap()) {} };
    timeout(PATIENCE, ready).await.unwrap();
    let nodes = remote.nodes().await.unwrap();
    assert_eq!(
        nodes.nodes.iter().map(|node| node.node.as_str()).collect::<Vec<_>>(),
        ["control-1", "worker-1"]
    );
    // An in-process operator sees the same workers.
    let reader = || Visitor::new("reader", Rights::new(Right::Read));
    let beside = node.server.door().client(reader()).await.unwrap().nodes().await.unwrap();
    let told = |nodes: &Nodes| {
        let worker =
            |node: &ToldNode| (node.node.clone(), node.owner.clone(), node.fence, node.classes.clone());
        nodes.nodes.iter().map(worker).collect::<Vec<_>>()
    };
    assert_eq!((told(&beside), beside.silent), (told(&nodes), nodes.silent));
    let details = remote.node(id("worker-1")).await.unwrap();
    assert_eq!((details.error, details.tasks.len()), (None, 0));
    assert!(details.worker.is_some() && details.version.is_some());
    let connected = remote.forget(id("worker-1")).await.unwrap_err();
    assert_eq!(kind(&connected), Some(FailureKind::Refused), "{connected}");

    let path = node.folder.path().join("worker.sock");
    let operated = Operated::Worker { worker: worker.clone(), cluster: "media".into() };
    let mut inside = Door::new(operated.clone()).client(reader()).await.unwrap();
    assert_eq!(kind(&inside.nodes().await.unwrap_err()), Some(FailureKind::ControlOnly));
    let _server = Server::start(operated, Some(Socket::bind(&path).await.unwrap()));
    let mut client = Client::connect_socket(&path).await.unwrap();
    let status = client.status().await.unwrap();
    assert!(status.ready && status.explanation.contains("control-1"), "{}", status.explanation);
    assert_eq!(kind(&client.nodes().await.unwrap_err()), Some(FailureKind::ControlOnly));
    assert_eq!(client.status().await.unwrap().node.node.as_str(), "worker-1", "the connection stays open");
}

#[tokio::test]
async fn a_wrong_secret_is_not_let_in() {
    let node = Node::start().await;
    let stranger = Secret::generate(&SystemEntropy::new());
    let refused = Client::connect_network("media", &stranger, &[node.address()]).await;
    assert!(matches!(refused, Err(ConnectError::Network(_))));
    let nobody = Client::connect_socket(node.folder.path().join("other.sock")).await;
    assert!(matches!(nobody, Err(ConnectError::NoNode { .. })));
}

#[tokio::test]
async fn events_are_remembered_and_followed_from_any_number() {
    let node = Node::start().await;
    node.control.publish("first", Bytes::new()).unwrap();
    let name_of = |told: &Told| match told {
        Told::Event(event) => match &event.kind {
            EventKind::User { name, .. } => Some((event.number, name.clone())),
            _ => None,
        },
        Told::CaughtUp => None,
    };
    let mut events = node.client().await.events(Some(0)).await.unwrap();
    let (mut first, mut caught_up) = (None, false);
    while !caught_up {
        let told = timeout(PATIENCE, events.next()).await.unwrap().unwrap().unwrap();
        first = first.or(name_of(&told));
        caught_up = told == Told::CaughtUp;
    }
    let (number, name) = first.unwrap();
    assert_eq!(name, "first");

    node.control.publish("second", Bytes::new()).unwrap();
    let mut again = node.client().await.events(Some(number)).await.unwrap();
    for events in [&mut events, &mut again] {
        let second = loop {
            let told = timeout(PATIENCE, events.next()).await.unwrap().unwrap().unwrap();
            assert_ne!(told, Told::CaughtUp, "past events come before the caught-up marker");
            if let Some(found) = name_of(&told) {
                break found;
            }
        };
        assert_eq!(second.1, "second");
        assert!(second.0 > number);
    }
}

#[tokio::test]
async fn there_is_room_for_so_many_and_who_goes_makes_room() {
    let node = Node::start().await;
    let mut streams = Vec::new();
    for _ in 0..128 {
        streams.push(node.client().await.events(None).await.unwrap());
        let first = timeout(PATIENCE, streams.last_mut().unwrap().next()).await.unwrap().unwrap();
        assert_eq!(first, Some(Told::CaughtUp), "the connection is served");
    }
    let refused = node.client().await.status().await.unwrap_err();
    assert_eq!(kind(&refused), Some(FailureKind::Busy), "{refused}");
    streams.clear();
    let answered = async {
        loop {
            match node.client().await.status().await {
                Ok(status) => return status,
                Err(error) => assert_eq!(kind(&error), Some(FailureKind::Busy), "{error}"),
            }
        }
    };
    assert!(timeout(PATIENCE, answered).await.unwrap().ready);
}

#[tokio::test]
async fn what_is_no_question_ends_the_connection_with_words() {
    let node = Node::start().await;
    let questions =
        [(&[0, 0, 0, 2, 1, 99][..], "decode"), (&[0, 0, 0, 2, 9, 0], "version 9"), (&[0; 4], "empty")];
    for (garbage, words) in questions {
        let mut stream = UnixStream::connect(node.socket()).await.unwrap();
        stream.write_all(garbage).await.unwrap();
        let mut answer = Vec::new();
        timeout(PATIENCE, stream.read_to_end(&mut answer)).await.unwrap().unwrap();
        assert!(String::from_utf8_lossy(&answer).contains(words), "{garbage:?}: {answer:?}");
    }
    let mut stream = UnixStream::connect(node.socket()).await.unwrap();
    stream.write_all(&[255, 255, 255, 255]).await.unwrap();
    let mut answer = Vec::new();
    timeout(PATIENCE, stream.read_to_end(&mut answer)).await.unwrap().unwrap();
    assert!(answer.is_empty(), "an oversized length closes the connection at once");
}

#[tokio::test]
async fn who_asks_a_node_to_leave_hears_when_it_has() {
    let node = Node::start().await;
    let socket = node.socket();
    let mut client = node.client().await;
    client.leave().await.unwrap();
    timeout(PATIENCE, node.server.leave_asked()).await.unwrap();
    node.control.shutdown().await;
    let readiness = Operated::from(&node.control).readiness();
    assert!(!readiness.ready && readiness.explanation.starts_with("leaving"), "{readiness:?}");
    node.server.close().await;
    timeout(PATIENCE, client.closed()).await.unwrap();
    assert!(!socket.exists());
}

#[tokio::test]
async fn who_says_nothing_makes_room() {
    let node = Node::start().await;
    let mut silent = node.client().await;
    silent.status().await.unwrap();
    tokio::time::pause();
    timeout(Duration::from_secs(61), silent.closed())
        .await
        .expect("an idle connection is closed after a minute");
    tokio::time::resume();
    node.client().await.status().await.unwrap();
}
