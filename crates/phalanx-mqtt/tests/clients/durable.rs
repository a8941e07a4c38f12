//! Durable sessions, on nodes that share only a model of the cluster state.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::Boot;
use phalanx_mqtt::*;
use phalanx_topics::{Qos, TopicName};

use crate::kit::{ack, boot, numbered, persistent, transient, wanted};
use crate::packets::ServerPacket;
use crate::world::{Replica, World, once};

#[test]
fn acknowledgement_waits_for_the_commit_and_the_message_survives_a_restart() {
    let mut world = World::new(1);
    world.offline_subscriber("away", "q");
    let (publisher, _) = world.join(0, transient("p"));
    world.node(0).send(publisher, once("other", "fast", 1));
    world.node(0).send(publisher, once("q", "kept", 2));
    assert_eq!(world.node(0).seen(publisher), [ServerPacket::PubAck(1, 0)]);
    world.settle();
    assert_eq!(world.node(0).seen(publisher), [ServerPacket::PubAck(2, 0)]);

    world.restart(0);
    assert_eq!(
        world.node(0).clients.find("away").map(|info| (info.queued, info.is_durable)),
        Some((1, true))
    );
    let (back, is_present) = world.join(0, persistent("away"));
    let messages = world.node(0).messages(back);
    assert!(is_present && messages.len() == 1 && messages[0].text() == "kept" && !messages[0].dup);
    world.exchange(0, back, Packet::PubAck(ack(messages[0].id)));
    world.advance_secs(2);
    assert_eq!(world.log_bytes(), 0);
}

#[test]
fn abandoned_connect_does_not_replace_a_newer_connection() {
    for stale in [persistent("d"), transient("d"), Connect { clean_start: true, ..persistent("d") }] {
        let mut world = World::new(2);
        world.offline_subscriber("d", "q");
        // The write of node 0 is delayed until the client has connected to node 1.
        let abandoned = world.node(0).connect(stale);
        world.follow(0);
        let delayed = world.replicas[0].write.take();
        assert!(delayed.is_some());
        world.node(0).abandon(abandoned, "d");
        let (live, _) = world.join(1, persistent("d"));
        world.replicas[0].write = delayed;
        world.advance_secs(3);
        assert!(world.node(0).closed.contains(&abandoned) && !world.node(1).closed.contains(&live));

        let (publisher, _) = world.join(0, transient("p"));
        world.exchange(0, publisher, once("q", "kept", 1));
        assert_eq!(world.node(1).messages(live).len(), 1);
    }
}

#[test]
fn clean_start_and_kick_delete_the_session() {
    let mut world = World::new(1);
    world.offline_subscriber("one", "q");
    world.offline_subscriber("two", "q");
    assert!(!world.join(0, transient("one")).1);
    let node = world.node(0);
    assert!(node.clients.kick(node.now, &mut node.exchange, "two") && node.clients.is_ending("two"));
    world.settle();
    assert!(world.state.is_empty() && !world.node(0).clients.is_ending("two"));
}

#[test]
fn delayed_will_survives_a_restart_and_the_session_expires() {
    let mut world = World::new(1);
    let (topic, payload) = (TopicName::new("state").unwrap(), Bytes::from_static(b"gone"));
    let will = Will {
        topic,
        payload,
        qos: Qos::AtMostOnce,
        retain: false,
        delay: 20,
        expiry: None,
        properties: None,
    };
    world.join(0, Connect { will: Some(will), session_expiry: 30, ..persistent("device") });
    world.restart(0);
    let watcher = world.subscriber(0, transient("watcher"), "state", Qos::AtMostOnce);
    world.advance_secs(19);
    assert!(world.node(0).texts(watcher).is_empty());
    world.advance_secs(12);
    assert_eq!(world.node(0).texts(watcher), ["gone"]);
    assert!(world.state.is_empty());
}

#[test]
fn full_queue_drops_its_oldest_messages() {
    let mut settings = ClientSettings::default();
    settings.queue_messages_max = 2;
    let mut world = World::with(1, settings);
    world.offline_subscriber("away", "q");
    let (publisher, _) = world.join(0, transient("p"));
    (1..=9).for_each(|id| world.node(0).send(publisher, once("q", id, id)));
    world.settle();
    assert_eq!(world.node(0).seen(publisher).len(), 9);
    assert_eq!(world.node(0).clients.find("away").map(|info| (info.queued, info.dropped)), Some((2, 7)));
    let before = world.log_bytes();
    world.advance_secs(1);
    assert!(world.log_bytes() < before / 2, "the chunk is compacted");

    world.restart(0);
    let (back, _) = world.join(0, persistent("away"));
    assert_eq!(world.node(0).texts(back), ["8", "9"]);
}

