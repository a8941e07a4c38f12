//! The restart policy: whether another attempt follows one that has ended, and after which backoff.

use std::time::{Duration, Instant};

use phalanx_base::NodeId;

use crate::end::{End, EndKind};
use crate::instance::{Context, Instance};
use crate::policy::{LostPolicy, RestartWhen};
use crate::record::{EndedAttempt, InstanceRecord};
use crate::spec::JobSpec;
use crate::state::InstanceState;

/// The minimum restart backoff for an instance whose task was stopped externally twice in a row, each time
/// before it became healthy.
const INTERRUPTED_BACKOFF_MIN: Duration = Duration::from_secs(1);

/// The number of consecutive failures from which an instance avoids their workers.
const AVOIDING_FAILURES_MIN: u32 = 2;

/// The in-memory failure counters of an instance, which its record does not hold.
#[derive(Debug, Default)]
pub(crate) struct Failures {
    /// When the current window of `restarts_max` began.
    window_start: Option<Instant>,
    /// The number of consecutive failures, which determines the backoff. The count continues when a new time
    /// window of the restart limit begins.
    streak: u32,
    /// The number of consecutive times that the instance was stopped from outside before it was healthy.
    interruptions: u32,
}

impl Failures {
    /// Creates the counters for an instance taken over from another job supervisor. `count` is the number of
    /// failures that the other supervisor recorded.
    pub(crate) fn inherited(count: u32, now: Instant) -> Self {
        Self { window_start: (count > 0).then_some(now), streak: count, interruptions: 0 }
    }
}

impl InstanceRecord {
    /// Returns the last attempt that has ended, ignoring starts that a worker refused.
    #[must_use]
    pub fn last_run(&self) -> Option<&EndedAttempt> {
        self.ended.iter().rfind(|ended| !ended.was_refused())
    }

    /// Returns whether the last run used the job's current task version and succeeded.
    #[must_use]
    pub fn has_succeeded(&self, spec: &JobSpec) -> bool {
        let is_success = |run: &EndedAttempt| run.state == InstanceState::Succeeded && run.counts;
        self.task_version == spec.task_version
            && self.last_run().is_some_and(|run| is_success(run) && run.task_version == spec.task_version)
    }

    /// Returns whether the instance has ended without success and the job's policies will not restart it.
    #[must_use]
    pub fn has_failed(&self, spec: &JobSpec) -> bool {
        self.state.is_terminal() && self.state != InstanceState::Succeeded && !self.has_successor(spec)
    }

    /// If the instance has [failed](Self::has_failed), returns a new record that gives it another attempt and
    /// resets its failure count. Otherwise returns `None`. A supervisor adopts the new record like any other
    /// newer record.
    #[must_use]
    pub fn retried(&self, spec: &JobSpec) -> Option<Self> {
        self.has_failed(spec).then(|| Self {
            attempt: self.attempt.next(),
            revision: self.revision.saturating_add(1),
            state: InstanceState::Pending,
            place: None,
            failures: 0,
            ..self.clone()
        })
    }

    /// Returns whether the attempt has ended and another follows, either as a restart or with a new task
    /// version.
    pub(crate) fn has_successor(&self, spec: &JobSpec) -> bool {
        self.end().is_some() && self.task_version < spec.task_version || self.restarts(spec)
    }

    /// Returns whether the attempt has ended and the job's policies restart it.
    pub(crate) fn restarts(&self, spec: &JobSpec) -> bool {
        let Some(ended) = self.end() else { return false };
        let when = spec.restart.when;
        if !ended.counts {
            let may_stay_lost = when == RestartWhen::Never && spec.on_lost == LostPolicy::Keep;
            return ended.was_asked || ended.state != InstanceState::Lost || !may_stay_lost;
        }
        if ended.state == InstanceState::Succeeded {
            return when == RestartWhen::Always;
        }
        when != RestartWhen::Never && spec.restart.restarts_max.is_none_or(|max| self.failures <= max)
    }
}

impl Instance {
    /// Returns the workers of the latest consecutive failures and refusals, unless there was only one of those.
    pub(crate) fn failing_workers(&self) -> Vec<&NodeId> {
        let count = self.failures.streak.saturating_add(self.refusals);
        if count < AVOIDING_FAILURES_MIN {
            return Vec::new();
        }

        let failed =
            self.record.ended.iter().rev().filter(|it| it.state == InstanceState::Failed && !it.was_asked);
        failed.filter_map(|ended| ended.node.as_ref()).take(count as usize).collect()
    }

    /// Records that the task ended without being asked to stop. Such an end counts for the restart policy.
    pub(crate) fn end(&mut self, end: End, spec: &JobSpec, context: &mut Context<'_>) {
        let is_over = |since: Instant| context.now.saturating_duration_since(since) > spec.restart.window;
        if end.kind == EndKind::Succeeded || self.running_since.is_some_and(is_over) {
            self.reset_failures();
        }
        if end.kind != EndKind::Succeeded {
            if self.failures.window_start.is_none_or(is_over) {
                self.failures.window_start = Some(context.now);
                if spec.restart.restarts_max.is_some() {
                    self.record.failures = 0;
                }
            }
            self.record.failures = self.record.failures.saturating_add(1);
            self.failures.streak = self.failures.streak.saturating_add(1);
        }
        self.close(end.state(), end, false, context);
        if let Some(ended) = self.record.ended.last_mut() {
            ended.counts = true;
        }
        self.back_off(spec.restart.backoff(self.failures.streak), context);
    }

    /// Records that the task was stopped from outside or died with its worker. This does not count as a
    /// failure: another attempt follows at once, on another worker if possible. After repeated interruptions
    /// a backoff applies, so that the restarts do not keep the cluster busy.
    pub(crate) fn interrupt(&mut self, end: End, spec: &JobSpec, context: &mut Context<'_>) {
        let has_run = |since: Instant| context.now >= since + spec.update.healthy_after;
        let was_healthy = self.state() == InstanceState::Running && self.running_since.is_some_and(has_run);
        let count = if was_healthy { 0 } else { self.failures.interruptions.saturating_add(1) };
        self.failures.interruptions = count;
        self.avoided = self.node().cloned();
        self.close(end.state(), end, false, context);
        if count > 1 {
            self.back_off(spec.restart.backoff(count - 1).max(INTERRUPTED_BACKOFF_MIN), context);
        }
    }

    /// Moves the instance on from its finished attempt to the next attempt, which starts out as pending.
    pub(crate) fn begin_next(&mut self) {
        let (is_lost, was_requested) = self.record.end().map_or((false, false), |ended| {
            (ended.state == InstanceState::Lost && !ended.counts, ended.was_asked)
        });
        self.record.replaces_lost |= is_lost;
        if was_requested {
            self.wait_until = None;
        }
        self.advance();
    }

    /// Resets the failure counters and cancels the backoff.
    pub(crate) fn reset_failures(&mut self) {
        (self.failures.window_start, self.failures.streak) = (None, 0);
        (self.record.failures, self.wait_until) = (0, None);
    }
}
