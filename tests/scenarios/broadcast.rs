//! A broadcast message reaches every node once, even around a broken link. Cluster events are numbered, so
//! that a subscriber can resume.

use bytes::Bytes;
use phalanx::{ClusterEvent, ClusterEvents, Fence, Forgotten, NodeId, NodeStatus, PublishError};
use tests::{Cluster, soon, until};

fn user(from: &str, name: &str, payload: &'static [u8]) -> ClusterEvent {
    let from = NodeId::new(from).unwrap();
    ClusterEvent::User { from, name: name.to_owned(), payload: Bytes::from_static(payload) }
}

/// Returns the next `ClusterEvent::User`, skipping other events.
async fn next_user(events: &mut ClusterEvents) -> ClusterEvent {
    loop {
        let event = soon("an event arrives", events.next()).await.unwrap();
        if matches!(event, ClusterEvent::User { .. }) {
            return event;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn broadcast_reaches_every_node_once() {
    let cluster = Cluster::start(&["athens", "corinth", "sparta"], &["camera", "lathe"]).await;
    let mut subscriptions: Vec<ClusterEvents> = cluster.controls().map(phalanx::Control::subscribe).collect();
    subscriptions.extend(cluster.workers().map(phalanx::Worker::subscribe));
    cluster.control("athens").publish("weather", &b"rain"[..]).unwrap();
    cluster.control("athens").publish("weather", &b"sun"[..]).unwrap();
    for events in &mut subscriptions {
        assert_eq!(next_user(events).await, user("athens", "weather", b"rain"));
        assert_eq!(
            next_user(events).await,
            user("athens", "weather", b"sun"),
            "events should arrive once and in order"
        );
    }
    let athens = cluster.control("athens");
    assert_eq!(athens.publish("", Bytes::new()), Err(PublishError::Name { bytes: 0 }));
    let bytes = (64 << 10) + 1;
    assert_eq!(athens.publish("n", vec![0; bytes]), Err(PublishError::TooLarge { bytes }));
}

#[tokio::test(flavor = "multi_thread")]
async fn subscriber_resumes_and_unknown_event_number_is_a_gap() {
    let cluster = Cluster::start(&["athens"], &["camera"]).await;
    let athens = cluster.control("athens");
    for payload in [&b"1"[..], b"2", b"3"] {
        athens.publish("count", payload).unwrap();
    }
    let mut first = athens.subscribe_since(0);
    let seen = loop {
        let event = soon("an event arrives", first.next_numbered()).await.unwrap();
        if event.event == user("athens", "count", b"2") {
            break event.number;
        }
    };
    assert_eq!(next_user(&mut athens.subscribe_since(seen)).await, user("athens", "count", b"3"));
    // Event numbers are per node, so a number from another node is reported as a gap.
    let elsewhere = 7;
    let gap = soon("an event arrives", athens.subscribe_since(elsewhere).next()).await;
    assert_eq!(gap, Some(ClusterEvent::Gap { after: elsewhere }));
    let mut workers_own = cluster.worker("camera").subscribe_since(0);
    let own = soon("the worker emits its own status", workers_own.next()).await.unwrap();
    assert!(matches!(own, ClusterEvent::Worker { hosted: None, .. }), "{own:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn forgotten_worker_is_removed_from_all_control_nodes() {
    let mut cluster = Cluster::start(&["athens", "sparta"], &["camera"]).await;
    let camera = NodeId::new("camera").unwrap();
    let known = async |cluster: &Cluster| {
        let mut known = 0;
        for control in cluster.controls() {
            known += control.workers().await.iter().filter(|worker| worker.worker == camera).count();
        }
        known
    };
    let owner = cluster.ring_owner("camera");
    assert_eq!(
        cluster.control(&owner).forget(&camera).await,
        Forgotten::Connected,
        "a connected worker should not be forgotten"
    );
    drop(cluster.take_worker("camera"));
    until("the worker is listed as disconnected", async || {
        let workers = cluster.control(&owner).workers().await;
        workers.iter().any(|worker| worker.worker == camera && worker.status == NodeStatus::NotConnected)
    })
    .await;
    assert!(known(&cluster).await > 0);
    let other = cluster.control(if owner == "athens" { "sparta" } else { "athens" });
    assert_eq!(other.forget(&camera).await, Forgotten::Dropped, "the owner should drop the worker");
    until("no control node lists the worker", async || known(&cluster).await == 0).await;
    cluster.add_worker("camera").await;
    until("the worker rejoins", async || {
        let hosted: Vec<Fence> =
            cluster.control(&owner).workers().await.iter().filter_map(|worker| worker.hosted).collect();
        !hosted.is_empty() && known(&cluster).await > 0
    })
    .await;
}
