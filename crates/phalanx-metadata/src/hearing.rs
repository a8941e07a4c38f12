//! Tracks whether this node has synced with the control nodes that are currently alive.
//!
//! Until it has, the node may act on stale data. It syncs again when it regains a majority and after it was
//! suspended, because the others have continued without it. It never waits for longer than [`LISTEN`].

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use phalanx_base::NodeId;

use crate::memory::LISTEN;

/// The gap between two inputs at which the node assumes that it was suspended. Timeouts normally arrive every
/// second, and other nodes take at least five seconds to declare an unreachable node dead.
pub(crate) const STILL_MIN: Duration = Duration::from_secs(4);

/// How long a resumed node drains its queued messages before it syncs. A response from before the suspension
/// must not count.
const CATCH_UP: Duration = Duration::from_secs(1);

/// The phase of this node's sync with its peers.
#[derive(Debug, PartialEq, Eq)]
enum Company {
    /// The node was suspended, and drains its queued messages until this time.
    CatchingUp(Instant),
    /// The node is syncing with the live peers, until this time at the latest.
    Asking(Instant),
    /// The node has no majority, or has given up waiting for this set of live nodes.
    Apart(BTreeSet<NodeId>),
    /// The node has synced with a majority, and has had one ever since.
    Together,
}

/// The current state of the cluster, as far as it affects the sync status.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Present<'a> {
    /// The live control nodes, including this one.
    pub(crate) live: &'a BTreeSet<NodeId>,
    /// Whether the live nodes are a majority.
    pub(crate) majority: bool,
    /// Whether the roster has no other control node, alive or not.
    pub(crate) alone: bool,
    /// Whether this node has received the complete state of every live peer.
    pub(crate) has_heard_all: bool,
}

#[derive(Debug)]
pub(crate) struct Hearing {
    company: Company,
    has_heard: bool,
}

impl Hearing {
    pub(crate) fn new(now: Instant) -> Self {
        Self { company: Company::Asking(now + LISTEN), has_heard: false }
    }

    pub(crate) fn update(&mut self, now: Instant, present: Present<'_>) {
        let Present { live, majority, alone, has_heard_all } = present;
        let is_with_others = majority && live.len() > 1;
        let next = match &mut self.company {
            Company::CatchingUp(_) => return,
            Company::Together if is_with_others => return,
            Company::Together => Company::Apart(BTreeSet::new()),
            _ if is_with_others && has_heard_all => Company::Together,
            Company::Asking(until) if now < *until && !alone => return,
            Company::Asking(_) if is_with_others => Company::Apart(live.clone()),
            Company::Asking(_) => Company::Apart(BTreeSet::new()),
            Company::Apart(silent) if is_with_others => {
                silent.retain(|node| live.contains(node));
                if silent.len() == live.len() {
                    return;
                }
                Company::Asking(now + LISTEN)
            }
            Company::Apart(silent) => return silent.clear(),
        };
        self.has_heard |= next == Company::Together;
        self.company = next;
    }

    /// Records that this node was suspended.
    pub(crate) fn stood_still(&mut self, now: Instant) {
        self.company = Company::CatchingUp(now + CATCH_UP);
    }

    /// Starts a new sync if the catch-up after a suspension is over. Returns `true` if it did, and the caller
    /// must then discard its earlier sync results.
    pub(crate) fn asks_anew(&mut self, now: Instant) -> bool {
        let is_due = matches!(self.company, Company::CatchingUp(until) if until <= now);
        if is_due {
            self.company = Company::Asking(now + LISTEN);
        }
        is_due
    }

    /// Returns whether this node has stopped waiting for peers, because it has synced or given up.
    pub(crate) fn has_asked(&self) -> bool {
        !matches!(self.company, Company::Asking(_) | Company::CatchingUp(_))
    }

    /// Returns whether this node has synced with a majority at least once since its start.
    pub(crate) fn has_heard(&self) -> bool {
        self.has_heard
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "an origin for manual time")]
    fn it_asks_whenever_it_finds_a_majority_and_never_for_longer_than_it_listens() {
        let begin = Instant::now();
        let mut hearing = Hearing::new(begin);
        // The cluster consists of this node, `a`, and two others.
        let mut ask = |seconds: u64, live: &str, has_heard_all: bool| {
            let live = live.chars().map(|name| NodeId::new(&name.to_string()).unwrap()).collect();
            let (majority, alone) = (BTreeSet::len(&live) > 1, false);
            let present = Present { live: &live, majority, alone, has_heard_all };
            hearing.update(begin + Duration::from_secs(seconds), present);
            (hearing.has_asked(), hearing.has_heard())
        };
        assert_eq!(ask(1, "a", false), (false, false));
        assert_eq!(ask(10, "a", false), (true, false), "the wait for other nodes times out");
        assert_eq!(ask(11, "ab", false), (false, false), "a peer comes up");
        assert_eq!(ask(21, "ab", false), (true, false), "the peer does not respond");
        assert_eq!(ask(50, "ab", false), (true, false), "the same peer is not waited for again");
        assert_eq!(ask(51, "abc", false), (false, false));
        assert_eq!(ask(52, "abc", true), (true, true));
        assert_eq!(ask(53, "ab", false), (true, true), "the node has had a majority throughout");
        assert_eq!(ask(60, "a", false), (true, true));
        assert_eq!(ask(99, "ac", false), (false, true), "the node must sync again after losing the majority");
    }
}
