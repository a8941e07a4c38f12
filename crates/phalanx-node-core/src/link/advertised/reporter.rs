//! Reports persistent [address problems](super::problems) to operators, in the log and as notices.

use std::sync::Arc;
use std::time::Duration;

use phalanx_base::sorted::SortedMap;
use tokio::time::Instant;

use super::problems::AddressProblem;
use crate::runtime::environment::WallClock;
use crate::runtime::notice::{Notice, NoticeRegistry};

/// How long a problem must last before it is reported. Nodes that have just met need time to detect their
/// addresses, and a replaced node takes a moment to be declared down.
const REPORT_DELAY: Duration = Duration::from_secs(10);

/// The maximum number of problems that are shown as notices. All are logged.
const SHOWN_MAX: usize = 8;

/// Keeps the node's notices about address problems up to date, and logs each problem once.
pub(super) struct ProblemReporter {
    notices: NoticeRegistry,
    wall_clock: Arc<dyn WallClock>,
    /// When each current problem was first seen.
    since: SortedMap<AddressProblem, Instant>,
    /// The message of each reported problem, and when it was first reported, in Unix milliseconds.
    reported: SortedMap<AddressProblem, (String, u64)>,
}

impl ProblemReporter {
    pub(super) fn new(notices: NoticeRegistry, wall_clock: Arc<dyn WallClock>) -> Self {
        Self { notices, wall_clock, since: SortedMap::new(), reported: SortedMap::new() }
    }

    /// Updates the notices from the current problems, each of which comes with its message.
    pub(super) fn update(&mut self, found: SortedMap<AddressProblem, String>) {
        let now = Instant::now();
        self.since.retain(|problem, _| found.contains_key(problem));
        let before = std::mem::take(&mut self.reported);
        for (problem, message) in found {
            let since = *self.since.entry(problem.clone()).or_insert(now);
            let reported_since = before.get(&problem).map(|(_, since)| *since);
            if reported_since.is_none() && now - since < REPORT_DELAY {
                continue;
            }
            let reported_since = reported_since.unwrap_or_else(|| {
                tracing::warn!("{message}");
                self.wall_clock.unix_ms()
            });
            self.reported.insert(problem, (message, reported_since));
        }
        if self.reported == before {
            return;
        }
        if self.reported.is_empty() {
            tracing::info!("the control nodes' advertised addresses are valid again");
        }
        let notice = |(message, since_unix_ms): &(String, u64)| Notice::WrongAddress {
            since_unix_ms: *since_unix_ms,
            reason: message.clone(),
        };
        let notices = self.reported.values().take(SHOWN_MAX).map(notice);
        self.notices.replace(|notice| matches!(notice, Notice::WrongAddress { .. }), notices);
    }
}

#[cfg(test)]
mod tests {
    use phalanx_base::NodeId;

    use super::*;
    use crate::runtime::environment::SystemWallClock;

    #[tokio::test(start_paused = true)]
    async fn persistent_problem_is_a_notice_until_it_is_resolved() {
        let notices = NoticeRegistry::default();
        let mut reporter = ProblemReporter::new(notices.clone(), Arc::new(SystemWallClock));
        let reported = || notices.read().borrow().iter().map(ToString::to_string).collect::<Vec<_>>();
        let problem =
            |node: &str| (AddressProblem::Loopback(NodeId::new(node).unwrap()), format!("{node} is wrong"));
        reporter.update([problem("a")].into());
        assert!(reported().is_empty(), "a new problem is not reported yet");
        tokio::time::advance(REPORT_DELAY / 2).await;
        reporter.update([problem("a"), problem("b")].into());
        tokio::time::advance(REPORT_DELAY / 2).await;
        reporter.update([problem("a"), problem("b")].into());
        assert_eq!(reported(), ["a is wrong"]);
        tokio::time::advance(REPORT_DELAY).await;
        reporter.update([problem("a"), problem("b")].into());
        assert_eq!(reported(), ["a is wrong", "b is wrong"]);
        reporter.update([problem("b")].into());
        assert_eq!(reported(), ["b is wrong"]);
        reporter.update(SortedMap::new());
        assert!(reported().is_empty());
        reporter.update([problem("b")].into());
        assert!(reported().is_empty(), "the delay restarts when a problem recurs");
    }
}
