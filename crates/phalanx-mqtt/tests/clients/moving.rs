//! Tests of session migration between nodes.

use std::time::Duration;

use phalanx_mqtt::{Connect, Packet, Subscribe, Will};
use phalanx_topics::{Qos, TopicName};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use crate::cluster::{Cluster, Device};
use crate::kit::{hello, lasting, numbered, wanted};
use crate::packets::Got;

pub(crate) fn subscribe(filter: &str, qos: Qos) -> Packet {
    Packet::Subscribe(Subscribe { id: 9, subscription_id: None, filters: vec![wanted(filter, qos)] })
}

/// Returns the numeric payloads received from one publisher, in arrival order.
fn numbers(got: &[Got], publisher: usize) -> Vec<u16> {
    let topic = format!("t/{publisher}");
    got.iter().filter(|got| got.topic == topic).map(|got| got.text().parse().unwrap()).collect()
}

#[test]
fn a_session_waits_for_its_client_at_every_node() {
    let mut cluster = Cluster::new(3, 1);
    let mut device = Device::new(&mut cluster, 0, lasting("d"));
    cluster.run(100);
    device.read(&mut cluster);
    device.send(&mut cluster, subscribe("t/#", Qos::AtLeastOnce));
    cluster.run(200);
    cluster.nodes[0].lose(device.connection);
    let publisher = Device::new(&mut cluster, 1, hello("p"));
    cluster.run(100);
    for id in 1..=50 {
        publisher.send(&mut cluster, Packet::Publish(numbered("t/1", id.to_string(), Qos::AtLeastOnce, id)));
        cluster.run(20);
    }
    device.go(&mut cluster, 2);
    for _ in 0..50 {
        cluster.run(20);
        device.read(&mut cluster);
    }
    assert_eq!(device.sessions, [false, true]);
    assert_eq!(numbers(&device.got, 1), (1..=50).collect::<Vec<_>>());
    assert_eq!(cluster.nodes[0].clients.status().clients, 0, "the old node has deleted the session");
    assert_eq!(cluster.nodes[2].clients.status().moved, 1);
}

