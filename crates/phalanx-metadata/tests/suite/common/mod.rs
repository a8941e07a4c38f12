//! A cluster of real cores in virtual time, on a network that drops, duplicates and reorders messages and can
//! be partitioned.
#![allow(clippy::unwrap_used, dead_code, reason = "a test fails by panicking, and no test uses every helper")]

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bytes::Bytes;
use phalanx_base::{Boot, Generation, NodeId};
use phalanx_metadata::{
    Entry, Key, LOGS_MAX, Limits, MESSAGE_BYTES_MAX, Message, Metadata, MetadataConfig, Order, Rule, Stamp,
    Table,
};

/// The wall time at which all tests begin, in milliseconds since the Unix epoch.
pub(crate) const START_UNIX_MS: u64 = 1_700_000_000_000;

/// The faults that the network injects.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Faults {
    pub(crate) loss_percent: u64,
    pub(crate) repeat_percent: u64,
    /// The maximum random latency of a message in milliseconds. It causes reordering.
    pub(crate) latency_ms_max: u64,
}

pub(crate) struct Node {
    pub(crate) core: Metadata,
    /// How far the node's wall clock is ahead of the true time.
    pub(crate) skew_ms: i64,
    side: u8,
}

/// A message in flight: its arrival time, serial number, sender, recipient and bytes.
type InFlight = (Duration, u64, NodeId, NodeId, Bytes);

pub(crate) struct Cluster {
    pub(crate) config: MetadataConfig,
    pub(crate) faults: Faults,
    pub(crate) nodes: BTreeMap<NodeId, Node>,
    /// The nodes in the roster, with their generations.
    pub(crate) roster: BTreeMap<NodeId, Generation>,
    pub(crate) bytes_sent: u64,
    pub(crate) messages_sent: u64,
    pub(crate) largest_message: usize,
    pub(crate) refused: Vec<String>,
    begin: Instant,
    elapsed: Duration,
    in_flight: BTreeSet<InFlight>,
    random: u64,
    serial: u64,
}

pub(crate) fn id(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

pub(crate) fn table(name: &str) -> Table {
    Table::new(name).unwrap()
}

pub(crate) fn key(table_name: &str, name: &str) -> Key {
    Key::new(table(table_name), name).unwrap()
}

pub(crate) fn config() -> MetadataConfig {
    let tables = [("own", Rule::Single), ("jobs", Rule::LastWriter), ("places", Rule::Greatest)];
    let tables = tables.map(|(name, rule)| (table(name), rule)).into_iter().collect();
    MetadataConfig { tables, limits: Limits::default() }
}

/// An owned copy of the metadata entry that won conflict resolution for a key.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Seen {
    pub(crate) key: Key,
    pub(crate) value: Bytes,
    pub(crate) timestamp: Stamp,
    pub(crate) order: Order,
}

fn seen(entry: &Entry<'_>) -> Seen {
    let (key, value, timestamp) = (entry.key.clone(), entry.value.clone(), entry.stamp.clone());
    Seen { key, value, timestamp, order: entry.order }
}

