//! Tracks the earliest of many deadlines without keeping them sorted.

use std::time::Instant;

use crate::call_map::CallMap;
use crate::config::DEADLINE_SCAN_INTERVAL;
use crate::wire::CallId;

/// A lower bound on the earliest deadline in a table of calls.
///
/// Every call has a deadline, but very few calls reach it. So the bound is not updated when a call is removed
/// from the table. Instead, the table is scanned for expired calls when the bound is reached.
#[derive(Debug, Default)]
pub(crate) struct EarliestDeadline(Option<Instant>);

impl EarliestDeadline {
    /// Records the deadline of an entry that was added to the table.
    pub(crate) fn record(&mut self, deadline: Instant) {
        self.0 = Some(self.0.map_or(deadline, |earliest| earliest.min(deadline)));
    }

    /// Returns when the table should next be scanned for expired calls.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.0
    }

    /// Returns the calls in `table` whose deadline has passed. Returns nothing, without scanning, if no scan
    /// is due yet.
    pub(crate) fn expired<V>(
        &mut self,
        now: Instant,
        table: &CallMap<V>,
        deadline: impl Fn(&V) -> Instant,
    ) -> Vec<CallId> {
        if self.0.is_none_or(|earliest| now < earliest) {
            return Vec::new();
        }
        self.0 = None;
        let expired = table.ids_where(|value| {
            let deadline = deadline(value);
            let has_expired = deadline <= now;
            if !has_expired {
                self.record(deadline);
            }
            has_expired
        });
        self.0 = self.0.map(|earliest| earliest.max(now + DEADLINE_SCAN_INTERVAL));
        expired
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "any instant will do")]
mod tests {
    use std::time::Duration;

    use phalanx_base::{Boot, Generation, NodeId};
    use proptest::prelude::*;

    use super::*;

    fn id(sequence: usize) -> CallId {
        let caller = Boot { node: NodeId::new("a").unwrap(), generation: Generation::from_u64(1) };
        CallId { caller, sequence: sequence as u64 }
    }

    proptest! {
        /// A deadline must never be reported as expired early, and must be reported at most one scan interval
        /// after it expires.
        #[test]
        fn deadlines_expire_neither_late_nor_early(
            steps in prop::collection::vec((any::<bool>(), 0u64..60, 0u64..40), 1..100)
        ) {
            let start = Instant::now();
            let mut now = start;
            let mut earliest = EarliestDeadline::default();
            let mut table = CallMap::default();
            for (number, (leaves, deadline_ms, wait_ms)) in steps.into_iter().enumerate() {
                let deadline = now + Duration::from_millis(deadline_ms);
                table.insert(id(number), deadline);
                earliest.record(deadline);
                if leaves {
                    table.remove(&id(number / 2));
                }
                now += Duration::from_millis(wait_ms);
                if earliest.poll_timeout().is_some_and(|at| at <= now) {
                    for id in earliest.expired(now, &table, |deadline| *deadline) {
                        prop_assert!(table.remove(&id).unwrap() <= now);
                    }
                }
                let late = table.ids_where(|deadline| *deadline + DEADLINE_SCAN_INTERVAL < now);
                prop_assert!(late.is_empty());
                prop_assert!(table.is_empty() || earliest.poll_timeout().is_some());
            }
        }
    }
}
