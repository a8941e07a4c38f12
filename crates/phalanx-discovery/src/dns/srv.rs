//! Orders SRV records for dialing.

use phalanx_base::sorted::SharedSort;
use phalanx_base::{DnsName, Entropy};

use super::random::{below, shuffle};
use crate::SrvRecord;

/// Sorts SRV records into dialing order (RFC 2782): lowest priority first, and by weighted random selection
/// within a priority. Records of weight 0 come first in the running sum, so they are picked ahead of others
/// only if the random number is 0.
pub(super) fn ordered(mut records: Vec<SrvRecord>, entropy: &dyn Entropy) -> Vec<SrvRecord> {
    // Shuffle before sorting, so that records of equal rank, such as several of weight 0, are in random
    // order. Keeping the name server's order would always put the load on the same targets.
    shuffle(entropy, &mut records);
    records.shared_sort_by_key(|record| (record.priority, record.weight != 0));
    let mut found = Vec::with_capacity(records.len());
    while let Some(first) = records.first() {
        let priority = first.priority;
        let equals = records.partition_point(|record| record.priority == priority);
        let sum: u64 = records[..equals].iter().map(|record| u64::from(record.weight)).sum();
        let mut left = below(entropy, sum + 1);
        let reaches = |record: &SrvRecord| {
            let weight = u64::from(record.weight);
            let reached = weight >= left;
            left = left.saturating_sub(weight);
            reached
        };
        let drawn = records[..equals].iter().position(reaches).unwrap_or(0);
        found.push(records.remove(drawn));
    }
    found
}

/// Returns the target of an SRV record, unless it is not a valid host name or the port is 0.
pub(super) fn target(record: &SrvRecord) -> Option<DnsName> {
    let name = DnsName::new(&record.target).ok();
    name.filter(|_| record.port != 0)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::atomic::AtomicU64;

    use proptest::prelude::*;

    use super::super::random::tests::Seeded;
    use super::*;

    fn record(priority: u16, weight: u16, port: u16) -> SrvRecord {
        SrvRecord { priority, weight, port, target: "a.".to_owned() }
    }

    /// Counts how often each record is ordered first, for records of equal priority with these weights.
    fn first_pick_counts(weights: &[u16], runs: usize) -> BTreeMap<u16, usize> {
        let entropy = Seeded(AtomicU64::new(1));
        let mut counts = BTreeMap::new();
        for _ in 0..runs {
            let records = (1..).zip(weights).map(|(port, weight)| record(1, *weight, port)).collect();
            *counts.entry(ordered(records, &entropy)[0].port).or_insert(0) += 1;
        }
        counts
    }

    #[test]
    fn first_pick_is_proportional_to_weight() {
        let counts = first_pick_counts(&[60, 20, 20], 10_000);
        assert!((5_700..6_300).contains(&counts[&1]), "{counts:?}");
        assert!((1_700..2_300).contains(&counts[&2]) && (1_700..2_300).contains(&counts[&3]), "{counts:?}");
    }

    #[test]
    fn weight_0_is_rarely_first_unless_all_weights_are_0() {
        let counts = first_pick_counts(&[0, 9, 0], 10_000);
        // Of the random numbers 0 to 9, only 0 picks a record of weight 0.
        assert!((8_700..9_300).contains(&counts[&2]), "{counts:?}");
        let counts = first_pick_counts(&[0, 0, 0, 0], 10_000);
        assert!(
            counts.len() == 4 && counts.values().all(|count| (2_200..2_800).contains(count)),
            "{counts:?}"
        );
    }

    #[test]
    fn target_must_be_dialable() {
        let with = |port, to: &str| target(&SrvRecord { target: to.to_owned(), ..record(1, 1, port) });
        assert_eq!(with(7000, "Node-1.example.org.").unwrap().as_str(), "node-1.example.org.");
        for (port, invalid) in
            [(0, "a."), (1, "."), (1, "10.0.0.1."), (1, "a\\032b."), (1, "*.a."), (1, "-a.")]
        {
            assert_eq!(with(port, invalid), None, "{invalid}");
        }
    }

    proptest! {
        #[test]
        fn ordering_keeps_all_records_and_sorts_by_priority(
            records in proptest::collection::vec((0_u16..4, prop_oneof![Just(0), any::<u16>()], any::<u16>()), 0..40),
            seed: u64,
        ) {
            let records: Vec<_> =
                records.into_iter().map(|(priority, weight, port)| record(priority, weight, port)).collect();
            let mut found = ordered(records.clone(), &Seeded(AtomicU64::new(seed)));
            prop_assert!(found.is_sorted_by_key(|record| record.priority));
            let mut given = records;
            found.sort();
            given.sort();
            prop_assert_eq!(found, given);
        }

        #[test]
        fn weight_0_comes_last_if_0_is_never_drawn(weights in proptest::collection::vec(0_u16..5, 1..20)) {
            /// A random source that always returns the maximum value.
            struct Greatest;
            impl Entropy for Greatest {
                fn fill(&self, bytes: &mut [u8]) {
                    bytes.fill(0xff);
                }
            }
            let records = weights.into_iter().map(|weight| record(1, weight, 1)).collect();
            let found = ordered(records, &Greatest);
            prop_assert!(found.is_sorted_by_key(|record| record.weight == 0), "{:?}", found);
        }
    }
}
