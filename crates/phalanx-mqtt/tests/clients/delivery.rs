//! Tests of message delivery between clients.

use std::collections::BTreeSet;
use std::sync::Arc;

use phalanx_mqtt::{Ack, Connect, Packet, Publish, Reason, Subscribe, Unsubscribe, Wanted};
use phalanx_topics::{Filter, Properties, Qos, SubscriberId, Subscription};

use crate::kit::{Node, ack, hello, lasting, message, numbered, old, wanted};
use crate::packets::Seen;

#[test]
fn the_lower_quality_counts() {
    let mut node = Node::new();
    let (publisher, reader) = (node.join(hello("p")), node.join(old("r", true)));
    let all = [Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce];
    for wish in all {
        assert_eq!(node.subscribe(reader, vec![wanted("x", wish)]), [wish as u8]);
        for qos in all {
            let id = if qos == Qos::AtMostOnce { 0 } else { 7 };
            node.publish(publisher, numbered("x", "v", qos, id));
            let answers = match qos {
                Qos::AtMostOnce => vec![],
                Qos::AtLeastOnce => vec![Seen::PubAck(7, 0)],
                Qos::ExactlyOnce => vec![Seen::PubRec(7, 0)],
            };
            assert_eq!(node.seen(publisher), answers);
            node.send(publisher, Packet::PubRel(ack(7)));
            let reason = if qos == Qos::ExactlyOnce { 0 } else { 0x92 };
            assert_eq!(node.seen(publisher), [Seen::PubComp(7, reason)]);
            let got = node.got(reader).remove(0);
            assert_eq!(got.qos, wish.min(qos) as u8);
            match got.qos {
                0 => assert_eq!(got.id, 0),
                1 => node.send(reader, Packet::PubAck(ack(got.id))),
                _ => {
                    node.send(reader, Packet::PubRec(ack(got.id)));
                    assert_eq!(node.seen(reader), [Seen::PubRel(got.id, 0)]);
                    node.send(reader, Packet::PubComp(ack(got.id)));
                }
            }
            assert_eq!(node.clients.find("r").unwrap().in_flight, 0);
        }
    }
}

