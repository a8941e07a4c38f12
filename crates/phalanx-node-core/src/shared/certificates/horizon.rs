//! The time up to which expired records may be removed. It lags behind the wall clock, so that a short jump
//! into the future does not remove the records of valid credentials.

use std::time::Duration;

use tokio::time::Instant;

/// How long, by the monotonic clock, a reading of the wall clock must lie in the past before it counts.
const DELAY: Duration = Duration::from_secs(60 * 60);

#[derive(Default)]
pub(super) struct PruneHorizon {
    /// A reading of the wall clock that does not count yet, and when it was taken.
    pending: Option<(u64, Instant)>,
    confirmed_unix_ms: u64,
}

impl PruneHorizon {
    /// Takes a reading of both clocks, and returns the horizon.
    pub(super) fn advance(&mut self, unix_ms: u64, now: Instant) -> u64 {
        let (pending, taken) = self.pending.get_or_insert((unix_ms, now));
        *pending = unix_ms.min(*pending);
        if now.duration_since(*taken) >= DELAY {
            self.confirmed_unix_ms = *pending;
            self.pending = Some((unix_ms, now));
        }
        self.confirmed_unix_ms = self.confirmed_unix_ms.min(unix_ms);
        self.confirmed_unix_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn horizon_follows_the_clock_but_not_a_short_jump() {
        let (mut horizon, start) = (PruneHorizon::default(), Instant::now());
        let readings = [(9_000, 0), (10, 1), (9_000, 2), (20, 3), (30, 4), (40, 6)];
        let horizons = readings.map(|(unix_ms, step)| horizon.advance(unix_ms, start + DELAY / 2 * step));
        assert_eq!(horizons, [0, 0, 10, 10, 20, 30]);
    }
}
