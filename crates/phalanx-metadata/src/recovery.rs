//! Recovery of the records that a node stored before it restarted.
//!
//! Local readers see restored records at once. The snapshot may be old, however, and must not resurrect keys
//! that were deleted since. The node therefore first waits for its peers' digests. The snapshot is discarded
//! as stale if it is older than the tombstone retention and a peer has been up continuously since it was
//! taken. Otherwise, every record that no log has is rewritten with its original timestamp.

use std::time::{Duration, Instant};

use bytes::Bytes;
use phalanx_base::sorted::SortedMap;
use phalanx_base::{Boot, Generation, NodeId};
use serde::{Deserialize, Serialize};

use crate::Key;
use crate::record::Record;
use crate::wire::{Coverage, WireRecord};

/// How long tombstones are retained, in milliseconds.
pub const REMOVAL_KEPT_MS: u64 = 3_600_000;
/// The longest time that a starting node waits to hear from its peers before it republishes the records that
/// it restored from disk. The wait ends early once the node has synced with every live control node.
///
/// The node first republishes only its own share of the records. It then gives its peers this long again to
/// republish theirs, before it republishes the rest.
pub const LISTEN: Duration = Duration::from_secs(10);
/// After a restart, each node writes its share of the records restored from snapshots back into its log. This
/// is how long this node waits for its peers to write theirs, once it has synced with all of them. It is also
/// the retry interval for records that cannot be written back yet.
const SHARE_WAIT: Duration = Duration::from_secs(2);

const SNAPSHOT_VERSION: u8 = 1;

/// The error returned when a snapshot cannot be restored. Nothing was changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// The snapshot is empty, or has an unknown format version.
    #[error(
        "the metadata snapshot has an unknown format version; run the version that wrote it, or start \
         without the snapshot"
    )]
    Version,
    /// The snapshot cannot be decoded.
    #[error("the metadata snapshot is corrupt, or is not a metadata snapshot")]
    Malformed,
    /// The snapshot is larger than the size limit for all logs.
    #[error("the metadata snapshot of {bytes} bytes exceeds the size limit for all logs; raise the limits")]
    TooLarge {
        /// The size of the snapshot in bytes.
        bytes: usize,
    },
}

/// A decoded snapshot: its records, and the time range in which the node had seen every tombstone.
#[derive(Debug)]
pub(crate) struct Snapshot {
    pub(crate) records: SortedMap<Key, Record>,
    pub(crate) coverage: Coverage,
}

#[derive(Serialize, Deserialize)]
struct EncodedSnapshot {
    node: NodeId,
    coverage: Coverage,
    records: Vec<WireRecord>,
}

/// The progress of recovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The node is collecting from its peers the time ranges in which they have seen every tombstone. It
    /// waits until this time at the latest.
    Listening(Instant),
    /// Each node is writing its share of the records loaded from disk back to its log. At the given time,
    /// this node writes any that are still missing from all logs.
    Sharing(Instant),
    Done,
}

/// How to treat the records that were restored from disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Decision {
    Wait,
    /// The records that the node restored from disk are stale, and must be dropped.
    Discard,
    /// The records restored from disk are up to date. Write those that are not in any node's log again. If
    /// `all` is false, write only this node's share of them.
    Rewrite {
        all: bool,
    },
}

/// The state needed to recover metadata after a restart. It holds the age of this node's snapshot, whether
/// the snapshot is still current, and the node's *coverage*: the time range in which it has seen all
/// tombstones.
#[derive(Debug)]
pub(crate) struct Recovery {
    /// When this process started, on the monotonic clock. The wall time of the start is not stored but
    /// computed from the current wall time, because the wall clock may have been adjusted since.
    begin: Instant,
    /// The Unix time in milliseconds since which this node has every tombstone, counting those that it
    /// received from peers or stored before its restart.
    inherited_unix_ms: u64,
    /// The time until which this node assumes that peers that started together with it might still hold
    /// unreplicated records. These are records that were restored from a snapshot and not yet written to any
    /// node's log.
    fresh_until: Instant,
    phase: Phase,
    /// The time range for which the restored snapshot is known to contain all tombstones.
    snapshot_coverage: Option<Coverage>,
    /// For each peer, the time range in which it has seen every tombstone, as reported during the `Listening`
    /// phase.
    peer: SortedMap<NodeId, Coverage>,
}

