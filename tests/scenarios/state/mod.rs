//! The cluster state keeps every acknowledged write while control nodes join, stop, crash and meet.

pub(crate) mod fixture;
mod jobs;
mod links;
mod stores;
mod upgrade;

use futures_util::FutureExt;
use phalanx::{StateError, StateMode, Transaction};
use tests::{soon, until};

use fixture::{Fixture, get, put};

#[tokio::test(flavor = "multi_thread")]
async fn state_survives_growing_to_three_nodes_and_shrinking_to_one() {
    let mut fixture = Fixture::start(&["grow-a"]).await;
    put(fixture.control("grow-a"), "one", "alone").await;
    fixture.replicated(StateMode::SingleVoter, 1).await;

    fixture.add(&["grow-b", "grow-c"]).await;
    fixture.replicated(StateMode::Quorum, 3).await;
    put(fixture.control("grow-b"), "three", "together").await;
    fixture.assert_everywhere("one", "alone").await;

    fixture.stop("grow-a").await;
    put(fixture.control("grow-b"), "two", "a pair").await;
    fixture.stop("grow-b").await;
    fixture.replicated(StateMode::Quorum, 1).await;
    put(fixture.control("grow-c"), "last", "alone again").await;
    for (key, value) in [("one", "alone"), ("three", "together"), ("two", "a pair"), ("last", "alone again")]
    {
        fixture.assert_everywhere(key, value).await;
    }
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pair_survives_the_crash_of_either_node() {
    let names = ["pair-a", "pair-b"];
    let mut fixture = Fixture::start(&names).await;
    put(fixture.control("pair-a"), "first", "written").await;
    for (role, is_leader) in [("leader", true), ("learner", false)] {
        let leader = fixture.replicated(StateMode::SingleVoter, 1).await;
        let [victim, survivor] = if (leader == names[0]) == is_leader { names } else { [names[1], names[0]] };
        put(fixture.control(victim), "before", role).await;
        fixture.crash(victim);
        fixture.assert_everywhere("before", role).await;
        put(fixture.control(survivor), "after", role).await;

        fixture.add(&[victim]).await;
        fixture.replicated(StateMode::SingleVoter, 1).await;
        fixture.assert_everywhere("after", role).await;
    }
    fixture.assert_everywhere("first", "written").await;
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn state_survives_a_crash_of_all_nodes() {
    let names = ["outage-a", "outage-b", "outage-c"];
    let mut fixture = Fixture::start(&names).await;
    fixture.replicated(StateMode::Quorum, 3).await;
    put(fixture.control("outage-b"), "key", "acknowledged").await;
    for name in names {
        fixture.crash(name);
    }

    fixture.add(&names).await;
    fixture.assert_everywhere("key", "acknowledged").await;
    fixture.replicated(StateMode::Quorum, 3).await;
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_continues_from_the_last_of_three_stores() {
    let lost = ["lost-a", "lost-b"];
    let mut fixture = Fixture::start(&["lost-a", "lost-b", "lost-c"]).await;
    fixture.replicated(StateMode::Quorum, 3).await;
    let survivor = fixture.control("lost-c").clone();
    put(&survivor, "key", "kept").await;
    let refusal = survivor.consensus().recover().await.unwrap_err().to_string();
    assert!(refusal.contains("needs no recovery"), "{refusal}");

    for name in lost {
        fixture.crash(name);
    }
    for name in lost {
        drop(fixture.file_store(name).await);
        std::fs::remove_file(fixture.path(name)).unwrap();
        std::fs::remove_file(fixture.path(&format!("{name}.state"))).unwrap();
    }
    // The same names with empty disks must not restore the majority.
    fixture.add(&lost).await;
    until("the survivor has no leader", async || survivor.state().status().await.leader.is_none()).await;
    let refused =
        soon("the write ends", survivor.state().commit(Transaction::new().put("refused", ""))).await;
    let Err(StateError::NoQuorum { unreachable, .. }) = refused else { panic!("{refused:?}") };
    assert_eq!(unreachable.iter().map(|node| node.as_str()).collect::<Vec<_>>(), lost);

    let recover = async || fixture.control("lost-a").consensus().recover().await.map_err(|e| e.to_string());
    assert_eq!(until("the state is recovered", recover).await, *survivor.id());
    fixture.replicated(StateMode::Quorum, 3).await;
    fixture.assert_everywhere("key", "kept").await;
    assert_eq!(get(&survivor, "refused").await, None);
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_wrote_apart_merge_when_they_meet() {
    let mut fixture = Fixture::start(&[]).await;
    let one = fixture.launch("apart-a", fixture.file_store("apart-a").await, |builder| builder).await;
    let two = fixture.launch("apart-b", fixture.file_store("apart-b").await, |builder| builder).await;
    put(&one, "both", "earlier").await;
    put(&one, "only-a", "a").await;
    put(&two, "only-b", "b").await;
    put(&two, "both", "later").await;
    assert_eq!(get(&one, "only-b").await, None);

    one.connect(&two.local_addr().to_string()).await.unwrap();
    fixture.cluster.adopt_control(one);
    fixture.cluster.adopt_control(two);
    fixture.replicated(StateMode::SingleVoter, 1).await;
    for (key, value) in [("only-a", "a"), ("only-b", "b"), ("both", "later")] {
        fixture.assert_everywhere(key, value).await;
    }
    assert_eq!(fixture.control("apart-a").state().status().await.conflicts, 1);
    fixture.cluster.shutdown().await;
}

/// Takes ten seconds, because nothing releases the lock before its lease expires.
#[tokio::test(flavor = "multi_thread")]
async fn lock_passes_on_when_the_holders_node_stops() {
    let mut fixture = Fixture::start(&["lock-a", "lock-b", "lock-c"]).await;
    fixture.replicated(StateMode::Quorum, 3).await;
    let acquire = async |name: &str| {
        let state = fixture.control(name).state();
        until("the lock is acquired", async || state.lock("leader").await.map_err(|e| e.to_string())).await
    };
    let old = acquire("lock-a").await;
    let (new, ()) = tokio::join!(
        async {
            let new = acquire("lock-b").await;
            assert!(old.lost().now_or_never().is_some(), "two nodes hold the lock");
            new
        },
        soon("the holder's node stops", fixture.control("lock-a").shutdown())
    );
    fixture.crash("lock-a");
    assert!(new.token() > old.token());

    let state = fixture.control("lock-b").state();
    let stale = state.commit(Transaction::new().if_locked(&old).put("report", "stale")).await;
    assert!(matches!(stale, Err(StateError::LockLost { .. })), "{stale:?}");
    state.commit(Transaction::new().if_locked(&new).put("report", "current")).await.unwrap();
    fixture.assert_everywhere("report", "current").await;
    new.release().await;
    fixture.cluster.shutdown().await;
}
