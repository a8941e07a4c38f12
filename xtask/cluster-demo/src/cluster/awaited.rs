//! Conditions that the demo waits for after it changes the cluster.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::board::Board;

/// How long the demo waits for a condition before it continues without it. Far longer than any guaranteed
/// recovery time.
pub(crate) const PATIENCE: Duration = Duration::from_secs(90);

/// A state that the cluster is expected to reach.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Awaited {
    /// Some control node has reported the named control node as down.
    Down(String),
    /// Every surviving worker that `control` hosted has a proxy on another control node.
    Rehosted { control: String, workers: BTreeSet<String> },
    /// The named worker, which was connected, has been reported as not connected.
    NotConnected(String),
    /// The named new worker has a proxy.
    Placed(String),
    /// Every control node sees that the named new control node owns partitions.
    Active(String),
    /// The ring consists of the live control nodes, and every worker is hosted by its owner.
    Balanced,
    /// The process of the named leaving control node has exited.
    Exited(String),
}

/// A condition that is polled in the background while the demo continues.
#[derive(Debug, Clone)]
pub(crate) struct Watch {
    pub(crate) awaited: Awaited,
    pub(crate) since: Instant,
    pub(crate) until: Instant,
}

impl Awaited {
    /// Returns the time at which the condition became true, or `None` if it does not hold. Conditions without
    /// a recorded time return `now`.
    pub(crate) fn holds(&self, board: &Board, since: Instant, now: Instant) -> Option<Instant> {
        let if_so = |is_so: bool| is_so.then_some(now);
        match self {
            Self::Down(control) => board.seen_down(control),
            Self::Rehosted { control, workers } => if_so(
                workers
                    .iter()
                    .all(|worker| !board.workers.contains(worker) || board.is_hosted_beside(worker, control)),
            ),
            Self::NotConnected(worker) => board.seen_lost(worker).filter(|at| *at >= since),
            Self::Placed(worker) => if_so(board.host(worker).is_some()),
            Self::Active(control) => if_so(board.all_see_owning(control)),
            Self::Balanced => if_so(board.is_balanced()),
            Self::Exited(control) => board.seen_exited(control),
        }
    }

    /// Returns the journal line for a condition that became true after `after_ms`.
    pub(crate) fn done(&self, after_ms: u64) -> String {
        match self {
            Self::Down(control) => format!("{control} was reported down after {after_ms} ms"),
            Self::Rehosted { control, workers } => {
                format!("the workers of {control} ({}) have new proxies after {after_ms} ms", workers.len())
            }
            Self::NotConnected(worker) => format!("{worker} was reported not connected after {after_ms} ms"),
            Self::Placed(worker) => format!("{worker} has a proxy after {after_ms} ms"),
            Self::Active(control) => format!("all control nodes see {control} as active after {after_ms} ms"),
            Self::Balanced => format!("every worker is hosted by its owner after {after_ms} ms"),
            Self::Exited(control) => format!("{control} left gracefully within {after_ms} ms"),
        }
    }

    /// Returns the journal line for a condition that timed out.
    pub(crate) fn missed(&self) -> String {
        let waited = PATIENCE.as_secs();
        match self {
            Self::Down(control) => format!("no control node reported {control} as down within {waited} s"),
            Self::Rehosted { control, .. } => {
                format!("some workers of {control} have no new proxy after {waited} s")
            }
            Self::NotConnected(worker) => {
                format!("no control node reported {worker} as not connected within {waited} s")
            }
            Self::Placed(worker) => format!("{worker} has no proxy after {waited} s"),
            Self::Active(control) => {
                format!("not all control nodes see {control} as active after {waited} s")
            }
            Self::Balanced => format!(
                "some workers are not hosted by their owners after {waited} s; a killed control node is \
                 removed from the ring only while a majority of all control nodes, including killed \
                 ones, is alive"
            ),
            Self::Exited(control) => {
                format!("{control} has not exited {waited} s after it was ordered to leave")
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use phalanx::NodeStatus;

    use super::*;
    use crate::protocol::Notice;

    #[test]
    fn workers_are_rehosted_when_another_one_hosts_all_that_live() {
        let now = Instant::now();
        let mut board = Board::new(now);
        board.controls.extend(["c1".to_owned(), "c2".to_owned()]);
        board.workers.extend(["w1".to_owned(), "w2".to_owned()]);
        let host = |board: &mut Board, control: &str, worker: &str| {
            let status = NodeStatus::Ready;
            board.handle(now, control, Notice::Worker { worker: worker.into(), status, hosted: true });
        };
        host(&mut board, "c1", "w1");
        host(&mut board, "c1", "w2");
        let rehosted = Awaited::Rehosted { control: "c1".into(), workers: board.hosted_by("c1") };
        host(&mut board, "c2", "w1");
        assert_eq!(rehosted.holds(&board, now, now), None, "w2 has not moved");
        board.worker_gone("w2");
        assert_eq!(rehosted.holds(&board, now, now), Some(now), "a dead worker is not waited for");
    }

    #[test]
    fn what_was_seen_before_does_not_count() {
        let early = Instant::now();
        let late = early + Duration::from_secs(1);
        let mut board = Board::new(early);
        board.controls.insert("c1".to_owned());
        board.workers.insert("w1".to_owned());
        for (status, hosted) in [(NodeStatus::Ready, true), (NodeStatus::NotConnected, false)] {
            board.handle(early, "c1", Notice::Worker { worker: "w1".into(), status, hosted });
        }
        let lost = Awaited::NotConnected("w1".into());
        assert_eq!((lost.holds(&board, early, late), lost.holds(&board, late, late)), (Some(early), None));
    }
}
