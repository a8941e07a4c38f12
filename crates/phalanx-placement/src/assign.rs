//! Assigns each key to one worker, which keeps the key for as long as it is eligible.
//!
//! This is rendezvous hashing (Thaler and Ravishankar, 1998): a key ranks every worker by a hash of the pair,
//! and the highest rank wins. A rank depends only on the key and that worker. A departing worker's keys
//! therefore spread evenly over the others, a new worker takes an equal share from each, and no other key
//! moves. The partition ring is unsuitable here: its cap on shares moves additional keys, and there are too
//! many workers to give each 512 points.

use phalanx_base::NodeId;

use crate::choose::static_refusals;
use crate::hash::{assigned_rank, digest};
use crate::{Requirements, WorkerView};

/// A set of eligible workers to which keys are assigned by rendezvous hashing.
///
/// This is a snapshot: rebuild it when workers join, leave or change their labels. The same workers give the
/// same assignments on every node, regardless of their order.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Assignees {
    /// The workers, sorted by ID, each with the digest of its ID.
    workers: Vec<(NodeId, u64)>,
}

impl Assignees {
    /// Collects the workers that have the required class, labels and status, and are not excluded. Load is
    /// ignored, because a key must not move when its worker is busy.
    pub fn new<'w>(requirements: &Requirements, workers: impl IntoIterator<Item = WorkerView<'w>>) -> Self {
        let fits =
            |worker: &WorkerView<'w>| static_refusals(requirements, *worker).flatten().next().is_none();
        let with_digest = |node: &NodeId| (node.clone(), digest(node.as_str().as_bytes()));
        let mut workers: Vec<_> =
            workers.into_iter().filter(fits).map(|worker| with_digest(worker.node)).collect();
        workers.sort_unstable();
        workers.dedup();
        Self { workers }
    }

    /// Returns the worker for a key, such as the name of a device or a call. Returns `None` only if there are
    /// no workers.
    ///
    /// Takes linear time: about 20 ns per worker.
    #[must_use]
    pub fn assign(&self, key: &[u8]) -> Option<&NodeId> {
        let key = digest(key);
        // Ties go to the highest ID.
        self.workers.iter().max_by_key(|(_, worker)| assigned_rank(key, *worker)).map(|(node, _)| node)
    }

    /// Returns the number of eligible workers.
    #[must_use]
    pub fn len(&self) -> usize {
        self.workers.len()
    }

    /// Returns whether there are no eligible workers.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.workers.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use phalanx_base::{Labels, NodeStatus};
    use proptest::prelude::*;

    fn assignees(names: &[String]) -> Assignees {
        let nodes: Vec<NodeId> = names.iter().map(|name| NodeId::new(name).unwrap()).collect();
        let labels = Labels::default();
        let views = nodes.iter().map(|node| WorkerView::new(node, &labels, NodeStatus::Ready));
        Assignees::new(&Requirements::default(), views)
    }

    fn names(count: usize) -> Vec<String> {
        (0..count).map(|number| format!("worker-{number}")).collect()
    }

    fn keys(count: usize) -> impl Iterator<Item = String> {
        (0..count).map(|number| format!("device-{number}"))
    }

    #[test]
    fn assignments_match_the_golden_values() {
        let assignees = assignees(&names(10));
        let found: Vec<&str> =
            keys(8).map(|key| assignees.assign(key.as_bytes()).unwrap().as_str()).collect();
        assert_eq!(found, [8, 0, 3, 0, 9, 6, 3, 0].map(|number| format!("worker-{number}")));
    }

    #[test]
    fn only_eligible_workers_get_keys_and_load_is_ignored() {
        let nodes: Vec<NodeId> = ["a", "b", "c", "d"].map(|name| NodeId::new(name).unwrap()).into();
        let gpu = "gpu".parse::<Labels>().unwrap();
        let none = Labels::default();
        let mut requirements =
            Requirements { selector: "gpu".parse().unwrap(), tasks_max: Some(1), ..Requirements::default() };
        requirements.excluded.insert(nodes[3].clone());
        let views = [
            WorkerView { tasks: 9, ..WorkerView::new(&nodes[0], &gpu, NodeStatus::Ready) },
            WorkerView::new(&nodes[1], &none, NodeStatus::Ready),
            WorkerView::new(&nodes[2], &gpu, NodeStatus::Standby),
            WorkerView::new(&nodes[3], &gpu, NodeStatus::Ready),
        ];
        let assignees = Assignees::new(&requirements, views);
        assert_eq!((assignees.len(), assignees.assign(b"key")), (1, Some(&nodes[0])));
        requirements.purpose = crate::Purpose::Request;
        assert_eq!(Assignees::new(&requirements, views).len(), 2);
        assert_eq!(Assignees::default().assign(b"key"), None);
    }

    #[test]
    fn a_hundred_workers_share_evenly_and_a_new_one_takes_its_share() {
        let before = assignees(&names(100));
        let after = assignees(&names(101));
        let mut shares = std::collections::BTreeMap::<&NodeId, usize>::new();
        let mut moved = 0;
        for key in keys(50_000) {
            let old = before.assign(key.as_bytes()).unwrap();
            let new = after.assign(key.as_bytes()).unwrap();
            *shares.entry(old).or_default() += 1;
            moved += usize::from(old != new);
        }
        // The mean share is 500; allow five standard deviations.
        assert!(
            shares.len() == 100 && shares.values().all(|share| (388..=612).contains(share)),
            "{shares:?}"
        );
        // About 50,000 ÷ 101 keys should move.
        assert!((384..=606).contains(&moved), "{moved}");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn key_moves_only_from_a_departing_worker_or_to_a_new_one(
            names in prop::collection::btree_set("[a-z0-9]{1,6}", 2..40), gone in any::<prop::sample::Index>()
        ) {
            let names: Vec<String> = names.into_iter().collect();
            let gone = gone.get(&names);
            let rest: Vec<String> = names.iter().rev().filter(|name| *name != gone).cloned().collect();
            let with = assignees(&names);
            let without = assignees(&rest);
            for key in keys(200) {
                let more = with.assign(key.as_bytes()).unwrap();
                let fewer = without.assign(key.as_bytes()).unwrap();
                prop_assert!(more == fewer || more.as_str() == gone);
            }
        }

        #[test]
        fn the_keys_of_a_failed_worker_spread_over_all_others(count in 4..12_usize, failed in any::<prop::sample::Index>()) {
            let names = names(count);
            let failed = failed.index(count);
            let mut rest = names.clone();
            let failed = rest.remove(failed);
            let with = assignees(&names);
            let without = assignees(&rest);
            let orphans: Vec<String> =
                keys(300 * count).filter(|key| with.assign(key.as_bytes()).unwrap().as_str() == failed).collect();
            let mut inherited = std::collections::BTreeMap::<&NodeId, usize>::new();
            for key in &orphans {
                *inherited.entry(without.assign(key.as_bytes()).unwrap()).or_default() += 1;
            }
            // Each remaining worker inherits about the same number of keys.
            let fair = orphans.len() as f64 / rest.len() as f64;
            prop_assert_eq!(inherited.len(), rest.len());
            prop_assert!(inherited.values().all(|share| (*share as f64) < 2.5 * fair), "{:?} of {}", inherited, fair);
        }
    }
}
