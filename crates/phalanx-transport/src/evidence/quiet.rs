//! Pings idle peers so that dead ones are detected. A host reports a closed port only when a packet is sent
//! to it.
//!
//! A control node pings less often the more links it has, because each ping costs as much as a worker's
//! report. A worker does not know how many other workers there are, so it adapts its idle threshold. It
//! starts at the maximum, lowers the threshold while the control node is rarely idle for long (as one with
//! few workers is), and doubles it after each unnecessary ping.

use std::sync::{Arc, Weak};
use std::time::Duration;

use phalanx_base::Role;
use tokio::time::{Instant, sleep};

use super::Evidence;

/// The minimum idle time after which a peer is pinged.
const PATIENCE_MIN: Duration = Duration::from_secs(1);

/// The adaptive idle threshold as a multiple of the last idle period: five quarters.
const UNUSUAL: (u32, u32) = (5, 4);

/// The fraction of the adaptive threshold that remains after a shorter idle period: seven eighths. The slow
/// decay keeps a short burst of calls from causing pings to a peer that is usually idle.
const KEPT: (u32, u32) = (7, 8);

/// The number of times a link is checked per idle threshold. Idle time counts from the first check after the
/// last packet.
const LOOKS: u32 = 4;

/// The maximum number of idle pings that a control node sends per second.
const QUESTIONS_PER_SECOND_MAX: usize = 250;

/// Tracks how long a peer has been idle and decides when to ping it. A state machine without I/O or a clock.
#[derive(Debug, Default)]
pub(crate) struct Quiet {
    received: u64,
    /// The time of the last check that saw new packets, or `None` before the first check.
    since: Option<Instant>,
    /// The adaptive idle threshold. `None` stands for the maximum.
    patience: Option<Duration>,
    is_asked: bool,
}

impl Quiet {
    /// Returns whether to ping the peer now. `received` is a counter that grows when packets arrive. A
    /// control node passes a fixed `threshold`. If it is `None`, the adaptive threshold is used, capped at
    /// `max`.
    fn look(&mut self, now: Instant, received: u64, patience: Option<Duration>, most: Duration) -> bool {
        if received != self.received {
            if let (None, Some(since)) = (patience, self.since) {
                self.learn(now.duration_since(since), most);
            }
            (self.received, self.since, self.is_asked) = (received, Some(now), false);
            return false;
        }
        let patience = patience.unwrap_or(self.patience(most));
        let is_due = now.duration_since(*self.since.get_or_insert(now)) >= patience;
        is_due && !std::mem::replace(&mut self.is_asked, true)
    }

    fn patience(&self, most: Duration) -> Duration {
        self.patience.unwrap_or(most)
    }

    /// Adapts the threshold after an idle period has ended.
    fn learn(&mut self, silence: Duration, most: Duration) {
        let before = self.patience(most);
        let patience = if self.is_asked {
            before * 2
        } else {
            (silence * UNUSUAL.0 / UNUSUAL.1).max(before * KEPT.0 / KEPT.1)
        };
        self.patience = Some(patience.min(most).max(PATIENCE_MIN));
    }
}

/// Returns the idle threshold for a control node that has `links` links.
fn patience(links: usize) -> Duration {
    PATIENCE_MIN.max(Duration::from_secs_f64(links as f64 / QUESTIONS_PER_SECOND_MAX as f64))
}

/// Pings the idle links of an endpoint for as long as the endpoint exists. After an idle time of `max`, the
/// links' own keep-alives take over.
pub(crate) async fn ask_the_quiet(evidence: Weak<Evidence>, role: Role, most: Duration) {
    let mut shortest = PATIENCE_MIN;
    loop {
        sleep(shortest / LOOKS).await;
        let Some(carriers) = evidence.upgrade().map(|evidence| evidence.carriers()) else { return };
        let given = (role == Role::Control).then(|| patience(carriers.len()));
        shortest = given.unwrap_or(most).clamp(PATIENCE_MIN, most.max(PATIENCE_MIN));
        if given.is_some_and(|given| given >= most) {
            // The links' keep-alives are enough, and checking thousands of links costs more than a few
            // reports.
            drop(carriers);
            sleep(most).await;
            continue;
        }
        let now = Instant::now();
        for carrier in carriers {
            let received = carrier.received();
            let mut quiet = carrier.quiet();
            let asks = quiet.look(now, received, given, most);
            shortest = shortest.min(given.unwrap_or(quiet.patience(most)));
            drop(quiet);
            if asks {
                carrier.ping();
            }
        }
    }
}

