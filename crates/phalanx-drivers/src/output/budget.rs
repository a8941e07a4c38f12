//! Rate-limits output events. Output beyond the limit is reported as skipped.

/// How many times per second the token bucket for output events is refilled. Refills are frequent so that
/// occasional output is emitted without delay.
pub(crate) const TICKS_PER_SECOND: u64 = 10;

/// A token bucket that rate-limits output events. It also records the range of output that was skipped
/// because of the limit.
#[derive(Debug)]
pub(crate) struct Budget {
    bytes_max: u64,
    available: u64,
    skipped: Option<(u64, u64)>,
}

impl Budget {
    /// Creates a budget with this rate in bytes per second, which is also the maximum burst.
    pub(crate) fn new(bytes_per_second_max: u64) -> Self {
        Self { bytes_max: bytes_per_second_max, available: bytes_per_second_max, skipped: None }
    }

    /// Returns whether the budget is full, so that no refill is needed.
    pub(crate) fn is_full(&self) -> bool {
        self.available == self.bytes_max
    }

    /// Refills the budget by one tick's share.
    pub(crate) fn refill(&mut self) {
        let grown = self.available.saturating_add(self.bytes_max.div_ceil(TICKS_PER_SECOND));
        self.available = grown.min(self.bytes_max);
    }

    /// Charges the output bytes `from..to` to the rate limit's budget. If the budget is too small, records
    /// the range as skipped and returns `false`.
    pub(crate) fn spend(&mut self, from: u64, to: u64) -> bool {
        let length = to.saturating_sub(from);
        // Once output has been skipped, resume emitting only when the budget is half full. Otherwise chunks
        // would alternate between emitted and skipped.
        let needed = if self.skipped.is_some() { length.max(self.bytes_max / 2) } else { length };
        if self.available >= needed {
            self.available -= length;
            return true;
        }
        let begin = self.skipped.map_or(from, |(begin, _)| begin);
        self.skipped = Some((begin, to));
        false
    }

    /// Returns and clears the range skipped since the last call.
    pub(crate) fn take_skipped(&mut self) -> Option<(u64, u64)> {
        self.skipped.take()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Each byte of output is either emitted or reported as skipped, exactly once and in order. In any
        /// one second, at most twice the rate limit is emitted.
        #[test]
        fn every_offset_is_emitted_or_skipped(
            steps in prop::collection::vec((1..3_000_u64, 0..3_u64), 1..300),
            bytes_max in 3_000..20_000_u64,
        ) {
            let mut budget = Budget::new(bytes_max);
            let (mut at, mut seen, mut emitted, mut ticks) = (0, 0, 0, 0);
            for (length, grows) in steps {
                for _ in 0..grows {
                    budget.refill();
                }
                ticks += grows;
                let to = at + length;
                if budget.spend(at, to) {
                    if let Some((from, to)) = budget.take_skipped() {
                        prop_assert_eq!((from, to), (seen, at));
                        seen = to;
                    }
                    prop_assert_eq!(seen, at);
                    seen = to;
                    emitted += length;
                }
                at = to;
            }
            if let Some((from, to)) = budget.take_skipped() {
                prop_assert_eq!((from, to), (seen, at));
                seen = to;
            }
            prop_assert_eq!(seen, at);
            prop_assert!(emitted <= bytes_max + ticks * bytes_max.div_ceil(TICKS_PER_SECOND));
        }
    }
}
