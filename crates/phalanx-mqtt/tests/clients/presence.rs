//! Tests of retained messages and wills in a cluster: replication, partitions, clock skew and quick restarts.

use std::time::Duration;

use phalanx_base::{Boot, Generation, NodeId};
use phalanx_mqtt::{ClientSettings, Connect, Packet, Publish, Will};
use phalanx_topics::{Exchange, Filter, Message, Qos, TopicName};

use crate::cluster::{Cluster, Device};
use crate::kit::{Node, boot, connect_v311, numbered, persistent, transient};
use crate::migration::{subscribe, will};
use crate::packets::ServerPacket;

/// The payload of the devices' will.
const OFFLINE: &str = "0";

fn retain(topic: &str, payload: impl Into<bytes::Bytes>) -> Packet {
    Packet::Publish(Publish { retain: true, ..numbered(topic, payload, Qos::AtLeastOnce, 1) })
}

fn retained(node: &Node, topic: &str) -> Option<String> {
    let message = node.exchange.next_retained(node.now, &Filter::new(topic).unwrap(), None)?;
    Some(String::from_utf8(message.payload.to_vec()).unwrap())
}

#[track_caller]
fn assert_status(cluster: &Cluster, expected: Option<&str>) {
    for node in &cluster.nodes {
        assert_eq!(retained(node, "status").as_deref(), expected);
    }
}

fn connect(cluster: &mut Cluster, at: usize, connect: Connect, payload: &'static str) -> Device {
    let will = Will { retain: true, payload: payload.into(), ..will("status", 0) };
    let mut device = Device::new(cluster, at, Connect { will: Some(will), ..connect });
    wait_for_connack(cluster, &mut device);
    device
}

fn wait_for_connack(cluster: &mut Cluster, device: &mut Device) {
    let before = device.sessions.len();
    for _ in 0..2_000 {
        cluster.run(1);
        device.read(cluster);
        if device.sessions.len() > before {
            return;
        }
    }
    panic!("no CONNACK: {:?}", device.codes);
}

#[test]
fn acknowledged_retained_message_is_on_every_node() {
    for seed in 0..20 {
        let mut cluster = Cluster::new(3, seed);
        let device = connect(&mut cluster, 0, transient("d"), OFFLINE);
        cluster.loss_percent = seed;
        for payload in
            ["small".to_owned(), "x".repeat(if seed % 5 == 0 { 900_000 } else { 70_000 }), String::new()]
        {
            device.send(&mut cluster, retain("t", payload.clone()));
            let seen = (0..2_000).find_map(|_| {
                cluster.run(1);
                cluster.nodes[0].seen(device.connection).pop()
            });
            assert_eq!(seen, Some(ServerPacket::PubAck(1, 0)), "seed {seed}");
            let is_stored = |node: &Node| retained(node, "t").unwrap_or_default() == payload;
            assert!(cluster.nodes.iter().all(is_stored), "seed {seed}, {} bytes", payload.len());
        }
    }
}

#[test]
fn message_that_cannot_be_retained_is_refused_and_removes_the_previous_one() {
    let mut node = Node::new();
    let (new, old) = (node.join(transient("new")), node.join(connect_v311("old", true)));
    node.send(new, retain("t", "previous"));
    let mut fill = |number: usize, bytes: usize| {
        let message =
            Message::new(TopicName::new(&format!("fill/{number}/{bytes}")).unwrap(), vec![0; bytes]);
        let message = Message { retain: true, qos: Qos::AtLeastOnce, ..message };
        node.exchange.publish(node.now, None, message, &mut Vec::new()).is_ok()
    };
    assert!((0..5_000).any(|number| !fill(number, 60_000)), "the cluster has no limit");
    node.send(new, retain("t", vec![0; 70_000]));
    assert_eq!(node.seen(new), [ServerPacket::PubAck(1, 0), ServerPacket::PubAck(1, 0x97)]);
    assert_eq!(retained(&node, "t"), None);
    node.send(old, retain("t", vec![0; 70_000]));
    assert!(node.closed.contains(&old) && node.seen(old).is_empty());
}

