//! The job supervisor's view of the workers: which are connected, which are lost, and whether the losses
//! amount to a mass failure.

use std::collections::BTreeSet;

use phalanx_base::sorted::SortedMap;
use phalanx_base::{NodeId, NodeStatus};
use phalanx_jobs::{
    LOST_PROXY_KEPT, LossCounts, MASS_KNOWN_MIN, MASS_WINDOW, MassFailure, NodeSummary, Nodes,
};
use phalanx_placement::{Class, Metrics};
use phalanx_supervision::NodeReport;
use tokio::time::{Duration, Instant};

/// How long a worker may take to fail over after its control node is lost. A worker that is gone for longer
/// counts as lost itself.
const REHOSTED_AFTER: Duration = Duration::from_secs(10);

/// The changes that the supervisor must learn of after one update.
#[derive(Debug, Default)]
pub struct Changes {
    pub connected: Vec<NodeReport>,
    pub lost: Vec<NodeId>,
    /// The workers that disconnected after stopping gracefully with no task left.
    pub left: Vec<NodeId>,
}

/// The last observed state of a worker.
#[derive(Debug)]
struct TrackedWorker {
    /// The control node that hosted the worker.
    owner: NodeId,
    status: NodeStatus,
    tasks: u32,
}

/// The state of the cluster's workers as of the last update.
#[derive(Debug, Default)]
pub struct Workers {
    connected: SortedMap<NodeId, TrackedWorker>,
    /// The workers in `connected` that no reachable control node hosts. An unreachable one might.
    unconfirmed: BTreeSet<NodeId>,
    /// When each recently lost worker disappeared, unless it was stopping. A worker is removed from this map after
    /// a while, but the supervisor still treats it as lost.
    missing: SortedMap<NodeId, Instant>,
    mass: MassFailure,
}

impl Workers {
    /// Applies the workers that have `changed`, and those that are `absent` from every control node that has
    /// responded. While any control node is unreachable, no worker is declared lost, because that node might be
    /// hosting it.
    ///
    /// An absent worker counts as having left gracefully only if its last owner is alive. Otherwise it counts as
    /// lost, because it might be running tasks again under an owner that this node cannot see.
    pub fn update(
        &mut self,
        now: Instant,
        changed: Nodes,
        absent: Vec<NodeId>,
        is_alive: impl Fn(&NodeId) -> bool,
    ) -> Changes {
        let mut changes = Changes::default();
        let (disconnected, connected): (Vec<_>, Vec<_>) =
            changed.nodes.into_iter().partition(|summary| summary.status == NodeStatus::NotConnected);
        let absent = absent.into_iter().chain(disconnected.into_iter().map(|summary| summary.node));
        self.unconfirmed.extend(absent.filter(|node| self.connected.contains_key(node)));
        for summary in connected {
            self.unconfirmed.remove(&summary.node);
            self.missing.remove(&summary.node);
            let (owner, status, tasks) = (summary.owner.clone(), summary.status, summary.tasks);
            self.connected.insert(summary.node.clone(), TrackedWorker { owner, status, tasks });
            changes.connected.push(report(summary));
        }
        while changed.silent.is_empty()
            && let Some(node) = self.unconfirmed.pop_first()
        {
            let Some(known) = self.connected.remove(&node) else { continue };
            if !matches!(known.status, NodeStatus::Stopping | NodeStatus::Stopped) {
                self.missing.insert(node.clone(), now);
            }
            // A control node's local worker always disappears with it.
            let is_certain = known.owner == node || is_alive(&known.owner);
            let has_left = is_certain && known.status == NodeStatus::Stopped && known.tasks == 0;
            if has_left { &mut changes.left } else { &mut changes.lost }.push(node);
        }
        self.missing.retain(|_, at| now < *at + LOST_PROXY_KEPT);
        let counts = self.counts(now);
        self.mass.handle_counts(counts);
        changes
    }

    /// Counts the hosted and lost workers. Workers that may still be failing over are not counted as lost.
    fn counts(&self, now: Instant) -> LossCounts {
        let lost = || self.missing.values().copied().filter(|at| now >= *at + REHOSTED_AFTER);
        LossCounts {
            hosted: self.connected.len(),
            recent: lost().filter(|at| now < *at + MASS_WINDOW).count(),
            missing: lost().count(),
        }
    }

    /// Whether most of the cluster's workers are missing right now, or were lost together and have not
    /// returned.
    pub fn has_mass_failure(&self) -> bool {
        let missing = self.missing.len();
        let expected = self.connected.len() + missing;
        let most_are_missing = expected >= MASS_KNOWN_MIN && missing * 2 > expected;
        most_are_missing || self.mass.lasts()
    }
}

