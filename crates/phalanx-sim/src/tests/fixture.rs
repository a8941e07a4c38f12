//! A cluster under writes, with the events that a test applies to it and an operator who resolves their effects.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use phalanx::{Control, StateMode, StateStatus, Transaction};
use tokio::time::{sleep, timeout};

use crate::network::Condition;
use crate::sampler::{disagreement, misplaced};
use crate::world::disk::Image;
use crate::world::random::stream;
use crate::{Cluster, Effect, Entry, Sim};

pub(super) const SECOND: Duration = Duration::from_secs(1);

/// The time that a cluster without faults gets to converge, before the operator acts.
const CONVERGES_WITHIN: Duration = Duration::from_secs(60);

/// The time after which a graceful stop ends in a kill, as under a service manager.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

const KEYS: &str = "write/";

type Keys = BTreeSet<String>;

/// The control nodes of a cluster. They are numbered from 1, the durable ones first.
#[derive(Debug, Clone, Copy)]
pub(super) struct Shape {
    pub(super) durable: usize,
    pub(super) in_memory: usize,
    pub(super) is_strict: bool,
}

impl Shape {
    pub(super) fn nodes(self) -> std::ops::RangeInclusive<usize> {
        1..=self.durable + self.in_memory
    }

    /// Returns a simulation with one worker, whose control nodes start only at an [`Event::Start`].
    pub(super) fn sim(self) -> Sim {
        Sim { quiet_time: Duration::ZERO, ..crate::cluster() }
            .controls(self.nodes().count())
            .workers(1)
            .starts(|_, _| SECOND)
            .control(move |builder, _| {
                if self.is_strict { builder.strict_state() } else { builder }.expected_controls(1)
            })
    }
}

#[derive(Debug, Clone)]
pub(super) enum Event {
    /// Starts a node, or ends the hang of its disk.
    Start(usize),
    /// Stops these nodes gracefully, at the same time.
    Stop(Vec<usize>),
    Crash(usize),
    Hang(usize),
    /// Replaces any partition by one that separates these nodes from all others.
    Cut(Vec<usize>),
    /// Kills a node and erases its disk.
    Reinstall(usize),
    /// Kills a node and returns its disk to the backup with this index.
    Restore(usize, usize),
}

/// A command that `phalanx doctor` recommends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Remedy {
    Create,
    Recover,
    Keep,
    Merge,
}

pub(super) struct Fixture {
    pub(super) shape: Shape,
    pub(super) random: fastrand::Rng,
    pub(super) backups: BTreeMap<usize, Vec<Image>>,
    cluster: Cluster,
    acknowledged: Arc<Mutex<Keys>>,
    /// The keys that were acknowledged before a replica was destroyed, which may have been their only copy.
    at_risk: Keys,
    /// The keys that each durable node has known to be committed, since its disk was last replaced.
    held: BTreeMap<usize, Keys>,
}

fn name(node: usize) -> String {
    format!("control-{node}")
}

impl Fixture {
    /// Creates the cluster state on node 1, as `phalanx init` does.
    pub(super) async fn new(cluster: Cluster, shape: Shape) -> Self {
        for node in shape.nodes() {
            let machine = cluster.world.machine(&name(node));
            machine.hold();
            machine.disk.lock().is_unused = node > shape.durable;
        }
        let (backups, acknowledged, at_risk, held) = Default::default();
        let random = stream(cluster.world.seed, &format!("{shape:?}"));
        let mut fixture = Self { shape, random, backups, cluster, acknowledged, at_risk, held };
        fixture.log(format_args!("seed {} of {shape:?}", fixture.cluster.world.seed));
        fixture.apply(Event::Start(1)).await;
        if shape.is_strict {
            fixture.command(1, Remedy::Create).await;
        }
        fixture.converge(&[1]).await.unwrap();
        fixture
    }

    #[expect(clippy::print_stdout, reason = "a failed test shows its events")]
    fn log(&self, line: std::fmt::Arguments<'_>) {
        println!("{:8.3} {line}", self.cluster.elapsed().as_secs_f64());
    }

    pub(super) fn control(&self, node: usize) -> Control {
        self.cluster.control(node).unwrap()
    }

    pub(super) fn status(&self, node: usize) -> StateStatus {
        self.control(node).consensus().local_status()
    }

    fn image(&self, node: usize) -> Image {
        self.cluster.world.machine(&name(node)).disk.lock().image.clone()
    }

    pub(super) fn back_up(&mut self, node: usize) {
        let image = self.image(node);
        self.backups.entry(node).or_default().push(image);
        self.log(format_args!("backup {} of {node}", self.backups[&node].len() - 1));
    }

