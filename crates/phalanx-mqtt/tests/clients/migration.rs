//! Tests of session migration between nodes.

use std::time::Duration;

use phalanx_mqtt::{Connect, Packet, Subscribe, Will};
use phalanx_topics::{Qos, TopicName};
use proptest::prelude::*;

use crate::cluster::{Cluster, Device};
use crate::kit::{numbered, persistent, transient, wanted};
use crate::packets::ReceivedMessage;

pub(crate) fn subscribe(filter: &str, qos: Qos) -> Packet {
    Packet::Subscribe(Subscribe { id: 9, subscription_id: None, filters: vec![wanted(filter, qos)] })
}

/// Returns the numeric payloads received from one publisher, in arrival order.
fn numbers(got: &[ReceivedMessage], publisher: usize) -> Vec<u16> {
    let topic = format!("t/{publisher}");
    got.iter().filter(|got| got.topic == topic).map(|got| got.text().parse().unwrap()).collect()
}

#[test]
fn session_can_be_resumed_on_any_node() {
    let mut cluster = Cluster::new(3, 1);
    let mut device = Device::new(&mut cluster, 0, persistent("d"));
    cluster.run(100);
    device.read(&mut cluster);
    device.send(&mut cluster, subscribe("t/#", Qos::AtLeastOnce));
    cluster.run(200);
    cluster.nodes[0].lose(device.connection);
    let publisher = Device::new(&mut cluster, 1, transient("p"));
    cluster.run(100);
    for id in 1..=50 {
        publisher.send(&mut cluster, Packet::Publish(numbered("t/1", id.to_string(), Qos::AtLeastOnce, id)));
        cluster.run(20);
    }
    device.reconnect(&mut cluster, 2);
    for _ in 0..50 {
        cluster.run(20);
        device.read(&mut cluster);
    }
    assert_eq!(device.sessions, [false, true]);
    assert_eq!(numbers(&device.received, 1), (1..=50).collect::<Vec<_>>());
    assert_eq!(cluster.nodes[0].clients.status().clients, 0, "the old node has deleted the session");
    assert_eq!(cluster.nodes[2].clients.status().moved, 1);
}

#[test]
fn session_survives_a_connect_that_is_abandoned_during_its_migration() {
    for steps in 0..40 {
        let mut cluster = Cluster::new(3, 1);
        let mut device = Device::new(&mut cluster, 0, persistent("d"));
        let publisher = Device::new(&mut cluster, 0, transient("p"));
        cluster.run(200);
        device.read(&mut cluster);
        device.send(&mut cluster, subscribe("t/#", Qos::AtLeastOnce));
        cluster.run(200);
        cluster.nodes[0].lose(device.connection);
        publisher.send(&mut cluster, Packet::Publish(numbered("t/1", "1", Qos::AtLeastOnce, 1)));

        let abandoned = Device::new(&mut cluster, 1, persistent("d")).connection;
        cluster.run(steps);
        cluster.nodes[1].abandon(abandoned, "d");
        cluster.nodes[1].lose(abandoned);
        cluster.run(500);
        assert!(cluster.nodes[1].clients.find("d").unwrap().connection.is_none(), "after {steps} steps");
        device.reconnect(&mut cluster, 2);
        cluster.run(500);
        device.read(&mut cluster);
        assert_eq!(numbers(&device.received, 1), [1], "after {steps} steps");
    }
}

#[test]
fn half_closed_health_check_is_answered_while_another_node_is_unreachable() {
    let mut cluster = Cluster::new(3, 1);
    cluster.kill_silently(2);
    let check = cluster.nodes[0].connect(transient("check"));
    cluster.nodes[0].abandon(check, "check");
    assert!(!cluster.nodes[0].take_connack(check) && cluster.nodes[0].closed.contains(&check));
}

#[test]
fn newer_connection_with_the_same_client_id_wins() {
    let mut cluster = Cluster::new(3, 2);
    let mut first = Device::new(&mut cluster, 0, persistent("d"));
    cluster.run(100);
    first.read(&mut cluster);
    let mut second = Device::new(&mut cluster, 1, persistent("d"));
    cluster.run(200);
    first.read(&mut cluster);
    second.read(&mut cluster);
    assert_eq!((first.codes, second.sessions), (vec![0x8E], vec![true]));
    // Concurrent connections with an ID that has no session yet.
    let mut devices =
        [0, 1, 2].map(|at| Device::new(&mut cluster, at, Connect { clean_start: true, ..transient("e") }));
    cluster.run(2_000);
    let mut served = 0;
    for device in &mut devices {
        device.read(&mut cluster);
        served += usize::from(device.codes.is_empty());
    }
    assert_eq!(served, 1);
    let clients = cluster.nodes.iter().map(|node| node.clients.status().clients);
    assert_eq!(clients.sum::<usize>(), 2, "one session per client ID");
}

