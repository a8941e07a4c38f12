//! Schedules on real nodes: runs and their outcomes, policies, owners, and the cost of idle schedules.

use std::sync::Arc;
use std::time::Duration;

use phalanx::prelude::*;
use phalanx::{
    BatchErrorKind, Batches, Certificate, CertificateKind, MetricValue, NodeId, OperatorRole, OverlapPolicy,
    Permissions, RunOutcome, Schedule, ScheduleProblemKind, ScheduleState, ScheduleStatus, Schedules,
    SystemEntropy, TokioSpawn,
};
use phalanx_batch::internal::{Identity, Principal};
use rustix::time::{ClockId, clock_gettime};
use tests::{Cluster, until};

job_class! { struct Chore = "chore", version 1 { task: String => String, error: String } }

async fn chore(task: String) -> Result<String, String> {
    match &*task {
        "fail" => Err(task),
        "hang" => std::future::pending().await,
        _ => Ok(task),
    }
}

async fn start(controls: &[&str]) -> (Cluster, Control) {
    let mut cluster = Cluster::start(controls, &[]).await;
    let worker = cluster.worker_builder("worker").job::<Chore>(task_fn(chore));
    cluster.adopt_worker(worker.start().await.unwrap());
    cluster.settled().await;
    let control = cluster.control(controls[0]).clone();
    (cluster, control)
}

/// Returns a schedule that fires only on a Sunday, 29 February.
fn rare(name: &str) -> Schedule {
    Schedule::new(name, "0 0 */28 2 sun#5")
}

async fn apply(batches: &Batches, schedule: Schedule, task: &str) -> ScheduleStatus {
    Box::pin(batches.batch::<Chore>([task.to_owned()]).schedule(schedule)).await.unwrap()
}

async fn status_when(schedules: &Schedules, holds: impl Fn(&ScheduleStatus) -> bool) -> ScheduleStatus {
    until("the schedule changes", async || Some(schedules.describe("s").await.unwrap()).filter(&holds)).await
}

async fn has_problem_metric(control: &Control, kind: &str) -> bool {
    let families = control.metrics().read().await;
    let family = families.iter().find(|family| family.name == "phalanx_schedule_problem").unwrap();
    family.series.iter().any(|it| it.labels == ["s", kind] && it.value == MetricValue::Number(1.0))
}

