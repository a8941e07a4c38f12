//! Discovery only adds peers. No discovery result disconnects a member, and a node that was unreachable at
//! startup is connected once it appears.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use phalanx::{
    Announcement, Candidate, Candidates, Control, Discover, DiscoverContext, DiscoverError, NodeStatus,
    Notice, Refresh, Secret, SystemEntropy, Worker,
};
use tests::{soon, until};

/// The result that a [`FakeDiscovery`] returns for a lookup.
type LookupResult = Result<Vec<SocketAddr>, &'static str>;

/// A discovery strategy whose result the test sets, and which records announcements and lookups.
#[derive(Clone)]
struct FakeDiscovery(Arc<Mutex<State>>);

struct State {
    result: LookupResult,
    announced: Vec<String>,
    lookups: usize,
}

impl FakeDiscovery {
    fn new() -> Self {
        Self(Arc::new(Mutex::new(State { result: Ok(Vec::new()), announced: Vec::new(), lookups: 0 })))
    }

    fn set_result(&self, result: LookupResult) {
        self.0.lock().unwrap().result = result;
    }

    fn announced(&self) -> Vec<String> {
        self.0.lock().unwrap().announced.clone()
    }

    /// Waits for `times` more lookups.
    async fn wait_for_lookups(&self, times: usize) {
        let enough = self.0.lock().unwrap().lookups + times;
        until("discovery is queried", async || self.0.lock().unwrap().lookups >= enough).await;
    }
}

impl Discover for FakeDiscovery {
    async fn find(&self, _: &DiscoverContext) -> Result<Candidates, DiscoverError> {
        let mut state = self.0.lock().unwrap();
        state.lookups += 1;
        let found = state.result.clone().map_err(DiscoverError::other)?;
        Ok(found.into_iter().map(|socket| Candidate { address: socket.into(), socket }).collect())
    }

    async fn announce(
        &self,
        _: &DiscoverContext,
        who: &Announcement,
        withdrawn: futures_util::future::BoxFuture<'_, ()>,
    ) -> Result<(), DiscoverError> {
        let name = who.boot.node.to_string();
        self.0.lock().unwrap().announced.push(name.clone());
        withdrawn.await;
        self.0.lock().unwrap().announced.retain(|announced| *announced != name);
        Ok(())
    }

    fn refresh(&self) -> Refresh {
        Refresh::Every(Duration::from_millis(100))
    }
}

async fn control(secret: &Secret, id: &str, discovery: &FakeDiscovery) -> Control {
    let builder = Control::builder("boards", secret).id(id).listen("127.0.0.1:0").discover(discovery.clone());
    builder.start().await.unwrap()
}

fn sees(control: &Control, count: usize) -> bool {
    control.cluster().borrow().members.iter().filter(|member| member.liveness.is_alive()).count() == count
}

#[tokio::test(flavor = "multi_thread")]
async fn partial_empty_and_failed_lookups_disconnect_no_node() {
    let secret = Secret::generate(&SystemEntropy::new());
    // The observed node gets a separate strategy, so that its lookups can be counted.
    let (discovery, others) = (FakeDiscovery::new(), FakeDiscovery::new());
    let one = control(&secret, "one", &discovery).await;
    others.set_result(Ok(vec![one.local_addr()]));
    let (two, three) = (control(&secret, "two", &others).await, control(&secret, "three", &others).await);
    let worker = Worker::builder("boards", secret.worker_credential()).id("w").listen("127.0.0.1:0");
    let worker = worker.discover(discovery.clone()).start().await.unwrap();
    discovery.set_result(Ok(vec![one.local_addr(), two.local_addr(), three.local_addr()]));
    until("the three control nodes form a cluster", async || {
        [&one, &two, &three].iter().all(|control| sees(control, 3))
    })
    .await;
    soon("the worker has an owner", worker.wait_for(NodeStatus::Ready)).await;
    let mut events = one.subscribe();
    for answer in [Ok(vec![two.local_addr()]), Ok(Vec::new()), Err("discovery is unavailable")] {
        discovery.set_result(answer);
        // A timeout is acceptable here, because a healthy cluster rarely does a lookup. A worker that had
        // lost its owner would do one immediately.
        tokio::time::timeout(Duration::from_secs(3), discovery.wait_for_lookups(1)).await.ok();
        assert!(sees(&one, 3) && sees(&two, 3) && sees(&three, 3));
        assert_eq!(worker.status(), NodeStatus::Ready);
    }
    let event = tokio::time::timeout(Duration::from_millis(10), events.next()).await;
    assert!(
        !matches!(event, Ok(Some(phalanx::ClusterEvent::Member(phalanx::MemberEvent::Down(_))))),
        "{event:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn initially_unreachable_peer_is_connected_later() {
    let secret = Secret::generate(&SystemEntropy::new());
    let (discovery, unused) = (FakeDiscovery::new(), FakeDiscovery::new());
    // Get an unused address by binding a socket and closing it.
    let later = std::net::UdpSocket::bind(tests::OWN_ADDRESS).unwrap().local_addr().unwrap();
    test_kit::wait_until_unbound(later);
    discovery.set_result(Ok(vec![later]));
    let one = control(&secret, "one", &discovery).await;
    discovery.wait_for_lookups(2).await;
    let error = |control: &Control| {
        let view = control.discovery().borrow().clone();
        view.sockets.iter().find(|known| known.socket == later).and_then(|known| known.error.clone())
    };
    until("the dial error is reported", async || error(&one).is_some()).await;
    let two = Control::builder("boards", &secret).id("two").listen(&later.to_string());
    let two = two.discover(unused).start().await.unwrap();
    until("the control nodes form a cluster", async || sees(&one, 2) && sees(&two, 2)).await;
    until("the dial error is cleared", async || error(&one).is_none()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_control_nodes_are_announced_until_they_leave() {
    let secret = Secret::generate(&SystemEntropy::new());
    let discovery = FakeDiscovery::new();
    let (one, two) = (control(&secret, "one", &discovery).await, control(&secret, "two", &discovery).await);
    let worker = Worker::builder("boards", secret.worker_credential()).id("w").listen("127.0.0.1:0");
    let _worker = worker.discover(discovery.clone()).start().await.unwrap();
    until("both control nodes are announced", async || {
        let mut announced = discovery.announced();
        announced.sort();
        announced == ["one", "two"]
    })
    .await;
    one.shutdown().await;
    assert_eq!(discovery.announced(), ["two"], "shutdown should withdraw the announcement");
    drop(two);
}

#[tokio::test(flavor = "multi_thread")]
async fn duplicate_advertised_address_raises_notice_until_one_node_leaves() {
    let (secret, discovery) = (Secret::generate(&SystemEntropy::new()), FakeDiscovery::new());
    let start = async |id: &str| {
        let builder =
            Control::builder("misled", &secret).id(id).listen("127.0.0.1:0").discover(discovery.clone());
        builder.advertise(["nowhere.invalid:7000".parse().unwrap()]).start().await.unwrap()
    };
    let a = start("a").await;
    discovery.set_result(Ok(vec![a.local_addr()]));
    let b = start("b").await;
    let mut notices = a.notices();
    let names_both = |notice: &Notice| match notice {
        Notice::WrongAddress { reason, .. } => reason.starts_with("a and b advertise the same address"),
        _ => false,
    };
    soon("node a raises the notice", notices.wait_for(|notices| notices.iter().any(names_both)))
        .await
        .unwrap();
    b.shutdown().await;
    soon("node a clears the notice", notices.wait_for(|notices| !notices.iter().any(names_both)))
        .await
        .unwrap();
}
