//! Runs batches on failing disks, and compares their results and the audit's findings with what the disks hold.

use std::time::Duration;

use futures_util::future::join;
use phalanx::{Batch, BatchErrorKind, Batches, JobHandler, Nothing, TaskContext, job_class};
use phalanx_batch::internal::{FileFindings, StorageRequest, StorageResponse, WorkerChange};
use phalanx_jobs::items::BatchId;
use tokio::time::timeout;

use super::fixture::SECOND;
use crate::world::disk::Health;
use crate::world::random::stream;
use crate::{Cluster, Fault};

/// The number of nodes that store files, and of items in a batch.
const NODES: usize = 4;
const ITEMS: u64 = 6;

/// The size of an item's output, and of its chunk, which begins with that length.
const OUTPUT_BYTES: usize = 9_000;
const CHUNK_BYTES: u64 = OUTPUT_BYTES as u64 + 2;

/// The size of the values in which a disk stores a file.
const BLOCK_BYTES: usize = 16 << 10;

job_class! { struct Produce = "produce", version 1 { task: u64 => Vec<u8> } }

impl JobHandler<Produce> for Produce {
    async fn task(&self, _: TaskContext<Self>, item: u64) -> Result<Vec<u8>, Nothing> {
        tokio::time::sleep(SECOND * (item % ITEMS) as u32 / 2).await;
        Ok(output(item))
    }
}

fn output(item: u64) -> Vec<u8> {
    let mut bytes = vec![0; OUTPUT_BYTES];
    fastrand::Rng::with_seed(item).fill(&mut bytes);
    bytes
}

/// A fault that destroys no synced data.
#[derive(Debug, Clone, Copy)]
enum Disturbance {
    FailedSyncs,
    TornWrite,
    SlowDisk,
    PowerCut,
    Restart,
}

/// A fault that may destroy all copies on a node.
#[derive(Debug, Clone, Copy)]
enum Damage {
    /// Flips bits in the files whose names have this prefix.
    Flips(&'static str),
    Replacement,
}

struct Trial {
    cluster: Cluster,
    /// The nodes that store files.
    nodes: Vec<String>,
    batches: Vec<BatchId>,
    random: fastrand::Rng,
}

impl Trial {
    fn run(role: &'static str, seeds: u64, scenario: impl AsyncFn(Self)) {
        let (controls, workers) = if role == "control" { (NODES, 1) } else { (1, NODES) };
        let sim = crate::cluster().controls(controls).workers(workers).seeds(seeds);
        let sim =
            sim.worker(|it, _| it.store_files(Some(1 << 24)).peer_transfers(false).job::<Produce>(Produce));

        sim.run(async |cluster| {
            cluster.formed().await;
            let nodes = Vec::from_iter((1..=NODES).map(|number| format!("{role}-{number}")));
            let random = stream(cluster.world.seed, role);
            let trial = Self { cluster, nodes, batches: Vec::new(), random };

            trial.client().batch::<Produce>([]).name("first").submit().await.unwrap();
            trial.cluster.sleep(30 * SECOND).await;
            for node in trial.nodes.iter().filter(|node| node.starts_with("worker")) {
                let add = StorageRequest::Change(node.parse().unwrap(), WorkerChange::Add);
                trial.client().storage(add).await.unwrap();
            }
            Box::pin(scenario(trial)).await;
        });
    }

    fn client(&self) -> Batches {
        self.cluster.any_control().batches()
    }

    fn batch(&self, number: usize) -> Batch<Produce> {
        Batch::new(self.client(), self.batches[number], format!("batch-{number}"))
    }

    fn items(number: usize) -> std::ops::Range<u64> {
        number as u64 * ITEMS..(number as u64 + 1) * ITEMS
    }

    async fn submit(&mut self) {
        let number = self.batches.len();
        let builder = self.client().batch::<Produce>(Self::items(number)).name(format!("batch-{number}"));
        self.batches.push(builder.submit().await.unwrap().id());
    }

