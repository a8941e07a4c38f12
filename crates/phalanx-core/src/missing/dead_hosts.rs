//! Tracks dead control nodes that are still recorded as hosts, so that the other control nodes can report
//! their workers as missing.

use std::time::Duration;

use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_base::{Boot, NodeId};
use tokio::time::Instant;

/// How long a control node must be gone before the workers that it is still recorded as hosting count as
/// missing. Live workers find a new host within this time.
const GRACE: Duration = Duration::from_secs(15);

/// The interval at which the workers of a dead control node are checked again. The check is repeated because
/// some records of which node hosts a worker may arrive late.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Tracks the dead control nodes that are still recorded as hosting workers, and when to check whether those
/// workers are missing.
#[derive(Debug, Default)]
pub(super) struct DeadHosts {
    hosts: SortedMap<Boot, DeadHost>,
    /// The workers that were already checked, each with the dead control node that hosted it. They are
    /// remembered so that a worker is not listed as missing again after an operator has forgotten it.
    checked: SortedMap<NodeId, Boot>,
}

#[derive(Debug)]
struct DeadHost {
    since_unix_ms: u64,
    check_at: Instant,
}

impl DeadHosts {
    /// Updates the set of dead control nodes that are still recorded as hosting workers. Returns the dead
    /// nodes whose workers are due to be checked, each with the time at which the node was first seen dead.
    pub(super) fn update(&mut self, now: Instant, unix_ms: u64, dead: &SortedSet<Boot>) -> Vec<(Boot, u64)> {
        self.hosts.retain(|host, _| dead.contains(host));
        self.checked.retain(|_, host| dead.contains(host));
        let mut due = Vec::new();
        for host in dead {
            let first = DeadHost { since_unix_ms: unix_ms, check_at: now + GRACE };
            let known = self.hosts.entry(host.clone()).or_insert(first);
            if known.check_at <= now {
                known.check_at = now + CHECK_INTERVAL;
                due.push((host.clone(), known.since_unix_ms));
            }
        }
        due
    }

    /// Marks `worker` as checked after the death of `host`, the control node that hosted it. Returns whether
    /// this is the worker's first check for that host.
    pub(super) fn is_new(&mut self, worker: &NodeId, host: &Boot) -> bool {
        self.checked.insert(worker.clone(), host.clone()).as_ref() != Some(host)
    }

    /// Returns the time of the next check.
    pub(super) fn check_at(&self) -> Option<Instant> {
        self.hosts.values().map(|gone| gone.check_at).min()
    }
}

#[cfg(test)]
mod tests {
    use phalanx_base::Generation;

    use super::*;

    #[test]
    fn workers_of_dead_host_get_grace_period_and_are_checked_once() {
        let start = Instant::now();
        let mut gone = DeadHosts::default();
        let boot =
            |generation| Boot { node: "c".parse().unwrap(), generation: Generation::from_u64(generation) };
        let worker: NodeId = "w".parse().unwrap();
        let one = SortedSet::from([boot(1)]);
        assert!(gone.update(start, 7, &one).is_empty());
        assert_eq!(gone.check_at(), Some(start + GRACE));
        assert!(gone.update(start + GRACE / 2, 8, &one).is_empty());
        assert_eq!(gone.update(start + GRACE, 9, &one), [(boot(1), 7)]);
        assert!(gone.is_new(&worker, &boot(1)) && !gone.is_new(&worker, &boot(1)));
        assert!(gone.update(start + GRACE, 9, &one).is_empty());
        assert_eq!(gone.update(start + GRACE + CHECK_INTERVAL, 9, &one), [(boot(1), 7)]);
        assert!(!gone.is_new(&worker, &boot(1)), "an operator may have forgotten the worker since");
        // The host's records disappear. The host then restarts and dies again, which loses the worker a
        // second time.
        assert!(gone.update(start, 9, &SortedSet::new()).is_empty() && gone.check_at().is_none());
        assert!(gone.is_new(&worker, &boot(2)));
    }
}