impl Cluster {
    pub(crate) fn new(config: MetadataConfig, seed: u64) -> Self {
        #[allow(
            clippy::disallowed_methods,
            reason = "the only way to get an instant; all time is virtual from here"
        )]
        let begin = Instant::now();
        Self {
            config,
            faults: Faults::default(),
            nodes: BTreeMap::new(),
            roster: BTreeMap::new(),
            bytes_sent: 0,
            messages_sent: 0,
            largest_message: 0,
            refused: Vec::new(),
            begin,
            elapsed: Duration::ZERO,
            in_flight: BTreeSet::new(),
            random: seed,
            serial: 0,
        }
    }

    fn random(&mut self, below: u64) -> u64 {
        self.random =
            self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) % below.max(1)
    }

    pub(crate) fn now(&self) -> Instant {
        self.begin + self.elapsed
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.elapsed
    }

    pub(crate) fn unix_ms(&self, node: &NodeId) -> u64 {
        let skew = self.nodes.get(node).map_or(0, |node| node.skew_ms);
        (START_UNIX_MS + self.elapsed.as_millis() as u64).saturating_add_signed(skew)
    }

    /// Starts a node and adds it to the roster. No node learns of that before [`Self::notify`].
    pub(crate) fn start(&mut self, name: &str, generation: u64, skew_ms: i64) {
        let boot = Boot { node: id(name), generation: Generation::from_u64(generation) };
        self.roster.insert(boot.node.clone(), boot.generation);
        let unix_ms = self.unix_ms(&boot.node).saturating_add_signed(skew_ms);
        let seed = self.random(u64::MAX);
        let core = Metadata::new(boot.clone(), self.config.clone(), self.now(), unix_ms, seed);
        self.nodes.insert(boot.node, Node { core, skew_ms, side: 0 });
    }

    pub(crate) fn start_all(&mut self, names: &[&str]) {
        names.iter().for_each(|name| self.start(name, 1, 0));
        self.notify();
    }

    /// Sets a node's wall clock `skew_ms` ahead of the true time.
    pub(crate) fn set_clock(&mut self, name: &str, skew_ms: i64) {
        self.nodes.get_mut(&id(name)).unwrap().skew_ms = skew_ms;
    }

    /// Stops all nodes, and restarts them from their snapshots. They get no roster or links before
    /// [`Self::notify`].
    pub(crate) fn restart_all(&mut self, generation: u64, stopped_for: Duration) {
        let names: Vec<NodeId> = self.nodes.keys().cloned().collect();
        let stored =
            names.iter().map(|name| self.with(name.as_str(), |core, _, unix_ms| core.snapshot(unix_ms)));
        let stored: Vec<Bytes> = stored.collect();
        names.iter().for_each(|name| self.kill(name.as_str()));
        self.run_for(stopped_for);
        for (name, stored) in names.iter().zip(&stored) {
            self.start(name.as_str(), generation, 0);
            self.with(name.as_str(), |core, now, unix_ms| core.restore(now, unix_ms, stored)).unwrap();
        }
    }

    /// Stops a node abruptly, and leaves it in the roster.
    pub(crate) fn kill(&mut self, name: &str) {
        self.nodes.remove(&id(name));
        self.notify();
    }

    /// Partitions the network by `side_of`, and closes the links between different sides.
    pub(crate) fn split(&mut self, side_of: impl Fn(&NodeId) -> u8) {
        self.nodes.iter_mut().for_each(|(id, node)| node.side = side_of(id));
        self.notify();
    }

    fn linked(&self, a: &NodeId, b: &NodeId) -> bool {
        matches!((self.nodes.get(a), self.nodes.get(b)), (Some(a), Some(b)) if a.side == b.side)
    }

    /// Tells every node the roster, which live nodes it can reach on its side of any network partition, and
    /// which of its links are up.
    pub(crate) fn notify(&mut self) {
        let known: Vec<Boot> = self
            .roster
            .iter()
            .map(|(node, generation)| Boot { node: node.clone(), generation: *generation })
            .collect();
        let (now, ids): (_, Vec<NodeId>) = (self.now(), self.nodes.keys().cloned().collect());
        for node in &ids {
            let reached: Vec<NodeId> = ids.iter().filter(|other| self.linked(node, other)).cloned().collect();
            let core = &mut self.nodes.get_mut(node).unwrap().core;
            core.handle_roster(now, &known, &reached);
            for other in known.iter().filter(|other| other.node != *node) {
                core.handle_peer_down(&other.node);
                if reached.contains(&other.node) {
                    core.handle_peer_up(now, other);
                }
            }
        }
        self.flush(&ids);
    }

    /// Calls `act` on a running node's core, and sends the resulting messages.
    pub(crate) fn with<T>(&mut self, name: &str, act: impl FnOnce(&mut Metadata, Instant, u64) -> T) -> T {
        let (now, unix_ms) = (self.now(), self.unix_ms(&id(name)));
        let result = act(&mut self.nodes.get_mut(&id(name)).unwrap().core, now, unix_ms);
        self.flush(&[id(name)]);
        result
    }

    pub(crate) fn core(&self, name: &str) -> &Metadata {
        &self.nodes[&id(name)].core
    }

    fn flush(&mut self, touched: &[NodeId]) {
        let mut sent = Vec::new();
        for from in touched {
            let Some(node) = self.nodes.get_mut(from) else { continue };
            sent.extend(
                std::iter::from_fn(|| node.core.poll_transmit()).map(|transmit| (from.clone(), transmit)),
            );
        }
        for (from, transmit) in sent {
            let bytes = transmit.message.encode();
            assert!(bytes.len() <= MESSAGE_BYTES_MAX);
            self.largest_message = self.largest_message.max(bytes.len());
            self.bytes_sent += bytes.len() as u64;
            self.messages_sent += 1;
            let deliveries = 1 + usize::from(self.random(100) < self.faults.repeat_percent);
            for _ in 0..deliveries {
                if self.random(100) >= self.faults.loss_percent {
                    let latency = Duration::from_millis(1 + self.random(self.faults.latency_ms_max));
                    self.serial += 1;
                    let at = self.elapsed + latency;
                    self.in_flight.insert((
                        at,
                        self.serial,
                        from.clone(),
                        transmit.to.clone(),
                        bytes.clone(),
                    ));
                }
            }
        }
    }

    pub(crate) fn run_for(&mut self, time: Duration) {
        let end = self.elapsed + time;
        while self.step(end) {}
        self.elapsed = end;
    }

    /// Runs until `holds` is true, and returns the time that took, or `None` after `limit`.
    pub(crate) fn run_until(&mut self, limit: Duration, holds: impl Fn(&Self) -> bool) -> Option<Duration> {
        let (begin, end) = (self.elapsed, self.elapsed + limit);
        loop {
            if holds(self) {
                return Some(self.elapsed - begin);
            }
            if !self.step(end) {
                self.elapsed = end;
                return holds(self).then(|| end - begin);
            }
        }
    }

    fn step(&mut self, end: Duration) -> bool {
        let timer = self.nodes.values().filter_map(|node| node.core.poll_timeout()).min();
        let timer = timer.map(|at| at.saturating_duration_since(self.begin));
        let flight = self.in_flight.first().map(|flight| flight.0);
        let Some(at) = timer.into_iter().chain(flight).min().filter(|at| *at <= end) else { return false };
        self.elapsed = self.elapsed.max(at);
        let now = self.now();
        let mut touched = Vec::new();
        if flight == Some(at) {
            let (_, _, from, to, bytes) = self.in_flight.pop_first().unwrap();
            if self.linked(&from, &to) {
                self.deliver(&from, &to, &bytes);
                touched.push(to);
            }
        } else {
            for (id, node) in &mut self.nodes {
                if node.core.poll_timeout().is_some_and(|at| at <= now) {
                    let unix_ms = START_UNIX_MS + self.elapsed.as_millis() as u64;
                    node.core.handle_timeout(now, unix_ms.saturating_add_signed(node.skew_ms));
                    assert!(node.core.poll_timeout().unwrap() > now, "the core's timeout does not advance");
                    touched.push(id.clone());
                }
            }
        }
        self.flush(&touched);
        true
    }

    fn deliver(&mut self, from: &NodeId, to: &NodeId, bytes: &[u8]) {
        let (now, unix_ms) = (self.now(), self.unix_ms(to));
        let message = Message::decode(bytes).unwrap();
        let core = &mut self.nodes.get_mut(to).unwrap().core;
        if let Err(refused) = core.handle_message(now, unix_ms, from, message) {
            self.refused.push(refused.to_string());
        }
    }

    pub(crate) fn seen_by(&self, name: &str) -> Vec<Seen> {
        let core = self.core(name);
        ["jobs", "own", "places"]
            .iter()
            .flat_map(|name| {
                let table = table(name);
                core.table(&table).map(|entry| seen(&entry)).collect::<Vec<_>>()
            })
            .collect()
    }

    /// Returns whether all running nodes have the same digest and the same values.
    pub(crate) fn agrees(&self) -> bool {
        let names: Vec<&str> = self.nodes.keys().map(NodeId::as_str).collect();
        names.windows(2).all(|pair| {
            self.core(pair[0]).digest() == self.core(pair[1]).digest()
                && self.seen_by(pair[0]) == self.seen_by(pair[1])
        })
    }

    /// Describes each node's digest and values, for the message of a failed assertion.
    pub(crate) fn describe(&self) -> String {
        let one = |name: &NodeId| {
            format!("{name}: {:?}\n  {:?}", self.core(name.as_str()).digest(), self.seen_by(name.as_str()))
        };
        format!("{:#?}\nrefused: {:?}", self.nodes.keys().map(one).collect::<Vec<_>>(), self.refused)
    }

    pub(crate) fn check_caps(&self) {
        for node in self.nodes.values() {
            let status = node.core.status();
            assert!(status.logs <= LOGS_MAX && status.bytes <= self.config.limits.total_bytes_max);
        }
    }
}
