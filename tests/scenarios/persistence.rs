//! A node's store preserves its identity across restarts, and lets a restarted cluster form again without
//! discovery.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use futures_util::future::join_all;
use phalanx::{
    Control, Count, Environment, FileStore, JobName, Jobs, NodeId, NodeStatus, Secret, StartError,
    StaticPeers, Store, SystemEntropy, Worker,
};
use tests::{CLUSTER_NAME, Cluster, OWN_ADDRESS, Probe, ProbeHandler, Work, first, soon, until};

struct Stored {
    control: Control,
    store: Arc<FileStore>,
}

/// Starts a control node with its store in `file`. Retries while the previous run still holds the file or the
/// port.
async fn start(secret: &Secret, file: &Path, listen: SocketAddr, peers: Vec<SocketAddr>) -> Stored {
    first("the store file and the port are free", async || {
        let store = Arc::new(FileStore::open(file).ok()?);
        let environment = Environment { store: store.clone(), ..Environment::real().unwrap() };
        let builder = Control::builder(CLUSTER_NAME, secret).listen(&listen.to_string());
        let builder = builder.discover(StaticPeers::new(peers.clone())).environment(environment);
        let builder = builder.config(Cluster::config());
        match builder.start().await {
            Ok(control) => Some(Stored { control, store }),
            Err(StartError::Bind(_)) => None,
            Err(error) => panic!("{error}"),
        }
    })
    .await
}

async fn formed(nodes: &[Stored]) {
    until("all control nodes see each other", async || {
        nodes.iter().all(|node| {
            let view = node.control.cluster().borrow().clone();
            let alive = view.members.iter().filter(|member| member.liveness.is_alive()).count();
            alive == nodes.len() && view.roster.active().count() == nodes.len()
        })
    })
    .await;
}

