//! Share groups that have durable members.

use std::collections::BTreeSet;

use phalanx_mqtt::{Connect, ConnectionId, Packet, Subscribe};
use phalanx_topics::Qos;

use crate::kit::{ack, numbered, persistent, transient, wanted};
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
fn qos_2_message_stays_with_its_member_through_a_lost_connection_and_a_crash() {
    for crashes in [false, true] {
        let mut world = World::new(1);
        let member = world.subscriber(0, persistent("m"), GROUP, Qos::ExactlyOnce);
        let (publisher, _) = world.join(0, transient("p"));
        world.exchange(0, publisher, Packet::Publish(numbered("q", "1", Qos::ExactlyOnce, 1)));
        let first = world.node(0).messages(member)[0].id;

        if crashes {
            world.restart(0);
        } else {
            world.node(0).lose(member);
        }
        let other = world.subscriber(0, persistent("other"), GROUP, Qos::ExactlyOnce);
        world.advance_secs(2);
        assert_eq!(world.node(0).seen(other), []);

        let (member, _) = world.join(0, persistent("m"));
        let again = world.node(0).messages(member);
        assert!(again.len() == 1 && again[0].id == first && again[0].dup, "{again:?}");
    }
}

#[test]
fn qos_2_message_reaches_one_member_whenever_its_node_crashes() {
    for commits in 1..=5 {
        let mut world = World::new(1);
        world.subscriber(0, persistent("m"), GROUP, Qos::ExactlyOnce);
        let (publisher, _) = world.join(0, transient("p"));
        world.node(0).send(publisher, Packet::Publish(numbered("q", "1", Qos::ExactlyOnce, 1)));
        for _ in 0..commits {
            world.follow(0);
            world.commit(0);
        }
        world.restart(0);

        let (other, _) = world.join(0, persistent("other"));
        let filters = vec![wanted(GROUP, Qos::ExactlyOnce)];
        world.node(0).send(other, Packet::Subscribe(Subscribe { id: 9, subscription_id: None, filters }));
        world.advance_secs(2);
        let (member, _) = world.join(0, persistent("m"));

        let seen = [world.node(0).seen(other), world.node(0).seen(member)];
        let count = seen.iter().flatten().filter(|it| matches!(it, ServerPacket::Publish(_))).count();
        assert_eq!(count, 1, "after {commits} commits: {seen:?}");
    }
}

#[test]
fn deserted_groups_of_one_member_share_the_space_that_is_protected() {
    let mut world = World::new(1);
    let (member, _) = world.join(0, persistent("m"));
    let filters = (0..12).map(|group| wanted(&format!("$share/g/{group}"), Qos::AtLeastOnce)).collect();
    world.exchange(0, member, Packet::Subscribe(Subscribe { id: 9, subscription_id: None, filters }));
    world.node(0).lose(member);

    let (publisher, _) = world.join(0, transient("p"));
    for number in 0..120 {
        let message = once(&(number % 12).to_string(), "x".repeat(20_000), 1);
        assert_eq!(world.exchange(0, publisher, message), [ServerPacket::PubAck(1, 0)], "{number}");
    }
}

#[test]
fn messages_that_a_member_has_returned_do_not_block_publishers() {
    let mut world = World::new(1);
    let (publisher, _) = world.join(0, transient("p"));
    for topic in ["a", "b", "c", "d", "e", "f", "g", "h"] {
        let member = world.subscriber(0, persistent(topic), &format!("$share/g/{topic}"), Qos::AtLeastOnce);
        let message = once(topic, "x".repeat(200_000), 1);
        assert_eq!(world.exchange(0, publisher, message), [ServerPacket::PubAck(1, 0)], "{topic}");

        world.node(0).lose(member);
        world.advance_secs(1);
    }
    assert!(world.node(0).clients.status().overflowed > 0);
}

#[test]
fn full_queue_or_log_drops_the_oldest_messages_of_a_deserted_group() {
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
    assert_eq!(world.exchange(0, publisher, once("q", 19, 19)), [ServerPacket::PubAck(19, 0)]);
    let (member, _) = world.join(0, Connect { receive_maximum: 1, ..persistent("m") });
    let dropped = world.node(0).clients.status().overflowed as u16;
    assert!((4..8).contains(&dropped), "{dropped}");
    assert_eq!(consume(&mut world, 0, member), [dropped + 1]);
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
