//! The deadlines that a supervisor enforces by itself, so that they hold while the worker is frozen or dead.
//! One is the run's timeout. The other is the lease of a task with `stop-after`, which expires unless
//! a control node renews it through the worker.
//!
//! Times use `CLOCK_BOOTTIME`, which is shared by all processes of a machine, cannot be set, and keeps
//! counting during a suspend.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{sleep, spawn};
use std::time::Duration;

use phalanx_jobs::DISCONNECT_GRACE;
use rustix::process::Signal;

use super::protocol::{Deadlines, Expiry, Lease};
use super::tree::Tree;
use crate::timeout::{DEFAULT_GRACE, boot_time_ms, milliseconds, now_ms};

/// The longest sleep between clock readings, because a sleep does not count time spent in suspend.
const SLEEP_MAX: Duration = Duration::from_secs(1);

pub(super) fn in_boot_time(lease: phalanx_jobs::internal::Lease) -> Lease {
    Lease { expires_ms: boot_time_ms(lease.expires_at), is_granted: lease.is_granted }
}

#[derive(Debug, PartialEq, Eq)]
enum Action {
    Terminate,
    Kill,
    SleepUntil(u64),
}

/// Decides when to signal the program.
#[derive(Debug)]
struct Schedule {
    deadlines: Deadlines,
    started_ms: u64,
    /// Whether the program has been sent SIGTERM, by the worker or for a deadline.
    is_stopping: bool,
    expiry: Option<Expiry>,
}

impl Schedule {
    fn poll(&mut self, now_ms: u64) -> Action {
        let Deadlines { lease, timeout_ms, grace_ms } = self.deadlines;
        let lease_ms = lease.map(|lease| lease.expires_ms);
        let timeout_at = timeout_ms.map(|timeout| self.started_ms.saturating_add(timeout));
        if !self.is_stopping {
            let lease = lease_ms.map(|at| (at, Expiry::Lease));
            let timeout = timeout_at.zip(timeout_ms.map(|timeout_ms| Expiry::Timeout { timeout_ms }));
            return match lease.into_iter().chain(timeout).min_by_key(|(at, _)| *at) {
                Some((at, expiry)) if at <= now_ms => {
                    (self.is_stopping, self.expiry) = (true, Some(expiry));
                    Action::Terminate
                }
                next => Action::SleepUntil(next.map_or(u64::MAX, |(at, _)| at)),
            };
        }
        // An expired lease cuts a longer grace period short, because the task's replacement starts without
        // waiting for this program to exit.
        let lease = lease_ms.map(|at| at.saturating_add(milliseconds(DISCONNECT_GRACE)));
        let timeout = timeout_at
            .filter(|_| matches!(self.expiry, Some(Expiry::Timeout { .. })))
            .map(|at| at.saturating_add(grace_ms.unwrap_or(milliseconds(DEFAULT_GRACE))));
        match lease.into_iter().chain(timeout).min().unwrap_or(u64::MAX) {
            at if at <= now_ms => Action::Kill,
            at => Action::SleepUntil(at),
        }
    }

    fn update(&mut self, lease: Option<Lease>, grace_ms: Option<u64>) {
        // A restarted worker does not know that the task's lease was granted, and offers its own.
        let needs_grant = self.deadlines.lease.is_some_and(|own| own.is_granted);
        let lease = lease.filter(|lease| lease.is_granted || !needs_grant);
        // An expired lease stays expired.
        if self.expiry != Some(Expiry::Lease) {
            self.deadlines.lease = lease.or(self.deadlines.lease);
        }
        self.deadlines.grace_ms = grace_ms.or(self.deadlines.grace_ms);
    }
}

/// Enforces the deadlines of one program, on a thread that never waits for the worker.
#[derive(Debug, Clone)]
pub(super) struct Watchdog(Arc<Mutex<Schedule>>);

