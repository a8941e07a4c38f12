//! Tests of shared subscriptions.

use phalanx_mqtt::{
    Action, Connect, ConnectionId, Identity, Packet, Publish, Reason, Rule, Rules, Subscribe, Unsubscribe,
    Who,
};
use phalanx_topics::{Filter, Qos};

use crate::cluster::{Cluster, Device};
use crate::kit::{Node, ack, hello, lasting, message, numbered, old, wanted};
use crate::packets::Seen;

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
    let members =
        [join(&mut node, hello("a")), join(&mut node, lasting("b")), join(&mut node, old("c", true))];
    let other = node.join(hello("d"));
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
fn a_member_gets_the_number_of_its_subscription_and_nothing_that_is_retained() {
    let mut node = Node::new();
    let client = node.join(hello("a"));
    node.publish(client, Publish { retain: true, ..message("plant/7", "old") });
    let filters = vec![wanted(GROUP, Qos::AtMostOnce)];
    node.send(client, Packet::Subscribe(Subscribe { id: 1, subscription_id: Some(77), filters }));
    assert_eq!(node.seen(client), [Seen::SubAck(1, vec![0])]);
    node.publish(client, message("plant/7", "new"));
    let got = node.got(client);
    assert_eq!((got.len(), got[0].text().as_str()), (1, "new"));
    assert_eq!(got[0].says, [(0x0B, 77_u32.to_be_bytes().to_vec())]);
}

#[test]
fn a_member_with_a_full_window_gets_nothing_while_another_has_room() {
    let mut node = Node::new();
    let slow = join(&mut node, Connect { receive_maximum: 2, ..hello("a") });
    let quick = join(&mut node, hello("b"));
    let publisher = node.join(hello("p"));
    publish(&mut node, publisher, Qos::AtLeastOnce, 1..=10);
    assert_eq!((node.got(slow).len(), node.texts(quick).len()), (2, 8));
    publish(&mut node, publisher, Qos::AtLeastOnce, 11..=40);
    assert_eq!(node.texts(quick).len(), 24, "the second member's window is full too");
    node.send(slow, Packet::PubAck(ack(1)));
    assert_eq!(node.texts(slow), ["35"], "a queued message goes to the first member with capacity");
}

#[test]
fn a_client_that_does_not_read_holds_up_no_group() {
    let mut node = Node::new();
    let stuck = join(&mut node, hello("a"));
    let reads = join(&mut node, hello("b"));
    node.stalled.insert(stuck);
    let publisher = node.join(hello("p"));
    for payload in 0..200 {
        node.publish(publisher, message("plant/7", payload.to_string()));
    }
    // The stalled member has one message being written and 32 queued behind it.
    assert_eq!(node.texts(reads).len(), 200 - 33);
    node.lose(stuck);
    assert_eq!(node.texts(reads).len(), 32, "unsent messages are reassigned");
}

#[test]
fn what_a_member_has_not_acknowledged_goes_to_another_one_in_order() {
    let mut node = Node::new();
    let first = join(&mut node, lasting("a"));
    let publisher = node.join(hello("p"));
    publish(&mut node, publisher, Qos::AtLeastOnce, 1..=4);
    assert_eq!(node.texts(first).len(), 4);
    node.send(first, Packet::PubAck(ack(2)));
    node.lose(first);
    publish(&mut node, publisher, Qos::AtLeastOnce, [5]);
    let second = join(&mut node, hello("b"));
    let got = node.got(second);
    assert_eq!(
        got.iter().map(|got| (got.text(), got.dup)).collect::<Vec<_>>(),
        [("1".to_owned(), false), ("3".to_owned(), false), ("4".to_owned(), false), ("5".to_owned(), false)]
    );
    let back = node.join(lasting("a"));
    assert!(node.seen(back).is_empty(), "the reassigned messages are not resent to their first member");
    node.lose(second);
    assert_eq!(node.texts(back), ["1", "3", "4", "5"]);
}

#[test]
fn a_message_of_qos_2_stays_with_the_member_that_has_it() {
    let mut node = Node::new();
    let first = join(&mut node, lasting("a"));
    let publisher = node.join(hello("p"));
    publish(&mut node, publisher, Qos::ExactlyOnce, 1..=2);
    let id = node.got(first)[0].id;
    node.send(first, Packet::PubRec(ack(id)));
    node.lose(first);
    let second = join(&mut node, hello("b"));
    assert_eq!(node.texts(second), ["2"]);
    let back = node.join(lasting("a"));
    assert_eq!(node.seen(back), [Seen::PubRel(id, 0)]);
}

