//! A test cluster of exchanges with simulated share group members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use phalanx_base::{Boot, Generation, NodeId};
use phalanx_topics::{
    Answer, Exchange, Filter, Message, Now, Qos, Question, Receipt, SubscriberId, Subscription, TopicName,
};

pub(crate) const GROUP: &str = "$share/workers/plant/+";

/// A simulated client that is a member of the share group.
#[derive(Default)]
pub(crate) struct Member {
    /// The number of unacknowledged messages that the member accepts, or `None` while it is disconnected.
    pub(crate) window: Option<usize>,
    pub(crate) held: Vec<(Filter, Arc<Message>)>,
    pub(crate) done: Vec<String>,
}

pub(crate) struct Node {
    pub(crate) boot: Boot,
    pub(crate) exchange: Exchange,
    pub(crate) members: BTreeMap<SubscriberId, Member>,
    pub(crate) settled: BTreeSet<Receipt>,
}

pub(crate) struct Cluster {
    pub(crate) now: Now,
    pub(crate) nodes: Vec<Node>,
    pub(crate) is_partitioned: Vec<bool>,
    /// For each node, whether it acts as a version without share groups.
    pub(crate) is_old: Vec<bool>,
}

pub(crate) fn boot(at: usize, generation: u64) -> Boot {
    Boot { node: NodeId::new(&format!("c{at}")).unwrap(), generation: Generation::from_u64(generation) }
}

pub(crate) fn filter(text: &str) -> Filter {
    Filter::new(text).unwrap()
}

pub(crate) fn text(message: &Message) -> String {
    String::from_utf8(message.payload.to_vec()).unwrap()
}

impl Cluster {
    pub(crate) fn new(nodes: usize) -> Self {
        let now = Now { at: Instant::now(), unix_ms: 1_700_000_000_000 };
        let node = |at| Node {
            boot: boot(at, 1),
            exchange: Exchange::new(now, boot(at, 1), [7; 16], at as u64),
            members: BTreeMap::new(),
            settled: BTreeSet::new(),
        };
        let nodes: Vec<Node> = (0..nodes).map(node).collect();
        let mut cluster =
            Self { now, is_partitioned: vec![false; nodes.len()], is_old: vec![false; nodes.len()], nodes };
        cluster.notify_membership();
        cluster
    }

    /// Restarts a node, which disconnects its members.
    pub(crate) fn restart(&mut self, at: usize) {
        let boot = boot(at, self.nodes[at].boot.generation.as_u64() + 1);
        self.nodes[at].exchange = Exchange::new(self.now, boot.clone(), [7; 16], at as u64);
        self.nodes[at].boot = boot;
        for member in self.nodes[at].members.values_mut() {
            (member.window, member.held) = (None, Vec::new());
        }
        self.notify_membership();
    }

    pub(crate) fn notify_membership(&mut self) {
        let boots: Vec<Boot> = self.nodes.iter().map(|node| node.boot.clone()).collect();
        for at in 0..self.nodes.len() {
            let is_live =
                |other: usize| other == at || !self.is_partitioned[at] && !self.is_partitioned[other];
            let live: Vec<NodeId> = (0..boots.len())
                .filter(|other| is_live(*other))
                .map(|other| boots[other].node.clone())
                .collect();
            self.nodes[at].exchange.handle_peers(self.now, &boots, &live);
        }
        self.pump();
    }

    pub(crate) fn advance_clock(&mut self, time: Duration) {
        self.now.at += time;
        for node in &mut self.nodes {
            node.exchange.handle_timeout(self.now);
        }
    }

    /// Delivers the messages that were assigned to the shared subscriptions' members on all nodes, and
    /// collects the receipts of the publishes that have completed.
    pub(crate) fn pump(&mut self) {
        for node in &mut self.nodes {
            while let Some(shared) = node.exchange.poll_shared() {
                let member = node.members.get_mut(&shared.delivery.to).unwrap();
                assert!(
                    member.window.is_some_and(|window| member.held.len() < window),
                    "the member's window is full"
                );
                member.held.push((shared.group, shared.delivery.message));
            }
            node.settled.extend(std::iter::from_fn(|| node.exchange.poll_settled()));
        }
    }

