//! A task's stop grace period and lease expiry time. The worker's I/O driver updates them while the task
//! runs, and the handler reads the latest values.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use async_channel::{Receiver, Sender};
use phalanx_base::planted;

use super::TaskContext;
use crate::class::JobClass;
use crate::wire::OnDisconnect;

/// How much later than the worker a handler sees a granted lease expire, so that a healthy worker stops the
/// task first.
const HANDLER_DELAY: Duration = Duration::from_secs(1);

/// The lease of a task with `stop-after`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lease {
    /// When any work that the task runs outside this process must begin to stop.
    pub expires_at: Instant,
    /// Whether a control node granted the lease to this attempt. Otherwise the lease only shows that the
    /// worker has an owner. Such a lease must not extend a granted one, even after a restart of the worker.
    pub is_granted: bool,
}

#[derive(Debug)]
pub(crate) struct Deadlines {
    /// How long the task may keep running while no control node owns its worker. `None` means no limit.
    stop_after: Option<Duration>,
    values: Mutex<Values>,
    /// The clock by which a named task checks its lease before it takes a command.
    command_clock: Option<fn() -> Instant>,
    /// A notification channel that holds one message while there is a change that the handler has not seen.
    changed: (Sender<()>, Receiver<()>),
}

#[derive(Debug, Default)]
struct Values {
    stop_grace: Option<Duration>,
    lease: Option<Lease>,
    /// Whether the worker has reported the task's end. A task that has blocked its thread may still be running.
    has_ended: bool,
}

impl Deadlines {
    pub(crate) fn new(on_disconnect: OnDisconnect, worker_lease: Option<Instant>) -> Self {
        let stop_after = match on_disconnect {
            OnDisconnect::Keep => None,
            OnDisconnect::StopAfter { milliseconds } => Some(Duration::from_millis(milliseconds)),
        };
        let changed = async_channel::bounded(1);
        let deadlines = Self { stop_after, values: Mutex::default(), command_clock: None, changed };
        if let Some(lease) = worker_lease {
            deadlines.renew(lease);
        }
        deadlines
    }

    /// Makes the task refuse commands once its lease has expired by `clock`, or once it has ended.
    pub(crate) fn guard_commands(&mut self, clock: fn() -> Instant) {
        self.command_clock = Some(clock);
    }

    /// Returns false if another task may have this one's name by now.
    pub(crate) fn may_take_command(&self) -> bool {
        let Some(now) = self.command_clock else { return true };
        let values = self.values();
        planted!("name-outlives-lease")
            || (!values.has_ended && values.lease.is_some_and(|lease| now() < lease.expires_at))
    }

    pub(crate) fn handle_end(&self) {
        self.values().has_ended = true;
    }

    pub(crate) fn set_stop_grace(&self, grace: Duration) {
        self.values().stop_grace = Some(grace);
        self.notify();
    }

    /// Renews the task's lease, so that it expires when the duration `stop_after` has passed since
    /// `worker_lease`, the expiry of the worker's own lease. Has no effect on a granted lease.
    pub(crate) fn renew(&self, worker_lease: Instant) {
        let Some(stop_after) = self.stop_after else { return };
        let mut values = self.values();
        if !values.lease.is_some_and(|lease| lease.is_granted) {
            // An expiry time that overflows the clock means no expiry.
            let expiry = worker_lease.checked_add(stop_after);
            values.lease = expiry.map(|expires_at| Lease { expires_at, is_granted: false });
            self.notify();
        }
    }

    /// Replaces the task's lease with one that a control node has granted until `expiry`.
    pub(crate) fn grant(&self, expiry: Instant) {
        self.values().lease = Some(Lease { expires_at: expiry + HANDLER_DELAY, is_granted: true });
        self.notify();
    }

    fn notify(&self) {
        // If the channel is full, a notification is already pending.
        let _ = self.changed.0.try_send(());
    }

    fn values(&self) -> MutexGuard<'_, Values> {
        self.values.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<C: JobClass> TaskContext<C> {
    /// Returns the `stop-grace` of the task's job, once the job supervisor has sent it.
    #[doc(hidden)]
    #[must_use]
    pub fn stop_grace(&self) -> Option<Duration> {
        self.shared.deadlines.values().stop_grace
    }

    /// Returns the task's current lease.
    ///
    /// Returns `None` if the task is allowed to run indefinitely while its worker has no owner. For a task
    /// that survived a worker restart, also returns `None` until the worker has an owner.
    #[doc(hidden)]
    #[must_use]
    pub fn lease(&self) -> Option<Lease> {
        self.shared.deadlines.values().lease
    }

    /// Waits until [`stop_grace`](Self::stop_grace) or [`lease`](Self::lease) may have changed. Cancellation safe.
    #[doc(hidden)]
    pub async fn deadlines_changed(&self) {
        // The channel cannot close: both ends live as long as this context.
        let _ = self.shared.deadlines.changed.1.recv().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    #[expect(clippy::disallowed_methods, reason = "an origin for manual time")]
    fn in_ten_minutes() -> Instant {
        Instant::now() + 10 * MINUTE
    }

    #[test]
    fn named_task_takes_commands_only_within_its_lease_and_before_its_end() {
        let mut deadlines = Deadlines::new(OnDisconnect::Keep, None);
        assert!(deadlines.may_take_command(), "an unnamed task needs no lease");

        deadlines.guard_commands(in_ten_minutes);
        deadlines.grant(in_ten_minutes() - MINUTE);
        assert!(!deadlines.may_take_command());

        deadlines.grant(in_ten_minutes() + 60 * MINUTE);
        assert!(deadlines.may_take_command());

        deadlines.handle_end();
        assert!(!deadlines.may_take_command());
    }
}
