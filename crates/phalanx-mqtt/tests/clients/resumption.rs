//! Tests of connections that are lost in the middle of a QoS 1 or 2 exchange.

use std::collections::{BTreeSet, VecDeque};

use phalanx_mqtt::{ConnectionId, Packet, Publish};
use phalanx_topics::Qos;
use proptest::prelude::*;

use crate::kit::{Node, ack, numbered, persistent, transient, wanted};
use crate::packets::ServerPacket;

#[test]
fn outgoing_qos_2_exchange_resumes_after_a_reconnect() {
    for step in 0..4 {
        let mut node = Node::new();
        let mut reader = node.join(persistent("r"));
        node.subscribe(reader, vec![wanted("x", Qos::ExactlyOnce)]);
        let publisher = node.join(transient("p"));
        node.publish(publisher, numbered("x", "v", Qos::ExactlyOnce, 1));
        let id = node.messages(reader)[0].id;
        if step == 0 {
            // The PUBLISH may have been lost, so it is resent.
            node.lose(reader);
            reader = node.join(persistent("r"));
            let again = node.messages(reader).remove(0);
            assert!(again.dup && again.id == id && again.text() == "v");
        }
        node.send(reader, Packet::PubRec(ack(id)));
        assert_eq!(node.seen(reader), [ServerPacket::PubRel(id, 0)]);
        if step == 1 {
            // The client has the message, so only the PUBREL is resent.
            node.lose(reader);
            reader = node.join(persistent("r"));
            assert_eq!(node.seen(reader), [ServerPacket::PubRel(id, 0)]);
        }
        if step == 2 {
            node.send(reader, Packet::PubRec(ack(id)));
            assert_eq!(node.seen(reader), [ServerPacket::PubRel(id, 0)]);
        }
        node.send(reader, Packet::PubComp(ack(id)));
        if step == 3 {
            node.lose(reader);
            reader = node.join(persistent("r"));
        }
        assert!(node.seen(reader).is_empty());
        assert_eq!(node.clients.find("r").unwrap().in_flight, 0);
    }
}

#[test]
fn resent_qos_2_message_is_published_once() {
    for step in 0..3 {
        let mut node = Node::new();
        let reader = node.join(transient("r"));
        node.subscribe(reader, vec![wanted("x", Qos::AtMostOnce)]);
        let mut publisher = node.join(persistent("p"));
        let publish = numbered("x", "v", Qos::ExactlyOnce, 1);
        node.publish(publisher, publish.clone());
        if step == 0 {
            node.lose(publisher);
            publisher = node.join(persistent("p"));
            node.publish(publisher, Publish { dup: true, ..publish.clone() });
        }
        assert_eq!(node.seen(publisher), [ServerPacket::PubRec(1, 0)]);
        if step == 1 {
            node.lose(publisher);
            publisher = node.join(persistent("p"));
        }
        node.send(publisher, Packet::PubRel(ack(1)));
        assert_eq!(node.seen(publisher), [ServerPacket::PubComp(1, 0)]);
        if step == 2 {
            node.lose(publisher);
            publisher = node.join(persistent("p"));
            node.send(publisher, Packet::PubRel(ack(1)));
            assert_eq!(node.seen(publisher), [ServerPacket::PubComp(1, 0x92)]);
        }
        assert_eq!(node.texts(reader), ["v"]);
        // The packet ID is free for the next message.
        node.publish(publisher, publish);
        assert_eq!(node.texts(reader), ["v"]);
    }
}

#[test]
fn in_flight_messages_are_resent_first_and_in_order() {
    let mut node = Node::new();
    let (publisher, reader) = (node.join(transient("p")), node.join(persistent("r")));
    node.subscribe(reader, vec![wanted("x", Qos::AtLeastOnce)]);
    for id in 0..40 {
        node.publish(publisher, numbered("x", id.to_string(), Qos::AtLeastOnce, id + 1));
    }
    let ids = node.messages(reader).iter().map(|got| got.id).collect::<Vec<_>>();
    node.send(reader, Packet::PubAck(ack(ids[5])));
    assert_eq!(node.texts(reader), ["32"]);
    node.lose(reader);
    let reader = node.join(persistent("r"));
    let again = node.messages(reader);
    let expected = (0..33).filter(|index| *index != 5).map(|index| index.to_string()).collect::<Vec<_>>();
    assert_eq!(again.iter().map(|got| got.text()).collect::<Vec<_>>(), expected);
    assert!(again.iter().all(|got| got.dup));
}

