//! Tests of several exchanges, with requests and responses passed between them directly.

#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "tests fail by panicking and have no I/O driver"
)]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use phalanx_base::{Boot, Generation, NodeId};
use phalanx_topics::{
    Answer, Delivery, Exchange, Filter, Message, Now, Properties, PublishError, Qos, Question, Receipt,
    SubscriberId, Subscription, TopicName,
};
use proptest::prelude::*;

/// The subscriber that the tests use on each node.
const SUBSCRIBER: SubscriberId = SubscriberId(2);

struct Node {
    boot: Boot,
    exchange: Exchange,
    deliveries: Vec<Delivery>,
    settled: Vec<Receipt>,
}

struct Cluster {
    now: Now,
    nodes: Vec<Node>,
    /// For each node, whether it is partitioned from all others.
    is_partitioned: Vec<bool>,
    /// For each node, whether the others have removed it from their membership.
    is_evicted: Vec<bool>,
}

fn boot(at: usize, generation: u64) -> Boot {
    Boot { node: NodeId::new(&format!("c{at}")).unwrap(), generation: Generation::from_u64(generation) }
}

fn topic(text: &str) -> TopicName {
    TopicName::new(text).unwrap()
}

fn filter(text: &str) -> Filter {
    Filter::new(text).unwrap()
}

fn message(text: &str, payload: &str) -> Message {
    let mut message = Message::new(topic(text), payload.to_owned());
    message.qos = Qos::AtLeastOnce;
    message
}

impl Cluster {
    fn new(nodes: usize) -> Self {
        let now = Now { at: Instant::now(), unix_ms: 1_700_000_000_000 };
        let node = |at| Node {
            boot: boot(at, 1),
            exchange: Exchange::new(now, boot(at, 1), [7; 16], at as u64),
            deliveries: Vec::new(),
            settled: Vec::new(),
        };
        let nodes: Vec<Node> = (0..nodes).map(node).collect();
        let no_node = vec![false; nodes.len()];
        let mut cluster = Self { now, is_partitioned: no_node.clone(), is_evicted: no_node, nodes };
        cluster.report_membership();
        cluster.settle();
        cluster
    }

    fn restart(&mut self, at: usize) {
        let boot = boot(at, self.nodes[at].boot.generation.as_u64() + 1);
        self.nodes[at].exchange = Exchange::new(self.now, boot.clone(), [7; 16], at as u64);
        self.nodes[at].boot = boot;
        self.report_membership();
    }

    /// Reports the membership to each node. A partitioned node sees only itself as alive, but evicts no other
    /// node.
    fn report_membership(&mut self) {
        let boots: Vec<Boot> = self.nodes.iter().map(|node| node.boot.clone()).collect();
        for at in 0..self.nodes.len() {
            let is_live =
                |other: usize| other == at || !self.is_partitioned[at] && !self.is_partitioned[other];
            let is_known =
                |other: &usize| is_live(*other) || self.is_partitioned[at] || !self.is_evicted[*other];
            let known: Vec<Boot> =
                (0..boots.len()).filter(is_known).map(|other| boots[other].clone()).collect();
            let live =
                (0..boots.len()).filter(|other| is_live(*other)).map(|other| boots[other].node.clone());
            let live: Vec<NodeId> = live.collect();
            self.nodes[at].exchange.handle_peers(self.now, &known, &live);
        }
    }

    fn advance_time(&mut self, time: Duration) {
        self.now.at += time;
        self.now.unix_ms += u64::try_from(time.as_millis()).unwrap();
        for node in &mut self.nodes {
            node.exchange.handle_timeout(self.now);
        }
    }

