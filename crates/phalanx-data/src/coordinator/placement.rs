//! Decides which workers should hold the replicas of a shard.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use phalanx_base::{Labels, NodeId};

use super::chooser::WorkerChooser;
use super::{DataWorker, Keeper};
use crate::policy::Policy;
use crate::replica_set::{Orders, Places};
use crate::shard::PartOf;

impl Keeper {
    /// Returns the replica set that a shard should have, which is the current one if that is acceptable.
    pub(super) fn plan_replica_set(
        &self,
        now: Instant,
        shard_id: &PartOf,
        policy: &Policy,
        known: &Orders,
        may_replace: bool,
        chooser: &mut WorkerChooser<'_>,
    ) -> Places {
        let replica_set = &known.places;
        if policy.is_removed && replica_set.present.is_empty() {
            // The set is about to be created again, and its shards must still count as new then.
            return replica_set.clone();
        }
        let replace_after = Duration::from_millis(policy.replace_after_ms);
        let is_lost = |worker: &NodeId| {
            !self.is_reachable(worker) && may_replace && self.unreachable_for(now, worker) >= replace_after
        };
        // Without a filled replica to copy from, new replicas would only hide that the shard is unavailable.
        let is_stranded = replica_set.readers().next().is_some()
            && !replica_set.readers().any(|it| self.is_filled(shard_id, it));
        let present = match policy.is_removed || is_stranded {
            true => replica_set.present.clone(),
            false => self.members(shard_id, policy, replica_set, is_lost, chooser),
        };
        let mut former: BTreeSet<NodeId> = replica_set.former.union(&replica_set.present).cloned().collect();
        // Include replicas that the replica set no longer names, such as one on a worker that was unreachable
        // for a long time.
        former.extend(self.replicas(shard_id).map(|(worker, ..)| worker.clone()));
        former.retain(|worker| {
            let is_released = self
                .released
                .get(&(shard_id.clone(), worker.clone()))
                .is_some_and(|number| *number >= replica_set.number);
            let is_evicted = is_lost(worker) && self.is_dispensable(shard_id, policy, replica_set, worker);
            !present.contains(worker) && !is_released && !is_evicted
        });
        match present == replica_set.present && former == replica_set.former {
            true => replica_set.clone(),
            false => replica_set.next(chooser.next_random(), present, &former),
        }
    }

    /// Whether every write that a lost former replica acknowledged is certain to be on a reachable replica.
    fn is_dispensable(
        &self,
        shard_id: &PartOf,
        policy: &Policy,
        replica_set: &Places,
        lost: &NodeId,
    ) -> bool {
        if !replica_set.former.contains(lost) {
            return false;
        }
        if policy.is_removed {
            return true;
        }
        let filling = replica_set.present.iter().filter(|worker| self.is_filling(shard_id, worker)).count();
        if filling == 0 {
            return self.are_equal(shard_id, &replica_set.present);
        }
        // Each former replica accounts for one new, filling replica. Any further one has lost its disk.
        let replaced = replica_set.former.iter().filter(|worker| !self.is_filling(shard_id, worker)).count();
        let unreachable = replica_set.readers().filter(|worker| !self.is_reachable(worker)).count();
        unreachable + filling.saturating_sub(replaced) < policy.needed()
    }

    /// Returns the workers that should accept writes: the members that can stay, plus replacements for the
    /// others where available.
    fn members(
        &self,
        shard_id: &PartOf,
        policy: &Policy,
        replica_set: &Places,
        is_lost: impl Fn(&NodeId) -> bool,
        chooser: &mut WorkerChooser<'_>,
    ) -> BTreeSet<NodeId> {
        // A filling replica uses up the read quorum's slack. So the replica count grows by one at a time, and
        // nothing moves voluntarily while an unreachable worker may still return.
        let is_filling = replica_set.present.iter().any(|worker| self.is_filling(shard_id, worker));
        let is_waiting =
            replica_set.present.iter().any(|worker| !self.is_reachable(worker) && !is_lost(worker));
        let replicas = match replica_set.present.len() {
            0 => usize::from(policy.copies),
            count => usize::from(policy.copies).min(count + usize::from(!is_filling && !is_waiting)),
        };
        let leaves = |worker: &NodeId| {
            let is_drained = |worker: &DataWorker| {
                !worker.status.takes_tasks() && worker.labels.item(Labels::DRAINING).is_some()
            };
            let is_leaving = self.workers.get(worker).is_some_and(is_drained);
            let moves =
                is_leaving || policy.avoided.contains(worker) || self.lacks_capacity(shard_id, worker);
            is_lost(worker) || (moves && !is_waiting)
        };
        let mut staying: Vec<&NodeId> = replica_set.present.iter().filter(|worker| !leaves(worker)).collect();
        staying.sort_by_key(|worker| (!self.is_filled(shard_id, worker), self.damaged(shard_id, worker) > 0));
        let mut members: BTreeSet<NodeId> = staying.into_iter().take(replicas).cloned().collect();
        let bytes = self.fullest(shard_id).disk_bytes();
        while members.len() < replicas {
            let Some(chosen) = chooser.next(&members, bytes) else { break };
            members.insert(chosen);
        }
        // Without a replacement, keep a leaving worker rather than lose a replica, and prefer a reachable
        // one.
        let mut rest: Vec<NodeId> = replica_set.present.difference(&members).cloned().collect();
        rest.sort_by_key(|worker| !self.is_reachable(worker));
        let missing = replicas.saturating_sub(members.len());
        members.extend(rest.into_iter().take(missing));
        members
    }
}
