//! The supervisor's table of workers, and the schedule for listing their tasks.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use phalanx_base::sorted::SortedMap;
use phalanx_base::{Generation, NodeId, NodeStatus};
use phalanx_placement::Class;

use crate::capacity::Capacity;
use crate::listing_round::ListingRound;
use crate::node::NodeReport;

/// The maximum number of workers that a supervisor tracks: twice the supported cluster size. Further workers
/// are ignored.
pub const NODES_MAX: usize = 200_000;

/// The maximum number of concurrent requests for workers' task lists. After many workers were lost, the limit
/// keeps their responses from all arriving at once.
pub const LISTINGS_IN_FLIGHT_MAX: usize = 64;

/// The delay before a failed task listing is retried.
pub const LISTING_RETRY: Duration = Duration::from_secs(5);

/// A new supervisor delays starting tasks until every worker that runs tasks has listed them, but for no
/// longer than this. The wait is needed because the records of those tasks may have been lost, for example if
/// all control nodes crashed at once.
const FIRST_LISTINGS_MAX: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) report: NodeReport,
    pub(crate) lost_since: Option<Instant>,
    pub(crate) capacity: Capacity,
    listing_in_flight: Option<u64>,
    retry_at: Option<Instant>,
}

impl Node {
    pub(crate) fn status(&self) -> NodeStatus {
        if self.lost_since.is_some() { NodeStatus::NotConnected } else { self.report.status }
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.status() != NodeStatus::NotConnected
    }
}

/// How a worker's report differs from its previous one.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Change {
    /// Nothing changed, except perhaps the worker's load.
    Load,
    /// The worker's status, job classes or labels changed.
    Eligibility,
    /// The worker is new, has reconnected or has restarted.
    Presence,
}

#[derive(Debug, Default)]
pub(crate) struct Nodes {
    table: SortedMap<NodeId, Node>,
    /// The workers whose tasks need to be listed.
    to_list: BTreeSet<NodeId>,
    /// The workers that run tasks, but whose tasks this supervisor has not listed yet. The supervisor delays
    /// starting tasks until it has these listings, but no later than `first_listings_deadline`.
    never_listed: BTreeSet<NodeId>,
    first_listings_deadline: Option<Instant>,
    /// The sequence number of the latest request to list a worker's tasks.
    listings: u64,
    in_flight: usize,
    round: ListingRound,
    /// The workers that the cluster no longer admits.
    pub(crate) revoked: BTreeSet<NodeId>,
    /// The workers about which the supervisor has made assumptions that only a report confirms or ends.
    pub(crate) to_report: BTreeSet<NodeId>,
}

impl Nodes {
    pub(crate) fn node(&self, node: &NodeId) -> Option<&Node> {
        self.table.get(node)
    }

    pub(crate) fn is_revoked(&self, node: &NodeId) -> bool {
        self.revoked.contains(node)
    }

    /// Returns the sequence number of the last listing that was requested.
    pub(crate) fn listings(&self) -> u64 {
        self.listings
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&NodeId, &Node)> + Clone {
        self.table.iter()
    }

    /// Returns whether the worker is connected and has this generation.
    pub(crate) fn is_connected(&self, node: &NodeId, generation: Generation) -> bool {
        self.node(node).is_some_and(|node| node.is_connected() && node.report.generation == generation)
    }

    /// Records a worker's report and returns what changed, or `None` if the table is full. A report from an
    /// earlier generation is ignored.
    pub(crate) fn report(&mut self, now: Instant, report: NodeReport) -> Option<Change> {
        let Some(node) = self.table.get_mut(&report.node) else {
            if self.table.len() >= NODES_MAX {
                return None;
            }
            let (name, mut capacity) = (report.node.clone(), Capacity::default());
            capacity.handle_report(now, report.tasks);
            let node = Node { report, lost_since: None, capacity, listing_in_flight: None, retry_at: None };
            self.first_listings_deadline.get_or_insert(now + FIRST_LISTINGS_MAX);
            if node.is_connected() && node.report.tasks > 0 {
                // The worker may be running tasks whose records are lost.
                self.to_list.insert(name.clone());
                self.never_listed.insert(name.clone());
            }
            self.table.insert(name, node);
            return Some(Change::Presence);
        };
        if report.generation < node.report.generation {
            return Some(Change::Load);
        }
        let was_connected = node.is_connected();
        let is_new_boot = report.generation != node.report.generation;
        let is_eligibility_unchanged = (report.status, &report.labels, &report.classes)
            == (node.report.status, &node.report.labels, &node.report.classes);
        if report.status != NodeStatus::NotConnected {
            node.lost_since = None;
        }
        if is_new_boot {
            node.capacity = Capacity::default();
        }
        node.capacity.handle_report(now, report.tasks);
        if !node.capacity.is_settled() {
            self.to_report.insert(report.node.clone());
        }
        node.report = report;
        if node.is_connected() && (!was_connected || is_new_boot) {
            // List the worker's tasks again, and discard any listing in flight.
            self.in_flight -= usize::from(node.listing_in_flight.take().is_some());
            node.retry_at = None;
            self.to_list.insert(node.report.node.clone());
            return Some(Change::Presence);
        }
        Some(if is_eligibility_unchanged { Change::Load } else { Change::Eligibility })
    }

