//! Recovery of the records that a node stored before it restarted.
//!
//! Local readers see restored records at once. The snapshot may be old, however, and must not resurrect keys
//! that were deleted since. The node therefore first waits for its peers' digests. The snapshot is discarded
//! as stale if it is older than the tombstone retention and a peer has been up continuously since it was
//! taken. Otherwise, every record that no log has is rewritten with its original timestamp.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use phalanx_base::{Boot, Generation, NodeId};
use serde::{Deserialize, Serialize};

use crate::Key;
use crate::record::Record;
use crate::wire::{Coverage, WireRecord};

/// How long tombstones are retained, in milliseconds.
pub const REMOVAL_KEPT_MS: u64 = 3_600_000;
/// The longest time that a starting node waits for its peers before it rewrites its share of the restored
/// records. It waits as long again before it rewrites the rest. The wait ends early once it has synced with
/// every live control node.
pub const LISTEN: Duration = Duration::from_secs(10);
/// How long peers get to rewrite their shares of the restored records, once this node has synced with all of
/// them. Also the retry interval for records that cannot be rewritten yet.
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

/// A decoded snapshot: its records and its tombstone coverage.
#[derive(Debug)]
pub(crate) struct Snapshot {
    pub(crate) records: BTreeMap<Key, Record>,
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
    /// The node collects its peers' tombstone coverage, until this time at the latest.
    Listening(Instant),
    /// Each node rewrites its share of the restored records. At this time, this node rewrites any that are
    /// still missing.
    Sharing(Instant),
    Done,
}

/// How to treat the records that were restored from disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Decision {
    Wait,
    /// The restored records are stale, and must be dropped.
    Discard,
    /// The restored records are current. Rewrite those that no log has: `all` of them, or only this node's
    /// share.
    Rewrite {
        all: bool,
    },
}

/// The state of recovery: the time range in which this node has seen all tombstones (its *coverage*), the age
/// of its snapshot, and whether the snapshot is still current.
#[derive(Debug)]
pub(crate) struct Recovery {
    /// When this process started. The wall time of the start is derived from the current clock, because the
    /// clock may have been set since.
    begin: Instant,
    /// The start of the tombstone coverage that this node has inherited from peers or from before its
    /// restart.
    inherited_unix_ms: u64,
    /// Until when peers that started together with this node may hold restored records that no node has
    /// rewritten.
    fresh_until: Instant,
    phase: Phase,
    /// The tombstone coverage of the restored snapshot.
    snapshot_coverage: Option<Coverage>,
    /// The tombstone coverage that each peer has reported during the `Listening` phase.
    peer: BTreeMap<NodeId, Coverage>,
}

impl Recovery {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            begin: now,
            inherited_unix_ms: u64::MAX,
            fresh_until: now + 2 * LISTEN,
            phase: Phase::Listening(now + LISTEN),
            snapshot_coverage: None,
            peer: BTreeMap::new(),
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

    /// Begins the recovery of a snapshot with this tombstone coverage.
    pub(crate) fn start(&mut self, now: Instant, coverage: Coverage) {
        (self.phase, self.fresh_until) = (Phase::Listening(now + LISTEN), now + 2 * LISTEN);
        self.snapshot_coverage = Some(coverage);
    }

    pub(crate) fn is_listening(&self) -> bool {
        matches!(self.phase, Phase::Listening(_))
    }

    /// Returns whether this node started so recently that a peer may still hold restored records that no node
    /// has rewritten.
    pub(crate) fn is_fresh(&self, now: Instant) -> bool {
        now < self.fresh_until
    }

    /// Returns the time range in which this node has seen all tombstones. Shortly after its start, the node
    /// reports the snapshot's range instead. Otherwise, peers that start a little later would discard their
    /// own snapshots as stale.
    pub(crate) fn coverage(&self, now: Instant, unix_ms: u64) -> Coverage {
        let since_unix_ms = self.since_unix_ms(now, unix_ms);
        match self.snapshot_coverage {
            Some(restored) if self.is_listening() || self.is_fresh(now) => restored,
            None if self.is_listening() => Coverage { since_unix_ms, until_unix_ms: since_unix_ms },
            _ => Coverage { since_unix_ms, until_unix_ms: unix_ms },
        }
    }

    /// Returns whether a snapshot with `coverage` is still current, judging by the peers' reports. Returns
    /// `None` if it may be stale and no peer has reported yet.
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

    /// Decides what to do with the restored records now. `has_synced_all` is whether this node has synced
    /// with every live control node, which ends the wait early.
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

    /// Ends recovery, once every restored record is in a log.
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
    let bytes = postcard::to_extend(&stored, vec![SNAPSHOT_VERSION]);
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

/// Returns a placeholder origin for a snapshot's records, which omit their writer if it is the origin's node.
fn origin(node: &NodeId) -> Boot {
    Boot { node: node.clone(), generation: Generation::from_u64(0) }
}