#[test]
fn session_from_before_an_upgrade_is_adopted_with_its_queue() {
    let mut world = World::new(1);
    world.mode.creates_sessions = false;
    world.settle();
    world.offline_subscriber("old", "q");
    let (publisher, _) = world.join(0, transient("p"));
    world.exchange(0, publisher, once("q", "before", 1));
    world.mode.creates_sessions = true;
    world.settle();
    let (back, _) = world.join(0, persistent("old"));
    let messages = world.node(0).messages(back);
    assert_eq!(messages[0].text(), "before");
    world.exchange(0, back, Packet::PubAck(ack(messages[0].id)));
    // An interrupted adoption leaves the session in memory.
    world.node(0).lose(back);
    world.settle();
    assert!(world.state.is_empty());
    let (back, _) = world.join(0, persistent("old"));
    world.exchange(0, publisher, once("q", "during", 2));
    assert_eq!(world.node(0).texts(back), ["during"]);
    world.advance_secs(1);
    world.restart(0);
    let (back, is_present) = world.join(0, persistent("old"));
    assert_eq!((is_present, world.node(0).texts(back)), (true, vec!["during".to_owned()]));
}

#[test]
fn messages_at_both_ends_of_an_adoption_arrive_once() {
    let mut world = World::new(1);
    world.mode.creates_sessions = false;
    world.settle();
    let old = world.subscriber(0, persistent("old"), "q", Qos::AtLeastOnce);
    world.mode.creates_sessions = true;
    world.offline_subscriber("other", "q");
    let (publisher, _) = world.join(0, transient("p"));
    world.node(0).send(publisher, once("q", "first", 1));
    world.node(0).send(old, Packet::PubAck(ack(1)));
    world.settle();
    world.tick(2_990);
    world.node(0).send(publisher, once("q", "last", 2));
    world.tick(20);
    world.settle();
    assert_eq!(world.node(0).texts(old), ["first", "last"]);
    assert!(world.node(0).clients.find("old").unwrap().is_durable);
}

#[test]
fn share_group_queues_while_its_durable_members_are_offline() {
    let mut world = World::new(1);
    world.offline_subscriber("member", "$share/g/q");
    world.restart(0);
    let (publisher, _) = world.join(0, transient("p"));
    world.exchange(0, publisher, once("q", "order", 1));
    let (back, _) = world.join(0, persistent("member"));
    assert_eq!(world.node(0).texts(back), ["order"]);
}

#[test]
fn retained_messages_continue_after_a_reconnect() {
    let mut world = World::new(1);
    let (publisher, _) = world.join(0, transient("p"));
    for id in 1..=5 {
        let publish = numbered(&format!("x/{id}"), id.to_string(), Qos::AtLeastOnce, id);
        world.node(0).publish(publisher, Publish { retain: true, ..publish });
    }
    let (reader, _) = world.join(0, Connect { receive_maximum: 2, ..persistent("r") });
    let filters = vec![wanted("x/#", Qos::AtLeastOnce)];
    world.exchange(0, reader, Packet::Subscribe(Subscribe { id: 9, subscription_id: None, filters }));
    world.node(0).send(reader, Packet::PubAck(ack(1)));
    world.node(0).lose(reader);
    let (back, _) = world.join(0, persistent("r"));
    assert_eq!(world.node(0).texts(back), ["2", "3", "4", "5"]);
}

#[test]
fn wrong_clock_expires_neither_sessions_nor_messages() {
    for (wrong, ahead_secs) in [(0, -700_000), (0, 300), (1, -300), (1, 700_000)] {
        let mut world = World::new(2);
        let now = &mut world.node(wrong).now;
        now.unix_ms = now.unix_ms.saturating_add_signed(ahead_secs * 1_000);
        let connect = || Connect { session_expiry: 60, ..persistent("s") };
        let away = world.subscriber(1, connect(), "q", Qos::AtLeastOnce);
        world.node(1).lose(away);
        let (publisher, _) = world.join(1, transient("p"));
        let publish = Publish { expiry: Some(60), ..numbered("q", "kept", Qos::AtLeastOnce, 1) };
        world.exchange(1, publisher, Packet::Publish(publish));
        world.advance_secs(50);
        let (back, is_present) = world.join(0, connect());
        assert_eq!((is_present, world.node(0).texts(back)), (true, vec!["kept".to_owned()]));
        world.node(0).lose(back);
        world.advance_secs(62);
        assert!(world.state.is_empty());
    }
}

