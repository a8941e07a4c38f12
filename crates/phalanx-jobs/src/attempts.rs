//! The retry policy of a call: when to retry, and which outcome to report.
//!
//! Retrying with the *same* ID is always safe, because the worker first checks its table of started calls.
//! Once an attempt has an unknown outcome, the call stays in doubt and must never be reported as "not
//! executed".

use std::time::{Duration, Instant};

use phalanx_base::planted;

use crate::extensions::Extensions;
use crate::outcome::{Outcome, Reason};
use crate::spans::CallTrace;
use crate::wire::{CallId, Verb};

/// The deadline and retry settings of a call.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
///
/// use phalanx_jobs::{CallOptions, job_class};
///
/// job_class! { struct Stock = "stock", version 1 { request: String => u32 } }
///
/// # async fn example(worker: phalanx_jobs::WorkerHandle) -> Result<(), Box<dyn std::error::Error>> {
/// // A read is safe to run twice, so it may also be retried after the worker restarts.
/// let options = CallOptions { deadline: Duration::from_secs(10), idempotent: true, ..Default::default() };
/// let in_stock = worker.with(options).request::<Stock>("sku-1042".to_owned()).await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CallOptions {
    /// The total time allowed for the call, capped at one day.
    pub deadline: Duration,
    /// The retry timeout: how long a call waits for a worker that has lost its link or is being handed over
    /// to another control node. The timeout starts when the disruption is first seen. A call does not wait if
    /// the worker was already disconnected, or if the only process that could respond has exited.
    ///
    /// The default is 8 s. The failover of thousands of workers takes longer, so the default timeout restarts
    /// whenever another worker of the failed control node gets a new owner. The call then waits at most until its
    /// deadline. Any other value is a fixed limit. For a fixed 8 s, use [`with_retry_timeout`](Self::with_retry_timeout).
    #[doc(alias = "retry_timeout")]
    pub patience: Duration,
    /// Whether the call is safe to run twice. An idempotent call is also retried after the worker restarts.
    pub idempotent: bool,
}

impl CallOptions {
    /// Sets a fixed [retry timeout](Self::patience). 8 s is stored as 8.001 s, to distinguish it from the default.
    #[must_use]
    pub fn with_retry_timeout(self, time: Duration) -> Self {
        // A gateway receives whole milliseconds.
        let is_default = time.as_millis() == DEFAULT_RETRY_TIMEOUT.as_millis();
        Self { patience: time + Duration::from_millis(is_default.into()), ..self }
    }
}

impl Default for CallOptions {
    fn default() -> Self {
        Self { deadline: Duration::from_secs(30), patience: DEFAULT_RETRY_TIMEOUT, idempotent: false }
    }
}

/// Neither [`CallOptions`] nor a gateway's message can gain a field, so this value also means that the caller has set
/// no retry timeout.
const DEFAULT_RETRY_TIMEOUT: Duration = Duration::from_secs(8);

/// The initial backoff between attempts. Each retry multiplies it by [`BACKOFF_GROWTH`], up to
/// [`BACKOFF_MAX`].
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_GROWTH: u32 = 4;
/// The limit of that growth. Retries must not be too frequent, because each attempt may query every control node. A
/// caller that has a directory of worker locations learns the worker's new location sooner.
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// During a failover, each waiting call adds this much to the backoff of the others. Otherwise the lookups of
/// thousands of calls would take the CPU time that the control nodes need for the workers' handshakes.
const BACKOFF_PER_WAITING_CALL: Duration = Duration::from_millis(10);

/// The cap on the deadline and the retry timeout, which prevents clock overflow.
const CALL_TIME_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The retry timeout is multiplied by this factor for a call that waits for a task to end while the worker's
/// control node is down. A worker needs up to 15 seconds to notice that its control node has died without
/// closing the link, and a task's result is worth that wait.
const HOST_DOWN_TIMEOUT_FACTOR: u32 = 4;

