//! The effect of each control node join, leave or kill on ownership: how much moved, compared with the
//! minimum.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::Serialize;

use super::state::ClusterState;
use crate::protocol::Moves;

/// The maximum number of changes to record; later ones are dropped. More than the report page can show.
const CHANGES_MAX: usize = 64;

/// The way in which a control node joined or left the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Kind {
    Joined,
    Left,
    Killed,
}

impl Kind {
    pub(crate) fn verb(self) -> &'static str {
        match self {
            Kind::Joined => "joined",
            Kind::Left => "left",
            Kind::Killed => "was killed",
        }
    }
}

/// The number of workers that changed host, and the minimum number that any placement would have moved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(crate) struct WorkerMoves {
    pub(crate) moved: usize,
    pub(crate) ideal: usize,
}

/// The addition or removal of one control node, and its effect on ownership.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Change {
    pub(crate) kind: Kind,
    pub(crate) node: String,
    /// When the change began, in seconds since the demo started.
    pub(crate) at_s: f64,
    /// Seconds until every worker was hosted by its new owner, or `None` if the next change began first.
    pub(crate) settled_s: Option<f64>,
    pub(crate) workers: Option<WorkerMoves>,
    pub(crate) partitions: Option<Moves>,
}

/// The distribution of partitions and workers among the control nodes at one moment.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Snapshot {
    pub(crate) label: String,
    /// Each control node's share of the partitions, from 0 to 1.
    pub(crate) shares: BTreeMap<String, f64>,
    /// The control node that hosts each worker.
    pub(crate) hosts: BTreeMap<String, String>,
}

impl Snapshot {
    /// Returns the number of workers that `control` hosts.
    pub(crate) fn workers_of(&self, control: &str) -> usize {
        self.hosts.values().filter(|host| *host == control).count()
    }
}

/// A change after which the cluster has not settled yet.
#[derive(Debug)]
struct PendingChange {
    change: Change,
    at: Duration,
    placed: BTreeMap<String, String>,
    hosted: BTreeSet<String>,
}

/// The history of control node changes, with an ownership snapshot after each one.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    pub(crate) settled: Vec<Change>,
    pub(crate) snapshots: Vec<Snapshot>,
    pending: Option<PendingChange>,
}

impl Changes {
    pub(crate) fn snapshot(&mut self, label: &str, cluster: &ClusterState) {
        if self.snapshots.len() > CHANGES_MAX {
            return;
        }
        self.snapshots.push(Snapshot {
            label: label.to_owned(),
            shares: cluster.shares(),
            hosts: cluster.placed(),
        });
    }

    /// Starts measuring a change. Must be called before `node` is removed from the cluster state. A previous
    /// change that has not settled is recorded without measurements.
    pub(crate) fn begin(&mut self, at: Duration, kind: Kind, node: &str, cluster: &mut ClusterState) {
        if let Some(pending) = self.pending.take() {
            self.record(pending.change);
        }
        cluster.clear_moves();
        let change = Change {
            kind,
            node: node.to_owned(),
            at_s: at.as_secs_f64(),
            settled_s: None,
            workers: None,
            partitions: None,
        };
        self.pending =
            Some(PendingChange { change, at, placed: cluster.placed(), hosted: cluster.hosted_by(node) });
    }

    /// Records that the pending change has settled, and returns it.
    pub(crate) fn finish(&mut self, at: Duration, cluster: &ClusterState) -> Option<Change> {
        let PendingChange { mut change, at: begun_at, placed, hosted } = self.pending.take()?;
        let after = cluster.placed();
        let stayed = |worker: &String, host: &String| after.get(worker).is_some_and(|now| now == host);
        let surviving = || placed.iter().filter(|(worker, _)| after.contains_key(*worker));
        let ideal = match change.kind {
            Kind::Joined => surviving().filter(|(worker, _)| stayed(worker, &change.node)).count(),
            Kind::Left | Kind::Killed => surviving().filter(|(worker, _)| hosted.contains(*worker)).count(),
        };
        let moved = surviving().filter(|(worker, host)| !stayed(worker, host)).count();
        change.workers = Some(WorkerMoves { moved, ideal });
        change.partitions = Some(cluster.moves(&change.node));
        change.settled_s = Some((at - begun_at).as_secs_f64());
        self.snapshot(&format!("{} {}", change.node, change.kind.verb()), cluster);
        self.record(change.clone());
        Some(change)
    }

    fn record(&mut self, change: Change) {
        if self.settled.len() < CHANGES_MAX {
            self.settled.push(change);
        }
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use std::time::Instant;

    use phalanx_core::NodeStatus;

    use super::*;
    use crate::protocol::Notice;

    fn host(cluster: &mut ClusterState, control: &str, worker: &str, hosted: bool) {
        let notice = Notice::Worker { worker: worker.into(), status: NodeStatus::Ready, hosted };
        cluster.handle(Instant::now(), control, notice);
    }

    #[test]
    fn moves_are_compared_with_the_minimum() {
        let mut cluster = ClusterState::new(Instant::now());
        cluster.controls.extend(["c1".to_owned(), "c2".to_owned()]);
        for (worker, control) in [("w1", "c1"), ("w2", "c1"), ("w3", "c2")] {
            cluster.workers.insert(worker.to_owned());
            host(&mut cluster, control, worker, true);
        }
        let mut changes = Changes::default();
        changes.begin(Duration::from_secs(1), Kind::Joined, "c3", &mut cluster);
        cluster.controls.insert("c3".to_owned());
        // One worker moves to the new node, and one moves needlessly between the old nodes.
        for (worker, from, to) in [("w1", "c1", "c3"), ("w2", "c1", "c2")] {
            host(&mut cluster, from, worker, false);
            host(&mut cluster, to, worker, true);
        }
        let joined = changes.finish(Duration::from_secs(3), &cluster).unwrap();
        assert_eq!(joined.workers, Some(WorkerMoves { moved: 2, ideal: 1 }));
        assert_eq!(joined.settled_s, Some(2.0));
        changes.begin(Duration::from_secs(4), Kind::Killed, "c2", &mut cluster);
        cluster.control_gone("c2");
        changes.begin(Duration::from_secs(5), Kind::Killed, "c1", &mut cluster);
        assert_eq!(
            changes.settled.last().unwrap().workers,
            None,
            "the next change began before this one settled"
        );
        assert_eq!(changes.snapshots[0].workers_of("c3"), 1);
    }
}
