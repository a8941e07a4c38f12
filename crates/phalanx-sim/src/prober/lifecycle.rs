//! A simulated operator that runs finite jobs and rolling updates, and cuts a worker's link at the most
//! critical moments.

use std::time::Duration;

use phalanx::{
    Count, JobClass, JobHandler, JobSpec, JobState, Jobs, Nothing, RestartWhen, Signal, TaskContext,
};
use phalanx_base::Role;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::Starts;
use super::steady::Running;
use super::supervised_jobs::{JOB_PREFIX, POLL_INTERVAL, REQUEST_TIMEOUT, apply};
use crate::cluster::Cluster;
use crate::faults::Fault;
use crate::job_entry::JobEntry;
use crate::network::Effect;
use crate::properties::name;
use crate::world::NodeSeams;
use crate::world::random::stream;

/// How long a task works before it succeeds or becomes healthy.
const WORK: Duration = Duration::from_secs(3);

/// How long a link stays cut: long enough for the worker to count as lost.
const CUT: Duration = Duration::from_secs(25);

/// How long a job may take to finish, or an update to complete, after the worker's link has been restored.
const PROGRESS_WITHIN: Duration = Duration::from_secs(180);

/// A job class whose tasks follow the [`Script`] given as their input.
pub(crate) struct Scripted;

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Script {
    /// The task succeeds after running for [`WORK`].
    Finish,
    /// The task runs until it is stopped. If `is_good` is set, it becomes healthy after [`WORK`].
    Serve { version: u64, is_good: bool },
}

impl JobClass for Scripted {
    const NAME: &'static str = "phalanx-sim.scripted";
    const VERSION: u32 = 1;
    type Request = Nothing;
    type Reply = Nothing;
    type Task = Script;
    type Output = ();
    type Command = Nothing;
    type CommandReply = Nothing;
    type Event = Nothing;
    type Error = String;
}

/// The handler of [`Scripted`].
pub(crate) struct ScriptedJobs(pub(crate) NodeSeams, pub(crate) Starts);

impl JobHandler<Scripted> for ScriptedJobs {
    async fn task(&self, cx: TaskContext<Scripted>, script: Script) -> Result<(), String> {
        let instance = cx.instance().cloned().ok_or("the task is not part of a job")?;
        self.1.report(&cx);
        let _running = Running::begin(&self.0, instance.clone());
        let history = &self.0.history;
        let work = async {
            let Script::Serve { version, is_good } = script else {
                sleep(WORK).await;
                let Some(worker) = self.0.boot.get().cloned() else { return };
                return history.record_job(&JobEntry::Succeeded { worker, instance });
            };
            for is_healthy in [false, is_good] {
                history.record_job(&JobEntry::Health { instance: instance.clone(), version, is_healthy });
                cx.note_health(is_healthy).await;
                sleep(WORK).await;
            }
            std::future::pending().await
        };
        let stopped = async { while !matches!(cx.recv().await, Some(Signal::Stop { .. }) | None) {} };
        tokio::select! {
            biased;
            () = stopped => {}
            () = work => {}
        }
        Ok(())
    }
}

fn names(cluster: &Cluster, role: Role) -> Vec<String> {
    let machines = cluster.world.machines.iter().filter(|(_, machine)| machine.role == role);
    machines.map(|(name, _)| name.clone()).collect()
}

fn spec(name: &str, script: Script, count: usize) -> JobSpec {
    let name = format!("{JOB_PREFIX}{name}").parse().expect("a valid job name");
    let count = Count::Exactly(u32::try_from(count).expect("a small count"));
    let mut spec = Jobs::spec::<Scripted>(name, &script, count).expect("a script fits a job");
    (spec.restart.pause_max, spec.update.healthy_after) = (Duration::from_secs(5), Duration::from_secs(2));
    spec
}

/// The direction in which packets between a worker and the control nodes are dropped.
#[derive(Clone, Copy)]
enum Direction {
    FromWorker,
    ToWorker,
    Both,
}

