//! Reports persistent [address problems](super::problems) to operators, in the log and as notices.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::mistakes::Mistake;
use crate::runtime::environment::WallClock;
use crate::runtime::notice::{Notice, NoticeBoard};

/// How long a problem must last before it is reported. Nodes that have just met need time to detect their
/// addresses, and a replaced node takes a moment to be declared down.
const PATIENCE: Duration = Duration::from_secs(10);

/// The maximum number of problems that are shown as notices. All are logged.
const SHOWN_MAX: usize = 8;

/// Keeps the node's notices about address problems up to date, and logs each problem once.
pub(super) struct Complaints {
    notices: NoticeBoard,
    wall_clock: Arc<dyn WallClock>,
    /// When each current problem was first seen.
    since: BTreeMap<Mistake, Instant>,
    /// The message of each reported problem, and when it was first reported, in Unix milliseconds.
    told: BTreeMap<Mistake, (String, u64)>,
}

impl Complaints {
    pub(super) fn new(notices: NoticeBoard, wall_clock: Arc<dyn WallClock>) -> Self {
        Self { notices, wall_clock, since: BTreeMap::new(), told: BTreeMap::new() }
    }

    /// Updates the notices from the current problems, each of which comes with its message.
    pub(super) fn look(&mut self, found: BTreeMap<Mistake, String>) {
        let now = Instant::now();
        self.since.retain(|mistake, _| found.contains_key(mistake));
        let before = std::mem::take(&mut self.told);
        for (mistake, words) in found {
            let since = *self.since.entry(mistake.clone()).or_insert(now);
            let told_since = before.get(&mistake).map(|(_, since)| *since);
            if told_since.is_none() && now - since < PATIENCE {
                continue;
            }
            let told_since = told_since.unwrap_or_else(|| {
                tracing::warn!("{words}");
                self.wall_clock.unix_ms()
            });
            self.told.insert(mistake, (words, told_since));
        }
        if self.told == before {
            return;
        }
        if self.told.is_empty() {
            tracing::info!("the control nodes' advertised addresses are valid again");
        }
        let notice = |(words, since_unix_ms): &(String, u64)| Notice::WrongAddress {
            since_unix_ms: *since_unix_ms,
            reason: words.clone(),
        };
        let notices = self.told.values().take(SHOWN_MAX).map(notice);
        self.notices.replace(|notice| matches!(notice, Notice::WrongAddress { .. }), notices);
    }
}

#[cfg(test)]
mod tests {
    use phalanx_base::NodeId;

    use super::*;
    use crate::runtime::environment::SystemWallClock;

    #[tokio::test(start_paused = true)]
    async fn each_mistake_that_lasts_is_a_notice_until_it_is_over() {
        let notices = NoticeBoard::default();
        let mut complaints = Complaints::new(notices.clone(), Arc::new(SystemWallClock));
        let told = || notices.read().borrow().iter().map(ToString::to_string).collect::<Vec<_>>();
        let mistake =
            |node: &str| (Mistake::Loopback(NodeId::new(node).unwrap()), format!("{node} is wrong"));
        complaints.look([mistake("a")].into());
        assert!(told().is_empty(), "a new problem is not reported yet");
        tokio::time::advance(PATIENCE / 2).await;
        complaints.look([mistake("a"), mistake("b")].into());
        tokio::time::advance(PATIENCE / 2).await;
        complaints.look([mistake("a"), mistake("b")].into());
        assert_eq!(told(), ["a is wrong"]);
        tokio::time::advance(PATIENCE).await;
        complaints.look([mistake("a"), mistake("b")].into());
        assert_eq!(told(), ["a is wrong", "b is wrong"]);
        complaints.look([mistake("b")].into());
        assert_eq!(told(), ["b is wrong"]);
        complaints.look(BTreeMap::new());
        assert!(told().is_empty());
        complaints.look([mistake("b")].into());
        assert!(told().is_empty(), "the delay restarts when a problem recurs");
    }
}