#[tokio::test(flavor = "multi_thread")]
async fn outcomes_outlive_their_batches_and_a_failure_lasts_until_a_success() {
    let (cluster, control) = start(&["control"]).await;
    let (batches, schedules) = (control.batches(), control.batches().schedules());
    assert_eq!(apply(&batches, rare("s").keep(1), "fail").await.next_ms.len(), 5);
    let first = schedules.run("s").await.unwrap().batch.unwrap();
    until("the failure is a metric", async || has_problem_metric(&control, "failed").await).await;
    schedules.run("s").await.unwrap();
    let status = status_when(&schedules, |status| !status.runs[1].is_kept).await;
    assert_eq!(
        (status.runs[1].outcome, status.problems[0].kind),
        (RunOutcome::Failed, ScheduleProblemKind::Failed)
    );
    assert_eq!(batches.attach::<Chore>(&first).await.unwrap_err().kind(), BatchErrorKind::NotFound);

    let mut pipeline = batches.pipeline("unused");
    let step = pipeline.step::<Chore>("first", ["done".to_owned()], |step| step);
    pipeline.each::<Chore>("second", &step, |step| step);
    Box::pin(pipeline.schedule(Schedule::new("s", "1s").keep(30))).await.unwrap();
    let status = status_when(&schedules, |status| status.totals.succeeded > 0).await;
    schedules.remove("s").await.unwrap();
    assert!(status.problems.iter().all(|problem| problem.kind != ScheduleProblemKind::Failed));
    let run = status.runs.iter().find(|run| run.outcome == RunOutcome::Succeeded).unwrap();
    let second = batches.attach::<Chore>(&format!("{}:second", run.batch.as_ref().unwrap())).await.unwrap();
    assert_eq!(second.outputs().await.unwrap(), ["done"]);
    assert_eq!(schedules.list().await.unwrap(), []);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn manual_run_follows_the_overlap_policy() {
    let (cluster, control) = start(&["control"]).await;
    let (batches, schedules) = (control.batches(), control.batches().schedules());
    apply(&batches, rare("s"), "hang").await;
    schedules.pause("s").await.unwrap();
    schedules.run("s").await.unwrap();
    assert_eq!(schedules.run("s").await.unwrap_err().kind(), BatchErrorKind::Conflict);
    let updated = apply(&batches, rare("s").overlap(OverlapPolicy::Replace), "done").await;
    assert_eq!(updated.state, ScheduleState::Paused);
    schedules.run("s").await.unwrap();
    let status = status_when(&schedules, |status| status.runs[0].outcome == RunOutcome::Succeeded).await;
    assert_eq!(status.runs[1].outcome, RunOutcome::Cancelled);
    cluster.shutdown().await;
}

struct User(&'static str, Identity);

impl Principal for User {
    fn name(&self) -> &str {
        self.0
    }

    fn is_admin(&self) -> bool {
        false
    }

    fn may_run(&self, _class: &str) -> Result<(), String> {
        Ok(())
    }

    fn identity(&self) -> Identity {
        self.1.clone()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn schedule_pauses_when_its_owner_is_revoked_or_loses_the_permission() {
    let (cluster, control) = start(&["control"]).await;
    let (certificates, admin, life) = (control.certificates(), control.batches(), Duration::from_secs(600));
    let login = async |name: &'static str| {
        let (id, run) = (NodeId::new(name).unwrap(), Permissions::new(OperatorRole::Run));
        let (_, token) = certificates.issue_token(&id, run, life, "test").await.unwrap();
        let backend = control.batch_backend(Arc::new(User(name, Identity::Token(token))));
        Batches::new(backend, Arc::new(SystemEntropy::new()), Arc::new(TokioSpawn::new().unwrap()))
    };
    let (ann, schedules) = (NodeId::new("ann").unwrap(), admin.schedules());
    apply(&login("ann").await, Schedule::new("s", "1s"), "done").await;
    assert_eq!(login("bob").await.schedules().pause("s").await.unwrap_err().kind(), BatchErrorKind::Denied);

    certificates.revoke(&ann).await.unwrap();
    until("the pause is a metric", async || has_problem_metric(&control, "revoked").await).await;
    let started = schedules.describe("s").await.unwrap().totals.started;
    let status = status_when(&schedules, |status| status.runs.first().is_some_and(|run| run.ticks > 1)).await;
    assert_eq!((status.state, status.totals.started), (ScheduleState::Revoked, started));
    assert_eq!(schedules.run("s").await.unwrap_err().kind(), BatchErrorKind::Conflict);
    assert_eq!(schedules.resume("s").await.unwrap_err().kind(), BatchErrorKind::Conflict);
    assert_eq!(login("ann").await.schedules().resume("s").await.unwrap().state, ScheduleState::Active);

    let (read, now) = (Permissions::new(OperatorRole::Read), certificates.cluster_time_ms());
    let invitation = Certificate::of_operator(CertificateKind::Invitation, ann, [1; 32], read);
    certificates.enrol(&invitation.issued(now + 1_000, now + 600_000), [2; 32]).await.unwrap();
    let status = status_when(&schedules, |status| status.state == ScheduleState::Revoked).await;
    assert!(status.problems[0].message.contains("may no longer run the class chore"), "{status:?}");
    assert_eq!(apply(&admin, rare("s"), "done").await.state, ScheduleState::Active);
    cluster.shutdown().await;
}

/// The process has three control nodes and a worker, so the result is the cost for the whole cluster.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "by hand: a measurement, which takes three minutes and must run alone"]
async fn thousand_idle_schedules_cost_under_one_percent_of_a_core() {
    // The CPU time is that of the whole process.
    if test_kit::rerun_in_own_process() {
        return;
    }

    let (cluster, control) = start(&["a", "b", "c"]).await;
    let percent = async || {
        let cpu = || Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap();
        tokio::time::sleep(Duration::from_secs(10)).await;
        let before = cpu();
        tokio::time::sleep(Duration::from_secs(60)).await;
        (cpu() - before).as_secs_f64() / 0.6
    };
    // The first write forms the Raft group, whose heartbeats are not a cost of schedules.
    control.state().commit(phalanx::Transaction::new().put("first", "write")).await.unwrap();
    let (batches, without) = (control.batches(), percent().await);
    for number in 0..1_000 {
        apply(&batches, rare(&format!("s{number}")).time_zone("Europe/Berlin"), "done").await;
    }
    let with = percent().await;
    println!("{without:.2}% of a core without schedules, and {with:.2}% with 1,000");
    assert!(with - without < 1.0);
    cluster.shutdown().await;
}
