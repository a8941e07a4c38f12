//! Forming, growing, shrinking, taking over, merging and recovering.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::cluster::{Cluster, id, letters, voters};
use crate::internal::CONFLICTS;
use crate::{RecoverError, StateError, StateMode, Transaction};

fn first(nodes: &str) -> char {
    nodes.chars().next().unwrap()
}

#[tokio::test(start_paused = true)]
async fn no_file_exists_until_the_first_write() {
    let cluster = Cluster::new(1);
    cluster.start("ab");
    assert_eq!(cluster.contents('b').await, "");
    assert_eq!(cluster.status('a').mode, StateMode::Unformed);
    assert!(cluster.file('a').lock().unwrap().state.bytes.is_empty());

    let began = Instant::now();
    cluster.put('b', "k", "v").await.unwrap();
    assert!(Instant::now() - began < Duration::from_millis(500), "{:?}", Instant::now() - began);
    assert_eq!((cluster.status('b').mode, cluster.leader()), (StateMode::SingleVoter, 'a'));
}

#[tokio::test(start_paused = true)]
async fn three_durable_nodes_reach_quorum_mode_without_a_write() {
    let cluster = Cluster::new(1);
    cluster.start("abc");
    cluster.settle().await;
    assert_eq!(voters(&cluster.status('c')), "abc");
}

#[tokio::test(start_paused = true)]
async fn lost_heartbeat_causes_no_election() {
    let cluster = Cluster::formed("abc").await;
    let leader = cluster.leader();
    for _ in 0..5 {
        cluster.cut(&leader.to_string(), &cluster.others(leader));
        sleep(Duration::from_millis(350)).await;
        cluster.heal();
        sleep(Duration::from_secs(5)).await;
        assert_eq!(cluster.leader(), leader);
    }
}

#[tokio::test(start_paused = true)]
async fn group_grows_to_five_voters_and_shrinks_to_one() {
    let cluster = Cluster::formed("a").await;
    for (node, count) in [("b", 1), ("c", 3), ("d", 3), ("e", 5), ("f", 5)] {
        cluster.start(node);
        cluster.settle().await;
        assert_eq!(voters(&cluster.status('a')).len(), count, "with {node}");
    }
    for node in "abcde".chars() {
        assert!(cluster.stop(node).await < Duration::from_secs(2), "stopping {node}");
        cluster.put('f', "last", &node.to_string()).await.unwrap();
    }
    assert_eq!(cluster.contents('f').await, "first=1 last=e");
    assert_eq!((cluster.status('f').mode, voters(&cluster.status('f')).as_str()), (StateMode::Quorum, "f"));
}

#[tokio::test(start_paused = true)]
async fn rolling_restart_keeps_three_voters_and_needs_no_election_timeout() {
    let cluster = Cluster::formed("abc").await;
    for node in "abcabc".chars() {
        let began = Instant::now();
        cluster.stop(node).await;
        cluster.put(first(&cluster.running()), "k", "v").await.unwrap();
        assert!(Instant::now() - began < Duration::from_millis(600), "stopping {node}");
        assert_eq!(voters(&cluster.status(cluster.leader())), "abc");
        cluster.start(&node.to_string());
        cluster.settle().await;
    }
}

