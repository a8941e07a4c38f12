//! Disks that are lost, full, damaged, copied or restored from a backup.

use std::time::Duration;

use tokio::time::sleep;

use super::cluster::{Cluster, id, letters};
use crate::StateError;
use crate::internal::{CONFLICTS, DISK_DAMAGE};

#[tokio::test(start_paused = true)]
async fn wiped_voter_rejoins_as_a_new_member() {
    let cluster = Cluster::formed("abc").await;
    for node in "abc".chars() {
        cluster.kill(&node.to_string());
        cluster.wipe(node);
        cluster.start(&node.to_string());
        cluster.settle().await;
    }
    assert_eq!(cluster.contents('a').await, "first=1");
}

#[tokio::test(start_paused = true)]
async fn wiped_voter_does_not_help_a_stale_one_to_a_majority() {
    let cluster = Cluster::new(1);
    cluster.start("abc");
    cluster.settle().await;
    cluster.kill("c");
    cluster.put('a', "k", "v").await.unwrap();
    cluster.kill("ab");
    cluster.wipe('b');
    cluster.start("bc");
    assert!(matches!(cluster.state('c').get("k").await, Err(StateError::NoQuorum { .. })));
    cluster.start("a");
    cluster.settle().await;
    assert_eq!(cluster.contents('c').await, "k=v");
}

#[tokio::test(start_paused = true)]
async fn two_lost_disks_of_three_need_a_recovery_from_the_third() {
    let cluster = Cluster::formed("abc").await;
    cluster.put('c', "k", "v").await.unwrap();
    cluster.kill("abc");
    "ab".chars().for_each(|node| cluster.wipe(node));
    cluster.start("abc");
    let Err(StateError::NoQuorum { unreachable, .. }) = cluster.put('c', "x", "y").await else { panic!() };
    assert_eq!(letters(&unreachable), "ab");
    assert!(matches!(cluster.state('a').get("k").await, Err(StateError::NoQuorum { .. })));

    assert_eq!(cluster.consensus('a').recover().await, Ok(id('c')));
    cluster.settle().await;
    assert_eq!(cluster.contents('b').await, "first=1 k=v");
}

#[tokio::test(start_paused = true)]
async fn full_disk_is_reported_until_it_has_space_and_loses_nothing() {
    for nodes in ["ab", "abc"] {
        let cluster = Cluster::formed(nodes).await;
        let full = cluster.leader();
        let other = cluster.others(full).chars().next().unwrap();
        cluster.file(full).lock().unwrap().is_full = true;
        cluster.put(other, "k", "v").await.unwrap();
        for _ in 0..30 {
            assert_eq!(cluster.status(other).failing, [id(full)]);
            sleep(Duration::from_secs(1)).await;
        }
        assert!(matches!(cluster.put(full, "x", "y").await, Err(StateError::Storage(_))));

        cluster.file(full).lock().unwrap().is_full = false;
        cluster.settle().await;
        assert_eq!(cluster.contents(full).await, "first=1 k=v");
        assert_eq!(cluster.status(full).storage_error, None);
    }
}

