//! Control nodes on a simulated network, with a failure detector that takes its time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use phalanx_base::{Boot, Entropy, Generation, Lane, NodeId, Spawn};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep};

use super::world::{File, Process, Seeded, TestDisk};
use crate::internal::{
    Consensus, ControlNodes, DEFAULT_QUOTA, MESSAGE_BYTES_MAX, Network, RequestError, Settings,
};
use crate::{ClusterState, StateError, StateMode, StateStatus, Transaction};

/// How long a broken link takes to close, and how long the cluster then takes to declare a node dead.
const LINK_TIMEOUT: Duration = Duration::from_secs(3);
const DETECTION: Duration = Duration::from_secs(5);

/// The nodes are named by single letters.
#[derive(Clone)]
pub(super) struct Cluster(Arc<Mutex<World>>);

pub(super) struct World {
    entropy: Arc<Seeded>,
    began: Instant,
    disks: BTreeMap<char, Arc<TestDisk>>,
    running: BTreeMap<char, Running>,
    /// The broken links in both directions, and since when.
    cuts: BTreeMap<(char, char), Instant>,
    /// The percentage of requests and of responses that are lost.
    pub(super) loss: u64,
    /// The additional time that each message takes.
    pub(super) delay: Duration,
    /// The setting of the nodes that start from now on.
    pub(super) is_strict: bool,
    /// Whether a control node of an unknown version keeps epochs from beginning.
    pub(super) has_absent: bool,
    pub(super) quota: u64,
    pub(super) clock_offsets_ms: BTreeMap<char, i64>,
    pub(super) requests: BTreeMap<char, u64>,
    /// The requests and their recipients, while a test records them.
    pub(super) recording: Option<Vec<(char, Bytes)>>,
}

struct Running {
    boot: Boot,
    consensus: Consensus,
    process: Arc<Process>,
    nodes: watch::Sender<ControlNodes>,
}

pub(super) fn id(node: char) -> NodeId {
    NodeId::new(&node.to_string()).unwrap()
}

pub(super) fn letters<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
    nodes.into_iter().map(NodeId::as_str).collect()
}

pub(super) fn voters(status: &StateStatus) -> String {
    letters(status.members.iter().filter(|member| member.is_voter).map(|member| &member.node))
}

impl World {
    fn is_cut_for(&self, link: (char, char), time: Duration) -> bool {
        self.cuts.get(&link).is_some_and(|since| Instant::now() >= *since + time)
    }

    /// Shows each node the nodes that it can reach, directly or through one other.
    fn detect(&self) {
        let is_linked = |a, b| !self.is_cut_for((a, b), DETECTION);
        for (me, running) in &self.running {
            let is_live =
                |other| self.running.keys().any(|via| is_linked(*me, *via) && is_linked(*via, other));
            let live = self.running.iter().filter(|(other, _)| *other != me && is_live(**other));
            let nodes = ControlNodes {
                live: live.map(|(_, other)| other.boot.clone()).collect(),
                may_form: true,
                had_state: false,
                has_absent: self.has_absent,
            };
            running.nodes.send_if_modified(|old| std::mem::replace(old, nodes) != *old);
        }
    }
}

impl Cluster {
    pub(super) fn new(seed: u64) -> Self {
        let cluster = Self(Arc::new(Mutex::new(World {
            entropy: Arc::new(Seeded::new(seed)),
            began: Instant::now(),
            disks: BTreeMap::new(),
            running: BTreeMap::new(),
            cuts: BTreeMap::new(),
            loss: 0,
            delay: Duration::ZERO,
            is_strict: false,
            has_absent: false,
            quota: DEFAULT_QUOTA,
            clock_offsets_ms: BTreeMap::new(),
            requests: BTreeMap::new(),
            recording: None,
        })));
        let detector = cluster.clone();
        tokio::spawn(async move {
            loop {
                sleep(Duration::from_millis(250)).await;
                detector.world().detect();
            }
        });
        cluster
    }

    /// Starts nodes with disks, and waits until they have the first write, `first = 1`.
    pub(super) async fn formed(nodes: &str) -> Self {
        let cluster = Self::new(1);
        cluster.start(nodes);
        cluster.put(nodes.chars().next().unwrap(), "first", "1").await.unwrap();
        cluster.settle().await;
        cluster
    }

