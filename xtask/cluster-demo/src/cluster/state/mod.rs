//! The state of the cluster, as reported to the parent by the nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use phalanx_core::NodeStatus;

use super::samples::Samples;
use super::tally::{Seen, Tally};
use crate::protocol::{Moves, Notice};

/// The maximum number of distinct request errors to record. There are about twenty, and a few of them include
/// a node name.
const REASONS_MAX: usize = 64;

/// Cumulative counters for the report. Subtract two snapshots to get the counts for an interval.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) events: u64,
    pub(crate) redelivered: u64,
    pub(crate) duplicates: u64,
    pub(crate) repeated_after_crash: u64,
    pub(crate) gaps: u64,
    pub(crate) requests_failed: u64,
    /// The number of failed requests whose target worker was alive.
    pub(crate) requests_failed_to_live: u64,
    /// The number of times that a live worker was reported as not connected, by its control node or by a
    /// failed request.
    pub(crate) not_connected: u64,
}

/// The parent's view of the cluster: its members, the host of each worker, and request and event statistics.
#[derive(Debug)]
pub(crate) struct ClusterState {
    pub(crate) started_at: Instant,
    pub(crate) controls: BTreeSet<String>,
    pub(crate) workers: BTreeSet<String>,
    /// The control nodes that cannot take orders, because they are frozen or leaving.
    pub(crate) unavailable: BTreeSet<String>,
    pub(crate) counts: Counts,
    pub(crate) samples: Samples,
    pub(crate) tally: Tally,
    /// The number of failed requests, by error message.
    pub(crate) reasons: BTreeMap<String, u64>,
    /// The number of failed requests to live workers, by the control node that sent them.
    pub(crate) failed_by: BTreeMap<String, u64>,
    /// The control nodes that wait for a task that emits events.
    pub(crate) emitting: BTreeSet<String>,
    /// The number of those tasks that have returned their output, by worker.
    emitted: BTreeMap<String, usize>,
    ready: BTreeSet<String>,
    boots: BTreeMap<String, BTreeSet<String>>,
    alive: BTreeMap<String, BTreeSet<String>>,
    active: BTreeMap<String, BTreeSet<String>>,
    acting: BTreeMap<String, BTreeMap<String, String>>,
    shares: BTreeMap<String, BTreeMap<String, usize>>,
    moves: BTreeMap<String, Moves>,
    hosts: BTreeMap<String, BTreeSet<String>>,
    statuses: BTreeMap<String, NodeStatus>,
    seen_down: BTreeMap<String, Instant>,
    seen_lost: BTreeMap<String, Instant>,
    leaving: BTreeMap<String, Instant>,
    exited: BTreeMap<String, Instant>,
}

impl ClusterState {
    pub(crate) fn new(started_at: Instant) -> Self {
        Self {
            started_at,
            controls: BTreeSet::new(),
            workers: BTreeSet::new(),
            unavailable: BTreeSet::new(),
            counts: Counts::default(),
            samples: Samples::default(),
            tally: Tally::default(),
            reasons: BTreeMap::new(),
            failed_by: BTreeMap::new(),
            emitting: BTreeSet::new(),
            emitted: BTreeMap::new(),
            ready: BTreeSet::new(),
            boots: BTreeMap::new(),
            alive: BTreeMap::new(),
            active: BTreeMap::new(),
            acting: BTreeMap::new(),
            shares: BTreeMap::new(),
            moves: BTreeMap::new(),
            hosts: BTreeMap::new(),
            statuses: BTreeMap::new(),
            seen_down: BTreeMap::new(),
            seen_lost: BTreeMap::new(),
            leaving: BTreeMap::new(),
            exited: BTreeMap::new(),
        }
    }