#[tokio::test(start_paused = true)]
async fn first_write_works_once_a_full_disk_has_space() {
    let cluster = Cluster::new(1);
    cluster.file('a').lock().unwrap().is_full = true;
    cluster.start("a");
    assert!(matches!(cluster.put('a', "k", "v").await, Err(StateError::Storage(_))));
    cluster.file('a').lock().unwrap().is_full = false;
    cluster.settle().await;
    cluster.put('a', "k", "v").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn damaged_file_is_replaced_only_if_another_node_has_the_state() {
    let cluster = Cluster::formed("abc").await;
    cluster.kill("abc");
    cluster.file('a').lock().unwrap().state.bytes[4_096..].fill(0x55);
    cluster.start("a");
    sleep(Duration::from_secs(20)).await;
    assert!(matches!(cluster.state('a').watch("").next().await, Err(StateError::Storage(_))));
    assert!(cluster.status('a').storage_error.unwrap().contains("damaged"));
    assert!(!cluster.file('a').lock().unwrap().was_set_aside);

    cluster.start("bc");
    cluster.settle().await;
    assert!(cluster.file('a').lock().unwrap().was_set_aside);
    assert_eq!(cluster.contents('a').await, "first=1");
    cluster.until("the damage is reported", || cluster.status('b').conflicts == 1).await;
}

#[tokio::test(start_paused = true)]
async fn running_node_returns_no_damaged_value_and_repairs_its_replica() {
    for is_leader in [false, true] {
        let cluster = Cluster::formed("abc").await;
        let node = "abc".chars().find(|node| (*node == cluster.leader()) == is_leader).unwrap();
        let value = format!("{:5000}", "balance=1");
        cluster.put(node, "sum", &value).await.unwrap();
        // Further values displace the first from the cache.
        for number in 0..8 {
            cluster.put(node, &format!("a{number}"), &"x".repeat(400_000)).await.unwrap();
        }

        let file = cluster.file(node);
        for page in file.lock().unwrap().state.bytes.chunks_mut(4_096).filter(|page| page.contains(&b'=')) {
            if let Some(at) = page.windows(9).position(|bytes| bytes == b"balance=1") {
                page[at + 8] = b'9';
            }
        }
        let read = cluster.consensus(node).local_entries(String::new()).await;
        assert!(matches!(read, Err(StateError::Storage(_))));

        cluster.until("the damage is reported", || cluster.status(node).conflicts == 1).await;
        assert_eq!(cluster.state(node).get("sum").await.unwrap().unwrap().value, value);
    }
}

/// Writes `last=v`, kills all nodes, and flips a bit of that write on one of them.
async fn damage_last_write(cluster: &Cluster, node: char) {
    cluster.put(node, "last", "v").await.unwrap();
    cluster.kill(&cluster.running());
    let file = cluster.file(node);
    let wal = &mut file.lock().unwrap().wal.bytes;
    let at = wal.windows(4).position(|bytes| bytes == b"last").unwrap();
    wal[at] ^= 1;
}

#[tokio::test(start_paused = true)]
async fn damaged_last_write_is_reported_once_and_lost_only_without_another_replica() {
    for (nodes, is_strict) in ["a", "ab", "abc"].into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let cluster = if is_strict { Cluster::strict(nodes).await } else { Cluster::formed(nodes).await };
        damage_last_write(&cluster, cluster.leader()).await;
        for is_first in [true, false] {
            cluster.start(nodes);
            sleep(Duration::from_secs(10)).await;
            if is_first && is_strict && nodes == "ab" {
                assert_eq!(cluster.consensus('a').recover().await, Ok(id('b')));
                sleep(Duration::from_secs(10)).await;
            }
            assert_eq!(cluster.contents('a').await, if nodes == "a" { "first=1" } else { "first=1 last=v" });
            let conflicts = cluster.consensus('a').local_entries(CONFLICTS.to_owned()).await.unwrap();
            assert!(
                matches!(&conflicts[..], [only] if only.key.contains(DISK_DAMAGE)),
                "{nodes}: {conflicts:?}"
            );
            cluster.kill(nodes);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn voter_with_a_damaged_last_write_does_not_help_a_stale_one_to_a_majority() {
    let cluster = Cluster::formed("abc").await;
    cluster.kill("c");
    damage_last_write(&cluster, 'b').await;
    cluster.start("bc");
    sleep(Duration::from_secs(10)).await;
    assert!(matches!(cluster.state('c').get("last").await, Err(StateError::NoQuorum { .. })));
    cluster.start("a");
    cluster.settle().await;
    assert_eq!(cluster.contents('b').await, "first=1 last=v");
}

#[tokio::test(start_paused = true)]
async fn member_whose_log_went_backwards_rejoins_under_a_new_id() {
    let cluster = Cluster::formed("abc").await;
    let node = cluster.others(cluster.leader()).chars().next().unwrap();
    let raft_id =
        || cluster.status(cluster.leader()).members.iter().find(|member| member.node == id(node)).unwrap().id;
    let (backup, old_id) = (cluster.file(node).lock().unwrap().clone(), raft_id());
    cluster.put(node, "k", "v").await.unwrap();
    sleep(Duration::from_secs(1)).await;
    cluster.kill(&node.to_string());
    *cluster.file(node).lock().unwrap() = backup;
    cluster.start(&node.to_string());
    cluster.settle().await;
    cluster.until("the old member is removed", || cluster.status(node).members.len() == 3).await;
    assert_ne!(raft_id(), old_id);
    assert_eq!(cluster.contents(node).await, "first=1 k=v");
}

#[tokio::test(start_paused = true)]
async fn renamed_node_keeps_its_state_and_a_clone_does_not_vote_twice() {
    let cluster = Cluster::formed("a").await;
    cluster.kill("a");
    for copy in "bc".chars() {
        *cluster.file(copy).lock().unwrap() = cluster.file('a').lock().unwrap().clone();
    }
    cluster.start("b");
    assert_eq!(cluster.contents('b').await, "first=1");
    cluster.start("ac");
    cluster.settle().await;
    assert_eq!(cluster.contents('c').await, "first=1");
}

#[tokio::test(start_paused = true)]
async fn files_stop_growing_under_steady_writes() {
    let (cluster, value, mut sizes) = (Cluster::formed("a").await, "x".repeat(10_000), Vec::new());
    for _ in 0..180 {
        cluster.put('a', "k", &value).await.unwrap();
        sleep(Duration::from_secs(10)).await;
        sizes.push(cluster.file('a').lock().unwrap().state.bytes.len());
    }
    assert!(sizes[30..].iter().max() <= sizes[..30].iter().max(), "{sizes:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "very slow: writes 300 MB"]
async fn log_of_large_entries_is_compacted_and_a_late_node_gets_a_snapshot() {
    let (cluster, value) = (Cluster::formed("a").await, "x".repeat(1_000_000));
    for _ in 0..300 {
        cluster.put('a', "k", &value).await.unwrap();
        sleep(Duration::from_millis(50)).await;
    }
    let bytes = cluster.file('a').lock().unwrap().state.bytes.len();
    assert!(bytes < 300_000_000, "{bytes}");
    cluster.start("b");
    assert_eq!(cluster.state('b').get("k").await.unwrap().unwrap().value, value);
}

#[tokio::test(start_paused = true)]
async fn detached_learner_imports_without_waiting_for_itself() {
    let cluster = Cluster::formed("ab").await;
    cluster.put('a', "k", "v").await.unwrap();
    cluster.kill("b");
    *cluster.file('c').lock().unwrap() = cluster.file('b').lock().unwrap().clone();
    cluster.start("c");
    cluster.settle().await;
    assert_eq!(cluster.contents('c').await, "first=1 k=v");
}
