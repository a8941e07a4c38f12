//! Plans which replicas to fill, heal, synchronize and release.

use std::cmp::Reverse;

use phalanx_base::NodeId;

use super::{Keeper, Step};
use crate::depot::Size;
use crate::part::PartOf;
use crate::places::{Places, ReplicaState};

impl Keeper {
    /// Adds steps that set the state of the replicas that join a replica set. A worker may still have a mark
    /// from an earlier membership.
    pub(super) fn mark_joining(&self, of: &PartOf, before: &Places, after: &Places, steps: &mut Vec<Step>) {
        let filled = before.readers().next().is_none();
        let joining = after.present.iter().filter(|worker| before.readers().all(|holder| holder != *worker));
        let changing = joining.filter(|worker| filled || !self.is_filling(of, worker));
        steps.extend(changing.map(|worker| Step::Mark { of: of.clone(), worker: worker.clone(), filled }));
    }

    /// Plans the repair of a shard whose replica set stays as it is.
    pub(super) fn repair(&self, of: &PartOf, places: &Places, is_removed: bool, steps: &mut Vec<Step>) {
        let mut here: Vec<&NodeId> = places.readers().filter(|worker| self.is_here(worker)).collect();
        here.sort_by_key(|worker| Reverse(self.size(of, worker).map(|size| size.entries)));
        let has_source = here.iter().any(|worker| self.is_filled(of, worker));
        let are_all_here = here.len() == places.readers().count();
        let mut receivers = Vec::new();
        for to in here.iter().copied().filter(|worker| places.present.contains(*worker)) {
            let from: Vec<NodeId> = here.iter().copied().filter(|worker| *worker != to).cloned().collect();
            if let Some(from) = from.first().filter(|_| self.damaged(of, to) > 0)
                && !phalanx_base::planted!("data-damage-stays")
            {
                steps.push(Step::Heal { of: of.clone(), from: from.clone(), to: to.clone() });
            }
            let can_finish = match self.state(of, to) {
                // A write that this replica lost may survive on any one of the others, so all must be
                // reachable.
                Some(ReplicaState::Filling) => has_source && are_all_here,
                Some(ReplicaState::Restarted) => !is_removed,
                _ => false,
            };
            if can_finish {
                steps.push(Step::Fill { of: of.clone(), from, to: to.clone() });
                receivers.push(to);
            }
        }
        let gives = self.converge(of, places).into_iter();
        steps.extend(gives.filter(|step| !matches!(step, Step::Give { to, .. } if receivers.contains(&to))));
    }

    /// Plans the steps that make the current replicas equal, and that release former replicas with nothing
    /// left to contribute.
    fn converge(&self, of: &PartOf, places: &Places) -> Vec<Step> {
        let give =
            |from: &NodeId, to: &NodeId| Step::Give { of: of.clone(), from: from.clone(), to: to.clone() };
        let mut steps = Vec::new();
        let sizes: Vec<(&NodeId, Size)> =
            places.present.iter().filter_map(|worker| Some((worker, self.size(of, worker)?))).collect();
        let Some((fullest, most)) = sizes.iter().max_by_key(|(_, size)| size.entries) else { return steps };
        let mut others =
            sizes.iter().filter(|(_, size)| size.sum != most.sum).map(|(other, _)| other).peekable();
        // The fullest replica may lack an overwrite, which adds no entry.
        steps.extend(others.peek().map(|other| give(other, fullest)));
        steps.extend(others.map(|other| give(fullest, other)));
        let are_sound = places.present.iter().all(|it| self.is_filled(of, it) && self.damaged(of, it) == 0);
        for former in places.former.iter().filter(|former| self.is_here(former)) {
            let lacks = |to: &&NodeId| !self.has_all_of(of, places, former, to);
            let lacking: Vec<&NodeId> = places.present.iter().filter(lacks).collect();
            if lacking.is_empty() && are_sound {
                steps.push(Step::Release { of: of.clone(), worker: former.clone() });
            }
            // The others get the entries from the first receiver.
            let to = if lacking.contains(fullest) { fullest } else { lacking.first().unwrap_or(fullest) };
            steps.extend((self.is_here(to) && !lacking.is_empty()).then(|| give(former, to)));
        }
        steps
    }

    /// Whether the current replica `to` is known to have all entries of a former replica: it was compared
    /// with the former one directly, or was later equal to a replica that was. The polling round after a
    /// comparison may have started before the comparison ended, so only later rounds count.
    fn has_all_of(&self, of: &PartOf, places: &Places, former: &NodeId, to: &NodeId) -> bool {
        places.present.iter().any(|compared| {
            let key = (of.clone(), former.clone(), compared.clone());
            let Some((number, look)) = self.empty.get(&key) else { return false };
            let is_equal = || {
                let [one, other] = [compared, to].map(|worker| self.size(of, worker).map(|size| size.sum));
                *look + 1 < self.looks && one.is_some() && one == other
            };
            *number == places.number && (compared == to || is_equal())
        })
    }
}