impl Recovery {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            begin: now,
            inherited_unix_ms: u64::MAX,
            fresh_until: now + 2 * LISTEN,
            phase: Phase::Listening(now + LISTEN),
            snapshot_coverage: None,
            peer: SortedMap::new(),
        }
    }

    fn since_unix_ms(&self, now: Instant, unix_ms: u64) -> u64 {
        let elapsed = now.saturating_duration_since(self.begin).as_millis();
        let begin = unix_ms.saturating_sub(u64::try_from(elapsed).unwrap_or(u64::MAX));
        begin.min(self.inherited_unix_ms)
    }

    pub(crate) fn record_peer_coverage(&mut self, from: &NodeId, coverage: Coverage) {
        if self.is_listening() && (self.peer.len() < crate::NODES_MAX || self.peer.contains_key(from)) {
            self.peer.insert(from.clone(), coverage);
        }
    }

    pub(crate) fn has_coverage_of(&self, node: &NodeId) -> bool {
        self.peer.contains_key(node)
    }

    /// Begins recovering the records of a stored snapshot. `coverage` is the time range in which the
    /// snapshot's node had seen every tombstone.
    pub(crate) fn start(&mut self, now: Instant, coverage: Coverage) {
        (self.phase, self.fresh_until) = (Phase::Listening(now + LISTEN), now + 2 * LISTEN);
        self.snapshot_coverage = Some(coverage);
    }

    pub(crate) fn is_listening(&self) -> bool {
        matches!(self.phase, Phase::Listening(_))
    }

    /// Returns whether this node started only recently. If so, a peer may still hold records that it restored
    /// from a snapshot, and that no node has written back into a log yet.
    pub(crate) fn is_fresh(&self, now: Instant) -> bool {
        now < self.fresh_until
    }

    /// Returns the time range for which this node has seen every tombstone. Shortly after it starts, the node
    /// returns the range of its restored snapshot instead. If it did not, peers that start a little later
    /// would discard their own snapshots as stale.
    pub(crate) fn coverage(&self, now: Instant, unix_ms: u64) -> Coverage {
        let since_unix_ms = self.since_unix_ms(now, unix_ms);
        match self.snapshot_coverage {
            Some(restored) if self.is_listening() || self.is_fresh(now) => restored,
            None if self.is_listening() => Coverage { since_unix_ms, until_unix_ms: since_unix_ms },
            _ => Coverage { since_unix_ms, until_unix_ms: unix_ms },
        }
    }

    /// Returns whether a stored snapshot with this `coverage` is recent enough to restore, judging by what
    /// the peers have reported. Returns `None` if the snapshot may be stale and no peer has reported yet.
    fn is_current(&self, coverage: Coverage, unix_ms: u64, alone: bool) -> Option<bool> {
        let expiry_unix_ms = coverage.until_unix_ms.saturating_add(REMOVAL_KEPT_MS);
        // Coverage cannot extend into the future. A peer that claims so has a fast clock, unless the local
        // clock has gone back.
        let now_unix_ms = if unix_ms < coverage.until_unix_ms { u64::MAX } else { unix_ms };
        let has_outlived_snapshot = |peer: &Coverage| {
            peer.since_unix_ms <= coverage.until_unix_ms
                && peer.until_unix_ms.min(now_unix_ms) > expiry_unix_ms
        };
        let is_undecided = unix_ms > expiry_unix_ms && self.peer.is_empty() && !alone;
        (!is_undecided).then(|| !self.peer.values().any(has_outlived_snapshot))
    }

    /// Decides what to do with the records that were loaded from disk after a restart. `has_synced_all` is
    /// whether this node has synced with every live control node. If so, it stops waiting for peers early.
    pub(crate) fn decide(
        &mut self,
        now: Instant,
        unix_ms: u64,
        alone: bool,
        has_synced_all: bool,
    ) -> Decision {
        match self.phase {
            Phase::Listening(until) if now < until && !has_synced_all => return Decision::Wait,
            Phase::Listening(_) => {}
            Phase::Sharing(at) if now < at => return Decision::Wait,
            Phase::Sharing(_) => {
                self.phase = Phase::Sharing(now + SHARE_WAIT);
                return Decision::Rewrite { all: true };
            }
            Phase::Done => return Decision::Wait,
        }
        if let Some(coverage) = self.snapshot_coverage {
            match self.is_current(coverage, unix_ms, alone) {
                None => return Decision::Wait,
                Some(false) => self.snapshot_coverage = None,
                Some(true) => self.inherited_unix_ms = self.inherited_unix_ms.min(coverage.since_unix_ms),
            }
        }
        let since_unix_ms = self.since_unix_ms(now, unix_ms);
        let inherited = self.peer.values().filter(|peer| peer.until_unix_ms >= since_unix_ms);
        let inherited = inherited.map(|peer| peer.since_unix_ms);
        self.inherited_unix_ms = inherited.fold(self.inherited_unix_ms, u64::min);
        self.peer.clear();
        if self.snapshot_coverage.is_none() {
            self.phase = Phase::Done;
            return Decision::Discard;
        }
        self.phase = Phase::Sharing(now + if has_synced_all { SHARE_WAIT } else { LISTEN });
        Decision::Rewrite { all: false }
    }

    /// Shortens the wait for the peers' shares, because this node has synced with all live nodes by now.
    pub(crate) fn hurry(&mut self, now: Instant) {
        if let Phase::Sharing(at) = &mut self.phase {
            *at = (*at).min(now + SHARE_WAIT);
        }
    }

    /// Ends the recovery after a restart. Called once every record that was restored from disk is in a
    /// metadata log again.
    pub(crate) fn finish(&mut self) {
        self.phase = Phase::Done;
    }
}

