//! Tests of a node that is cut off: which subscribers it closes, and which messages it withdraws.

use std::time::Duration;

use phalanx_mqtt::{Connect, ConnectionId, Packet, Publish, Reason};
use phalanx_topics::{Correction, Message, Qos};

use crate::cluster::{Cluster, Device};
use crate::kit::{numbered, persistent, transient};
use crate::migration::subscribe;
use crate::packets::{ReceivedMessage, ServerPacket};
use crate::world::{World, once};

/// Runs the cluster for about `seconds`.
fn run_for(cluster: &mut Cluster, seconds: u64) {
    for _ in 0..seconds * 10 {
        cluster.run(8);
        cluster.advance(Duration::from_millis(100));
    }
}

fn connected(cluster: &mut Cluster, at: usize, connect: Connect) -> Device {
    let mut device = Device::new(cluster, at, connect);
    run_for(cluster, 1);
    device.read(cluster);
    assert_eq!(device.sessions.len(), 1, "{:?}", device.codes);
    device
}

fn subscribed(cluster: &mut Cluster, at: usize, id: &str, filter: &str) -> Device {
    let mut device = connected(cluster, at, transient(id));
    device.send(cluster, subscribe(filter, Qos::ExactlyOnce));
    run_for(cluster, 1);
    device.read(cluster);
    assert_eq!(device.granted, 1);
    device
}

/// Returns the payloads that a subscriber has received, or `None` if its connection was closed.
fn outcome(cluster: &mut Cluster, device: &mut Device) -> Option<Vec<String>> {
    device.read(cluster);
    device.codes.is_empty().then(|| device.received.iter().map(ReceivedMessage::text).collect())
}

fn retain(topic: &str, payload: &'static str) -> Packet {
    Packet::Publish(Publish { retain: true, ..numbered(topic, payload, Qos::AtLeastOnce, 1) })
}

#[test]
fn short_partition_delivers_the_messages_and_closes_nobody() {
    let mut cluster = Cluster::new(3, 1);
    let mut reader = subscribed(&mut cluster, 0, "reader", "valve");
    let sender = connected(&mut cluster, 1, transient("sender"));

    cluster.partition(0);
    sender.send(&mut cluster, once("valve", 1, 1));
    run_for(&mut cluster, 5);
    cluster.heal();
    run_for(&mut cluster, 3);

    assert_eq!(outcome(&mut cluster, &mut reader).unwrap(), ["1"]);
}

#[test]
fn evicted_node_closes_only_the_subscribers_that_missed_messages() {
    for is_queued_first in [true, false] {
        let mut cluster = Cluster::new(3, 1);
        let mut reader = subscribed(&mut cluster, 0, "reader", "valve/+");
        let mut quiet = subscribed(&mut cluster, 0, "quiet", "pump");
        let mut other_side = subscribed(&mut cluster, 2, "other", "#");
        let sender = connected(&mut cluster, 1, transient("sender"));
        sender.send(&mut cluster, once("pump", 0, 1));
        run_for(&mut cluster, 3);

        cluster.partition(0);
        if !is_queued_first {
            cluster.evict();
        }
        sender.send(&mut cluster, once("valve/1", 1, 1));
        run_for(&mut cluster, 1);
        cluster.evict();
        cluster.heal();
        run_for(&mut cluster, 3);

        assert_eq!(outcome(&mut cluster, &mut reader), None);
        assert_eq!(outcome(&mut cluster, &mut quiet).unwrap(), ["0"]);
        assert_eq!(outcome(&mut cluster, &mut other_side).unwrap(), ["0", "1"]);
    }
}