impl Watchdog {
    /// Starts enforcing `deadlines`. The timeout counts from now. `on_expiry` may block.
    pub(super) fn start(
        deadlines: Deadlines,
        tree: Arc<Tree>,
        on_expiry: impl FnOnce() + Clone + Send + 'static,
    ) -> Self {
        let schedule = Schedule { deadlines, started_ms: now_ms(), is_stopping: false, expiry: None };
        let watchdog = Self(Arc::new(Mutex::new(schedule)));
        if deadlines.lease.is_none() && deadlines.timeout_ms.is_none() {
            return watchdog;
        }
        let shared = watchdog.clone();
        spawn(move || {
            loop {
                let now_ms = now_ms();
                let action = shared.schedule().poll(now_ms);
                match action {
                    Action::Terminate => {
                        tree.signal(Signal::TERM);
                        spawn(on_expiry.clone());
                    }
                    Action::Kill => return tree.kill(),
                    Action::SleepUntil(at) => sleep(Duration::from_millis(at - now_ms).min(SLEEP_MAX)),
                }
            }
        });
        watchdog
    }

    /// Updates the lease and the grace period, if given.
    pub(super) fn update(&self, lease: Option<Lease>, grace_ms: Option<u64>) {
        self.schedule().update(lease, grace_ms);
    }

    /// Records that the worker is stopping the program.
    pub(super) fn note_stopping(&self) {
        self.schedule().is_stopping = true;
    }

    pub(super) fn expiry(&self) -> Option<Expiry> {
        self.schedule().expiry
    }

    fn schedule(&self) -> MutexGuard<'_, Schedule> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::Action::{Kill, SleepUntil, Terminate};
    use super::*;

    fn lease(expires_ms: u64, is_granted: bool) -> Option<Lease> {
        Some(Lease { expires_ms, is_granted })
    }

    fn schedule(lease_ms: Option<u64>, timeout_ms: Option<u64>) -> Schedule {
        let deadlines =
            Deadlines { lease: lease_ms.and_then(|at| lease(at, false)), timeout_ms, grace_ms: None };
        Schedule { deadlines, started_ms: 100, is_stopping: false, expiry: None }
    }

    #[test]
    fn a_lease_can_be_renewed_until_it_expires() {
        let mut schedule = schedule(Some(1_000), None);
        schedule.update(lease(2_000, false), None);
        schedule.update(None, Some(60_000));
        assert_eq!([1_000, 2_000].map(|now| schedule.poll(now)), [SleepUntil(2_000), Terminate]);
        schedule.update(lease(50_000, false), None);
        assert_eq!([2_000, 12_000].map(|now| schedule.poll(now)), [SleepUntil(12_000), Kill]);
        assert_eq!(schedule.expiry, Some(Expiry::Lease));
    }

    #[test]
    fn only_a_grant_renews_a_granted_lease() {
        let mut schedule = schedule(Some(1_000), None);
        schedule.update(lease(2_000, true), None);
        schedule.update(lease(9_000, false), None);
        assert_eq!(schedule.poll(1_000), SleepUntil(2_000));
        schedule.update(lease(3_000, true), None);
        assert_eq!(schedule.poll(2_000), SleepUntil(3_000));
    }

    #[test]
    fn a_timeout_is_followed_by_the_grace_as_long_as_the_lease_lasts() {
        let mut schedule = schedule(Some(5_000), Some(900));
        schedule.update(None, Some(60_000));
        assert_eq!(
            [999, 1_000, 1_000].map(|now| schedule.poll(now)),
            [SleepUntil(1_000), Terminate, SleepUntil(15_000)]
        );
        schedule.update(lease(90_000, false), None);
        assert_eq!([15_000, 61_000].map(|now| schedule.poll(now)), [SleepUntil(61_000), Kill]);
        assert_eq!(schedule.expiry, Some(Expiry::Timeout { timeout_ms: 900 }));
    }

    #[test]
    fn only_the_lease_applies_to_a_program_that_the_worker_is_stopping() {
        let mut schedule = Schedule { is_stopping: true, ..schedule(Some(50_000), Some(900)) };
        assert_eq!([50_000, 60_000].map(|now| schedule.poll(now)), [SleepUntil(60_000), Kill]);
        assert_eq!(schedule.expiry, None);
    }
}
