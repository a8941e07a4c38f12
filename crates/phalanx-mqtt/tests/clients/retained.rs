//! Tests of retained messages.

use std::time::Duration;

use phalanx_mqtt::{
    ClientSettings, Connect, ConnectionId, Packet, Publish, RetainHandling, Subscribe, Unsubscribe, Wanted,
};
use phalanx_topics::{Answer, Filter, Qos};

use crate::cluster::Cluster;
use crate::kit::{Node, ack, boot, message, numbered, persistent, transient, wanted};
use crate::packets::ServerPacket;
use crate::world::World;

fn retain(publish: Publish) -> Publish {
    Publish { retain: true, ..publish }
}

#[test]
fn retain_handling_decides_when_retained_messages_are_sent() {
    let mut node = Node::new();
    let client = node.join(transient("a"));
    node.publish(client, retain(message("x", "last")));
    for (retain_handling, first, second) in
        [(RetainHandling::Always, 1, 1), (RetainHandling::WhenNew, 1, 0), (RetainHandling::Never, 0, 0)]
    {
        for count in [first, second] {
            node.subscribe(client, vec![Wanted { retain_handling, ..wanted("x", Qos::AtMostOnce) }]);
            let got = node.messages(client);
            assert_eq!(got.len(), count, "{retain_handling:?}");
            assert!(got.iter().all(|got| got.retain && got.text() == "last"));
        }
        let filters = vec![Ok(Filter::new("x").unwrap())];
        node.send(client, Packet::Unsubscribe(Unsubscribe { id: 1, filters }));
        node.seen(client);
    }
}

#[test]
fn empty_payload_clears_the_retained_message() {
    let mut node = Node::new();
    let client = node.join(transient("a"));
    node.publish(client, retain(message("x", "last")));
    node.publish(client, retain(message("x", "")));
    node.subscribe(client, vec![wanted("#", Qos::AtMostOnce)]);
    assert!(node.messages(client).is_empty());
}

#[test]
fn retain_as_published_keeps_the_retain_flag() {
    let mut node = Node::new();
    let (one, two) = (node.join(transient("a")), node.join(transient("b")));
    node.subscribe(one, vec![wanted("x", Qos::AtMostOnce)]);
    node.subscribe(two, vec![Wanted { retain_as_published: true, ..wanted("x", Qos::AtMostOnce) }]);
    node.publish(one, retain(message("x", "1")));
    assert_eq!((node.messages(one)[0].retain, node.messages(two)[0].retain), (false, true));
}

#[test]
fn retained_backlog_respects_the_window_and_survives_a_reconnect() {
    let mut node = Node::new();
    let publisher = node.join(transient("p"));
    for index in 0..100 {
        let id = index + 1;
        node.publish(publisher, retain(numbered(&format!("x/{index:03}"), "v", Qos::AtLeastOnce, id)));
    }
    let mut reader = node.join(Connect { receive_maximum: 10, ..persistent("r") });
    node.subscribe(reader, vec![wanted("x/#", Qos::AtLeastOnce)]);
    let mut topics = Vec::new();
    while topics.len() < 100 {
        let got = node.messages(reader);
        assert!((1..=10).contains(&got.len()));
        if topics.len() == 50 {
            // Unacknowledged messages are resent.
            node.lose(reader);
            reader = node.join(Connect { receive_maximum: 10, ..persistent("r") });
            let again = node.messages(reader);
            assert!(again.iter().zip(&got).all(|(again, got)| again.dup && again.topic == got.topic));
        }
        for got in got {
            node.clients.handle(node.now, &mut node.exchange, reader, Packet::PubAck(ack(got.id)));
            topics.push(got.topic);
        }
        node.pump();
    }
    assert_eq!(topics, (0..100).map(|index| format!("x/{index:03}")).collect::<Vec<_>>());
    assert!(node.messages(reader).is_empty());
}