#[test]
fn expiry_continues_through_a_restart() {
    let mut world = World::new(1);
    world.offline_subscriber("one", "q");
    world.offline_subscriber("two", "q");
    let (publisher, _) = world.join(0, transient("p"));
    let publish = Publish { expiry: Some(60), ..numbered("q", "old", Qos::AtLeastOnce, 1) };
    world.exchange(0, publisher, Packet::Publish(publish));
    world.tick(3_590_000);
    world.restart(0);
    let (back, is_present) = world.join(0, persistent("one"));
    assert!(is_present && world.node(0).texts(back).is_empty());
    world.advance_secs(11);
    assert!(world.node(0).clients.find("two").is_none());
}

#[test]
fn stopped_replica_refuses_messages_unless_the_node_is_alone() {
    let mut world = World::new(1);
    let (publisher, _) = world.join(0, transient("p"));
    world.mode.is_behind = true;
    world.settle();
    assert_eq!(world.exchange(0, publisher, once("q", "alone", 1)), [ServerPacket::PubAck(1, 0)]);
    let Replica { node, boot: me, .. } = &mut world.replicas[0];
    node.clients.handle_peers(node.now, &mut node.exchange, me, &[me.clone(), boot("c1")], true);
    assert_eq!(world.exchange(0, publisher, once("q", "behind", 2)), [ServerPacket::PubAck(2, 0x97)]);
    world.mode.is_behind = false;
    world.settle();
    assert_eq!(world.exchange(0, publisher, once("q", "current", 3)), [ServerPacket::PubAck(3, 0)]);
}

/// A client that publishes numbered QoS 2 messages, or receives them, and follows the specification.
#[derive(Default)]
struct Device {
    /// The node, its process, the connection, and whether that has been accepted.
    link: Option<(usize, Boot, ConnectionId, bool)>,
    /// The unfinished messages in order, each with its number and whether PUBREC has arrived.
    sending: Vec<(u16, bool)>,
    held: BTreeSet<u16>,
    received: Vec<String>,
}

impl Device {
    fn packet(&(number, is_received): &(u16, bool)) -> Packet {
        // Few packet IDs, so that they are reused soon.
        let id = number % 4 + 1;
        if is_received {
            Packet::PubRel(ack(id))
        } else {
            Packet::Publish(numbered("q", number.to_string(), Qos::ExactlyOnce, id))
        }
    }

    fn poll(&mut self, world: &mut World, id: &str, next_node: usize) {
        let Some((at, boot, connection, is_accepted)) = &mut self.link else {
            let connection = world.node(next_node).connect(persistent(id));
            return self.link = Some((next_node, world.replicas[next_node].boot.clone(), connection, false));
        };
        if world.replicas[*at].boot != *boot || world.node(*at).closed.contains(connection) {
            return self.link = None;
        }
        for packet in world.node(*at).seen(*connection) {
            let sent = |id: u16| self.sending.iter().position(|(number, _)| number % 4 + 1 == id).unwrap();
            let replies = match packet {
                ServerPacket::ConnAck { session, reason, .. } => {
                    *is_accepted = session && reason == 0;
                    assert!(*is_accepted);
                    self.sending.iter().map(Self::packet).collect()
                }
                ServerPacket::Publish(message) => {
                    self.received.extend(self.held.insert(message.id).then(|| message.text()));
                    vec![Packet::PubRec(ack(message.id))]
                }
                ServerPacket::PubRel(id, _) => {
                    self.held.remove(&id);
                    vec![Packet::PubComp(ack(id))]
                }
                ServerPacket::PubRec(id, 0) => {
                    let index = sent(id);
                    self.sending[index].1 = true;
                    vec![Packet::PubRel(ack(id))]
                }
                ServerPacket::PubComp(id, _) => {
                    let index = sent(id);
                    self.sending.remove(index);
                    Vec::new()
                }
                other => panic!("unexpected {other:?}"),
            };
            replies.into_iter().for_each(|reply| world.node(*at).send(*connection, reply));
        }
    }

