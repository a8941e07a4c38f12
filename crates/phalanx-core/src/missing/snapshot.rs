//! The persisted list of workers that a control node hosted. After a full cluster stop, it is the only record
//! of them.

use bytes::Bytes;
use phalanx_base::sorted::SortedMap;
use phalanx_base::{Fence, Generation, NodeId};
use serde::{Deserialize, Serialize};

use super::{MISSING_MAX, MissingWorker};

/// The format version, stored as the first byte of the value.
const FORMAT: u8 = 1;

/// The time window, in milliseconds, within which control nodes count as having restarted together. If
/// another node has been running longer than this node by more than the window, it may know of events that
/// this node missed.
const RESTART_WINDOW_MS: u64 = 600_000;

/// The workers that a control node hosts, each with its generation and fence.
pub(super) type Hosted = SortedMap<NodeId, (Generation, Fence)>;

/// The persisted list of the workers that this control node hosted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct HostedSnapshot {
    /// The time of the snapshot, in milliseconds since the Unix epoch.
    unix_ms: u64,
    workers: Vec<(NodeId, Generation, Fence)>,
}

impl HostedSnapshot {
    /// Creates a snapshot of the first [`MISSING_MAX`] workers.
    pub(super) fn new<'a>(
        unix_ms: u64,
        workers: impl Iterator<Item = (&'a NodeId, &'a (Generation, Fence))>,
    ) -> Self {
        let workers = workers.map(|(worker, (generation, fence))| (worker.clone(), *generation, *fence));
        Self { unix_ms, workers: workers.take(MISSING_MAX).collect() }
    }

    pub(super) fn encode(&self) -> Bytes {
        let bytes = postcard::serialize_with_flavor(self, vec![FORMAT]);
        bytes.expect("names and numbers always encode").into()
    }

    /// Decodes a snapshot. Returns `None` if it is invalid or in an unknown format.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        match bytes.split_first()? {
            (&FORMAT, body) => postcard::from_bytes(body).ok(),
            _ => None,
        }
    }

    /// Returns whether this stored list of hosted workers can be trusted, which is the case if the whole
    /// cluster has restarted since it was written. `others` holds the start times of the other live control
    /// nodes. If one of them kept running, it has newer information about the workers.
    pub(super) fn is_authoritative(
        &self,
        started_unix_ms: u64,
        mut others: impl Iterator<Item = u64>,
    ) -> bool {
        let first = self.unix_ms.max(started_unix_ms.saturating_sub(RESTART_WINDOW_MS));
        others.all(|other| other >= first)
    }

    /// Converts each worker in this snapshot to a missing-worker record. The workers have been missing at
    /// least since this node started.
    pub(super) fn missing(self, owner: &NodeId, since_unix_ms: u64) -> impl Iterator<Item = MissingWorker> {
        self.workers.into_iter().map(move |(worker, generation, fence)| MissingWorker {
            generation,
            fence,
            ..MissingWorker::named(worker, since_unix_ms, owner.clone())
        })
    }

    /// Returns the union of the snapshot's workers and `hosted`.
    pub(super) fn merged_with(&self, hosted: &Hosted) -> Hosted {
        let known =
            self.workers.iter().map(|(worker, generation, fence)| (worker.clone(), (*generation, *fence)));
        known.chain(hosted.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hosted(count: usize) -> Hosted {
        let one = |number| (NodeId::new(&format!("w{number}")).unwrap(), (Generation::from_u64(7), Fence(3)));
        (0..count).map(one).collect()
    }

    /// The snapshot must encode to the same bytes as in the first format. Snapshots are persisted, so any
    /// change to the encoding needs a new format byte.
    #[test]
    fn the_first_format_is_pinned() {
        let remembered = HostedSnapshot::new(300, hosted(1).iter());
        let bytes = [1, 0xac, 2, 1, 2, b'w', b'0', 7, 3];
        assert_eq!(remembered.encode()[..], bytes);
        assert_eq!(HostedSnapshot::decode(&bytes), Some(remembered));
        assert_eq!(HostedSnapshot::decode(&[2, 0, 0]), None);
        assert_eq!(HostedSnapshot::new(0, hosted(MISSING_MAX + 1).iter()).workers.len(), MISSING_MAX);
    }

    #[test]
    fn snapshot_is_authoritative_only_after_full_restart() {
        let stopped = HostedSnapshot::new(10_000_000, hosted(1).iter());
        let is_authoritative =
            |started, others: &[u64]| stopped.is_authoritative(started, others.iter().copied());
        assert!(is_authoritative(10_005_000, &[]), "there are no other control nodes");
        assert!(is_authoritative(10_005_000, &[10_004_000, 10_900_000]));
        assert!(!is_authoritative(10_005_000, &[10_004_000, 9_000_000]), "another node kept running");
        assert!(
            !is_authoritative(90_000_000, &[11_000_000]),
            "the other nodes have run for a long time without this one"
        );
    }
}
