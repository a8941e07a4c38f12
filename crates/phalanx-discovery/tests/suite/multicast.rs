//! Tests multicast over loopback with real sockets and a separate port for each test. Linux has no IPv6
//! multicast on loopback; `multicast_netns` covers IPv6.

use std::future::pending;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use crate::beacons::{Cluster, OURS, TIMEOUT, announcement, strategy};
use phalanx_discovery::{Discover, DiscoverContext, DynDiscover, Journal};
use test_kit::{free_port, poll_async};
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

/// Returns a multicast discovery address that no other test uses.
fn group() -> String {
    format!("phalanx://239.255.7.7:{};discover=multicast;interface=lo", free_port())
}

/// A node that announces itself until it is withdrawn.
struct Node {
    strategy: DynDiscover,
    withdraw: Arc<Notify>,
    announcing: JoinHandle<()>,
}

impl Node {
    fn new(text: &str, context: &DiscoverContext, name: &str, addresses: &str) -> Self {
        Self::announce(strategy(text), context, name, addresses)
    }

    fn announce(strategy: DynDiscover, context: &DiscoverContext, name: &str, addresses: &str) -> Self {
        let withdraw = Arc::new(Notify::new());
        let (task, withdrawn) = (strategy.clone(), withdraw.clone());
        let (context, announced) = (context.clone(), announcement(name, addresses));
        let announcing = tokio::spawn(async move {
            task.announce(&context, &announced, Box::pin(withdrawn.notified())).await.unwrap();
        });
        Self { strategy, withdraw, announcing }
    }

    async fn withdraw(self) -> DynDiscover {
        self.withdraw.notify_one();
        self.announcing.await.unwrap();
        self.strategy
    }
}

/// Performs a lookup and returns the socket addresses, sorted.
async fn sockets(strategy: &DynDiscover, context: &DiscoverContext) -> Vec<String> {
    let found = strategy.find(context).await.unwrap();
    let mut sockets: Vec<_> = found.iter().map(|candidate| candidate.socket.to_string()).collect();
    sockets.sort();
    sockets
}

/// Repeats the lookup until it returns exactly `expected`.
async fn until(strategy: &DynDiscover, context: &DiscoverContext, expected: &[&str]) {
    let lookup = async || match sockets(strategy, context).await {
        found if found == expected => Ok(()),
        found => Err(format!("{found:?}")),
    };
    poll_async(TIMEOUT, &format!("a lookup returns {expected:?}"), lookup).await.unwrap();
}

#[tokio::test]
async fn nodes_find_each_other() {
    let (text, context) = (group(), OURS.context(false));
    let first = Node::new(&text, &context, "c1", "10.0.0.1:1,10.0.0.1:2");
    let second = Node::new(&text, &context, "c2", "10.0.0.2:1");
    let worker = strategy(&format!("{text};mode=listen"));
    // A node does not find itself.
    until(&first.strategy, &context, &["10.0.0.2:1"]).await;
    until(&second.strategy, &context, &["10.0.0.1:1", "10.0.0.1:2"]).await;
    let worker_context = OURS.context(true);
    until(&worker, &worker_context, &["10.0.0.1:1", "10.0.0.1:2", "10.0.0.2:1"]).await;
    first.withdraw().await;
    until(&worker, &worker_context, &["10.0.0.2:1"]).await;
}

#[tokio::test]
async fn first_lookup_sends_a_query_and_gets_a_response() {
    // The second beacon comes after nine seconds at the earliest, so only a response to a query can arrive in
    // time.
    let (text, context) = (format!("{};interval=60s", group()), OURS.context(false));
    let _node = Node::new(&text, &context, "c1", "10.0.0.1:1");
    until(&strategy(&text), &context, &["10.0.0.1:1"]).await;
    // Let the responses to the earlier queries finish. They are delayed at random, and the API does not
    // show whether one is pending.
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    let late = strategy(&text);
    timeout(Duration::from_secs(5), until(&late, &context, &["10.0.0.1:1"])).await.unwrap();
    // Known nodes are returned immediately, without the first 400 ms wait.
    let begin = Instant::now();
    assert_eq!(sockets(&late, &context).await, ["10.0.0.1:1"]);
    assert!(begin.elapsed() < Duration::from_millis(400), "{:?}", begin.elapsed());
}

#[tokio::test]
async fn change_is_reported_once() {
    let (text, context) = (group(), OURS.context(false));
    let listener = strategy(&text);
    let changed = |within| timeout(within, listener.changed(&context));
    assert_eq!(sockets(&listener, &context).await, [""; 0]);
    let node = Node::new(&text, &context, "c1", "10.0.0.1:1");
    changed(TIMEOUT).await.unwrap();
    assert_eq!(sockets(&listener, &context).await, ["10.0.0.1:1"]);
    // Repeated beacons are not a change.
    assert!(changed(Duration::from_secs(2)).await.is_err());
    let strategy = node.withdraw().await;
    let _node = Node::announce(strategy, &context, "c1", "10.0.0.1:2");
    changed(TIMEOUT).await.unwrap();
    until(&listener, &context, &["10.0.0.1:2"]).await;
}