    /// Delivers at most one request from each node, and returns whether any node had one. `loses` is called
    /// for each request, and returns whether to drop the request and whether to drop its response.
    fn step(&mut self, mut loses: impl FnMut() -> (bool, bool)) -> bool {
        let mut has_sent = false;
        for at in 0..self.nodes.len() {
            let Some(Question { to, body }) = self.nodes[at].exchange.poll_question(self.now) else {
                continue;
            };
            has_sent = true;
            let other = self.nodes.iter().position(|node| node.boot.node == to).unwrap();
            let (loses_request, answer) = loses();
            let is_cut = self.is_partitioned[at] || self.is_partitioned[other];
            let node = &mut self.nodes[other];
            let response = (!loses_request && !is_cut).then(|| {
                node.exchange
                    .handle_question(self.now, &body, &mut node.deliveries)
                    .expect("the request is valid")
            });
            let answer = response.filter(|_| !answer).map_or(Answer::Failed, Answer::Reply);
            self.nodes[at].exchange.handle_answer(self.now, &to, &answer);
        }
        for node in &mut self.nodes {
            node.settled.extend(std::iter::from_fn(|| node.exchange.poll_settled()));
        }
        has_sent
    }

    /// Advances time by three seconds while delivering all requests.
    fn settle(&mut self) {
        for _ in 0..60 {
            self.advance_time(Duration::from_millis(50));
            while self.step(|| (false, false)) {}
        }
    }

    fn publish(&mut self, at: usize, message: Message) -> Option<Receipt> {
        let node = &mut self.nodes[at];
        node.exchange.publish(self.now, None, message, &mut node.deliveries).unwrap()
    }

    fn subscribe(&mut self, at: usize, text: &str) -> Option<Receipt> {
        let options = Subscription { qos: Qos::ExactlyOnce, ..Subscription::default() };
        self.nodes[at].exchange.subscribe(self.now, SUBSCRIBER, &filter(text), options).waiting
    }

    fn payloads(&mut self, at: usize) -> Vec<String> {
        let text = |delivery: Delivery| String::from_utf8(delivery.message.payload.to_vec()).unwrap();
        self.nodes[at].deliveries.drain(..).map(text).collect()
    }
}

#[test]
fn message_is_forwarded_to_subscribed_nodes_and_settled_on_acknowledgement() {
    let mut cluster = Cluster::new(3);
    let known = cluster.subscribe(1, "plant/+/heat").expect("the route must propagate to the peers");
    while cluster.step(|| (false, false)) {}
    assert_eq!(cluster.nodes[1].settled, [known], "the receipt settles without a timeout");
    assert_eq!(cluster.publish(0, message("plant/7/cold", "no")), None, "no node has a matching route");
    let receipt =
        cluster.publish(0, message("plant/7/heat", "21")).expect("another node has a matching route");
    assert!(cluster.nodes[0].settled.is_empty());
    while cluster.step(|| (false, false)) {}
    assert_eq!(cluster.nodes[0].settled, [receipt]);
    assert_eq!((cluster.payloads(1), cluster.payloads(2)), (vec!["21".to_owned()], Vec::new()));
    assert_eq!(cluster.nodes[0].exchange.status().forwarded, 1);
}

/// An acknowledged message must not be lost because two nodes have only just connected.
#[test]
fn peer_is_sent_every_message_until_its_routes_are_known() {
    let mut cluster = Cluster::new(3);
    cluster.subscribe(1, "a");
    cluster.settle();
    cluster.restart(0);
    cluster.publish(0, message("a", "at once")).expect("a peer with unknown routes may have a subscriber");
    cluster.settle();
    assert_eq!(cluster.payloads(1), ["at once"]);
    assert_eq!(cluster.publish(0, message("b", "")), None, "the peers' routes are known by now");
}

#[test]
fn properties_count_towards_the_message_size_limit() {
    let mut cluster = Cluster::new(1);
    let mut large = message("a", "");
    large.properties =
        Some(Arc::new(Properties { content_type: Some("x".repeat(1 << 20)), ..Properties::default() }));
    let node = &mut cluster.nodes[0];
    let refused = node.exchange.publish(cluster.now, None, large, &mut node.deliveries);
    assert!(matches!(refused, Err(PublishError::TooLarge { .. })), "{refused:?}");
}

