//! Tests in which a client moves between nodes while one of them is killed or shut down gracefully.

use std::collections::BTreeSet;
use std::time::Duration;

use phalanx_mqtt::{Connect, ConnectionId, Packet};
use phalanx_topics::Qos;
use proptest::prelude::*;
use proptest::test_runner::TestCaseError;

use crate::cluster::{Cluster, Device};
use crate::kit::{numbered, persistent, transient};
use crate::migration::{subscribe, will};
use crate::packets::{ReceivedMessage, ServerPacket};

/// The number of messages that each publisher sends. It does not exceed the server's Receive Maximum. All but
/// the last message are sent while the client reconnects from node to node, and the last one is sent
/// afterwards.
const SENT_MAX: u16 = 31;

/// The time within which the cluster recovers from the loss of a node.
const RECOVERY_TIME: Duration = Duration::from_secs(15);

/// How a node is terminated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Termination {
    Killed,
    Stopped,
}

/// One test case: how the client reconnects from node to node, and which node fails meanwhile.
#[derive(Debug, Clone)]
struct Scenario {
    seed: u64,
    loss_percent: u64,
    /// The client's moves between nodes. Each has the destination node, the number of test steps to run
    /// there, and whether the previous connection is lost before the move.
    hops: Vec<(usize, usize, bool)>,
    /// Which node is terminated and when: the node's index, the index of the client's move between nodes, and
    /// the step within that move.
    victim: (usize, usize, usize),
    end: Termination,
    /// The number of steps until the other nodes detect the failure.
    unnoticed: usize,
}