#[tokio::test]
async fn foreign_and_forged_beacons_are_counted_and_ignored() {
    let (text, context) = (group(), OURS.context(false));
    let _other_cluster =
        Node::new(&text, &Cluster { id: "theirs", seed: 2 }.context(false), "s1", "10.0.0.8:1");
    let _forger = Node::new(&text, &Cluster { seed: 3, ..OURS }.context(false), "f1", "10.0.0.9:1");
    let _node = Node::new(&text, &context, "c1", "10.0.0.1:1");
    let listener = strategy(&text);
    let lookup = async || {
        let journal = Journal::default();
        let found = sockets(&listener, &context.clone().with_journal(journal.clone())).await;
        assert!(found.is_empty() || found == ["10.0.0.1:1"], "{found:?}");
        let seen = format!("{:?}", journal.attempts());
        let fragments = [
            "c1@1 at phalanx://10.0.0.1:1",
            "from other clusters",
            "with an invalid signature",
            "239.255.7.7",
            "on lo",
        ];
        if fragments.iter().all(|fragment| seen.contains(fragment)) { Ok(()) } else { Err(seen) }
    };
    poll_async(TIMEOUT, "the journal reports every beacon", lookup).await.unwrap();
}

#[tokio::test]
async fn junk_flood_does_not_hide_nodes() {
    let (text, context) = (group(), OURS.context(false));
    let listener = strategy(&text);
    assert_eq!(sockets(&listener, &context).await, [""; 0]);
    let port = text.split(':').nth(2).and_then(|rest| rest.split(';').next()).unwrap().parse().unwrap();
    let flood = tokio::spawn(async move {
        let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::DGRAM, None).unwrap();
        socket.set_multicast_if_v4(&Ipv4Addr::LOCALHOST).unwrap();
        let group = SocketAddr::from(([239, 255, 7, 7], port)).into();
        let junk = |length: usize| [b"phlx\x01\x01".as_slice(), &vec![7; length]].concat();
        for length in (0..1_500).cycle() {
            socket.send_to(&junk(length), &group).unwrap();
            tokio::task::yield_now().await;
        }
    });
    let _node = Node::new(&text, &context, "c1", "10.0.0.1:1");
    until(&listener, &context, &["10.0.0.1:1"]).await;
    flood.abort();
}

#[tokio::test]
async fn announce_returns_immediately_for_workers_and_listeners() {
    let (text, announced_node) = (group(), announcement("w1", "10.0.0.1:1"));
    let announce = |strategy: DynDiscover, context: DiscoverContext| async move {
        let announced = strategy.announce(&context, &announced_node.clone(), Box::pin(pending())).await;
        announced.unwrap();
        strategy
    };
    timeout(TIMEOUT, announce.clone()(strategy(&text), OURS.context(true))).await.unwrap();
    let listener = strategy(&format!("{text};mode=listen"));
    timeout(TIMEOUT, announce(listener, OURS.context(false))).await.unwrap();
}

#[tokio::test]
async fn announce_only_node_is_found_but_finds_nothing() {
    let (text, context) = (group(), OURS.context(false));
    let announcer = Node::new(&format!("{text};mode=announce"), &context, "c1", "10.0.0.1:1");
    let other = Node::new(&text, &context, "c2", "10.0.0.2:1");
    until(&other.strategy, &context, &["10.0.0.1:1"]).await;
    assert_eq!(sockets(&announcer.strategy, &context).await, [""; 0]);
    assert!(timeout(Duration::from_millis(300), announcer.strategy.changed(&context)).await.is_err());
}

#[tokio::test]
async fn errors_are_actionable() {
    let text = group();
    let error = strategy(&text).find(&DiscoverContext::system()).await.unwrap_err().to_string();
    assert!(error.contains("give the secret"), "{error}");
    let nowhere = strategy(&text.replace("=lo", "=nowhere0"));
    let error = nowhere.find(&OURS.context(false)).await.unwrap_err().to_string();
    assert!(
        error.contains("\"nowhere0\"") && error.contains("available: ") && error.contains("lo"),
        "{error}"
    );
    // By default the kernel has no IPv6 multicast route on loopback. If one was added, the lookup succeeds.
    let v6 = format!("phalanx://[ff12::7]:{};discover=multicast;interface=lo", free_port());
    match strategy(&v6).find(&OURS.context(false)).await {
        Ok(found) => assert!(found.is_empty()),
        Err(error) => assert!(error.to_string().contains("[ff12::7]"), "{error}"),
    }
    let no_addresses = announcement("c1", "");
    let announced = strategy(&text).announce(&OURS.context(false), &no_addresses, Box::pin(pending())).await;
    assert!(announced.unwrap_err().to_string().contains("no address"));
}
