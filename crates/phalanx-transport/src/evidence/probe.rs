//! A probe that sends a few pings to decide whether a suspected peer is alive. A state machine without I/O or
//! a clock.

use std::time::Duration;

use tokio::time::Instant;

/// The number of unanswered pings after which a link is considered lost. This tolerates the loss of one or
/// two packets.
pub(super) const PINGS: u8 = 3;
/// The minimum time to wait for an answer to a ping. It covers a LAN round trip and is four times the peer's
/// acknowledgement delay (RFC 9000, section 18.2, `max_ack_delay`: 25 ms). Three pings thus take 300 ms. That
/// is how long a worker waits before it looks for another control node, and how long a control node waits
/// before it suspects a peer.
pub(super) const PING_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// The maximum time to wait for an answer to a ping, whatever the measured round trip. Slower paths are left
/// to the idle timeout.
const PING_INTERVAL_MAX: Duration = Duration::from_secs(3);

/// The next action for the driver of a [`Probe`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// Send a packet that the peer must acknowledge, then poll again.
    Ping,
    /// Poll again at this time.
    Wait(Instant),
    /// The peer answered, so the ICMP hint was false or outdated.
    Answered,
    /// The peer answered no ping, so the link is lost.
    Gone,
}

/// The state of one liveness check of a link.
#[derive(Debug)]
pub(super) struct Probe {
    interval: Duration,
    acknowledged_before: u64,
    pings: u8,
    due_at: Instant,
}

impl Probe {
    /// Starts a probe at `now`. `acknowledged` is the number of acknowledgements received so far. Only the
    /// peer can produce acknowledgements, so an increase shows that it is alive.
    pub(super) fn new(now: Instant, round_trip: Duration, acknowledged: u64) -> Self {
        let interval = (round_trip * 2).clamp(PING_INTERVAL_MIN, PING_INTERVAL_MAX);
        Self { interval, acknowledged_before: acknowledged, pings: 0, due_at: now }
    }

    /// Returns what the liveness probe should do next. `acknowledged` is the number of acknowledgements
    /// received from the peer so far.
    pub(super) fn poll(&mut self, now: Instant, acknowledged: u64) -> Step {
        if acknowledged > self.acknowledged_before {
            return Step::Answered;
        }
        if now < self.due_at {
            return Step::Wait(self.due_at);
        }
        if self.pings == PINGS {
            return Step::Gone;
        }
        self.pings += 1;
        self.due_at = now + self.interval;
        Step::Ping
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Runs a liveness probe against a peer that acknowledges only the nth ping, where n is `answers`.
    /// Returns the result, the number of pings and the elapsed time.
    async fn run(round_trip: Duration, answers: Option<u8>) -> (Step, u8, Duration) {
        let start = Instant::now();
        let mut now = start;
        let mut pings = 0;
        let mut acknowledged = 7;
        let mut probe = Probe::new(now, round_trip, acknowledged);
        loop {
            match probe.poll(now, acknowledged) {
                Step::Ping => {
                    pings += 1;
                    acknowledged += u64::from(answers == Some(pings));
                }
                Step::Wait(until) => {
                    assert!(until > now, "no busy loop");
                    now = until;
                }
                verdict => return (verdict, pings, now - start),
            }
        }
    }

    #[tokio::test]
    async fn unresponsive_peer_is_detected_quickly_on_a_lan() {
        let (verdict, pings, took) = run(Duration::from_micros(200), None).await;
        assert_eq!((verdict, pings), (Step::Gone, PINGS));
        assert!(took <= Duration::from_millis(350), "{took:?}");
    }

    #[tokio::test]
    async fn one_answer_is_enough() {
        for answers in 1..=PINGS {
            let (verdict, pings, _) = run(Duration::ZERO, Some(answers)).await;
            assert_eq!((verdict, pings), (Step::Answered, answers));
        }
    }

    proptest! {
        /// A distant peer gets two round trips to answer each ping, up to a limit.
        #[test]
        fn a_slow_path_gets_more_time(round_trip_ms in 0_u64..100_000) {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            let (verdict, _, took) = runtime.block_on(run(Duration::from_millis(round_trip_ms), None));
            prop_assert_eq!(verdict, Step::Gone);
            let fair = Duration::from_millis(2 * round_trip_ms).min(PING_INTERVAL_MAX) * PINGS.into();
            prop_assert!(took >= fair && took <= PING_INTERVAL_MAX * PINGS.into());
        }
    }
}
