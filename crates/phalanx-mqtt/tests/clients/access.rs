//! Tests that access rules restrict what clients publish and receive.

use std::sync::Arc;

use phalanx_mqtt::{
    Action, Connect, ConnectionId, Identity, Packet, Publish, Reason, Refusal, Rule, Rules, Wanted, Who, Will,
};
use phalanx_topics::{Qos, TopicName};

use crate::kit::{Node, connect_v311, message, numbered, persistent, transient, wanted};
use crate::packets::ServerPacket;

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
fn denied_operations_get_their_reason_codes() {
    let mut node = Node::new();
    let client = join(&mut node, transient("a"));
    let wrong = Wanted { filter: Err(Reason::FILTER_NOT_VALID), ..wanted("x", Qos::AtMostOnce) };
    let filters = ["clients/a/#", "clients/b/#", "x", "$SYS/#"].map(|filter| wanted(filter, Qos::AtMostOnce));
    let filters = filters.into_iter().chain([wrong]).collect();
    assert_eq!(node.subscribe(client, filters), [0, 0x87, 0x87, 0x87, 0x8F]);
    node.publish(client, numbered("x", "v", Qos::AtLeastOnce, 1));
    node.publish(client, numbered("x", "v", Qos::ExactlyOnce, 2));
    assert_eq!(node.seen(client), [ServerPacket::PubAck(1, 0x87), ServerPacket::PubRec(2, 0x87)]);
    let v311 = join(&mut node, connect_v311("b", true));
    node.publish(v311, numbered("x", "v", Qos::AtLeastOnce, 1));
    assert_eq!(node.seen(v311), [ServerPacket::PubAck(1, 0)]);
    assert_eq!(node.subscribe(v311, vec![wanted("x", Qos::AtMostOnce)]), [0x80]);
}

#[test]
fn will_requires_permission_to_publish() {
    let mut node = Node::new();
    let topic = TopicName::new("x").unwrap();
    let (payload, qos) = ("v".into(), Qos::AtMostOnce);
    let will = Some(Will { topic, payload, qos, retain: false, delay: 0, expiry: None, properties: None });
    let client = node.connect_as(Connect { will, ..transient("a") }, Identity::default());
    assert!(matches!(node.seen(client)[..], [ServerPacket::ConnAck { reason: 0x87, .. }]));
}

#[test]
fn broad_filter_receives_only_permitted_topics() {
    let mut node = Node::new();
    let publisher = node.join(transient("p"));
    for topic in ["clients/a/1", "clients/b/1", "x"] {
        node.publish(publisher, Publish { retain: true, ..message(topic, "old") });
    }
    let client = join(&mut node, transient("a"));
    assert_eq!(node.subscribe(client, vec![wanted("#", Qos::AtMostOnce)]), [0]);
    assert_eq!(
        node.messages(client).iter().map(|got| got.topic.as_str()).collect::<Vec<_>>(),
        ["clients/a/1"]
    );
    for topic in ["x", "clients/a/2", "clients/b/2"] {
        node.publish(publisher, message(topic, "new"));
    }
    assert_eq!(
        node.messages(client).iter().map(|got| got.topic.as_str()).collect::<Vec<_>>(),
        ["clients/a/2"]
    );
}

#[test]
fn rule_changes_take_effect_immediately() {
    let mut node = Node::new();
    set_rules(&mut node, &[(Action::Both, "x/#")]);
    let publisher = node.join(transient("p"));
    let (live, away) = (join(&mut node, transient("live")), join(&mut node, persistent("away")));
    let stalled = join(&mut node, transient("stalled"));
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
    assert_eq!(node.messages(live).len(), 2);

    set_rules(&mut node, &[(Action::Both, "x/2")]);
    node.resume(stalled);
    let away = join(&mut node, persistent("away"));
    for client in [stalled, away] {
        assert_eq!(node.messages(client).iter().map(|got| got.topic.as_str()).collect::<Vec<_>>(), ["x/2"]);
    }
    node.publish(publisher, message("x/1", "v"));
    node.publish(live, message("x/3", "v"));
    assert!(node.messages(live).is_empty() && node.messages(away).is_empty());

    set_rules(&mut node, &[(Action::Both, "#")]);
    node.publish(publisher, message("x/1", "v"));
    assert_eq!(node.messages(live).len(), 1);
}

#[test]
fn denial_hides_retained_and_live_messages() {
    let mut node = Node::new();
    let rule = |filter| Rule::new(Who::Anyone, Action::Both, filter).unwrap();
    node.clients.set_rules(Arc::new(Rules::new([rule("#"), rule("x/secret").deny()])));
    let (publisher, client) = (node.join(transient("p")), join(&mut node, transient("a")));
    for is_live in [false, true] {
        for topic in ["x/open", "x/secret"] {
            node.publish(publisher, Publish { retain: true, ..message(topic, topic.to_owned()) });
        }
        if !is_live {
            node.subscribe(client, vec![wanted("x/#", Qos::AtMostOnce)]);
        }
        assert_eq!(node.texts(client), ["x/open"]);
    }
}

#[test]
fn revoked_client_loses_its_session_and_cannot_return() {
    let mut node = Node::new();
    let (lamp, door) = (join(&mut node, persistent("lamp")), join(&mut node, persistent("door")));
    node.clients.set_rules(Arc::new(Rules::default().with_revoked([Who::Client("lamp".into())])));
    node.clients.evict_revoked(node.now, &mut node.exchange);
    node.pump();
    assert_eq!((node.seen(lamp), node.seen(door)), (vec![ServerPacket::Disconnect(0x87)], vec![]));
    assert!(node.clients.find("lamp").is_none());
    let lamp = node.connect_as(persistent("lamp"), Identity::default());
    assert!(matches!(node.seen(lamp)[..], [ServerPacket::ConnAck { reason: 0x87, .. }]));
}

#[test]
fn refusals_are_reported_once_per_client_and_then_counted() {
    let mut node = Node::new();
    for id in ["a", "b"] {
        let client = join(&mut node, transient(id));
        (0..5).for_each(|_| node.publish(client, message("x", "v")));
    }
    node.advance_secs(61);
    let reports = std::iter::from_fn(|| node.clients.poll_refusal()).map(|refusal| match refusal {
        Refusal::First { client, detail, .. } => format!("{client} {detail}"),
        Refusal::Repeated { count, .. } => count.to_string(),
        _ => unreachable!(),
    });
    assert_eq!(reports.collect::<Vec<_>>(), ["a x", "b x", "8"]);
}

#[test]
fn sys_topics_are_updated_only_while_a_client_subscribes() {
    let mut node = Node::new();
    let client = node.join(transient("a"));
    node.subscribe(client, vec![wanted("$SYS/broker/clients/connected", Qos::AtMostOnce)]);
    node.advance_secs(1);
    assert_eq!(node.texts(client), ["1"]);
    let other = node.join(transient("b"));
    node.advance_secs(10);
    assert_eq!(node.texts(client), ["2"]);
    node.lose(client);
    node.lose(other);
    node.advance_secs(10);
    assert_eq!(node.clients.poll_timeout(), None);
}
