//! Changes to jobs are durable, serialized, and refused without a quorum.

use futures_util::future::join_all;
use phalanx::{Count, JobChangeError, JobEditError, JobSpec, JobState, Jobs, StateError, StateMode};
use tests::{Probe, Work, until};

use super::fixture::Fixture;

/// Returns a job that no node can run.
pub(super) fn idle_job(name: &str) -> JobSpec {
    let mut spec = Jobs::spec::<Probe>(name.parse().unwrap(), &Work::Listen, Count::Exactly(1)).unwrap();
    spec.requirements.selector = "nowhere".parse().unwrap();
    spec
}

fn grow(spec: &mut JobSpec) {
    let Count::Exactly(count) = &mut spec.count else { panic!("the job should have a fixed count") };
    *count += 1;
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_changes_all_count_and_survive_a_crash_of_all_nodes() {
    let names = ["edits-a", "edits-b", "edits-c"];
    let mut fixture = Fixture::start(&names).await;
    fixture.replicated(StateMode::Quorum, 3).await;
    let name = fixture.control("edits-a").jobs().apply(idle_job("web")).await.unwrap().name;
    let rounds = names.map(|node| {
        let (jobs, name) = (fixture.control(node).jobs(), &name);
        async move {
            for _ in 0..3 {
                jobs.change(name, grow).await.unwrap();
                let edit = |current: Option<&JobSpec>| {
                    let mut spec = current.unwrap().clone();
                    grow(&mut spec);
                    Ok::<_, JobEditError>(spec)
                };
                jobs.edit(name, edit).await.unwrap();
            }
        }
    });
    join_all(rounds).await;

    names.iter().for_each(|node| fixture.crash(node));
    fixture.add(&names).await;
    let jobs = fixture.control("edits-b").jobs();
    let read = async || jobs.edit(&name, |current| Ok::<_, JobEditError>(current.unwrap().clone())).await;
    let spec =
        until("the cluster has a leader", async || read().await.map_err(|error| error.to_string())).await;
    assert_eq!((spec.count, spec.version), (Count::Exactly(19), 19));
    let versions: Vec<u64> = jobs.history(&name).iter().map(|version| version.spec.version).collect();
    assert_eq!(versions, (10..=19).rev().collect::<Vec<_>>());
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unchanged_or_invalid_change_writes_nothing() {
    let fixture = Fixture::start(&["same-a"]).await;
    let jobs = fixture.control("same-a").jobs();
    let first = jobs.apply(idle_job("web")).await.unwrap();
    assert_eq!(jobs.apply(idle_job("web")).await.as_ref(), Ok(&first));
    assert_eq!(jobs.change(&first.name, |_| {}).await.as_ref(), Ok(&first));
    let invalid = jobs.change(&first.name, |spec| spec.count = Count::Exactly(u32::MAX)).await;
    assert!(matches!(invalid, Err(JobChangeError::Spec(_))), "{invalid:?}");
    assert_eq!(jobs.history(&first.name).len(), 1);

    jobs.restart(&first.name).await.unwrap();
    jobs.remove(&first.name).await.unwrap();
    until("the job is gone", async || jobs.list().await.is_empty()).await;
    for prefix in ["core/jobs/", "claim/"] {
        let left = fixture.control("same-a").consensus().local_entries(prefix.to_owned()).await;
        assert_eq!(left, Ok(Vec::new()), "a removed job should leave no key");
    }
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_without_a_quorum_refuses_changes_and_keeps_its_tasks() {
    let mut fixture = Fixture::start(&["lone-a", "lone-b", "lone-c"]).await;
    fixture.replicated(StateMode::Quorum, 3).await;
    let control = fixture.control("lone-a").clone();
    control.set_labels(control.id(), "nowhere".parse().unwrap()).await.unwrap();
    let (jobs, spec) = (control.jobs(), idle_job("web"));
    jobs.apply(spec.clone()).await.unwrap();
    until("the job runs", async || jobs.job(&spec.name).await.is_some_and(|job| job.running() == 1)).await;

    ["lone-b", "lone-c"].iter().for_each(|node| fixture.crash(node));
    let stopped = JobSpec { stopped: true, ..spec.clone() };
    let refused = jobs.edit(&spec.name, |_| Ok::<_, JobEditError>(stopped.clone())).await;
    let Err(JobEditError::State(StateError::NoQuorum { unreachable, .. })) = refused else {
        panic!("{refused:?}")
    };
    assert_eq!(unreachable.iter().map(ToString::to_string).collect::<Vec<_>>(), ["lone-b", "lone-c"]);
    let job = jobs.job(&spec.name).await.unwrap();
    assert_eq!(job.spec, spec);
    until("the job's state is unknown", async || jobs.state(&job).await == JobState::Unknown).await;
    assert_eq!(control.tasks().await.tasks.len(), 1);
}