/// A client that keeps the session state that the MQTT specification requires.
#[derive(Default)]
struct ModelClient {
    connection: Option<ConnectionId>,
    /// The client's in-flight messages. An entry becomes `None` once its PUBREC has arrived.
    sending: VecDeque<(u16, Option<Publish>)>,
    /// The packet IDs of received messages for which no PUBREL has arrived yet.
    receiving: BTreeSet<u16>,
    received: Vec<String>,
}

impl ModelClient {
    /// Responds to at most `limit` received packets and discards the rest, as a lost connection would.
    fn read(&mut self, node: &mut Node, limit: usize) {
        let Some(connection) = self.connection else { return };
        for seen in node.seen(connection).into_iter().take(limit) {
            let response = match seen {
                ServerPacket::Publish(got) => {
                    if self.receiving.insert(got.id) {
                        self.received.push(got.text());
                    }
                    Packet::PubRec(ack(got.id))
                }
                ServerPacket::PubRel(id, _) => {
                    self.receiving.remove(&id);
                    Packet::PubComp(ack(id))
                }
                ServerPacket::PubRec(id, 0) => {
                    if let Some((_, publish)) = self.sending.iter_mut().find(|(other, _)| *other == id) {
                        *publish = None;
                    }
                    Packet::PubRel(ack(id))
                }
                ServerPacket::PubComp(id, _) => {
                    self.sending.retain(|(other, _)| *other != id);
                    continue;
                }
                seen => panic!("{seen:?}"),
            };
            node.send(connection, response);
        }
    }

    fn connect(&mut self, node: &mut Node, id: &str) {
        if self.connection.is_some() {
            return;
        }
        let connection = node.join(persistent(id));
        self.connection = Some(connection);
        for (id, publish) in &self.sending {
            node.send(
                connection,
                match publish {
                    Some(publish) => Packet::Publish(Publish { dup: true, ..publish.clone() }),
                    None => Packet::PubRel(ack(*id)),
                },
            );
        }
    }

    fn lose(&mut self, node: &mut Node) {
        if let Some(connection) = self.connection.take() {
            node.lose(connection);
            node.seen(connection);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn qos_2_messages_arrive_once_and_in_order_despite_disconnects(
        steps in proptest::collection::vec((0..8_u8, 0..6_usize), 0..150),
    ) {
        let mut node = Node::new();
        let (mut publisher, mut reader) = (ModelClient::default(), ModelClient::default());
        publisher.connect(&mut node, "p");
        reader.connect(&mut node, "r");
        node.subscribe(reader.connection.unwrap(), vec![wanted("x", Qos::ExactlyOnce)]);
        let mut sent = Vec::new();
        for (step, most) in steps {
            match step {
                0..=2 => if let Some(connection) = publisher.connection && publisher.sending.len() < 30 {
                    let publish = numbered("x", sent.len().to_string(), Qos::ExactlyOnce, sent.len() as u16 + 1);
                    sent.push(sent.len().to_string());
                    publisher.sending.push_back((publish.id, Some(publish.clone())));
                    node.publish(connection, publish);
                },
                3 => publisher.read(&mut node, usize::MAX),
                4 => reader.read(&mut node, usize::MAX),
                5 => {
                    publisher.read(&mut node, most);
                    publisher.lose(&mut node);
                }
                6 => {
                    reader.read(&mut node, most);
                    reader.lose(&mut node);
                }
                _ => {
                    publisher.connect(&mut node, "p");
                    reader.connect(&mut node, "r");
                }
            }
        }
        publisher.connect(&mut node, "p");
        reader.connect(&mut node, "r");
        for _ in 0..sent.len() + 5 {
            publisher.read(&mut node, usize::MAX);
            reader.read(&mut node, usize::MAX);
        }
        prop_assert!(publisher.sending.is_empty() && reader.receiving.is_empty());
        prop_assert_eq!(&reader.received, &sent);
        prop_assert_eq!(node.clients.find("r").unwrap().in_flight, 0);
    }
}