impl Evidence {
    /// Returns a task that pings idle peers until this `Evidence` is dropped.
    pub(crate) fn ask_the_quiet(self: &Arc<Self>, role: Role, most: Duration) -> phalanx_base::Work {
        Box::pin(ask_the_quiet(Arc::downgrade(self), role, most))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOST: Duration = Duration::from_secs(6);

    #[tokio::test]
    async fn a_peer_that_answers_for_nothing_is_asked_more_and_more_rarely() {
        let (mut now, mut received) = (Instant::now(), 0);
        let mut quiet = Quiet { patience: Some(PATIENCE_MIN), ..Quiet::default() };
        let mut asked_after = Vec::new();
        for _ in 0..5 {
            let begin = now;
            while !quiet.look(now, received, None, MOST) {
                now += Duration::from_millis(500);
            }
            asked_after.push((now - begin).as_secs());
            assert!(!quiet.look(now, received, None, MOST), "an idle period causes only one ping");
            received += 1;
            assert!(!quiet.look(now, received, None, MOST));
        }
        assert_eq!(asked_after, [1, 2, 4, 6, 6]);
    }

    #[tokio::test]
    async fn a_peer_that_is_heard_is_not_asked() {
        let now = Instant::now();
        let mut quiet = Quiet::default();
        for second in 1..60 {
            let now = now + PATIENCE_MIN * second;
            assert!(!quiet.look(now, second.into(), None, MOST));
        }
        assert!(quiet.patience(MOST) < 2 * PATIENCE_MIN);
    }

    /// Simulates a peer that sends `times` packets, `interval` apart. Returns the number of pings and the
    /// final threshold.
    fn hear_each(quiet: &mut Quiet, interval: Duration, times: u32) -> (u32, Duration) {
        let begin = Instant::now();
        let (mut now, mut asked, mut looked_at) = (begin, 0, begin);
        while now < begin + interval * times {
            now += Duration::from_millis(10);
            if now >= looked_at + quiet.patience(MOST) / LOOKS {
                looked_at = now;
                let heard = (now - begin).as_millis() / interval.as_millis();
                asked += u32::from(quiet.look(now, u64::try_from(heard).unwrap(), None, MOST));
            }
        }
        (asked, quiet.patience(MOST))
    }

    #[test]
    fn silence_is_soon_strange_at_a_peer_that_is_often_heard() {
        let mut quiet = Quiet::default();
        let (asked, patience) = hear_each(&mut quiet, Duration::from_millis(1_250), 40);
        assert_eq!(asked, 0, "the peer's own packets make pings unnecessary");
        assert!(patience < MOST / 2, "{patience:?}");
    }

    #[test]
    fn a_peer_that_beats_now_and_then_is_not_asked_for_long() {
        let (asked, patience) = hear_each(&mut Quiet::default(), Duration::from_secs(5), 100);
        assert!(asked <= 4, "{asked}");
        assert!(patience > Duration::from_secs(5), "{patience:?}");
    }

    #[test]
    fn who_has_many_links_asks_rarely() {
        assert_eq!(patience(1), PATIENCE_MIN);
        assert_eq!(patience(QUESTIONS_PER_SECOND_MAX), PATIENCE_MIN);
        assert_eq!(patience(1_000), Duration::from_secs(4));
        assert!(patience(2_500) > MOST, "with this many links the workers' reports are enough");
    }
}
