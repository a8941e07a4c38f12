//! Tests of acknowledgements that wait for other nodes.

use phalanx_base::Boot;
use phalanx_mqtt::{Packet, Publish, Subscribe, Unsubscribe};
use phalanx_topics::{Answer, Exchange, Filter, Message, Qos, SubscriberId, Subscription, TopicName};

use crate::kit::{Node, ack, boot, connect_v311, message, numbered, persistent, transient, wanted};
use crate::packets::ServerPacket;

/// A node and one peer, which has a subscriber for `far/#`.
struct Pair {
    node: Node,
    me: Boot,
    other: Exchange,
    /// The number of messages that the peer's subscriber has received.
    arrived: usize,
}

impl Pair {
    fn new() -> Self {
        let mut node = Node::new();
        let (me, them) = (boot("one"), boot("two"));
        let mut other = Exchange::new(node.now, them.clone(), [7; 16], 2);
        let (known, live) = ([me.clone(), them.clone()], [me.node.clone(), them.node.clone()]);
        node.exchange.handle_peers(node.now, &known, &live);
        other.handle_peers(node.now, &known, &live);
        let filter = Filter::new("far/#").unwrap();
        let options = Subscription { qos: Qos::ExactlyOnce, ..Subscription::default() };
        other.subscribe(node.now, SubscriberId(1), &filter, options);
        let mut pair = Self { node, me, other, arrived: 0 };
        pair.sync();
        pair
    }

    /// Delivers requests and responses between the two nodes until there are none left.
    fn sync(&mut self) {
        let now = self.node.now;
        loop {
            let mut deliveries = Vec::new();
            let outgoing = self.node.exchange.poll_question(now);
            if let Some(request) = &outgoing {
                let reply = self.other.handle_question(now, &request.body, &mut deliveries).unwrap();
                self.arrived += deliveries.drain(..).count();
                self.node.exchange.handle_answer(now, &request.to, &Answer::Reply(reply));
            }
            let incoming = self.other.poll_question(now);
            if let Some(request) = &incoming {
                let reply = self.node.exchange.handle_question(now, &request.body, &mut deliveries).unwrap();
                self.node.clients.deliver(now, &mut deliveries);
                self.other.handle_answer(now, &self.me.node, &Answer::Reply(reply));
            }
            if outgoing.is_none() && incoming.is_none() {
                return self.node.pump();
            }
        }
    }

    /// Advances time, syncing the nodes once per second.
    fn advance(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.node.advance_secs(1);
            self.node.exchange.handle_timeout(self.node.now);
            self.other.handle_timeout(self.node.now);
            self.sync();
        }
    }
}

#[test]
fn suback_waits_until_other_nodes_know_the_subscription() {
    let mut pair = Pair::new();
    let client = pair.node.join(transient("a"));
    let filters = vec![wanted("x", Qos::AtMostOnce)];
    pair.node.send(client, Packet::Subscribe(Subscribe { id: 9, subscription_id: None, filters }));
    pair.node.send(client, Packet::PingReq);
    assert_eq!(pair.node.seen(client), [ServerPacket::PingResp]);
    pair.sync();
    assert_eq!(pair.node.seen(client), [ServerPacket::SubAck(9, vec![0])]);
}

#[test]
fn publish_acks_wait_for_other_nodes_and_stay_in_order() {
    let mut pair = Pair::new();
    let client = pair.node.join(transient("a"));
    pair.node.publish(client, numbered("far/1", "v", Qos::AtLeastOnce, 1));
    pair.node.publish(client, numbered("near", "v", Qos::AtLeastOnce, 2));
    pair.node.publish(client, numbered("far/1", "v", Qos::ExactlyOnce, 3));
    assert!(pair.node.seen(client).is_empty());
    pair.sync();
    assert_eq!(
        pair.node.seen(client),
        [ServerPacket::PubAck(1, 0), ServerPacket::PubAck(2, 0), ServerPacket::PubRec(3, 0)]
    );
    assert_eq!(pair.arrived, 2);
}

#[test]
fn pending_qos_2_message_is_not_republished_after_a_reconnect() {
    let mut pair = Pair::new();
    let publish = numbered("far/1", "v", Qos::ExactlyOnce, 1);
    let one = pair.node.join(persistent("a"));
    pair.node.publish(one, publish.clone());
    pair.node.lose(one);
    let two = pair.node.join(persistent("a"));
    pair.node.publish(two, Publish { dup: true, ..publish });
    assert!(pair.node.seen(two).is_empty());
    pair.sync();
    assert_eq!((pair.node.seen(two), pair.arrived), (vec![ServerPacket::PubRec(1, 0)], 1));
    pair.node.send(two, Packet::PubRel(ack(1)));
    assert_eq!(pair.node.seen(two), [ServerPacket::PubComp(1, 0)]);
}

#[test]
fn publisher_is_disconnected_when_a_peer_is_unresponsive_for_ten_seconds() {
    let mut pair = Pair::new();
    let (v5, v311) = (pair.node.join(transient("a")), pair.node.join(connect_v311("b", true)));
    for client in [v5, v311] {
        pair.node.publish(client, numbered("far/1", "v", Qos::AtLeastOnce, 1));
    }
    pair.node.advance_secs(10);
    assert!(pair.node.closed.is_empty());
    pair.node.advance_secs(1);
    assert_eq!((pair.node.seen(v5), pair.node.seen(v311)), (vec![ServerPacket::Disconnect(0x89)], vec![]));
    assert!(pair.node.closed.contains(&v311));
}

