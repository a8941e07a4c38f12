//! Checks on small disks that expiry makes room for held work, that each result has two copies when it is recorded, and
//! that the cluster then comes to rest.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join;
use phalanx::{Batch, Control, JobHandler, Nothing, Resources, TaskContext, job_class};
use phalanx_batch::internal::{Items, Refresh, RefreshId, Request, Start};
use phalanx_jobs::items::{BatchId, CHUNK_BYTES};
use tokio::time::timeout;

use super::fixture::SECOND;
use crate::world::random::stream;
use crate::{Cluster, Fault, Sim};

const CONTROLS: [&str; 3] = ["control-1", "control-2", "control-3"];

/// The space for files on each control node. It holds about half of a queue's results.
const CAPACITY_BYTES: u64 = 4 << 20;
const ITEMS: u8 = 24;
const OWN_BYTES: usize = 180_000;

const RETENTION: Duration = Duration::from_secs(60);
const RUN_TIME: Duration = Duration::from_secs(4);
const DAY_MS: i64 = 86_400_000;

/// The pattern that fills an item's own part of its output. The item's number follows it.
const MARKER: &[u8] = b"outputs";

job_class! { struct Produce = "produce", version 1 { task: u8 => bytes::Bytes } }

impl JobHandler<Produce> for Produce {
    async fn task(&self, _: TaskContext<Self>, item: u8) -> Result<bytes::Bytes, Nothing> {
        tokio::time::sleep(RUN_TIME).await;
        Ok(output(item).into())
    }
}

/// Returns an output whose first chunk all items share. A held item has stored that chunk, and a sweep then deletes it
/// together with the expired results.
fn output(item: u8) -> Vec<u8> {
    let own = [MARKER, &[item]].concat();
    [vec![1; CHUNK_BYTES], own.repeat(OWN_BYTES / own.len())].concat()
}

fn sim() -> Sim {
    Sim { quiet_time: Duration::ZERO, ..crate::cluster() }
        .controls(CONTROLS.len())
        .workers(1)
        .control(|builder, _| builder.strict_state())
        .worker(|it, _| {
            it.resources(Resources::new().cores(4.0)).peer_transfers(false).job::<Produce>(Produce)
        })
}

/// Returns the control node that never stops, once the cluster has three voters.
async fn start(cluster: &Cluster) -> Control {
    cluster.formed().await;
    cluster.sleep(30 * SECOND).await;
    cluster.control(1).unwrap()
}

/// Returns the number of control nodes whose packs have an item's own chunk.
fn copies(cluster: &Cluster, item: u8) -> usize {
    let own = [MARKER, &[item]].concat();
    let has_output = |node: &&str| {
        let disk = cluster.world.machine(node).disk.lock();
        let mut blocks = disk.image.iter().filter(|(name, _)| name.starts_with("packs"));
        blocks.any(|(_, block)| block.windows(own.len()).take(own.len()).any(|it| it == own))
    };
    CONTROLS.into_iter().filter(has_output).count()
}

fn writes(cluster: &Cluster) -> [u64; 3] {
    CONTROLS.map(|node| cluster.world.machine(node).disk.lock().writes)
}

fn crash(node: &str) -> Fault {
    Fault::Crash { node: node.to_owned(), silent: false, wipe: false }
}

/// Reads each result as soon as it is recorded, and checks its bytes and its copies.
async fn follow(cluster: &Cluster, batch: &Batch<Produce>, count: u8) {
    let mut results = batch.results().take(count.into());
    while let Some(result) = results.next().await {
        let (index, outcome) = result.expect("a recorded result is unreadable");
        let item = index as u8;
        println!("{:?}: item {item} is recorded", cluster.elapsed());

        assert!(outcome.unwrap() == output(item), "the result of item {item} is wrong");
        assert!(copies(cluster, item) >= 2, "the result of item {item} was recorded with one copy");
    }
}

/// Stops nodes and moves clocks at random, one fault at a time.
async fn disturb(cluster: &Cluster) {
    let mut random = stream(cluster.world.seed, "retention");
    for _ in 0..4 {
        cluster.sleep(random.u32(0..40) * SECOND).await;

        let stopped = CONTROLS[random.usize(1..3)];
        let fault = match random.u8(0..3) {
            0 => Fault::Leave { node: stopped.to_owned() },
            1 => crash(stopped),
            _ => Fault::ClockJump {
                node: CONTROLS[random.usize(0..3)].to_owned(),
                ahead_ms: random.i64(-9 * DAY_MS..9 * DAY_MS),
            },
        };
        let length = random.u32(1..60) * SECOND;
        println!("{:?}: {fault:?} for {length:?}", cluster.elapsed());
        cluster.during(fault, length).await;
    }
}

