//! A job keeps the requested number of tasks running despite node failures.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::FutureExt;
use phalanx::{
    ClusterEvent, ClusterEvents, Control, Count, InstanceState, Job, JobChangeError, JobEvent, JobName,
    JobSpec, JobStatus, Jobs, LostPolicy, NodeId, NodeStatus, Requirements, RestartPolicy, UpdatePolicy,
};
use tests::{Cluster, Probe, Work, until};

const JOB: &str = "shop/web";

fn name() -> JobName {
    JOB.parse().unwrap()
}

/// Returns a job spec with short restart and replacement delays that runs only on the workers, not on the
/// control nodes.
fn spec(count: Count, work: &Work) -> JobSpec {
    let requirements = Requirements { selector: "crew".parse().unwrap(), ..Requirements::default() };
    let restart = RestartPolicy { pause_initial: Duration::from_millis(50), ..RestartPolicy::default() };
    let update = UpdatePolicy { healthy_after: Duration::from_millis(200), ..UpdatePolicy::default() };
    let on_lost = LostPolicy::Replace { lost_after: Duration::from_secs(1) };
    let stop_grace = Duration::from_secs(5);
    let spec = Jobs::spec::<Probe>(name(), work, count).unwrap();
    JobSpec { requirements, restart, update, on_lost, stop_grace, ..spec }
}

async fn cluster(controls: &[&str], workers: &[&str]) -> Cluster {
    let mut cluster = Cluster::start(controls, &[]).await;
    for worker in workers {
        add(&mut cluster, worker).await;
    }
    cluster.formed().await;
    cluster
}

async fn add(cluster: &mut Cluster, worker: &str) {
    let builder = cluster.worker_builder(worker).labels("crew".parse().unwrap());
    cluster.adopt_worker(builder.start().await.unwrap());
}

/// Returns the job's running tasks as reported by the workers: for each instance, the attempt number and
/// worker of each task.
async fn tasks(control: &Control) -> BTreeMap<String, Vec<(u64, String)>> {
    let mut found: BTreeMap<String, Vec<(u64, String)>> = BTreeMap::new();
    for (worker, task) in control.tasks().await.tasks {
        if let Some(instance) = task.instance.filter(|instance| instance.job() == JOB) {
            let at = (instance.attempt(), worker.to_string());
            found.entry(instance.name().to_owned()).or_default().push(at);
        }
    }
    found
}

