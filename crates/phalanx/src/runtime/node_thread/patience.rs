//! Decides whether an idle thread spins briefly instead of sleeping.
//!
//! Waking a thread takes longer than the response to a small call, which would arrive while the thread is
//! still going to sleep. So a thread whose recent waits were all short polls for the next event, and sleeps
//! as soon as one does not arrive in time. It yields its core between polls. If other threads then keep the
//! core for long, the machine has none to spare, and spinning is disabled for a while.

use std::time::Duration;

use tokio::time::Instant;

/// The longest spin. A response within a data centre arrives sooner.
const AWAKE_MAX: Duration = Duration::from_micros(100);

/// The number of consecutive short waits after which the thread spins. An idle node does not reach it when
/// several peers happen to send at once, but back-to-back calls do within a few milliseconds.
const SHORT_MIN: u32 = 32;

/// The longest that other threads may keep the core between two polls before it counts as contended. This is
/// a little more than a small call takes.
const AWAY_MAX: Duration = Duration::from_micros(50);

/// How long spinning is disabled after the core was contended. Spinning then takes at most 1% of a core.
const TIRED: Duration = Duration::from_millis(10);

/// Tracks a thread's recent waits, to decide whether it spins or sleeps when idle.
#[derive(Debug)]
pub(super) struct Patience {
    /// The count of completed work when the current wait began.
    done: u64,
    began_at: Instant,
    /// When the thread last polled for events or woke up.
    looked_at: Instant,
    /// The number of consecutive short waits.
    short: u32,
    /// The end of the cooldown, before which no wait counts as short.
    tired_until: Instant,
}

impl Patience {
    pub(super) fn new(now: Instant) -> Self {
        Self { done: 0, began_at: now, looked_at: now, short: 0, tired_until: now }
    }

    /// Records that the thread is idle, with `done` as its total count of completed work. Returns whether it
    /// should poll once more instead of sleeping.
    pub(super) fn handle_idle(&mut self, now: Instant, done: u64) -> bool {
        if done != self.done {
            let is_short = self.looked_at.saturating_duration_since(self.began_at) < AWAKE_MAX;
            self.short = if is_short && now >= self.tired_until { self.short.saturating_add(1) } else { 0 };
            (self.done, self.began_at) = (done, now);
        } else if now.saturating_duration_since(self.began_at) >= AWAKE_MAX {
            self.short = 0;
        }
        self.looked_at = now;
        self.is_awake()
    }

    /// Records that the thread has polled for events or woken up.
    pub(super) fn handle_look(&mut self, now: Instant) {
        if self.is_awake() && now.saturating_duration_since(self.looked_at) > AWAY_MAX {
            (self.short, self.tired_until) = (0, now + TIRED);
        }
        self.looked_at = now;
    }

    fn is_awake(&self) -> bool {
        self.short >= SHORT_MIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A simulated thread with its spin policy and count of completed work.
    struct Thread {
        now: Instant,
        done: u64,
        patience: Patience,
    }

    impl Thread {
        fn new() -> Self {
            let now = Instant::now();
            Self { now, done: 0, patience: Patience::new(now) }
        }

        /// Does one piece of work, then waits for an event that arrives after `event_us`, with each poll
        /// taking `poll_us`. Returns the number of polls, and whether the thread slept in the end.
        fn wait(&mut self, event_us: u64, look_us: u64) -> (u32, bool) {
            self.done += 1;
            let (event, mut looks) = (self.now + Duration::from_micros(event_us), 0);
            loop {
                let sleeps = !self.patience.handle_idle(self.now, self.done);
                self.now = if sleeps { event } else { self.now + Duration::from_micros(look_us) };
                self.patience.handle_look(self.now);
                if sleeps || self.now >= event {
                    return (looks, sleeps);
                }
                looks += 1;
            }
        }

        /// Runs short waits until the thread spins, and returns how many that took.
        fn short_waits(&mut self) -> usize {
            (0..10_000).take_while(|_| self.wait(30, 1).1).count()
        }
    }

    #[test]
    fn who_has_waited_shortly_waits_awake_and_not_for_long() {
        let mut thread = Thread::new();
        assert_eq!(thread.short_waits(), SHORT_MIN as usize - 1);
        assert!((0..100).all(|_| !thread.wait(30, 1).1));
        let (looks, slept) = thread.wait(5_000, 1);
        assert!(slept && (90..=100).contains(&looks), "{looks}");
        assert_eq!(thread.short_waits(), SHORT_MIN as usize, "a long wait resets the count");
    }

    #[test]
    fn who_waits_long_now_and_then_sleeps_at_once() {
        let mut thread = Thread::new();
        assert!((0..1_000).all(|wait| thread.wait(if wait % 16 == 0 { 200 } else { 30 }, 1) == (0, true)));
    }

    #[test]
    fn a_core_that_others_need_is_theirs_for_a_while() {
        let mut thread = Thread::new();
        thread.short_waits();
        assert_eq!(thread.wait(5_000, 60), (1, true), "the thread sleeps after one slow poll");
        let tired = TIRED.as_micros() / 30;
        let waits = thread.short_waits() as u128;
        assert!((tired / 2..tired * 2).contains(&waits), "{waits}: spinning resumes after the cooldown");
    }
}
