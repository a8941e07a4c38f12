//! Tests in which a client moves between nodes while one of them is killed or shut down gracefully.

use std::collections::BTreeSet;
use std::time::Duration;

use phalanx_mqtt::{Connect, ConnectionId, Packet};
use phalanx_topics::Qos;
use proptest::prelude::*;
use proptest::test_runner::{RngSeed, TestCaseError};

use crate::cluster::{Cluster, Device};
use crate::kit::{hello, lasting, numbered};
use crate::moving::{subscribe, will};
use crate::packets::{Got, Seen};

/// The number of messages per publisher: all but one while the client moves, and one afterwards. This stays
/// within the server's Receive Maximum.
const SENT_MAX: u16 = 31;

/// The time within which the cluster recovers from the loss of a node.
const SETTLED_WITHIN: Duration = Duration::from_secs(15);

/// How a node is terminated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Killed,
    Stopped,
}

/// The client's moves and the node failure in one test case.
#[derive(Debug, Clone)]
struct Story {
    seed: u64,
    loss_percent: u64,
    /// For each move: the destination node, the number of steps to run there, and whether the previous
    /// connection is lost first.
    hops: Vec<(usize, usize, bool)>,
    /// The node to terminate, the index of the move during which that happens, and the step within that move.
    going: (usize, usize, usize),
    end: End,
    /// The number of steps until the other nodes detect the failure.
    unnoticed: usize,
}

fn story(end: End) -> impl Strategy<Value = Story> {
    let hops = proptest::collection::vec((0..3_usize, 0..60_usize, any::<bool>()), 1..8);
    let going = (0..3_usize, 0..8_usize, 0..60_usize);
    (any::<u64>(), 0..20_u64, hops, going, 0..200_usize).prop_map(
        move |(seed, loss_percent, hops, going, unnoticed)| Story {
            seed,
            loss_percent,
            hops,
            going,
            end,
            unnoticed,
        },
    )
}

/// A client that publishes numbered QoS 2 messages on one node.
struct Publisher {
    at: usize,
    connection: ConnectionId,
    sent: u16,
    acknowledged: BTreeSet<u16>,
}

impl Publisher {
    fn new(cluster: &mut Cluster, at: usize) -> Self {
        let connection = Device::new(cluster, at, hello(&format!("p{at}"))).connection;
        Self { at, connection, sent: 0, acknowledged: BTreeSet::new() }
    }

    fn publish(&mut self, cluster: &mut Cluster, most: u16) {
        if self.sent < most && !cluster.is_down(self.at) {
            self.sent += 1;
            let topic = format!("t/{}", self.at);
            let publish = numbered(&topic, self.sent.to_string(), Qos::ExactlyOnce, self.sent);
            cluster.nodes[self.at].send(self.connection, Packet::Publish(publish));
        }
    }

    fn read(&mut self, cluster: &mut Cluster) {
        let seen = cluster.nodes[self.at].seen(self.connection).into_iter();
        self.acknowledged.extend(seen.filter_map(|seen| match seen {
            Seen::PubRec(id, 0) => Some(id),
            _ => None,
        }));
    }
}

struct Run {
    cluster: Cluster,
    device: Device,
    publishers: Vec<Publisher>,
    going: usize,
    /// Whether the victim has been terminated, so that the client no longer connects to it.
    is_gone: bool,
    /// The number of steps left until the other nodes detect the failure.
    unnoticed: Option<usize>,
    /// Whether the killed node may have held the client's session, so that messages may be lost.
    may_lack: bool,
}

impl Run {
    fn new(story: &Story) -> Self {
        let mut cluster = Cluster::new(3, story.seed);
        let mut device = Device::new(&mut cluster, 0, lasting("d"));
        cluster.run(100);
        device.read(&mut cluster);
        device.send(&mut cluster, subscribe("t/#", Qos::ExactlyOnce));
        cluster.run(300);
        let publishers = (0..3).map(|at| Publisher::new(&mut cluster, at)).collect();
        cluster.run(300);
        cluster.loss_percent = story.loss_percent;
        Self {
            cluster,
            device,
            publishers,
            going: story.going.0,
            is_gone: false,
            unnoticed: None,
            may_lack: false,
        }
    }

