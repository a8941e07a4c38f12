//! An on-demand check of whether a link's peer is alive.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Carrier, Link};

/// The initial interval for polling for the peer's answer. It is short because most peers are nearby.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(2);
/// The maximum polling interval. At this interval the ping is also repeated, in case one was lost.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(100);

/// How long the peer has to answer after an ICMP hint that its port is closed, in addition to two round
/// trips. The peer may delay an acknowledgement by 25 ms.
const HINT_GRACE: Duration = Duration::from_millis(50);

impl Link {
    /// Pings the peer and returns `true` as soon as it sends an authenticated response. Returns `false` if
    /// `limit` expires, if the link is lost, or shortly after the peer's host reports that its port is
    /// closed. The peer of an in-memory link is alive as long as the link is open.
    ///
    /// Cancellation safe.
    pub async fn answers(&self, limit: Duration) -> bool {
        let (mut until, mut interval) = (Instant::now() + limit, POLL_INTERVAL_MIN);
        let (before, hints) = (self.response_count(), self.hints());
        let mut is_hinted = false;
        self.ping();
        while !self.is_closed() {
            if self.response_count() > before || matches!(self.0.carrier, Carrier::Memory(_)) {
                return true;
            }
            if !is_hinted && self.hints() > hints {
                // Any host can forge the hint, so ping the peer once more.
                (is_hinted, interval) = (true, POLL_INTERVAL_MIN);
                until = until.min(Instant::now() + HINT_GRACE + 2 * self.round_trip());
                self.ping();
            }
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return false;
            }
            sleep(interval.min(left)).await;
            if interval == POLL_INTERVAL_MAX {
                self.ping();
            }
            interval = (interval * 2).min(POLL_INTERVAL_MAX);
        }
        false
    }

    fn ping(&self) {
        match &self.0.carrier {
            Carrier::Quic(quic) => quic.ping(),
            Carrier::Mux(mux) => mux.ping(),
            Carrier::Memory(_) => {}
        }
    }

    fn response_count(&self) -> u64 {
        match &self.0.carrier {
            Carrier::Quic(quic) => quic.acknowledged(),
            Carrier::Mux(mux) => mux.answered(),
            Carrier::Memory(_) => 0,
        }
    }

    /// Returns the number of ICMP hints that the peer's port is closed. Always 0 for TCP links, which end
    /// when the peer's process dies.
    fn hints(&self) -> u64 {
        match &self.0.carrier {
            Carrier::Quic(quic) => quic.hints(),
            Carrier::Mux(_) | Carrier::Memory(_) => 0,
        }
    }
}