    fn any_node(&mut self) -> String {
        self.nodes[self.random.usize(..NODES)].clone()
    }

    /// Returns the places on a node's disk at which an item's output is intact, each as a block and an offset in it.
    fn places(&self, node: &str, item: u64) -> Vec<(String, usize)> {
        let disk = self.cluster.world.machine(node).disk.lock();
        let wanted = output(item);
        let mut places = Vec::new();

        for file in disk.image.keys().filter(|name| !name.contains('-')) {
            // Until a new node has the cluster state, it stores chunks as rows, each near the start of a page.
            let (first, step) = match file.split_once('.') {
                Some(("packs", _)) => (0, 1),
                Some(("chunks" | "salvaged", _)) => (42, 4_096),
                _ => continue,
            };

            let mut bytes = vec![0; u64::from_le_bytes(disk.image[file][..].try_into().unwrap()) as usize];
            for (number, part) in bytes.chunks_mut(BLOCK_BYTES).enumerate() {
                let Some(block) = disk.image.get(&format!("{file}-{number}")) else { continue };
                let len = block.len().min(part.len());
                part[..len].copy_from_slice(&block[..len]);
            }

            let starts = (first..bytes.len())
                .step_by(step)
                .filter(|at| bytes[*at] == wanted[0] && bytes[*at..].starts_with(&wanted));
            places.extend(starts.map(|at| (format!("{file}-{}", at / BLOCK_BYTES), at % BLOCK_BYTES)));
        }
        places
    }

    fn holders(&self, item: u64) -> Vec<String> {
        self.nodes.iter().filter(|node| !self.places(node, item).is_empty()).cloned().collect()
    }

    /// Kills a node without letting it write anything more.
    async fn cut_power(&self, node: &str, wipe: bool, length: Duration) {
        let disk = &self.cluster.world.machine(node).disk;
        disk.lock().writes_left = None;
        disk.set_health(Health::Failing);
        let recovery = async {
            self.cluster.sleep(SECOND).await;
            disk.set_health(Health::Good);
        };
        let crash = Fault::Crash { node: node.to_owned(), silent: false, wipe };
        join(self.cluster.during(crash, SECOND + length), recovery).await;
    }

    async fn cut_all_power(&self) {
        futures_util::future::join_all(self.nodes.iter().map(|node| self.cut_power(node, false, SECOND)))
            .await;
        self.cluster.sleep(10 * SECOND).await;
    }

    async fn disturb(&self, node: &str, disturbance: Disturbance, amount: u32) {
        println!("{:?}: {disturbance:?} ({amount}) on {node}", self.cluster.elapsed());
        let disk = &self.cluster.world.machine(node).disk;
        let length = amount * SECOND;
        match disturbance {
            Disturbance::FailedSyncs | Disturbance::TornWrite => {
                disk.lock().writes_left = Some(amount);
                self.cluster.sleep(3 * SECOND).await;
                if let Disturbance::TornWrite = disturbance {
                    self.cut_power(node, false, length).await;
                }
                disk.lock().writes_left = None;
                disk.set_health(Health::Good);
            }
            Disturbance::SlowDisk => {
                let Some(gate) = self.cluster.world.process(node).map(|it| it.gate.clone()) else { return };
                for _ in 0..3 {
                    gate.hang_disk(true);
                    self.cluster.sleep(length).await;
                    gate.hang_disk(false);
                }
            }
            Disturbance::PowerCut => self.cut_power(node, false, length).await,
            Disturbance::Restart => self.cluster.during(Fault::Leave { node: node.to_owned() }, length).await,
        }
    }

    async fn damage(&mut self, choices: &[Damage]) {
        let node = self.any_node();
        let damage = choices[self.random.usize(..choices.len())];
        println!("{:?}: {damage:?} on {node}", self.cluster.elapsed());
        let Damage::Flips(prefix) = damage else { return self.cut_power(&node, true, SECOND).await };

        self.flip_bits(&node, prefix);

        // A node notices damage to its state only when it reads those pages, and a second damaged voter ends the quorum.
        if prefix == "state" {
            self.read(0, 10 * SECOND).await;
            self.cut_power(&node, false, SECOND).await;
            self.cluster.sleep(60 * SECOND).await;
        }
    }

