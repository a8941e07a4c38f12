//! Tests that access rules restrict what clients publish and receive.

use std::sync::Arc;

use phalanx_mqtt::{
    Action, Connect, ConnectionId, Identity, Packet, Publish, Reason, Rule, Rules, Wanted, Who, Will,
};
use phalanx_topics::{Qos, TopicName};

use crate::kit::{Node, hello, lasting, message, numbered, old, wanted};
use crate::packets::Seen;

fn join(node: &mut Node, connect: Connect) -> ConnectionId {
    let connection = node.connect_as(connect, Identity::default());
    node.take_connack(connection);
    connection
}

fn set_rules(node: &mut Node, rules: &[(Action, &str)]) {
    let rules = rules.iter().map(|(action, filter)| Rule::new(Who::Anyone, *action, filter).unwrap());
    node.clients.set_rules(Arc::new(Rules::new(rules)));
    node.pump();
}

#[test]
fn what_is_denied_is_told_with_its_code() {
    let mut node = Node::new();
    let client = join(&mut node, hello("a"));
    let wrong = Wanted { filter: Err(Reason::FILTER_NOT_VALID), ..wanted("x", Qos::AtMostOnce) };
    let filters = ["clients/a/#", "clients/b/#", "x", "$SYS/#"].map(|filter| wanted(filter, Qos::AtMostOnce));
    let filters = filters.into_iter().chain([wrong]).collect();
    assert_eq!(node.subscribe(client, filters), [0, 0x87, 0x87, 0x87, 0x8F]);
    node.publish(client, numbered("x", "v", Qos::AtLeastOnce, 1));
    node.publish(client, numbered("x", "v", Qos::ExactlyOnce, 2));
    assert_eq!(node.seen(client), [Seen::PubAck(1, 0x87), Seen::PubRec(2, 0x87)]);
    let before = join(&mut node, old("b", true));
    node.publish(before, numbered("x", "v", Qos::AtLeastOnce, 1));
    assert_eq!(node.seen(before), [Seen::PubAck(1, 0)]);
    assert_eq!(node.subscribe(before, vec![wanted("x", Qos::AtMostOnce)]), [0x80]);
}

#[test]
fn a_will_needs_the_right_to_publish_it() {
    let mut node = Node::new();
    let topic = TopicName::new("x").unwrap();
    let (payload, qos) = ("v".into(), Qos::AtMostOnce);
    let will = Some(Will { topic, payload, qos, retain: false, delay: 0, expiry: None, properties: None });
    let client = node.connect_as(Connect { will, ..hello("a") }, Identity::default());
    assert!(matches!(node.seen(client)[..], [Seen::ConnAck { reason: 0x87, .. }]));
}

#[test]
fn a_wide_filter_gets_only_what_is_allowed() {
    let mut node = Node::new();
    let publisher = node.join(hello("p"));
    for topic in ["clients/a/1", "clients/b/1", "x"] {
        node.publish(publisher, Publish { retain: true, ..message(topic, "old") });
    }
    let client = join(&mut node, hello("a"));
    assert_eq!(node.subscribe(client, vec![wanted("#", Qos::AtMostOnce)]), [0]);
    assert_eq!(node.got(client).iter().map(|got| got.topic.as_str()).collect::<Vec<_>>(), ["clients/a/1"]);
    for topic in ["x", "clients/a/2", "clients/b/2"] {
        node.publish(publisher, message(topic, "new"));
    }
    assert_eq!(node.got(client).iter().map(|got| got.topic.as_str()).collect::<Vec<_>>(), ["clients/a/2"]);
}

#[test]
fn rules_that_change_hold_at_once() {
    let mut node = Node::new();
    set_rules(&mut node, &[(Action::Both, "x/#")]);
    let publisher = node.join(hello("p"));
    let (live, away) = (join(&mut node, hello("live")), join(&mut node, lasting("away")));
    let stalled = join(&mut node, hello("stalled"));
    for client in [live, away, stalled] {
        assert_eq!(node.subscribe(client, vec![wanted("x/#", Qos::AtLeastOnce)]), [1]);
    }
    node.lose(away);
    node.stalled.insert(stalled);
    node.send(stalled, Packet::PingReq);
    node.seen(stalled);
    for (id, topic) in [(1, "x/1"), (2, "x/2")] {
        node.publish(publisher, numbered(topic, "v", Qos::AtLeastOnce, id));
    }
    assert_eq!(node.got(live).len(), 2);

    set_rules(&mut node, &[(Action::Both, "x/2")]);
    node.resume(stalled);
    let away = join(&mut node, lasting("away"));
    for client in [stalled, away] {
        assert_eq!(node.got(client).iter().map(|got| got.topic.as_str()).collect::<Vec<_>>(), ["x/2"]);
    }
    node.publish(publisher, message("x/1", "v"));
    node.publish(live, message("x/3", "v"));
    assert!(node.got(live).is_empty() && node.got(away).is_empty());

    set_rules(&mut node, &[(Action::Both, "#")]);
    node.publish(publisher, message("x/1", "v"));
    assert_eq!(node.got(live).len(), 1);
}
