//! A simulated cluster whose requests and responses can be reordered and lost.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::{Boot, NodeId};
use phalanx_mqtt::{Ack, ClientSettings, Connect, ConnectionId, Identity, Packet};
use phalanx_topics::Answer;

use crate::kit::{Node, ack, begin, boot};
use crate::packets::{ReceivedMessage, ServerPacket};

/// A request or response in transit between two nodes.
enum Envelope {
    TopicsRequest { from: usize, to: usize, body: Bytes },
    ClientsRequest { from: usize, to: usize, number: u64, body: Bytes },
    TopicsResponse { from: usize, to: usize, answer: Answer },
    ClientsResponse { to: usize, number: u64, answer: Answer },
}

pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
    in_transit: Vec<Envelope>,
    /// The MQTT session requests that a node has received but not yet responded to. Each value holds the
    /// receiver's index, the sender's index and the sender's request number.
    pending: BTreeMap<u64, (usize, usize, u64)>,
    last_request: u64,
    down: BTreeSet<usize>,
    /// The node that is partitioned from all others, if any. It may still be running.
    partitioned: Option<usize>,
    /// Whether the other nodes have declared the partitioned node dead.
    is_evicted: bool,
    /// The killed nodes that all others have declared dead.
    removed: BTreeSet<usize>,
    /// The percentage of requests and responses that are lost.
    pub(crate) loss_percent: u64,
    /// A node whose requests about topics fail, so that it cannot replicate its retained messages.
    pub(crate) unreplicated: Option<usize>,
    random: u64,
}

fn name(at: usize) -> String {
    format!("c{at}")
}

impl Cluster {
    pub(crate) fn new(count: usize, seed: u64) -> Self {
        let now = begin();
        let nodes = (0..count).map(|at| Node::named(&name(at), now, ClientSettings::default())).collect();
        let (in_transit, pending, down) = (Vec::new(), BTreeMap::new(), BTreeSet::new());
        let mut cluster = Self {
            nodes,
            in_transit,
            pending,
            last_request: 0,
            down,
            partitioned: None,
            is_evicted: false,
            removed: BTreeSet::new(),
            loss_percent: 0,
            unreplicated: None,
            random: seed,
        };
        cluster.update_membership();
        cluster.run(100);
        cluster
    }

