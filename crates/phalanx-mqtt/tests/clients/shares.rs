//! Tests of shared subscriptions.

use phalanx_mqtt::{
    Action, Connect, ConnectionId, Identity, Packet, Publish, Reason, Rule, Rules, Subscribe, Unsubscribe,
    Who,
};
use phalanx_topics::{Filter, Qos};

use crate::cluster::{Cluster, Device};
use crate::kit::{Node, ack, connect_v311, message, numbered, persistent, transient, wanted};
use crate::packets::ServerPacket;

const GROUP: &str = "$share/workers/plant/+";

fn join(node: &mut Node, connect: Connect) -> ConnectionId {
    let client = node.join(connect);
    assert_eq!(node.subscribe(client, vec![wanted(GROUP, Qos::ExactlyOnce)]), [2]);
    client
}

/// Publishes a message for each payload, and discards the acknowledgements.
fn publish(node: &mut Node, from: ConnectionId, qos: Qos, payloads: impl IntoIterator<Item = u16>) {
    for payload in payloads {
        node.publish(from, numbered("plant/7", payload.to_string(), qos, payload));
        node.send(from, Packet::PubRel(ack(payload)));
    }
    node.seen(from);
}

#[test]
fn each_message_goes_to_one_member_of_each_group() {
    let mut node = Node::new();
    let members = [
        join(&mut node, transient("a")),
        join(&mut node, persistent("b")),
        join(&mut node, connect_v311("c", true)),
    ];
    let other = node.join(transient("d"));
    let filters = ["$share/others/plant/#", "plant/7"].map(|filter| wanted(filter, Qos::AtMostOnce));
    assert_eq!(node.subscribe(other, filters.into()), [0, 0]);
    for payload in 0..9 {
        node.publish(other, message("plant/7", payload.to_string()));
    }
    let got = members.map(|member| node.texts(member));
    assert_eq!(got, [["0", "3", "6"], ["1", "4", "7"], ["2", "5", "8"]]);
    assert_eq!(
        node.texts(other).len(),
        18,
        "once through the share group and once through the plain subscription"
    );
    assert_eq!(node.clients.find("d").unwrap().subscriptions, 2);
    assert!(node.exchange.filters(9).contains(&(Filter::new(GROUP).unwrap(), 3)));
}

#[test]
fn member_gets_its_subscription_identifier_but_no_retained_messages() {
    let mut node = Node::new();
    let client = node.join(transient("a"));
    node.publish(client, Publish { retain: true, ..message("plant/7", "old") });
    let filters = vec![wanted(GROUP, Qos::AtMostOnce)];
    node.send(client, Packet::Subscribe(Subscribe { id: 1, subscription_id: Some(77), filters }));
    assert_eq!(node.seen(client), [ServerPacket::SubAck(1, vec![0])]);
    node.publish(client, message("plant/7", "new"));
    let got = node.messages(client);
    assert_eq!((got.len(), got[0].text().as_str()), (1, "new"));
    assert_eq!(got[0].properties, [(0x0B, 77_u32.to_be_bytes().to_vec())]);
}

#[test]
fn member_with_a_full_window_is_skipped() {
    let mut node = Node::new();
    let slow = join(&mut node, Connect { receive_maximum: 2, ..transient("a") });
    let quick = join(&mut node, transient("b"));
    let publisher = node.join(transient("p"));
    publish(&mut node, publisher, Qos::AtLeastOnce, 1..=10);
    assert_eq!((node.messages(slow).len(), node.texts(quick).len()), (2, 8));
    publish(&mut node, publisher, Qos::AtLeastOnce, 11..=40);
    assert_eq!(node.texts(quick).len(), 24, "the second member's window is full too");
    node.send(slow, Packet::PubAck(ack(1)));
    assert_eq!(node.texts(slow), ["35"], "a queued message goes to the first member with capacity");
}

#[test]
fn stalled_member_does_not_block_its_group() {
    let mut node = Node::new();
    let stuck = join(&mut node, transient("a"));
    let reads = join(&mut node, transient("b"));
    node.stalled.insert(stuck);
    let publisher = node.join(transient("p"));
    for payload in 0..200 {
        node.publish(publisher, message("plant/7", payload.to_string()));
    }
    // The stalled member has one message being written and 32 queued behind it.
    assert_eq!(node.texts(reads).len(), 200 - 33);
    node.lose(stuck);
    assert_eq!(node.texts(reads).len(), 32, "unsent messages are reassigned");
}

#[test]
fn unacknowledged_messages_are_reassigned_in_order() {
    let mut node = Node::new();
    let first = join(&mut node, persistent("a"));
    let publisher = node.join(transient("p"));
    publish(&mut node, publisher, Qos::AtLeastOnce, 1..=4);
    assert_eq!(node.texts(first).len(), 4);
    node.send(first, Packet::PubAck(ack(2)));
    node.lose(first);
    publish(&mut node, publisher, Qos::AtLeastOnce, [5]);
    let second = join(&mut node, transient("b"));
    let got = node.messages(second);
    assert_eq!(
        got.iter().map(|got| (got.text(), got.dup)).collect::<Vec<_>>(),
        [("1".to_owned(), false), ("3".to_owned(), false), ("4".to_owned(), false), ("5".to_owned(), false)]
    );
    let back = node.join(persistent("a"));
    assert!(node.seen(back).is_empty(), "the reassigned messages are not resent to their first member");
    node.lose(second);
    assert_eq!(node.texts(back), ["1", "3", "4", "5"]);
}