#[test]
fn of_two_clients_with_one_id_the_later_one_is_served() {
    let mut cluster = Cluster::new(3, 2);
    let mut first = Device::new(&mut cluster, 0, lasting("d"));
    cluster.run(100);
    first.read(&mut cluster);
    let mut second = Device::new(&mut cluster, 1, lasting("d"));
    cluster.run(200);
    first.read(&mut cluster);
    second.read(&mut cluster);
    assert_eq!((first.codes, second.sessions), (vec![0x8E], vec![true]));
    // Concurrent connections with an ID that has no session yet.
    let mut devices =
        [0, 1, 2].map(|at| Device::new(&mut cluster, at, Connect { clean_start: true, ..hello("e") }));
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
fn a_node_that_dies_holds_up_no_client() {
    for steps in 0..60 {
        let mut cluster = Cluster::new(3, steps);
        let mut device = Device::new(&mut cluster, 0, lasting("d"));
        cluster.run(100);
        device.read(&mut cluster);
        device.send(&mut cluster, subscribe("t/#", Qos::AtLeastOnce));
        cluster.run(200);
        device.go(&mut cluster, 1);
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
    #![proptest_config(ProptestConfig { cases: 30, failure_persistence: None, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_client_that_hops_between_nodes_gets_each_message(
        seed: u64,
        loss_percent in 0..20_u64,
        qos in prop_oneof![Just(Qos::AtLeastOnce), Just(Qos::ExactlyOnce)],
        hops in proptest::collection::vec((0..3_usize, 0..60_usize, any::<bool>()), 1..8),
    ) {
        let mut cluster = Cluster::new(3, seed);
        let mut device = Device::new(&mut cluster, 0, lasting("d"));
        cluster.run(100);
        device.read(&mut cluster);
        device.send(&mut cluster, subscribe("t/#", qos));
        cluster.run(300);
        let publishers: Vec<Device> = (0..3).map(|at| Device::new(&mut cluster, at, hello(&format!("p{at}")))).collect();
        cluster.run(300);
        cluster.loss_percent = loss_percent;
        let mut sent = [0_u16; 3];
        for (to, steps, is_lost) in hops {
            if is_lost {
                device.read(&mut cluster);
                cluster.nodes[device.at].lose(device.connection);
            }
            device.go(&mut cluster, to);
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
                device.go(&mut cluster, at);
            }
        }
        prop_assert!(device.sessions.iter().skip(1).all(|is_present| *is_present), "{:?}", device.sessions);
        for (publisher, count) in sent.iter().enumerate() {
            let got = numbers(&device.got, publisher);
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
fn the_clients_of_a_node_that_dies_are_not_forgotten() {
    for seed in 0..10 {
        let mut cluster = Cluster::new(3, seed);
        let mut watcher = Device::new(&mut cluster, 2, hello("watcher"));
        cluster.run(100);
        watcher.send(&mut cluster, subscribe("w/#", Qos::AtLeastOnce));
        let plain = |id: &str| Connect { will: Some(will(&format!("w/{id}"), 0)), ..hello(id) };
        let mut devices: Vec<Device> =
            ["a", "b", "c"].iter().map(|id| Device::new(&mut cluster, 0, plain(id))).collect();
        let mut lasting =
            Device::new(&mut cluster, 0, Connect { will: Some(will("w/l", 90)), ..lasting("l") });
        cluster.run(200);
        lasting.read(&mut cluster);
        lasting.send(&mut cluster, subscribe("t/#", Qos::AtLeastOnce));
        cluster.run(200);
        cluster.kill(0);
        // One client reconnects immediately.
        devices[0].go(&mut cluster, 1);
        let publisher = Device::new(&mut cluster, 1, hello("p"));
        for _ in 0..130 {
            cluster.pass(Duration::from_millis(100));
            cluster.run(20);
        }
        watcher.read(&mut cluster);
        let mut wills: Vec<&str> = watcher.got.iter().map(|got| got.topic.as_str()).collect();
        wills.sort_unstable();
        assert_eq!(
            wills,
            ["w/b", "w/c"],
            "each will is published once, except that of the reconnected client"
        );
        publisher.send(&mut cluster, Packet::Publish(numbered("t/1", "1", Qos::AtLeastOnce, 1)));
        cluster.run(200);
        lasting.go(&mut cluster, 1);
        cluster.run(500);
        lasting.read(&mut cluster);
        assert_eq!((lasting.sessions, numbers(&lasting.got, 1)), (vec![false, true], vec![1]));
        watcher.read(&mut cluster);
        assert_eq!(watcher.got.len(), 2, "the client reconnected within its will delay");
    }
}

#[test]
fn a_client_of_a_dead_node_finds_its_subscriptions_at_once() {
    // Try both surviving nodes, since either may be the backup, both before and after the failure is
    // detected.
    for (at, is_noticed) in [(1, false), (2, false), (1, true), (2, true)] {
        let mut cluster = Cluster::new(3, 5);
        let mut device = Device::new(&mut cluster, 0, lasting("d"));
        cluster.run(100);
        device.read(&mut cluster);
        device.send(&mut cluster, subscribe("t/#", Qos::AtLeastOnce));
        cluster.run(200);
        if is_noticed {
            cluster.kill(0);
        } else {
            cluster.cut(0);
        }
        device.go(&mut cluster, at);
        for _ in 0..50 {
            cluster.pass(Duration::from_millis(100));
            cluster.run(20);
        }
        device.read(&mut cluster);
        assert_eq!(device.sessions, [false, true], "at {at}, noticed: {is_noticed}");
        assert_eq!(cluster.nodes[at].clients.find("d").unwrap().subscriptions, 1);
    }
}

#[test]
fn a_node_that_stops_gives_its_sessions_to_others() {
    let mut cluster = Cluster::new(3, 3);
    let mut devices: Vec<Device> =
        (0..20).map(|id| Device::new(&mut cluster, 0, lasting(&format!("d{id}")))).collect();
    cluster.run(500);
    for device in &mut devices {
        device.read(&mut cluster);
        device.send(&mut cluster, subscribe("t/#", Qos::AtLeastOnce));
    }
    cluster.run(500);
    let node = &mut cluster.nodes[0];
    node.clients.stop(node.now, &mut node.exchange);
    let publisher = Device::new(&mut cluster, 1, hello("p"));
    cluster.run(50);
    for id in 1..=20 {
        publisher.send(&mut cluster, Packet::Publish(numbered("t/1", id.to_string(), Qos::AtLeastOnce, id)));
        cluster.run(100);
    }
    cluster.run(5_000);
    assert_eq!(cluster.nodes[0].clients.status().clients, 0, "all sessions have been handed over");
    cluster.kill(0);
    for device in &mut devices {
        device.go(&mut cluster, 1);
        for _ in 0..10 {
            cluster.run(100);
            device.read(&mut cluster);
        }
        assert_eq!(device.sessions, [false, true]);
        assert_eq!(numbers(&device.got, 1), (1..=20).collect::<Vec<_>>());
    }
}

#[test]
fn connections_of_a_node_that_stops_end_one_after_the_other() {
    let mut cluster = Cluster::new(2, 7);
    let mut devices: Vec<Device> =
        (0..100).map(|id| Device::new(&mut cluster, 0, lasting(&format!("d{id}")))).collect();
    cluster.run(3_000);
    let node = &mut cluster.nodes[0];
    node.clients.stop(node.now, &mut node.exchange);
    node.pump();
    assert_eq!(node.closed.len(), 20);
    let late = node.connect(lasting("late"));
    assert!(node.closed.contains(&late), "new clients are refused");
    for turn in 2..=5 {
        assert!(!cluster.nodes[0].clients.has_parted(&cluster.nodes[0].exchange));
        cluster.pass(Duration::from_millis(100));
        cluster.nodes[0].pump();
        assert_eq!(cluster.nodes[0].closed.len(), 20 * turn + 1);
    }
    cluster.run(10_000);
    let node = &cluster.nodes[0];
    assert!(node.clients.has_parted(&node.exchange));
    cluster.kill(0);
    for device in &mut devices {
        device.go(&mut cluster, 1);
        device.read(&mut cluster);
        assert_eq!(device.sessions, [false, true]);
    }
}

#[test]
fn a_node_that_stops_waits_for_no_other_one_that_takes_nothing() {
    let mut cluster = Cluster::new(2, 8);
    let mut device = Device::new(&mut cluster, 0, lasting("d"));
    cluster.run(100);
    device.read(&mut cluster);
    cluster.cut(1);
    let node = &mut cluster.nodes[0];
    node.clients.stop(node.now, &mut node.exchange);
    let has_parted = |cluster: &Cluster| cluster.nodes[0].clients.has_parted(&cluster.nodes[0].exchange);
    cluster.pass(Duration::from_secs(2));
    assert!(!has_parted(&cluster));
    cluster.pass(Duration::from_secs(1));
    assert!(has_parted(&cluster));
}

#[test]
fn nodes_that_stop_at_one_time_do_not_wait_for_each_other() {
    let mut cluster = Cluster::new(2, 9);
    for id in 0..60 {
        Device::new(&mut cluster, id % 2, lasting(&format!("d{id}")));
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
fn after_a_partition_a_client_has_what_waited_on_both_sides() {
    let mut cluster = Cluster::new(3, 4);
    let mut device = Device::new(&mut cluster, 0, lasting("d"));
    cluster.run(100);
    device.read(&mut cluster);
    device.send(&mut cluster, subscribe("t/#", Qos::AtLeastOnce));
    cluster.run(200);
    cluster.nodes[0].lose(device.connection);
    let publishers = [0, 1].map(|at| Device::new(&mut cluster, at, hello(&format!("p{at}"))));
    cluster.run(200);
    cluster.part(0);
    for _ in 0..130 {
        cluster.pass(Duration::from_millis(100));
        cluster.run(20);
    }
    for (at, publisher) in publishers.iter().enumerate() {
        let publish = numbered(&format!("t/{at}"), "1", Qos::AtLeastOnce, 1);
        publisher.send(&mut cluster, Packet::Publish(publish));
    }
    device.go(&mut cluster, 2);
    cluster.run(500);
    device.read(&mut cluster);
    assert_eq!((&device.sessions[..], numbers(&device.got, 1)), (&[false, true][..], vec![1]));
    cluster.join();
    for _ in 0..50 {
        cluster.pass(Duration::from_millis(100));
        cluster.run(20);
        device.read(&mut cluster);
    }
    assert_eq!(numbers(&device.got, 0), [1]);
    let clients = cluster.nodes.iter().map(|node| usize::from(node.clients.find("d").is_some()));
    assert_eq!(clients.sum::<usize>(), 1);
}

#[test]
fn two_clients_that_take_one_id_from_each_other_are_told_of() {
    let mut cluster = Cluster::new(3, 6);
    let mut told = Vec::new();
    for round in 0..12 {
        // Alternate between two nodes, as two clients that reconnect immediately would.
        let mut device = Device::new(&mut cluster, round % 2, hello("twin"));
        cluster.run(100);
        device.read(&mut cluster);
        assert_eq!(device.sessions, [false]);
        told.extend(cluster.nodes.iter_mut().filter_map(|node| node.clients.poll_contested()));
    }
    assert_eq!(told.len(), 2, "{told:?}");
    assert_eq!(told[0].client, "twin");
    for _ in 0..12 {
        Device::new(&mut cluster, 0, hello("slow"));
        cluster.pass(Duration::from_secs(4));
        cluster.run(100);
    }
    assert!(
        cluster.nodes.iter_mut().all(|node| node.clients.poll_contested().is_none()),
        "slow takeovers are not a conflict"
    );
}
