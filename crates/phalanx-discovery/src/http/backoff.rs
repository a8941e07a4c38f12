//! Exponential backoff between retries of a failed request.

use std::time::Duration;

use phalanx_base::Entropy;

/// The backoff after the first failure.
const DELAY_INITIAL: Duration = Duration::from_millis(500);

/// The maximum backoff, equal to the lookup interval of a cluster that has formed.
const DELAY_MAX: Duration = Duration::from_secs(30);

/// The longest `Retry-After` that is honored. It is capped so that a server that asks for an hour's wait
/// cannot keep nodes from finding each other.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);

/// Exponential backoff from 0.5 s to 30 s. The upper half of each delay is random, so that nodes do not retry
/// together. The lower half is fixed, so that no node retries immediately.
#[derive(Debug, Default)]
pub(crate) struct Backoff {
    failures: u32,
}

impl Backoff {
    /// Returns the next delay, plus the server's `retry_after` (up to `RETRY_AFTER_MAX`).
    pub(crate) fn next_delay(&mut self, entropy: &dyn Entropy, retry_after: Option<Duration>) -> Duration {
        // After 16 doublings the delay is always at its maximum.
        let ceiling = DELAY_INITIAL.saturating_mul(1 << self.failures.min(16)).min(DELAY_MAX);
        self.failures = self.failures.saturating_add(1);
        let jitter = (entropy.bits64() >> 11) as f64 / (1_u64 << 53) as f64;
        let delay = ceiling / 2 + (ceiling / 2).mul_f64(jitter);
        delay + retry_after.unwrap_or_default().min(RETRY_AFTER_MAX)
    }

    /// Resets the backoff to its initial delay after a success.
    pub(crate) fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Bits(u8);

    impl Entropy for Bits {
        fn fill(&self, bytes: &mut [u8]) {
            bytes.fill(self.0);
        }
    }

    #[test]
    fn delays_double_up_to_the_cap_and_are_never_zero() {
        let mut backoff = Backoff::default();
        let delays: Vec<_> = (0..9).map(|_| backoff.next_delay(&Bits(0), None).as_millis()).collect();
        assert_eq!(delays, [250, 500, 1_000, 2_000, 4_000, 8_000, 15_000, 15_000, 15_000]);
        let last = backoff.next_delay(&Bits(255), None);
        assert!(last > DELAY_MAX.mul_f64(0.999) && last <= DELAY_MAX, "{last:?}");
        backoff.failures = u32::MAX;
        assert_eq!(backoff.next_delay(&Bits(0), None).as_secs(), 15);
        backoff.reset();
        assert_eq!(backoff.next_delay(&Bits(0), Some(Duration::from_secs(3))).as_millis(), 3_250);
        assert!(
            backoff.next_delay(&Bits(255), Some(Duration::MAX)) <= RETRY_AFTER_MAX + Duration::from_secs(1)
        );
    }
}
