//! Tests of acknowledgements that wait for other nodes.

use phalanx_base::Boot;
use phalanx_mqtt::{Packet, Publish, Subscribe, Unsubscribe};
use phalanx_topics::{Answer, Exchange, Filter, Message, Qos, SubscriberId, Subscription, TopicName};

use crate::kit::{Node, ack, boot, hello, lasting, message, numbered, old, wanted};
use crate::packets::Seen;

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
        let how = Subscription { qos: Qos::ExactlyOnce, ..Subscription::default() };
        other.subscribe(node.now, SubscriberId(1), &filter, how);
        let mut pair = Self { node, me, other, arrived: 0 };
        pair.talk();
        pair
    }

    /// Delivers requests and responses between the two nodes until there are none left.
    fn talk(&mut self) {
        let now = self.node.now;
        loop {
            let mut deliveries = Vec::new();
            let asked = self.node.exchange.poll_question(now);
            if let Some(question) = &asked {
                let reply = self.other.handle_question(now, &question.body, &mut deliveries).unwrap();
                self.arrived += deliveries.drain(..).count();
                self.node.exchange.handle_answer(now, &question.to, &Answer::Reply(reply));
            }
            let told = self.other.poll_question(now);
            if let Some(question) = &told {
                let reply = self.node.exchange.handle_question(now, &question.body, &mut deliveries).unwrap();
                self.node.clients.deliver(now, &mut deliveries);
                self.other.handle_answer(now, &self.me.node, &Answer::Reply(reply));
            }
            if asked.is_none() && told.is_none() {
                return self.node.pump();
            }
        }
    }

    /// Advances time, syncing the nodes once per second.
    fn pass(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.node.pass(1);
            self.node.exchange.handle_timeout(self.node.now);
            self.other.handle_timeout(self.node.now);
            self.talk();
        }
    }
}

#[test]
fn a_subscriber_hears_back_once_other_nodes_know_of_it() {
    let mut pair = Pair::new();
    let client = pair.node.join(hello("a"));
    let filters = vec![wanted("x", Qos::AtMostOnce)];
    pair.node.send(client, Packet::Subscribe(Subscribe { id: 9, subscription_id: None, filters }));
    pair.node.send(client, Packet::PingReq);
    assert_eq!(pair.node.seen(client), [Seen::Pong]);
    pair.talk();
    assert_eq!(pair.node.seen(client), [Seen::SubAck(9, vec![0])]);
}

#[test]
fn a_publisher_hears_back_in_order_once_other_nodes_have_its_messages() {
    let mut pair = Pair::new();
    let client = pair.node.join(hello("a"));
    pair.node.publish(client, numbered("far/1", "v", Qos::AtLeastOnce, 1));
    pair.node.publish(client, numbered("near", "v", Qos::AtLeastOnce, 2));
    pair.node.publish(client, numbered("far/1", "v", Qos::ExactlyOnce, 3));
    assert!(pair.node.seen(client).is_empty());
    pair.talk();
    assert_eq!(pair.node.seen(client), [Seen::PubAck(1, 0), Seen::PubAck(2, 0), Seen::PubRec(3, 0)]);
    assert_eq!(pair.arrived, 2);
}

#[test]
fn a_message_that_waits_is_not_published_again_on_the_next_connection() {
    let mut pair = Pair::new();
    let publish = numbered("far/1", "v", Qos::ExactlyOnce, 1);
    let one = pair.node.join(lasting("a"));
    pair.node.publish(one, publish.clone());
    pair.node.lose(one);
    let two = pair.node.join(lasting("a"));
    pair.node.publish(two, Publish { dup: true, ..publish });
    assert!(pair.node.seen(two).is_empty());
    pair.talk();
    assert_eq!((pair.node.seen(two), pair.arrived), (vec![Seen::PubRec(1, 0)], 1));
    pair.node.send(two, Packet::PubRel(ack(1)));
    assert_eq!(pair.node.seen(two), [Seen::PubComp(1, 0)]);
}

#[test]
fn a_publisher_is_sent_away_when_a_node_is_silent_for_ten_seconds() {
    let mut pair = Pair::new();
    let (new, before) = (pair.node.join(hello("a")), pair.node.join(old("b", true)));
    for client in [new, before] {
        pair.node.publish(client, numbered("far/1", "v", Qos::AtLeastOnce, 1));
    }
    pair.node.pass(10);
    assert!(pair.node.closed.is_empty());
    pair.node.pass(1);
    assert_eq!((pair.node.seen(new), pair.node.seen(before)), (vec![Seen::Disconnect(0x89)], vec![]));
    assert!(pair.node.closed.contains(&before));
}

