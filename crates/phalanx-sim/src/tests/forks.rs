//! Second histories that start on an isolated first node, and then meet the original.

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