#[test]
fn overflow_of_the_queue_for_an_unreachable_node_closes_its_subscriber() {
    let mut cluster = Cluster::new(3, 1);
    let mut reader = subscribed(&mut cluster, 0, "reader", "first");
    subscribed(&mut cluster, 0, "viewer", "pictures");
    let sender = connected(&mut cluster, 1, transient("sender"));

    cluster.partition(0);
    sender.send(&mut cluster, once("first", 1, 1));
    let picture = bytes::Bytes::from(vec![0; 1_000_000]);
    for _ in 0..70 {
        sender
            .send(&mut cluster, Packet::Publish(numbered("pictures", picture.clone(), Qos::AtLeastOnce, 1)));
    }
    cluster.heal();
    run_for(&mut cluster, 1);

    assert_eq!(outcome(&mut cluster, &mut reader), None);
}

#[test]
fn subscription_that_the_other_side_did_not_know_is_closed_if_it_missed_messages() {
    for is_evicted in [false, true] {
        for (here, there) in [(0, 1), (1, 0)] {
            let mut cluster = Cluster::new(3, 1);
            let mut early = subscribed(&mut cluster, here, "early", "pump");
            let sender = connected(&mut cluster, there, transient("sender"));

            cluster.partition(0);
            if is_evicted {
                cluster.evict();
            }
            let mut late = subscribed(&mut cluster, here, "late", "valve");
            let mut quiet = subscribed(&mut cluster, here, "quiet", "heater");
            sender.send(&mut cluster, once("valve", 1, 1));
            run_for(&mut cluster, 1);
            cluster.heal();
            run_for(&mut cluster, 3);

            assert_eq!(outcome(&mut cluster, &mut late), None, "evicted: {is_evicted}, on node {here}");
            assert!(
                outcome(&mut cluster, &mut early).is_some() && outcome(&mut cluster, &mut quiet).is_some()
            );
        }
    }
}

#[test]
fn crash_closes_subscribers_only_on_a_node_that_was_cut_off() {
    let mut cluster = Cluster::new(3, 1);
    let mut cut_off = subscribed(&mut cluster, 0, "cut-off", "valve");
    let mut connected = subscribed(&mut cluster, 2, "connected", "valve");

    cluster.partition(0);
    run_for(&mut cluster, 1);
    cluster.remove(1);
    cluster.heal();
    run_for(&mut cluster, 3);

    assert_eq!(outcome(&mut cluster, &mut cut_off), None);
    assert!(outcome(&mut cluster, &mut connected).is_some());
}

#[test]
fn subscriber_ends_with_the_latest_retained_value_whichever_queue_arrives_last() {
    for seed in 0..8 {
        let mut cluster = Cluster::new(3, seed);
        let mut reader = subscribed(&mut cluster, 0, "reader", "valve");
        let first = connected(&mut cluster, 1 + seed as usize % 2, transient("first"));
        let second = connected(&mut cluster, 2 - seed as usize % 2, transient("second"));

        cluster.partition(0);
        first.send(&mut cluster, retain("valve", "open"));
        run_for(&mut cluster, 1);
        second.send(&mut cluster, retain("valve", "shut"));
        run_for(&mut cluster, 1);
        cluster.heal();
        run_for(&mut cluster, 3);

        let values = outcome(&mut cluster, &mut reader).unwrap();
        assert!(values == ["open", "shut"] || values == ["shut", "open", "shut"], "seed {seed}: {values:?}");
    }
}

#[test]
fn messages_of_a_publisher_that_timed_out_do_not_arrive_later() {
    for qos in [Qos::AtLeastOnce, Qos::ExactlyOnce] {
        let mut cluster = Cluster::new(3, 1);
        let mut reader = subscribed(&mut cluster, 1, "reader", "valve");
        let mut sender = connected(&mut cluster, 0, transient("sender"));
        let other = connected(&mut cluster, 0, transient("other"));

        cluster.partition_silently(0);
        sender.send(&mut cluster, Packet::Publish(numbered("valve", "old", qos, 1)));
        run_for(&mut cluster, 12);
        sender.read(&mut cluster);
        assert_eq!(sender.codes, [Reason::SERVER_BUSY.0]);

        other.send(&mut cluster, once("valve", "new", 1));
        cluster.heal();
        run_for(&mut cluster, 1);
        assert_eq!(outcome(&mut cluster, &mut reader).unwrap(), ["new"]);
    }
}