#[tokio::test(start_paused = true)]
async fn two_of_three_can_stop_at_once() {
    let cluster = Cluster::formed("abc").await;
    tokio::join!(cluster.stop('a'), cluster.stop('b'));
    cluster.put('c', "k", "v").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn acknowledged_write_survives_a_power_cut_of_all_nodes() {
    for nodes in ["a", "ab", "abc"] {
        let cluster = Cluster::formed(nodes).await;
        cluster.put('a', "k", "v").await.unwrap();
        cluster.kill(nodes);
        cluster.start(nodes);
        assert_eq!(cluster.contents('a').await, "first=1 k=v");
    }
}

#[tokio::test(start_paused = true)]
async fn writes_resume_within_three_seconds_of_the_leaders_death() {
    let cluster = Cluster::formed("abc").await;
    for _ in 0..10 {
        let (leader, began) = (cluster.leader().to_string(), Instant::now());
        cluster.kill(&leader);
        cluster.put(first(&cluster.running()), "k", "v").await.unwrap();
        assert!(Instant::now() - began < Duration::from_secs(3));
        cluster.start(&leader);
        cluster.settle().await;
    }
}

#[tokio::test(start_paused = true)]
async fn minority_refuses_within_five_seconds_and_names_the_voters() {
    for is_leader in [true, false] {
        let cluster = Cluster::formed("abc").await;
        let node = if is_leader { cluster.leader() } else { first(&cluster.others(cluster.leader())) };
        let (majority, began) = (cluster.others(node), Instant::now());
        cluster.cut(&node.to_string(), &majority);
        let Err(StateError::NoQuorum { unreachable, .. }) = cluster.state(node).get("first").await else {
            panic!()
        };
        assert!(Instant::now() - began < Duration::from_secs(5));
        assert_eq!(letters(&unreachable), majority);
        assert!(matches!(cluster.put(node, "lost", "1").await, Err(StateError::NoQuorum { .. })));
        assert_eq!(cluster.state(node).watch("").next().await.unwrap().len(), 1);

        cluster.put(first(&majority), "k", "v").await.unwrap();
        cluster.heal();
        assert_eq!(cluster.contents(node).await, "first=1 k=v");
    }
}

#[tokio::test(start_paused = true)]
async fn write_that_reached_an_isolated_leader_is_unknown() {
    let cluster = Cluster::formed("abc").await;
    let (leader, began) = (cluster.leader(), Instant::now());
    cluster.cut(&leader.to_string(), &cluster.others(leader));
    assert_eq!(cluster.put(leader, "k", "v").await, Err(StateError::Unknown));
    assert!(Instant::now() - began < Duration::from_secs(5));
}

#[tokio::test(start_paused = true)]
async fn messages_go_around_a_broken_link() {
    for in_memory in ["", "abc"] {
        let cluster = Cluster::new(1);
        cluster.in_memory(in_memory);
        cluster.start("abc");
        let before = cluster.put('a', "k", "0").await.unwrap();
        cluster.settle().await;
        let leader = cluster.leader();
        let follower = first(&cluster.others(leader));
        cluster.cut(&leader.to_string(), &follower.to_string());
        sleep(Duration::from_secs(10)).await;
        assert_eq!(cluster.put(follower, "k", "1").await, Ok(before + 1));
        assert_eq!(cluster.leader(), leader);
    }
}

#[tokio::test(start_paused = true)]
async fn learner_replaces_a_voter_that_stays_away() {
    let cluster = Cluster::formed("abcd").await;
    let (gone, began) = (first(&voters(&cluster.status('a'))), Instant::now());
    cluster.kill(&gone.to_string());
    cluster.settle().await;
    assert!(Instant::now() - began >= Duration::from_secs(30));
    let node = first(&cluster.running());
    cluster.until("the member is removed", || cluster.status(node).members.len() == 3).await;
}

#[tokio::test(start_paused = true)]
async fn pair_survives_the_loss_of_either_node() {
    for (lost, left) in [("a", 'b'), ("b", 'a')] {
        let cluster = Cluster::formed("ab").await;
        let before = cluster.put('a', "k", "1").await.unwrap();
        cluster.kill(lost);
        assert_eq!(cluster.contents(left).await, "first=1 k=1");
        let delete = Transaction::new().delete("first").put("k", "2");
        assert!(cluster.state(left).commit(delete).await.unwrap() > before);
        cluster.start(lost);
        assert_eq!(cluster.contents(first(lost)).await, "k=2");
        cluster.settle().await;
        assert_eq!(cluster.status('a').conflicts, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn in_memory_nodes_keep_the_state_while_one_is_left() {
    let cluster = Cluster::new(1);
    cluster.in_memory("abc");
    cluster.start("abc");
    cluster.put('c', "k", "v").await.unwrap();
    for lost in ["ab", "c", "bc", "a"] {
        cluster.settle().await;
        cluster.kill(lost);
        cluster.start(lost);
        assert_eq!(cluster.contents(first(lost)).await, "k=v", "after losing {lost}");
    }
    assert_eq!(cluster.status('a').mode, StateMode::SingleVoter);
}

#[tokio::test(start_paused = true)]
async fn forked_pair_merges_and_keeps_the_losing_value() {
    let cluster = Cluster::formed("ab").await;
    for key in ["both", "deleted-at-a", "deleted-at-b"] {
        cluster.put('a', key, "old").await.unwrap();
    }
    cluster.cut("a", "b");
    cluster.settle_among("a").await;
    cluster.settle_among("b").await;
    for node in ["b", "a"] {
        let change =
            Transaction::new().put("both", node).put(node, node).delete(format!("deleted-at-{node}"));
        cluster.state(first(node)).commit(change).await.unwrap();
        sleep(Duration::from_millis(5)).await;
    }
    cluster.heal();
    cluster.settle().await;
    assert_eq!(cluster.contents('b').await, "a=a b=b both=a first=1");
    let conflicts = cluster.consensus('a').local_entries(CONFLICTS.to_owned()).await.unwrap();
    assert!(
        matches!(&conflicts[..], [lost] if lost.key.ends_with("/app/both") && lost.value == "b"),
        "{conflicts:?}"
    );
    assert_eq!(cluster.status('a').conflicts, 1);
}

#[tokio::test(start_paused = true)]
async fn nodes_that_start_apart_merge_large_states() {
    let (cluster, value) = (Cluster::new(1), "x".repeat(700_000));
    cluster.cut("a", "bc");
    cluster.cut("b", "c");
    sleep(Duration::from_secs(6)).await;
    cluster.start("abc");
    for key in ["a1", "a2", "a3", "b1", "b2", "b3", "c1"] {
        cluster.put(first(key), key, &value).await.unwrap();
    }
    cluster.heal();
    cluster.settle().await;
    assert_eq!(cluster.state('c').list("").await.unwrap().len(), 7);
}

#[tokio::test(start_paused = true)]
async fn quorum_groups_merge_only_on_command() {
    let cluster = Cluster::new(1);
    cluster.cut("abc", "def");
    sleep(Duration::from_secs(6)).await;
    cluster.start("abcdef");
    for side in ["abc", "def"] {
        cluster.settle_among(side).await;
        cluster.put(first(side), side, "1").await.unwrap();
    }
    cluster.heal();
    sleep(Duration::from_secs(10)).await;
    assert_eq!(
        (letters(&cluster.status('a').rivals), cluster.contents('a').await),
        ("def".into(), "abc=1".into())
    );

    assert_eq!(cluster.consensus('e').absorb_rivals().await, Ok(1));
    cluster.settle().await;
    assert_eq!(cluster.contents('a').await, "abc=1 def=1");
    assert!(cluster.status('e').rivals.is_empty());
}

#[tokio::test(start_paused = true)]
async fn recovery_replaces_a_group_whose_majority_is_gone() {
    let cluster = Cluster::formed("abc").await;
    assert!(matches!(cluster.consensus('a').recover().await, Err(RecoverError::HasLeader(_))));
    cluster.kill("c");
    let lost = cluster.put('a', "lost", "1").await.unwrap();
    cluster.kill("ab");
    cluster.start("c");
    assert!(matches!(cluster.put('c', "k", "v").await, Err(StateError::NoQuorum { .. })));

    assert_eq!(cluster.consensus('c').recover().await, Ok(id('c')));
    assert!(cluster.put('c', "k", "v").await.unwrap() > lost);
    cluster.start("ab");
    cluster.settle().await;
    assert_eq!(cluster.contents('a').await, "first=1 k=v");
}

#[tokio::test(start_paused = true)]
async fn recovery_is_refused_during_an_election() {
    let cluster = Cluster::formed("abc").await;
    cluster.kill(&cluster.leader().to_string());
    sleep(Duration::from_millis(500)).await;
    assert_eq!(cluster.consensus(first(&cluster.running())).recover().await, Err(RecoverError::Electing));
}

#[tokio::test(start_paused = true)]
async fn idle_learner_gets_fewer_heartbeats_than_a_voter() {
    let cluster = Cluster::new(1);
    cluster.in_memory("d");
    cluster.start("abcd");
    cluster.settle().await;
    let voter = first(&cluster.others(cluster.leader()));
    cluster.world().requests.clear();
    sleep(Duration::from_secs(60)).await;
    let requests = cluster.world().requests.clone();
    assert!(requests[&voter] <= 210 && requests[&'d'] <= 70, "{requests:?}");
}
