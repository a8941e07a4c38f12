//! The absence of a worker whose events this node has handled, and when its tasks count as lost.

use std::time::{Duration, Instant};

use phalanx_base::Fence;

use super::LinkEnd;
use crate::config::LOST_PROXY_KEPT;

/// How often this node looks for an absent worker on the other control nodes.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The absence after which a control node that shuts down ends the tasks. A live worker has found another owner by then.
const LIMIT_AT_SHUTDOWN: Duration = Duration::from_secs(15);

/// The time since a hosted worker has lost its link, until some control node hosts it again.
#[derive(Debug)]
pub(super) struct Absence {
    /// The fencing token under which this node hosted the worker.
    pub(super) fence: Fence,
    end: LinkEnd,
    /// The time for which the worker has certainly had no owner. Time does not count while this node is frozen or in a
    /// minority, because it would not learn of another owner.
    duration: Duration,
    /// The duration after which all tasks are lost, whatever their handlers allow.
    limit: Duration,
    /// Whether the handlers have been notified of the lost link.
    is_reported: bool,
    began_at: Instant,
    check_at: Instant,
}

impl Absence {
    /// `kept_tasks` is the number of tasks that a worker has left running, if it had stopped all others.
    pub(super) fn new(now: Instant, fence: Fence, end: LinkEnd, kept_tasks: Option<u32>) -> Self {
        let limit = match (end, kept_tasks) {
            (LinkEnd::Left, Some(0)) => Duration::ZERO,
            (LinkEnd::Left, Some(_)) | (LinkEnd::Lost | LinkEnd::Renewed, _) => Duration::MAX,
            // The next process may resume tasks that have outlived this one.
            (LinkEnd::Left | LinkEnd::Gone, _) => LOST_PROXY_KEPT,
        };
        let check_at = if limit.is_zero() { now } else { now + CHECK_INTERVAL };
        Self { fence, end, duration: Duration::ZERO, limit, is_reported: false, began_at: now, check_at }
    }

    /// Returns whether the worker's process is known to have exited.
    pub(super) fn has_exited(&self) -> bool {
        matches!(self.end, LinkEnd::Left | LinkEnd::Gone)
    }

    /// Shortens the absence because this node shuts down, and no other one knows the tasks. Returns `false` for a worker
    /// that has left tasks running for its next process.
    pub(super) fn shorten(&mut self) -> bool {
        match self.end {
            LinkEnd::Left if self.limit == Duration::MAX => return false,
            LinkEnd::Left | LinkEnd::Gone => self.expire(),
            LinkEnd::Lost | LinkEnd::Renewed => self.limit = self.limit.min(LIMIT_AT_SHUTDOWN),
        }
        true
    }

    /// Records that the process has connected again, so that it cannot have exited.
    pub(super) fn handle_link(&mut self) {
        *self = Self { end: LinkEnd::Lost, limit: Duration::MAX, ..*self };
    }

    /// Makes all tasks lost at the next check, which is due at once.
    pub(super) fn expire(&mut self) {
        self.limit = Duration::ZERO;
        self.check_at = self.began_at;
    }

    pub(super) fn check_at(&self) -> Instant {
        self.check_at
    }

    /// Schedules the next check. `would_know` says whether this node would have learned of another owner.
    pub(super) fn advance(&mut self, now: Instant, would_know: bool) {
        self.check_at = now + CHECK_INTERVAL;
        if would_know || self.has_exited() {
            self.duration += CHECK_INTERVAL;
        }
    }

    /// Returns true once, when the handlers should be notified. A node in a minority would not know of another owner.
    pub(super) fn take_report(&mut self, has_majority: bool) -> bool {
        let is_due = !self.is_reported && (has_majority || self.has_exited());
        self.is_reported |= is_due;
        is_due
    }

    /// Returns whether the tasks of a handler with this `lost_after` are lost.
    pub(super) fn exceeds(&self, lost_after: Duration) -> bool {
        self.duration >= lost_after.max(CHECK_INTERVAL).min(self.limit)
    }
}
