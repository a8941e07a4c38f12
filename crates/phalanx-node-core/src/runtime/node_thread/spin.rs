//! Decides whether an idle thread spins briefly instead of sleeping.
//!
//! Waking a thread takes longer than the response to a small call, which would arrive while the thread is
//! still going to sleep. So a thread whose recent waits were all short polls for the next event, and goes to
//! sleep only if the event does not arrive in time. The thread yields its core between polls. If other
//! threads then hold the core for long, the machine has no core to spare, and spinning is disabled for a
//! while.

use std::time::Duration;

use tokio::time::Instant;

/// The longest time that an idle thread busy-waits before it sleeps. A response from within the same data
/// centre arrives sooner than this.
const SPIN_MAX: Duration = Duration::from_micros(100);

/// After this many consecutive short waits for work, the thread spins instead of sleeping. The number is high
/// enough that an idle node does not start to spin when several peers happen to send at once. Back-to-back
/// calls still reach the number within a few milliseconds.
const SHORT_MIN: u32 = 32;

/// A spinning thread yields its CPU core between polls. If other threads then hold the core for longer than
/// this, the core counts as contended. The value is a little more than a small call takes.
const YIELD_MAX: Duration = Duration::from_micros(50);

/// How long an idle thread stops spinning after it finds that other threads compete for its CPU core. This
/// limits spinning to 1% of the time on such a core.
const COOLDOWN: Duration = Duration::from_millis(10);

/// Tracks a thread's recent waits, to decide whether it spins or sleeps when idle.
#[derive(Debug)]
pub(super) struct SpinPolicy {
    /// The value that the thread's counter of completed work had when the current idle wait began.
    done: u64,
    began_at: Instant,
    /// When the thread last polled for events or woke up.
    polled_at: Instant,
    /// How many times in a row the idle thread had to wait only briefly for its next event.
    short: u32,
    /// The time until which the thread must not spin, because other threads competed for its CPU core. Waits
    /// before this time do not count as short, so they cannot trigger spinning.
    cooldown_until: Instant,
}

impl SpinPolicy {
    pub(super) fn new(now: Instant) -> Self {
        Self { done: 0, began_at: now, polled_at: now, short: 0, cooldown_until: now }
    }

    /// Records that the thread is idle, with `done` as its total count of completed work. Returns whether it
    /// should poll once more instead of sleeping.
    pub(super) fn handle_idle(&mut self, now: Instant, done: u64) -> bool {
        if done != self.done {
            let is_short = self.polled_at.saturating_duration_since(self.began_at) < SPIN_MAX;
            self.short =
                if is_short && now >= self.cooldown_until { self.short.saturating_add(1) } else { 0 };
            (self.done, self.began_at) = (done, now);
        } else if now.saturating_duration_since(self.began_at) >= SPIN_MAX {
            self.short = 0;
        }
        self.polled_at = now;
        self.should_spin()
    }

    /// Records that the thread has polled for events or woken up.
    pub(super) fn handle_poll(&mut self, now: Instant) {
        if self.should_spin() && now.saturating_duration_since(self.polled_at) > YIELD_MAX {
            (self.short, self.cooldown_until) = (0, now + COOLDOWN);
        }
        self.polled_at = now;
    }

    fn should_spin(&self) -> bool {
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
        policy: SpinPolicy,
    }

    impl Thread {
        fn new() -> Self {
            let now = Instant::now();
            Self { now, done: 0, policy: SpinPolicy::new(now) }
        }

        /// Does one piece of work, then waits for an event that arrives after `event_us`, with each poll
        /// taking `poll_us`. Returns the number of polls, and whether the thread slept in the end.
        fn wait(&mut self, event_us: u64, poll_us: u64) -> (u32, bool) {
            self.done += 1;
            let (event, mut polls) = (self.now + Duration::from_micros(event_us), 0);
            loop {
                let sleeps = !self.policy.handle_idle(self.now, self.done);
                self.now = if sleeps { event } else { self.now + Duration::from_micros(poll_us) };
                self.policy.handle_poll(self.now);
                if sleeps || self.now >= event {
                    return (polls, sleeps);
                }
                polls += 1;
            }
        }

        /// Simulates short idle waits until the policy decides to spin instead of sleeping. Returns the
        /// number of waits that this took.
        fn short_waits(&mut self) -> usize {
            (0..10_000).take_while(|_| self.wait(30, 1).1).count()
        }
    }

    #[test]
    fn thread_spins_briefly_after_short_waits() {
        let mut thread = Thread::new();
        assert_eq!(thread.short_waits(), SHORT_MIN as usize - 1);
        assert!((0..100).all(|_| !thread.wait(30, 1).1));
        let (polls, slept) = thread.wait(5_000, 1);
        assert!(slept && (90..=100).contains(&polls), "{polls}");
        assert_eq!(thread.short_waits(), SHORT_MIN as usize, "a long wait resets the count");
    }

    #[test]
    fn thread_with_occasional_long_waits_never_spins() {
        let mut thread = Thread::new();
        assert!((0..1_000).all(|wait| thread.wait(if wait % 16 == 0 { 200 } else { 30 }, 1) == (0, true)));
    }

    #[test]
    fn contended_core_disables_spinning_for_a_while() {
        let mut thread = Thread::new();
        thread.short_waits();
        assert_eq!(thread.wait(5_000, 60), (1, true), "the thread sleeps after one slow poll");
        let cooldown_waits = COOLDOWN.as_micros() / 30;
        let waits = thread.short_waits() as u128;
        assert!(
            (cooldown_waits / 2..cooldown_waits * 2).contains(&waits),
            "{waits}: spinning resumes after the cooldown"
        );
    }
}