#[test]
fn message_of_a_publisher_that_does_not_wait_is_delivered() {
    let mut cluster = Cluster::new(3, 1);
    let mut reader = subscribed(&mut cluster, 1, "reader", "valve");
    let sender = connected(&mut cluster, 0, transient("sender"));

    sender.send(&mut cluster, once("valve", 1, 1));
    cluster.nodes[0].lose(sender.connection);
    run_for(&mut cluster, 1);

    assert_eq!(outcome(&mut cluster, &mut reader).unwrap(), ["1"]);
}

#[test]
fn withdrawn_message_is_not_logged_when_the_quorum_returns() {
    let mut world = World::new(1);
    let reader = world.subscriber(0, persistent("reader"), "valve", Qos::AtLeastOnce);
    let (sender, _) = world.join(0, transient("sender"));

    world.node(0).send(sender, once("valve", "old", 1));
    world.follow(0);
    world.tick(3_000);
    world.node(0).lose(sender);
    world.tick(0);
    world.fail(0);
    world.advance_secs(1);

    let (sender, _) = world.join(0, transient("sender"));
    world.exchange(0, sender, once("valve", "new", 1));
    assert_eq!(world.node(0).texts(reader), ["new"]);
}

/// Returns a node that has just withdrawn the retained message `old`, and a durable subscriber of its topic.
fn after_withdrawal() -> (World, ConnectionId) {
    let mut world = World::new(1);
    let reader = world.subscriber(0, persistent("reader"), "valve", Qos::AtLeastOnce);
    let (sender, _) = world.join(0, transient("sender"));

    world.node(0).send(sender, retain("valve", "old"));
    world.follow(0);
    world.tick(3_000);
    world.node(0).lose(sender);
    world.tick(0);
    world.fail(0);
    world.advance_secs(1);
    (world, reader)
}

#[test]
fn withdrawn_retained_message_is_logged_unless_it_was_replaced() {
    for (replacement, expected) in [(None, "old"), (Some("new"), "new")] {
        let (mut world, reader) = after_withdrawal();
        if let Some(payload) = replacement {
            let (sender, _) = world.join(0, transient("sender"));
            world.exchange(0, sender, retain("valve", payload));
        }

        world.advance_secs(10);
        assert_eq!(world.node(0).texts(reader), [expected]);
    }
}

#[test]
fn value_that_overtakes_a_message_which_is_logged_late_is_repeated() {
    let (mut world, reader) = after_withdrawal();
    let (sender, _) = world.join(0, transient("sender"));
    world.tick(3_000);
    world.follow(0);

    // The write of `old` is in flight, and a QoS 0 message does not wait for the log.
    let newer = Publish { retain: true, ..numbered("valve", "new", Qos::AtMostOnce, 0) };
    world.node(0).send(sender, Packet::Publish(newer));
    world.advance_secs(10);

    assert_eq!(world.node(0).texts(reader), ["new", "old", "new"]);
}

#[test]
fn strict_node_serves_no_client_without_a_quorum_whatever_gossip_shows() {
    // Whether the node lacks its quorum, whether it sees a majority, and how many seconds have passed.
    for (lacks_quorum, has_majority, seconds, is_served) in
        [(true, false, 0, false), (true, true, 4, true), (true, true, 6, false), (false, false, 6, true)]
    {
        let mut world = World::new(1);
        let (earlier, _) = world.join(0, transient("earlier"));

        world.mode.lacks_required_quorum = lacks_quorum;
        world.settle();
        world.set_majority(0, has_majority);
        world.advance_secs(seconds);

        let node = world.node(0);
        let later = node.connect(transient("later"));
        let is_admitted = !matches!(node.seen(later)[..], [ServerPacket::ConnAck { reason: 0x88, .. }]);
        assert_eq!([!node.closed.contains(&earlier), is_admitted, node.clients.is_serving()], [is_served; 3]);

        world.mode.lacks_required_quorum = false;
        world.settle();
        world.join(0, transient("again"));
    }
}