    pub(crate) fn random(&mut self, below: u64) -> u64 {
        self.random =
            self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) % below.max(1)
    }

    /// Reports the current membership to every running node.
    pub(crate) fn update_membership(&mut self) {
        let all: Vec<Boot> = (0..self.nodes.len()).map(|at| boot(&name(at))).collect();
        let live: Vec<Boot> = all
            .iter()
            .enumerate()
            .filter(|(at, _)| !self.down.contains(at))
            .map(|(_, boot)| boot.clone())
            .collect();
        let names: Vec<NodeId> = live.iter().map(|boot| boot.node.clone()).collect();
        let (all, names) = (&all, &names);
        for (at, node) in self.nodes.iter_mut().enumerate().filter(|(at, _)| !self.down.contains(at)) {
            let is_seen = |boot: &Boot| {
                let other = live.iter().position(|it| it == boot);
                let other: Option<usize> = other.map(|_| boot.node.as_str()[1..].parse().unwrap());
                other.is_some_and(|other| {
                    other == at || self.partitioned.is_none_or(|apart| apart != at && apart != other)
                })
            };
            let live: Vec<Boot> = all.iter().filter(|boot| is_seen(boot)).cloned().collect();
            let names: Vec<NodeId> =
                names.iter().filter(|name| live.iter().any(|boot| boot.node == **name)).cloned().collect();
            let evicted = self.partitioned.filter(|apart| self.is_evicted && *apart != at);
            let known =
                (0..all.len()).filter(|other| Some(*other) != evicted && !self.removed.contains(other));
            let known: Vec<Boot> = known.map(|other| all[other].clone()).collect();
            node.exchange.handle_peers(node.now, &known, &names);
            let has_majority = live.len() * 2 > all.len();
            node.clients.handle_peers(node.now, &mut node.exchange, &all[at], &live, has_majority);
        }
    }

    /// Partitions a node from the others, and updates the membership.
    pub(crate) fn partition(&mut self, at: usize) {
        self.partitioned = Some(at);
        self.update_membership();
    }

    /// Partitions a node from the others without updating the membership.
    pub(crate) fn partition_silently(&mut self, at: usize) {
        self.partitioned = Some(at);
    }

    /// Makes the other nodes declare the partitioned node dead.
    pub(crate) fn evict(&mut self) {
        self.is_evicted = true;
        self.update_membership();
    }

    /// Kills a node, and makes the others declare it dead.
    pub(crate) fn remove(&mut self, at: usize) {
        self.removed.insert(at);
        self.kill(at);
    }

    /// Heals the partition, and updates the membership.
    pub(crate) fn heal(&mut self) {
        self.is_evicted = false;
        self.partitioned = None;
        self.update_membership();
    }

    fn reaches(&self, from: usize, to: usize) -> bool {
        !self.down.contains(&to) && self.partitioned.is_none_or(|apart| from != apart && to != apart)
    }

    /// Kills a node, and updates the membership.
    pub(crate) fn kill(&mut self, at: usize) {
        self.kill_silently(at);
        self.update_membership();
    }

    /// Kills a node. The others do not notice until [`update_membership`](Self::update_membership) is called.
    pub(crate) fn kill_silently(&mut self, at: usize) {
        self.down.insert(at);
        for (_, (_, to, number)) in self.pending.extract_if(.., |_, (pending, ..)| *pending == at) {
            self.in_transit.push(Envelope::ClientsResponse { to, number, answer: Answer::Failed });
        }
    }

    pub(crate) fn is_down(&self, at: usize) -> bool {
        self.down.contains(&at)
    }

    /// Collects the nodes' output and delivers one random request or response. Returns `false` if none is in
    /// transit.
    fn step(&mut self) -> bool {
        for (at, node) in self.nodes.iter_mut().enumerate().filter(|(at, _)| !self.down.contains(at)) {
            node.pump();
            while let Some(request) = node.exchange.poll_question(node.now) {
                let to = request.to.as_str()[1..].parse().unwrap();
                self.in_transit.push(Envelope::TopicsRequest { from: at, to, body: request.body });
            }
            while let Some(request) = node.clients.poll_question() {
                let (to, number) = (request.to.as_str()[1..].parse().unwrap(), request.number);
                self.in_transit.push(Envelope::ClientsRequest { from: at, to, number, body: request.body });
            }
            while let Some((request, reply)) = node.clients.poll_reply() {
                let (_, to, number) = self.pending.remove(&request).unwrap();
                self.in_transit.push(Envelope::ClientsResponse { to, number, answer: Answer::Reply(reply) });
            }
        }
        self.deliver_share_requests();
        if self.in_transit.is_empty() {
            return false;
        }
        let next = self.random(self.in_transit.len() as u64) as usize;
        let (is_lost, is_answer_lost) =
            (self.random(100) < self.loss_percent, self.random(100) < self.loss_percent);
        match self.in_transit.swap_remove(next) {
            Envelope::TopicsRequest { from, to, body } => {
                let answer = if is_lost || !self.reaches(from, to) || self.unreplicated == Some(from) {
                    None
                } else {
                    self.handle_topics_request(to, &body)
                };
                let answer = answer.filter(|_| !is_answer_lost).map_or(Answer::Failed, Answer::Reply);
                self.in_transit.push(Envelope::TopicsResponse { from: to, to: from, answer });
            }
            Envelope::ClientsRequest { from, to, number, body } => {
                let answer = Answer::Failed;
                if is_lost || !self.reaches(from, to) {
                    self.in_transit.push(Envelope::ClientsResponse { to: from, number, answer });
                } else {
                    self.last_request += 1;
                    self.pending.insert(self.last_request, (to, from, number));
                    let node = &mut self.nodes[to];
                    assert!(node.clients.handle_question(
                        node.now,
                        &mut node.exchange,
                        self.last_request,
                        &body
                    ));
                }
            }
            Envelope::TopicsResponse { from, to, answer } if !self.down.contains(&to) => {
                let node = &mut self.nodes[to];
                node.exchange.handle_answer(node.now, &boot(&name(from)).node, &answer);
            }
            Envelope::ClientsResponse { to, number, answer } if !self.down.contains(&to) => {
                let answer = if is_answer_lost { Answer::Failed } else { answer };
                let node = &mut self.nodes[to];
                node.clients.handle_answer(node.now, &mut node.exchange, number, &answer);
            }
            Envelope::TopicsResponse { .. } | Envelope::ClientsResponse { .. } => {}
        }
        true
    }

    /// Delivers all share group requests immediately.
    fn deliver_share_requests(&mut self) {
        for at in 0..self.nodes.len() {
            let now = self.nodes[at].now;
            while let Some(request) = self.nodes[at].exchange.poll_share_question(now) {
                let to: usize = request.to.as_str()[1..].parse().unwrap();
                let other = self.reaches(at, to).then(|| &mut self.nodes[to]);
                let answer =
                    other.and_then(|node| node.exchange.handle_share_question(node.now, &request.body));
                let answer = answer.map_or(Answer::Failed, Answer::Reply);
                self.nodes[at].exchange.handle_share_answer(now, &request.to, &answer);
            }
        }
    }

    fn handle_topics_request(&mut self, at: usize, body: &Bytes) -> Option<Bytes> {
        let (node, mut deliveries) = (&mut self.nodes[at], Vec::new());
        let answer = node.exchange.handle_question(node.now, body, &mut deliveries)?;
        if let Some(sender) = node.exchange.last_sender().cloned() {
            node.clients.deliver_from(node.now, &sender, &mut deliveries);
        }
        Some(answer)
    }

    /// Runs `steps` steps. A step with nothing to deliver advances time by 10 ms.
    pub(crate) fn run(&mut self, steps: usize) {
        for _ in 0..steps {
            if !self.step() {
                self.advance(Duration::from_millis(10));
            }
        }
    }

    /// Advances time on all nodes and runs the timers that are due.
    pub(crate) fn advance(&mut self, time: Duration) {
        for node in &mut self.nodes {
            node.now.at += time;
            node.now.unix_ms += time.as_millis() as u64;
            if node.exchange.poll_timeout().is_some_and(|at| at <= node.now.at) {
                node.exchange.handle_timeout(node.now);
            }
            if node.clients.poll_timeout().is_some_and(|at| at <= node.now.at) {
                node.clients.handle_timeout(node.now, &mut node.exchange);
            }
        }
    }
}

