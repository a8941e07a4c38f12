//! What a supervisor hears of workers: how they are, whether they are lost, and what they say that they run.

use std::collections::BTreeSet;
use std::time::Instant;

use phalanx_base::{NodeId, NodeStatus};

use super::{NODES_PAUSE, Supervisor};
use crate::instance::Moment;
use crate::name::Tag;
use crate::node::{Listing, NodeReport};
use crate::nodes::Change;
use crate::record::TaskName;

impl Supervisor {
    /// A worker is there, or is otherwise than before. One that was lost is back with it.
    pub fn handle_node(&mut self, now: Instant, report: NodeReport) {
        self.now = now;
        let (node, is_lost) = (report.node.clone(), report.status == NodeStatus::NotConnected);
        let Some(change) = self.nodes.report(now, report) else { return };
        let is_news = is_lost && self.nodes.lose(now, &node);
        if change > Change::Load || is_news {
            // What should not run there is stopped at once.
            let seeking = self.jobs.iter().filter(|(_, job)| job.sought.contains(&node));
            self.to_do.extend(seeking.map(|(name, _)| name.clone()));
            self.nodes_changed(true);
        } else {
            // Whether a job waits for that is seen once for all workers.
            self.nodes_changed(false);
        }
    }

    /// A worker stops, as its task's end tells before its next report does: nothing more is started there, in its last moment.
    pub fn handle_node_stopping(&mut self, now: Instant, node: &NodeId) {
        let known = self.nodes.node(node).filter(|node| node.is_connected());
        let report = known.map(|node| NodeReport { status: NodeStatus::Stopping, ..node.report.clone() });
        if let Some(report) = report {
            self.handle_node(now, report);
        }
    }

    /// A worker is lost: the cluster does not hear of it. What runs there is in doubt.
    pub fn handle_node_lost(&mut self, now: Instant, node: &NodeId) {
        self.now = now;
        if self.nodes.lose(now, node) {
            self.nodes_changed(true);
        }
    }

    /// A worker has gone in order: it said that it was stopped and had no task left. So what ran there has ended, whatever was heard of it,
    /// and is started elsewhere at once. One that goes while a task outlives its process is [lost](Self::handle_node_lost), until it is back.
    ///
    /// That holds for the boot that has reported last. Where a record tells of a later one, the worker is lost only to this control node.
    pub fn handle_node_left(&mut self, now: Instant, node: &NodeId) {
        self.handle_node_lost(now, node);
        if self.has_record_of_later_boot(node) {
            return;
        }
        let mut moment = Moment { now, seed: self.seed, events: &mut self.events };
        self.jobs.values_mut().for_each(|job| job.handle_node_left(node, &mut moment));
        self.look_at_all();
    }

    /// A worker will not come back, as the caller knows for certain: what ran there is lost, without a pause.
    pub fn handle_node_removed(&mut self, now: Instant, node: &NodeId) {
        self.now = now;
        self.nodes.remove(node);
        let mut moment = Moment { now, seed: self.seed, events: &mut self.events };
        self.jobs.values_mut().for_each(|job| job.handle_node_removed(node, &mut moment));
        self.look_at_all();
    }

    /// Sets the workers that the cluster no longer admits. Once such a worker is lost, its tasks are replaced without waiting for its return.
    /// [`LostPolicy::StopAfter`](crate::LostPolicy::StopAfter) still waits until the worker has ended them.
    pub fn handle_revoked(&mut self, now: Instant, workers: BTreeSet<NodeId>) {
        self.now = now;
        if self.nodes.revoked != workers {
            self.nodes.revoked = workers;
            self.look_at_all();
        }
    }

    /// The attempts whose start on `node` was not answered, each with the time when this supervisor sent it. The answer to an
    /// [`Action::List`](crate::Action::List) must include those of them that have already ended: an attempt that it lacks is taken as never
    /// started, and is repeated.
    #[must_use]
    pub fn unanswered_starts(&self, node: &NodeId) -> Vec<(Tag, Option<Instant>)> {
        let instances = self.jobs.values().flat_map(|job| job.instances.values());
        // A start that was refused as superseded did not happen, whichever task of that name the worker remembers.
        let unanswered = instances.filter(|one| one.state().is_live() && !one.has_task() && !one.is_behind);
        unanswered
            .filter(|one| one.node() == Some(node))
            .map(|one| (one.record.tag(), one.start_sent_at))
            .collect()
    }

    /// A worker was asked by [`Action::List`](crate::Action::List), and this is all that it runs; `None`: it could not be asked, and is
    /// asked again.
    pub fn handle_listing(&mut self, now: Instant, node: &NodeId, listing: u64, answer: Option<Listing>) {
        self.now = now;
        let known = self.nodes.node(node).map(|node| node.report.generation);
        let answer = answer.filter(|answer| Some(answer.generation) >= known);
        let has_listened = self.nodes.listens(now).is_some();
        if !self.nodes.answer(now, node, listing, answer.is_some()) {
            return;
        }
        if has_listened && self.nodes.listens(now).is_none() {
            self.nodes_changed(true);
        }
        let Some(Listing { generation, tasks }) = answer else { return };
        for found in tasks {
            self.handle_found(now, node, generation, found);
        }
        for (name, job) in &mut self.jobs {
            let mut moment = Moment { now, seed: self.seed, events: &mut self.events };
            // Most listings say nothing new of most jobs, and to look at one costs as much as it has instances.
            if job.handle_listed(node, generation, listing, &mut moment) {
                self.to_do.insert(name.clone());
            }
        }
    }

    /// What should run at a worker, or is in doubt there.
    pub(super) fn known_at(&self, node: &NodeId) -> Vec<(Tag, TaskName)> {
        let instances = self.jobs.values().flat_map(|job| job.instances.values());
        let live = instances.filter(|one| one.node() == Some(node) && one.state().is_live());
        live.filter_map(|one| {
            let task = one.record.place.as_ref()?.task.clone()?;
            Some((one.record.tag(), task))
        })
        .collect()
    }

    /// Whether another supervisor has placed something at a boot of a worker that has not reported here.
    fn has_record_of_later_boot(&self, node: &NodeId) -> bool {
        let Some(known) = self.nodes.node(node).map(|node| node.report.generation) else { return false };
        let instances = self.jobs.values().flat_map(|job| job.instances.values());
        let mut places = instances.filter_map(|instance| instance.record.place.as_ref());
        places.any(|place| place.node == *node && place.generation > known)
    }

    fn nodes_changed(&mut self, is_fitness_changed: bool) {
        self.is_fitness_changed |= is_fitness_changed;
        self.nodes_at.get_or_insert(self.now + NODES_PAUSE);
    }
}
