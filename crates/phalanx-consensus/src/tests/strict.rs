//! Strict clusters, in which no node decides alone that it is the cluster.

use std::time::Duration;

use tokio::time::sleep;

use super::cluster::{Cluster, id, letters, voters};
use super::history::{conflicts, revert_first_node};
use super::world::File;
use crate::StateError;
use crate::internal::{Anchor, HistoryError, Obstacle, Verdict};

/// Returns why a node refuses both reads and writes.
async fn refusal(cluster: &Cluster, node: char) -> Option<Obstacle> {
    assert!(cluster.consensus(node).catch_up().await.is_err());
    match cluster.put(node, "refused", "1").await {
        Err(StateError::NoQuorum { obstacle, .. }) => obstacle,
        other => panic!("{other:?}"),
    }
}

fn judge(cluster: &Cluster, node: char, anchor: Option<Anchor>) -> Verdict {
    cluster.consensus(node).lineage().borrow().judge(anchor)
}

fn anchor(cluster: &Cluster, node: char) -> Option<Anchor> {
    let Verdict::Follow(anchor @ Some(_)) = judge(cluster, node, None) else {
        panic!("{node} has no anchor")
    };
    anchor
}

#[tokio::test(start_paused = true)]
async fn empty_nodes_wait_until_there_are_three() {
    let cluster = Cluster::new(1);
    cluster.world().is_strict = true;
    cluster.start("ab");
    assert_eq!(refusal(&cluster, 'a').await, Some(Obstacle::NoState));
    cluster.start("c");
    cluster.put('a', "first", "1").await.unwrap();
    assert_eq!(cluster.consensus('a').shared.storage.header().borrow().history.voters(), 3);
    assert_eq!(cluster.consensus('b').create().await, Err(HistoryError::HasState(id('a'))));
    cluster.cut("a", "bc");
    cluster.restore('a', &File::default());
    sleep(Duration::from_secs(60)).await;
    assert_eq!(refusal(&cluster, 'a').await, Some(Obstacle::NoState));
    cluster.heal();
    cluster.settle().await;
    assert_eq!(cluster.contents('a').await, "first=1");
}