#[test]
fn messages_of_a_publisher_that_left_before_the_cut_was_noticed_do_not_arrive_later() {
    for (connect, qos) in [(transient("sender"), Qos::AtLeastOnce), (persistent("sender"), Qos::ExactlyOnce)]
    {
        let mut cluster = Cluster::new(3, 1);
        let mut reader = subscribed(&mut cluster, 1, "reader", "valve");
        let sender = connected(&mut cluster, 0, connect);

        cluster.partition_silently(0);
        sender.send(&mut cluster, Packet::Publish(numbered("valve", "old", qos, 1)));
        cluster.nodes[0].lose(sender.connection);
        run_for(&mut cluster, 3);
        cluster.partition(0);
        cluster.heal();
        run_for(&mut cluster, 1);

        assert_eq!(outcome(&mut cluster, &mut reader).unwrap(), [""; 0]);
    }
}

#[test]
fn node_that_was_frozen_drops_the_unread_message_of_a_client_that_has_left() {
    let mut cluster = Cluster::new(2, 1);
    let mut reader = subscribed(&mut cluster, 0, "reader", "valve");
    let [gone, loyal] = ["gone", "loyal"].map(|id| connected(&mut cluster, 0, transient(id)));

    let node = &mut cluster.nodes[0];
    node.clients.tick(node.now, &mut node.exchange);
    node.now.at += Duration::from_secs(4);
    node.clients.tick(node.now, &mut node.exchange);
    node.send(gone.connection, once("valve", "old", 1));
    node.lose(gone.connection);
    node.send(loyal.connection, once("valve", "current", 1));
    run_for(&mut cluster, 2);

    assert_eq!(outcome(&mut cluster, &mut reader).unwrap(), ["current"]);
}

#[test]
fn durable_session_gets_a_corrected_retained_message_unless_the_log_has_brought_it() {
    let mut world = World::new(1);
    let reader = world.subscriber(0, persistent("reader"), "valve", Qos::AtLeastOnce);
    let (sender, _) = world.join(0, transient("sender"));
    world.advance_secs(6);
    world.exchange(0, sender, retain("valve", "logged"));

    for payload in ["logged", "withdrawn"] {
        let node = world.node(0);
        let message = Message::new("valve".parse().unwrap(), payload);
        let message = Message { qos: Qos::AtLeastOnce, retain: true, ..message }.into();
        let correction = Correction { message, at: node.now.at, is_first_sync: false };
        node.clients.backfill(node.now, &node.exchange, &correction);
    }
    world.settle();

    assert_eq!(world.node(0).texts(reader), ["logged", "withdrawn"]);
}

#[test]
fn merged_queue_of_a_session_ends_with_the_latest_retained_value() {
    let mut cluster = Cluster::new(3, 4);
    let mut reader = connected(&mut cluster, 0, persistent("reader"));
    reader.send(&mut cluster, subscribe("valve", Qos::AtLeastOnce));
    let [here, there] = [0, 1].map(|at| connected(&mut cluster, at, transient(&format!("sender-{at}"))));

    // The other side restores the session from its backup, and queues the older value for it.
    cluster.partition(0);
    run_for(&mut cluster, 12);
    there.send(&mut cluster, retain("valve", "open"));
    run_for(&mut cluster, 1);
    here.send(&mut cluster, retain("valve", "shut"));
    cluster.heal();

    for _ in 0..6 {
        run_for(&mut cluster, 1);
        reader.read(&mut cluster);
    }
    assert_eq!(outcome(&mut cluster, &mut reader).unwrap().last().unwrap(), "shut");
}
