//! An on-demand check of whether a link's peer is alive.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Carrier, Link};

/// The initial interval for polling for the peer's answer. It is short because most peers are nearby.
const ANSWER_LOOK_MIN: Duration = Duration::from_millis(2);
/// The maximum polling interval. At this interval the ping is also repeated, in case one was lost.
const ANSWER_LOOK_MAX: Duration = Duration::from_millis(100);

/// How long the peer has to answer after an ICMP hint that its port is closed, in addition to two round
/// trips. The peer may delay an acknowledgement by 25 ms.
const AFTER_HINT: Duration = Duration::from_millis(50);

impl Link {
    /// Pings the peer and returns `true` as soon as it sends an authenticated response. Returns `false` if
    /// `limit` expires, if the link is lost, or shortly after the peer's host reports that its port is
    /// closed. The peer of an in-memory link is alive as long as the link is open.
    ///
    /// Cancellation safe.
    pub async fn answers(&self, limit: Duration) -> bool {
        let (mut until, mut pause) = (Instant::now() + limit, ANSWER_LOOK_MIN);
        let (before, hints) = (self.signs_of_life(), self.hints());
        let mut is_hinted = false;
        self.ask();
        while !self.is_closed() {
            if self.signs_of_life() > before || matches!(self.0.carrier, Carrier::Memory(_)) {
                return true;
            }
            if !is_hinted && self.hints() > hints {
                // Any host can forge the hint, so ping the peer once more.
                (is_hinted, pause) = (true, ANSWER_LOOK_MIN);
                until = until.min(Instant::now() + AFTER_HINT + 2 * self.round_trip());
                self.ask();
            }
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return false;
            }
            sleep(pause.min(left)).await;
            if pause == ANSWER_LOOK_MAX {
                self.ask();
            }
            pause = (pause * 2).min(ANSWER_LOOK_MAX);
        }
        false
    }

    fn ask(&self) {
        match &self.0.carrier {
            Carrier::Quic(quic) => quic.ping(),
            Carrier::Mux(mux) => mux.ping(),
            Carrier::Memory(_) => {}
        }
    }

    fn signs_of_life(&self) -> u64 {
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
