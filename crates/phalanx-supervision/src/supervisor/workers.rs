//! The supervisor's inputs about workers: status reports, losses and task listings.

use std::collections::BTreeSet;
use std::time::Instant;

use phalanx_base::{NodeId, NodeStatus};

use super::{NODES_PAUSE, Supervisor};
use crate::instance::Context;
use crate::name::Tag;
use crate::node::{Listing, NodeReport};
use crate::nodes::Change;
use crate::record::TaskName;

impl Supervisor {
    /// Reports a new worker or a change in a known one. A report of a connected status also marks a lost
    /// worker as back.
    pub fn handle_node(&mut self, now: Instant, report: NodeReport) {
        self.now = now;
        let (node, is_lost) = (report.node.clone(), report.status == NodeStatus::NotConnected);
        let Some(change) = self.nodes.report(now, report) else { return };
        let is_newly_lost = is_lost && self.nodes.lose(now, &node);
        if change > Change::Load || is_newly_lost {
            // Stop orphans on this worker without waiting for the batch.
            let waiting = self.jobs.iter().filter(|(_, job)| job.workers_to_list.contains(&node));
            self.dirty.extend(waiting.map(|(name, _)| name.clone()));
            self.nodes_changed(true);
        } else {
            // Whether a job waits for a load change is checked once per batch.
            self.nodes_changed(false);
        }
    }

    /// Reports that a worker is shutting down, so that no further task is started there. A task's end can
    /// reveal this before the worker's next report does.
    pub fn handle_node_stopping(&mut self, now: Instant, node: &NodeId) {
        let known = self.nodes.node(node).filter(|node| node.is_connected());
        let report = known.map(|node| NodeReport { status: NodeStatus::Stopping, ..node.report.clone() });
        if let Some(report) = report {
            self.handle_node(now, report);
        }
    }

    /// Reports that the cluster has lost contact with a worker. Its attempts become `Unknown`.
    pub fn handle_node_lost(&mut self, now: Instant, node: &NodeId) {
        self.now = now;
        if self.nodes.lose(now, node) {
            self.nodes_changed(true);
        }
    }

    /// Reports that a worker left gracefully: it announced that it had stopped with no tasks left. Its
    /// attempts are treated as ended, even if their ends were not reported, and are started elsewhere at
    /// once. A worker that exits while a task outlives its process is [lost](Self::handle_node_lost) instead,
    /// until it returns.
    ///
    /// This applies to the boot that reported last. If a record names a later boot, the worker is only
    /// treated as lost.
    pub fn handle_node_left(&mut self, now: Instant, node: &NodeId) {
        self.handle_node_lost(now, node);
        if self.has_record_of_later_boot(node) {
            return;
        }
        let mut context = Context { now, seed: self.seed, events: &mut self.events };
        self.jobs.values_mut().for_each(|job| job.handle_node_left(node, &mut context));
        self.mark_all_dirty();
    }

    /// Reports that a worker will certainly not return. Its attempts are marked as lost immediately.
    pub fn handle_node_removed(&mut self, now: Instant, node: &NodeId) {
        self.now = now;
        self.nodes.remove(node);
        let mut context = Context { now, seed: self.seed, events: &mut self.events };
        self.jobs.values_mut().for_each(|job| job.handle_node_removed(node, &mut context));
        self.mark_all_dirty();
    }

    /// Sets the workers that the cluster no longer admits. Once such a worker is lost, its tasks are replaced without waiting for its return.
    /// [`LostPolicy::StopAfter`](crate::LostPolicy::StopAfter) still waits until the worker has ended them.
    pub fn handle_revoked(&mut self, now: Instant, workers: BTreeSet<NodeId>) {
        self.now = now;
        if self.nodes.revoked != workers {
            self.nodes.revoked = workers;
            self.mark_all_dirty();
        }
    }

    /// Returns the attempts whose start on `node` got no response, each with the time when this supervisor
    /// sent it. The response to an [`Action::List`](crate::Action::List) must include those of them that have
    /// already ended: an attempt that it lacks is treated as never started, and is repeated.
    #[must_use]
    pub fn unanswered_starts(&self, node: &NodeId) -> Vec<(Tag, Option<Instant>)> {
        let instances = self.jobs.values().flat_map(|job| job.instances.values());
        // A start that was refused as superseded did not happen, even if the worker remembers a task with
        // that tag.
        let unanswered = instances.filter(|one| one.state().is_live() && !one.has_task() && !one.is_behind);
        unanswered
            .filter(|one| one.node() == Some(node))
            .map(|one| (one.record.tag(), one.start_sent_at))
            .collect()
    }

    /// Reports the response to an [`Action::List`](crate::Action::List), which must contain all of the
    /// worker's tagged tasks. `None` means that the request failed, and it is retried.
    pub fn handle_listing(&mut self, now: Instant, node: &NodeId, listing: u64, answer: Option<Listing>) {
        self.now = now;
        let known = self.nodes.node(node).map(|node| node.report.generation);
        let answer = answer.filter(|answer| Some(answer.generation) >= known);
        let was_delaying_starts = self.nodes.starts_delayed_until(now).is_some();
        if !self.nodes.finish_listing(now, node, listing, answer.is_some()) {
            return;
        }
        if was_delaying_starts && self.nodes.starts_delayed_until(now).is_none() {
            self.nodes_changed(true);
        }
        let Some(Listing { generation, tasks }) = answer else { return };
        for found in tasks {
            self.handle_found(now, node, generation, found);
        }
        for (name, job) in &mut self.jobs {
            let mut context = Context { now, seed: self.seed, events: &mut self.events };
            // Most listings change nothing for most jobs, and a reconciliation pass is linear in the job's
            // instances.
            if job.handle_listed(node, generation, listing, &mut context) {
                self.dirty.insert(name.clone());
            }
        }
    }

    /// Returns the tags and task names of the live attempts on `node`.
    pub(super) fn known_at(&self, node: &NodeId) -> Vec<(Tag, TaskName)> {
        let instances = self.jobs.values().flat_map(|job| job.instances.values());
        let live = instances.filter(|one| one.node() == Some(node) && one.state().is_live());
        live.filter_map(|one| {
            let task = one.record.place.as_ref()?.task.clone()?;
            Some((one.record.tag(), task))
        })
        .collect()
    }

    /// Returns whether another supervisor has placed an attempt on a boot of the worker that has not reported
    /// to this one.
    fn has_record_of_later_boot(&self, node: &NodeId) -> bool {
        let Some(known) = self.nodes.node(node).map(|node| node.report.generation) else { return false };
        let instances = self.jobs.values().flat_map(|job| job.instances.values());
        let mut locations = instances.filter_map(|instance| instance.record.place.as_ref());
        locations.any(|place| place.node == *node && place.generation > known)
    }

    fn nodes_changed(&mut self, is_fitness_changed: bool) {
        self.is_eligibility_changed |= is_fitness_changed;
        self.nodes_at.get_or_insert(self.now + NODES_PAUSE);
    }
}
