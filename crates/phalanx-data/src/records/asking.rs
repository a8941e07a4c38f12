//! Decides which worker answers a query for which shard. Each shard is queried on one replica at a time, so
//! that no record counts twice.

use std::collections::{BTreeMap, BTreeSet};

use phalanx_base::NodeId;

use crate::depot::Size;
use crate::part::Part;

/// A reachable replica that can answer a query for its shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Copy {
    pub(super) size: Size,
    /// Whether the replica accepts writes.
    pub(super) is_present: bool,
}

/// The shards of a query that have no answer yet, and the replicas that can still be tried.
#[derive(Debug, Default)]
pub(super) struct Asking {
    /// The untried replicas of each unanswered shard, the preferred one last.
    open: BTreeMap<Part, Vec<NodeId>>,
    asked: BTreeMap<NodeId, BTreeSet<Part>>,
}

impl Asking {
    /// Creates a plan that tries each shard's replica with the most entries first, since it lacks the least.
    /// Ties rotate by shard number to spread the load.
    pub(super) fn new(parts: impl IntoIterator<Item = (Part, BTreeMap<NodeId, Copy>)>) -> Self {
        let order = |(part, copies): (Part, BTreeMap<NodeId, Copy>)| {
            let turn = usize::from(part.number()).checked_rem(copies.len()).unwrap_or_default();
            let mut copies: Vec<(NodeId, Copy)> = copies.into_iter().collect();
            copies.rotate_left(turn);
            copies.sort_by_key(|(_, copy)| (copy.size.entries, copy.is_present));
            (part, copies.into_iter().map(|(worker, _)| worker).collect())
        };
        Self { open: parts.into_iter().map(order).collect(), asked: BTreeMap::new() }
    }

    /// Returns the workers to query now, each with its shards. The result is empty once every shard is
    /// answered, in flight, or out of replicas.
    pub(super) fn next(&mut self) -> Vec<(NodeId, Vec<Part>)> {
        let under_way: BTreeSet<Part> = self.asked.values().flatten().copied().collect();
        let mut next: BTreeMap<NodeId, Vec<Part>> = BTreeMap::new();
        for (part, copies) in self.open.iter_mut().filter(|(part, _)| !under_way.contains(part)) {
            if let Some(worker) = copies.pop() {
                next.entry(worker).or_default().push(*part);
            }
        }
        for (worker, parts) in &next {
            self.asked.entry(worker.clone()).or_default().extend(parts);
        }
        next.into_iter().collect()
    }

    /// Records that a worker has answered for all its assigned shards except those in `missing`.
    pub(super) fn handle_answer(&mut self, worker: &NodeId, missing: &BTreeSet<Part>) {
        for part in self.asked.remove(worker).unwrap_or_default().difference(missing) {
            self.open.remove(part);
        }
    }

    /// Returns the shards that are still unanswered after all replicas were tried.
    pub(super) fn missing(self) -> impl Iterator<Item = Part> {
        self.open.into_keys()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        /// Whichever workers fail, no shard is answered twice, and a shard is answered if any of its replicas
        /// can answer.
        #[test]
        fn each_part_is_answered_once(
            copies in proptest::collection::vec(proptest::collection::btree_map(0_u8..5, (0_u64..3, any::<bool>()), 0..4), 1..8),
            failing in proptest::collection::btree_set((0_u8..5, 0_u8..8), 0..20),
        ) {
            let node = |number: u8| NodeId::new(&format!("w{number}")).unwrap();
            let part = |at: usize| Part::try_from(u8::try_from(at).unwrap()).unwrap();
            let fails = |worker: &NodeId, part: Part| {
                failing.iter().any(|(number, at)| node(*number) == *worker && *at == part.number())
            };
            let copy = |(number, (entries, is_present)): (&u8, &(u64, bool))| {
                (node(*number), Copy { size: Size { entries: *entries, ..Size::default() }, is_present: *is_present })
            };
            let parts: Vec<(Part, BTreeMap<NodeId, Copy>)> =
                copies.iter().enumerate().map(|(at, copies)| (part(at), copies.iter().map(copy).collect())).collect();
            let mut asking = Asking::new(parts.clone());
            let mut answered = BTreeSet::new();
            loop {
                let next = asking.next();
                if next.is_empty() {
                    break;
                }
                for (worker, parts) in next {
                    let missing = parts.iter().copied().filter(|part| fails(&worker, *part)).collect();
                    for part in parts.iter().filter(|part| !fails(&worker, **part)) {
                        prop_assert!(answered.insert(*part), "{} is answered twice", part);
                    }
                    asking.handle_answer(&worker, &missing);
                }
            }
            let missing: BTreeSet<Part> = asking.missing().collect();
            for (part, copies) in parts {
                let can_be = copies.keys().any(|worker| !fails(worker, part));
                prop_assert_eq!((answered.contains(&part), missing.contains(&part)), (can_be, !can_be));
            }
        }
    }
}
