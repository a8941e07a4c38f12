//! Tests with real nodes and clients, over the Unix socket and the network.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use phalanx::{
    Address, Class, ClusterEvent, Config, Control, Count, JobName, JobSpec, NodeId, NodeStatus, OperatorRole,
    Permissions, Secret, StaticPeers, SystemEntropy, Worker,
};
use phalanx_operator::{
    AskError, Client, ConnectError, Door, EventKind, FailureKind, Formation, Node as ToldNode, Nodes,
    Operated, Part, REQUEST_BYTES_MAX, Server, Socket, Told, Visitor,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::time::timeout;

/// The timeout for any step, generous enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(20);

struct Node {
    directory: tempfile::TempDir,
    secret: Secret,
    control: Control,
    server: Server,
}

impl Node {
    async fn start() -> Self {
        test_kit::start_watchdog();
        test_kit::raise_open_file_limit();
        let secret = Secret::generate(&SystemEntropy::new());
        let builder = Control::builder("media", &secret).id("control-1").listen("127.0.0.1:0");
        let control = builder.config(Config::local()).start().await.unwrap();

        let mut readiness = Operated::from(&control).watch_readiness();
        while !readiness.next().await.expect("the node keeps running").ready {}

        let directory = tempfile::tempdir().unwrap();
        let server =
            Server::start(&control, Some(Socket::bind(directory.path().join("media.sock")).await.unwrap()));
        Self { directory, secret, control, server }
    }

    fn socket(&self) -> PathBuf {
        self.directory.path().join("media.sock")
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
async fn exercise_requests(client: &mut Client, node: &Node) {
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
async fn reply_larger_than_the_request_limit_is_delivered_over_the_socket() {
    let node = Node::start().await;
    let class = Class { name: "c".repeat(JobSpec::CLASS_NAME_BYTES_MAX), version: 1 };
    let jobs = node.control.jobs();
    let name = |number| format!("{number}-{}", "j".repeat(JobName::LENGTH_MAX - 4)).parse().unwrap();
    let names: Vec<JobName> = (100..500).map(name).collect();
    for name in &names {
        let spec = JobSpec::new(name.clone(), class.clone(), Bytes::new(), Count::Exactly(0));
        jobs.apply(spec).await.unwrap();
    }
    let listed = timeout(TIMEOUT, node.client().await.jobs()).await.unwrap().unwrap();
    let length: usize = listed.iter().map(|job| job.name.as_str().len() + job.class.len()).sum();
    assert!(listed.iter().map(|job| &job.name).eq(&names) && length > REQUEST_BYTES_MAX, "{length}");
    node.server.close().await;
}

#[tokio::test]
async fn requests_are_served_over_the_socket_and_the_network() {
    let node = Node::start().await;
    exercise_requests(&mut node.client().await, &node).await;
    let mut remote = Client::connect_network("media", &node.secret, &[node.address()]).await.unwrap();
    exercise_requests(&mut remote, &node).await;

    let mut events = node.control.subscribe();
    let worker = Worker::builder("media", node.secret.worker_credential())
        .id("worker-1")
        .listen("127.0.0.1:0")
        .discover(StaticPeers::new([node.control.local_addr()]))
        .start()
        .await
        .unwrap();
    timeout(TIMEOUT, worker.wait_for(NodeStatus::Ready)).await.unwrap();
    // The worker is ready as soon as it has accepted its control node, but the control node learns that a
    // moment later.
    let is_ready = |event: &ClusterEvent| match event {
        ClusterEvent::Worker { worker, status, .. } => {
            *worker == id("worker-1") && *status == NodeStatus::Ready
        }
        _ => false,
    };
    let ready = async { while !is_ready(&events.next().await.unwrap()) {} };
    timeout(TIMEOUT, ready).await.unwrap();
    let nodes = remote.nodes().await.unwrap();
    assert_eq!(
        nodes.nodes.iter().map(|node| node.node.as_str()).collect::<Vec<_>>(),
        ["control-1", "worker-1"]
    );
    // An in-process operator sees the same workers.
    let reader = || Visitor::new("reader", Permissions::new(OperatorRole::Read));
    let in_process = node.server.door().client(reader()).await.unwrap().nodes().await.unwrap();
    let summary = |nodes: &Nodes| {
        let worker =
            |node: &ToldNode| (node.node.clone(), node.owner.clone(), node.fence, node.classes.clone());
        nodes.nodes.iter().map(worker).collect::<Vec<_>>()
    };
    assert_eq!((summary(&in_process), in_process.silent), (summary(&nodes), nodes.silent));
    let details = remote.node(id("worker-1")).await.unwrap();
    assert_eq!((details.error, details.tasks.len()), (None, 0));
    assert!(details.worker.is_some() && details.version.is_some());
    let connected = remote.forget(id("worker-1")).await.unwrap_err();
    assert_eq!(kind(&connected), Some(FailureKind::Refused), "{connected}");

    let path = node.directory.path().join("worker.sock");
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
async fn wrong_secret_is_rejected() {
    let node = Node::start().await;
    let wrong_secret = Secret::generate(&SystemEntropy::new());
    let refused = Client::connect_network("media", &wrong_secret, &[node.address()]).await;
    assert!(matches!(refused, Err(ConnectError::Network(_))));
    let no_node = Client::connect_socket(node.directory.path().join("other.sock")).await;
    assert!(matches!(no_node, Err(ConnectError::NoNode { .. })));
}

#[tokio::test]
async fn events_are_replayed_and_followed_from_any_number() {
    let node = Node::start().await;
    node.control.publish("first", Bytes::new()).unwrap();
    let name_of = |item: &Told| match item {
        Told::Event(event) => match &event.kind {
            EventKind::User { name, .. } => Some((event.number, name.clone())),
            _ => None,
        },
        Told::CaughtUp => None,
    };
    let mut events = node.client().await.events(Some(0)).await.unwrap();
    let (mut first, mut caught_up) = (None, false);
    while !caught_up {
        let item = timeout(TIMEOUT, events.next()).await.unwrap().unwrap().unwrap();
        first = first.or(name_of(&item));
        caught_up = item == Told::CaughtUp;
    }
    let (number, name) = first.unwrap();
    assert_eq!(name, "first");

    node.control.publish("second", Bytes::new()).unwrap();
    let mut again = node.client().await.events(Some(number)).await.unwrap();
    for events in [&mut events, &mut again] {
        let second = loop {
            let item = timeout(TIMEOUT, events.next()).await.unwrap().unwrap().unwrap();
            assert_ne!(item, Told::CaughtUp, "past events come before the caught-up marker");
            if let Some(found) = name_of(&item) {
                break found;
            }
        };
        assert_eq!(second.1, "second");
        assert!(second.0 > number);
    }
}

/// The Python package has up to 32 requests about batches in flight, and eight transfers of two streams each.
#[tokio::test]
async fn network_client_opens_many_streams_at_once() {
    let node = Node::start().await;
    for address in [node.address(), format!("{};transport=tls", node.address()).parse().unwrap()] {
        let client = Client::connect_network("media", &node.secret, &[address]).await.unwrap();
        let opened = timeout(TIMEOUT, try_join_all((0..48).map(|_| client.calls()))).await.unwrap().unwrap();
        assert!(opened.iter().all(|calls| !calls.is_lost()));
    }
}

#[tokio::test]
async fn connections_are_limited_and_closing_one_frees_a_slot() {
    let node = Node::start().await;
    // The first use of a budget sets its limit. The socket may also use the reserve of a quarter.
    drop(node.control.operator_counts().budget("operator-connections", 16));

    let mut streams = Vec::new();
    for _ in 0..20 {
        streams.push(node.client().await.events(None).await.unwrap());
        let first = timeout(TIMEOUT, streams.last_mut().unwrap().next()).await.unwrap().unwrap();
        assert_eq!(first, Some(Told::CaughtUp), "the connection is served");
    }
    let refused = node.client().await.status().await.unwrap_err();
    assert_eq!(kind(&refused), Some(FailureKind::Busy), "{refused}");
    streams.clear();
    let served = async {
        loop {
            match node.client().await.status().await {
                Ok(status) => return status,
                Err(error) => assert_eq!(kind(&error), Some(FailureKind::Busy), "{error}"),
            }
        }
    };
    let status = timeout(TIMEOUT, served).await.unwrap();
    assert!(status.ready, "{}", status.explanation);
}

#[tokio::test]
async fn invalid_message_gets_an_error_and_closes_the_connection() {
    let node = Node::start().await;
    let cases =
        [(&[0, 0, 0, 2, 1, 99][..], "decode"), (&[0, 0, 0, 2, 9, 0], "version 9"), (&[0; 4], "empty")];
    for (garbage, expected) in cases {
        let mut stream = UnixStream::connect(node.socket()).await.unwrap();
        stream.write_all(garbage).await.unwrap();
        let mut reply = Vec::new();
        timeout(TIMEOUT, stream.read_to_end(&mut reply)).await.unwrap().unwrap();
        assert!(String::from_utf8_lossy(&reply).contains(expected), "{garbage:?}: {reply:?}");
    }
    let mut stream = UnixStream::connect(node.socket()).await.unwrap();
    stream.write_all(&[255, 255, 255, 255]).await.unwrap();
    let mut reply = Vec::new();
    timeout(TIMEOUT, stream.read_to_end(&mut reply)).await.unwrap().unwrap();
    assert!(reply.is_empty(), "an oversized length closes the connection at once");
}

#[tokio::test]
async fn connection_closes_after_the_node_has_left() {
    let node = Node::start().await;
    let socket = node.socket();
    let mut client = node.client().await;
    client.leave().await.unwrap();
    timeout(TIMEOUT, node.server.leave_asked()).await.unwrap();
    node.control.shutdown().await;
    let readiness = Operated::from(&node.control).readiness();
    assert!(!readiness.ready && readiness.explanation.starts_with("leaving"), "{readiness:?}");
    node.server.close().await;
    timeout(TIMEOUT, client.closed()).await.unwrap();
    assert!(!socket.exists());
}

#[tokio::test]
async fn idle_connection_is_closed() {
    let node = Node::start().await;
    let mut idle = node.client().await;
    idle.status().await.unwrap();
    tokio::time::pause();
    timeout(Duration::from_secs(61), idle.closed())
        .await
        .expect("an idle connection is closed after a minute");
    tokio::time::resume();
    node.client().await.status().await.unwrap();
}