#[test]
fn restarted_node_loses_its_subscribers_and_learns_the_routes_of_peers() {
    let mut cluster = Cluster::new(3);
    cluster.subscribe(1, "a/#");
    cluster.subscribe(2, "a/#");
    cluster.settle();
    cluster.restart(1);
    cluster.settle();
    assert_eq!(cluster.nodes[0].exchange.status().routes_of_others, 1);
    cluster
        .publish(1, message("a/b", "from the new boot"))
        .expect("the restarted node knows the peer's route");
    cluster.settle();
    assert_eq!(cluster.payloads(2), ["from the new boot"]);
}

#[test]
fn unreachable_node_does_not_block_publishers_and_catches_up_later() {
    let mut cluster = Cluster::new(2);
    cluster.subscribe(1, "a");
    cluster.settle();
    let waits = cluster.publish(0, message("a", "1")).unwrap();
    cluster.is_partitioned[1] = true;
    cluster.step(|| (false, false));
    assert!(cluster.nodes[0].settled.is_empty(), "the peer is still considered alive");
    cluster.report_membership();
    cluster.step(|| (false, false));
    assert_eq!(cluster.nodes[0].settled, [waits]);
    assert_eq!(cluster.publish(0, message("a", "2")), None);
    cluster.is_partitioned[1] = false;
    cluster.report_membership();
    cluster.settle();
    assert_eq!(cluster.payloads(1), ["1", "2"]);
}

#[test]
fn evicted_node_that_returns_causes_no_duplicates() {
    let mut cluster = Cluster::new(2);
    cluster.subscribe(1, "a");
    cluster.settle();
    cluster.publish(0, message("a", "1"));
    cluster.step(|| (false, true));
    cluster.is_partitioned[0] = true;
    cluster.is_evicted[0] = true;
    cluster.report_membership();
    cluster.settle();
    cluster.publish(0, message("a", "2"));
    cluster.is_partitioned[0] = false;
    cluster.report_membership();
    cluster.settle();
    assert_eq!(cluster.payloads(1), ["1", "2"], "the resent first message is discarded as a duplicate");
}

#[test]
fn node_without_topic_support_gets_no_further_requests() {
    let mut cluster = Cluster::new(2);
    let known = cluster.subscribe(0, "a").unwrap();
    let request = cluster.nodes[0].exchange.poll_question(cluster.now).unwrap();
    cluster.nodes[0].exchange.handle_answer(cluster.now, &request.to, &Answer::NotSupported);
    assert_eq!(cluster.nodes[0].exchange.poll_settled(), Some(known));
    cluster.advance_time(Duration::from_secs(60));
    assert_eq!(cluster.nodes[0].exchange.poll_question(cluster.now), None);
}

#[test]
fn retained_messages_are_replicated_to_all_nodes() {
    let mut cluster = Cluster::new(3);
    let mut last = message("plant/7/heat", "21");
    last.retain = true;
    cluster.publish(0, last);
    cluster.settle();
    let found = cluster.nodes[2].exchange.next_retained(cluster.now, &filter("plant/+/heat"), None).unwrap();
    assert_eq!((found.payload.as_ref(), found.retain), (b"21".as_slice(), true));
    let after = Some(&found.topic);
    assert_eq!(cluster.nodes[2].exchange.next_retained(cluster.now, &filter("plant/+/heat"), after), None);
}

#[derive(Debug, Clone)]
enum Step {
    Subscribe(usize, usize),
    Unsubscribe(usize, usize),
    Publish(usize, usize),
    Deliver(Vec<(bool, bool)>),
    Advance(u64),
    Partition(usize, bool),
    Evict(usize),
}