/// Waits until every node's stored roster contains every node. Names are stored verbatim, so a byte search
/// finds them.
async fn all_are_stored(nodes: &[Stored]) {
    until("every store has the complete roster", async || {
        nodes.iter().all(|node| {
            let roster = node.store.read("roster").unwrap().unwrap_or_default();
            nodes.iter().all(|other| {
                let name = other.control.id().as_str().as_bytes();
                roster.windows(name.len()).any(|bytes| bytes == name)
            })
        })
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_reconnect_without_discovery_after_full_restart() {
    // A node must be able to bind its address again at once.
    if test_kit::rerun_in_own_process() {
        return;
    }

    let directory = tempfile::tempdir().unwrap();
    let files: Vec<_> = (1..=3).map(|number| directory.path().join(format!("c{number}.redb"))).collect();
    let secret = Secret::generate(&SystemEntropy::new());
    let mut nodes: Vec<Stored> = Vec::new();
    for file in &files {
        let peers = nodes.iter().map(|node| node.control.local_addr()).collect();
        nodes.push(start(&secret, file, OWN_ADDRESS.parse().unwrap(), peers).await);
    }
    formed(&nodes).await;
    all_are_stored(&nodes).await;
    let before: Vec<(NodeId, SocketAddr)> =
        nodes.iter().map(|node| (node.control.id().clone(), node.control.local_addr())).collect();
    let boots: Vec<_> = nodes.iter().map(|node| node.control.cluster().borrow().local.clone()).collect();

    // Crash all nodes at once.
    drop(nodes);
    let mut nodes = Vec::new();
    for (file, (_, address)) in files.iter().zip(&before) {
        nodes.push(start(&secret, file, *address, Vec::new()).await);
    }
    formed(&nodes).await;
    for (node, (id, boot)) in nodes.iter().zip(before.iter().map(|(id, _)| id).zip(&boots)) {
        assert_eq!(node.control.id(), id, "the name should be preserved");
        assert!(
            node.control.cluster().borrow().local.generation > boot.generation,
            "the generation should increase"
        );
        assert_eq!(
            node.control.cluster().borrow().roster.entries().len(),
            3,
            "the roster should have no extra entries"
        );
    }
    for node in &nodes {
        node.control.shutdown().await;
    }
}

/// Returns the instance name, attempt number and worker of each running task that belongs to a job.
async fn running(control: &Control) -> Vec<(String, u64, NodeId)> {
    let tasks = control.tasks().await.tasks.into_iter();
    let tasks = tasks.filter_map(|(worker, task)| {
        let instance = task.instance?;
        Some((instance.name().to_owned(), instance.attempt(), worker))
    });
    let mut tasks: Vec<_> = tasks.collect();
    tasks.sort();
    tasks
}

/// Waits until the control node's cluster has formed and its metadata is in sync.
async fn ready(control: &Control) {
    soon("the cluster forms", control.formation().wait_for(|formation| formation.is_formed())).await.unwrap();
    soon("the metadata is in sync", control.sync_state().wait_for(|sync_state| sync_state.is_whole))
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn full_restart_restores_jobs_and_labels_without_duplicate_tasks() {
    // A node must be able to bind its address again at once.
    if test_kit::rerun_in_own_process() {
        return;
    }

    let directory = tempfile::tempdir().unwrap();
    let files: Vec<_> = (1..=3).map(|number| directory.path().join(format!("c{number}.redb"))).collect();
    let secret = Secret::generate(&SystemEntropy::new());
    let mut nodes: Vec<Stored> = Vec::new();
    for file in &files {
        let peers = nodes.iter().map(|node| node.control.local_addr()).collect();
        nodes.push(start(&secret, file, OWN_ADDRESS.parse().unwrap(), peers).await);
    }
    formed(&nodes).await;
    // Nodes that start apart may form several groups, and a write during their merge has an unknown outcome.
    for node in &nodes {
        until("all control nodes vote", async || {
            node.control.state().status().await.members.iter().filter(|member| member.is_voter).count() == 3
        })
        .await;
    }
    let addresses: Vec<SocketAddr> = nodes.iter().map(|node| node.control.local_addr()).collect();
    let worker =
        Worker::builder(CLUSTER_NAME, secret.worker_credential()).id("stays-w").listen("127.0.0.1:0");
    let worker = worker.discover(StaticPeers::new(addresses.clone())).config(Cluster::config());
    let worker = worker.job::<Probe>(ProbeHandler::default()).start().await.unwrap();

    let (name, labels): (JobName, phalanx::Labels) = ("kept".parse().unwrap(), "crew".parse().unwrap());
    let first_node = &nodes[0].control;
    first_node.set_labels(worker.id(), labels.clone()).await.unwrap();
    let mut spec = Jobs::spec::<Probe>(name.clone(), &Work::Listen, Count::Exactly(2)).unwrap();
    spec.requirements.selector = "crew".parse().unwrap();
    first_node.jobs().apply(spec).await.unwrap();
    until("both instances are running", async || {
        first_node.jobs().job(&name).await.is_some_and(|job| job.running() == 2)
    })
    .await;
    // On a busy machine, the worker may respond too late to be included in a listing.
    let before = first("the worker lists both tasks", async || {
        let running = running(first_node).await;
        (running.len() == 2).then_some(running)
    })
    .await;
    // A node syncs the entries that it has applied when it appends the next one.
    for last in ["the-last", "after-the-last"].map(|name| name.parse::<NodeId>().unwrap()) {
        first_node.set_labels(&last, labels.clone()).await.unwrap();
        for node in &nodes {
            until("the node has the record", async || node.control.labels_of(&last).await.is_some()).await;
        }
    }
    // The restarted nodes find each other only through their stored rosters.
    all_are_stored(&nodes).await;

    drop(nodes);
    let mut nodes = Vec::new();
    for (file, address) in files.iter().zip(&addresses) {
        let node = start(&secret, file, *address, Vec::new()).await;
        assert_eq!(
            node.control.jobs().list().await[0].instances.len(),
            2,
            "the job should be known immediately after the start"
        );
        nodes.push(node);
    }
    let grace = std::time::Duration::from_secs(7);
    let changed = nodes[0].control.jobs().change(&name, |spec| spec.stop_grace = grace).await.unwrap();
    assert_eq!(changed.version, 2, "the change should apply to the stored job");
    join_all(nodes.iter().map(async |Stored { control, .. }| {
        ready(control).await;
        assert_eq!(control.jobs().job(&name).await.map(|job| job.instances.len()), Some(2));
        assert_eq!(control.labels_of(worker.id()).await, Some(labels.clone()));
    }))
    .await;
    until("all control nodes have the change, and both instances are running", async || {
        let jobs = join_all(nodes.iter().map(|node| async { node.control.jobs().job(&name).await })).await;
        jobs.iter().flatten().filter(|job| job.spec == changed && job.running() == 2).count() == 3
    })
    .await;
    // The new job supervisor checks with the worker whether the tasks are running, instead of restarting
    // them.
    until("the original tasks are still running", async || running(&nodes[0].control).await == before).await;
    worker.shutdown().await;
    join_all(nodes.iter().map(|node| node.control.shutdown())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_keeps_its_generated_name() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("w.redb");
    let secret = Secret::generate(&SystemEntropy::new());
    let control = Control::builder(CLUSTER_NAME, &secret).listen("127.0.0.1:0").start().await.unwrap();
    let mut names = Vec::new();
    for _ in 0..2 {
        let store = first("the store file is unlocked", async || FileStore::open(&file).ok()).await;
        let environment = Environment::real().unwrap().with_store(store);
        let worker = Worker::builder(CLUSTER_NAME, secret.worker_credential()).environment(environment);
        let worker = worker.listen("127.0.0.1:0").discover(StaticPeers::new([control.local_addr()]));
        let worker = worker.start().await.unwrap();
        soon("the worker is ready", worker.wait_for(NodeStatus::Ready)).await;
        names.push(worker.id().clone());
        worker.shutdown().await;
    }
    assert_eq!(names[0], names[1]);
    control.shutdown().await;
}
