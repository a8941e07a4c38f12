//! Transactions, watches and locks, as an application uses them.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::cluster::Cluster;
use crate::{StateError, Transaction};

#[tokio::test(start_paused = true)]
async fn failed_condition_changes_nothing() {
    let cluster = Cluster::formed("ab").await;
    let (state, revision) = (cluster.state('b'), cluster.put('a', "k", "1").await.unwrap());
    let change = || Transaction::new().delete_prefix("fir").put("k", "2");
    for stale in [change().if_revision("k", revision - 1), change().if_absent("k")] {
        assert_eq!(state.commit(stale).await, Err(StateError::ConditionFailed { key: "k".to_owned() }));
    }
    assert_eq!(cluster.contents('b').await, "first=1 k=1");
    assert_eq!(state.commit(change().if_revision("k", revision).if_absent("x")).await, Ok(revision + 1));
    assert_eq!(cluster.contents('a').await, "k=2");
}

#[tokio::test(start_paused = true)]
async fn oversized_keys_and_transactions_are_refused() {
    let cluster = Cluster::formed("a").await;
    cluster.put('a', &"k".repeat(1_000), "v").await.unwrap();
    let long_key = cluster.put('a', &"k".repeat(2_000), "v").await;
    assert!(matches!(long_key, Err(StateError::TooLarge { what: "key", .. })));
    let large = cluster.put('a', "k", &"v".repeat(1 << 20)).await;
    assert!(matches!(large, Err(StateError::TooLarge { what: "transaction", .. })));
}

#[tokio::test(start_paused = true)]
async fn quota_refuses_only_growth() {
    let (cluster, value) = (Cluster::new(1), "x".repeat(400));
    cluster.world().quota = 1_000;
    cluster.start("a");
    for key in ["1", "2", "2"] {
        cluster.put('a', key, &value).await.unwrap();
    }
    assert_eq!(cluster.put('a', "3", &value).await, Err(StateError::QuotaExceeded { quota: 1_000 }));
    let state = cluster.state('a');
    let lock = state.lock(&"l".repeat(200)).await.unwrap();
    state.commit(Transaction::new().delete_prefix("1").put("3", value)).await.unwrap();
    state.commit(Transaction::new().delete_prefix("")).await.unwrap();
    lock.release().await;
    assert_eq!(cluster.status('a').bytes, 0);
}

#[tokio::test(start_paused = true)]
async fn concurrent_writes_share_syncs() {
    let cluster = Cluster::formed("abc").await;
    let (leader, syncs) = (cluster.leader(), |node| cluster.file(node).lock().unwrap().syncs);
    let (before, node) = (syncs(leader), cluster.others(leader).chars().next().unwrap());
    let revisions = join_all((0..500).map(|_| cluster.put(node, "k", "v").map(Result::unwrap))).await;
    assert_eq!(BTreeSet::from_iter(revisions).len(), 500);
    assert!(syncs(leader) - before <= 10, "{} syncs", syncs(leader) - before);
}

#[tokio::test(start_paused = true)]
async fn retries_over_a_lossy_network_apply_once() {
    let cluster = Cluster::formed("abc").await;
    let node = cluster.others(cluster.leader()).chars().next().unwrap();
    let mut revision = cluster.put(node, "k", "v").await.unwrap();
    cluster.world().loss = 10;
    for _ in 0..60 {
        let swap = Transaction::new().if_revision("k", revision).put("k", "v");
        assert_eq!(cluster.state(node).commit(swap).await, Ok(revision + 1));
        revision += 1;
    }
}

#[tokio::test(start_paused = true)]
async fn watch_sees_only_its_prefix_and_ends_with_the_node() {
    let cluster = Cluster::formed("ab").await;
    let mut watch = cluster.state('b').watch("jobs/");
    assert_eq!(watch.next().await, Ok(Vec::new()));
    cluster.put('a', "other", "1").await.unwrap();
    assert!(timeout(Duration::from_secs(5), watch.next()).await.is_err());

    cluster.state('a').commit(Transaction::new().put("jobs/1", "x").put("jobs/2", "y")).await.unwrap();
    let keys: Vec<String> = watch.next().await.unwrap().into_iter().map(|entry| entry.key).collect();
    assert_eq!(keys, ["jobs/1", "jobs/2"]);
    let state = cluster.state('b');
    cluster.stop('b').await;
    assert_eq!(watch.next().await, Err(StateError::Stopped));
    assert_eq!(state.commit(Transaction::new()).await, Err(StateError::Stopped));
}