    /// Creates a strict group on the first node, writes `first = 1`, and adds the other nodes.
    pub(super) async fn strict(nodes: &str) -> Self {
        let (cluster, first) = (Self::new(1), nodes.chars().next().unwrap());
        cluster.world().is_strict = true;
        cluster.start(&nodes[..1]);
        cluster.consensus(first).create().await.unwrap();
        cluster.put(first, "first", "1").await.unwrap();
        cluster.start(&nodes[1..]);
        cluster.settle().await;
        cluster
    }

    /// Copies a node's disk, as a power cut would leave it.
    pub(super) fn back_up(&self, node: char) -> File {
        let mut file = self.file(node).lock().unwrap().clone();
        file.cut_power();
        file
    }

    /// Restarts a node with another disk.
    pub(super) fn restore(&self, node: char, file: &File) {
        self.kill(&node.to_string());
        self.file(node).lock().unwrap().clone_from(file);
        self.start(&node.to_string());
    }

    pub(super) fn hang_disk(&self, node: char, is_hung: bool) {
        self.world().running[&node].process.1.send_replace(is_hung);
    }

    pub(super) fn world(&self) -> MutexGuard<'_, World> {
        self.0.lock().unwrap()
    }

    pub(super) fn file(&self, node: char) -> Arc<Mutex<File>> {
        self.world().disks.entry(node).or_default().file.clone()
    }

    /// Gives the nodes no disk. Each start is then blank.
    pub(super) fn in_memory(&self, nodes: &str) {
        let disk = || Arc::new(TestDisk { is_volatile: true, ..TestDisk::default() });
        self.world().disks.extend(nodes.chars().map(|node| (node, disk())));
    }

    pub(super) fn wipe(&self, node: char) {
        *self.file(node).lock().unwrap() = File::default();
    }

    pub(super) fn start(&self, nodes: &str) {
        let mut world = self.world();
        for node in nodes.chars() {
            let (began, process, cluster) = (world.began, Arc::new(Process::default()), self.clone());
            let elapsed_ms = move || (Instant::now() - began).as_millis() as u64;
            let generation = Generation::from_u64((elapsed_ms() << 16) | (world.entropy.bits64() & 0xffff));
            let (boot, nodes) = (Boot { node: id(node), generation }, watch::Sender::default());
            let consensus = Consensus::start(Settings {
                mirror: None,
                cluster: "test".to_owned(),
                is_strict: world.is_strict,
                expected_nodes: 0,
                boot: boot.clone(),
                zone: String::new(),
                quota: world.quota,
                time_scale: 1,
                disk: world.disks.entry(node).or_default().clone(),
                network: Arc::new(Links { cluster: self.clone(), from: node }),
                nodes: nodes.subscribe(),
                spawn: process.clone(),
                entropy: world.entropy.clone(),
                unix_ms: Box::new(move || {
                    let offset = cluster.world().clock_offsets_ms.get(&node).copied().unwrap_or(0);
                    (1_800_000_000_000 + elapsed_ms()).saturating_add_signed(offset)
                }),
            });
            assert!(world.running.insert(node, Running { boot, consensus, process, nodes }).is_none());
        }
        world.detect();
    }

    /// Cuts the power of the nodes. The others notice at once.
    pub(super) fn kill(&self, nodes: &str) {
        let mut world = self.world();
        for node in nodes.chars() {
            world.running.remove(&node).unwrap().process.0.cancel();
            let disk = &world.disks[&node];
            let mut file = disk.file.lock().unwrap();
            if disk.is_volatile { *file = File::default() } else { file.cut_power() }
        }
        world.detect();
    }

    /// Stops a node gracefully, and returns how long that took.
    pub(super) async fn stop(&self, node: char) -> Duration {
        let (consensus, began) = (self.consensus(node), Instant::now());
        consensus.depart().await;
        consensus.close().await;
        self.kill(&node.to_string());
        Instant::now() - began
    }

    /// Silently breaks all links between two sets of nodes.
    pub(super) fn cut(&self, left: &str, right: &str) {
        for (a, b) in left.chars().flat_map(|a| right.chars().map(move |b| (a, b))) {
            self.world().cuts.extend([((a, b), Instant::now()), ((b, a), Instant::now())]);
        }
    }

    pub(super) fn heal(&self) {
        let mut world = self.world();
        world.cuts.clear();
        world.detect();
    }

    pub(super) fn running(&self) -> String {
        self.world().running.keys().collect()
    }

    pub(super) fn consensus(&self, node: char) -> Consensus {
        self.world().running[&node].consensus.clone()
    }

    pub(super) fn state(&self, node: char) -> ClusterState {
        self.consensus(node).application()
    }

    pub(super) fn status(&self, node: char) -> StateStatus {
        self.consensus(node).local_status()
    }

    pub(super) fn leader(&self) -> char {
        let leader = self.running().chars().find(|node| self.status(*node).leader == Some(id(*node)));
        leader.expect("a node should lead")
    }

    /// Returns the running nodes other than `node`.
    pub(super) fn others(&self, node: char) -> String {
        self.running().replace(node, "")
    }

    pub(super) async fn put(&self, node: char, key: &str, value: &str) -> Result<u64, StateError> {
        self.state(node).commit(Transaction::new().put(key, value.to_owned())).await
    }

    /// Returns the application's keys and values at a node as `key=value`, after a linearizable read.
    pub(super) async fn contents(&self, node: char) -> String {
        let entries = self.state(node).list("").await.unwrap();
        let pairs =
            entries.iter().map(|entry| format!("{}={}", entry.key, String::from_utf8_lossy(&entry.value)));
        pairs.collect::<Vec<_>>().join(" ")
    }

    /// Waits in virtual time until `condition` holds.
    pub(super) async fn until(&self, what: &str, condition: impl Fn() -> bool) {
        let deadline = Instant::now() + Duration::from_secs(90);
        while !condition() {
            let all: Vec<_> = self.running().chars().map(|node| (node, self.status(node))).collect();
            assert!(Instant::now() < deadline, "timed out waiting until {what}: {all:#?}");
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Waits until all running nodes follow one leader with the same state, in the mode that their disks allow.
    pub(super) async fn settle(&self) {
        self.settle_among(&self.running()).await;
    }

    pub(super) async fn settle_among(&self, nodes: &str) {
        let durable = nodes.chars().filter(|node| !self.world().disks[node].is_volatile).count();
        self.until("the nodes agree", || {
            let all: Vec<StateStatus> = nodes.chars().map(|node| self.status(node)).collect();
            let views: BTreeSet<_> =
                all.iter().map(|status| (&status.leader, status.revision, voters(status))).collect();
            let reachable = || all[0].members.iter().filter(|member| member.is_reachable);
            let voting = reachable().filter(|member| member.is_voter).count();
            views.len() == 1
                && all[0].leader.is_some()
                && letters(reachable().map(|member| &member.node)) == nodes
                && (durable < 3 || (all[0].mode == StateMode::Quorum && voting >= ((durable - 1) | 1).min(5)))
        })
        .await;
    }
}

struct Links {
    cluster: Cluster,
    from: char,
}

impl Links {
    /// Takes as long as a message does, and fails if it is lost.
    async fn transmit(cluster: &Cluster, link: (char, char), message: &[u8]) -> Result<(), RequestError> {
        assert!(message.len() <= MESSAGE_BYTES_MAX);
        let (random, loss, delay) = {
            let world = cluster.world();
            (world.entropy.bits64(), world.loss, world.delay)
        };
        sleep(delay + Duration::from_millis(1 + random % 4)).await;
        if cluster.world().cuts.contains_key(&link) {
            sleep(LINK_TIMEOUT).await;
            return Err(RequestError::Lost);
        }
        if (random >> 8) % 100 < loss { Err(RequestError::Lost) } else { Ok(()) }
    }
}

impl Network for Links {
    fn request(
        &self,
        to: &NodeId,
        _: Lane,
        request: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, RequestError>> {
        let (cluster, link) = (self.cluster.clone(), (self.from, to.as_str().chars().next().unwrap()));
        Box::pin(async move {
            let (consensus, process) = {
                let mut world = cluster.world();
                *world.requests.entry(link.1).or_default() += 1;
                world.recording.iter_mut().for_each(|all| all.push((link.1, request.clone())));
                let target = world.running.get(&link.1).filter(|_| !world.is_cut_for(link, LINK_TIMEOUT));
                target
                    .map(|target| (target.consensus.clone(), target.process.clone()))
                    .ok_or(RequestError::NotSent)?
            };
            Self::transmit(&cluster, link, &request).await?;
            let (reply, response) = oneshot::channel();
            process.spawn(Box::pin(async move { drop(reply.send(consensus.serve(&request).await)) }));
            let response = response.await.map_err(|_| RequestError::Lost)?;
            Self::transmit(&cluster, link, &response).await.map(|()| response)
        })
    }
}