#[test]
fn subscriber_gets_retained_messages_after_the_initial_sync() {
    let mut node = Node::new();
    let client = node.join(transient("a"));
    node.publish(client, retain(message("x", "last")));
    // Add a live peer that never sends its retained messages.
    let known = ["one", "two"].map(boot);
    node.exchange.handle_peers(node.now, &known, &known.clone().map(|boot| boot.node));
    while let Some(request) = node.exchange.poll_question(node.now) {
        node.exchange.handle_answer(node.now, &request.to, &Answer::NotSupported);
    }
    assert!(!node.exchange.knows_retained());
    node.subscribe(client, vec![wanted("#", Qos::AtMostOnce)]);
    node.publish(client, message("y", "now"));
    assert_eq!(node.texts(client), ["now"]);
    // The initial sync times out.
    for _ in 0..11 {
        node.advance_secs(1);
        node.exchange.handle_timeout(node.now);
    }
    node.pump();
    assert_eq!(node.texts(client), ["last"]);
}

#[test]
fn long_retained_scan_does_not_block_other_clients() {
    let mut node = Node::new();
    let (searcher, other) = (node.join(transient("a")), node.join(transient("b")));
    for index in 0..5_000 {
        node.publish(other, retain(message(&format!("x/{index:04}/y"), "v")));
    }
    node.publish(other, retain(message("x/last/z", "found")));
    node.subscribe(searcher, vec![wanted("+/+/z", Qos::AtMostOnce)]);
    assert!(node.messages(searcher).is_empty(), "the scan yields to other clients");
    let mut turns = 0;
    while node.clients.poll_timeout() <= Some(node.now.at) {
        node.send(other, Packet::PingReq);
        assert_eq!(node.seen(other), [ServerPacket::PingResp]);
        turns += 1;
    }
    assert_eq!(node.texts(searcher), ["found"]);
    assert!((5..20).contains(&turns), "{turns}");
}

fn join(cluster: &mut Cluster, at: usize, id: &str) -> ConnectionId {
    let connection = cluster.nodes[at].connect(transient(id));
    cluster.run(100);
    cluster.nodes[at].take_connack(connection);
    connection
}

#[test]
fn node_that_was_frozen_does_not_retain_an_unread_message() {
    for (millis, is_dropped) in [(2_000, false), (3_000, true)] {
        let mut cluster = Cluster::new(2, 1);
        let old = join(&mut cluster, 0, "p");
        let node = &mut cluster.nodes[0];
        node.clients.tick(node.now, &mut node.exchange);
        node.now.at += Duration::from_millis(millis);
        node.clients.tick(node.now, &mut node.exchange);
        node.publish(old, retain(numbered("x", "old", Qos::AtLeastOnce, 1)));
        let retained = |node: &Node| node.exchange.next_retained(node.now, &Filter::new("x").unwrap(), None);
        assert_eq!((node.closed.contains(&old), retained(node).is_none()), (is_dropped, is_dropped));
        let new = join(&mut cluster, 0, "p");
        cluster.nodes[0].publish(new, retain(message("x", "new")));
        assert_eq!(retained(&cluster.nodes[0]).unwrap().payload, "new");
    }
}

fn retained_text(node: &Node, topic: &str) -> String {
    let message = node.exchange.next_retained(node.now, &Filter::new(topic).unwrap(), None);
    message.map(|it| String::from_utf8_lossy(&it.payload).into_owned()).unwrap_or_default()
}

#[test]
fn node_that_was_cut_off_does_not_retain_a_retransmitted_message() {
    for has_seen_peers in [false, true] {
        let mut cluster = Cluster::new(3, 1);
        let [old, loyal] = ["p", "loyal"].map(|id| join(&mut cluster, 0, id));
        cluster.partition(0);
        let new = join(&mut cluster, 1, "p");
        cluster.advance(Duration::from_secs(5));
        cluster.nodes[1].publish(new, retain(message("x", "new")));
        assert_eq!(retained_text(&cluster.nodes[1], "x"), "new");
        cluster.advance(Duration::from_secs(1));
        if has_seen_peers {
            cluster.heal();
        }
        cluster.nodes[0].publish(old, message("y", "first of the backlog"));
        cluster.nodes[0].publish(old, retain(message("x", "old")));
        cluster.nodes[0].lose(old);
        cluster.nodes[0].publish(loyal, retain(message("y", "current")));
        cluster.heal();
        cluster.run(1_000);
        for node in &cluster.nodes {
            assert_eq!(["x", "y"].map(|topic| retained_text(node, topic)), ["new", "current"]);
        }
        assert!(!cluster.nodes[0].closed.contains(&loyal));
    }
}

