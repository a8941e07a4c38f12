//! Records move from the gossiped metadata to the cluster state when the last control node is upgraded.

use phalanx::{Control, Count, JobSpec, Notice, StateMode};
use phalanx_base::{Boot, Generation};
use phalanx_metadata::{Key, Metadata, MetadataConfig, Rule, Table};
use tests::until;

use super::fixture::Fixture;
use super::jobs::idle_job;

/// The last wire version without the cluster state.
const OLD_WIRE: u16 = 7;

/// Stores jobs as 0.1.12 did, written `age_ms` ago. A job without a count has been removed.
async fn store_old(fixture: &Fixture, name: &str, age_ms: u64, jobs: &[(&str, Option<u32>)]) {
    let (now, table) = (tokio::time::Instant::now().into_std(), Table::new("jobs").unwrap());
    let unix_ms = phalanx::Environment::real().unwrap().wall_clock.unix_ms() - age_ms;
    let boot = Boot { node: name.parse().unwrap(), generation: Generation::from_u64(1) };
    let config =
        MetadataConfig { tables: [(table.clone(), Rule::LastWriter)].into(), ..MetadataConfig::default() };
    let mut metadata = Metadata::new(boot, config, now, unix_ms, 0);
    for (job, count) in jobs {
        let key = Key::new(table.clone(), job).unwrap();
        let spec = JobSpec { count: Count::Exactly(count.unwrap_or(1)), ..idle_job(job) };
        metadata.set(now, unix_ms, &key, postcard::to_vec(&(0_u8, spec)).unwrap().into()).unwrap();
        if count.is_none() {
            metadata.remove(now, unix_ms, &key).unwrap();
        }
    }
    fixture.file_store(name).await.write("metadata", &metadata.snapshot(unix_ms)).unwrap();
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
async fn records_of_all_nodes_are_imported_in_any_order() {
    let mut fixture = Fixture::start(&[]).await;
    let outdated = [("kept", Some(1)), ("removed", Some(1))];
    store_old(&fixture, "move-a", 20_000, &outdated).await;
    store_old(&fixture, "move-b", 10_000, &[("kept", Some(2)), ("removed", None)]).await;
    store_old(&fixture, "move-c", 20_000, &outdated).await;
    fixture.add(&["move-a", "move-b", "move-c", "move-new"]).await;
    until("every node has switched", async || fixture.cluster.controls().all(is_on_raft)).await;
    fixture.replicated(StateMode::Quorum, 3).await;
    everywhere(&fixture, &[("kept", 2)]).await;
    let stored = fixture.control("move-new").consensus().local_entry("core/jobs/kept".to_owned()).await;
    assert!(stored.unwrap().is_some());
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn older_control_node_is_refused() {
    let mut fixture = Fixture::start(&["refuse-new"]).await;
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