    fn go(&mut self, to: usize) {
        let to = if self.is_gone && to == self.going { (to + 1) % 3 } else { to };
        self.device.go(&mut self.cluster, to);
    }

    /// Terminates the victim, and moves the client to another node if it is connected to the victim.
    fn end(&mut self, end: End, unnoticed: usize) {
        let going = self.going;
        self.is_gone = true;
        match end {
            End::Killed => {
                self.may_lack =
                    self.device.at == going || self.cluster.nodes[going].clients.find("d").is_some();
                self.cluster.end(going);
                self.unnoticed = Some(unnoticed);
            }
            End::Stopped => {
                let node = &mut self.cluster.nodes[going];
                node.clients.stop(node.now, &mut node.exchange);
            }
        }
        if self.device.at == going {
            self.go(going);
        }
    }

    /// Kills the victim once its graceful shutdown is complete.
    fn let_go(&mut self) {
        let node = &self.cluster.nodes[self.going];
        if !self.cluster.is_down(self.going) && node.clients.has_parted(&node.exchange) {
            self.cluster.kill(self.going);
        }
    }

    /// Publishes from a random node, delivers a few requests and responses, and sometimes lets the client
    /// read.
    fn step(&mut self) {
        let from = self.cluster.random(3) as usize;
        self.publishers[from].publish(&mut self.cluster, SENT_MAX - 1);
        let steps = self.cluster.random(6) as usize;
        self.cluster.run(steps);
        if self.cluster.random(3) == 0 {
            self.device.read(&mut self.cluster);
        }
        self.let_go();
        if let Some(left) = self.unnoticed {
            self.unnoticed = left.checked_sub(1);
            if left == 0 {
                self.cluster.tell();
            }
        }
    }

    /// Runs without message loss until the cluster has recovered.
    fn settle(&mut self) {
        self.cluster.loss_percent = 0;
        let end = self.cluster.nodes[0].now.at + SETTLED_WITHIN;
        while self.cluster.nodes[0].now.at < end {
            self.cluster.run(20);
            self.let_go();
            self.device.read(&mut self.cluster);
            self.publishers.iter_mut().for_each(|publisher| publisher.read(&mut self.cluster));
            // A delayed claim from an earlier connection may have taken the session, so reconnect.
            let at = self.device.at;
            if self.cluster.nodes[at].closed.contains(&self.device.connection) {
                self.go(at);
            }
        }
    }

    fn check(&self) -> Result<(), TestCaseError> {
        let sessions = &self.device.sessions;
        prop_assert!(sessions.iter().skip(1).all(|is_present| *is_present), "{:?}", sessions);
        for publisher in &self.publishers {
            let topic = format!("t/{}", publisher.at);
            let got: Vec<u16> = self
                .device
                .got
                .iter()
                .filter(|got| got.topic == topic)
                .map(|got| got.text().parse().unwrap())
                .collect();
            prop_assert!(got.is_sorted_by(|one, next| one < next), "from {}: {:?}", publisher.at, got);
            let is_here = !self.cluster.is_down(publisher.at);
            prop_assert!(!is_here || got.last() == Some(&publisher.sent), "{:?} from {}", got, publisher.at);
            let lacking: Vec<&u16> = publisher.acknowledged.iter().filter(|id| !got.contains(id)).collect();
            prop_assert!(self.may_lack || lacking.is_empty(), "from {}: {:?}", publisher.at, lacking);
        }
        Ok(())
    }
}

