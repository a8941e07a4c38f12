//! Second histories that start on an isolated first node, and then meet the original.

use phalanx::{Control, JobHandler, Nothing, Resources, TaskContext, Transaction, job_class};
use tokio::time::sleep;

use super::fixture::{Event, Fixture, Remedy, SECOND, Shape};

/// Forms a cluster of nodes 1 to 3. Then `event` replaces the disk of node 1, which writes a second history together
/// with any further nodes. After the sides have met, `remedy` runs on node 2.
fn fork(durable: usize, is_strict: bool, event: &Event, remedy: Option<Remedy>) {
    let shape = Shape { durable, in_memory: 0, is_strict };
    shape.sim().run(async |cluster| {
        let mut fixture = Fixture::new(cluster, shape).await;
        fixture.back_up(1);
        fixture.apply(Event::Start(2)).await;
        fixture.apply(Event::Start(3)).await;
        fixture.converge(&[1, 2, 3]).await.unwrap();
        let copy: Vec<_> = [1].into_iter().chain(4..=durable).collect();
        fixture.apply(Event::Cut(copy.clone())).await;
        fixture.apply(event.clone()).await;
        for node in &copy {
            fixture.apply(Event::Start(*node)).await;
        }
        if is_strict && matches!(event, Event::Reinstall(_)) {
            sleep(20 * SECOND).await;
            assert_eq!(fixture.keys(1).await, Some([].into()));
            fixture.command(1, Remedy::Create).await;
        }
        fixture.converge(&copy).await.unwrap();
        sleep(10 * SECOND).await;
        let (second, original) = (fixture.keys(1).await.unwrap(), fixture.keys(2).await.unwrap());
        assert!(!second.is_subset(&original) && !original.is_subset(&second));

        fixture.apply(Event::Cut(Vec::new())).await;
        if let Some(remedy) = remedy {
            sleep(30 * SECOND).await;
            for (node, keys, rivals) in [(1, &second, 2), (2, &original, copy.len())] {
                assert_eq!(fixture.status(node).rivals.len(), rivals);
                assert!(fixture.keys(node).await.unwrap().is_superset(keys));
                let is_writable = fixture.control(node).consensus().check_writable().await.is_ok();
                assert_eq!(is_writable, node == 2 || copy.len() == 3);
            }
            fixture.command(2, remedy).await;
        }
        assert_eq!(fixture.operate().await, []);
        let missing = fixture.missing().await;
        assert_eq!(missing.is_empty(), remedy != Some(Remedy::Keep), "{missing:?}");
        assert!(missing.is_disjoint(&original) && fixture.status(2).conflicts > 0);
        fixture.assert_saved(&missing);
    });
}

#[test]
fn restored_sole_voter_merges_by_default() {
    fork(3, false, &Event::Restore(1, 0), None);
}

#[test]
fn restored_sole_voter_of_a_strict_cluster_waits_for_the_operator() {
    fork(3, true, &Event::Restore(1, 0), Some(Remedy::Merge));
}

#[test]
fn reinstalled_node_saves_the_state_that_it_created() {
    fork(3, true, &Event::Reinstall(1), Some(Remedy::Keep));
}

#[test]
fn restored_copy_with_three_voters_is_reported_and_merged() {
    fork(5, false, &Event::Restore(1, 0), Some(Remedy::Merge));
}

#[test]
fn restored_strict_copy_with_three_voters_is_reported_and_saved() {
    fork(5, true, &Event::Restore(1, 0), Some(Remedy::Keep));
}

job_class! { struct Work = "work", version 1 { task: u32 => () } }

impl JobHandler<Work> for Work {
    async fn task(&self, _: TaskContext<Self>, seconds: u32) -> Result<(), Nothing> {
        sleep(seconds * SECOND).await;
        Ok(())
    }
}

/// Returns the core time of all users.
async fn core_seconds(control: &Control) -> u64 {
    let report = control.batches().usage(None).await.unwrap();
    report.users.values().map(|user| user.core_time.as_secs_f64()).sum::<f64>().round() as u64
}

/// Uses one core for some seconds, and records the usage and a backup.
async fn work(control: Control, seconds: u32) {
    let batch = control.batch::<Work>([seconds]).needs(Resources::new().cores(1.0)).submit().await.unwrap();
    batch.outputs().await.unwrap();
    core_seconds(&control).await;
    control.consensus().commit(Transaction::new().put("backup\0", seconds.to_string())).await.unwrap();
}

#[test]
fn merge_adds_up_the_usage_and_leaves_no_conflict_on_the_clusters_own_keys() {
    let shape = Shape { durable: 2, in_memory: 0, is_strict: false };
    let sim = shape.sim().control(|builder, _| builder.expected_controls(1).job::<Work>(Work));
    sim.run(async |cluster| {
        let mut fixture = Fixture::new(cluster, shape).await;
        fixture.apply(Event::Start(2)).await;
        fixture.converge(&[1, 2]).await.unwrap();
        work(fixture.control(1), 10).await;

        fixture.apply(Event::Cut(vec![2])).await;
        sleep(60 * SECOND).await;
        work(fixture.control(1), 20).await;
        work(fixture.control(2), 40).await;
        assert_eq!(core_seconds(&fixture.control(2)).await, 50);

        fixture.apply(Event::Cut(Vec::new())).await;
        fixture.converge(&[1, 2]).await.unwrap();
        sleep(10 * SECOND).await;
        assert_eq!(core_seconds(&fixture.control(1)).await, 70);

        let conflicts = fixture.control(1).consensus().local_entries("conflict/".to_owned()).await.unwrap();
        let keys = Vec::from_iter(conflicts.iter().map(|it| &it.key).filter(|key| !key.contains("/forked/")));
        assert!(keys.is_empty(), "{keys:?}");
    });
}

#[test]
fn merge_of_two_caches_of_one_week_brings_no_replaced_result_back() {
    let shape = Shape { durable: 2, in_memory: 0, is_strict: false };
    let sim = shape.sim().control(|builder, _| builder.expected_controls(1).job::<Work>(Work));
    sim.run(async |cluster| {
        let mut fixture = Fixture::new(cluster, shape).await;
        fixture.apply(Event::Start(2)).await;
        fixture.converge(&[1, 2]).await.unwrap();
        work(fixture.control(1), 1).await;

        fixture.apply(Event::Cut(vec![2])).await;
        sleep(60 * SECOND).await;
        for node in [1, 2] {
            let batch = fixture.control(node).batch::<Work>([1]).cache("").submit().await.unwrap();
            batch.outputs().await.unwrap();
        }
        let state = fixture.control(1).consensus().clone();
        let holders = async || state.local_entries("core/result-cache/".to_owned()).await.unwrap().len();
        assert_eq!(holders().await, 1);

        fixture.apply(Event::Cut(Vec::new())).await;
        fixture.converge(&[1, 2]).await.unwrap();
        sleep(10 * SECOND).await;
        assert_eq!(holders().await, 0);
    });
}