#[tokio::test(start_paused = true)]
async fn lock_is_exclusive_until_it_is_released() {
    let cluster = Cluster::formed("abc").await;
    let (held, waiter) = (cluster.state('a').lock("l").await.unwrap(), cluster.state('b'));
    let mut waiting = Box::pin(waiter.lock("l"));
    assert!(timeout(Duration::from_secs(40), &mut waiting).await.is_err());
    assert!(held.lost().now_or_never().is_none());
    waiter.lock("another").await.unwrap();

    let (token, began) = (held.token(), Instant::now());
    drop(held);
    assert!(waiting.await.unwrap().token() > token);
    assert!(Instant::now() - began < Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn isolated_holder_loses_the_lock_before_another_node_gets_it() {
    let cluster = Cluster::formed("abc").await;
    let held = cluster.state('a').lock("l").await.unwrap();
    sleep(Duration::from_secs(3)).await;
    cluster.cut("a", "bc");
    let taken = cluster.state('b').lock("l").await.unwrap();
    assert!(held.lost().now_or_never().is_some() && taken.token() > held.token());

    cluster.heal();
    let guarded = |lock| Transaction::new().if_locked(lock).put("k", "v");
    assert_eq!(
        cluster.state('a').commit(guarded(&held)).await,
        Err(StateError::LockLost { name: "l".to_owned() })
    );
    cluster.state('b').commit(guarded(&taken)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn lock_outlasts_an_election() {
    let cluster = Cluster::formed("abc").await;
    let leader = cluster.leader();
    let held = cluster.state(cluster.others(leader).chars().next().unwrap()).lock("l").await.unwrap();
    cluster.kill(&leader.to_string());
    assert!(timeout(Duration::from_secs(30), held.lost()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn merge_ends_the_locks_of_both_sides_even_with_a_wrong_clock() {
    let cluster = Cluster::formed("ab").await;
    cluster.world().clock_offsets_ms.insert('b', -86_400_000);
    cluster.cut("a", "b");
    cluster.settle_among("a").await;
    cluster.settle_among("b").await;
    let locks = [cluster.state('a').lock("l").await.unwrap(), cluster.state('b').lock("l").await.unwrap()];
    cluster.heal();
    cluster.settle().await;
    let next = cluster.state('a').lock("l").await.unwrap();
    for lock in locks {
        assert!(lock.lost().now_or_never().is_some() && next.token() > lock.token());
    }
}

#[tokio::test(start_paused = true)]
async fn tokens_continue_above_a_lock_that_the_losing_side_has_released() {
    let cluster = Cluster::new(1);
    cluster.cut("a", "b");
    sleep(Duration::from_secs(6)).await;
    cluster.start("ab");
    cluster.put('a', "k", "v").await.unwrap();
    sleep(Duration::from_secs(1)).await;
    let lock = cluster.state('b').lock("l").await.unwrap();
    let token = lock.token();
    lock.release().await;
    cluster.heal();
    cluster.settle().await;
    assert!(cluster.state('a').lock("l").await.unwrap().token() > token);
}

#[tokio::test(start_paused = true)]
async fn keys_may_contain_any_character() {
    let (cluster, keys) =
        (Cluster::formed("a").await, ["k", "k\0", "k\0\x02", "k\x01", "k\x01\x02", "k\x02", "kü"]);
    let state = cluster.state('a');
    for key in keys {
        cluster.put('a', key, "v").await.unwrap();
    }
    let listed =
        async |prefix| Vec::from_iter(state.list(prefix).await.unwrap().into_iter().map(|entry| entry.key));
    assert_eq!(listed("k").await, keys);
    assert_eq!(listed("k\0").await, keys[1..3]);
    let (_lock, began) = (state.lock("l").await.unwrap(), Instant::now());
    state.lock("l\0renewal").await.unwrap();
    assert!(Instant::now() - began < Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn full_majority_refuses_growth_but_not_deletions_and_small_rewrites() {
    let cluster = Cluster::formed("abc").await;
    let leader = cluster.leader();
    let set_cap = async |nodes: &str, cap| {
        for node in nodes.chars().map(|node| cluster.consensus(node)) {
            node.set_allowance(crate::internal::Allowance { cap, ..node.allowance() });
        }
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    };
    let put = async |bytes| {
        cluster.consensus(leader).commit(Transaction::new().put("batch/1", vec![0; bytes])).await
    };
    set_cap(&leader.to_string(), Some(0)).await;
    put(1).await.unwrap();
    set_cap(&leader.to_string(), None).await;
    set_cap(&cluster.others(leader), Some(0)).await;
    let applied = || cluster.consensus(leader).shared.storage.header().borrow().applied;
    let before = applied();
    assert_eq!(put(100).await, Err(StateError::QuotaExceeded { quota: 0 }));
    assert_eq!(applied(), before, "a refused write takes no space in the log");
    put(10).await.unwrap();
    cluster.consensus(leader).commit(Transaction::new().delete("batch/1")).await.unwrap();
    set_cap("abc", None).await;
    put(100).await.unwrap();
}
