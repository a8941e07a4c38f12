//! Labels that an operator sets on a worker persist across restarts and changes of owner.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use phalanx::{Control, Environment, FileStore, Forgotten, Labels, NodeId, SystemWallClock, WallClock};
use tests::{Cluster, soon, until};

fn labels(text: &str) -> Labels {
    text.parse().unwrap()
}

fn id(name: &str) -> NodeId {
    name.parse().unwrap()
}

/// Waits until every control node lists the worker with the labels in `text`, and the worker itself reports
/// them.
async fn wait_for_labels(cluster: &Cluster, worker: &str, text: &str) {
    let (worker, labels) = (id(worker), labels(text));
    until(&format!("{worker} has the labels {text:?}"), async || {
        for control in cluster.controls() {
            let nodes = control.nodes().await.nodes;
            let is_listed = nodes.iter().any(|node| node.node == worker && node.labels == labels);
            if !is_listed || control.worker(&worker).labels().await != Ok(labels.clone()) {
                return false;
            }
        }
        true
    })
    .await;
}

async fn add(cluster: &mut Cluster, worker: &str, text: &str) {
    let builder = cluster.worker_builder(worker).labels(labels(text));
    cluster.adopt_worker(builder.start().await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn labels_persist_across_restarts_and_owners_until_cleared() {
    let mut cluster = Cluster::start(&["stay-c1", "stay-c2", "stay-c3"], &[]).await;
    // Set the labels before the worker has ever joined.
    let first = cluster.control("stay-c1").clone();
    first.set_labels(id("stay-w"), labels("core;rack=7")).await.unwrap();
    for control in cluster.controls() {
        let knows = async || control.labels_of(id("stay-w")).await == Some(labels("core;rack=7"));
        until("every control node has the labels", knows).await;
    }
    add(&mut cluster, "stay-w", "own").await;
    wait_for_labels(&cluster, "stay-w", "core;rack=7").await;

    let [owner, other] = cluster.owner_and_non_owner("stay-w");
    for (control, text) in [(&other, "core;rack=8"), (&owner, "core;rack=9")] {
        cluster.control(control).set_labels(id("stay-w"), labels(text)).await.unwrap();
        wait_for_labels(&cluster, "stay-w", text).await;
    }

    cluster.take_worker("stay-w").shutdown().await;
    add(&mut cluster, "stay-w", "own").await;
    wait_for_labels(&cluster, "stay-w", "core;rack=9").await;

    drop(first);
    cluster.take_control(&owner).shutdown().await;
    cluster.take_worker("stay-w").shutdown().await;
    add(&mut cluster, "stay-w", "own").await;
    wait_for_labels(&cluster, "stay-w", "core;rack=9").await;

    let left = cluster.non_owner("stay-w");
    cluster.control(&left).clear_labels(id("stay-w")).await.unwrap();
    for control in cluster.controls() {
        until("the stored labels are cleared", async || control.labels_of(id("stay-w")).await.is_none())
            .await;
    }
    wait_for_labels(&cluster, "stay-w", "core;rack=9").await;
    cluster.take_worker("stay-w").shutdown().await;
    add(&mut cluster, "stay-w", "own").await;
    wait_for_labels(&cluster, "stay-w", "own").await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn last_label_write_wins() {
    let cluster = Cluster::start(&["last-c1", "last-c2"], &["last-w"]).await;
    for number in 0..50 {
        for (control, side) in cluster.owner_and_non_owner("last-w").iter().zip(["near", "far"]) {
            let text = format!("{side};number={number}");
            cluster.control(control).set_labels(id("last-w"), labels(&text)).await.unwrap();
        }
    }
    let written = async |control: &Control| control.labels_of(id("last-w")).await.unwrap();
    let [one, other] = ["last-c1", "last-c2"].map(|name| cluster.control(name));
    until("both control nodes have the same labels", async || written(one).await == written(other).await)
        .await;
    let last = written(one).await.to_string();
    assert!(last.ends_with("number=49"), "{last}");
    wait_for_labels(&cluster, "last-w", &last).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn forget_clears_labels_only_of_disconnected_worker() {
    let mut cluster = Cluster::start(&["drop-c1", "drop-c2"], &["drop-w"]).await;
    let other = cluster.non_owner("drop-w");
    let control = cluster.control(&other).clone();
    control.set_labels(id("drop-w"), labels("core")).await.unwrap();
    wait_for_labels(&cluster, "drop-w", "core").await;
    let mut forgotten = control.subscribe_forgotten();
    assert_eq!(control.forget(id("drop-w")).await, Forgotten::Connected, "elsewhere");
    assert_eq!(control.forget(id("other")).await, Forgotten::Unknown);
    assert_eq!(forgotten.recv().await, Ok(id("other")), "a refusal must not reach the supervisors");
    assert_eq!(control.labels_of(id("drop-w")).await, Some(labels("core")));
    drop(cluster.take_worker("drop-w"));
    until("the worker's labels are forgotten", async || {
        control.forget(id("drop-w")).await;
        control.labels_of(id("drop-w")).await.is_none()
    })
    .await;
    drop(control);
    cluster.shutdown().await;
}

/// After all nodes have stopped, the store of any control node is enough to restore the labels.
#[tokio::test(flavor = "multi_thread")]
async fn labels_survive_full_cluster_restart() {
    let directory = tempfile::tempdir().unwrap();
    let secret = phalanx::Secret::generate(&phalanx::SystemEntropy::new());
    let start = async || {
        let store = FileStore::open(directory.path().join("store")).unwrap();
        let environment = Environment::real().unwrap().with_store(store);
        let builder = Control::builder("labels", &secret).id("kept-c1").listen("127.0.0.1:0");
        builder.environment(environment).start().await.unwrap()
    };
    for is_first in [true, false] {
        let control = start().await;
        if is_first {
            control.set_labels(control.id(), labels("core")).await.unwrap();
        }
        until("the control node's own worker has the labels", async || {
            control.worker(control.id()).labels().await == Ok(labels("core"))
        })
        .await;
        control.shutdown().await;
    }
}

/// The system clock plus an offset in milliseconds that the test sets.
struct OffsetClock(AtomicU64);

impl WallClock for OffsetClock {
    fn unix_ms(&self) -> u64 {
        SystemWallClock.unix_ms() + self.0.load(Ordering::Relaxed)
    }
}

/// A write on a control node whose clock is briefly hours ahead still replicates, and can be overwritten
/// immediately.
#[tokio::test(flavor = "multi_thread")]
async fn temporary_clock_jump_does_not_block_writes() {
    let mut cluster = Cluster::start(&["noon-c1", "noon-c2"], &[]).await;
    let clock = Arc::new(OffsetClock(AtomicU64::new(0)));
    let environment = Environment { wall_clock: clock.clone(), ..Environment::real().unwrap() };
    let builder = cluster.control_builder("noon-c3").environment(environment);
    cluster.adopt_control(builder.start().await.unwrap());
    cluster.formed().await;
    let (skewed, other) = (cluster.control("noon-c3"), cluster.control("noon-c1"));
    let known_as = async |text: &str| {
        until("both control nodes have the labels", async || {
            let known = [skewed.labels_of(id("noon-w")).await, other.labels_of(id("noon-w")).await];
            known.iter().flatten().filter(|known| **known == labels(text)).count() == 2
        })
        .await;
    };
    clock.0.store(5 * 3_600_000, Ordering::Relaxed);
    let wait_for_skew = async |minutes: Option<i64>| {
        let mut sync_state = skewed.sync_state();
        let reported = sync_state.wait_for(|it| it.clock_ahead_minutes == minutes);
        soon("the node reports its clock skew", reported).await.unwrap();
    };
    wait_for_skew(Some(300)).await;
    for (control, text) in [(skewed, "ahead;number=1"), (other, "ahead;number=2"), (skewed, "ahead;number=3")]
    {
        control.set_labels(id("noon-w"), labels(text)).await.unwrap();
        known_as(text).await;
    }
    clock.0.store(0, Ordering::Relaxed);
    for (control, text) in [(skewed, "right;number=1"), (other, "right;number=2")] {
        control.set_labels(id("noon-w"), labels(text)).await.unwrap();
        known_as(text).await;
    }
    wait_for_skew(None).await;
    cluster.shutdown().await;
}