fn any_scenario(end: Termination) -> impl Strategy<Value = Scenario> {
    let hops = proptest::collection::vec((0..3_usize, 0..60_usize, any::<bool>()), 1..8);
    let victim = (0..3_usize, 0..8_usize, 0..60_usize);
    (any::<u64>(), 0..20_u64, hops, victim, 0..200_usize).prop_map(
        move |(seed, loss_percent, hops, victim, unnoticed)| Scenario {
            seed,
            loss_percent,
            hops,
            victim,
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
        let connection = Device::new(cluster, at, transient(&format!("p{at}"))).connection;
        Self { at, connection, sent: 0, acknowledged: BTreeSet::new() }
    }

    fn publish(&mut self, cluster: &mut Cluster, limit: u16) {
        if self.sent < limit && !cluster.is_down(self.at) {
            self.sent += 1;
            let topic = format!("t/{}", self.at);
            let publish = numbered(&topic, self.sent.to_string(), Qos::ExactlyOnce, self.sent);
            cluster.nodes[self.at].send(self.connection, Packet::Publish(publish));
        }
    }

    fn read(&mut self, cluster: &mut Cluster) {
        let seen = cluster.nodes[self.at].seen(self.connection).into_iter();
        self.acknowledged.extend(seen.filter_map(|seen| match seen {
            ServerPacket::PubRec(id, 0) => Some(id),
            _ => None,
        }));
    }
}

struct Run {
    cluster: Cluster,
    device: Device,
    publishers: Vec<Publisher>,
    victim: usize,
    /// Whether the node that the test takes down has already been terminated. The client then no longer
    /// connects to that node.
    is_gone: bool,
    /// The number of steps left until the other nodes detect the failure.
    unnoticed: Option<usize>,
    /// Whether messages are allowed to be lost, because the killed node may have held the client's session.
    may_lose: bool,
}

impl Run {
    fn new(scenario: &Scenario) -> Self {
        let mut cluster = Cluster::new(3, scenario.seed);
        let mut device = Device::new(&mut cluster, 0, persistent("d"));
        cluster.run(100);
        device.read(&mut cluster);
        device.send(&mut cluster, subscribe("t/#", Qos::ExactlyOnce));
        cluster.run(300);
        let publishers = (0..3).map(|at| Publisher::new(&mut cluster, at)).collect();
        cluster.run(300);
        cluster.loss_percent = scenario.loss_percent;
        Self {
            cluster,
            device,
            publishers,
            victim: scenario.victim.0,
            is_gone: false,
            unnoticed: None,
            may_lose: false,
        }
    }

    fn reconnect(&mut self, to: usize) {
        let to = if self.is_gone && to == self.victim { (to + 1) % 3 } else { to };
        self.device.reconnect(&mut self.cluster, to);
    }

    /// Terminates the victim, and moves the client to another node if it is connected to the victim.
    fn terminate(&mut self, termination: Termination, unnoticed: usize) {
        let victim = self.victim;
        self.is_gone = true;
        match termination {
            Termination::Killed => {
                self.may_lose =
                    self.device.at == victim || self.cluster.nodes[victim].clients.find("d").is_some();
                self.cluster.kill_silently(victim);
                self.unnoticed = Some(unnoticed);
            }
            Termination::Stopped => {
                let node = &mut self.cluster.nodes[victim];
                node.clients.stop(node.now, &mut node.exchange);
            }
        }
        if self.device.at == victim {
            self.reconnect(victim);
        }
    }

    /// Kills the node that the test is shutting down, once its graceful shutdown is complete.
    fn finish_shutdown(&mut self) {
        let node = &self.cluster.nodes[self.victim];
        if !self.cluster.is_down(self.victim) && node.clients.has_parted(&node.exchange) {
            self.cluster.kill(self.victim);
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
        self.finish_shutdown();
        if let Some(left) = self.unnoticed {
            self.unnoticed = left.checked_sub(1);
            if left == 0 {
                self.cluster.update_membership();
            }
        }
    }

    /// Runs without message loss until the cluster has recovered.
    fn settle(&mut self) {
        self.cluster.loss_percent = 0;
        let end = self.cluster.nodes[0].now.at + RECOVERY_TIME;
        while self.cluster.nodes[0].now.at < end {
            self.cluster.run(20);
            self.finish_shutdown();
            self.device.read(&mut self.cluster);
            self.publishers.iter_mut().for_each(|publisher| publisher.read(&mut self.cluster));
            // A delayed claim from an earlier connection may have taken the session, so reconnect.
            let at = self.device.at;
            if self.cluster.nodes[at].closed.contains(&self.device.connection) {
                self.reconnect(at);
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
                .received
                .iter()
                .filter(|got| got.topic == topic)
                .map(|got| got.text().parse().unwrap())
                .collect();
            prop_assert!(got.is_sorted_by(|one, next| one < next), "from {}: {:?}", publisher.at, got);
            let is_here = !self.cluster.is_down(publisher.at);
            prop_assert!(!is_here || got.last() == Some(&publisher.sent), "{:?} from {}", got, publisher.at);
            let missing: Vec<&u16> = publisher.acknowledged.iter().filter(|id| !got.contains(id)).collect();
            prop_assert!(self.may_lose || missing.is_empty(), "from {}: {:?}", publisher.at, missing);
        }
        Ok(())
    }
}

fn run_scenario(scenario: &Scenario) -> Result<(), TestCaseError> {
    let mut run = Run::new(scenario);
    let (_, during, after) = scenario.victim;
    for (at, (to, steps, is_lost)) in scenario.hops.iter().copied().enumerate() {
        if is_lost {
            run.device.read(&mut run.cluster);
            run.cluster.nodes[run.device.at].lose(run.device.connection);
        }
        run.reconnect(to);
        for step in 0..steps.max(if at == during { after + 1 } else { 0 }) {
            run.step();
            if (at, step) == (during, after) {
                run.terminate(scenario.end, scenario.unnoticed);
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
fn wait_for(cluster: &mut Cluster, device: &mut Device, is_done: impl Fn(&Device) -> bool) {
    while !is_done(device) {
        cluster.run(1);
        device.read(cluster);
    }
}

#[test]
fn session_survives_the_failure_of_the_node_that_a_claim_was_redirected_to() {
    let hops = vec![(1, 13, true), (0, 32, false), (2, 29, false), (0, 0, false)];
    let (seed, victim) = (1_003_087_107_396_088_454, (2, 3, 30));
    run_scenario(&Scenario { seed, loss_percent: 8, hops, victim, end: Termination::Killed, unnoticed: 0 })
        .unwrap();
}

#[test]
fn acknowledged_session_state_survives_an_immediate_node_failure() {
    for seed in 0..60 {
        let mut cluster = Cluster::new(3, seed);
        let mut watcher = Device::new(&mut cluster, 2, persistent("watcher"));
        cluster.run(100);
        watcher.send(&mut cluster, subscribe("w", Qos::AtLeastOnce));
        cluster.run(100);
        let connect = Connect { will: Some(will("w", 0)), ..persistent("d") };
        let mut device = Device::new(&mut cluster, 0, connect);
        wait_for(&mut cluster, &mut device, |device| device.sessions.len() == 1);
        let mut at = 0;
        if seed % 3 > 0 {
            device.send(&mut cluster, subscribe("t/#", Qos::ExactlyOnce));
            wait_for(&mut cluster, &mut device, |device| device.granted == 1);
        }
        if seed % 3 == 2 {
            at = 1;
            device.reconnect(&mut cluster, at);
            wait_for(&mut cluster, &mut device, |device| device.sessions.len() == 2);
        }
        cluster.kill(at);
        for _ in 0..130 {
            cluster.advance(Duration::from_millis(100));
            cluster.run(20);
            watcher.read(&mut cluster);
        }
        // One will for each connection that ended without a DISCONNECT.
        assert_eq!(watcher.received.len(), 1 + at, "the will is published, seed {seed}");
        device.reconnect(&mut cluster, 2 - at);
        cluster.run(500);
        device.read(&mut cluster);
        assert_eq!(device.sessions.last(), Some(&true), "seed {seed}");
        let subscriptions = cluster.nodes[2 - at].clients.find("d").unwrap().subscriptions;
        assert_eq!(subscriptions, usize::from(seed % 3 > 0), "seed {seed}");
    }
}

#[test]
fn message_after_failover_is_not_mistaken_for_a_duplicate() {
    let mut cluster = Cluster::new(3, 1);
    let mut device = Device::new(&mut cluster, 0, persistent("d"));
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
    device.reconnect(&mut cluster, 2);
    cluster.run(500);
    (0..20).for_each(|_| publisher.publish(&mut cluster, 25));
    cluster.run(500);
    device.read(&mut cluster);
    let got: Vec<String> = device.received.iter().map(ReceivedMessage::text).collect();
    assert_eq!(got, (1..=25).map(|number| number.to_string()).collect::<Vec<_>>());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn client_gets_no_duplicates_when_a_node_is_killed(story in any_scenario(Termination::Killed)) {
        run_scenario(&story)?;
    }

    #[test]
    fn client_gets_each_message_once_when_a_node_shuts_down(story in any_scenario(Termination::Stopped)) {
        run_scenario(&story)?;
    }
}