    /// Updates the state with a notice from `node`. Ignores notices about the workload, which are handled
    /// elsewhere.
    pub(crate) fn handle(&mut self, now: Instant, node: &str, notice: Notice) {
        // A killed node's last notices arrive late. The events that it handled still count, but its view of
        // the cluster is stale.
        let is_view =
            matches!(notice, Notice::Cluster { .. } | Notice::Worker { .. } | Notice::Owners { .. });
        if is_view && !self.controls.contains(node) {
            return;
        }
        match notice {
            Notice::Ready => drop(self.ready.insert(node.to_owned())),
            Notice::Cluster { boot, alive, active } => {
                self.boots.entry(node.to_owned()).or_default().insert(boot);
                self.alive.insert(node.to_owned(), alive.into_iter().collect());
                self.active.insert(node.to_owned(), active.into_iter().collect());
            }
            Notice::Down { node } => drop(self.seen_down.entry(node).or_insert(now)),
            Notice::Worker { worker, status, hosted } => {
                self.handle_worker(now, node, &worker, status, hosted)
            }
            Notice::Owners { acting, shares, moves } => {
                self.acting.insert(node.to_owned(), acting);
                self.shares.insert(node.to_owned(), shares);
                let all = self.moves.entry(node.to_owned()).or_default();
                all.partitions += moves.partitions;
                all.ideal += moves.ideal;
            }
            Notice::Handled(handled) => {
                self.counts.events += 1;
                match self.tally.handle(node, handled) {
                    Seen::First => {}
                    Seen::Twice => self.counts.duplicates += 1,
                    Seen::AgainAfterCrash => self.counts.repeated_after_crash += 1,
                }
            }
            Notice::Gap { worker, from, through } if self.workers.contains(&worker) => {
                self.counts.gaps += through + 1 - from;
            }
            Notice::Redelivered { count } => self.counts.redelivered += count,
            Notice::Probed { latencies_us } => self.samples.add(now - self.started_at, &latencies_us, 0),
            Notice::Unanswered { worker, reason, not_connected } => {
                self.samples.add(now - self.started_at, &[], 1);
                if self.reasons.len() < REASONS_MAX || self.reasons.contains_key(&reason) {
                    *self.reasons.entry(reason).or_default() += 1;
                }
                self.counts.requests_failed += 1;
                if self.workers.contains(&worker) {
                    self.counts.requests_failed_to_live += 1;
                    *self.failed_by.entry(node.to_owned()).or_default() += 1;
                    self.counts.not_connected += u64::from(not_connected);
                }
            }
            Notice::Leaving => drop(self.leaving.insert(node.to_owned(), now)),
            Notice::Emitted { worker, is_done } => {
                self.emitting.remove(node);
                *self.emitted.entry(worker).or_default() += usize::from(is_done);
            }
            _ => {}
        }
    }

    fn handle_worker(&mut self, now: Instant, node: &str, worker: &str, status: NodeStatus, hosted: bool) {
        let is_lost = status == NodeStatus::NotConnected;
        let hosts = self.hosts.entry(worker.to_owned()).or_default();
        if hosted {
            hosts.insert(node.to_owned());
        } else if hosts.remove(node) && is_lost {
            self.seen_lost.insert(worker.to_owned(), now);
        }
        if hosted || hosts.is_empty() {
            self.statuses.insert(worker.to_owned(), status);
        }
        self.counts.not_connected += u64::from(is_lost && self.workers.contains(worker));
    }

    /// Records that a control node was killed or frozen. Other nodes are then allowed to handle the same task
    /// events again. Returns the workers that the node hosted.
    pub(crate) fn control_crashed(&mut self, control: &str) -> BTreeSet<String> {
        self.tally.crashed(control);
        // The node may have been reported down earlier and have recovered since.
        self.seen_down.remove(control);
        self.hosted_by(control)
    }

    /// Removes a control node that was killed or has left.
    pub(crate) fn control_gone(&mut self, control: &str) {
        self.controls.remove(control);
        self.unavailable.remove(control);
        self.emitting.remove(control);
        self.alive.remove(control);
        self.active.remove(control);
        self.acting.remove(control);
        self.shares.remove(control);
        self.moves.remove(control);
        for hosts in self.hosts.values_mut() {
            hosts.remove(control);
        }
    }

    pub(crate) fn worker_gone(&mut self, worker: &str) {
        self.workers.remove(worker);
    }

    pub(crate) fn exited(&mut self, now: Instant, node: &str) {
        self.exited.insert(node.to_owned(), now);
    }

    /// Resets the count of moved partitions.
    pub(crate) fn clear_moves(&mut self) {
        self.moves.clear();
    }
}

#[cfg(test)]
mod tests;

// Queries on the cluster state: which node hosts a worker, what the control nodes agree on, and whether the
// cluster has settled.
impl ClusterState {
    /// Returns the number of events and task ends that were never handled, for tasks on live workers.
    pub(crate) fn missing_events(&self) -> u64 {
        let done: usize = self.workers.iter().filter_map(|worker| self.emitted.get(worker)).sum();
        self.tally.missing(&self.workers) + done.saturating_sub(self.tally.ended(&self.workers)) as u64
    }

    /// Returns the workers that `control` reports hosting.
    pub(crate) fn hosted_by(&self, control: &str) -> BTreeSet<String> {
        let hosted = |worker: &&String| self.hosts.get(*worker).is_some_and(|hosts| hosts.contains(control));
        self.workers.iter().filter(hosted).cloned().collect()
    }

    /// Returns the control node that hosts `worker`, if exactly one reports doing so.
    pub(crate) fn host(&self, worker: &str) -> Option<&String> {
        let hosts = self.hosts.get(worker)?;
        if hosts.len() == 1 { hosts.first() } else { None }
    }