#[test]
fn publisher_is_acknowledged_after_a_machine_pause() {
    let mut pair = Pair::new();
    let client = pair.node.join(transient("a"));
    pair.node.publish(client, numbered("far/1", "v", Qos::AtLeastOnce, 1));
    pair.node.pause_machine(60);
    pair.sync();
    assert_eq!(pair.node.seen(client), [ServerPacket::PubAck(1, 0)]);
}

#[test]
fn duplicate_publishes_share_one_pending_ack() {
    let mut pair = Pair::new();
    let client = pair.node.join(transient("a"));
    for _ in 0..100 {
        pair.node.publish(client, numbered("far/1", "v", Qos::ExactlyOnce, 1));
    }
    pair.sync();
    assert_eq!((pair.node.seen(client), pair.arrived), (vec![ServerPacket::PubRec(1, 0)], 1));
    // Once other nodes have the message, each duplicate is acknowledged.
    pair.node.publish(client, numbered("far/1", "v", Qos::ExactlyOnce, 1));
    assert_eq!(pair.node.seen(client), [ServerPacket::PubRec(1, 0)]);
    // Acknowledgements that pile up behind a pending message are limited by the number of packet IDs.
    pair.node.publish(client, numbered("far/1", "v", Qos::AtLeastOnce, 2));
    for _ in 0..u16::MAX {
        pair.node.publish(client, numbered("far/1", "v", Qos::ExactlyOnce, 1));
    }
    assert_eq!(pair.node.seen(client), [ServerPacket::Disconnect(0x93)]);
}

#[test]
fn delayed_acknowledgements_do_not_disconnect_a_client_that_ignores_receive_maximum() {
    let mut pair = Pair::new();
    let client = pair.node.join(transient("a"));
    for id in 1..=100 {
        pair.node.publish(client, numbered("far/1", "v", Qos::AtLeastOnce, id));
    }
    pair.sync();
    assert_eq!(pair.node.seen(client), (1..=100).map(|id| ServerPacket::PubAck(id, 0)).collect::<Vec<_>>());
}

#[test]
fn client_with_too_many_pending_subscribes_is_disconnected() {
    let mut pair = Pair::new();
    let client = pair.node.join(transient("a"));
    let filters = vec![wanted("x", Qos::AtMostOnce); 1_000];
    for count in 0..11 {
        assert_eq!(pair.node.closed.len(), 0, "{count}");
        let subscribe = Subscribe { id: 9, subscription_id: None, filters: filters.clone() };
        pair.node.send(client, Packet::Subscribe(subscribe));
    }
    assert_eq!(pair.node.seen(client), [ServerPacket::Disconnect(0x97)]);
}

#[test]
fn unsuback_can_overtake_a_pending_suback() {
    let mut pair = Pair::new();
    let client = pair.node.join(transient("a"));
    for topic in ["x", "y"] {
        pair.node.publish(client, Publish { retain: true, ..message(topic, topic) });
    }
    let filters = ["x", "y"].map(|filter| wanted(filter, Qos::AtMostOnce)).to_vec();
    pair.node.send(client, Packet::Subscribe(Subscribe { id: 9, subscription_id: None, filters }));
    let filters = vec![Ok(Filter::new("x").unwrap())];
    pair.node.send(client, Packet::Unsubscribe(Unsubscribe { id: 5, filters }));
    assert_eq!(pair.node.seen(client), [ServerPacket::UnsubAck(5, vec![0])]);
    pair.sync();
    let seen = pair.node.seen(client);
    let [ServerPacket::SubAck(9, _), ServerPacket::Publish(got)] = &seen[..] else { panic!("{seen:?}") };
    assert_eq!(got.text(), "y");
}

#[test]
fn late_retained_message_reaches_a_new_subscriber_once() {
    let mut pair = Pair::new();
    pair.advance(12);
    assert!(pair.node.exchange.knows_retained());
    let (early, late) = (pair.node.join(transient("a")), pair.node.join(transient("b")));
    let retain = |pair: &mut Pair, topic: &str| {
        let message = Message { retain: true, ..Message::new(TopicName::new(topic).unwrap(), "v") };
        pair.other.publish(pair.node.now, None, message, &mut Vec::new()).unwrap();
    };
    let subscribe = |pair: &mut Pair, client| {
        let filters = vec![wanted("x/#", Qos::AtMostOnce)];
        pair.node.send(client, Packet::Subscribe(Subscribe { id: 9, subscription_id: None, filters }));
    };
    subscribe(&mut pair, early);
    // The peer does not know of the subscriber yet, so it does not forward the message.
    retain(&mut pair, "x/1");
    pair.sync();
    pair.advance(2);
    let got = |pair: &mut Pair, client| {
        let seen = pair.node.seen(client).into_iter();
        seen.filter_map(|seen| {
            if let ServerPacket::Publish(got) = seen { Some((got.topic, got.retain)) } else { None }
        })
        .collect::<Vec<_>>()
    };
    assert_eq!(got(&mut pair, early), [("x/1".to_owned(), true)]);
    retain(&mut pair, "x/2");
    pair.sync();
    pair.advance(2);
    assert_eq!(
        got(&mut pair, early),
        [("x/2".to_owned(), false)],
        "the message is delivered live and not again as retained"
    );
    subscribe(&mut pair, late);
    pair.sync();
    assert_eq!(got(&mut pair, late).len(), 2);
}