    fn flip_bits(&mut self, node: &str, prefix: &str) {
        let mut disk = self.cluster.world.machine(node).disk.lock();
        let blocks =
            disk.image.iter_mut().filter(|(name, it)| name.starts_with(prefix) && it.len() == BLOCK_BYTES);
        for (_, block) in blocks {
            // Most of a database is unused, and filled with zeros.
            let start = self.random.usize(..BLOCK_BYTES);
            if let Some(byte) = block[start..].iter_mut().find(|byte| **byte != 0) {
                *byte ^= 1 << self.random.u8(..8);
            }
        }
    }

    /// Reads a batch, and returns whether that was possible. A wrong byte or a reported loss fails the test.
    async fn read(&self, number: usize, limit: Duration) -> bool {
        match timeout(limit, self.batch(number).outputs()).await {
            Ok(Ok(outputs)) => {
                assert!(outputs.into_iter().eq(Self::items(number).map(output)), "a result is wrong");
                true
            }
            Ok(Err(error)) => {
                assert_eq!(error.kind(), BatchErrorKind::Unavailable, "{error}");
                false
            }
            Err(_) => false,
        }
    }

    async fn findings(&self) -> Option<FileFindings<String>> {
        match self.client().storage(StorageRequest::Findings).await {
            Ok(Some(StorageResponse::Findings(findings))) if findings.is_complete => Some(findings),
            _ => None,
        }
    }

    async fn until(&self, what: &str, condition: impl AsyncFn() -> bool) {
        let deadline = self.cluster.elapsed() + 400 * SECOND;
        while !condition().await {
            assert!(self.cluster.elapsed() < deadline, "{what}: {}", self.diagnosis().await);
            self.cluster.sleep(10 * SECOND).await;
        }
    }

    async fn diagnosis(&self) -> String {
        let copies = Vec::from_iter(self.all_items().map(|item| self.holders(item).len()));
        let mut text = format!("copies {copies:?}, {:?}", self.findings().await);
        for control in self.cluster.running_controls() {
            text += &format!("\n{:?}", control.state().status().await);
        }
        text
    }

    fn all_items(&self) -> std::ops::Range<u64> {
        0..self.batches.len() as u64 * ITEMS
    }

    /// Makes a scrub due, by moving the coordinator's clock far from the time of each earlier scrub.
    fn request_scrub(&self, days: i64) {
        self.cluster.world.machine("control-1").time.jump(days * 25 * 3_600_000);
    }

    /// Waits until the audit alone has given each file exactly three intact copies, and then reads all files.
    async fn settle(&self) {
        self.until("copies are missing", async || self.all_items().all(|it| self.holders(it).len() >= 3))
            .await;
        for id in &self.batches {
            let is_exact = async || {
                let described = self.client().storage(StorageRequest::Describe(*id)).await;
                matches!(described, Ok(Some(StorageResponse::Files(it))) if it.bytes == 3 * ITEMS * CHUNK_BYTES)
            };
            self.until("the nodes do not list three copies", is_exact).await;
        }

        let is_healthy = |it: FileFindings<String>| [it.lost, it.unavailable, it.short].concat().is_empty();
        self.until("findings remain", async || self.findings().await.is_some_and(is_healthy)).await;
        for number in 0..self.batches.len() {
            assert!(self.read(number, 120 * SECOND).await, "a batch is unreadable");
        }
    }