/// The time after which an attempt is assumed to have reached the worker. Looking up the worker's owner takes
/// less time than this. If the attempt fails later, the failure counts as a new outage, which resets the
/// retry timeout and the backoff.
const SETTLED_AFTER: Duration = Duration::from_secs(5);

/// The action to take after an attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Next {
    /// Report this outcome to the caller.
    Finish(Outcome),
    /// Look up the owner again and retry with the same call ID.
    Retry {
        /// The delay before the retry.
        backoff: Duration,
    },
    /// Retry with a new call ID on the worker's current process. This is safe because the call certainly did
    /// not run or is idempotent.
    RetryWithNewId,
}

/// The retry state of one call.
#[derive(Debug)]
pub(crate) struct Attempts {
    deadline: Instant,
    retry_timeout: Duration,
    idempotent: bool,
    /// Whether the call is valid only for one run of the worker's process. This is true of a command to a
    /// task, for example.
    bound: bool,
    /// Whether the call is a query for a task's outcome. Such a call can be answered even after the worker
    /// has restarted.
    for_end: bool,
    in_doubt: bool,
    /// When the call was first disrupted by a failover or a handover. A disconnected worker may still return,
    /// so the call is retried until the retry timeout has passed since this time.
    disrupted_since: Option<Instant>,
    /// Whether the control node that hosted the worker is alive. If so, no failover is pending and only the
    /// worker is missing.
    host_is_alive: bool,
    /// When another worker of the failed control node last got a new owner.
    progress_at: Option<Instant>,
    /// When the last attempt ended.
    ended_at: Instant,
    /// When the current attempt began, as far as the driver has reported it.
    began_at: Instant,
    backoff: Duration,
    /// The number of other calls of this node that wait for their workers, or 0 unless this one waits for a failover.
    other_waiting: u32,
    used_new_id: bool,
    /// The trace that the call belongs to.
    pub(crate) trace: CallTrace,
    /// The equivalent forms of a task start, each with its extension list. The last one is sent, and the others
    /// are fallbacks for older nodes. Empty for other calls.
    pub(crate) forms: Vec<(Verb, Extensions)>,
    /// The ID that the call must have, because it has been recorded.
    pub(crate) id: Option<Box<CallId>>,
}

impl Attempts {
    /// Creates the retry state for a call that starts at `now`.
    pub(crate) fn new(now: Instant, options: &CallOptions, bound: bool) -> Self {
        Self {
            deadline: now + options.deadline.min(CALL_TIME_MAX),
            retry_timeout: options.patience.min(CALL_TIME_MAX),
            idempotent: options.idempotent,
            bound,
            for_end: false,
            in_doubt: false,
            disrupted_since: None,
            host_is_alive: false,
            progress_at: None,
            ended_at: now,
            began_at: now,
            backoff: BACKOFF_MIN,
            other_waiting: 0,
            used_new_id: false,
            trace: CallTrace::default(),
            forms: Vec::new(),
            id: None,
        }
    }

    /// Creates the retry state for a call that asks how a task ended.
    pub(crate) fn for_end(now: Instant, options: &CallOptions, bound: bool) -> Self {
        Self { for_end: true, idempotent: true, ..Self::new(now, options, bound) }
    }

    /// Returns the call's deadline.
    pub(crate) fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Returns the call's options with the remaining time as the deadline, so that another node can continue
    /// the call.
    pub(crate) fn options(&self, now: Instant) -> CallOptions {
        let deadline = self.deadline.saturating_duration_since(now);
        CallOptions { deadline, patience: self.retry_timeout, idempotent: self.idempotent }
    }

    /// Returns fresh retry state for sending the same call to the worker's current process. Keeps the
    /// deadline, but forgets that earlier attempts might have run.
    pub(crate) fn restart(&self, now: Instant) -> Self {
        let Self { disrupted_since, for_end, host_is_alive, .. } = *self;
        Self { disrupted_since, for_end, host_is_alive, ..Self::new(now, &self.options(now), false) }
    }

