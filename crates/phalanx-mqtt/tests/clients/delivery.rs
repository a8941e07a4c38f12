//! Tests of message delivery between clients.

use std::collections::BTreeSet;
use std::sync::Arc;

use phalanx_mqtt::{Ack, Connect, Packet, Publish, Reason, Subscribe, Unsubscribe, Wanted};
use phalanx_topics::{Filter, Properties, Qos, SubscriberId, Subscription};

use crate::kit::{Node, ack, connect_v311, message, numbered, persistent, transient, wanted};
use crate::packets::ServerPacket;

#[test]
fn delivery_uses_the_lower_qos() {
    let mut node = Node::new();
    let (publisher, reader) = (node.join(transient("p")), node.join(connect_v311("r", true)));
    let all = [Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce];
    for requested in all {
        assert_eq!(node.subscribe(reader, vec![wanted("x", requested)]), [requested as u8]);
        for qos in all {
            let id = if qos == Qos::AtMostOnce { 0 } else { 7 };
            node.publish(publisher, numbered("x", "v", qos, id));
            let acks = match qos {
                Qos::AtMostOnce => vec![],
                Qos::AtLeastOnce => vec![ServerPacket::PubAck(7, 0)],
                Qos::ExactlyOnce => vec![ServerPacket::PubRec(7, 0)],
            };
            assert_eq!(node.seen(publisher), acks);
            node.send(publisher, Packet::PubRel(ack(7)));
            let reason = if qos == Qos::ExactlyOnce { 0 } else { 0x92 };
            assert_eq!(node.seen(publisher), [ServerPacket::PubComp(7, reason)]);
            let got = node.messages(reader).remove(0);
            assert_eq!(got.qos, requested.min(qos) as u8);
            match got.qos {
                0 => assert_eq!(got.id, 0),
                1 => node.send(reader, Packet::PubAck(ack(got.id))),
                _ => {
                    node.send(reader, Packet::PubRec(ack(got.id)));
                    assert_eq!(node.seen(reader), [ServerPacket::PubRel(got.id, 0)]);
                    node.send(reader, Packet::PubComp(ack(got.id)));
                }
            }
            assert_eq!(node.clients.find("r").unwrap().in_flight, 0);
        }
    }
}

#[test]
fn in_flight_messages_are_limited_by_receive_maximum() {
    for (receive_maximum, window) in [(3, 3), (u16::MAX, 32)] {
        let mut node = Node::new();
        let (publisher, reader) =
            (node.join(transient("p")), node.join(Connect { receive_maximum, ..transient("r") }));
        node.subscribe(reader, vec![wanted("x", Qos::ExactlyOnce)]);
        for index in 0..40 {
            node.publish(publisher, numbered("x", index.to_string(), Qos::AtLeastOnce, index + 1));
        }
        let mut next = 0;
        while next < 40 {
            let got = node.messages(reader);
            assert_eq!(got.len(), window.min(40 - next));
            for got in got {
                assert_eq!(got.text(), next.to_string());
                next += 1;
                node.clients.handle(node.now, &mut node.exchange, reader, Packet::PubAck(ack(got.id)));
            }
            node.pump();
        }
    }
}

#[test]
fn properties_and_remaining_expiry_are_forwarded() {
    let mut node = Node::new();
    let (publisher, reader) = (node.join(transient("p")), node.join(persistent("r")));
    node.subscribe(reader, vec![wanted("x", Qos::AtLeastOnce)]);
    node.lose(reader);
    let properties = Properties {
        is_text: Some(true),
        content_type: Some("t".into()),
        response_topic: None,
        correlation: Some("c".into()),
        user: vec![("a".into(), "b".into()), ("a".into(), "c".into())],
    };
    let properties = Some(Arc::new(properties));
    let one = numbered("x", "1", Qos::AtLeastOnce, 1);
    node.publish(publisher, Publish { expiry: Some(10), properties, ..one.clone() });
    node.publish(publisher, Publish { expiry: Some(3), ..one });
    node.advance_secs(4);
    let reader = node.join(persistent("r"));
    let got = node.messages(reader);
    let expected = [
        (0x02, 6_u32.to_be_bytes().to_vec()),
        (0x01, vec![1]),
        (0x03, b"t".to_vec()),
        (0x09, b"c".to_vec()),
        (0x26, b"a=b".to_vec()),
        (0x26, b"a=c".to_vec()),
    ];
    assert_eq!((got.len(), &got[0].properties[..]), (1, &expected[..]));
    assert_eq!(node.clients.status().expired, 1);
}

#[test]
fn topic_alias_is_scoped_to_its_connection() {
    let mut node = Node::new();
    let client = node.join(transient("a"));
    node.subscribe(client, vec![wanted("#", Qos::AtMostOnce)]);
    let by_alias = |alias| Publish { topic: None, alias: Some(alias), ..message("x", "v") };
    for topic in ["x", "y"] {
        node.publish(client, Publish { alias: Some(128), ..message(topic, "v") });
        node.publish(client, by_alias(128));
        assert!(node.messages(client).iter().all(|got| got.topic == topic));
    }
    for alias in [1, 129] {
        let other = node.join(transient("b"));
        node.publish(other, by_alias(alias));
        assert_eq!(node.seen(other), [ServerPacket::Disconnect(0x94)]);
    }
}

