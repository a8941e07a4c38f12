//! Plans which replicas to fill, heal, synchronize and release.

use std::cmp::Reverse;

use phalanx_base::NodeId;

use super::{Keeper, Step};
use crate::replica_set::{Places, ReplicaState};
use crate::shard::PartOf;
use crate::store::Size;

impl Keeper {
    /// Adds steps that set the state of the replicas that join a replica set. A worker may still have a mark
    /// from an earlier membership.
    pub(super) fn mark_joining(
        &self,
        shard_id: &PartOf,
        before: &Places,
        after: &Places,
        steps: &mut Vec<Step>,
    ) {
        let filled = before.readers().next().is_none();
        let joining = after.present.iter().filter(|worker| before.readers().all(|holder| holder != *worker));
        let changing = joining.filter(|worker| filled || !self.is_filling(shard_id, worker));
        steps.extend(changing.map(|worker| Step::Mark {
            of: shard_id.clone(),
            worker: worker.clone(),
            filled,
        }));
    }

    /// Plans the repair of a shard whose replica set stays as it is.
    pub(super) fn repair(
        &self,
        shard_id: &PartOf,
        replica_set: &Places,
        is_removed: bool,
        steps: &mut Vec<Step>,
    ) {
        let mut reachable: Vec<&NodeId> =
            replica_set.readers().filter(|worker| self.is_reachable(worker)).collect();
        reachable.sort_by_key(|worker| Reverse(self.size(shard_id, worker).map(|size| size.entries)));
        let has_source = reachable.iter().any(|worker| self.is_filled(shard_id, worker));
        let are_all_reachable = reachable.len() == replica_set.readers().count();
        let mut receivers = Vec::new();
        for to in reachable.iter().copied().filter(|worker| replica_set.present.contains(*worker)) {
            let from: Vec<NodeId> =
                reachable.iter().copied().filter(|worker| *worker != to).cloned().collect();
            if let Some(from) = from.first().filter(|_| self.damaged(shard_id, to) > 0)
                && !phalanx_base::planted!("data-damage-stays")
            {
                steps.push(Step::Heal { of: shard_id.clone(), from: from.clone(), to: to.clone() });
            }
            let can_finish = match self.state(shard_id, to) {
                // A write that this replica lost may survive on any one of the others, so all must be
                // reachable.
                Some(ReplicaState::Filling) => has_source && are_all_reachable,
                Some(ReplicaState::Restarted) => !is_removed,
                _ => false,
            };
            if can_finish {
                steps.push(Step::Fill { of: shard_id.clone(), from, to: to.clone() });
                receivers.push(to);
            }
        }
        let syncs = self.converge(shard_id, replica_set).into_iter();
        steps.extend(syncs.filter(|step| !matches!(step, Step::Give { to, .. } if receivers.contains(&to))));
    }

    /// Plans the steps that make the current replicas equal, and that release former replicas with nothing
    /// left to contribute.
    fn converge(&self, shard_id: &PartOf, replica_set: &Places) -> Vec<Step> {
        let sync = |from: &NodeId, to: &NodeId| Step::Give {
            of: shard_id.clone(),
            from: from.clone(),
            to: to.clone(),
        };
        let mut steps = Vec::new();
        let sizes: Vec<(&NodeId, Size)> = replica_set
            .present
            .iter()
            .filter_map(|worker| Some((worker, self.size(shard_id, worker)?)))
            .collect();
        let Some((fullest, most)) = sizes.iter().max_by_key(|(_, size)| size.entries) else { return steps };
        let mut others =
            sizes.iter().filter(|(_, size)| size.sum != most.sum).map(|(other, _)| other).peekable();
        // The fullest replica may lack an overwrite, which adds no entry.
        steps.extend(others.peek().map(|other| sync(other, fullest)));
        steps.extend(others.map(|other| sync(fullest, other)));
        let are_healthy = replica_set
            .present
            .iter()
            .all(|it| self.is_filled(shard_id, it) && self.damaged(shard_id, it) == 0);
        for former in replica_set.former.iter().filter(|former| self.is_reachable(former)) {
            let lacks = |to: &&NodeId| !self.has_all_of(shard_id, replica_set, former, to);
            let lacking: Vec<&NodeId> = replica_set.present.iter().filter(lacks).collect();
            if lacking.is_empty() && are_healthy {
                steps.push(Step::Release { of: shard_id.clone(), worker: former.clone() });
            }
            // The others get the entries from the first receiver.
            let to = if lacking.contains(fullest) { fullest } else { lacking.first().unwrap_or(fullest) };
            steps.extend((self.is_reachable(to) && !lacking.is_empty()).then(|| sync(former, to)));
        }
        steps
    }

    /// Whether the current replica `to` is known to have all entries of a former replica: it was compared
    /// with the former one directly, or was later equal to a replica that was. The polling round after a
    /// comparison may have started before the comparison ended, so only later rounds count.
    fn has_all_of(&self, shard_id: &PartOf, replica_set: &Places, former: &NodeId, to: &NodeId) -> bool {
        replica_set.present.iter().any(|compared| {
            let key = (shard_id.clone(), former.clone(), compared.clone());
            let Some((number, round)) = self.empty_syncs.get(&key) else { return false };
            let is_equal = || {
                let [one, other] =
                    [compared, to].map(|worker| self.size(shard_id, worker).map(|size| size.sum));
                *round + 1 < self.rounds && one.is_some() && one == other
            };
            *number == replica_set.number && (compared == to || is_equal())
        })
    }
}