fn report(summary: NodeSummary) -> NodeReport {
    let class =
        |name: &phalanx_jobs::wire::ClassId| Class { name: name.name.to_string(), version: name.version };
    NodeReport {
        node: summary.node,
        generation: summary.generation,
        status: summary.status,
        labels: summary.labels,
        classes: summary.classes.iter().map(class).collect(),
        metrics: Metrics::from(&summary.usage),
        tasks: summary.tasks,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use phalanx_base::{Fence, Generation, Labels, Usage};

    fn nodes(names: &[&str]) -> Nodes {
        let node = |name: &&str| NodeSummary {
            node: NodeId::new(name).unwrap(),
            generation: Generation::from_u64(1),
            owner: NodeId::new("control").unwrap(),
            fence: Fence(1),
            status: NodeStatus::Ready,
            tasks: 0,
            labels: Labels::default(),
            classes: Vec::new(),
            usage: Usage::default(),
        };
        Nodes { nodes: names.iter().map(node).collect(), silent: Vec::new() }
    }

    impl Workers {
        /// Applies a full listing.
        fn list(&mut self, now: Instant, nodes: Nodes, is_alive: impl Fn(&NodeId) -> bool) -> Changes {
            let is_absent = |name: &&NodeId| nodes.nodes.iter().all(|node| node.node != **name);
            let absent = self.connected.keys().filter(is_absent).cloned().collect();
            self.update(now, nodes, absent, is_alive)
        }
    }

    /// A worker's absence is reported only once, so it must be remembered while a control node is unreachable.
    #[tokio::test(start_paused = true)]
    async fn absent_worker_is_lost_only_once_all_control_nodes_have_responded() {
        let (mut workers, now, id) = (Workers::default(), Instant::now(), |name| NodeId::new(name).unwrap());
        workers.list(now, nodes(&["a", "b", "c"]), |_| true);
        let partial = || Nodes { silent: vec![id("control")], ..nodes(&[]) };
        assert!(workers.update(now, partial(), vec![id("a"), id("b")], |_| true).lost.is_empty());
        assert!(workers.update(now, partial(), Vec::new(), |_| true).lost.is_empty());
        assert_eq!(workers.update(now, nodes(&["b"]), Vec::new(), |_| true).lost, [id("a")]);
        assert!(workers.update(now, nodes(&[]), vec![id("a")], |_| true).lost.is_empty());
    }

    /// A control node is killed together with its built-in worker, and one other worker dies. Three more
    /// workers that the node hosted fail over immediately. This must not count as a mass failure, so that the
    /// tasks of the two dead workers are replaced.
    #[tokio::test(start_paused = true)]
    async fn workers_that_fail_over_are_not_a_mass_failure() {
        let all = ["a", "b", "c", "d", "e", "f", "g", "h"];
        let (mut workers, start) = (Workers::default(), Instant::now());
        workers.list(start, nodes(&all), |_| true);
        let at = |seconds| start + Duration::from_secs(seconds);
        assert_eq!(workers.list(at(1), nodes(&all[5..]), |_| true).lost.len(), 5);
        assert!(workers.has_mass_failure(), "a failover cannot be told from a loss yet");
        workers.list(at(3), nodes(&all[2..]), |_| true);
        assert!(!workers.has_mass_failure());
        workers.list(at(30), nodes(&all[2..]), |_| true);
        assert!(!workers.has_mass_failure());
    }

    /// In a rolling restart, each worker reports that it is stopping before it disconnects. These
    /// disconnections must not count as a mass failure. A worker that had stopped with no tasks must count as
    /// having left, and the others as lost.
    #[tokio::test(start_paused = true)]
    async fn stopped_workers_are_not_a_mass_failure_and_count_as_left_only_without_tasks() {
        let all = ["a", "b", "c", "d", "e"];
        let (mut workers, start) = (Workers::default(), Instant::now());
        let mut stopped = nodes(&all);
        let ends = [(NodeStatus::Stopped, 0), (NodeStatus::Stopped, 1), (NodeStatus::Stopping, 0)];
        for (node, end) in stopped.nodes.iter_mut().zip(ends) {
            (node.status, node.tasks) = end;
        }
        workers.list(start, stopped, |_| true);
        let changes = workers.list(start + Duration::from_secs(1), nodes(&all[3..]), |_| true);
        let names = |nodes: Vec<NodeId>| nodes.iter().map(ToString::to_string).collect::<Vec<_>>();
        assert_eq!(
            (names(changes.left), names(changes.lost)),
            (vec!["a".into()], vec!["b".into(), "c".into()])
        );
        assert!(!workers.has_mass_failure());
    }

    /// A stopped worker that disappears must count as having left if its owner is alive, and as lost
    /// otherwise. The reason is that a control node in a network partition sees all workers disappear, and a
    /// stopped worker may be ready again on the other side.
    #[tokio::test(start_paused = true)]
    async fn stopped_worker_counts_as_left_only_if_its_owner_is_alive() {
        for is_alive in [true, false] {
            let (mut workers, start) = (Workers::default(), Instant::now());
            let mut stopped = nodes(&["a", "b", "c"]);
            stopped.nodes[0].status = NodeStatus::Stopped;
            workers.list(start, stopped, |_| true);
            let changes = workers.list(start + Duration::from_secs(1), nodes(&["b", "c"]), |_| is_alive);
            assert_eq!((changes.left.len() == 1, changes.lost.len() == 1), (is_alive, !is_alive));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn loss_of_most_workers_is_a_mass_failure_until_most_return() {
        let all = ["a", "b", "c", "d", "e", "f", "g", "h"];
        let (mut workers, start) = (Workers::default(), Instant::now());
        workers.list(start, nodes(&all), |_| true);
        let at = |seconds| start + Duration::from_secs(seconds);
        for seconds in 1..20 {
            workers.list(at(seconds), nodes(&all[5..]), |_| true);
            assert!(workers.has_mass_failure());
        }
        workers.list(at(20), nodes(&all[4..]), |_| true);
        assert!(workers.has_mass_failure(), "the mass failure lasts until most workers have returned");
        workers.list(at(21), nodes(&all[1..]), |_| true);
        assert!(!workers.has_mass_failure());
    }
}