    pub(super) async fn apply(&mut self, event: Event) {
        self.sample().await;
        self.log(format_args!("{event:?}"));
        let world = self.cluster.world.clone();
        world.history.record(&Entry::FaultBegan(format!("{event:?}")));
        match event {
            Event::Start(node) => self.start(node).await,
            Event::Stop(nodes) => {
                let stops = nodes.iter().map(async |node| {
                    self.hold(*node);
                    let is_late = timeout(STOP_TIMEOUT, world.shut_down(&name(*node))).await.is_err();
                    world.end(&name(*node), is_late);
                });
                futures_util::future::join_all(stops).await;
                nodes.into_iter().for_each(|node| self.kill(node));
            }
            Event::Crash(node) => self.kill(node),
            Event::Hang(node) => world.process(&name(node)).iter().for_each(|it| it.gate.hang_disk(true)),
            Event::Cut(nodes) => {
                let from: BTreeSet<_> = nodes.iter().map(|node| world.machine(&name(*node)).ip).collect();
                let to = world.machines.values().map(|it| it.ip).filter(|ip| !from.contains(ip)).collect();
                world.network.end(0);
                world.network.begin(0, Condition { effect: Effect::Cut, from, to, both_ways: true });
            }
            Event::Reinstall(node) => self.replace_disk(node, Image::new()),
            Event::Restore(node, backup) => self.replace_disk(node, self.backups[&node][backup].clone()),
        }
    }

    fn hold(&self, node: usize) {
        let machine = self.cluster.world.machine(&name(node));
        if !machine.is_held() {
            machine.hold();
        }
    }

    fn kill(&mut self, node: usize) {
        self.hold(node);
        self.cluster.world.end(&name(node), true);
        if node > self.shape.durable && !self.shape.is_strict {
            self.at_risk = self.acknowledged();
        }
    }

    fn replace_disk(&mut self, node: usize, image: Image) {
        self.kill(node);
        self.cluster.world.machine(&name(node)).disk.lock().image = image;
        self.held.remove(&node);
        self.at_risk = self.acknowledged();
    }

    async fn start(&mut self, node: usize) {
        let (cluster, acknowledged) = (self.cluster.clone(), self.acknowledged.clone());
        if let Some(process) = cluster.world.process(&name(node)) {
            return process.gate.hang_disk(false);
        }
        cluster.world.machine(&name(node)).release();
        cluster.world.clone().ensure_running(name(node)).await;
        let control = self.control(node);
        control.consensus().opened().await;
        // After a crash, a node may no longer know that its last entries were committed.
        let keys = self.keys(node).await.unwrap();
        self.held.entry(node).or_default().retain(|key| keys.contains(key));
        self.cluster.run_on(&name(node), async move {
            loop {
                let key = format!("{KEYS}{node}@{:07}", cluster.elapsed().as_millis());
                if control.consensus().commit(Transaction::new().put(key.as_str(), "")).await.is_ok() {
                    acknowledged.lock().unwrap().insert(key);
                }
                sleep(2 * SECOND).await;
            }
        });
    }

    /// Ends all faults.
    pub(super) async fn heal(&mut self) {
        self.apply(Event::Cut(Vec::new())).await;
        let mut nodes: Vec<_> = self.shape.nodes().collect();
        self.random.shuffle(&mut nodes);
        for node in nodes {
            self.apply(Event::Start(node)).await;
            sleep(Duration::from_millis(self.random.u64(..4_000))).await;
        }
    }

    pub(super) fn acknowledged(&self) -> Keys {
        self.acknowledged.lock().unwrap().clone()
    }

    /// Returns the workload's keys in a node's replica, unless the node is down or its disk hangs.
    pub(super) async fn keys(&self, node: usize) -> Option<Keys> {
        let control = self.cluster.control(node)?;
        let entries = timeout(SECOND / 1_000, control.consensus().local_entries(KEYS.to_owned())).await;
        Some(entries.ok()?.ok()?.into_iter().map(|entry| entry.key).collect())
    }

    async fn sample(&mut self) {
        for node in 1..=self.shape.durable {
            let keys = self.keys(node).await.unwrap_or_default();
            self.held.entry(node).or_default().extend(keys);
        }
    }