    /// Marks a worker as lost. Returns `false` if it is unknown or already lost.
    pub(crate) fn lose(&mut self, now: Instant, name: &NodeId) -> bool {
        let Some(node) = self.table.get_mut(name).filter(|node| node.lost_since.is_none()) else {
            return false;
        };
        node.lost_since = Some(now);
        self.never_listed.remove(name);
        self.in_flight -= usize::from(node.listing_in_flight.take().is_some());
        true
    }

    pub(crate) fn remove(&mut self, name: &NodeId) {
        if let Some(node) = self.table.remove(name) {
            self.in_flight -= usize::from(node.listing_in_flight.is_some());
            self.to_list.remove(name);
            self.never_listed.remove(name);
            self.to_report.remove(name);
        }
    }

    /// Returns the time until which no tasks are started, because some worker with tasks has not sent its
    /// first task list yet. Returns `None` if starts are not delayed.
    pub(crate) fn starts_delayed_until(&self, now: Instant) -> Option<Instant> {
        self.first_listings_deadline.filter(|until| now < *until && !self.never_listed.is_empty())
    }

    fn estimate(&mut self, name: &NodeId, change: impl FnOnce(&mut Capacity)) {
        if let Some(node) = self.table.get_mut(name) {
            change(&mut node.capacity);
            self.to_report.insert(name.clone());
        }
    }

    /// Counts a task that is being started on the worker against that worker's capacity.
    pub(crate) fn count_sent(&mut self, name: &NodeId) {
        self.estimate(name, Capacity::count_start);
    }

    /// Counts a task that has ended on the worker.
    pub(crate) fn count_ended(&mut self, name: &NodeId) {
        self.estimate(name, Capacity::count_end);
    }

    /// Undoes [`count_sent`](Self::count_sent) for a task that the worker refused.
    pub(crate) fn count_refused(&mut self, name: &NodeId) {
        self.estimate(name, Capacity::undo_start);
    }

    /// Records that the worker refused a task of `class` because it is full.
    pub(crate) fn refuse(&mut self, now: Instant, name: &NodeId, class: &Class) {
        self.estimate(name, |capacity| capacity.refuse(now, class));
    }

    /// Schedules a request for the worker's task list. Returns the sequence number of the latest such
    /// request. The reply to any later request shows what became of the attempts whose state is now unknown.
    pub(crate) fn need_listing(&mut self, name: &NodeId) -> u64 {
        if self.table.contains_key(name) {
            self.to_list.insert(name.clone());
        }
        self.listings
    }

    /// The supervisor periodically asks each worker in turn for its list of tasks. This schedules the request
    /// to the next worker, if one is due.
    pub(crate) fn advance_round(&mut self, now: Instant) {
        let has_tasks = |(_, node): &(&NodeId, &Node)| node.is_connected() && node.report.tasks > 0;
        let workers = || self.table.iter().filter(has_tasks).map(|(name, _)| name.clone()).collect();
        if let Some(name) = self.round.next(now, workers)
            && self.table.get(&name).is_some_and(Node::is_connected)
        {
            self.to_list.insert(name);
        }
    }

    /// Returns when [`advance_round`](Self::advance_round) should be called, because the next worker is due
    /// to be asked for its task list.
    pub(crate) fn round_timeout(&self) -> Option<Instant> {
        self.round.poll_timeout()
    }

    /// Returns the next worker to ask for its task list, and the sequence number of that request. Marks the
    /// request as in flight.
    pub(crate) fn next_listing(&mut self, now: Instant) -> Option<(NodeId, u64)> {
        if self.in_flight >= LISTINGS_IN_FLIGHT_MAX {
            return None;
        }
        let is_due = |name: &&NodeId| {
            let due = |node: &Node| {
                node.listing_in_flight.is_none()
                    && node.is_connected()
                    && node.retry_at.is_none_or(|at| at <= now)
            };
            self.table.get(*name).is_some_and(due)
        };
        let name = self.to_list.iter().find(is_due)?.clone();
        self.to_list.remove(&name);
        let node = self.table.get_mut(&name)?;
        self.listings += 1;
        self.in_flight += 1;
        (node.listing_in_flight, node.retry_at) = (Some(self.listings), None);
        Some((name, self.listings))
    }

    /// Records that a request for a worker's task list has completed or failed. Returns `false` if `listing`
    /// is not the number of the request that is in flight for this worker.
    pub(crate) fn finish_listing(
        &mut self,
        now: Instant,
        name: &NodeId,
        listing: u64,
        is_complete: bool,
    ) -> bool {
        let is_expected = |node: &&mut Node| node.listing_in_flight == Some(listing);
        let Some(node) = self.table.get_mut(name).filter(is_expected) else { return false };
        node.listing_in_flight = None;
        self.in_flight -= 1;
        self.never_listed.remove(name);
        if !is_complete {
            node.retry_at = Some(now + LISTING_RETRY);
            self.to_list.insert(name.clone());
        }
        true
    }

    /// Returns when the next retry of a failed listing is due.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        if self.in_flight >= LISTINGS_IN_FLIGHT_MAX {
            return None;
        }
        let waiting = self.to_list.iter().filter_map(|name| self.table.get(name));
        waiting
            .filter(|node| node.listing_in_flight.is_none() && node.is_connected())
            .filter_map(|node| node.retry_at)
            .min()
    }
}