/// A simulated client that moves between nodes and acknowledges every message.
pub(crate) struct Device {
    pub(crate) at: usize,
    pub(crate) connection: ConnectionId,
    connect: Connect,
    /// The Session Present flag of each accepted connection.
    pub(crate) sessions: Vec<bool>,
    pub(crate) received: Vec<ReceivedMessage>,
    /// The QoS 2 packet IDs for which no PUBREL has arrived yet.
    unreleased: BTreeSet<u16>,
    pub(crate) codes: Vec<u8>,
    /// The number of SUBACKs received.
    pub(crate) granted: usize,
}

/// Returns the identity of all devices. A session can be resumed only by the same user, on any node.
fn test_user() -> Identity {
    Identity { user: Some("anna".to_owned()), is_open: true }
}

impl Device {
    pub(crate) fn new(cluster: &mut Cluster, at: usize, connect: Connect) -> Self {
        let connection = cluster.nodes[at].connect_as(connect.clone(), test_user());
        let (sessions, received, unreleased, codes) = (Vec::new(), Vec::new(), BTreeSet::new(), Vec::new());
        Self { at, connection, connect, sessions, received, unreleased, codes, granted: 0 }
    }

    pub(crate) fn reconnect(&mut self, cluster: &mut Cluster, at: usize) {
        self.read(cluster);
        (self.at, self.connection) = (at, cluster.nodes[at].connect_as(self.connect.clone(), test_user()));
    }

    pub(crate) fn send(&self, cluster: &mut Cluster, packet: Packet) {
        if cluster.is_down(self.at) {
            return;
        }
        cluster.nodes[self.at].send(self.connection, packet);
    }

    /// Reads and acknowledges all packets that have arrived.
    pub(crate) fn read(&mut self, cluster: &mut Cluster) {
        loop {
            let seen = cluster.nodes[self.at].seen(self.connection);
            if seen.is_empty() {
                return;
            }
            for seen in seen {
                let response = match seen {
                    ServerPacket::ConnAck { session, reason: 0, .. } => {
                        self.sessions.push(session);
                        if !session {
                            self.unreleased.clear();
                        }
                        None
                    }
                    ServerPacket::Publish(got) => {
                        let (id, qos) = (got.id, got.qos);
                        if qos < 2 || self.unreleased.insert(id) {
                            self.received.push(got);
                        }
                        match qos {
                            0 => None,
                            1 => Some(Packet::PubAck(ack(id))),
                            _ => Some(Packet::PubRec(ack(id))),
                        }
                    }
                    ServerPacket::PubRel(id, _) => {
                        self.unreleased.remove(&id);
                        Some(Packet::PubComp(Ack { id, ..ack(id) }))
                    }
                    ServerPacket::SubAck(..) => {
                        self.granted += 1;
                        None
                    }
                    ServerPacket::ConnAck { reason: code, .. } | ServerPacket::Disconnect(code) => {
                        self.codes.push(code);
                        None
                    }
                    _ => None,
                };
                if let Some(response) = response {
                    self.send(cluster, response);
                }
            }
        }
    }
}