    /// Returns what the next attempt of the call `verb` sends.
    pub(crate) fn form(&self, verb: &Verb) -> (Verb, Extensions) {
        self.forms.last().cloned().unwrap_or_else(|| (verb.clone(), Extensions::default()))
    }

    /// Switches to the next form of a task start if `outcome` is a refusal of the extension list. Returns whether
    /// to retry at once.
    pub(crate) fn fall_back(&mut self, outcome: &Outcome) -> bool {
        self.forms.len() > 1
            && matches!(outcome, Outcome::NotExecuted(Reason::NotSupported | Reason::TooLarge { .. }))
            && self.forms.pop().is_some()
    }

    /// Returns whether an earlier attempt may have run.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.in_doubt
    }

    /// Returns when the last attempt ended, or when the first one began if none has ended.
    pub(crate) fn last(&self) -> Instant {
        self.ended_at
    }

    /// Records whether the control node that last hosted the worker is alive.
    pub(crate) fn note_host(&mut self, is_alive: bool) {
        self.host_is_alive = is_alive;
    }

    /// Records that the failover of the worker's control node made progress at the time `at`.
    pub(crate) fn note_progress(&mut self, at: Instant) {
        if self.retry_timeout == DEFAULT_RETRY_TIMEOUT {
            self.progress_at = self.progress_at.max(Some(at));
        }
    }

    /// Lengthens the next backoff according to the number of calls that already wait. The driver must end that
    /// backoff early when the worker gets a new owner.
    pub(crate) fn note_waiting_calls(&mut self, count: usize) {
        self.other_waiting = u32::try_from(count).unwrap_or(u32::MAX);
    }

    /// Records the end of a backoff, so that a long one is not mistaken for an attempt that reached the worker.
    pub(crate) fn resume(&mut self, now: Instant) {
        self.began_at = now;
    }

    /// Sets a new deadline for further attempts, keeping what is known about an ongoing failover or handover.
    pub(crate) fn begin_round(&mut self, deadline: Instant) {
        self.deadline = deadline;
    }

    /// Returns whether a call that fails with `reason` at the time `then` would still be retried. The call's
    /// deadline is ignored.
    pub(crate) fn waits_for(&self, then: Instant, reason: &Reason) -> bool {
        self.retry_until(reason).is_some_and(|until| then < until)
    }

    /// Returns the time until which a failure with `reason` is retried, or `None` if it is not retried.
    fn retry_until(&self, reason: &Reason) -> Option<Instant> {
        if !is_disruption(reason) && !matches!(reason, Reason::NotConnected | Reason::NotFound) {
            return None;
        }
        let is_away = self.host_is_alive && *reason == Reason::NotConnected;
        let factor = if self.for_end && !is_away { HOST_DOWN_TIMEOUT_FACTOR } else { 1 };
        let after_progress = self.progress_at.map(|at| at + self.retry_timeout);
        self.disrupted_since.map(|since| since + self.retry_timeout * factor).max(after_progress)
    }

    /// Records an attempt's outcome and decides whether to retry.
    pub(crate) fn handle(&mut self, now: Instant, outcome: Outcome) -> Next {
        let has_ended = outcome == Outcome::PROCESS_ENDED;
        let (reason, doubtful) = match outcome {
            Outcome::Done(_) | Outcome::Failed(_) | Outcome::Aborted(_) => return Next::Finish(outcome),
            // The worker's process has exited. Only its next process can respond, and only an idempotent call
            // may be resent to it.
            Outcome::Unknown(_) if has_ended && !self.idempotent => {
                return Next::Finish(Outcome::Unknown(Reason::NotConnected));
            }
            Outcome::Unknown(_) if has_ended => (Reason::NotConnected, true),
            Outcome::NotExecuted(reason) => (reason, false),
            Outcome::Unknown(reason) => (reason, true),
        };

        self.in_doubt |= doubtful && !planted!("forgotten-doubt");
        if now.saturating_duration_since(self.began_at) >= SETTLED_AFTER {
            self.disrupted_since = None;
            self.backoff = BACKOFF_MIN;
        }
        self.ended_at = now;
        self.began_at = now;
        let shared_backoff = BACKOFF_PER_WAITING_CALL * std::mem::take(&mut self.other_waiting);

        if has_ended || is_disruption(&reason) {
            self.disrupted_since.get_or_insert(now);
        }

        if reason == Reason::OtherGeneration
            && !self.bound
            && !self.used_new_id
            && (!self.in_doubt || self.idempotent)
        {
            self.used_new_id = true;
            self.in_doubt = false;
            return Next::RetryWithNewId;
        }

        if let Some(until) = self.retry_until(&reason).filter(|until| now < *until) {
            // Make the last attempt exactly when the retry timeout expires.
            let mut backoff = self.backoff.max(shared_backoff.min(DEFAULT_RETRY_TIMEOUT)).min(until - now);
            if self.progress_at.is_some() || !shared_backoff.is_zero() {
                // The worker is expected, so a long backoff must not end the call before its deadline.
                backoff = backoff.min((self.deadline.saturating_duration_since(now) / 2).max(BACKOFF_MIN));
            }
            if now + backoff < self.deadline {
                self.backoff = (self.backoff * BACKOFF_GROWTH).min(BACKOFF_MAX);
                return Next::Retry { backoff };
            }
        }

        let in_doubt = self.in_doubt;
        Next::Finish(if in_doubt { Outcome::Unknown(reason) } else { Outcome::NotExecuted(reason) })
    }
}