#[test]
fn a_client_gets_as_many_as_it_takes_at_a_time() {
    for (receive_maximum, window) in [(3, 3), (u16::MAX, 32)] {
        let mut node = Node::new();
        let (publisher, reader) =
            (node.join(hello("p")), node.join(Connect { receive_maximum, ..hello("r") }));
        node.subscribe(reader, vec![wanted("x", Qos::ExactlyOnce)]);
        for index in 0..40 {
            node.publish(publisher, numbered("x", index.to_string(), Qos::AtLeastOnce, index + 1));
        }
        let mut next = 0;
        while next < 40 {
            let got = node.got(reader);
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
fn a_message_takes_along_what_its_publisher_says() {
    let mut node = Node::new();
    let (publisher, reader) = (node.join(hello("p")), node.join(lasting("r")));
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
    node.pass(4);
    let reader = node.join(lasting("r"));
    let got = node.got(reader);
    let says = [
        (0x02, 6_u32.to_be_bytes().to_vec()),
        (0x01, vec![1]),
        (0x03, b"t".to_vec()),
        (0x09, b"c".to_vec()),
        (0x26, b"a=b".to_vec()),
        (0x26, b"a=c".to_vec()),
    ];
    assert_eq!((got.len(), &got[0].says[..]), (1, &says[..]));
    assert_eq!(node.clients.status().expired, 1);
}

#[test]
fn an_alias_stands_for_its_topic_on_one_connection() {
    let mut node = Node::new();
    let client = node.join(hello("a"));
    node.subscribe(client, vec![wanted("#", Qos::AtMostOnce)]);
    let by_alias = |alias| Publish { topic: None, alias: Some(alias), ..message("x", "v") };
    for topic in ["x", "y"] {
        node.publish(client, Publish { alias: Some(128), ..message(topic, "v") });
        node.publish(client, by_alias(128));
        assert!(node.got(client).iter().all(|got| got.topic == topic));
    }
    for alias in [1, 129] {
        let other = node.join(hello("b"));
        node.publish(other, by_alias(alias));
        assert_eq!(node.seen(other), [Seen::Disconnect(0x94)]);
    }
}

#[test]
fn a_client_that_takes_aliases_is_told_each_topic_once() {
    let mut node = Node::new();
    let mut reader = node.join(Connect { topic_alias_maximum: 2, ..lasting("r") });
    node.subscribe(reader, vec![wanted("#", Qos::AtMostOnce)]);
    for _ in 0..2 {
        for topic in ["x", "y", "z", "x", "y", "z"] {
            node.publish(reader, message(topic, "v"));
        }
        let got =
            node.got(reader).into_iter().map(|got| (got.topic, got.says.first().map(|(_, value)| value[1])));
        let expected =
            [("x", Some(1)), ("y", Some(2)), ("z", None), ("", Some(1)), ("", Some(2)), ("z", None)];
        assert!(got.eq(expected.map(|(topic, alias)| (topic.to_owned(), alias))));
        // Aliases do not carry over to the next connection.
        node.lose(reader);
        reader = node.join(Connect { topic_alias_maximum: 2, ..lasting("r") });
    }
}

#[test]
fn a_message_comes_once_with_the_numbers_of_its_filters() {
    let mut node = Node::new();
    let client = node.join(hello("a"));
    for (index, filter) in ["x/#", "x/+", "y"].into_iter().enumerate() {
        let filters = vec![wanted(filter, Qos::AtMostOnce)];
        let subscription_id = Some(index as u32 + 200);
        node.send(client, Packet::Subscribe(Subscribe { id: 1, subscription_id, filters }));
    }
    node.seen(client);
    node.publish(client, message("x/1", "v"));
    let got = node.got(client);
    assert_eq!(got.len(), 1);
    let ids: BTreeSet<_> = got[0].says.iter().map(|(id, value)| (*id, value[3])).collect();
    assert_eq!(ids, BTreeSet::from([(0x0B, 200), (0x0B, 201)]));
}

#[test]
fn a_client_may_do_without_its_own_messages() {
    let mut node = Node::new();
    let (one, two) = (node.join(hello("a")), node.join(hello("b")));
    node.subscribe(one, vec![Wanted { no_local: true, ..wanted("x", Qos::AtMostOnce) }]);
    node.publish(one, message("x", "own"));
    node.publish(two, message("x", "other"));
    assert_eq!(node.texts(one), ["other"]);
}

#[test]
fn an_unsubscribe_ends_what_there_was() {
    let mut node = Node::new();
    let client = node.join(hello("a"));
    node.subscribe(client, vec![wanted("x", Qos::AtMostOnce)]);
    let filters = ["x", "y"].map(|filter| Ok(Filter::new(filter).unwrap())).to_vec();
    node.send(client, Packet::Unsubscribe(Unsubscribe { id: 5, filters }));
    assert_eq!(node.seen(client), [Seen::UnsubAck(5, vec![0, 0x11])]);
    node.publish(client, message("x", "v"));
    assert!(node.got(client).is_empty());
    assert_eq!(node.clients.find("a").unwrap().subscriptions, 0);
}

#[test]
fn a_client_that_refuses_a_message_is_not_sent_it_again() {
    let mut node = Node::new();
    let client = node.join(hello("a"));
    node.subscribe(client, vec![wanted("x", Qos::ExactlyOnce)]);
    node.publish(client, numbered("x", "v", Qos::ExactlyOnce, 1));
    let Some(Seen::Publish(got)) = node.seen(client).pop() else { panic!("no message") };
    node.send(client, Packet::PubRec(Ack { id: got.id, reason: Reason::UNSPECIFIED }));
    assert!(node.seen(client).is_empty());
    assert_eq!(node.clients.find("a").unwrap().in_flight, 0);
}

#[test]
fn a_thousand_subscribers_share_the_bytes_of_a_message() {
    let mut node = Node::new();
    let publisher = node.join(hello("p"));
    for index in 0..1_000 {
        let id = format!("r{index}");
        let reader = node.join(if index % 2 == 0 { hello(&id) } else { old(&id, true) });
        node.subscribe(reader, vec![wanted("x", Qos::AtMostOnce)]);
    }
    node.pieces.clear();
    node.publish(publisher, message("x", "v"));
    assert_eq!(node.pieces.len(), 1_000);
    let texts = node.pieces.iter().map(|(_, bytes)| bytes.to_vec()).collect::<BTreeSet<_>>();
    assert_eq!(texts.len(), 2);
}

#[test]
fn other_subscribers_of_the_node_get_theirs() {
    let mut node = Node::new();
    let client = node.join(hello("a"));
    let (who, filter) = (SubscriberId(1), Filter::new("x").unwrap());
    node.exchange.subscribe(node.now, who, &filter, Subscription::default());
    node.publish(client, message("x", "v"));
    assert_eq!(node.others.iter().map(|delivery| delivery.to).collect::<Vec<_>>(), [who]);
}
