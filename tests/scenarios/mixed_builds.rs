//! Nodes with and without the services share a cluster, and no work is accepted that one of them would strand.

use std::path::Path;

use phalanx::prelude::*;
use phalanx::{
    BatchErrorKind, ControlBuilder, Count, DataPolicy, Environment, FileStore, Jobs, Operator, Requirements,
    SetName, StateError, Topic, TopicPublishError, TopicSubscribeError, Transaction,
};
use tests::{Cluster, logs, soon, until};

job_class! { struct Square = "square", version 1 { task: u64 => u64 } }

const HEAT: Topic<f32> = Topic::json("workers/+/heat");

async fn add_worker(cluster: &mut Cluster, name: &str, has_services: bool) {
    let builder = cluster.worker_builder(name).job::<Square>(task_fn(async |n: u64| Ok(n * n)));
    let builder = if has_services { builder } else { builder.without_services() };
    cluster.adopt_worker(builder.start().await.unwrap());
    cluster.formed().await;
}

fn durable_control(cluster: &Cluster, name: &str, directory: &Path) -> ControlBuilder {
    let store = FileStore::open(directory.join(name)).unwrap();
    cluster.control_builder(name).environment(Environment::real().unwrap().with_store(store))
}

async fn add_core_control(cluster: &mut Cluster, name: &str) {
    cluster.adopt_control(cluster.control_builder(name).without_services().start().await.unwrap());
    cluster.formed().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn core_worker_runs_tasks_and_batches_use_the_other_workers() {
    let mut cluster = Cluster::start(&["cw-control"], &[]).await;
    add_worker(&mut cluster, "cw-core", false).await;
    let control = cluster.control("cw-control").clone();
    assert_eq!(control.run::<Square>(3).await.unwrap(), 9);

    let refused = control.batch::<Square>(1..=4).await.unwrap_err();
    assert!(refused.to_string().contains("built without services"), "{refused}");

    add_worker(&mut cluster, "cw-full", true).await;
    assert_eq!(
        soon("the batch ends", async { control.batch::<Square>(1..=4).await }).await.unwrap(),
        [1, 4, 9, 16]
    );
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn full_worker_of_a_core_control_node_is_refused_topics_and_keeps_its_link() {
    let mut cluster = Cluster::start(&[], &[]).await;
    add_core_control(&mut cluster, "fw-control").await;
    add_worker(&mut cluster, "fw-worker", true).await;

    let topics = cluster.worker("fw-worker").topics();
    assert!(matches!(topics.subscribe(&HEAT).await, Err(TopicSubscribeError::NotSupported { .. })));
    let published = topics.publish("workers/fw-worker/heat", &HEAT, &1.0).await;
    assert!(matches!(published, Err(TopicPublishError::NotSupported { .. })), "{published:?}");

    let control = cluster.control("fw-control");
    assert_eq!(control.run::<Square>(3).await.unwrap(), 9);
    let near = Requirements::default().near("films/a").unwrap();
    assert!(control.submit::<Square>(3, &near, &phalanx::Preferences::default()).await.is_err());
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn services_refuse_work_until_the_core_control_node_has_been_replaced() {
    let mut cluster = Cluster::start(&["roll-a", "roll-b"], &[]).await;
    add_core_control(&mut cluster, "roll-core").await;
    add_worker(&mut cluster, "roll-worker", true).await;
    let control = cluster.control("roll-a").clone();

    let batch = control.batch::<Square>(1..=4).await.unwrap_err();
    assert_eq!(batch.kind(), BatchErrorKind::Unsupported);
    let spec = Jobs::spec::<Square>("squares".parse().unwrap(), &2, Count::Exactly(1)).unwrap();
    let job = control.jobs().apply(spec).await.unwrap_err();
    let set =
        control.data_sets().create(&SetName::new("films").unwrap(), DataPolicy::new(1)).await.unwrap_err();
    for error in [batch.to_string(), job.to_string(), set.to_string()] {
        assert!(error.contains("the control node roll-core was built without services"), "{error}");
    }

    // Calls, named tasks and topics need no particular control node.
    assert_eq!(cluster.control("roll-core").run::<Square>(3).await.unwrap(), 9);
    cluster.control("roll-core").named::<Square>("four").get_or_start(2).await.unwrap();
    let mut heat = cluster.control("roll-b").topics().subscribe(&HEAT).await.unwrap();
    control.topics().publish("workers/a/heat", &HEAT, &1.0).retain().await.unwrap();
    assert_eq!(soon("a message arrives", heat.next()).await.unwrap().value(), Ok(1.0));

    cluster.take_control("roll-core").shutdown().await;
    cluster.add_control("roll-core").await;
    cluster.formed().await;
    until("the services accept work", async || control.releases().check_services().is_ok()).await;
    for name in ["a", "b", "c", "d", "e", "f", "g", "h"] {
        let batch = async { control.batch::<Square>(1..=2).name(name).await };
        assert_eq!(soon("the batch ends", batch).await.unwrap(), [1, 4]);
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn core_control_node_holds_the_services_back_while_it_is_down_until_it_is_removed() {
    let mut cluster = Cluster::start(&["down-a", "down-b"], &[]).await;
    add_core_control(&mut cluster, "down-dead").await;
    add_core_control(&mut cluster, "down-live").await;
    let control = cluster.control("down-a").clone();

    let live = cluster.take_control("down-live");
    soon("a running node is removed", control.remove(live.id())).await.unwrap();
    soon("the removed node stops", live.stopped()).await;

    let dead = cluster.take_control("down-dead").id().clone();
    until("the node is down", async || !control.cluster().borrow().is_alive(&dead)).await;
    assert!(control.releases().check_services().unwrap_err().to_string().contains("down-dead"));

    control.remove(&dead).await.unwrap();
    until("the services accept work", async || control.releases().check_services().is_ok()).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn core_control_node_cannot_join_a_cluster_that_has_work_for_the_services() {
    for kind in ["batch", "job", "set"] {
        let full = format!("late-{kind}-full");
        let mut cluster = Cluster::start(&[&full], &[]).await;
        add_worker(&mut cluster, &format!("late-{kind}-worker"), true).await;
        let control = cluster.control(&full).clone();
        match kind {
            "batch" => drop(control.batch::<Square>(1..=2).name("kept").submit().await.unwrap()),
            "job" => {
                let spec = Jobs::spec::<Square>("kept".parse().unwrap(), &2, Count::Exactly(0)).unwrap();
                control.jobs().apply(spec).await.unwrap();
            }
            _ => {
                control.data_sets().create(&SetName::new("kept").unwrap(), DataPolicy::new(1)).await.unwrap()
            }
        }

        let name = format!("late-{kind}-core");
        let core = cluster.control_builder(&name).without_services().start().await.unwrap();
        let advice = format!("build {name} with the crate `phalanx`");
        soon("the core node stops", core.stopped()).await;
        assert!(!logs().with(&["stopping", &advice]).is_empty());

        assert!(control.cluster().borrow().member(core.id()).is_none());
        assert_eq!(
            soon("a batch ends", async { control.batch::<Square>(1..=2).await }).await.unwrap(),
            [1, 4]
        );
        drop(core);
        cluster.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn work_that_was_admitted_before_a_core_node_cannot_be_stored_after_it() {
    let mut cluster = Cluster::start(&["order-a", "order-b"], &[]).await;
    let control = cluster.control("order-b").clone();
    control.consensus().check_writable().await.unwrap();

    let admission = control.releases().admit_service_work().await.unwrap();
    add_core_control(&mut cluster, "order-core").await;

    let work = admission.guard_transaction(Transaction::new().put("schedule/late", ""));
    let refused = control.consensus().commit(work).await;
    assert!(matches!(refused, Err(StateError::ConditionFailed { .. })), "{refused:?}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn operator_prefers_a_control_node_with_services() {
    let mut cluster = Cluster::start(&["cli-full"], &[]).await;
    add_core_control(&mut cluster, "cli-core").await;

    let addresses = ["cli-core", "cli-full"].map(|name| cluster.control(name).local_addr().into());
    let operator = Operator::connect(tests::CLUSTER_NAME, &cluster.secret, &addresses).await.unwrap();
    assert_eq!(operator.peer().node.as_str(), "cli-full");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn core_voters_that_find_work_leave_and_keep_the_quorum() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(&[], &[]).await;
    for name in ["race-full", "race-core-a", "race-core-b"] {
        let builder = durable_control(&cluster, name, directory.path());
        let builder = if name == "race-full" { builder } else { builder.without_services() };
        cluster.adopt_control(builder.start().await.unwrap());
    }
    add_worker(&mut cluster, "race-worker", true).await;

    let control = cluster.control("race-full").clone();
    let state = control.consensus();
    state.check_writable().await.unwrap();
    let voters = || state.local_status().members.iter().filter(|member| member.is_voter).count();
    until("the core nodes are voters", async || voters() == 3).await;

    // This write stands for work that a merge of two cluster states has brought.
    state.commit(Transaction::new().put("core/jobs/raced\0unknown-table", "")).await.unwrap();
    let mut batches = Vec::new();
    for name in ["a", "b", "c", "d"] {
        batches.push(control.batch::<Square>(1..=2).name(name).into_future());
    }

    let ended = soon("the batches end", futures_util::future::try_join_all(batches)).await;
    assert_eq!(ended.unwrap(), [[1, 4]; 4]);
    for name in ["race-core-a", "race-core-b"] {
        soon("the core node stops", cluster.take_control(name).stopped()).await;
    }
    soon("the state is writable", state.check_writable()).await.unwrap();
    assert!(control.cluster().borrow().majority);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_returns_with_removed_work_admits_a_core_member() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(&["stale-a", "stale-b"], &[]).await;
    let start_returning = async |cluster: &mut Cluster| {
        cluster.adopt_control(durable_control(cluster, "stale-c", directory.path()).start().await.unwrap());
        cluster.formed().await;
    };
    start_returning(&mut cluster).await;

    let jobs = cluster.control("stale-c").jobs();
    let name: phalanx::JobName = "kept".parse().unwrap();
    jobs.apply(Jobs::spec::<Square>(name.clone(), &2, Count::Exactly(0)).unwrap()).await.unwrap();
    drop(jobs);
    cluster.take_control("stale-c").shutdown().await;

    let control = cluster.control("stale-a").clone();
    control.jobs().remove(&name).await.unwrap();
    until("the job is gone", async || control.jobs().list().await.is_empty()).await;
    add_core_control(&mut cluster, "stale-core").await;

    start_returning(&mut cluster).await;
    assert!(logs().with(&["refused a control node", "stale-core"]).is_empty());
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn control_node_that_is_rolled_back_to_the_core_stops() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(&[], &[]).await;
    let builder = || durable_control(&cluster, "back-control", directory.path());

    let full = builder().start().await.unwrap();
    full.data_sets().create(&SetName::new("kept").unwrap(), DataPolicy::new(1)).await.unwrap();
    full.shutdown().await;

    let core = builder().without_services().start().await.unwrap();
    soon("the node stops", core.stopped()).await;
    assert_eq!(logs().with(&["stopping", "build back-control with the crate `phalanx`"]).len(), 1);
}