#[test]
fn server_defines_each_topic_alias_once() {
    let mut node = Node::new();
    let mut reader = node.join(Connect { topic_alias_maximum: 2, ..persistent("r") });
    node.subscribe(reader, vec![wanted("#", Qos::AtMostOnce)]);
    for _ in 0..2 {
        for topic in ["x", "y", "z", "x", "y", "z"] {
            node.publish(reader, message(topic, "v"));
        }
        let got = node
            .messages(reader)
            .into_iter()
            .map(|got| (got.topic, got.properties.first().map(|(_, value)| value[1])));
        let expected =
            [("x", Some(1)), ("y", Some(2)), ("z", None), ("", Some(1)), ("", Some(2)), ("z", None)];
        assert!(got.eq(expected.map(|(topic, alias)| (topic.to_owned(), alias))));
        // Aliases do not carry over to the next connection.
        node.lose(reader);
        reader = node.join(Connect { topic_alias_maximum: 2, ..persistent("r") });
    }
}

#[test]
fn overlapping_subscriptions_yield_one_message_with_all_identifiers() {
    let mut node = Node::new();
    let client = node.join(transient("a"));
    for (index, filter) in ["x/#", "x/+", "y"].into_iter().enumerate() {
        let filters = vec![wanted(filter, Qos::AtMostOnce)];
        let subscription_id = Some(index as u32 + 200);
        node.send(client, Packet::Subscribe(Subscribe { id: 1, subscription_id, filters }));
    }
    node.seen(client);
    node.publish(client, message("x/1", "v"));
    let got = node.messages(client);
    assert_eq!(got.len(), 1);
    let ids: BTreeSet<_> = got[0].properties.iter().map(|(id, value)| (*id, value[3])).collect();
    assert_eq!(ids, BTreeSet::from([(0x0B, 200), (0x0B, 201)]));
}

#[test]
fn no_local_withholds_the_clients_own_messages() {
    let mut node = Node::new();
    let (one, two) = (node.join(transient("a")), node.join(transient("b")));
    node.subscribe(one, vec![Wanted { no_local: true, ..wanted("x", Qos::AtMostOnce) }]);
    node.publish(one, message("x", "own"));
    node.publish(two, message("x", "other"));
    assert_eq!(node.texts(one), ["other"]);
}

#[test]
fn unsubscribe_removes_existing_subscriptions() {
    let mut node = Node::new();
    let client = node.join(transient("a"));
    node.subscribe(client, vec![wanted("x", Qos::AtMostOnce)]);
    let filters = ["x", "y"].map(|filter| Ok(Filter::new(filter).unwrap())).to_vec();
    node.send(client, Packet::Unsubscribe(Unsubscribe { id: 5, filters }));
    assert_eq!(node.seen(client), [ServerPacket::UnsubAck(5, vec![0, 0x11])]);
    node.publish(client, message("x", "v"));
    assert!(node.messages(client).is_empty());
    assert_eq!(node.clients.find("a").unwrap().subscriptions, 0);
}

#[test]
fn rejected_message_is_not_resent() {
    let mut node = Node::new();
    let client = node.join(transient("a"));
    node.subscribe(client, vec![wanted("x", Qos::ExactlyOnce)]);
    node.publish(client, numbered("x", "v", Qos::ExactlyOnce, 1));
    let Some(ServerPacket::Publish(got)) = node.seen(client).pop() else { panic!("no message") };
    node.send(client, Packet::PubRec(Ack { id: got.id, reason: Reason::UNSPECIFIED }));
    assert!(node.seen(client).is_empty());
    assert_eq!(node.clients.find("a").unwrap().in_flight, 0);
}

#[test]
fn message_is_encoded_identically_for_a_thousand_subscribers() {
    let mut node = Node::new();
    let publisher = node.join(transient("p"));
    for index in 0..1_000 {
        let id = format!("r{index}");
        let reader = node.join(if index % 2 == 0 { transient(&id) } else { connect_v311(&id, true) });
        node.subscribe(reader, vec![wanted("x", Qos::AtMostOnce)]);
    }
    node.chunks.clear();
    node.publish(publisher, message("x", "v"));
    assert_eq!(node.chunks.len(), 1_000);
    let texts = node.chunks.iter().map(|(_, bytes)| bytes.to_vec()).collect::<BTreeSet<_>>();
    assert_eq!(texts.len(), 2);
}

#[test]
fn non_mqtt_subscribers_receive_client_messages() {
    let mut node = Node::new();
    let client = node.join(transient("a"));
    let (subscriber, filter) = (SubscriberId(1), Filter::new("x").unwrap());
    node.exchange.subscribe(node.now, subscriber, &filter, Subscription::default());
    node.publish(client, message("x", "v"));
    assert_eq!(node.others.iter().map(|delivery| delivery.to).collect::<Vec<_>>(), [subscriber]);
}