    /// Destroys at most two of the three copies of each old file, and one of each new file.
    async fn round(&mut self) {
        use Damage::{Flips, Replacement};
        use Disturbance::{FailedSyncs, PowerCut, Restart, SlowDisk, TornWrite};

        self.damage(&[Flips("packs"), Flips("packs"), Flips("chunks"), Flips("salvaged")]).await;
        self.submit().await;

        self.random.shuffle(&mut self.nodes);
        let mut kinds = [FailedSyncs, TornWrite, SlowDisk, PowerCut, Restart];
        self.random.shuffle(&mut kinds);
        let amounts = [self.random.u32(1..12), self.random.u32(1..30)];
        let [first, second] = [0, 1].map(|at| self.disturb(&self.nodes[at], kinds[at], amounts[at]));
        join(join(first, second), self.read(0, 10 * SECOND)).await;

        self.damage(&[Flips("packs"), Flips("chunks"), Flips("state"), Replacement, Replacement]).await;
        self.request_scrub(self.batches.len() as i64);
        self.settle().await;
    }

    async fn lose_one_file(&mut self) {
        let item = self.random.u64(self.all_items());
        for node in &self.nodes {
            for (block, offset) in self.places(node, item) {
                self.cluster.world.machine(node).disk.lock().image.get_mut(&block).unwrap()[offset] ^= 1;
            }
        }
        self.request_scrub(9);

        let number = (item / ITEMS) as usize;
        let is_reported =
            async || self.findings().await.is_some_and(|it| it.lost == [format!("batch-{number}")]);
        self.until("a loss is not reported", is_reported).await;
        self.cut_all_power().await;
        self.until("a restart has hidden a loss", is_reported).await;

        self.batch(number).retry().await.unwrap();
        self.settle().await;
    }

    async fn mixed_faults(mut self) {
        self.submit().await;
        self.batch(0).wait().await.unwrap();
        self.cut_all_power().await;
        self.settle().await;

        for _ in 0..3 {
            self.round().await;
        }
        self.lose_one_file().await;
    }
}

#[test]
#[ignore = "slow: a long simulation"]
fn control_nodes_keep_their_files_on_failing_disks() {
    Trial::run("control", 1, Trial::mixed_faults);
}

#[test]
fn storage_workers_keep_their_files_on_failing_disks() {
    Trial::run("worker", 1, Trial::mixed_faults);
}

#[test]
#[ignore = "slow: takes several minutes"]
fn further_seeds_keep_their_files() {
    for role in ["control", "worker"] {
        Trial::run(role, 12, Trial::mixed_faults);
    }
}

#[test]
#[ignore = "slow: a long simulation"]
fn only_a_long_outage_adds_copies_and_they_are_deleted_afterwards() {
    for role in ["control", "worker"] {
        Trial::run(role, 1, async |mut trial| {
            trial.submit().await;
            trial.settle().await;

            let node = trial.holders(0).pop().unwrap();
            let observation = async {
                trial.cluster.sleep(60 * SECOND).await;
                assert_eq!(trial.holders(0).len(), 3);
                assert_eq!(trial.findings().await.unwrap().short, ["batch-0"]);
                trial.cluster.sleep(270 * SECOND).await;
                assert_eq!(trial.holders(0).len(), 4);
            };
            join(trial.cut_power(&node, false, 335 * SECOND), observation).await;

            trial.until("a surplus copy remains", async || trial.holders(0).len() == 3).await;
            trial.settle().await;
        });
    }
}

#[test]
#[ignore = "slow: a long simulation"]
fn files_that_expire_during_an_outage_do_not_come_back() {
    for role in ["control", "worker"] {
        Trial::run(role, 1, async |trial| {
            trial.client().batch::<Produce>([0]).queue().retention(20 * SECOND).submit().await.unwrap();
            trial.until("the file is not stored", async || trial.holders(0).len() == 3).await;
            let node = trial.holders(0).pop().unwrap();
            trial.cut_power(&node, false, 100 * SECOND).await;

            let is_deleted = async || {
                assert!(trial.holders(0).iter().all(|other| *other == node), "an expired file has spread");
                trial.holders(0).is_empty()
            };
            trial.until("an expired file remains", is_deleted).await;
        });
    }
}