    fn publish(&mut self, world: &mut World, number: u16) -> bool {
        let Some((at, boot, connection, true)) = &self.link else { return false };
        let can_send =
            world.replicas[*at].boot == *boot && self.sending.iter().all(|it| it.0 % 4 != number % 4);
        if can_send {
            self.sending.push((number, false));
            world.node(*at).send(*connection, Self::packet(&(number, false)));
        }
        can_send
    }
}

#[test]
fn qos_2_arrives_once_and_in_order_through_kills_moves_and_stale_replicas() {
    for seed in 0..40_u64 {
        let mut state = seed;
        let mut random = |below: usize| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) as usize % below
        };
        let mut world = World::new(3);
        world.subscriber(0, persistent("s"), "q", Qos::ExactlyOnce);
        world.join(1, persistent("p"));
        let (mut devices, mut count) = ([Device::default(), Device::default()], 0);
        for step in 0..3_000 {
            let (at, which, has_faults) = (random(3), random(2), step < 2_000);
            match random(100) {
                0 if has_faults => world.restart(at),
                // The old node does not notice that an accepted client has left.
                1 if has_faults => drop(devices[which].link.take_if(|link| link.3)),
                2 if has_faults => {
                    if let Some((at, _, connection, _)) =
                        devices[which].link.take_if(|it| it.3 && world.replicas[it.0].boot == it.1)
                    {
                        world.node(at).lose(connection);
                    }
                }
                3..10 if has_faults => count += u16::from(devices[0].publish(&mut world, count)),
                10..15 => world.tick(20),
                15..40 => drop(world.commit(at)),
                40..70 => world.follow(at),
                _ => devices[which].poll(&mut world, ["p", "s"][which], at),
            }
        }
        let expected: Vec<String> = (0..count).map(|number| number.to_string()).collect();
        assert!(count > 5 && devices[0].sending.is_empty(), "seed {seed}: {count} published");
        assert_eq!(devices[1].received, expected, "seed {seed}");
    }
}

/// Adds a retained will of "off" on the topic `status`.
fn with_status(connect: Connect) -> Connect {
    let will = crate::migration::will("status", 0);
    let will = Will { retain: true, qos: Qos::AtLeastOnce, payload: "off".into(), ..will };
    Connect { will: Some(will), ..connect }
}

fn status_on() -> Packet {
    Packet::Publish(Publish { retain: true, ..numbered("status", "on", Qos::AtLeastOnce, 1) })
}

#[test]
fn will_that_is_logged_after_a_newer_status_is_corrected() {
    for (order, expected) in [([0, 1], &["off", "on"][..]), ([1, 0], &["on", "off", "on"])] {
        let mut world = World::new(2);
        let watcher = world.subscriber(0, persistent("watcher"), "status", Qos::AtLeastOnce);
        let (old, _) = world.join(0, with_status(transient("d")));
        world.tick(1);
        let (new, _) = world.join(1, with_status(transient("d")));
        world.node(0).lose(old);
        world.node(1).send(new, status_on());
        (0..2).for_each(|at| world.follow(at));
        for at in order {
            assert!(world.commit(at));
            world.follow(1);
        }
        world.settle();
        assert_eq!(world.node(0).texts(watcher), expected);
    }
}

#[test]
fn takeover_waits_until_the_previous_will_is_logged() {
    let mut world = World::new(2);
    world.subscriber(0, persistent("watcher"), "status", Qos::AtLeastOnce);
    let (old, _) = world.join(0, with_status(persistent("d")));
    world.node(0).lose(old);
    world.follow(0);
    assert!(world.commit(0));
    // The claim fails, and leaves only the record to order the two connections.
    let live: Vec<Boot> = world.replicas.iter().map(|replica| replica.boot.clone()).collect();
    let node = world.node(1);
    node.clients.handle_peers(node.now, &mut node.exchange, &live[1], &live, true);
    world.follow(1);
    let node = world.node(1);
    let new = node.connect(with_status(persistent("d")));
    while let Some(request) = node.clients.poll_question() {
        let failed = phalanx_topics::Answer::Failed;
        node.clients.handle_answer(node.now, &mut node.exchange, request.number, &failed);
    }
    node.pump();
    world.follow(1);
    assert!(!world.commit(1));
    world.settle();
    assert!(world.node(1).take_connack(new));
}

