//! Tests of how notices update the cluster state.

#![allow(clippy::disallowed_methods)]

use super::*;
use crate::protocol::Handled;

fn cluster() -> ClusterState {
    let mut cluster = ClusterState::new(Instant::now());
    cluster.controls.extend(["c1".to_owned(), "c2".to_owned()]);
    cluster.workers.insert("w1".to_owned());
    cluster
}

fn hosts(worker: &str) -> Notice {
    Notice::Worker { worker: worker.into(), status: NodeStatus::Ready, hosted: true }
}

fn owners(host: &str, controls: &[&str]) -> Notice {
    Notice::Owners {
        acting: [("w1".to_owned(), host.to_owned())].into(),
        shares: controls.iter().map(|control| ((*control).to_owned(), 10)).collect(),
        moves: Moves { partitions: 3, ideal: 2 },
    }
}

fn sees(controls: &[&str]) -> Notice {
    let names: Vec<String> = controls.iter().map(|control| (*control).to_owned()).collect();
    Notice::Cluster { boot: "b".into(), alive: names.clone(), active: names }
}

#[test]
fn event_handled_twice_is_a_duplicate_unless_its_control_node_was_killed() {
    let mut cluster = cluster();
    let now = Instant::now();
    let handled =
        || Notice::Handled(Handled { worker: "w1".into(), task: "t".into(), sequence: 1, ended: false });
    cluster.handle(now, "c1", hosts("w1"));
    cluster.handle(now, "c1", handled());
    cluster.handle(now, "c1", handled());
    assert_eq!(cluster.counts.duplicates, 1);
    assert_eq!(cluster.control_crashed("c1").len(), 1);
    cluster.control_gone("c1");
    cluster.handle(now, "c2", handled());
    assert_eq!((cluster.counts.duplicates, cluster.counts.repeated_after_crash), (1, 1));
}

#[test]
fn settled_means_one_host_and_all_agree() {
    let mut cluster = cluster();
    let now = Instant::now();
    cluster.handle(now, "c1", hosts("w1"));
    cluster.handle(now, "c1", owners("c1", &["c1", "c2"]));
    assert!(!cluster.is_settled());
    cluster.handle(now, "c2", owners("c1", &["c1", "c2"]));
    assert!(cluster.is_settled());
    cluster.handle(now, "c2", hosts("w1"));
    assert!(!cluster.is_settled());
    assert_eq!(cluster.hosts_max(), 2);
}

#[test]
fn cluster_is_not_balanced_until_the_ring_is_recomputed() {
    let mut cluster = cluster();
    let now = Instant::now();
    cluster.handle(now, "c1", hosts("w1"));
    for control in ["c1", "c2"] {
        cluster.handle(now, control, sees(&["c1", "c2"]));
        cluster.handle(now, control, owners("c1", &["c1"]));
    }
    assert!(!cluster.is_balanced(), "the placement does not include c2 yet");
    assert!(cluster.all_see_owning("c1") && !cluster.all_see_owning("c2"));
    for control in ["c1", "c2"] {
        cluster.handle(now, control, owners("c1", &["c1", "c2"]));
    }
    assert!(cluster.is_balanced());
    assert_eq!(cluster.moves("c1"), Moves { partitions: 6, ideal: 4 });
    cluster.handle(now, "c1", owners("c1", &["c1", "c2"]));
    assert_eq!((cluster.moves("c1").partitions, cluster.moves("c2").partitions), (6, 9));
    assert_eq!(cluster.shares().get("c2"), None, "no control node is ready to report shares");
    cluster.handle(now, "c1", Notice::Ready);
    assert_eq!(cluster.shares().get("c2"), Some(&0.5));
}

#[test]
fn only_live_workers_count_as_not_connected() {
    let mut cluster = cluster();
    let now = Instant::now();
    for worker in ["w1", "dead"] {
        cluster.handle(now, "c1", hosts(worker));
        let lost = NodeStatus::NotConnected;
        cluster.handle(now, "c1", Notice::Worker { worker: worker.into(), status: lost, hosted: false });
        let reason = "the worker is not connected".to_owned();
        cluster.handle(now, "c2", Notice::Unanswered { worker: worker.into(), reason, not_connected: true });
    }
    assert_eq!(cluster.counts.not_connected, 2);
    assert_eq!((cluster.counts.requests_failed, cluster.counts.requests_failed_to_live), (2, 1));
    assert_eq!(cluster.failed_by, BTreeMap::from([("c2".to_owned(), 1)]));
    assert!(cluster.seen_lost("dead").is_some());
}