#[test]
fn only_node_refuses_retained_messages_while_its_disk_fails() {
    let mut node = Node::new();
    let client = node.join(transient("c"));
    for (is_failing, payload, reason, stored) in
        [(false, "old", 0, "old"), (true, "lost", 0x97, "old"), (false, "new", 0, "new")]
    {
        node.clients.set_store_failing(is_failing);
        node.send(client, retain("t", payload));
        assert_eq!(node.seen(client), [ServerPacket::PubAck(1, reason)]);
        assert_eq!(retained(&node, "t").unwrap(), stored);
    }
}

fn watch_status(cluster: &mut Cluster, at: usize) -> Device {
    let mut watcher = Device::new(cluster, at, transient("watcher"));
    wait_for_connack(cluster, &mut watcher);
    watcher.send(cluster, subscribe("status", Qos::AtLeastOnce));
    cluster.run(100);
    watcher
}

fn texts(cluster: &mut Cluster, watcher: &mut Device) -> Vec<String> {
    watcher.read(cluster);
    watcher.received.iter().map(|message| message.text()).collect()
}

#[test]
fn will_precedes_the_messages_of_the_next_connection() {
    for seed in 0..20 {
        let mut cluster = Cluster::new(3, seed);
        let mut watcher = watch_status(&mut cluster, 2);
        let mut device = connect(&mut cluster, 0, transient("d"), OFFLINE);
        device.reconnect(&mut cluster, 1);
        wait_for_connack(&mut cluster, &mut device);
        device.send(&mut cluster, retain("status", "online"));
        cluster.run(200);
        assert_eq!(texts(&mut cluster, &mut watcher), [OFFLINE, "online"], "seed {seed}");
    }
}

#[test]
fn older_will_that_arrives_after_a_partition_is_corrected() {
    let mut cluster = Cluster::new(3, 1);
    let mut watcher = watch_status(&mut cluster, 2);
    let mut device = connect(&mut cluster, 0, transient("d"), OFFLINE);
    cluster.partition(0);
    cluster.nodes[0].lose(device.connection);
    cluster.run(300);
    device.reconnect(&mut cluster, 1);
    wait_for_connack(&mut cluster, &mut device);
    device.send(&mut cluster, retain("status", "online"));
    cluster.run(300);
    cluster.heal();
    cluster.run(1_000);
    let seen = texts(&mut cluster, &mut watcher);
    assert_eq!(seen[seen.len() - 3..], ["online", OFFLINE, "online"]);
}

#[test]
fn frozen_node_discards_the_messages_of_a_client_that_has_timed_out() {
    let mut cluster = Cluster::new(3, 1);
    let mut device = connect(&mut cluster, 0, transient("d"), OFFLINE);
    let node = &mut cluster.nodes[0];
    node.now.at += Duration::from_secs(100);
    node.clients.heard(node.now, device.connection);
    device.send(&mut cluster, retain("t", "stale"));
    device.read(&mut cluster);
    assert_eq!((device.codes, retained(&cluster.nodes[0], "t")), (vec![0x8d], None));
}

#[test]
fn superseded_connection_gets_a_reason_string_only_if_it_fits() {
    for (maximum_packet_size, has_text) in [(None, true), (Some(200), true), (Some(20), false)] {
        let mut cluster = Cluster::new(2, 1);
        let node = &mut cluster.nodes[0];
        let older = node.connect(Connect { maximum_packet_size, ..transient("d") });
        node.connect(transient("d"));
        let seen = node.seen(older);
        let [ServerPacket::ConnAck { reason: 0x89, properties, .. }] = &seen[..] else { panic!("{seen:?}") };
        assert_eq!(properties.iter().any(|(id, _)| *id == 0x1f), has_text);
    }
}

#[test]
fn will_of_a_device_that_stayed_connected_is_reverted_after_a_partition() {
    // The device may have announced nothing, and its will may be a removal.
    let cases = [(Some("online"), OFFLINE), (None, OFFLINE), (Some("online"), "")];
    for (seed, (online, offline)) in (0..).zip(cases) {
        // The client ID determines the backup nodes.
        for session in [transient("d"), persistent("d"), persistent("e"), persistent("f"), persistent("g")] {
            let mut cluster = Cluster::new(3, seed);
            cluster.nodes[0].now.unix_ms -= 60_000;
            let mut device = connect(&mut cluster, 0, Connect { keep_alive: 3_000, ..session }, offline);
            online.into_iter().for_each(|online| device.send(&mut cluster, retain("status", online)));
            cluster.run(300);
            cluster.partition(0);
            cluster.run(3_000);
            assert_eq!(retained(&cluster.nodes[1], "status").unwrap_or_default(), offline);
            cluster.heal();
            cluster.run(1_500);
            assert_status(&cluster, online);
            device.read(&mut cluster);
            assert_eq!(device.codes, [0; 0]);
            // A real disconnection still publishes the will.
            cluster.nodes[0].lose(device.connection);
            cluster.run(300);
            assert_status(&cluster, Some(offline).filter(|offline| !offline.is_empty()));
        }
    }
}