#[test]
fn offline_session_that_fills_the_log_loses_only_its_own_oldest_messages() {
    let mut world = World::new(2);
    world.introduce();
    let phone = world.subscriber(1, persistent("phone"), "camera", Qos::AtLeastOnce);
    world.node(1).lose(phone);
    world.offline_subscriber("siren", "alarm");

    let (publisher, _) = world.join(1, transient("p"));
    world.exchange(1, publisher, once("alarm", "fire", 1));
    for number in 1..=200 {
        let picture = once("camera", format!("{number:<20000}"), 1);
        assert_eq!(world.exchange(1, publisher, picture), [ServerPacket::PubAck(1, 0)], "{number}");
        assert!(world.log_bytes() < world.mode.capacity);
    }

    let info = world.node(1).clients.find("phone").unwrap();
    assert!(info.queued > 30 && !info.is_held, "{info:?}");
    assert_eq!(info.dropped, 200 - info.queued as u64);
    assert_eq!(world.node(1).clients.status().overflowed, info.dropped);

    let (phone, _) = world.join(0, persistent("phone"));
    assert_eq!(world.node(0).texts(phone)[0].trim(), (info.dropped + 1).to_string());
    let (siren, _) = world.join(0, persistent("siren"));
    assert_eq!(world.node(0).texts(siren), ["fire"]);
}

#[test]
fn offline_sessions_lose_unacknowledged_messages_instead_of_blocking_publishers() {
    let mut world = World::new(1);
    let (publisher, _) = world.join(0, transient("p"));
    for id in ["a", "b", "c", "d"] {
        let phone = world.subscriber(0, persistent(id), id, Qos::AtLeastOnce);
        for _ in 0..20 {
            let picture = once(id, "x".repeat(20_000), 1);
            assert_eq!(world.exchange(0, publisher, picture), [ServerPacket::PubAck(1, 0)], "{id}");
        }
        world.node(0).lose(phone);
        world.settle();
    }

    let dropped = world.node(0).clients.find("a").unwrap().dropped as usize;
    let (phone, _) = world.join(0, persistent("a"));
    assert!(dropped > 0 && world.node(0).texts(phone).len() == 20 - dropped, "{dropped}");
}

#[test]
fn long_backlog_survives_a_short_absence() {
    let mut settings = ClientSettings::default();
    settings.queue_messages_max = 3;
    let mut world = World::with(1, settings);
    let slow =
        world.subscriber(0, Connect { receive_maximum: 1, ..persistent("slow") }, "q", Qos::AtLeastOnce);
    let (publisher, _) = world.join(0, transient("p"));
    let publish = |world: &mut World, count| {
        (0..count).for_each(|id| drop(world.exchange(0, publisher, once("q", id, 1))));
        world.node(0).clients.find("slow").unwrap().dropped
    };

    publish(&mut world, 9);
    world.node(0).lose(slow);
    world.settle();
    assert_eq!(publish(&mut world, 3), 0);
    assert_eq!(publish(&mut world, 2), 2);
}

#[test]
fn connected_session_that_fills_the_log_is_held_back_alone() {
    let mut world = World::new(1);
    world.subscriber(0, Connect { receive_maximum: 1, ..persistent("viewer") }, "#", Qos::AtLeastOnce);
    world.offline_subscriber("siren", "alarm");
    world.offline_subscriber("till", "orders");
    (0..100).for_each(|number| world.offline_subscriber(&format!("idle-{number}"), "nothing"));
    let (publisher, _) = world.join(0, transient("p"));
    world.exchange(0, publisher, once("orders", "x".repeat(20_000), 1));

    let accepts = |world: &mut World, topic, bytes| {
        world.exchange(0, publisher, once(topic, "x".repeat(bytes), 1)) != [ServerPacket::PubAck(1, 0x97)]
    };

    let mut accepted = 0;
    for _ in 0..60 {
        if accepts(&mut world, "camera", 20_000) {
            accepted += 1;
        }
    }
    assert_eq!(accepted, 45);

    assert_eq!(world.node(0).clients.find("till").unwrap().dropped, 0);
    assert!(accepts(&mut world, "alarm", 4));
    assert_eq!(["viewer", "siren"].map(|id| world.node(0).clients.find(id).unwrap().is_held), [true, false]);
    world.join(0, transient("viewer"));
    world.advance_secs(1);
    assert!(accepts(&mut world, "camera", 20_000) && world.log_bytes() < 21_000);
}