    /// Delivers at most one share group request from each node, and returns whether anything was sent.
    /// `loses` decides for each whether the request or its response is lost.
    pub(crate) fn deliver_requests(&mut self, mut loses: impl FnMut() -> (bool, bool)) -> bool {
        let mut has_sent = self.sync_routes();
        for at in 0..self.nodes.len() {
            let Some(Question { to, body }) = self.nodes[at].exchange.poll_share_question(self.now) else {
                continue;
            };
            has_sent = true;
            let other = self.nodes.iter().position(|node| node.boot.node == to).unwrap();
            let (loses_request, answer) = loses();
            let is_lost = loses_request || self.is_partitioned[at] || self.is_partitioned[other];
            let answer = if is_lost {
                Answer::Failed
            } else if self.is_old[other] {
                Answer::NotSupported
            } else {
                let response = self.nodes[other].exchange.handle_share_question(self.now, &body);
                let response = response.expect("the request is valid");
                if answer { Answer::Failed } else { Answer::Reply(response) }
            };
            self.nodes[at].exchange.handle_share_answer(self.now, &to, &answer);
        }
        self.pump();
        has_sent
    }

    /// Passes all pending requests between the nodes, except those about share groups, and returns whether
    /// there were any. No subscriber receives a message as a result, because all subscribers in this test are
    /// in share groups.
    pub(crate) fn sync_routes(&mut self) -> bool {
        let mut has_sent = false;
        for at in 0..self.nodes.len() {
            while let Some(Question { to, body }) = self.nodes[at].exchange.poll_question(self.now) {
                has_sent = true;
                let other = self.nodes.iter().position(|node| node.boot.node == to).unwrap();
                let is_lost = self.is_partitioned[at] || self.is_partitioned[other];
                let handle =
                    |node: &mut Node| node.exchange.handle_question(self.now, &body, &mut Vec::new());
                let response = if is_lost { None } else { handle(&mut self.nodes[other]) };
                let answer = response.map_or(Answer::Failed, Answer::Reply);
                self.nodes[at].exchange.handle_answer(self.now, &to, &answer);
            }
        }
        has_sent
    }

    /// Delivers all requests, advancing time so that retries also run.
    pub(crate) fn settle(&mut self) {
        for _ in 0..4 {
            while self.deliver_requests(|| (false, false)) {}
            self.advance_clock(Duration::from_millis(300));
        }
    }

    /// Connects a member or changes its window. `None` disconnects it and requeues its unacknowledged
    /// messages.
    pub(crate) fn set_window(&mut self, at: usize, subscriber: u64, window: Option<usize>) {
        let (now, node, subscriber) = (self.now, &mut self.nodes[at], SubscriberId(subscriber));
        let member = node.members.entry(subscriber).or_default();
        member.window = window;
        if node.exchange.subscription(subscriber, &filter(GROUP)).is_none() {
            let options = Subscription { qos: Qos::ExactlyOnce, ..Subscription::default() };
            node.exchange.subscribe(now, subscriber, &filter(GROUP), options);
        }
        let held = if window.is_none() { std::mem::take(&mut member.held) } else { Vec::new() };
        let capacity = window.map(|window| window.saturating_sub(member.held.len()));
        node.exchange.set_room(now, subscriber, capacity);
        node.exchange.give_back(now, held);
        self.pump();
    }

    /// Acknowledges a member's oldest message. Returns `false` if there is none.
    pub(crate) fn acknowledge(&mut self, at: usize, subscriber: u64) -> bool {
        let Some(member) = self.nodes[at].members.get_mut(&SubscriberId(subscriber)) else { return false };
        let Some(window) = member.window.filter(|_| !member.held.is_empty()) else { return false };
        let (_, message) = member.held.remove(0);
        member.done.push(text(&message));
        self.set_window(at, subscriber, Some(window));
        true
    }

    pub(crate) fn publish_as(&mut self, at: usize, payload: &str, qos: Qos) -> Option<Receipt> {
        let mut message = Message::new(TopicName::new("plant/7").unwrap(), payload.to_owned());
        message.qos = qos;
        let receipt = self.nodes[at].exchange.publish(self.now, None, message, &mut Vec::new()).unwrap();
        self.pump();
        receipt
    }

    pub(crate) fn publish(&mut self, at: usize, payload: &str) -> Option<Receipt> {
        self.publish_as(at, payload, Qos::AtLeastOnce)
    }

    /// Returns the payloads that a member of a share group has received, whether or not it has acknowledged
    /// them yet.
    pub(crate) fn received(&self, at: usize, subscriber: u64) -> Vec<String> {
        let Some(member) = self.nodes[at].members.get(&SubscriberId(subscriber)) else { return Vec::new() };
        member.done.iter().cloned().chain(member.held.iter().map(|(_, message)| text(message))).collect()
    }
}