#[test]
fn expired_lease_drops_only_the_retained_messages_of_clients_that_have_left() {
    // The durations of the outage and of the time after it, in milliseconds.
    for (outage, after, expected) in [(2_200, 1_000, "old"), (3_000, 1_000, ""), (3_000, 12_000, "old")] {
        let mut world = World::new(1);
        world.mode.lease = Some(world.node(0).now.at + Duration::from_secs(2));
        let [gone, loyal] = ["gone", "loyal"].map(|id| world.join(0, transient(id)).0);
        world.tick(outage);
        world.mode.lease = Some(world.node(0).now.at + Duration::from_secs(60));
        world.settle();
        world.tick(after);
        let node = world.node(0);
        node.publish(gone, retain(message("x", "old")));
        node.lose(gone);
        node.publish(loyal, retain(numbered("y", "current", Qos::AtLeastOnce, 1)));
        node.publish(loyal, numbered("z", "next", Qos::AtLeastOnce, 2));
        world.tick(1_000);
        world.settle();
        let node = world.node(0);
        assert_eq!(["x", "y"].map(|topic| retained_text(node, topic)), [expected, "current"]);
        assert_eq!(node.seen(loyal), [ServerPacket::PubAck(1, 0), ServerPacket::PubAck(2, 0)]);
    }
}

#[test]
fn subscriber_gets_the_retained_messages_of_a_node_that_is_reached_late() {
    let mut cluster = Cluster::new(2, 1);
    let now = cluster.nodes[0].now;
    cluster.nodes = ["c0", "c1"].map(|name| Node::named(name, now, ClientSettings::default())).into();
    cluster.partition(0);
    for (at, payload) in ["old", "new"].into_iter().enumerate() {
        let publisher = join(&mut cluster, at, payload);
        cluster.nodes[at].publish(publisher, retain(message("x", payload)));
    }
    let reader = join(&mut cluster, 0, "r");
    cluster.nodes[0].subscribe(reader, vec![wanted("x", Qos::AtMostOnce)]);
    cluster.run(2_000);
    assert_eq!(cluster.nodes[0].texts(reader), ["old"]);
    cluster.heal();
    cluster.run(1_000);
    assert_eq!(cluster.nodes[0].texts(reader), ["new"]);
}

#[test]
fn no_value_is_missing_between_the_retained_message_and_the_live_ones() {
    for seed in 0..100 {
        let mut cluster = Cluster::new(2, seed);
        let (publisher, readers) =
            (join(&mut cluster, 1, "p"), ["a", "b"].map(|id| join(&mut cluster, 0, id)));
        for value in 1..30_usize {
            cluster.nodes[1].publish(publisher, retain(message("x", value.to_string())));
            if value % 10 == 0 {
                let subscribe =
                    Subscribe { id: 9, subscription_id: None, filters: vec![wanted("x", Qos::AtMostOnce)] };
                cluster.nodes[0].send(readers[value / 10 - 1], Packet::Subscribe(subscribe));
            }
            let steps = cluster.random(4) as usize;
            cluster.run(steps);
        }
        cluster.run(100);
        for reader in readers {
            let value = |packet| match packet {
                ServerPacket::Publish(message) => message.text().parse::<usize>().ok(),
                _ => None,
            };
            let values: Vec<usize> = cluster.nodes[0].seen(reader).into_iter().filter_map(value).collect();
            assert_eq!(values, Vec::from_iter(values[0]..30), "seed {seed}");
        }
    }
}
