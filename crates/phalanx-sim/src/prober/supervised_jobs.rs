//! The job workload: applies the built-in jobs once and leaves them to the cluster, while a simulated
//! operator stops random tasks.

use std::time::Duration;

use phalanx::{
    ClusterEvent, ClusterEvents, Count, InstanceState, JobEvent, JobSpec, Jobs, LostPolicy, RestartPolicy,
    UpdatePolicy,
};
use phalanx_base::{Boot, Role};
use tokio::time::{sleep, timeout};

use super::changes::make_changes;
use super::group::has_lost_disks;
use super::on_each_control;
use super::steady::Steady;
use crate::cluster::Cluster;
use crate::job_entry::{JobEntry, WantedJob, instance_of};
use crate::sampler::disagreement;
use crate::world::World;
use crate::world::random::stream;

/// Name prefix of the built-in jobs.
pub(crate) const JOB_PREFIX: &str = "phalanx-sim/";

/// Timeout for a request to a node, which may be paused.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Grace period of a task that the operator stops.
pub(super) const GRACE: Duration = Duration::from_secs(3);

/// Time within which all workers connect at the start of a run.
const WORKERS_JOIN_WITHIN: Duration = Duration::from_secs(5);

/// Interval between checks of a condition that is being waited for.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Returns three job specs: one whose tasks stay on a lost worker, one whose tasks are replaced elsewhere,
/// and one with a task on each worker.
fn specs(seed: u64, workers: u32) -> Vec<JobSpec> {
    let on_lost = match seed % 2 {
        0 => LostPolicy::Replace { lost_after: Duration::from_secs(5) },
        _ => LostPolicy::StopAfter(Duration::from_secs(5)),
    };
    let jobs = [
        // Each worker gets several tasks, so that a faulty drain could stop too many at once.
        ("staying", Count::Exactly(2 * workers), LostPolicy::Keep, None),
        ("moving", Count::Exactly(3), on_lost, None),
        // With `restarts_max` at 0, a task that exits on its own is not restarted, but one that is stopped
        // is.
        ("everywhere", Count::PerNode, LostPolicy::Keep, Some(0)),
    ];
    let spec = |(name, count, on_lost, restarts_max): (&str, Count, LostPolicy, Option<u32>)| {
        let name = format!("{JOB_PREFIX}{name}").parse().expect("the job name should be valid");
        let spec = Jobs::spec::<Steady>(name, &seed, count).expect("a number should be a valid job input");
        let pause_max = Duration::from_secs(5);
        let restart = RestartPolicy { pause_max, restarts_max, ..RestartPolicy::default() };
        let update = UpdatePolicy { healthy_after: Duration::from_secs(2), ..UpdatePolicy::default() };
        JobSpec { on_lost, restart, update, stop_grace: Duration::from_secs(5), ..spec }
    };
    jobs.into_iter().map(spec).collect()
}

/// Applies the built-in jobs, then stops one of their tasks from time to time until the faults end.
pub(crate) async fn run_jobs(cluster: Cluster) {
    let workers = cluster.world.machines.values().filter(|machine| machine.role == Role::Worker).count();
    let workers = u32::try_from(workers).unwrap_or(u32::MAX / 2);
    if workers == 0 {
        return;
    }
    // Wait for all workers, or the first one to connect would get every task.
    sleep(WORKERS_JOIN_WITHIN).await;
    let specs = specs(cluster.world.seed, workers);
    for spec in &specs {
        let Some(_work) = cluster.operators.begin_operation().await else { return };
        apply(&cluster, spec).await;
        cluster.history().record_job(&JobEntry::Wanted(WantedJob::of(spec)));
    }
    tokio::join!(biased; stop_tasks(&cluster), restore_jobs(&cluster, &specs));
}

/// Applies a job, retrying at each control node in turn until one acknowledges it.
pub(super) async fn apply(cluster: &Cluster, spec: &JobSpec) {
    loop {
        for control in cluster.running_controls() {
            if let Ok(Ok(_)) = timeout(REQUEST_TIMEOUT, control.jobs().apply(spec.clone())).await {
                return;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Applies the jobs again that were lost with the disks of control nodes, for as long as the simulation runs.
async fn restore_jobs(cluster: &Cluster, specs: &[JobSpec]) {
    loop {
        sleep(super::POLL_INTERVAL).await;
        if !has_lost_disks(&cluster.world) || disagreement(&cluster.world).is_some() {
            continue;
        }
        let Some(control) = cluster.running_controls().into_iter().next() else { continue };
        for spec in specs {
            // The manual tells an operator to stop a lost job's tasks first. Those with `stop-after` lose their leases.
            let tasks = cluster.history().running_tasks();
            let must_wait = spec.on_lost.stop_after().is_some()
                && tasks.iter().any(|(_, instance)| instance.job() == spec.name.as_str());
            // If only this node's copy lacks the job, applying it changes nothing.
            if !must_wait && control.jobs().job(&spec.name).await.is_none() {
                let _ = timeout(REQUEST_TIMEOUT, control.jobs().apply(spec.clone())).await;
            }
        }
    }
}

/// Stops or kills a random task from time to time through a control node, as an operator would. Does nothing
/// before the first fault.
async fn stop_tasks(cluster: &Cluster) {
    let mut random = stream(cluster.world.seed, "stops");
    loop {
        sleep(Duration::from_millis(random.u64(10_000..40_000))).await;
        let (index, is_killed) = (random.usize(..), random.bool());
        let Some(_work) = cluster.operators.begin_operation().await else { return };
        let tasks = cluster.history().running_tasks();
        if !cluster.history().has_had_fault() || tasks.is_empty() {
            continue;
        }
        let (worker, instance) = &tasks[index % tasks.len()];
        let Some(control) = cluster.running_controls().into_iter().next() else { continue };
        let stopping = async {
            let worker = control.worker(worker);
            let tasks = worker.tasks().await.ok()?;
            let task = tasks.into_iter().find(|task| task.instance.as_ref() == Some(instance))?.task;
            if is_killed {
                worker.kill_task(&task).await.ok()
            } else {
                worker.stop_task(&task, GRACE).await.ok()
            }
        };
        // Skip a task whose worker is unreachable.
        let _ = timeout(REQUEST_TIMEOUT, stopping).await;
    }
}

/// Watches every control node for the whole simulation. On each node, records the outcomes of job attempts
/// that the node reports, and changes a job from time to time.
pub(crate) async fn watch_controls(cluster: Cluster) {
    on_each_control(&cluster, |process, control| {
        let ends = record_outcomes(cluster.clone(), process.boot.clone(), control.subscribe_since(0));
        World::run_in(&process, Box::pin(ends));
        World::run_in(&process, Box::pin(make_changes(cluster.clone(), process.boot.clone(), control)));
    })
    .await;
}

/// Records each terminal state that a control node reports for a task of the built-in jobs, until the node
/// stops.
async fn record_outcomes(cluster: Cluster, by: Boot, mut events: ClusterEvents) {
    while let Some(event) = events.next().await {
        let ClusterEvent::Job(JobEvent::InstanceChanged { tag, to, node: Some(worker), reason, .. }) = event
        else {
            continue;
        };
        if !to.is_terminal() || !tag.job.as_str().starts_with(JOB_PREFIX) {
            continue;
        }
        if let Some(instance) = instance_of(&tag) {
            let (by, state): (Boot, InstanceState) = (by.clone(), to);
            cluster.history().record_job(&JobEntry::ToldEnd { by, worker, instance, state, reason });
        }
    }
}