fn follow(story: &Story) -> Result<(), TestCaseError> {
    let mut run = Run::new(story);
    let (_, during, after) = story.going;
    for (at, (to, steps, is_lost)) in story.hops.iter().copied().enumerate() {
        if is_lost {
            run.device.read(&mut run.cluster);
            run.cluster.nodes[run.device.at].lose(run.device.connection);
        }
        run.go(to);
        for step in 0..steps.max(if at == during { after + 1 } else { 0 }) {
            run.step();
            if (at, step) == (during, after) {
                run.end(story.end, story.unnoticed);
            }
        }
    }
    while run.unnoticed.is_some() {
        run.step();
    }
    run.settle();
    for publisher in &mut run.publishers {
        publisher.publish(&mut run.cluster, SENT_MAX);
    }
    run.settle();
    run.check()
}

/// Steps the cluster until `is_done` holds for the device.
fn wait_for(cluster: &mut Cluster, device: &mut Device, has_heard: impl Fn(&Device) -> bool) {
    while !has_heard(device) {
        cluster.run(1);
        device.read(cluster);
    }
}

#[test]
fn what_a_client_was_told_holds_though_its_node_dies_at_once() {
    for seed in 0..60 {
        let mut cluster = Cluster::new(3, seed);
        let mut watcher = Device::new(&mut cluster, 2, lasting("watcher"));
        cluster.run(100);
        watcher.send(&mut cluster, subscribe("w", Qos::AtLeastOnce));
        cluster.run(100);
        let connect = Connect { will: Some(will("w", 0)), ..lasting("d") };
        let mut device = Device::new(&mut cluster, 0, connect);
        wait_for(&mut cluster, &mut device, |device| device.sessions.len() == 1);
        let mut at = 0;
        if seed % 3 > 0 {
            device.send(&mut cluster, subscribe("t/#", Qos::ExactlyOnce));
            wait_for(&mut cluster, &mut device, |device| device.granted == 1);
        }
        if seed % 3 == 2 {
            at = 1;
            device.go(&mut cluster, at);
            wait_for(&mut cluster, &mut device, |device| device.sessions.len() == 2);
        }
        cluster.kill(at);
        for _ in 0..130 {
            cluster.pass(Duration::from_millis(100));
            cluster.run(20);
            watcher.read(&mut cluster);
        }
        // One will for each connection that ended without a DISCONNECT.
        assert_eq!(watcher.got.len(), 1 + at, "the will is published, seed {seed}");
        device.go(&mut cluster, 2 - at);
        cluster.run(500);
        device.read(&mut cluster);
        assert_eq!(device.sessions.last(), Some(&true), "seed {seed}");
        let subscriptions = cluster.nodes[2 - at].clients.find("d").unwrap().subscriptions;
        assert_eq!(subscriptions, usize::from(seed % 3 > 0), "seed {seed}");
    }
}

#[test]
fn a_message_after_the_death_of_a_node_is_not_taken_for_an_earlier_one() {
    let mut cluster = Cluster::new(3, 1);
    let mut device = Device::new(&mut cluster, 0, lasting("d"));
    cluster.run(100);
    device.read(&mut cluster);
    device.send(&mut cluster, subscribe("t/#", Qos::ExactlyOnce));
    let mut publisher = Publisher::new(&mut cluster, 1);
    cluster.run(300);
    (0..5).for_each(|_| publisher.publish(&mut cluster, 5));
    cluster.run(100);
    // The client receives five messages, but its node dies before the PUBREL, so the client keeps their
    // packet IDs.
    cluster.kill(0);
    device.go(&mut cluster, 2);
    cluster.run(500);
    (0..20).for_each(|_| publisher.publish(&mut cluster, 25));
    cluster.run(500);
    device.read(&mut cluster);
    let got: Vec<String> = device.got.iter().map(Got::text).collect();
    assert_eq!(got, (1..=25).map(|number| number.to_string()).collect::<Vec<_>>());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, failure_persistence: None, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_client_gets_nothing_twice_though_a_node_is_killed(story in story(End::Killed)) {
        follow(&story)?;
    }

    #[test]
    fn a_client_gets_each_message_once_though_a_node_stops(story in story(End::Stopped)) {
        follow(&story)?;
    }
}
