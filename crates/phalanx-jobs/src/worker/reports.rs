//! The status and usage reports that a worker sends to its owner, and when they are due.

use std::time::Instant;

use phalanx_base::Fence;

use super::WorkerCore;
use crate::session::{LinkNumber, Session};
use crate::wire::{Gauge, Report};

/// The smallest change in a worker's usage, in percent, that is reported. A smaller change would not affect
/// scheduling.
const USAGE_CHANGE_PERCENT_MIN: u8 = 5;

/// After its status changes, the worker attaches a status report to this many heartbeat replies.
///
/// One report is not enough. Call outcomes also affect the owner's count of tasks, and they travel on another
/// lane of the link, so they may arrive after the report.
const REPORTS_AFTER_CHANGE: u8 = 2;

/// The number of heartbeats after which the worker reports even without a change, so that errors in the
/// owner's view do not persist. This is about five minutes by default.
const REFRESH_HEARTBEATS: u8 = 60;

/// Decides which heartbeats the worker answers with a status report. It is used only on links whose
/// transport-level acknowledgements already show that the worker is alive.
#[derive(Debug, Default)]
pub(super) struct ReportSchedule {
    /// The total number of task starts and ends at the time of the last heartbeat.
    changes: u64,
    /// The number of heartbeats since the last change or periodic report.
    heartbeats: u8,
}

impl ReportSchedule {
    /// Counts a heartbeat, and returns whether the worker should send a status report with it.
    fn is_due(&mut self, changes: u64) -> bool {
        if changes != self.changes {
            *self = Self { changes, heartbeats: 0 };
        }
        self.heartbeats =
            if self.heartbeats == REFRESH_HEARTBEATS { REPORTS_AFTER_CHANGE } else { self.heartbeats + 1 };
        self.heartbeats <= REPORTS_AFTER_CHANGE
    }
}

impl WorkerCore {
    /// Records how many acknowledgements have arrived over `link` from the control node's process in total.
    /// If a link provides this count, the worker answers heartbeats on it only when there is something new to
    /// report.
    pub fn handle_acknowledged(&mut self, now: Instant, link: LinkNumber, count: u64) {
        if let Some(session) = self.sessions.get_mut(&link) {
            session.handle_acknowledged(now, count);
        }
    }

    /// Responds to a heartbeat with only the parts of the worker's report that have changed. Used on links
    /// that acknowledge heartbeats automatically.
    pub(super) fn report_changes(&mut self, link: LinkNumber) {
        let session = self.sessions.get(&link).filter(|session| session.is_acknowledged());
        let Some(fence) = session.and_then(Session::fence) else { return };
        if self.reports.is_due(self.tasks.changes() + self.accounts.ledger.items().1) {
            self.report(link, fence);
        } else {
            self.report_usage(link, fence);
        }
    }

    pub(super) fn report(&mut self, link: LinkNumber, fence: Fence) {
        let tasks = u32::try_from(self.running_tasks()).unwrap_or(u32::MAX);
        let labels = (!self.labels_reported).then(|| self.identity.labels.clone());
        self.labels_reported = true;
        self.send(link, Report { fence, status: self.status, tasks, labels });
        self.report_usage(link, fence);
    }

    /// Sends the worker's resource usage to the owner if it has changed significantly.
    pub(super) fn report_usage(&mut self, link: LinkNumber, fence: Fence) {
        let known = self.reported_usage.unwrap_or_default();
        if !self.usage.is_near(&known, USAGE_CHANGE_PERCENT_MIN) {
            self.reported_usage = Some(self.usage);
            self.send(link, Gauge { fence, usage: self.usage });
        }
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "any instant will do")]
mod tests {
    use super::super::tests::{attached, call, heartbeat, sent, start};
    use super::*;
    use crate::config::Config;
    use crate::wire::Message;
    use phalanx_base::Lane;

    #[test]
    fn acknowledged_link_reports_only_after_changes_and_periodically() {
        let mut now = Instant::now();
        let mut worker = attached(now, Config::default());
        worker.handle_wire(LinkNumber(1), 7);
        worker.handle_acknowledged(now, LinkNumber(1), 0);
        let mut reported = Vec::new();
        for count in 0..72 {
            if count == 6 {
                worker.handle_frame(now, LinkNumber(1), Lane::Request, &call(1, 1, start())).unwrap();
            }
            now += Config::default().beat_interval;
            worker.handle_frame(now, LinkNumber(1), Lane::Control, &heartbeat(1)).unwrap();
            worker.handle_timeout(now);
            let sent = sent(&mut worker).into_iter();
            let tasks = sent.filter_map(|message| match message {
                Message::Report(report) => Some((count, report.tasks)),
                _ => None,
            });
            reported.extend(tasks);
        }
        assert_eq!(reported, [(0, 0), (1, 0), (6, 1), (7, 1), (66, 1)]);
    }
}