#[test]
fn node_without_a_lease_stores_messages_for_subscriptions_that_it_lacks() {
    for filter in ["q", "$share/g/q"] {
        let mut world = World::new(2);
        world.mode.lease = Some(world.node(1).now.at + Duration::from_secs(2));
        let (publisher, _) = world.join(1, transient("p"));
        world.node(1).send(publisher, once("q", "unwanted", 1));
        assert_eq!(world.node(1).seen(publisher), [ServerPacket::PubAck(1, 0)]);
        world.tick(2_000);
        let mut cut_off = world.replicas.remove(1);
        world.offline_subscriber("away", filter);
        cut_off.node.send(publisher, once("q", "kept", 2));
        cut_off.write = cut_off.node.clients.poll_write(cut_off.node.now, &mut cut_off.node.exchange);
        cut_off.node.pump();
        assert_eq!(cut_off.node.seen(publisher), []);
        world.replicas.push(cut_off);
        world.settle();
        assert_eq!(world.node(1).seen(publisher), [ServerPacket::PubAck(2, 0)]);
        world.replicas.pop();
        let (back, _) = world.join(0, persistent("away"));
        assert_eq!(world.node(0).texts(back), ["kept"]);
    }
}

#[test]
fn large_retained_messages_are_resent_after_a_reconnect() {
    let mut world = World::new(1);
    let (publisher, _) = world.join(0, transient("p"));
    for id in 1..=3 {
        let publish =
            numbered(&format!("x/{id}"), "v".repeat(usize::from(id) * 40_000), Qos::AtLeastOnce, id);
        world.node(0).publish(publisher, Publish { retain: true, ..publish });
    }
    let (mut reader, _) = world.join(0, persistent("r"));
    let filters = vec![wanted("x/#", Qos::AtLeastOnce)];
    world.exchange(0, reader, Packet::Subscribe(Subscribe { id: 9, subscription_id: None, filters }));
    for topic in ["x/1", "x/2", "x/3"] {
        world.node(0).lose(reader);
        reader = world.join(0, persistent("r")).0;
        let message = world.node(0).messages(reader).remove(0);
        assert_eq!(message.topic, topic);
        world.exchange(0, reader, Packet::PubAck(ack(message.id)));
    }
}

#[test]
fn disconnect_during_an_adoption_neither_repeats_nor_loses_a_message() {
    for (millis, is_logged_first) in
        [0, 2_990, 4_000, 5_990].into_iter().flat_map(|it| [(it, false), (it, true)])
    {
        let mut world = World::new(2);
        world.mode.creates_sessions = false;
        world.introduce();
        world.settle();
        let old = world.subscriber(0, persistent("old"), "q", Qos::AtLeastOnce);
        world.mode.creates_sessions = true;
        let (publisher, _) = world.join(1, transient("p"));
        world.exchange(0, old, Packet::PingReq);
        world.tick(millis);
        let arrive = |world: &mut World, is_logged: bool| {
            if is_logged {
                return drop(world.exchange(1, publisher, once("q", "one", 1)));
            }
            let mut message = phalanx_topics::Message::new(TopicName::new("q").unwrap(), "one");
            message.qos = Qos::AtLeastOnce;
            let (node, mut deliveries) = (world.node(0), Vec::new());
            node.exchange.find_subscribers(&message.into(), &mut deliveries);
            node.clients.deliver(node.now, &mut deliveries);
            node.pump();
        };
        arrive(&mut world, is_logged_first);
        let early = world.node(0).messages(old);
        early.iter().for_each(|message| world.node(0).send(old, Packet::PubAck(ack(message.id))));
        world.tick(20);
        world.node(0).lose(old);
        arrive(&mut world, !is_logged_first);
        let (back, is_present) = world.join(0, persistent("old"));
        world.advance_secs(7);
        let count = early.len() + world.node(0).messages(back).len();
        assert_eq!((is_present, count), (true, 1), "after {millis} ms, logged first: {is_logged_first}");
    }
}