    /// Returns whether a control node other than `control` reports hosting `worker`.
    pub(crate) fn is_hosted_elsewhere(&self, worker: &str, control: &str) -> bool {
        self.hosts.get(worker).is_some_and(|hosts| hosts.iter().any(|host| host != control))
    }

    /// Returns the largest number of control nodes that report hosting the same worker.
    pub(crate) fn hosts_max(&self) -> usize {
        let hosts = |worker| self.hosts.get(worker).map_or(0, BTreeSet::len);
        self.workers.iter().map(hosts).max().unwrap_or(0)
    }

    pub(crate) fn status(&self, worker: &str) -> Option<NodeStatus> {
        self.statuses.get(worker).copied()
    }

    pub(crate) fn is_ready(&self, node: &str) -> bool {
        self.ready.contains(node)
    }

    /// Returns the control nodes that are ready and can take orders.
    pub(crate) fn available_controls(&self) -> impl Iterator<Item = &String> {
        self.controls.iter().filter(|control| self.is_ready(control) && !self.unavailable.contains(*control))
    }

    pub(crate) fn seen_down(&self, control: &str) -> Option<Instant> {
        self.seen_down.get(control).copied()
    }

    pub(crate) fn seen_lost(&self, worker: &str) -> Option<Instant> {
        self.seen_lost.get(worker).copied()
    }

    pub(crate) fn seen_leaving(&self, control: &str) -> Option<Instant> {
        self.leaving.get(control).copied()
    }

    pub(crate) fn seen_exited(&self, node: &str) -> Option<Instant> {
        self.exited.get(node).copied()
    }

    /// Returns the number of distinct generations that `control` has reported for itself.
    pub(crate) fn boots(&self, control: &str) -> usize {
        self.boots.get(control).map_or(0, BTreeSet::len)
    }

    /// Returns whether every control node sees exactly the `expected` nodes as active, and has computed their
    /// partitions.
    pub(crate) fn all_see_active(&self, expected: &BTreeSet<String>) -> bool {
        self.controls.iter().all(|control| {
            let shares = self.shares.get(control);
            self.active.get(control) == Some(expected)
                && shares.is_some_and(|shares| shares.keys().eq(expected))
        })
    }

    /// Returns whether every control node sees `node` as active, and has computed its partitions.
    pub(crate) fn all_see_owning(&self, node: &str) -> bool {
        self.controls.iter().all(|control| {
            self.active.get(control).is_some_and(|active| active.contains(node))
                && self.shares.get(control).is_some_and(|shares| shares.contains_key(node))
        })
    }

    /// Returns whether every control node sees exactly the `expected` nodes as alive.
    pub(crate) fn all_see_alive(&self, expected: &BTreeSet<String>) -> bool {
        self.controls.iter().all(|control| self.alive.get(control) == Some(expected))
    }

    /// Returns whether every worker is hosted by exactly one control node, and all control nodes agree that
    /// this node should host it.
    pub(crate) fn is_settled(&self) -> bool {
        let placed = |worker: &String| {
            let Some(host) = self.host(worker) else { return false };
            self.controls
                .iter()
                .all(|control| self.acting.get(control).and_then(|owners| owners.get(worker)) == Some(host))
        };
        self.workers.iter().all(placed)
    }

    /// Returns whether the ring consists of the live control nodes, and every worker is hosted by its owner.
    pub(crate) fn is_balanced(&self) -> bool {
        self.all_see_active(&self.controls) && self.is_settled()
    }

    /// Returns each control node's share of the partitions, from 0 to 1, as seen by the first available
    /// control node.
    pub(crate) fn shares(&self) -> BTreeMap<String, f64> {
        let Some(shares) = self.available_controls().find_map(|control| self.shares.get(control)) else {
            return BTreeMap::new();
        };
        let all = shares.values().sum::<usize>().max(1) as f64;
        shares.iter().map(|(control, share)| (control.clone(), *share as f64 / all)).collect()
    }

    /// Returns the largest number of moved partitions that any control node has reported. Ignores the node
    /// `newcomer`, because its count also includes the moves that it saw while discovering the other nodes.
    pub(crate) fn moves(&self, newcomer: &str) -> Moves {
        let seen = self.moves.iter().filter(|(control, _)| *control != newcomer).map(|(_, moves)| *moves);
        seen.max_by_key(|moves| moves.partitions).unwrap_or_default()
    }

    /// Returns the current host of each worker, for comparison after a change.
    pub(crate) fn placed(&self) -> BTreeMap<String, String> {
        self.workers.iter().filter_map(|worker| Some((worker.clone(), self.host(worker)?.clone()))).collect()
    }
}