#[tokio::test(start_paused = true)]
async fn any_two_of_three_work_after_a_shutdown_in_any_order() {
    for order in ["abc", "acb", "bac", "bca", "cab", "cba"] {
        let cluster = Cluster::strict("abc").await;
        for node in order.chars() {
            assert!(cluster.stop(node).await < Duration::from_secs(2), "{order}");
        }
        cluster.start(&order[..2]);
        cluster.settle().await;
        assert_eq!(voters(&cluster.status(cluster.leader())), "abc");
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_removal_shrinks_the_voters() {
    let cluster = Cluster::strict("abcde").await;
    cluster.kill("de");
    sleep(Duration::from_secs(60)).await;
    assert_eq!(voters(&cluster.status('a')), "abcde");
    cluster.consensus('b').remove_voter(&id('e')).await.unwrap();
    cluster.until("three nodes vote", || voters(&cluster.status('a')) == "abc").await;
    cluster.stop('c').await;
    cluster.consensus('b').remove_voter(&id('c')).await.unwrap();
    cluster.until("one node votes", || voters(&cluster.status('a')).len() == 1).await;
}

#[tokio::test(start_paused = true)]
async fn removed_voter_votes_again_only_after_a_restart() {
    for removed in ['a', 'c'] {
        let cluster = Cluster::strict("abc").await;
        cluster.consensus('b').remove_voter(&id(removed)).await.unwrap();
        sleep(Duration::from_secs(10)).await;
        assert_eq!(voters(&cluster.status('b')).len(), 1);
        cluster.stop(removed).await;
        cluster.until("the learner is dropped", || cluster.status('b').members.len() == 2).await;
        cluster.start(&removed.to_string());
        cluster.until("three nodes vote", || voters(&cluster.status('b')) == "abc").await;
    }
}

#[tokio::test(start_paused = true)]
async fn learner_gets_the_vote_at_a_stop_but_never_takes_it() {
    let cluster = Cluster::formed("ab").await;
    cluster.consensus('b').make_strict().await.unwrap();
    cluster.stop('a').await;
    cluster.put('b', "second", "2").await.unwrap();
    cluster.start("a");
    cluster.settle().await;
    cluster.kill("b");
    sleep(Duration::from_secs(60)).await;
    assert_eq!(refusal(&cluster, 'a').await, None);
    cluster.consensus('a').recover().await.unwrap();
    cluster.start("b");
    cluster.settle().await;
    assert_eq!(cluster.contents('b').await, "first=1 second=2");
    assert!(cluster.status('b').is_strict && conflicts(&cluster, 'b').await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn node_without_a_disk_acknowledges_nothing() {
    let cluster = Cluster::strict("a").await;
    cluster.in_memory("b");
    cluster.start("b");
    cluster.settle().await;
    cluster.kill("a");
    sleep(Duration::from_secs(10)).await;
    cluster.consensus('b').recover().await.unwrap();
    assert_eq!(refusal(&cluster, 'b').await, Some(Obstacle::TooFewVoters));
    cluster.start("c");
    cluster.until("the durable node leads", || cluster.status('b').leader == Some(id('c'))).await;
    assert_eq!(cluster.contents('b').await, "first=1");
}

#[tokio::test(start_paused = true)]
async fn operator_resolves_a_fork_for_nodes_and_workers() {
    for (chosen, merges, expected) in
        [('b', false, "new=1"), ('a', false, "stale=1"), ('a', true, "new=1 stale=1")]
    {
        let cluster = Cluster::strict("a").await;
        revert_first_node(&cluster).await;
        let worker = anchor(&cluster, 'b');
        assert_eq!(judge(&cluster, 'a', worker), Verdict::Refuse);
        cluster.heal();
        sleep(Duration::from_secs(60)).await;
        assert_eq!(refusal(&cluster, 'a').await, Some(Obstacle::Rivals));
        assert_eq!(
            [letters(&cluster.status('b').rivals), cluster.contents('b').await],
            ["a", "first=1 new=1"]
        );
        match merges {
            true => assert_eq!(cluster.consensus(chosen).absorb_rivals().await, Ok(1)),
            false => assert_eq!(cluster.consensus(chosen).keep().await, Ok(1)),
        }
        cluster.settle().await;
        assert_eq!(cluster.contents('c').await, format!("first=1 {expected}"));
        assert_eq!("abc".chars().all(|node| cluster.back_up(node).saved.is_empty()), merges);
        assert!(matches!(judge(&cluster, 'a', worker), Verdict::Follow(Some(_))));
    }
}

#[tokio::test(start_paused = true)]
async fn side_of_a_fork_without_a_voter_is_recovered_and_then_merged() {
    let cluster = Cluster::strict("ab").await;
    let backup = cluster.back_up('a');
    cluster.put('b', "new", "1").await.unwrap();
    cluster.cut("a", "b");
    sleep(Duration::from_secs(6)).await;
    cluster.restore('a', &backup);
    cluster.put('a', "stale", "1").await.unwrap();
    cluster.heal();
    sleep(Duration::from_secs(10)).await;
    assert_eq!(cluster.consensus('b').recover().await, Ok(id('b')));
    assert_eq!(refusal(&cluster, 'b').await, Some(Obstacle::Rivals));
    cluster.consensus('b').absorb_rivals().await.unwrap();
    cluster.settle().await;
    assert_eq!(cluster.contents('a').await, "first=1 new=1 stale=1");
}

#[tokio::test(start_paused = true)]
async fn reinstalled_node_is_neither_followed_nor_merged() {
    let cluster = Cluster::strict("abc").await;
    let worker = anchor(&cluster, 'b');
    cluster.cut("a", "bc");
    sleep(Duration::from_secs(6)).await;
    cluster.world().is_strict = false;
    cluster.restore('a', &File::default());
    cluster.put('a', "stray", "1").await.unwrap();
    assert_eq!(judge(&cluster, 'a', worker), Verdict::Refuse);
    cluster.heal();
    sleep(Duration::from_secs(60)).await;
    assert_eq!(refusal(&cluster, 'a').await, Some(Obstacle::Rivals));
    assert_eq!(cluster.contents('b').await, "first=1");
}

#[tokio::test(start_paused = true)]
async fn decision_overrules_one_that_was_made_with_a_faster_clock() {
    for command in ["keep", "merge", "restore", "recover"] {
        let cluster = Cluster::strict("a").await;
        revert_first_node(&cluster).await;
        cluster.world().clock_offsets_ms.insert('a', 86_400_000);
        cluster.restore('a', &File::default());
        cluster.consensus('a').create().await.unwrap();
        cluster.put('a', "stray", "1").await.unwrap();
        cluster.consensus('a').keep().await.unwrap();
        sleep(Duration::from_secs(1)).await;
        let (worker, chosen) = (anchor(&cluster, 'a'), cluster.consensus('b'));
        let mut false_anchor = worker.unwrap();
        false_anchor.decided_ms = u64::MAX;
        chosen.witness(Some(false_anchor));
        // In a merge, the rival announces its decision.
        if command == "merge" {
            cluster.heal()
        } else {
            chosen.witness(worker)
        }
        cluster.kill(if command == "recover" { "c" } else { "" });
        sleep(Duration::from_secs(10)).await;
        assert_eq!(judge(&cluster, 'b', worker), Verdict::Refuse);
        match command {
            "keep" => assert_eq!(chosen.keep().await, Ok(0)),
            "merge" => assert_eq!(chosen.absorb_rivals().await, Ok(1)),
            "recover" => assert_eq!(chosen.recover().await, Ok(id('b'))),
            _ => {
                let (file, _) = chosen
                    .read_snapshot(chosen.start_save("test").await.unwrap(), |_, _| true)
                    .await
                    .unwrap();
                let cursor = chosen
                    .stage_snapshot(chosen.start_restore(None).unwrap(), &file, |_, _| Ok(()))
                    .await
                    .unwrap();
                chosen.finish_restore(cursor, Default::default()).await.unwrap();
            }
        }
        cluster.until(command, || matches!(judge(&cluster, 'b', worker), Verdict::Follow(Some(_)))).await;
    }
}

#[tokio::test(start_paused = true)]
async fn worker_follows_a_lagging_node_and_a_recovery() {
    let cluster = Cluster::strict("abc").await;
    cluster.kill("a");
    cluster.put('b', "late", "1").await.unwrap();
    cluster.settle().await;
    let worker = anchor(&cluster, 'b');
    cluster.kill("bc");
    cluster.start("a");
    sleep(Duration::from_secs(10)).await;
    assert_eq!(judge(&cluster, 'a', worker), Verdict::Undecided);
    cluster.consensus('a').recover().await.unwrap();
    cluster.settle().await;
    assert!(matches!(judge(&cluster, 'a', worker), Verdict::Follow(Some(_))));
}