    /// Waits until `nodes` have one leader and as many voters as possible, and each of them can write.
    pub(super) async fn converge(&self, nodes: &[usize]) -> Result<(), String> {
        let deadline = self.cluster.elapsed() + CONVERGES_WITHIN;
        loop {
            sleep(SECOND).await;
            match self.check_converged(nodes).await {
                Err(_) if self.cluster.elapsed() < deadline => {}
                outcome => return outcome,
            }
        }
    }

    async fn check_converged(&self, nodes: &[usize]) -> Result<(), String> {
        let durable = nodes.iter().filter(|node| **node <= self.shape.durable).count();
        let leader = self.status(nodes[0]).leader;
        for node in nodes {
            let status = self.status(*node);
            let voters = status.members.iter().filter(|it| it.is_voter && it.is_reachable).count();
            let is_converged = leader.is_some()
                && status.leader == leader
                && (status.rivals.is_empty() && status.forked.is_empty())
                && voters >= durable - (1 - durable % 2)
                && self.control(*node).consensus().check_writable().await.is_ok();
            if !is_converged {
                return Err(nodes.iter().map(|node| format!("\n{node}: {:?}", self.status(*node))).collect());
            }
        }
        if nodes.len() < self.shape.nodes().count() {
            return Ok(());
        }
        disagreement(&self.cluster.world).or(misplaced(&self.cluster.world, false).await).map_or(Ok(()), Err)
    }

    pub(super) async fn command(&mut self, node: usize, remedy: Remedy) {
        self.sample().await;
        let control = self.control(node);
        let outcome = match remedy {
            Remedy::Create => format!("{:?}", control.consensus().create().await),
            Remedy::Recover => format!("{:?}", control.consensus().recover().await),
            Remedy::Keep => format!("{:?}", control.consensus().keep().await),
            Remedy::Merge => format!("{:?}", control.consensus().absorb_rivals().await),
        };
        self.log(format_args!("{remedy:?} on {node}: {outcome}"));
    }

    /// Follows the advice for one node until the cluster converges. Returns the commands that were necessary.
    pub(super) async fn operate(&mut self) -> Vec<Remedy> {
        let (nodes, mut remedies): (Vec<_>, _) = (self.shape.nodes().collect(), Vec::new());
        let node = self.random.usize(1..=self.shape.durable);
        while let Err(problem) = self.converge(&nodes).await {
            self.log(format_args!("{problem}"));
            assert!(remedies.len() < 3, "the cluster has not converged after {remedies:?}");
            let remedy = match self.status(node) {
                StateStatus { mode: StateMode::Unformed, .. } => Remedy::Create,
                StateStatus { leader: None, .. } => Remedy::Recover,
                StateStatus { rivals, .. } if !rivals.is_empty() && self.random.bool() => Remedy::Merge,
                // Without rivals, this makes a worker accept the history.
                _ => Remedy::Keep,
            };
            self.command(node, remedy).await;
            remedies.push(remedy);
        }
        remedies
    }

    /// Checks that all replicas are equal, and returns the acknowledged keys that they lack.
    pub(super) async fn missing(&self) -> Keys {
        let (acknowledged, mut missing) = (self.acknowledged(), BTreeSet::new());
        self.control(1).consensus().compare_replicas().await.unwrap();
        for node in self.shape.nodes() {
            self.control(node).consensus().catch_up().await.unwrap();
            let status = self.status(node);
            assert!(status.has_epochs && status.forked.is_empty(), "{status:?}");
            assert_eq!(status.is_strict, self.shape.is_strict);
            missing.insert(&acknowledged - &self.keys(node).await.unwrap());
        }
        assert!(!acknowledged.is_empty() && missing.len() == 1, "the replicas differ: {missing:?}");
        missing.pop_first().unwrap()
    }

    /// Returns whether a key has outlived every replica that was destroyed.
    pub(super) fn has_survived(&self, key: &str) -> bool {
        !self.at_risk.contains(key) || self.held.values().any(|keys| keys.contains(key))
    }

    /// Checks that `keys` are in the snapshots that nodes saved before discarding them, and that this is reported.
    pub(super) fn assert_saved(&self, keys: &Keys) {
        let values = self.shape.nodes().flat_map(|node| self.image(node));
        let saved: Vec<u8> =
            values.filter(|(name, _)| name.contains("discarded")).flat_map(|it| it.1).collect();
        let saved = String::from_utf8_lossy(&saved);
        let lost: Vec<_> = keys.iter().filter(|key| !saved.contains(*key)).collect();
        assert!(lost.is_empty(), "acknowledged writes were lost silently: {lost:?}");
        assert!(
            keys.is_empty() || self.status(1).conflicts > 0,
            "discarded writes are not reported: {keys:?}"
        );
    }
}