/// Encodes records as a snapshot.
pub(crate) fn encode<'a>(
    node: &NodeId,
    coverage: Coverage,
    records: impl Iterator<Item = (&'a Key, &'a Record)>,
) -> Bytes {
    let origin = origin(node);
    let encoded = records.map(|(key, record)| WireRecord::new(0, key, record, &origin)).collect();
    let stored = EncodedSnapshot { node: node.clone(), coverage, records: encoded };
    let bytes = postcard::serialize_with_flavor(&stored, vec![SNAPSHOT_VERSION]);
    bytes.expect("postcard can encode every field of a snapshot").into()
}

pub(crate) fn decode(bytes: &[u8]) -> Result<Snapshot, RestoreError> {
    let Some((&SNAPSHOT_VERSION, body)) = bytes.split_first() else {
        return Err(RestoreError::Version);
    };
    let stored = postcard::take_from_bytes::<EncodedSnapshot>(body);
    let Ok((EncodedSnapshot { node, coverage, records: encoded }, [])) = stored else {
        return Err(RestoreError::Malformed);
    };
    let origin = origin(&node);
    let records = encoded.into_iter().map(|wire| (wire.key.clone(), wire.record(&origin))).collect();
    Ok(Snapshot { records, coverage })
}

/// Returns a placeholder for the log owner (origin) that the record encoding requires, for use in snapshots.
/// An encoded record omits its writer if that is the same node as the origin.
fn origin(node: &NodeId) -> Boot {
    Boot { node: node.clone(), generation: Generation::from_u64(0) }
}