/// Checks that no disk is written for several minutes, although `batch` is read.
async fn assert_rest(cluster: &Cluster, batch: &Batch<Produce>) {
    // The replicas of the cluster state compare their hashes once, up to ten minutes after the last change.
    cluster.sleep(630 * SECOND).await;
    let before = writes(cluster);

    for _ in 0..3 {
        batch.outputs().await.unwrap();
        cluster.sleep(40 * SECOND).await;
    }
    assert_eq!(writes(cluster), before, "an idle cluster writes to its disks");
}

async fn overfill_the_disks(cluster: Cluster) {
    let control = start(&cluster).await;
    for node in CONTROLS {
        cluster.world.machine(node).disk.lock().file_capacity = Some(CAPACITY_BYTES);
    }
    let kept = control.batch::<Produce>([ITEMS]).submit().await.unwrap();
    kept.wait().await.unwrap();

    let queue = control.batch::<Produce>(0..ITEMS).queue().retention(RETENTION).submit().await.unwrap();
    let started = cluster.elapsed();
    let reading = async {
        timeout(900 * SECOND, follow(&cluster, &queue, ITEMS)).await.expect("the queue stays held");
        assert!(cluster.elapsed() > started + RETENTION, "the disks were never full");
    };
    join(reading, disturb(&cluster)).await;

    // While the disks have space, the files of an interrupted sweep stay for an hour, like those of a slow upload.
    let deadline = cluster.elapsed() + 70 * 60 * SECOND;
    while (0..ITEMS).any(|item| copies(&cluster, item) > 0) {
        assert!(cluster.elapsed() < deadline, "an expired file remains");
        cluster.sleep(RETENTION).await;
    }
    assert_rest(&cluster, &kept).await;
}

#[test]
fn expiry_makes_room_for_held_items_and_the_cluster_then_rests() {
    sim().seeds(1).run(overfill_the_disks);
}

#[test]
#[ignore = "slow: takes an hour of CPU time"]
fn further_seeds_make_room_and_rest() {
    std::thread::scope(|scope| {
        for first in [1_000, 1_050] {
            scope.spawn(move || sim().first_seed(first).seeds(50).run(overfill_the_disks));
        }
    });
}

job_class! { struct Fill = "fill", version 1 { task: u8 => bytes::Bytes } }

/// Returns an output that takes a third of the space for files, and that differs in every run.
impl JobHandler<Fill> for Counter {
    async fn task(&self, _: TaskContext<Fill>, item: u8) -> Result<bytes::Bytes, Nothing> {
        let run = self.0.fetch_add(1, Ordering::Relaxed);
        tokio::time::sleep(RUN_TIME).await;

        // The pattern's length does not divide that of a chunk, so the chunks differ too.
        let pattern = [item, run as u8, 0, 0, 0, 0, 1];
        Ok(pattern.repeat(1_000_000 / pattern.len()).into())
    }
}

#[test]
fn queue_goes_on_after_its_incomplete_outputs_have_filled_the_disk() {
    const WORKERS: u8 = 8;
    let runs = Counter::default();
    let handler = runs.clone();
    let sim = crate::cluster().controls(1).workers(WORKERS.into()).seeds(1).worker(move |builder, _| {
        builder.resources(Resources::new().cores(1.0)).peer_transfers(false).job::<Fill>(handler.clone())
    });

    sim.run(async |cluster| {
        let control = start(&cluster).await;
        cluster.world.machine("control-1").disk.lock().file_capacity = Some(CAPACITY_BYTES);
        let queue = control.batch::<Fill>(0..WORKERS).queue().retries(0).retention(10 * SECOND);
        let queue = queue.submit().await.unwrap();

        let mut results = queue.results();
        for _ in 0..WORKERS {
            let result = timeout(600 * SECOND, results.next()).await.expect("the queue stays held");
            let (index, output) = result.unwrap().expect("a recorded result is unreadable");
            assert_eq!(u64::from(output.unwrap()[0]), index);
        }
        assert!(runs.0.load(Ordering::Relaxed) > WORKERS.into(), "no output was left incomplete");
    });
}

#[test]
fn survivors_rest_while_a_node_is_down() {
    sim().seeds(1).run(async |cluster| {
        let batch = start(&cluster).await.batch::<Produce>([0]).submit().await.unwrap();
        batch.wait().await.unwrap();

        join(cluster.during(crash("control-3"), 800 * SECOND), assert_rest(&cluster, &batch)).await;
    });
}