/// Waits until every control node reports `count` instances, each with exactly one running task.
async fn settled(cluster: &Cluster, count: usize) {
    until(&format!("{count} instances are running"), async || {
        for control in cluster.controls() {
            let tasks = tasks(control).await;
            let job = control.jobs().job(&name()).await;
            let runs = |job: &Job| job.running() == count && job.status() != JobStatus::Degraded;
            let once = tasks.len() == count && tasks.values().all(|at| at.len() == 1);
            if !once || !job.as_ref().is_some_and(|job| count == 0 || runs(job)) {
                return false;
            }
        }
        true
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn job_is_scaled_stopped_started_and_removed_from_any_control_node() {
    let cluster = cluster(&["jobs-c1", "jobs-c2"], &["jobs-w1", "jobs-w2"]).await;
    let [one, other] = ["jobs-c1", "jobs-c2"].map(|control| cluster.control(control).jobs());
    let applied = one.apply(spec(Count::Exactly(3), &Work::Listen)).await.unwrap();
    assert_eq!((applied.version, applied.task_version), (1, 1));
    settled(&cluster, 3).await;

    until("the other control node knows the job", async || other.job(&name()).await.is_some()).await;
    other.change(&name(), |spec| spec.count = Count::Exactly(5)).await.unwrap();
    settled(&cluster, 5).await;
    one.change(&name(), |spec| spec.count = Count::Exactly(1)).await.unwrap();
    settled(&cluster, 1).await;
    let left = tasks(cluster.control("jobs-c1")).await;
    assert_eq!(left.keys().collect::<Vec<_>>(), ["#0"], "the highest-numbered instances should stop first");
    assert_eq!(left["#0"][0].0, 1, "the remaining instance should not restart");

    one.change(&name(), |spec| spec.stopped = true).await.unwrap();
    settled(&cluster, 0).await;
    one.change(&name(), |spec| spec.stopped = false).await.unwrap();
    settled(&cluster, 1).await;

    other.remove(&name()).await.unwrap();
    until("the job is removed from both control nodes", async || {
        one.list().await.is_empty() && other.list().await.is_empty()
    })
    .await;
    assert!(tasks(cluster.control("jobs-c1")).await.is_empty());
    assert_eq!(other.remove(&name()).await, Err(JobChangeError::NotFound(name())));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn name_of_removed_job_is_reserved_until_its_tasks_have_ended() {
    let cluster = cluster(&["reuse-c1", "reuse-c2"], &["reuse-w1"]).await;
    let [one, other] = ["reuse-c1", "reuse-c2"].map(|control| cluster.control(control).jobs());
    // The task ignores the stop signal, so the removal cannot finish until the test ends the task.
    let stop_grace = Duration::from_secs(3_600);
    one.apply(JobSpec { stop_grace, ..spec(Count::Exactly(1), &Work::Deaf(1)) }).await.unwrap();
    settled(&cluster, 1).await;

    let successor = spec(Count::Exactly(0), &Work::Listen);
    other.remove(&name()).await.unwrap();
    assert_eq!(other.apply(successor.clone()).await, Err(JobChangeError::BeingRemoved(name())));
    until("the instance is stopping", async || {
        let Some(job) = one.job(&name()).await else { return false };
        job.instances.iter().any(|instance| instance.state == InstanceState::Stopping)
    })
    .await;
    for jobs in [&one, &other] {
        assert_eq!(jobs.apply(successor.clone()).await, Err(JobChangeError::BeingRemoved(name())));
    }

    cluster.worker("reuse-w1").stop_tasks(Duration::ZERO).await;
    until("the job is gone", async || one.list().await.is_empty()).await;
    assert_eq!(one.apply(successor).await.unwrap().version, 1);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failing_task_is_restarted_up_to_limit() {
    let cluster = cluster(&["fail-c1"], &["fail-w1"]).await;
    let jobs = cluster.control("fail-c1").jobs();
    let mut failing = spec(Count::Exactly(1), &Work::Panic("injected job panic".into()));
    failing.restart.restarts_max = Some(2);
    jobs.apply(failing).await.unwrap();
    until("the instance has failed permanently", async || {
        let Some(job) = jobs.job(&name()).await else { return false };
        job.instances.iter().any(|one| one.state == InstanceState::Failed && one.attempt.0 == 3)
    })
    .await;
    let job = jobs.job(&name()).await.unwrap();
    let reasons: Vec<&str> = job.instances[0].ended.iter().map(|end| end.reason.as_str()).collect();
    assert!(
        reasons.len() == 3 && reasons.iter().all(|reason| reason.contains("injected job panic")),
        "{reasons:?}"
    );
    jobs.apply(spec(Count::Exactly(1), &Work::Listen)).await.unwrap();
    settled(&cluster, 1).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn job_survives_loss_of_workers_and_control_nodes() {
    let controls = ["crash-c1", "crash-c2", "crash-c3"];
    let mut cluster = cluster(&controls, &["crash-w1", "crash-w2", "crash-w3"]).await;
    cluster.control("crash-c1").jobs().apply(spec(Count::Exactly(3), &Work::Listen)).await.unwrap();
    settled(&cluster, 3).await;

    // The test does not know which control node supervises the job, so remove all but the last one, each
    // together with a worker.
    for (control, worker) in [("crash-c1", "crash-w1"), ("crash-c2", "crash-w2")] {
        let before = tasks(cluster.control("crash-c3")).await;
        drop(cluster.take_worker(worker));
        settled(&cluster, 3).await;
        let after = tasks(cluster.control("crash-c3")).await;
        for (instance, at) in &after {
            let was_lost = before[instance][0].1 == worker;
            assert_eq!(
                at[0].0,
                before[instance][0].0 + u64::from(was_lost),
                "{instance}: {before:?} {after:?}"
            );
        }
        let gone = cluster.take_control(control);
        if control == "crash-c1" {
            // Simulate a crash: the node stays in the roster but never responds again.
            drop(gone);
        } else {
            gone.shutdown().await;
        }
        add(&mut cluster, worker).await;
        settled(&cluster, 3).await;
        assert_eq!(tasks(cluster.control("crash-c3")).await, after, "the job's tasks should keep running");
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn per_node_job_follows_new_workers_and_updates_one_at_a_time() {
    let mut cluster = cluster(&["roll-c1"], &["roll-w1", "roll-w2"]).await;
    let jobs = cluster.control("roll-c1").jobs();
    jobs.apply(spec(Count::PerNode, &Work::Listen)).await.unwrap();
    settled(&cluster, 2).await;
    add(&mut cluster, "roll-w3").await;
    settled(&cluster, 3).await;
    let names: Vec<String> = tasks(cluster.control("roll-c1")).await.into_keys().collect();
    assert_eq!(names, ["roll-w1", "roll-w2", "roll-w3"]);

    jobs.apply(spec(Count::PerNode, &Work::Tick(1_000))).await.unwrap();
    let mut fewest = 3;
    until("all instances run the new version", async || {
        fewest = fewest.min(tasks(cluster.control("roll-c1")).await.len());
        let job = jobs.job(&name()).await.unwrap();
        job.instances
            .iter()
            .filter(|one| one.task_version == 2 && one.state == InstanceState::Running)
            .count()
            == 3
    })
    .await;
    assert!(fewest >= 2, "only one instance should be down at a time, but only {fewest} were running");
    cluster.shutdown().await;
}

/// Checks the job's events: no task may end before the next attempt of its instance is running.
fn check_no_gap(events: &mut ClusterEvents) {
    let mut running: BTreeMap<String, BTreeSet<u64>> = BTreeMap::new();
    while let Some(event) = events.next().now_or_never() {
        let Some(ClusterEvent::Job(JobEvent::InstanceChanged { tag, to, .. })) = event else { continue };
        let attempts = running.entry(tag.instance.to_string()).or_default();
        if to == InstanceState::Running {
            attempts.insert(tag.attempt.0);
        } else if to.is_terminal() {
            attempts.remove(&tag.attempt.0);
            assert!(!attempts.is_empty(), "{tag} ended before its replacement was running");
        }
    }
    assert!(!running.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn draining_workers_in_turn_causes_no_downtime() {
    let workers = ["move-w1", "move-w2", "move-w3"];
    let cluster = cluster(&["move-c1"], &workers).await;
    let control = cluster.control("move-c1");
    let mut events = control.subscribe();
    control.jobs().apply(spec(Count::Exactly(4), &Work::Listen)).await.unwrap();
    settled(&cluster, 4).await;
    for name in workers {
        let worker = control.worker(NodeId::new(name).unwrap());
        worker.drain().await.unwrap();
        until("the drained worker has no tasks", async || {
            worker.tasks().await.is_ok_and(|tasks| tasks.is_empty())
        })
        .await;
        settled(&cluster, 4).await;
        // Stop the worker and bring it back.
        worker.stop_tasks(Duration::ZERO).await.unwrap();
        worker.take_tasks().await.unwrap();
        assert_eq!(worker.labels().await.unwrap(), "crew".parse().unwrap());
        until("the worker is ready", async || {
            control
                .nodes()
                .await
                .nodes
                .iter()
                .any(|node| node.node.as_str() == name && node.status == NodeStatus::Ready)
        })
        .await;
    }
    check_no_gap(&mut events);
    cluster.shutdown().await;
}

/// After all nodes have stopped, the store of any control node is enough to restore the jobs.
#[tokio::test(flavor = "multi_thread")]
async fn jobs_survive_full_cluster_restart() {
    use phalanx::{Environment, FileStore};
    let directory = tempfile::tempdir().unwrap();
    let secret = phalanx::Secret::generate(&phalanx::SystemEntropy::new());
    let start = async || {
        let store = FileStore::open(directory.path().join("store")).unwrap();
        let environment = Environment::real().unwrap().with_store(store);
        let builder = Control::builder("jobs", &secret).id("store-c1").listen("127.0.0.1:0");
        builder.environment(environment).job::<Probe>(tests::ProbeHandler::default()).start().await.unwrap()
    };
    let control = start().await;
    let mut anywhere = spec(Count::Exactly(2), &Work::Listen);
    anywhere.requirements = Requirements::default();
    control.jobs().apply(anywhere).await.unwrap();
    let runs =
        async |control: &Control| control.jobs().job(&name()).await.is_some_and(|job| job.running() == 2);
    until("the job is running", async || runs(&control).await).await;
    let tasks_before = tasks(&control).await;
    control.shutdown().await;
    drop(control);

    let control = start().await;
    until("the job is running again", async || runs(&control).await && tasks(&control).await.len() == 2)
        .await;
    let tasks_after = tasks(&control).await;
    for (instance, at) in tasks_after {
        assert!(at[0].0 > tasks_before[&instance][0].0, "attempt numbers should not be reused");
    }
    control.shutdown().await;
}
