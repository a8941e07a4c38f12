//! Tests of how notices update the cluster state.

#![allow(clippy::disallowed_methods)]

use super::*;
use crate::protocol::Handled;

fn board() -> Board {
    let mut board = Board::new(Instant::now());
    board.controls.extend(["c1".to_owned(), "c2".to_owned()]);
    board.workers.insert("w1".to_owned());
    board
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
fn a_number_seen_twice_is_a_duplicate_unless_its_control_node_was_killed() {
    let mut board = board();
    let now = Instant::now();
    let handled =
        || Notice::Handled(Handled { worker: "w1".into(), task: "t".into(), sequence: 1, ended: false });
    board.handle(now, "c1", hosts("w1"));
    board.handle(now, "c1", handled());
    board.handle(now, "c1", handled());
    assert_eq!(board.counts.duplicates, 1);
    assert_eq!(board.control_crashed("c1").len(), 1);
    board.control_gone("c1");
    board.handle(now, "c2", handled());
    assert_eq!((board.counts.duplicates, board.counts.repeated_after_crash), (1, 1));
}

#[test]
fn settled_means_one_host_and_all_agree() {
    let mut board = board();
    let now = Instant::now();
    board.handle(now, "c1", hosts("w1"));
    board.handle(now, "c1", owners("c1", &["c1", "c2"]));
    assert!(!board.is_settled());
    board.handle(now, "c2", owners("c1", &["c1", "c2"]));
    assert!(board.is_settled());
    board.handle(now, "c2", hosts("w1"));
    assert!(!board.is_settled());
    assert_eq!(board.hosts_max(), 2);
}

#[test]
fn a_ring_that_was_not_computed_yet_is_not_balanced() {
    let mut board = board();
    let now = Instant::now();
    board.handle(now, "c1", hosts("w1"));
    for control in ["c1", "c2"] {
        board.handle(now, control, sees(&["c1", "c2"]));
        board.handle(now, control, owners("c1", &["c1"]));
    }
    assert!(!board.is_balanced(), "the placement does not include c2 yet");
    assert!(board.all_see_owning("c1") && !board.all_see_owning("c2"));
    for control in ["c1", "c2"] {
        board.handle(now, control, owners("c1", &["c1", "c2"]));
    }
    assert!(board.is_balanced());
    assert_eq!(board.moves("c1"), Moves { partitions: 6, ideal: 4 });
    board.handle(now, "c1", owners("c1", &["c1", "c2"]));
    assert_eq!((board.moves("c1").partitions, board.moves("c2").partitions), (6, 9));
    assert_eq!(board.shares().get("c2"), None, "no control node is ready to report shares");
    board.handle(now, "c1", Notice::Ready);
    assert_eq!(board.shares().get("c2"), Some(&0.5));
}

#[test]
fn only_workers_that_live_are_missed() {
    let mut board = board();
    let now = Instant::now();
    for worker in ["w1", "dead"] {
        board.handle(now, "c1", hosts(worker));
        let lost = NodeStatus::NotConnected;
        board.handle(now, "c1", Notice::Worker { worker: worker.into(), status: lost, hosted: false });
        let reason = "the worker is not connected".to_owned();
        board.handle(now, "c2", Notice::Unanswered { worker: worker.into(), reason, not_connected: true });
    }
    assert_eq!(board.counts.not_connected, 2);
    assert_eq!((board.counts.requests_failed, board.counts.requests_failed_living), (2, 1));
    assert_eq!(board.failed_by, BTreeMap::from([("c2".to_owned(), 1)]));
    assert!(board.seen_lost("dead").is_some());
}
