//! Share groups that have durable members.

use std::collections::BTreeSet;

use phalanx_mqtt::{Connect, ConnectionId, Packet};
use phalanx_topics::Qos;

use crate::kit::{ack, numbered, persistent, transient};
use crate::packets::ServerPacket;
use crate::world::{World, once};

const GROUP: &str = "$share/g/q";

/// Acknowledges the messages that have reached a member, and returns their numbers.
fn consume(world: &mut World, at: usize, member: ConnectionId) -> Vec<u16> {
    let messages = world.node(at).messages(member);
    messages.iter().for_each(|message| world.node(at).send(member, Packet::PubAck(ack(message.id))));
    messages.iter().map(|message| message.text().trim().parse().unwrap()).collect()
}

#[test]
fn queue_survives_restarts_and_ends_with_the_last_member() {
    let mut world = World::new(1);
    world.offline_subscriber("m", GROUP);
    let (publisher, _) = world.join(0, transient("p"));
    (1..=5).for_each(|id| world.node(0).send(publisher, once("q", id, id)));
    assert_eq!(world.node(0).seen(publisher), []);
    world.settle();
    assert_eq!(world.node(0).seen(publisher).len(), 5);
    for expected in [[1, 2], [3, 4]] {
        world.restart(0);
        let (member, _) = world.join(0, Connect { receive_maximum: 2, ..persistent("m") });
        assert_eq!(consume(&mut world, 0, member), expected);
        world.advance_secs(1);
    }
    world.join(0, transient("m"));
    assert!(world.state.is_empty(), "{:?}", world.state);
}

#[test]
fn members_of_any_kind_take_turns_and_inherit_unacknowledged_messages() {
    let mut world = World::new(3);
    world.introduce();
    let connects = [persistent("a"), transient("b"), persistent("c")];
    let members = [0, 1, 2].map(|at| world.subscriber(at, connects[at].clone(), GROUP, Qos::AtLeastOnce));
    let (publisher, _) = world.join(2, transient("p"));
    (1..=9).for_each(|id| drop(world.exchange(2, publisher, once("q", id, id))));
    let mut received = consume(&mut world, 1, members[1]);
    assert_eq!(received.len(), 3);
    world.node(2).lose(members[2]);
    world.restart(0);
    // The new process has planned its first write before it saw the others.
    world.replicas[0].write.iter_mut().for_each(|write| write.changes.clear());
    world.introduce();
    world.settle();
    received.extend(consume(&mut world, 1, members[1]));
    received.sort_unstable();
    assert_eq!(received, Vec::from_iter(1..=9));
}

#[test]
fn qos_2_message_is_not_assigned_again_after_its_release() {
    let mut world = World::new(1);
    let member = world.subscriber(0, persistent("m"), GROUP, Qos::ExactlyOnce);
    let (publisher, _) = world.join(0, transient("p"));
    world.exchange(0, publisher, Packet::Publish(numbered("q", "1", Qos::ExactlyOnce, 1)));
    let first = world.node(0).messages(member)[0].id;
    world.node(0).lose(member);
    let (member, _) = world.join(0, persistent("m"));
    let seen = world.node(0).seen(member);
    let [ServerPacket::PubRel(released, _), ServerPacket::Publish(again)] = &seen[..] else {
        panic!("{seen:?}")
    };
    assert_eq!(*released, first);
    assert_eq!(world.exchange(0, member, Packet::PubRec(ack(again.id))), [ServerPacket::PubRel(again.id, 0)]);
    world.restart(0);
    let (member, _) = world.join(0, persistent("m"));
    assert!(world.node(0).seen(member).iter().all(|packet| matches!(packet, ServerPacket::PubRel(..))));
}

#[test]
fn full_queue_drops_its_oldest_messages_and_a_full_log_refuses() {
    let mut world = World::new(1);
    world.mode.capacity = 64 << 20;
    world.offline_subscriber("m", GROUP);
    let (publisher, _) = world.join(0, transient("p"));
    (1..=18).for_each(|id| {
        drop(world.exchange(0, publisher, once("q", format!("{id}{}", " ".repeat(1_000_000)), id)))
    });
    assert_eq!(world.node(0).clients.status().overflowed, 2);
    world.mode.capacity = 16 << 20;
    world.settle();
    assert_eq!(world.exchange(0, publisher, once("q", 19, 19)), [ServerPacket::PubAck(19, 0x97)]);
    let (member, _) = world.join(0, Connect { receive_maximum: 1, ..persistent("m") });
    assert_eq!(consume(&mut world, 0, member), [3]);
}

#[test]
fn no_message_is_lost_through_kills_and_stale_replicas() {
    for seed in 0..20_u64 {
        let mut state = seed;
        let mut random = |below: usize| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) as usize % below
        };
        let connect =
            |at: usize| Connect { receive_maximum: 2, keep_alive: 0, ..persistent(&format!("m{at}")) };
        let (mut world, has_kills) = (World::new(3), seed > 4);
        world.introduce();
        let mut members = [0, 1, 2].map(|at| world.subscriber(at, connect(at), GROUP, Qos::AtLeastOnce));
        let (publisher, _) = world.join(2, transient("p"));
        let (mut count, mut received) = (0, Vec::new());
        for step in 0..2_000 {
            let at = random(3);
            match random(100) {
                0 if has_kills && at < 2 && step < 1_000 => {
                    world.restart(at);
                    world.introduce();
                    members[at] = world.join(at, connect(at)).0;
                }
                1..8 if step < 1_000 => {
                    count += 1;
                    world.node(2).send(publisher, once("q", count, count));
                }
                8..12 => world.tick(100),
                12..45 => drop(world.commit(at)),
                45..80 => world.follow(at),
                _ => received.extend(consume(&mut world, at, members[at])),
            }
        }
        assert!(has_kills || received.len() == usize::from(count), "seed {seed}");
        assert_eq!(BTreeSet::from_iter(received), (1..=count).collect(), "seed {seed}");
        assert!(world.state.keys().all(|key| !key.contains("/log/")), "seed {seed}");
    }
}
