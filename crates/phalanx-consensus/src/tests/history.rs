//! Restored disks, hung disks and slow links, in clusters that are not strict.

use std::time::Duration;

use tokio::time::sleep;

use super::cluster::{Cluster, letters, voters};
use super::world::File;
use crate::command::{Command, LogEntry, Payload, Proposal, Stamp, encode};
use crate::internal::{CONFLICTS, SnapshotDecoder};
use crate::message::{Request, Rpc};
use crate::rules::group::Position;
use crate::{StateError, Transaction};

/// Returns the keys of a node's conflicts, without their prefixes and timestamps.
pub(super) async fn conflicts(cluster: &Cluster, node: char) -> Vec<String> {
    cluster.consensus(node).catch_up().await.unwrap();
    let entries = cluster.consensus(node).local_entries(CONFLICTS.to_owned()).await.unwrap();
    let mut keys: Vec<_> =
        entries.iter().map(|entry| entry.key.splitn(3, '/').last().unwrap().to_owned()).collect();
    keys.sort();
    keys
}

/// Grows the cluster of `a` to three nodes and writes `new`. Then `a` returns to its first disk, and writes `stale`
/// while it is cut off. Its restarts give it the highest term.
pub(super) async fn revert_first_node(cluster: &Cluster) {
    let backup = cluster.back_up('a');
    cluster.world().has_absent = false;
    cluster.start("bc");
    cluster.settle().await;
    cluster.put('b', "new", "1").await.unwrap();
    cluster.cut("a", "bcde");
    sleep(Duration::from_secs(6)).await;
    cluster.restore('a', &backup);
    for _ in 0..4 {
        cluster.restore('a', &cluster.back_up('a'));
        cluster.put('a', "stale", "1").await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn reverted_first_node_merges_into_the_others() {
    for has_absent in [false, true] {
        let cluster = Cluster::new(1);
        cluster.world().has_absent = has_absent;
        cluster.start("a");
        cluster.put('a', "first", "1").await.unwrap();
        assert_eq!(cluster.status('a').has_epochs, !has_absent);
        revert_first_node(&cluster).await;
        cluster.heal();
        cluster.settle().await;
        for node in ['a', 'b', 'c'] {
            assert_eq!(cluster.contents(node).await, "first=1 new=1 stale=1");
        }
        assert_eq!(conflicts(&cluster, 'b').await, ["forked/a"]);
    }
}

#[tokio::test(start_paused = true)]
async fn claim_outranks_those_that_a_restored_disk_has_forgotten() {
    let cluster = Cluster::new(1);
    cluster.start("a");
    cluster.put('a', "first", "1").await.unwrap();
    let backup = cluster.back_up('a');
    cluster.put('a', "second", "1").await.unwrap();
    let claim = async || cluster.consensus('a').commit(Transaction::new().put("claim/batch", "a")).await;
    let forgotten = claim().await.unwrap();
    sleep(Duration::from_secs(1)).await;
    cluster.restore('a', &backup);
    assert!(claim().await.unwrap() > forgotten);
}

#[tokio::test(start_paused = true)]
async fn restored_voter_of_a_pair_does_not_roll_back_its_learner() {
    for is_cut in [false, true] {
        let cluster = Cluster::formed("ab").await;
        let backup = cluster.back_up('a');
        for key in ["both", "new"] {
            cluster.put('b', key, "1").await.unwrap();
        }
        if is_cut {
            cluster.cut("a", "b");
            sleep(Duration::from_secs(6)).await;
        }
        cluster.restore('a', &backup);
        let write = async { while cluster.put('a', "both", "2").await.is_err() {} };
        tokio::time::timeout(std::time::Duration::from_secs(3_600), write)
            .await
            .expect("the write should succeed");
        cluster.heal();
        cluster.settle().await;
        assert_eq!(cluster.contents('a').await, "both=2 first=1 new=1");
        assert!(!is_cut || conflicts(&cluster, 'a').await.contains(&"app/both".to_owned()));
    }
}

#[tokio::test(start_paused = true)]
async fn restored_copy_with_three_voters_is_a_rival() {
    let cluster = Cluster::formed("a").await;
    revert_first_node(&cluster).await;
    cluster.heal();
    cluster.cut("ade", "bc");
    cluster.kill("a");
    sleep(Duration::from_secs(6)).await;
    cluster.start("ade");
    cluster.settle_among("ade").await;
    cluster.heal();
    cluster.until("the fork is reported", || letters(&cluster.status('b').rivals) == "ade").await;
    assert_eq!(
        [cluster.contents('b').await, cluster.contents('d').await],
        ["first=1 new=1", "first=1 stale=1"]
    );
    assert_eq!(cluster.consensus('b').absorb_rivals().await, Ok(1));
    cluster.settle().await;
    assert_eq!(cluster.contents('d').await, "first=1 new=1 stale=1");
}

#[tokio::test(start_paused = true)]
async fn import_is_repeated_if_the_leader_is_restored_before_its_snapshot() {
    let cluster = Cluster::formed("a").await;
    cluster.cut("a", "b");
    sleep(Duration::from_secs(6)).await;
    cluster.start("b");
    cluster.put('b', "own", "1").await.unwrap();
    let (backup, group) = (cluster.back_up('a'), cluster.consensus('a').group());
    cluster.world().delay = Duration::from_millis(100);
    cluster.heal();
    cluster
        .until("the node joins", || cluster.consensus('b').shared.route.borrow().facts.group == group)
        .await;
    cluster.restore('a', &backup);
    cluster.settle().await;
    assert_eq!(cluster.contents('a').await, "first=1 own=1");
}

#[tokio::test(start_paused = true)]
async fn writes_that_a_recovery_drops_are_saved_first() {
    let cluster = Cluster::formed("abc").await;
    cluster.kill("c");
    cluster.put('a', "late", "1").await.unwrap();
    cluster.kill("ab");
    cluster.start("c");
    sleep(Duration::from_secs(10)).await;
    cluster.consensus('c').recover().await.unwrap();
    cluster.file('a').lock().unwrap().cannot_save = true;
    cluster.start("a");
    cluster.until("the node waits", || cluster.status('a').storage_error.is_some()).await;
    assert!(cluster.consensus('a').local_entry("app/late".to_owned()).await.unwrap().is_some());
    cluster.file('a').lock().unwrap().cannot_save = false;
    cluster.settle().await;
    assert_eq!(
        (cluster.contents('a').await, conflicts(&cluster, 'c').await),
        ("first=1".into(), vec!["discarded/a".into()])
    );
    let (File { saved, .. }, mut decoder) = (cluster.back_up('a'), SnapshotDecoder::default());
    assert!(
        decoder.push(&saved[0]).unwrap().iter().any(|(key, _)| key == "app/late") && decoder.finish().is_ok()
    );
}

#[tokio::test(start_paused = true)]
async fn merge_reports_a_lost_child_key_and_a_lost_deletion() {
    let cluster = Cluster::formed("ab").await;
    let commit = async |node, transaction| cluster.consensus(node).commit(transaction).await.unwrap();
    commit('a', Transaction::new().put("queue", "").put("timer", "")).await;
    cluster.cut("a", "b");
    sleep(Duration::from_secs(15)).await;
    commit('a', Transaction::new().put("queue\0item", "").delete("timer")).await;
    sleep(Duration::from_secs(1)).await;
    commit('b', Transaction::new().put("queue\0result", "").put("timer", "tick")).await;
    cluster.heal();
    cluster.settle().await;
    assert_eq!(conflicts(&cluster, 'a').await, ["queue", "queue\0item", "timer"]);
}

#[tokio::test(start_paused = true)]
async fn hung_disk_of_a_leader_or_a_learner_does_not_stop_writes() {
    for (nodes, hung, other) in [("abc", 'a', 'b'), ("ab", 'b', 'a')] {
        let cluster = Cluster::formed(nodes).await;
        assert_eq!(cluster.leader(), 'a');
        cluster.hang_disk(hung, true);
        let _ = cluster.put(other, "key", "1").await;
        cluster.put(other, "key", "2").await.unwrap();
        assert_eq!(letters(&cluster.status(other).failing), hung.to_string());
        assert!(matches!(cluster.put(hung, "key", "3").await, Err(StateError::Storage(_))));
        cluster.hang_disk(hung, false);
        cluster.settle().await;
        assert_eq!(cluster.contents(hung).await, "first=1 key=2");
    }
}

#[tokio::test(start_paused = true)]
async fn slow_links_keep_and_elect_a_leader() {
    for round_trip_ms in [350, 600, 1_000, 1_200, 1_500, 2_500, 4_000] {
        let cluster = Cluster::formed("abc").await;
        cluster.world().delay = Duration::from_millis(round_trip_ms / 2);
        for _ in 0..2 {
            sleep(Duration::from_secs(40).max(Duration::from_millis(round_trip_ms * 40))).await;
            let follower = cluster.others(cluster.leader()).chars().next().unwrap();
            for number in 0..10 {
                let written = cluster.put(follower, "key", &number.to_string()).await;
                assert!(
                    written.is_ok(),
                    "{round_trip_ms} ms, write {number}: {:?}",
                    cluster.status(follower)
                );
                assert_eq!(
                    cluster.contents(follower).await,
                    format!("first=1 key={number}"),
                    "{round_trip_ms}"
                );
            }
            cluster.kill(&cluster.leader().to_string());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn replica_with_other_contents_is_a_fork() {
    for is_periodic in [false, true] {
        let cluster = Cluster::formed("abc").await;
        cluster.consensus('b').compare_replicas().await.unwrap();
        assert_eq!(cluster.status('b').forked, []);
        let mut storage = cluster.consensus('c').shared.storage.clone();
        let position = storage.header().borrow().applied.unwrap();
        storage.fence();
        let put = Command::Transaction(Transaction::new().put("app/first", "2"));
        storage
            .write(|writer| writer.apply(&[entry(position, put)]))
            .and_then(|_| storage.write(|_| Ok(())))
            .unwrap();
        cluster.restore('c', &cluster.back_up('c'));
        sleep(Duration::from_secs(if is_periodic { 610 } else { 5 })).await;
        if !is_periodic {
            cluster.consensus('b').compare_replicas().await.unwrap();
        }
        assert_eq!(letters(&cluster.status('b').rivals), "c");
        assert_eq!(cluster.consensus('b').keep().await, Ok(1));
        cluster.settle().await;
        assert_eq!([cluster.contents('c').await, voters(&cluster.status('c'))], ["first=1", "abc"]);
    }
}

/// Writes `key`, and returns the appends that the leader sends for it, with their recipients.
async fn record_appends(cluster: &Cluster) -> Vec<(char, Request)> {
    cluster.world().recording = Some(Vec::new());
    cluster.put('a', "key", "1").await.unwrap();
    sleep(Duration::from_secs(1)).await;
    let recorded = cluster.world().recording.take().unwrap().into_iter();
    let requests = recorded.map(|(to, bytes)| (to, postcard::from_bytes(&bytes).unwrap()));
    requests.filter(|(_, it)| matches!(it, Request::RaftWithEpochs { .. })).collect()
}

#[tokio::test(start_paused = true)]
async fn leader_that_is_reverted_with_its_memory_overwrites_nothing() {
    for (nodes, is_strict) in [("abc", false), ("abc", true), ("ab", false), ("ab", true)] {
        let cluster = if is_strict { Cluster::strict(nodes).await } else { Cluster::formed(nodes).await };
        sleep(Duration::from_secs(1)).await;
        // The members receive the appends that the leader would send next, so the leader has forgotten those.
        for (to, mut request) in record_appends(&cluster).await {
            if let Request::RaftWithEpochs {
                rpc: Rpc::Append { previous, entries, committed, .. },
                tally: Some(tally),
                ..
            } = &mut request
                && let Some(last) = entries.pop()
            {
                let next = Position { index: last.position.index + 1, ..last.position };
                let put = Command::Transaction(Transaction::new().put("app/forgotten", "1"));
                (*previous, *entries, *committed) = (Some(last.position), vec![entry(next, put)], Some(next));
                tally.count += 4;
                cluster.consensus(to).serve(&encode(&request)).await;
            }
        }
        let _ = cluster.put('a', "later", "1").await;
        if is_strict && nodes == "ab" {
            sleep(Duration::from_secs(10)).await;
            cluster.consensus('b').recover().await.unwrap();
            cluster.until("the learner leads", || cluster.status('b').leader.is_some()).await;
            assert_eq!(cluster.consensus('b').absorb_rivals().await, Ok(1));
        }
        cluster.settle().await;
        cluster.put('a', "later", "1").await.unwrap();
        for node in nodes.chars() {
            assert_eq!(cluster.contents(node).await, "first=1 forgotten=1 key=1 later=1", "{nodes}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn members_refuse_an_append_from_a_log_that_lacks_their_commits() {
    let (cluster, mut sent) = (Cluster::formed("abc").await, 0);
    for (to, mut request) in record_appends(&cluster).await {
        if let Request::RaftWithEpochs { rpc: Rpc::Append { previous, entries, .. }, log, tally, .. } =
            &mut request
            && let Some(last) = entries.pop()
        {
            // A leader with a restored disk repeats terms and indexes, so only its epochs differ.
            log.epochs.iter_mut().for_each(|epoch| epoch.id ^= 1);
            (log.is_abridged, *tally) = (false, None);
            let next = Position { index: last.position.index + 1, ..last.position };
            let put = Command::Transaction(Transaction::new().put("app/stale", "1"));
            (*previous, *entries) = (Some(last.position), vec![entry(next, put)]);
            cluster.consensus(to).serve(&encode(&request)).await;
            sent += 1;
        }
    }
    assert!(sent >= 2);
    cluster.put('a', "later", "1").await.unwrap();
    assert_eq!(cluster.contents('b').await, "first=1 key=1 later=1");
}

#[tokio::test(start_paused = true)]
async fn delayed_appends_do_not_depose_the_leader() {
    let cluster = Cluster::formed("abc").await;
    for (to, request) in record_appends(&cluster).await {
        cluster.consensus(to).serve(&encode(&request)).await;
    }
    cluster.put('a', "key", "2").await.unwrap();
    assert_eq!(cluster.leader(), 'a');
}

fn entry(position: Position, command: Command) -> LogEntry {
    let proposal = Proposal { client: u64::MAX, sequence: 1, commands: vec![command] };
    LogEntry {
        position,
        payload: Payload::Proposal(encode(&(Stamp { unix_ms: u64::MAX / 4_000, quota: u64::MAX }, proposal))),
    }
}

#[test]
fn largest_entry_that_begins_an_epoch_is_recognized() {
    let command = Command::BeginEpoch { nonce: u64::MAX, voters: 5 };
    assert!(entry(Position { term: 1, leader: 1, index: 1 }, command).boundary().is_some());
}
