//! Conditions that the demo waits for after it changes the cluster.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::state::ClusterState;

/// How long the demo waits for a condition before it continues without it. Far longer than any guaranteed
/// recovery time.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

/// A state that the cluster is expected to reach.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Condition {
    /// Some control node has reported the named control node as down.
    Down(String),
    /// Every surviving worker that `control` hosted is now hosted by another control node.
    Rehosted { control: String, workers: BTreeSet<String> },
    /// The named worker was connected before, and has now been reported as disconnected.
    NotConnected(String),
    /// A control node hosts the named new worker.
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
    pub(crate) condition: Condition,
    pub(crate) since: Instant,
    pub(crate) deadline: Instant,
}

impl Condition {
    /// Returns the time at which the condition became true, or `None` if it does not hold. For a condition
    /// whose start is not recorded, the time is `now`.
    pub(crate) fn holds(&self, cluster: &ClusterState, since: Instant, now: Instant) -> Option<Instant> {
        let now_if = |holds: bool| holds.then_some(now);
        match self {
            Self::Down(control) => cluster.seen_down(control),
            Self::Rehosted { control, workers } => now_if(workers.iter().all(|worker| {
                !cluster.workers.contains(worker) || cluster.is_hosted_elsewhere(worker, control)
            })),
            Self::NotConnected(worker) => cluster.seen_lost(worker).filter(|at| *at >= since),
            Self::Placed(worker) => now_if(cluster.host(worker).is_some()),
            Self::Active(control) => now_if(cluster.all_see_owning(control)),
            Self::Balanced => now_if(cluster.is_balanced()),
            Self::Exited(control) => cluster.seen_exited(control),
        }
    }

    /// Returns the journal line for a condition that became true after `after_ms`.
    pub(crate) fn success_message(&self, after_ms: u64) -> String {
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
    pub(crate) fn timeout_message(&self) -> String {
        let waited = WAIT_TIMEOUT.as_secs();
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
    use phalanx_core::NodeStatus;

    use super::*;
    use crate::protocol::Notice;

    #[test]
    fn rehosted_holds_once_all_live_workers_have_moved() {
        let now = Instant::now();
        let mut cluster = ClusterState::new(now);
        cluster.controls.extend(["c1".to_owned(), "c2".to_owned()]);
        cluster.workers.extend(["w1".to_owned(), "w2".to_owned()]);
        let host = |cluster: &mut ClusterState, control: &str, worker: &str| {
            let status = NodeStatus::Ready;
            cluster.handle(now, control, Notice::Worker { worker: worker.into(), status, hosted: true });
        };
        host(&mut cluster, "c1", "w1");
        host(&mut cluster, "c1", "w2");
        let rehosted = Condition::Rehosted { control: "c1".into(), workers: cluster.hosted_by("c1") };
        host(&mut cluster, "c2", "w1");
        assert_eq!(rehosted.holds(&cluster, now, now), None, "w2 has not moved");
        cluster.worker_gone("w2");
        assert_eq!(rehosted.holds(&cluster, now, now), Some(now), "a dead worker is not waited for");
    }

    #[test]
    fn disconnect_before_the_wait_is_ignored() {
        let early = Instant::now();
        let late = early + Duration::from_secs(1);
        let mut cluster = ClusterState::new(early);
        cluster.controls.insert("c1".to_owned());
        cluster.workers.insert("w1".to_owned());
        for (status, hosted) in [(NodeStatus::Ready, true), (NodeStatus::NotConnected, false)] {
            cluster.handle(early, "c1", Notice::Worker { worker: "w1".into(), status, hosted });
        }
        let lost = Condition::NotConnected("w1".into());
        assert_eq!(
            (lost.holds(&cluster, early, late), lost.holds(&cluster, late, late)),
            (Some(early), None)
        );
    }
}