#[test]
fn messages_wait_once_while_no_member_is_connected() {
    let mut node = Node::new();
    let members = ["a", "b"].map(|id| join(&mut node, lasting(id)));
    members.into_iter().for_each(|member| node.lose(member));
    let publisher = node.join(hello("p"));
    node.publish(publisher, message("plant/7", "of QoS 0"));
    publish(&mut node, publisher, Qos::AtLeastOnce, 1..=1_003);
    let mut got = Vec::new();
    let one = node.join(lasting("a"));
    loop {
        let next = node.got(one);
        if next.is_empty() {
            break;
        }
        got.extend(next.iter().map(|got| got.text().parse::<u16>().unwrap()));
        next.iter().for_each(|got| node.send(one, Packet::PubAck(ack(got.id))));
    }
    assert_eq!(got, (4..=1_003).collect::<Vec<_>>(), "the newest 1,000 messages are kept");
    let other = node.join(lasting("b"));
    assert!(node.seen(other).is_empty());
}

#[test]
fn a_group_needs_the_right_to_read_all_of_its_topics() {
    let mut node = Node::new();
    let allow = |node: &mut Node, filter: &str| {
        let rule = Rule::new(Who::Client("a".to_owned()), Action::Both, filter).unwrap();
        node.clients.set_rules(Rules::new([rule]).into());
        node.pump();
    };
    allow(&mut node, "plant/+");
    let client = node.connect_as(lasting("a"), Identity::default());
    node.take_connack(client);
    let filters = [GROUP, "$share/workers/plant/#", "$share/workers/x", "$share/workers/$SYS/#"];
    let filters = filters.map(|filter| wanted(filter, Qos::AtLeastOnce)).into();
    assert_eq!(node.subscribe(client, filters), [1, 0x87, 0x87, 0x87]);
    let publisher = node.join(hello("p"));
    allow(&mut node, "other");
    publish(&mut node, publisher, Qos::AtLeastOnce, [1]);
    assert!(node.seen(client).is_empty());
    allow(&mut node, "plant/#");
    assert_eq!(node.texts(client), ["1"], "rule changes take effect immediately");
}

#[test]
fn a_member_that_goes_to_another_node_stays_in_its_group() {
    let mut cluster = Cluster::new(3, 1);
    let mut member = Device::new(&mut cluster, 0, lasting("m"));
    cluster.run(100);
    let filters = vec![wanted(GROUP, Qos::AtLeastOnce)];
    member.send(&mut cluster, Packet::Subscribe(Subscribe { id: 1, subscription_id: None, filters }));
    cluster.run(200);
    let publisher = Device::new(&mut cluster, 1, hello("p"));
    cluster.run(100);
    for id in 1..=20 {
        if id == 10 {
            member.go(&mut cluster, 2);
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
    let mut got: Vec<u16> = member.got.iter().map(|got| got.text().parse().unwrap()).collect();
    got.sort_unstable();
    assert_eq!(got, (1..=20).collect::<Vec<_>>());
}

#[test]
fn a_member_leaves_by_unsubscribing() {
    let mut node = Node::new();
    let [stays, leaves] = ["a", "b"].map(|id| join(&mut node, hello(id)));
    let unsubscribe = |filter: &str| Unsubscribe { id: 1, filters: vec![Ok(Filter::new(filter).unwrap())] };
    node.send(leaves, Packet::Unsubscribe(unsubscribe("plant/+")));
    node.send(leaves, Packet::Unsubscribe(unsubscribe(GROUP)));
    assert_eq!(node.seen(leaves), [Seen::UnsubAck(1, vec![0x11]), Seen::UnsubAck(1, vec![0])]);
    let publisher = node.join(hello("p"));
    publish(&mut node, publisher, Qos::AtLeastOnce, 1..=4);
    assert_eq!((node.texts(stays).len(), node.seen(leaves).len()), (4, 0));
    assert_eq!(node.clients.find("b").unwrap().subscriptions, 0);
    node.send(
        stays,
        Packet::Disconnect(phalanx_mqtt::Disconnect { reason: Reason::SUCCESS, session_expiry: None }),
    );
    assert!(node.exchange.filters(9).is_empty());
}
