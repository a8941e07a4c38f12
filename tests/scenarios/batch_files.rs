//! The large outputs of a batch are stored on the control nodes or in a data set, and are deleted with the batch.

use phalanx::prelude::*;
use phalanx::{
    BatchErrorKind, Copies, DataPolicy, DataServer, MetricValue, ReplicaStoreConfig, SetName, StateMode,
    SystemWallClock, WallClock,
};
use tests::{CLUSTER_NAME, Cluster, soon, until};

use crate::state::fixture::Fixture;

job_class! { struct Noise = "noise", version 1 { task: usize => Vec<u8>, error: String } }

const SIZES: [usize; 3] = [300_000, 20_000, 600_000];

fn noise(size: usize) -> Vec<u8> {
    (0..size).map(|at| ((at + size) % 251) as u8).collect()
}

async fn add_worker(cluster: &mut Cluster, directory: &std::path::Path) {
    let config = ReplicaStoreConfig { cluster: CLUSTER_NAME.to_owned(), bytes_max: 1 << 30 };
    let data = DataServer::open(directory.join("data"), config, || SystemWallClock.unix_ms()).unwrap();
    let builder = cluster.worker_builder("worker").job::<Noise>(task_fn(async |size: usize| Ok(noise(size))));
    cluster.adopt_worker(builder.job::<Copies>(data).start().await.unwrap());
    cluster.settled().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn returning_control_node_receives_the_chunks_and_removal_frees_every_disk() {
    let (mut fixture, directory) = (Fixture::start(&["a", "b", "c"]).await, tempfile::tempdir().unwrap());
    fixture.replicated(StateMode::Quorum, 3).await;
    // Workers are not rebalanced while a control node is down, so the cluster must settle first.
    add_worker(&mut fixture.cluster, directory.path()).await;
    fixture.crash("c");
    let batch = fixture.control("a").batch::<Noise>(SIZES).submit().await.unwrap();
    assert!(soon("the batch ends", batch.outputs()).await.unwrap() == SIZES.map(noise));

    fixture.add(&["c"]).await;
    let files = ["a", "b", "c"].map(|name| fixture.path(&format!("{name}.chunks/{}", batch.id())));
    until("every node has the chunks", async || files.iter().all(|file| file.exists())).await;
    batch.remove().await.unwrap();
    until("the chunks are deleted", async || !files[0].exists() && !files[1].exists()).await;
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_set_holds_the_chunks_until_the_batch_is_removed() {
    let (mut cluster, directory) = (Cluster::start(&["control"], &[]).await, tempfile::tempdir().unwrap());
    add_worker(&mut cluster, directory.path()).await;
    let (control, name) = (cluster.control("control").clone(), SetName::new("results").unwrap());
    let submit = || control.batch::<Noise>(SIZES).data_set("results").submit();
    assert_eq!(submit().await.err().map(|error| error.kind()), Some(BatchErrorKind::Invalid));

    control.data_sets().create(&name, DataPolicy::new(1)).await.unwrap();
    let batch = submit().await.unwrap();
    assert!(soon("the batch ends", batch.outputs()).await.unwrap() == SIZES.map(noise));
    let set = control.data_sets().set(&name);
    let has_objects = async || set.list("batches/").await.unwrap().next().await.is_some();
    assert!(has_objects().await);
    batch.remove().await.unwrap();
    until("the objects are deleted", async || !has_objects().await).await;
    cluster.shutdown().await;
}

/// Returns the number of calls that the control nodes have made to transfer chunks.
async fn transfer_calls(cluster: &Cluster, controls: &[&str]) -> u64 {
    let mut calls = 0;
    for name in controls {
        let families = cluster.control(name).metrics().read().await;
        let family = families.iter().find(|family| family.name == "phalanx_calls_total").unwrap();
        for series in &family.series {
            if let MetricValue::Number(count) = series.value
                && ["phalanx.batch-courier", "phalanx.batch-chunks"].contains(&series.labels[0].as_str())
            {
                calls += count as u64;
            }
        }
    }
    calls
}

#[tokio::test(flavor = "multi_thread")]
async fn chunks_need_no_calls_once_the_pipes_are_open() {
    const CHUNKS: u64 = 64;
    let sizes = Vec::from_iter((0..CHUNKS as usize / 4).map(|number| 1_000_000 + number));
    let controls = ["a", "b", "c"];
    let mut cluster = Cluster::start(&controls, &[]).await;
    let directory = tempfile::tempdir().unwrap();
    add_worker(&mut cluster, directory.path()).await;

    // Without pipes, each chunk takes one call to the worker and one to each other replica.
    until("a batch takes fewer calls than it has chunks", async || {
        let before = transfer_calls(&cluster, &controls).await;
        let batch = cluster.control("a").batch::<Noise>(sizes.clone()).submit().await.unwrap();
        let outputs = soon("the batch ends", batch.outputs()).await.unwrap();
        assert!(outputs.into_iter().eq(sizes.iter().copied().map(noise)));

        let after = transfer_calls(&cluster, &controls).await;
        (1..CHUNKS).contains(&(after - before))
    })
    .await;
    cluster.shutdown().await;
}
