//! Decides which workers should hold the replicas of a shard.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use phalanx_base::{Labels, NodeId};

use super::choosing::Choice;
use super::{DataWorker, Keeper};
use crate::part::PartOf;
use crate::places::{Orders, Places};
use crate::policy::Policy;

impl Keeper {
    /// Returns the replica set that a shard should have, which is the current one if that is acceptable.
    pub(super) fn placed(
        &self,
        now: Instant,
        of: &PartOf,
        policy: &Policy,
        known: &Orders,
        may_replace: bool,
        choice: &mut Choice<'_>,
    ) -> Places {
        let places = &known.places;
        if policy.is_removed && places.present.is_empty() {
            // The set is about to be created again, and its shards must still count as new then.
            return places.clone();
        }
        let replace_after = Duration::from_millis(policy.replace_after_ms);
        let is_lost = |worker: &NodeId| {
            !self.is_here(worker) && may_replace && self.away_for(now, worker) >= replace_after
        };
        // Without a filled replica to copy from, new replicas would only hide that the shard is unavailable.
        let is_stranded =
            places.readers().next().is_some() && !places.readers().any(|it| self.is_filled(of, it));
        let present = match policy.is_removed || is_stranded {
            true => places.present.clone(),
            false => self.present(of, policy, places, is_lost, choice),
        };
        let mut former: BTreeSet<NodeId> = places.former.union(&places.present).cloned().collect();
        // Include replicas that the replica set no longer names, such as one on a worker that was unreachable
        // for a long time.
        former.extend(self.copies(of).map(|(worker, ..)| worker.clone()));
        former.retain(|worker| {
            let is_released = self
                .released
                .get(&(of.clone(), worker.clone()))
                .is_some_and(|number| *number >= places.number);
            let is_given_up = is_lost(worker) && self.is_dispensable(of, policy, places, worker);
            !present.contains(worker) && !is_released && !is_given_up
        });
        match present == places.present && former == places.former {
            true => places.clone(),
            false => places.next(choice.lot(), present, &former),
        }
    }

    /// Whether every write that a lost former replica acknowledged is certain to be on a reachable replica.
    fn is_dispensable(&self, of: &PartOf, policy: &Policy, places: &Places, lost: &NodeId) -> bool {
        if !places.former.contains(lost) {
            return false;
        }
        if policy.is_removed {
            return true;
        }
        let filling = places.present.iter().filter(|worker| self.is_filling(of, worker)).count();
        if filling == 0 {
            return self.are_equal(of, &places.present);
        }
        // Each former replica accounts for one new, filling replica. Any further one has lost its disk.
        let replaced = places.former.iter().filter(|worker| !self.is_filling(of, worker)).count();
        let away = places.readers().filter(|worker| !self.is_here(worker)).count();
        away + filling.saturating_sub(replaced) < policy.needed()
    }

    /// Returns the workers that should accept writes: the members that can stay, plus replacements for the
    /// others where available.
    fn present(
        &self,
        of: &PartOf,
        policy: &Policy,
        places: &Places,
        is_lost: impl Fn(&NodeId) -> bool,
        choice: &mut Choice<'_>,
    ) -> BTreeSet<NodeId> {
        // A filling replica uses up the read quorum's slack. So the replica count grows by one at a time, and
        // nothing moves voluntarily while an unreachable worker may still return.
        let is_filling = places.present.iter().any(|worker| self.is_filling(of, worker));
        let is_waiting = places.present.iter().any(|worker| !self.is_here(worker) && !is_lost(worker));
        let copies = match places.present.len() {
            0 => usize::from(policy.copies),
            count => usize::from(policy.copies).min(count + usize::from(!is_filling && !is_waiting)),
        };
        let leaves = |worker: &NodeId| {
            let is_drained = |worker: &DataWorker| {
                !worker.status.takes_tasks() && worker.labels.item(Labels::DRAINING).is_some()
            };
            let is_leaving = self.workers.get(worker).is_some_and(is_drained);
            let moves = is_leaving || policy.avoided.contains(worker) || self.lacks_room(of, worker);
            is_lost(worker) || (moves && !is_waiting)
        };
        let mut staying: Vec<&NodeId> = places.present.iter().filter(|worker| !leaves(worker)).collect();
        staying.sort_by_key(|worker| (!self.is_filled(of, worker), self.damaged(of, worker) > 0));
        let mut present: BTreeSet<NodeId> = staying.into_iter().take(copies).cloned().collect();
        let bytes = self.fullest(of).taken();
        while present.len() < copies {
            let Some(chosen) = choice.next(&present, bytes) else { break };
            present.insert(chosen);
        }
        // Without a replacement, keep a leaving worker rather than lose a replica, and prefer a reachable
        // one.
        let mut rest: Vec<NodeId> = places.present.difference(&present).cloned().collect();
        rest.sort_by_key(|worker| !self.is_here(worker));
        let missing = copies.saturating_sub(present.len());
        present.extend(rest.into_iter().take(missing));
        present
    }
}