#[test]
fn a_publisher_is_answered_though_the_machine_stood_still() {
    let mut pair = Pair::new();
    let client = pair.node.join(hello("a"));
    pair.node.publish(client, numbered("far/1", "v", Qos::AtLeastOnce, 1));
    pair.node.stand_still(60);
    pair.talk();
    assert_eq!(pair.node.seen(client), [Seen::PubAck(1, 0)]);
}

#[test]
fn a_message_that_comes_again_and_again_has_one_answer_under_way() {
    let mut pair = Pair::new();
    let client = pair.node.join(hello("a"));
    for _ in 0..100 {
        pair.node.publish(client, numbered("far/1", "v", Qos::ExactlyOnce, 1));
    }
    pair.talk();
    assert_eq!((pair.node.seen(client), pair.arrived), (vec![Seen::PubRec(1, 0)], 1));
    // Once other nodes have the message, each duplicate is acknowledged. Those acknowledgements cannot pile
    // up without limit behind a pending message.
    pair.node.publish(client, numbered("far/1", "v", Qos::ExactlyOnce, 1));
    assert_eq!(pair.node.seen(client), [Seen::PubRec(1, 0)]);
    pair.node.publish(client, numbered("far/1", "v", Qos::AtLeastOnce, 2));
    for _ in 0..32 {
        pair.node.publish(client, numbered("far/1", "v", Qos::ExactlyOnce, 1));
    }
    assert_eq!(pair.node.seen(client), [Seen::Disconnect(0x93)]);
}

#[test]
fn a_client_that_subscribes_faster_than_other_nodes_hear_is_closed() {
    let mut pair = Pair::new();
    let client = pair.node.join(hello("a"));
    let filters = vec![wanted("x", Qos::AtMostOnce); 1_000];
    for count in 0..11 {
        assert_eq!(pair.node.closed.len(), 0, "{count}");
        let subscribe = Subscribe { id: 9, subscription_id: None, filters: filters.clone() };
        pair.node.send(client, Packet::Subscribe(subscribe));
    }
    assert_eq!(pair.node.seen(client), [Seen::Disconnect(0x97)]);
}

#[test]
fn an_unsubscribe_overtakes_the_answer_to_its_subscribe() {
    let mut pair = Pair::new();
    let client = pair.node.join(hello("a"));
    for topic in ["x", "y"] {
        pair.node.publish(client, Publish { retain: true, ..message(topic, topic) });
    }
    let filters = ["x", "y"].map(|filter| wanted(filter, Qos::AtMostOnce)).to_vec();
    pair.node.send(client, Packet::Subscribe(Subscribe { id: 9, subscription_id: None, filters }));
    let filters = vec![Ok(Filter::new("x").unwrap())];
    pair.node.send(client, Packet::Unsubscribe(Unsubscribe { id: 5, filters }));
    assert_eq!(pair.node.seen(client), [Seen::UnsubAck(5, vec![0])]);
    pair.talk();
    let seen = pair.node.seen(client);
    let [Seen::SubAck(9, _), Seen::Publish(got)] = &seen[..] else { panic!("{seen:?}") };
    assert_eq!(got.text(), "y");
}

#[test]
fn a_retained_message_that_other_nodes_tell_late_comes_to_new_subscribers_once() {
    let mut pair = Pair::new();
    pair.pass(12);
    assert!(pair.node.exchange.knows_retained());
    let (early, late) = (pair.node.join(hello("a")), pair.node.join(hello("b")));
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
    pair.talk();
    pair.pass(2);
    let got = |pair: &mut Pair, client| {
        let seen = pair.node.seen(client).into_iter();
        seen.filter_map(
            |seen| if let Seen::Publish(got) = seen { Some((got.topic, got.retain)) } else { None },
        )
        .collect::<Vec<_>>()
    };
    assert_eq!(got(&mut pair, early), [("x/1".to_owned(), true)]);
    retain(&mut pair, "x/2");
    pair.talk();
    pair.pass(2);
    assert_eq!(
        got(&mut pair, early),
        [("x/2".to_owned(), false)],
        "the message is delivered live and not again as retained"
    );
    subscribe(&mut pair, late);
    pair.talk();
    assert_eq!(got(&mut pair, late).len(), 2);
}
