//! Tests of connections that are lost in the middle of a QoS 1 or 2 exchange.

use std::collections::{BTreeSet, VecDeque};

use phalanx_mqtt::{ConnectionId, Packet, Publish};
use phalanx_topics::Qos;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use crate::kit::{Node, ack, hello, lasting, numbered, wanted};
use crate::packets::Seen;

#[test]
fn a_message_to_a_client_goes_on_where_it_was() {
    for step in 0..4 {
        let mut node = Node::new();
        let mut reader = node.join(lasting("r"));
        node.subscribe(reader, vec![wanted("x", Qos::ExactlyOnce)]);
        let publisher = node.join(hello("p"));
        node.publish(publisher, numbered("x", "v", Qos::ExactlyOnce, 1));
        let id = node.got(reader)[0].id;
        if step == 0 {
            // The PUBLISH may have been lost, so it is resent.
            node.lose(reader);
            reader = node.join(lasting("r"));
            let again = node.got(reader).remove(0);
            assert!(again.dup && again.id == id && again.text() == "v");
        }
        node.send(reader, Packet::PubRec(ack(id)));
        assert_eq!(node.seen(reader), [Seen::PubRel(id, 0)]);
        if step == 1 {
            // The client has the message, so only the PUBREL is resent.
            node.lose(reader);
            reader = node.join(lasting("r"));
            assert_eq!(node.seen(reader), [Seen::PubRel(id, 0)]);
        }
        if step == 2 {
            node.send(reader, Packet::PubRec(ack(id)));
            assert_eq!(node.seen(reader), [Seen::PubRel(id, 0)]);
        }
        node.send(reader, Packet::PubComp(ack(id)));
        if step == 3 {
            node.lose(reader);
            reader = node.join(lasting("r"));
        }
        assert!(node.seen(reader).is_empty());
        assert_eq!(node.clients.find("r").unwrap().in_flight, 0);
    }
}

#[test]
fn a_message_of_a_client_that_sends_it_again_is_published_once() {
    for step in 0..3 {
        let mut node = Node::new();
        let reader = node.join(hello("r"));
        node.subscribe(reader, vec![wanted("x", Qos::AtMostOnce)]);
        let mut publisher = node.join(lasting("p"));
        let publish = numbered("x", "v", Qos::ExactlyOnce, 1);
        node.publish(publisher, publish.clone());
        if step == 0 {
            node.lose(publisher);
            publisher = node.join(lasting("p"));
            node.publish(publisher, Publish { dup: true, ..publish.clone() });
        }
        assert_eq!(node.seen(publisher), [Seen::PubRec(1, 0)]);
        if step == 1 {
            node.lose(publisher);
            publisher = node.join(lasting("p"));
        }
        node.send(publisher, Packet::PubRel(ack(1)));
        assert_eq!(node.seen(publisher), [Seen::PubComp(1, 0)]);
        if step == 2 {
            node.lose(publisher);
            publisher = node.join(lasting("p"));
            node.send(publisher, Packet::PubRel(ack(1)));
            assert_eq!(node.seen(publisher), [Seen::PubComp(1, 0x92)]);
        }
        assert_eq!(node.texts(reader), ["v"]);
        // The packet ID is free for the next message.
        node.publish(publisher, publish);
        assert_eq!(node.texts(reader), ["v"]);
    }
}

#[test]
fn what_was_under_way_goes_first_and_in_order() {
    let mut node = Node::new();
    let (publisher, reader) = (node.join(hello("p")), node.join(lasting("r")));
    node.subscribe(reader, vec![wanted("x", Qos::AtLeastOnce)]);
    for id in 0..40 {
        node.publish(publisher, numbered("x", id.to_string(), Qos::AtLeastOnce, id + 1));
    }
    let ids = node.got(reader).iter().map(|got| got.id).collect::<Vec<_>>();
    node.send(reader, Packet::PubAck(ack(ids[5])));
    assert_eq!(node.texts(reader), ["32"]);
    node.lose(reader);
    let reader = node.join(lasting("r"));
    let again = node.got(reader);
    let expected = (0..33).filter(|index| *index != 5).map(|index| index.to_string()).collect::<Vec<_>>();
    assert_eq!(again.iter().map(|got| got.text()).collect::<Vec<_>>(), expected);
    assert!(again.iter().all(|got| got.dup));
}

/// A client that keeps the session state that the MQTT specification requires.
#[derive(Default)]
struct End {
    connection: Option<ConnectionId>,
    /// The client's in-flight messages. An entry becomes `None` once its PUBREC has arrived.
    sending: VecDeque<(u16, Option<Publish>)>,
    /// The packet IDs of received messages for which no PUBREL has arrived yet.
    receiving: BTreeSet<u16>,
    got: Vec<String>,
}

impl End {
    /// Responds to at most `limit` received packets and discards the rest, as a lost connection would.
    fn read(&mut self, node: &mut Node, most: usize) {
        let Some(connection) = self.connection else { return };
        for seen in node.seen(connection).into_iter().take(most) {
            let answer = match seen {
                Seen::Publish(got) => {
                    if self.receiving.insert(got.id) {
                        self.got.push(got.text());
                    }
                    Packet::PubRec(ack(got.id))
                }
                Seen::PubRel(id, _) => {
                    self.receiving.remove(&id);
                    Packet::PubComp(ack(id))
                }
                Seen::PubRec(id, 0) => {
                    if let Some((_, publish)) = self.sending.iter_mut().find(|(other, _)| *other == id) {
                        *publish = None;
                    }
                    Packet::PubRel(ack(id))
                }
                Seen::PubComp(id, _) => {
                    self.sending.retain(|(other, _)| *other != id);
                    continue;
                }
                seen => panic!("{seen:?}"),
            };
            node.send(connection, answer);
        }
    }

    fn connect(&mut self, node: &mut Node, id: &str) {
        if self.connection.is_some() {
            return;
        }
        let connection = node.join(lasting(id));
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
    #![proptest_config(ProptestConfig { cases: 100, failure_persistence: None, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn each_message_of_qos_2_comes_once_and_in_order_however_connections_end(
        steps in proptest::collection::vec((0..8_u8, 0..6_usize), 0..150),
    ) {
        let mut node = Node::new();
        let (mut publisher, mut reader) = (End::default(), End::default());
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
        prop_assert_eq!(&reader.got, &sent);
        prop_assert_eq!(node.clients.find("r").unwrap().in_flight, 0);
    }
}