/// Returns whether `reason` indicates a failover, a handover or a lost link.
fn is_disruption(reason: &Reason) -> bool {
    matches!(reason, Reason::NotHosted | Reason::OwnerUnreachable(_) | Reason::Fenced | Reason::LinkLost)
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use super::*;

    fn refused(reason: Reason) -> Outcome {
        Outcome::NotExecuted(reason)
    }

    #[test]
    fn unlimited_deadline_is_capped_at_one_day() {
        let now = Instant::now();
        let options = CallOptions { deadline: Duration::MAX, patience: Duration::MAX, idempotent: false };
        let mut attempts = Attempts::new(now, &options, false);
        assert!(matches!(attempts.handle(now, refused(Reason::NotHosted)), Next::Retry { .. }));
        assert_eq!(attempts.deadline(), now + CALL_TIME_MAX);
    }

    #[test]
    fn disconnected_worker_is_retried_only_during_disruption() {
        let now = Instant::now();
        let mut attempts = Attempts::new(now, &CallOptions::default(), false);
        let absent = refused(Reason::NotConnected);
        assert_eq!(attempts.handle(now, absent.clone()), Next::Finish(absent.clone()));
        let mut attempts = Attempts::new(now, &CallOptions::default(), false);
        assert!(matches!(attempts.handle(now, refused(Reason::NotHosted)), Next::Retry { .. }));
        assert!(matches!(attempts.handle(now, absent.clone()), Next::Retry { .. }));
        let retry_timeout = CallOptions::default().patience;
        assert_eq!(attempts.handle(now + retry_timeout, absent.clone()), Next::Finish(absent));
    }

    #[test]
    fn retry_timeout_restarts_with_each_disruption() {
        let now = Instant::now();
        let seconds = Duration::from_secs;
        let options = CallOptions { deadline: seconds(60), patience: seconds(5), idempotent: false };
        let mut attempts = Attempts::new(now, &options, true);
        let lost = || Outcome::Unknown(Reason::LinkLost);
        for begin in [now + seconds(20), now + seconds(40)] {
            assert!(matches!(attempts.handle(begin, lost()), Next::Retry { .. }));
            assert!(matches!(
                attempts.handle(begin + seconds(4), refused(Reason::NotFound)),
                Next::Retry { .. }
            ));
        }
        // Within one disruption, retries stop at the retry timeout.
        let late = now + seconds(44) + Duration::from_millis(500);
        assert!(matches!(attempts.handle(late, lost()), Next::Retry { .. }));
        assert!(matches!(attempts.handle(late + seconds(1), lost()), Next::Finish(_)));
    }

    #[test]
    fn new_round_keeps_retry_timeout() {
        let now = Instant::now();
        let seconds = Duration::from_secs;
        let options = CallOptions { deadline: seconds(10), patience: seconds(30), idempotent: true };
        let mut attempts = Attempts::new(now, &options, true);
        let refused = |reason| Outcome::NotExecuted(reason);
        assert!(matches!(attempts.handle(now + seconds(8), refused(Reason::NotHosted)), Next::Retry { .. }));
        let end = now + seconds(10);
        assert!(matches!(attempts.handle(end, refused(Reason::NotFound)), Next::Finish(_)));
        assert!(attempts.waits_for(end, &Reason::NotFound) && !attempts.waits_for(end, &Reason::NoSuchTask));
        attempts.begin_round(end + seconds(10));
        assert!(matches!(attempts.handle(end, refused(Reason::NotFound)), Next::Retry { .. }));
        assert!(!attempts.waits_for(now + seconds(38), &Reason::NotFound));
    }

    #[test]
    fn only_idempotent_call_is_retried_after_process_exit() {
        let now = Instant::now();
        let mut attempts = Attempts::new(now, &CallOptions::default(), false);
        let away = Outcome::Unknown(Reason::NotConnected);
        assert_eq!(attempts.handle(now, Outcome::PROCESS_ENDED), Next::Finish(away.clone()));
        // After the worker's process exits, an idempotent call is retried until the retry timeout, so that it
        // can reach the next process.
        let options = CallOptions { idempotent: true, ..CallOptions::default() };
        let mut attempts = Attempts::new(now, &options, false);
        assert!(matches!(attempts.handle(now, Outcome::PROCESS_ENDED), Next::Retry { .. }));
        let end = attempts.handle(now + options.patience, refused(Reason::NotConnected));
        assert_eq!(end, Next::Finish(away));
    }

    #[test]
    fn task_end_query_waits_longer_when_host_is_down() {
        let now = Instant::now();
        let retry_timeout = Duration::from_secs(3);
        let options = CallOptions { patience: retry_timeout, ..CallOptions::default() };
        for (is_alive, waits) in [(true, retry_timeout), (false, retry_timeout * HOST_DOWN_TIMEOUT_FACTOR)] {
            let mut attempts = Attempts::for_end(now, &options, true);
            attempts.note_host(is_alive);
            assert!(matches!(attempts.handle(now, Outcome::Unknown(Reason::LinkLost)), Next::Retry { .. }));
            let just_before = now + waits - Duration::from_millis(1);
            assert!(attempts.waits_for(just_before, &Reason::NotConnected));
            assert!(!attempts.waits_for(now + waits, &Reason::NotConnected));
        }
        let no_retries = CallOptions { patience: Duration::ZERO, ..options };
        let mut attempts = Attempts::for_end(now, &no_retries, true);
        assert!(matches!(attempts.handle(now, Outcome::PROCESS_ENDED), Next::Finish(_)));
    }

    #[test]
    fn last_attempt_is_at_retry_timeout() {
        let start = Instant::now();
        let options = CallOptions { patience: Duration::from_secs(1), ..CallOptions::default() };
        let mut attempts = Attempts::new(start, &options, false);
        let mut now = start;
        while let Next::Retry { backoff } = attempts.handle(now, refused(Reason::NotHosted)) {
            now += backoff;
        }
        assert_eq!(now, start + options.patience);
    }

    #[test]
    fn only_default_retry_timeout_restarts_while_failover_progresses() {
        let start = Instant::now();
        let seconds = Duration::from_secs;
        let wait = |limit: Option<u64>, first: Outcome, stalls_after| {
            let options =
                limit.map(seconds).into_iter().fold(CallOptions::default(), CallOptions::with_retry_timeout);
            let mut attempts = Attempts::new(start, &options, false);
            let mut now = start;
            let mut outcome = first;
            loop {
                attempts.note_progress(now.min(start + seconds(stalls_after)));
                match attempts.handle(now, std::mem::replace(&mut outcome, refused(Reason::NotFound))) {
                    Next::Retry { backoff } => now += backoff,
                    end => return ((now - start + BACKOFF_MIN).as_secs(), end),
                }
            }
        };
        let after = |time| (time, Next::Finish(refused(Reason::NotFound)));
        assert_eq!(wait(None, refused(Reason::NotHosted), 12), after(20));
        assert_eq!(wait(None, refused(Reason::NotHosted), 60), after(30));
        // The failed node has already restarted or left the ring.
        assert_eq!(wait(None, refused(Reason::NotFound), 12), after(20));
        let in_doubt = Next::Finish(Outcome::Unknown(Reason::NotFound));
        assert_eq!(wait(None, Outcome::Unknown(Reason::LinkLost), 12), (20, in_doubt));
        for patience in [0, 3, 8, 9] {
            assert_eq!(wait(Some(patience), refused(Reason::NotHosted), 60).0, patience);
        }
    }

    #[test]
    fn unknown_outcome_is_never_downgraded_to_not_executed() {
        let now = Instant::now();
        let mut attempts = Attempts::new(now, &CallOptions::default(), false);
        assert!(matches!(attempts.handle(now, Outcome::Unknown(Reason::LinkLost)), Next::Retry { .. }));
        let end = attempts.handle(now, refused(Reason::OtherGeneration));
        assert_eq!(end, Next::Finish(Outcome::Unknown(Reason::OtherGeneration)));
    }

    #[test]
    fn fallback_keeps_the_doubt_and_the_last_form() {
        let now = Instant::now();
        let mut attempts = Attempts::new(now, &CallOptions::default(), false);
        let request = |body| Verb::Request { class: crate::codec::class_id::<crate::Operations>(), body };
        let old = request("old".into());
        let new = request("new".into());
        attempts.forms = vec![(old.clone(), Extensions::default()), (new.clone(), Extensions::default())];
        attempts.handle(now, Outcome::Unknown(Reason::LinkLost));
        // A gateway that reports an unknown outcome may have started the task under its own call ID.
        assert!(!attempts.fall_back(&Outcome::Unknown(Reason::NotSupported)));
        assert_eq!(attempts.form(&old).0, new);
        assert!(attempts.fall_back(&refused(Reason::NotSupported)));
        assert!(!attempts.fall_back(&refused(Reason::NotSupported)));
        assert_eq!(attempts.form(&old).0, old);
        let end = attempts.handle(now, refused(Reason::NotSupported));
        assert_eq!(end, Next::Finish(Outcome::Unknown(Reason::NotSupported)));
    }

    #[test]
    fn new_boot_is_tried_once_and_only_if_safe() {
        let now = Instant::now();
        let other = || refused(Reason::OtherGeneration);
        let mut attempts = Attempts::new(now, &CallOptions::default(), false);
        assert_eq!(attempts.handle(now, other()), Next::RetryWithNewId);
        assert_eq!(attempts.handle(now, other()), Next::Finish(other()));
        let mut bound = Attempts::new(now, &CallOptions::default(), true);
        assert_eq!(bound.handle(now, other()), Next::Finish(other()));
        let mut idempotent =
            Attempts::new(now, &CallOptions { idempotent: true, ..CallOptions::default() }, false);
        idempotent.handle(now, Outcome::Unknown(Reason::LinkLost));
        assert_eq!(idempotent.handle(now, other()), Next::RetryWithNewId);
    }
}
