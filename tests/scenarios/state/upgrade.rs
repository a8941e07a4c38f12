//! Records move from the gossiped metadata to the cluster state when the last control node is upgraded.

use phalanx::{Control, Count, Notice, StateMode};
use tests::until;

use super::fixture::Fixture;
use super::jobs::idle_job;

/// The last wire version without the cluster state.
const OLD_WIRE: u16 = 7;

async fn add_old(fixture: &mut Fixture, name: &str) {
    let control =
        fixture.launch(name, fixture.file_store(name).await, |builder| builder.speaking(OLD_WIRE)).await;
    fixture.cluster.adopt_control(control);
    fixture.all_are_alive().await;
}

fn is_on_raft(control: &Control) -> bool {
    control.records().status().borrow().is_on_raft
}

async fn everywhere(fixture: &Fixture, expected: &[(&str, u32)]) {
    let expected: Vec<_> = expected.iter().map(|(name, count)| (name.to_string(), Some(*count))).collect();
    until("every node has the jobs", async || {
        for control in fixture.cluster.controls() {
            let jobs = control.jobs().list().await;
            let found: Vec<_> = jobs.iter().map(|job| (job.spec.name.to_string(), job.desired())).collect();
            if found != expected {
                return Err(format!("{}: {found:?}", control.id()));
            }
        }
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn records_move_when_the_last_node_is_upgraded() {
    let mut fixture = Fixture::start(&[]).await;
    for name in ["move-a", "move-b", "move-c"] {
        add_old(&mut fixture, name).await;
    }
    for job in ["kept", "removed"] {
        fixture.control("move-a").jobs().apply(idle_job(job)).await.unwrap();
    }
    everywhere(&fixture, &[("kept", 1), ("removed", 1)]).await;

    // This node keeps an outdated store until after the others have switched.
    fixture.stop("move-c").await;
    fixture.stop("move-a").await;
    fixture.add(&["move-a"]).await;
    let jobs = fixture.control("move-a").jobs();
    jobs.change(&"kept".parse().unwrap(), |spec| spec.count = Count::Exactly(2)).await.unwrap();
    jobs.remove(&"removed".parse().unwrap()).await.unwrap();
    drop(jobs);
    everywhere(&fixture, &[("kept", 2)]).await;
    assert!(!is_on_raft(fixture.control("move-a")), "an older node is still a member");

    fixture.stop("move-b").await;
    fixture.add(&["move-b", "move-c", "move-new"]).await;
    until("every node has switched", async || fixture.cluster.controls().all(is_on_raft)).await;
    fixture.replicated(StateMode::Quorum, 3).await;
    everywhere(&fixture, &[("kept", 2)]).await;
    let stored = fixture.control("move-new").consensus().local_entry("core/jobs/kept".to_owned()).await;
    assert!(stored.unwrap().is_some());
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_node_without_records_joins_older_nodes() {
    let mut fixture = Fixture::start(&["join-new"]).await;
    add_old(&mut fixture, "join-old").await;
    fixture.control("join-new").jobs().apply(idle_job("web")).await.unwrap();
    everywhere(&fixture, &[("web", 1)]).await;
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn older_node_is_refused_once_the_cluster_has_records() {
    let mut fixture = Fixture::start(&["refuse-new"]).await;
    fixture.control("refuse-new").jobs().apply(idle_job("web")).await.unwrap();
    let store = fixture.file_store("refuse-old").await;
    let old = fixture.launch("refuse-old", store, |builder| builder.speaking(OLD_WIRE)).await;
    until("the older node shows the reason", async || {
        let is_reason = |notice: &Notice| notice.to_string().contains("upgrade this node");
        old.notices().borrow().iter().any(is_reason)
    })
    .await;
    assert!(is_on_raft(fixture.control("refuse-new")));
    old.shutdown().await;
    fixture.cluster.shutdown().await;
}