#[test]
fn qos_2_message_stays_with_the_member_to_which_it_was_sent() {
    let mut node = Node::new();
    let first = join(&mut node, persistent("a"));
    let publisher = node.join(transient("p"));
    publish(&mut node, publisher, Qos::ExactlyOnce, 1..=2);
    let id = node.messages(first)[0].id;
    node.send(first, Packet::PubRec(ack(id)));
    node.lose(first);
    let second = join(&mut node, transient("b"));
    assert_eq!(node.seen(second), []);

    let back = node.join(persistent("a"));
    let seen = node.seen(back);
    let [ServerPacket::PubRel(released, 0), ServerPacket::Publish(again)] = &seen[..] else {
        panic!("{seen:?}")
    };
    assert!(*released == id && again.text() == "2" && again.dup);
}

#[test]
fn messages_are_queued_per_group_while_no_member_is_connected() {
    let mut node = Node::new();
    let members = ["a", "b"].map(|id| join(&mut node, persistent(id)));
    members.into_iter().for_each(|member| node.lose(member));
    let publisher = node.join(transient("p"));
    node.publish(publisher, message("plant/7", "of QoS 0"));
    publish(&mut node, publisher, Qos::AtLeastOnce, 1..=1_003);
    let mut got = Vec::new();
    let one = node.join(persistent("a"));
    loop {
        let next = node.messages(one);
        if next.is_empty() {
            break;
        }
        got.extend(next.iter().map(|got| got.text().parse::<u16>().unwrap()));
        next.iter().for_each(|got| node.send(one, Packet::PubAck(ack(got.id))));
    }
    assert_eq!(got, (4..=1_003).collect::<Vec<_>>(), "the newest 1,000 messages are kept");
    let other = node.join(persistent("b"));
    assert!(node.seen(other).is_empty());
}

#[test]
fn shared_subscription_requires_permission_for_all_its_topics() {
    let mut node = Node::new();
    let allow = |node: &mut Node, filter: &str| {
        let rule = Rule::new(Who::Client("a".to_owned()), Action::Both, filter).unwrap();
        node.clients.set_rules(Rules::new([rule]).into());
        node.pump();
    };
    allow(&mut node, "plant/+");
    let client = node.connect_as(persistent("a"), Identity::default());
    node.take_connack(client);
    let filters = [GROUP, "$share/workers/plant/#", "$share/workers/x", "$share/workers/$SYS/#"];
    let filters = filters.map(|filter| wanted(filter, Qos::AtLeastOnce)).into();
    assert_eq!(node.subscribe(client, filters), [1, 0x87, 0x87, 0x87]);
    let publisher = node.join(transient("p"));
    allow(&mut node, "other");
    publish(&mut node, publisher, Qos::AtLeastOnce, [1]);
    assert!(node.seen(client).is_empty());
    allow(&mut node, "plant/#");
    assert_eq!(node.texts(client), ["1"], "rule changes take effect immediately");
}

#[test]
fn member_stays_in_its_group_after_migrating() {
    let mut cluster = Cluster::new(3, 1);
    let mut member = Device::new(&mut cluster, 0, persistent("m"));
    cluster.run(100);
    let filters = vec![wanted(GROUP, Qos::AtLeastOnce)];
    member.send(&mut cluster, Packet::Subscribe(Subscribe { id: 1, subscription_id: None, filters }));
    cluster.run(200);
    let publisher = Device::new(&mut cluster, 1, transient("p"));
    cluster.run(100);
    for id in 1..=20 {
        if id == 10 {
            member.reconnect(&mut cluster, 2);
        }
        publisher
            .send(&mut cluster, Packet::Publish(numbered("plant/7", id.to_string(), Qos::AtLeastOnce, id)));
        cluster.run(20);
    }
    for _ in 0..50 {
        cluster.run(20);
        member.read(&mut cluster);
    }
    assert_eq!(member.sessions, [false, true]);
    let mut got: Vec<u16> = member.received.iter().map(|got| got.text().parse().unwrap()).collect();
    got.sort_unstable();
    assert_eq!(got, (1..=20).collect::<Vec<_>>());
}

#[test]
fn member_leaves_its_group_by_unsubscribing() {
    let mut node = Node::new();
    let [stays, leaves] = ["a", "b"].map(|id| join(&mut node, transient(id)));
    let unsubscribe = |filter: &str| Unsubscribe { id: 1, filters: vec![Ok(Filter::new(filter).unwrap())] };
    node.send(leaves, Packet::Unsubscribe(unsubscribe("plant/+")));
    node.send(leaves, Packet::Unsubscribe(unsubscribe(GROUP)));
    assert_eq!(
        node.seen(leaves),
        [ServerPacket::UnsubAck(1, vec![0x11]), ServerPacket::UnsubAck(1, vec![0])]
    );
    let publisher = node.join(transient("p"));
    publish(&mut node, publisher, Qos::AtLeastOnce, 1..=4);
    assert_eq!((node.texts(stays).len(), node.seen(leaves).len()), (4, 0));
    assert_eq!(node.clients.find("b").unwrap().subscriptions, 0);
    node.send(
        stays,
        Packet::Disconnect(phalanx_mqtt::Disconnect { reason: Reason::SUCCESS, session_expiry: None }),
    );
    assert!(node.exchange.filters(9).is_empty());
}