#[test]
fn will_of_a_device_that_changed_sides_in_a_partition_is_reverted() {
    let mut cluster = Cluster::new(3, 1);
    let mut device = connect(&mut cluster, 0, transient("d"), OFFLINE);
    let abandoned = device.connection;
    cluster.partition(0);
    device.reconnect(&mut cluster, 1);
    wait_for_connack(&mut cluster, &mut device);
    device.send(&mut cluster, retain("status", "online"));
    cluster.run(300);
    cluster.nodes[0].lose(abandoned);
    cluster.heal();
    cluster.run(1_500);
    assert_status(&cluster, Some("online"));
}

#[test]
fn device_that_moves_publishes_after_its_will_whatever_the_clocks_show() {
    for seed in 0..20 {
        let mut cluster = Cluster::new(3, seed);
        let mut device = connect(&mut cluster, 0, transient("d"), OFFLINE);
        cluster.nodes[0].now.unix_ms += 60_000;
        device.reconnect(&mut cluster, 1);
        wait_for_connack(&mut cluster, &mut device);
        device.send(&mut cluster, retain("status", "online"));
        // Without a connection, nothing can revert the will, so only the order of the writes decides.
        let disconnect =
            phalanx_mqtt::Disconnect { reason: phalanx_mqtt::Reason::SUCCESS, session_expiry: None };
        device.send(&mut cluster, Packet::Disconnect(disconnect));
        cluster.run(500);
        assert_status(&cluster, Some("online"));
    }
}

#[test]
fn device_that_moves_replaces_its_unreplicated_message_whatever_the_clocks_show() {
    let mut cluster = Cluster::new(3, 0);
    let mut device = Device::new(&mut cluster, 0, transient("d"));
    wait_for_connack(&mut cluster, &mut device);
    cluster.nodes[0].now.unix_ms += 60_000;
    cluster.unreplicated = Some(0);
    device.send(&mut cluster, retain("status", "old"));
    device.reconnect(&mut cluster, 1);
    wait_for_connack(&mut cluster, &mut device);
    assert_eq!(retained(&cluster.nodes[1], "status"), None);
    device.send(&mut cluster, retain("status", "new"));
    cluster.unreplicated = None;
    cluster.run(500);
    assert_status(&cluster, Some("new"));
}

#[test]
fn subscriptions_survive_a_restart_that_is_too_quick_to_be_seen_as_a_failure() {
    for at in 0..3 {
        let mut cluster = Cluster::new(3, at as u64);
        let mut device = connect(&mut cluster, 0, persistent("d"), OFFLINE);
        device.send(&mut cluster, subscribe("t", Qos::AtLeastOnce));
        cluster.run(300);
        device.read(&mut cluster);
        let restarted = Boot { generation: Generation::from_u64(2), ..boot("c0") };
        let now = cluster.nodes[0].now;
        cluster.nodes[0] = Node::named("c0", now, ClientSettings::default());
        cluster.nodes[0].exchange = Exchange::new(now, restarted.clone(), [7; 16], 1);
        let all = [restarted, boot("c1"), boot("c2")];
        let names: Vec<NodeId> = all.iter().map(|boot| boot.node.clone()).collect();
        for (node, me) in cluster.nodes.iter_mut().zip(&all) {
            node.exchange.handle_peers(now, &all, &names);
            node.clients.handle_peers(now, &mut node.exchange, me, &all, true);
        }
        device.reconnect(&mut cluster, at);
        wait_for_connack(&mut cluster, &mut device);
        assert_eq!(device.sessions, [false, true], "reconnected to node {at}");
        assert_eq!(cluster.nodes[at].clients.find("d").unwrap().subscriptions, 1);
    }
}