async fn cut(cluster: &Cluster, worker: &str, direction: Direction) {
    let (mut from, mut to) = (vec![worker.to_owned()], names(cluster, Role::Control));
    if matches!(direction, Direction::ToWorker) {
        std::mem::swap(&mut from, &mut to);
    }
    let both_ways = matches!(direction, Direction::Both);
    cluster.during(Fault::Network { effect: Effect::Cut, from, to, both_ways }, CUT).await;
}

/// Waits until a control node shows the job in one of these states.
async fn await_state(cluster: &Cluster, spec: &JobSpec, wanted: &[JobState]) {
    let mut last = None;
    let waiting = async {
        loop {
            for control in cluster.running_controls() {
                let query = async {
                    let job =
                        control.jobs().job(&spec.name).await.filter(|job| job.spec.body == spec.body)?;
                    let is_current =
                        job.instances.iter().all(|one| one.task_version == job.spec.task_version);
                    Some((control.jobs().state(&job).await, is_current))
                };
                last = timeout(REQUEST_TIMEOUT, query).await.ok().flatten();
                if last.is_some_and(|(state, is_current)| is_current && wanted.contains(&state)) {
                    return;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    if timeout(PROGRESS_WITHIN, waiting).await.is_err() {
        cluster.history().violated(name::JOB_PROGRESSES, format!("{} is {last:?}", spec.name));
    }
}

/// Runs one finite job after another. For each job, a link to one worker is cut so that the start call, its
/// response, or the query for the task's outcome is lost.
pub(crate) async fn run_finite_jobs(cluster: Cluster) {
    let (mut random, workers) = (stream(cluster.world.seed, "finite jobs"), names(&cluster, Role::Worker));
    for round in 0_usize.. {
        sleep(Duration::from_millis(random.u64(10_000..15_000))).await;
        let (Some(_work), Some(worker)) =
            (cluster.operators.begin_operation().await, random.choice(&workers))
        else {
            return;
        };
        let mut job = spec(&format!("finite-{round}"), Script::Finish, workers.len());
        job.restart.when = if random.bool() { RestartWhen::Never } else { RestartWhen::OnFailure };
        let fault = async {
            let direction = [Direction::FromWorker, Direction::ToWorker, Direction::Both][round % 3];
            if matches!(direction, Direction::ToWorker) {
                sleep(WORK / 2).await;
            }
            cut(&cluster, worker, direction).await;
        };
        tokio::join!(biased; fault, apply(&cluster, &job));
        await_state(&cluster, &job, &[JobState::Complete, JobState::Failed]).await;
    }
}

/// Repeatedly updates a job to a version that never becomes healthy, cuts the network link of the worker that
/// runs that version, and then updates the job to a working version.
pub(crate) async fn run_updates(cluster: Cluster) {
    for version in (1_u64..).step_by(2) {
        sleep(Duration::from_secs(10)).await;
        let Some(_work) = cluster.operators.begin_operation().await else { return };
        let good = update(&cluster, version, true).await;
        await_state(&cluster, &good, &[JobState::Placed]).await;
        update(&cluster, version + 1, false).await;
        sleep(2 * WORK).await;
        // Instances are replaced in the order of their names.
        let mut tasks = cluster.history().running_tasks().into_iter();
        if let Some((worker, _)) = tasks.find(|(_, instance)| instance.job() == good.name.as_str()) {
            cut(&cluster, worker.as_str(), Direction::Both).await;
        }
    }
}

async fn update(cluster: &Cluster, version: u64, is_good: bool) -> JobSpec {
    let mut job = spec("updated", Script::Serve { version, is_good }, 4);
    job.requirements = job.requirements.checked().expect("the selector has room for one clause");
    if version > 1 {
        let max_parallel = job.update.max_parallel;
        cluster.history().record_job(&JobEntry::Updating {
            job: job.name.to_string(),
            version,
            max_parallel,
        });
    }
    apply(cluster, &job).await;
    job
}
