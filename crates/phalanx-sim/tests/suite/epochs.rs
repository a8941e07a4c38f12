//! Cuts a job's supervisor off from the other control nodes just as its tasks crash. It still reaches its own
//! workers, so it learns of the crashes and could start replacements.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use phalanx::{Control, Count, JobClass, JobHandler, JobName, Jobs, Nothing, TaskContext, Transaction};
use phalanx_sim::{self as sim, Cluster, Effect, Fault};
use tokio::sync::Notify;

const SECOND: Duration = Duration::from_secs(1);
const WORKERS: usize = 6;

/// A job class whose tasks run until the test makes them fail.
#[derive(Clone, Default)]
struct Fragile {
    crash: Arc<Notify>,
    /// The job of each task that has started.
    starts: Arc<Mutex<Vec<String>>>,
}

impl JobClass for Fragile {
    const NAME: &'static str = "fragile";
    const VERSION: u32 = 1;
    type Request = Nothing;
    type Reply = Nothing;
    type Task = ();
    type Output = ();
    type Command = Nothing;
    type CommandReply = Nothing;
    type Event = Nothing;
    type Error = String;
}

impl JobHandler<Fragile> for Fragile {
    async fn task(&self, cx: TaskContext<Fragile>, (): ()) -> Result<(), String> {
        self.starts.lock().unwrap().push(cx.instance().unwrap().job().to_owned());
        self.crash.notified().await;
        Err("crashed".to_owned())
    }
}

/// A job with a task on each worker. Its supervisor hosts a worker, and is not the leader.
struct Scene {
    cluster: Cluster,
    tasks: Fragile,
    job: JobName,
    supervisor: String,
    leader: Control,
}

impl Scene {
    fn run(test: impl AsyncFn(Scene)) {
        let tasks = Fragile::default();
        let handler = tasks.clone();
        let sim = sim::cluster().controls(3).workers(WORKERS);
        sim.worker(move |builder, _| builder.job::<Fragile>(handler.clone())).run(async |cluster| {
            tasks.starts.lock().unwrap().clear();
            test(Self::new(cluster, tasks.clone()).await).await;
        });
    }

    /// Applies jobs until the ring assigns one to a suitable node.
    async fn new(cluster: Cluster, tasks: Fragile) -> Self {
        cluster.formed().await;
        cluster.sleep(30 * SECOND).await;
        let leader = cluster.any_control().consensus().local_status().leader;
        let mut controls = (1..=3).filter_map(|number| cluster.control(number));
        let leader = controls.find(|control| Some(control.id()) == leader.as_ref()).unwrap();
        for letter in 'a'..='z' {
            let job: JobName = format!("job-{letter}").parse().unwrap();
            let mut spec = Jobs::spec::<Fragile>(job.clone(), &(), Count::PerNode).unwrap();
            (spec.restart.pause_initial, spec.restart.pause_max) = (SECOND, SECOND);
            leader.jobs().apply(spec).await.unwrap();
            cluster.sleep(10 * SECOND).await;
            let claim = leader.consensus().local_entry(claim_key(&job)).await.unwrap().unwrap();
            let supervisor = String::from_utf8(claim.value.to_vec()).unwrap();
            let mut owners = (1..=WORKERS).filter_map(|number| cluster.worker(number)?.owner());
            if supervisor != leader.id().as_str() && owners.any(|owner| owner.as_str() == supervisor) {
                return Self { cluster, tasks, job, supervisor, leader };
            }
        }
        panic!("no follower supervises a job and hosts a worker");
    }

    fn starts(&self) -> usize {
        self.tasks.starts.lock().unwrap().iter().filter(|job| *job == self.job.as_str()).count()
    }

    fn cut_and_crash(&self, length: Duration) {
        assert_eq!(self.starts(), WORKERS);
        let controls = (1..=3).map(|number| format!("control-{number}"));
        let (from, to) = controls.partition(|control| *control == self.supervisor);
        self.cluster.fault(Fault::Network { effect: Effect::Cut, from, to, both_ways: true }, length);
        self.tasks.crash.notify_waiters();
    }
}

fn claim_key(job: &JobName) -> String {
    format!("claim/core/job-claims/{job}")
}

/// The cut is too short for another node to take over.
#[test]
fn supervisor_without_a_quorum_starts_nothing() {
    Scene::run(async |scene| {
        scene.cut_and_crash(3 * SECOND);
        scene.cluster.sleep(3 * SECOND - SECOND / 10).await;
        assert_eq!(scene.starts(), WORKERS, "a task started before its record was committed");
        scene.cluster.wait_for("the tasks are replaced", 60 * SECOND, || scene.starts() == 2 * WORKERS).await;
    });
}

/// The test writes in place of a successor. A real one takes over only after the supervisor's write has timed out,
/// unless the two nodes disagree about the ring.
#[test]
fn late_write_of_a_deposed_supervisor_is_rejected() {
    Scene::run(async |scene| {
        scene.cut_and_crash(SECOND / 2);
        scene.cluster.sleep(SECOND / 4).await;
        // The record of a crash is now in flight. Meanwhile, the successor completes the job's removal.
        let (state, records) = (scene.leader.consensus(), format!("core/jobs/{}", scene.job));
        state.commit(Transaction::new().delete_prefix(&records).delete(claim_key(&scene.job))).await.unwrap();
        scene.cluster.sleep(10 * SECOND).await;
        let written = state.local_entries(records).await.unwrap();
        assert!(written.is_empty(), "the deposed supervisor has written {written:?}");
        assert_eq!(scene.starts(), WORKERS);
    });
}