const FILTERS: [&str; 6] = ["a", "a/b", "a/+", "+/b", "a/#", "#"];
const TOPICS: [&str; 4] = ["a", "a/b", "c/b", "a/b/c"];

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        3 => (0..3usize, 0..FILTERS.len()).prop_map(|(at, filter)| Step::Subscribe(at, filter)),
        2 => (0..3usize, 0..FILTERS.len()).prop_map(|(at, filter)| Step::Unsubscribe(at, filter)),
        6 => (0..3usize, 0..TOPICS.len()).prop_map(|(at, topic)| Step::Publish(at, topic)),
        6 => prop::collection::vec(any::<(bool, bool)>(), 3).prop_map(Step::Deliver),
        2 => (1..3_000u64).prop_map(Step::Advance),
        1 => (0..3usize, any::<bool>()).prop_map(|(at, is_cut)| Step::Partition(at, is_cut)),
        1 => (0..3usize).prop_map(Step::Evict),
    ];
    prop::collection::vec(step, 1..60)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, ..ProptestConfig::default() })]

    /// The test randomly drops requests and responses, and partitions nodes temporarily. No message may be
    /// delivered twice, each publisher's messages must stay in order, and all nodes must end up with the same
    /// routes.
    #[test]
    fn messages_are_never_duplicated_or_reordered_and_routes_converge(steps in steps()) {
        let mut cluster = Cluster::new(3);
        let mut number = 0;
        for step in steps {
            match step {
                Step::Subscribe(at, filter) => drop(cluster.subscribe(at, FILTERS[filter])),
                Step::Unsubscribe(at, text) => {
                    cluster.nodes[at].exchange.unsubscribe(SUBSCRIBER, &filter(FILTERS[text]));
                }
                Step::Publish(at, topic) => {
                    number += 1;
                    cluster.publish(at, message(TOPICS[topic], &format!("{at} {number}")));
                }
                Step::Deliver(losses) => {
                    let mut losses = losses.into_iter();
                    cluster.step(|| losses.next().unwrap_or_default());
                }
                Step::Advance(ms) => cluster.advance_time(Duration::from_millis(ms)),
                Step::Partition(at, is_cut) => {
                    cluster.is_partitioned[at] = is_cut;
                    cluster.is_evicted[at] = false;
                    cluster.report_membership();
                }
                Step::Evict(at) => {
                    cluster.is_evicted[at] = cluster.is_partitioned[at];
                    cluster.report_membership();
                }
            }
        }
        cluster.is_partitioned = vec![false; 3];
        cluster.report_membership();
        cluster.settle();
        for at in 0..3 {
            let mut last = BTreeMap::new();
            for payload in cluster.payloads(at) {
                let (from, number) = payload.split_once(' ').unwrap();
                let number: u64 = number.parse().unwrap();
                let before = last.insert(from.to_owned(), number);
                prop_assert!(before.is_none_or(|before| before < number), "{before:?} {payload}");
            }
        }
        for text in TOPICS {
            for at in 0..3 {
                cluster.publish(at, message(text, &format!("{at} last")));
            }
            cluster.settle();
            for at in 0..3 {
                let wants = cluster.nodes[at].exchange.subscriptions(SUBSCRIBER).any(|(filter, _)| filter.matches(&topic(text)));
                prop_assert_eq!(cluster.payloads(at).len(), if wants { 3 } else { 0 }, "{} at {}", text, at);
            }
        }
    }
}

/// The next timeout must never stay in the past. The I/O driver calls again at that time, so it would spin.
#[test]
fn timeout_is_never_in_the_past() {
    let mut cluster = Cluster::new(2);
    cluster.subscribe(1, "a");
    cluster.settle();
    cluster.publish(0, message("a", "1"));
    // The lost request starts a retry backoff, and the peer is unreachable by the time that it ends.
    cluster.step(|| (true, false));
    cluster.is_partitioned[1] = true;
    cluster.report_membership();
    for _ in 0..40 {
        cluster.advance_time(Duration::from_millis(100));
        cluster.step(|| (false, false));
        for node in &cluster.nodes {
            assert!(node.exchange.poll_timeout().is_none_or(|at| at > cluster.now.at));
        }
    }
}
