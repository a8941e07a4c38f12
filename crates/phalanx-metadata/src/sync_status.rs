//! Tracks whether this node has synced with the control nodes that are currently alive.
//!
//! Until it has, the node may act on stale data. It syncs again when it regains a majority and after it was
//! suspended, because the others have continued without it. It never waits for longer than [`LISTEN`].

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use phalanx_base::NodeId;

use crate::recovery::LISTEN;

/// If this much time passes between two inputs, the node assumes that it was suspended. The value is above
/// the normal interval of one second. It is below the five seconds that other nodes need, at the least, to
/// declare an unreachable node dead.
pub(crate) const SUSPENSION_MIN: Duration = Duration::from_secs(4);

/// How long a node that resumes after a suspension processes its queued messages before it starts a new sync.
/// This keeps a response from before the suspension from counting towards the new sync.
const CATCH_UP: Duration = Duration::from_secs(1);

/// The phase of this node's sync with its peers.
#[derive(Debug, PartialEq, Eq)]
enum Phase {
    /// The node's process was suspended and has resumed. It processes its queued messages until this time.
    CatchingUp(Instant),
    /// The node is syncing with the live peers, until this time at the latest.
    Syncing(Instant),
    /// The node is not in sync. Either it has no majority, or it has given up waiting to sync with these live
    /// nodes.
    Unsynced(BTreeSet<NodeId>),
    /// The node has synced with a majority of the control nodes, and has been in contact with a majority ever
    /// since.
    Synced,
}

/// The facts about the cluster that determine whether this node's metadata counts as synced.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClusterState<'a> {
    /// The live control nodes, including this one.
    pub(crate) live: &'a BTreeSet<NodeId>,
    /// Whether the live nodes are a majority.
    pub(crate) majority: bool,
    /// Whether the roster has no other control node, alive or not.
    pub(crate) alone: bool,
    /// Whether this node has received the complete state of every live peer.
    pub(crate) has_synced_all: bool,
}

#[derive(Debug)]
pub(crate) struct SyncStatus {
    phase: Phase,
    has_synced: bool,
}

impl SyncStatus {
    pub(crate) fn new(now: Instant) -> Self {
        Self { phase: Phase::Syncing(now + LISTEN), has_synced: false }
    }

    pub(crate) fn update(&mut self, now: Instant, cluster: ClusterState<'_>) {
        let ClusterState { live, majority, alone, has_synced_all } = cluster;
        let is_with_others = majority && live.len() > 1;
        let next = match &mut self.phase {
            Phase::CatchingUp(_) => return,
            Phase::Synced if is_with_others => return,
            Phase::Synced => Phase::Unsynced(BTreeSet::new()),
            _ if is_with_others && has_synced_all => Phase::Synced,
            Phase::Syncing(until) if now < *until && !alone => return,
            Phase::Syncing(_) if is_with_others => Phase::Unsynced(live.clone()),
            Phase::Syncing(_) => Phase::Unsynced(BTreeSet::new()),
            Phase::Unsynced(timed_out) if is_with_others => {
                timed_out.retain(|node| live.contains(node));
                if timed_out.len() == live.len() {
                    return;
                }
                Phase::Syncing(now + LISTEN)
            }
            Phase::Unsynced(timed_out) => return timed_out.clear(),
        };
        self.has_synced |= next == Phase::Synced;
        self.phase = next;
    }

    /// Records that this node has resumed after a suspension, and starts the period in which it catches up
    /// with its peers.
    pub(crate) fn resume(&mut self, now: Instant) {
        self.phase = Phase::CatchingUp(now + CATCH_UP);
    }

    /// Starts a new sync once a node that was suspended has had time to drain its queued messages. Returns
    /// `true` if a sync was started. The caller must then discard its earlier sync results.
    pub(crate) fn restart_if_due(&mut self, now: Instant) -> bool {
        let is_due = matches!(self.phase, Phase::CatchingUp(until) if until <= now);
        if is_due {
            self.phase = Phase::Syncing(now + LISTEN);
        }
        is_due
    }

    /// Returns whether this node has stopped waiting for peers, because it has synced or given up.
    pub(crate) fn is_settled(&self) -> bool {
        !matches!(self.phase, Phase::Syncing(_) | Phase::CatchingUp(_))
    }

    /// Returns whether this node has synced with a majority at least once since its start.
    pub(crate) fn has_synced(&self) -> bool {
        self.has_synced
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "an origin for manual time")]
    fn node_syncs_whenever_it_regains_a_majority_and_waits_at_most_listen() {
        let begin = Instant::now();
        let mut status = SyncStatus::new(begin);
        // The cluster consists of this node, `a`, and two others.
        let mut update = |seconds: u64, live: &str, has_synced_all: bool| {
            let live = live.chars().map(|name| NodeId::new(&name.to_string()).unwrap()).collect();
            let (majority, alone) = (BTreeSet::len(&live) > 1, false);
            let cluster = ClusterState { live: &live, majority, alone, has_synced_all };
            status.update(begin + Duration::from_secs(seconds), cluster);
            (status.is_settled(), status.has_synced())
        };
        assert_eq!(update(1, "a", false), (false, false));
        assert_eq!(update(10, "a", false), (true, false), "the wait for other nodes times out");
        assert_eq!(update(11, "ab", false), (false, false), "a peer comes up");
        assert_eq!(update(21, "ab", false), (true, false), "the peer does not respond");
        assert_eq!(update(50, "ab", false), (true, false), "the same peer is not waited for again");
        assert_eq!(update(51, "abc", false), (false, false));
        assert_eq!(update(52, "abc", true), (true, true));
        assert_eq!(update(53, "ab", false), (true, true), "the node has had a majority throughout");
        assert_eq!(update(60, "a", false), (true, true));
        assert_eq!(
            update(99, "ac", false),
            (false, true),
            "the node must sync again after losing the majority"
        );
    }
}