#[test]
fn node_failure_during_migration_does_not_block_the_client() {
    for steps in 0..60 {
        let mut cluster = Cluster::new(3, steps);
        let mut device = Device::new(&mut cluster, 0, persistent("d"));
        cluster.run(100);
        device.read(&mut cluster);
        device.send(&mut cluster, subscribe("t/#", Qos::AtLeastOnce));
        cluster.run(200);
        device.reconnect(&mut cluster, 1);
        cluster.run(steps as usize);
        cluster.kill(0);
        cluster.run(3_000);
        device.read(&mut cluster);
        assert_eq!(device.sessions.len(), 2, "killed after {steps} steps");
        // The session is either complete or absent.
        let subscriptions = cluster.nodes[1].clients.find("d").unwrap().subscriptions;
        assert_eq!(subscriptions, usize::from(device.sessions[1]), "killed after {steps} steps");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 30, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn client_that_moves_between_nodes_gets_every_message(
        seed: u64,
        loss_percent in 0..20_u64,
        qos in prop_oneof![Just(Qos::AtLeastOnce), Just(Qos::ExactlyOnce)],
        hops in proptest::collection::vec((0..3_usize, 0..60_usize, any::<bool>()), 1..8),
    ) {
        let mut cluster = Cluster::new(3, seed);
        let mut device = Device::new(&mut cluster, 0, persistent("d"));
        cluster.run(100);
        device.read(&mut cluster);
        device.send(&mut cluster, subscribe("t/#", qos));
        cluster.run(300);
        let publishers: Vec<Device> = (0..3).map(|at| Device::new(&mut cluster, at, transient(&format!("p{at}")))).collect();
        cluster.run(300);
        cluster.loss_percent = loss_percent;
        let mut sent = [0_u16; 3];
        for (to, steps, is_lost) in hops {
            if is_lost {
                device.read(&mut cluster);
                cluster.nodes[device.at].lose(device.connection);
            }
            device.reconnect(&mut cluster, to);
            for _ in 0..steps {
                let from = cluster.random(3) as usize;
                if sent[from] < 30 {
                    sent[from] += 1;
                    let text = sent[from].to_string();
                    let publish = numbered(&format!("t/{from}"), text, qos, sent[from]);
                    publishers[from].send(&mut cluster, Packet::Publish(publish));
                }
                let steps = cluster.random(6) as usize;
                cluster.run(steps);
                if cluster.random(3) == 0 {
                    device.read(&mut cluster);
                }
            }
        }
        cluster.loss_percent = 0;
        for _ in 0..300 {
            cluster.run(20);
            device.read(&mut cluster);
            // A delayed claim from an earlier connection may have taken the session, so reconnect.
            if cluster.nodes[device.at].closed.contains(&device.connection) {
                let at = device.at;
                device.reconnect(&mut cluster, at);
            }
        }
        prop_assert!(device.sessions.iter().skip(1).all(|is_present| *is_present), "{:?}", device.sessions);
        for (publisher, count) in sent.iter().enumerate() {
            let got = numbers(&device.received, publisher);
            let expected: Vec<u16> = (1..=*count).collect();
            if qos == Qos::ExactlyOnce {
                prop_assert_eq!(&got, &expected, "from {}", publisher);
            } else {
                let mut first = Vec::new();
                got.iter().for_each(|number| if !first.contains(number) { first.push(*number) });
                prop_assert_eq!(&first, &expected, "from {}: {:?}", publisher, got);
            }
        }
    }
}

pub(crate) fn will(topic: &str, delay: u32) -> Will {
    let topic = TopicName::new(topic).unwrap();
    let (payload, qos) = ("0".into(), Qos::AtLeastOnce);
    Will { topic, payload, qos, retain: false, delay, expiry: None, properties: None }
}

#[test]
fn wills_and_sessions_survive_a_node_failure() {
    for seed in 0..10 {
        let mut cluster = Cluster::new(3, seed);
        let mut watcher = Device::new(&mut cluster, 2, transient("watcher"));
        cluster.run(100);
        watcher.send(&mut cluster, subscribe("w/#", Qos::AtLeastOnce));
        let plain = |id: &str| Connect { will: Some(will(&format!("w/{id}"), 0)), ..transient(id) };
        let mut devices: Vec<Device> =
            ["a", "b", "c"].iter().map(|id| Device::new(&mut cluster, 0, plain(id))).collect();
        let mut resumable =
            Device::new(&mut cluster, 0, Connect { will: Some(will("w/l", 90)), ..persistent("l") });
        cluster.run(200);
        resumable.read(&mut cluster);
        resumable.send(&mut cluster, subscribe("t/#", Qos::AtLeastOnce));
        cluster.run(200);
        cluster.kill(0);
        // One client reconnects immediately.
        devices[0].reconnect(&mut cluster, 1);
        let publisher = Device::new(&mut cluster, 1, transient("p"));
        for _ in 0..130 {
            cluster.advance(Duration::from_millis(100));
            cluster.run(20);
        }
        watcher.read(&mut cluster);
        let mut wills: Vec<&str> = watcher.received.iter().map(|got| got.topic.as_str()).collect();
        wills.sort_unstable();
        assert_eq!(
            wills,
            ["w/b", "w/c"],
            "each will is published once, except that of the reconnected client"
        );
        publisher.send(&mut cluster, Packet::Publish(numbered("t/1", "1", Qos::AtLeastOnce, 1)));
        cluster.run(200);
        resumable.reconnect(&mut cluster, 1);
        cluster.run(500);
        resumable.read(&mut cluster);
        assert_eq!((resumable.sessions, numbers(&resumable.received, 1)), (vec![false, true], vec![1]));
        watcher.read(&mut cluster);
        assert_eq!(watcher.received.len(), 2, "the client reconnected within its will delay");
    }
}

#[test]
fn client_of_a_failed_node_resumes_its_subscriptions_immediately() {
    // Try both surviving nodes, since either may be the backup, both before and after the failure is
    // detected.
    for (at, is_noticed) in [(1, false), (2, false), (1, true), (2, true)] {
        let mut cluster = Cluster::new(3, 5);
        let mut device = Device::new(&mut cluster, 0, persistent("d"));
        cluster.run(100);
        device.read(&mut cluster);
        device.send(&mut cluster, subscribe("t/#", Qos::AtLeastOnce));
        cluster.run(200);
        if is_noticed {
            cluster.kill(0);
        } else {
            cluster.partition_silently(0);
        }
        device.reconnect(&mut cluster, at);
        for _ in 0..50 {
            cluster.advance(Duration::from_millis(100));
            cluster.run(20);
        }
        device.read(&mut cluster);
        assert_eq!(device.sessions, [false, true], "at {at}, noticed: {is_noticed}");
        assert_eq!(cluster.nodes[at].clients.find("d").unwrap().subscriptions, 1);
    }
}

#[test]
fn stopping_node_hands_over_its_sessions() {
    let mut cluster = Cluster::new(3, 3);
    let mut devices: Vec<Device> =
        (0..20).map(|id| Device::new(&mut cluster, 0, persistent(&format!("d{id}")))).collect();
    cluster.run(500);
    for device in &mut devices {
        device.read(&mut cluster);
        device.send(&mut cluster, subscribe("t/#", Qos::AtLeastOnce));
    }
    cluster.run(500);
    let node = &mut cluster.nodes[0];
    node.clients.stop(node.now, &mut node.exchange);
    let publisher = Device::new(&mut cluster, 1, transient("p"));
    cluster.run(50);
    for id in 1..=20 {
        publisher.send(&mut cluster, Packet::Publish(numbered("t/1", id.to_string(), Qos::AtLeastOnce, id)));
        cluster.run(100);
    }
    cluster.run(5_000);
    assert_eq!(cluster.nodes[0].clients.status().clients, 0, "all sessions have been handed over");
    cluster.kill(0);
    for device in &mut devices {
        device.reconnect(&mut cluster, 1);
        for _ in 0..10 {
            cluster.run(100);
            device.read(&mut cluster);
        }
        assert_eq!(device.sessions, [false, true]);
        assert_eq!(numbers(&device.received, 1), (1..=20).collect::<Vec<_>>());
    }
}

#[test]
fn stopping_node_closes_connections_in_batches() {
    let mut cluster = Cluster::new(2, 7);
    let mut devices: Vec<Device> =
        (0..100).map(|id| Device::new(&mut cluster, 0, persistent(&format!("d{id}")))).collect();
    cluster.run(3_000);
    let node = &mut cluster.nodes[0];
    node.clients.stop(node.now, &mut node.exchange);
    node.pump();
    assert_eq!(node.closed.len(), 20);
    let late = node.connect(persistent("late"));
    assert!(node.closed.contains(&late), "new clients are refused");
    for turn in 2..=5 {
        assert!(!cluster.nodes[0].clients.has_parted(&cluster.nodes[0].exchange));
        cluster.advance(Duration::from_millis(100));
        cluster.nodes[0].pump();
        assert_eq!(cluster.nodes[0].closed.len(), 20 * turn + 1);
    }
    cluster.run(10_000);
    let node = &cluster.nodes[0];
    assert!(node.clients.has_parted(&node.exchange));
    cluster.kill(0);
    for device in &mut devices {
        device.reconnect(&mut cluster, 1);
        device.read(&mut cluster);
        assert_eq!(device.sessions, [false, true]);
    }
}

#[test]
fn stopping_node_does_not_wait_for_an_unreachable_peer() {
    let mut cluster = Cluster::new(2, 8);
    let mut device = Device::new(&mut cluster, 0, persistent("d"));
    cluster.run(100);
    device.read(&mut cluster);
    cluster.partition_silently(1);
    let node = &mut cluster.nodes[0];
    node.clients.stop(node.now, &mut node.exchange);
    let is_shut_down = |cluster: &Cluster| cluster.nodes[0].clients.has_parted(&cluster.nodes[0].exchange);
    cluster.advance(Duration::from_secs(2));
    assert!(!is_shut_down(&cluster));
    cluster.advance(Duration::from_secs(1));
    assert!(is_shut_down(&cluster));
}

#[test]
fn nodes_that_stop_together_do_not_wait_for_each_other() {
    let mut cluster = Cluster::new(2, 9);
    for id in 0..60 {
        Device::new(&mut cluster, id % 2, persistent(&format!("d{id}")));
    }
    cluster.run(3_000);
    for node in &mut cluster.nodes {
        node.clients.stop(node.now, &mut node.exchange);
    }
    let end = cluster.nodes[0].now.at + Duration::from_secs(4);
    while cluster.nodes[0].now.at < end {
        cluster.run(10);
    }
    assert!(cluster.nodes.iter().all(|node| node.clients.has_parted(&node.exchange)));
    assert_eq!(
        cluster.nodes[0].clients.status().clients,
        30,
        "no session has moved between the stopping nodes"
    );
}

#[test]
fn client_gets_the_messages_queued_on_both_sides_of_a_partition() {
    let mut cluster = Cluster::new(3, 4);
    let mut device = Device::new(&mut cluster, 0, persistent("d"));
    cluster.run(100);
    device.read(&mut cluster);
    device.send(&mut cluster, subscribe("t/#", Qos::AtLeastOnce));
    cluster.run(200);
    cluster.nodes[0].lose(device.connection);
    let publishers = [0, 1].map(|at| Device::new(&mut cluster, at, transient(&format!("p{at}"))));
    cluster.run(200);
    cluster.partition(0);
    for _ in 0..130 {
        cluster.advance(Duration::from_millis(100));
        cluster.run(20);
    }
    for (at, publisher) in publishers.iter().enumerate() {
        let publish = numbered(&format!("t/{at}"), "1", Qos::AtLeastOnce, 1);
        publisher.send(&mut cluster, Packet::Publish(publish));
    }
    device.reconnect(&mut cluster, 2);
    cluster.run(500);
    device.read(&mut cluster);
    assert_eq!((&device.sessions[..], numbers(&device.received, 1)), (&[false, true][..], vec![1]));
    cluster.heal();
    for _ in 0..50 {
        cluster.advance(Duration::from_millis(100));
        cluster.run(20);
        device.read(&mut cluster);
        // Node 0 did not know that the session was on node 2, so node 2 closes the connection once.
        if device.codes.pop().is_some() {
            device.reconnect(&mut cluster, 2);
        }
    }
    assert_eq!(device.sessions, [false, true, true]);
    assert_eq!(numbers(&device.received, 0), [1]);
    let clients = cluster.nodes.iter().map(|node| usize::from(node.clients.find("d").is_some()));
    assert_eq!(clients.sum::<usize>(), 1);
}

#[test]
fn client_id_conflict_is_reported() {
    let mut cluster = Cluster::new(3, 6);
    let mut conflicts = Vec::new();
    for round in 0..12 {
        // Alternate between two nodes, as two clients that reconnect immediately would.
        let mut device = Device::new(&mut cluster, round % 2, transient("twin"));
        cluster.run(100);
        device.read(&mut cluster);
        assert_eq!(device.sessions, [false]);
        conflicts.extend(cluster.nodes.iter_mut().filter_map(|node| node.clients.poll_contested()));
    }
    assert_eq!(conflicts.len(), 2, "{conflicts:?}");
    assert_eq!(conflicts[0].client, "twin");
    for _ in 0..12 {
        Device::new(&mut cluster, 0, transient("slow"));
        cluster.advance(Duration::from_secs(4));
        cluster.run(100);
    }
    assert!(
        cluster.nodes.iter_mut().all(|node| node.clients.poll_contested().is_none()),
        "slow takeovers are not a conflict"
    );
}