#[test]
fn items_wait_for_a_second_disk_while_two_of_three_nodes_are_absent() {
    sim().seeds(1).run(async |cluster| {
        let control = start(&cluster).await;
        cluster.fault(Fault::Leave { node: "control-3".to_owned() }, 120 * SECOND);
        cluster.sleep(30 * SECOND).await;

        // The batches are scheduled by both remaining nodes.
        let mut batches = Vec::new();
        for item in 0..4 {
            batches.push(control.batch::<Produce>([item]).name(item.to_string()).submit().await.unwrap());
        }
        cluster.sleep(RUN_TIME / 2).await;
        cluster.fault(crash("control-2"), 300 * SECOND);

        // The returning node restores the quorum, and accepts no files.
        cluster.world.machine("control-3").disk.lock().file_capacity = Some(0);
        cluster.sleep(200 * SECOND).await;
        for batch in &batches {
            assert_eq!(batch.progress().await.unwrap().succeeded, 0, "a result was recorded with one copy");
        }

        cluster.world.machine("control-3").disk.lock().file_capacity = None;
        for (item, batch) in (0..).zip(&batches) {
            assert!(batch.outputs().await.unwrap() == [output(item)] && copies(&cluster, item) >= 2);
        }
    });
}

job_class! { struct Count = "count", version 1 { task: () => u64 } }

/// Returns another result in every run.
#[derive(Clone, Default)]
struct Counter(Arc<AtomicU64>);

impl JobHandler<Count> for Counter {
    async fn task(&self, _: TaskContext<Count>, (): ()) -> Result<u64, Nothing> {
        Ok(self.0.fetch_add(1, Ordering::Relaxed))
    }
}

/// Submits a refresh of `batch` without items, which the builder does not offer.
async fn refresh(control: &Control, batch: &Batch<Count>) -> Batch<Count> {
    let batches = control.batches();
    let mut spec = batches.find(batch.name()).await.unwrap().spec;
    spec.name = "refresh".to_owned();
    spec.fields.set(&Refresh).unwrap();
    spec.fields.set(&RefreshId(1)).unwrap();

    let id = BatchId(1);
    let start = Some(Start { is_open: true });
    batches
        .call(Request::Create { id, spec: spec.into(), items: Items::List(Vec::new()), start })
        .await
        .unwrap();

    Batch::new(batches, id, "refresh".to_owned())
}

/// Runs the one item of a refresh, and returns its result.
async fn finish(refreshing: Batch<Count>) -> Vec<u64> {
    refreshing.add([()]).await.unwrap();
    refreshing.close().await.unwrap();
    refreshing.outputs().await.unwrap()
}

#[test]
fn refresh_replaces_a_result_that_was_cached_while_the_clock_was_ahead() {
    let counter = Counter::default();
    let sim = crate::cluster().controls(1).workers(1).seeds(1);
    sim.worker(move |builder, _| builder.job::<Count>(counter.clone())).run(async |cluster| {
        let control = start(&cluster).await;
        let run_cached = async || control.batch::<Count>([()]).cache("").submit().await.unwrap();

        cluster.fault(Fault::ClockJump { node: "control-1".to_owned(), ahead_ms: 8 * DAY_MS }, 30 * SECOND);
        cluster.sleep(SECOND).await;
        let first = run_cached().await;
        let stale = first.outputs().await.unwrap();
        cluster.sleep(40 * SECOND).await;

        let fresh = finish(refresh(&control, &first).await).await;
        assert_ne!(fresh, stale);
        assert_eq!(run_cached().await.outputs().await.unwrap(), fresh);
    });
}

#[test]
fn refresh_on_a_full_disk_does_not_leave_the_replaced_result_in_the_cache() {
    let counter = Counter::default();
    let sim = crate::cluster().controls(1).workers(1).seeds(1);
    sim.worker(move |builder, _| builder.job::<Count>(counter.clone())).run(async |cluster| {
        let control = start(&cluster).await;
        let run_cached = async || control.batch::<Count>([()]).cache("").submit().await.unwrap();
        let first = run_cached().await;
        let stale = first.outputs().await.unwrap();

        let refreshing = refresh(&control, &first).await;
        cluster.world.machine("control-1").disk.lock().file_capacity = Some(0);
        finish(refreshing).await;

        cluster.world.machine("control-1").disk.lock().file_capacity = None;
        cluster.sleep(30 * SECOND).await;
        assert_ne!(run_cached().await.outputs().await.unwrap(), stale);
    });
}
