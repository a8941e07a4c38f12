//! The sync state of a control node's metadata.

use phalanx_metadata::Metadata;

const MINUTE_MS: i64 = 60_000;

/// The sync state of a control node's copy of the cluster's shared data, such as jobs, labels and worker locations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct SyncState {
    /// Whether the initial metadata sync has finished. It finishes when this node has received everything
    /// from all live control nodes, cannot reach a majority, or has waited for ten seconds. Until then the
    /// node shows its stored state, which may be stale. The node syncs again when it regains a majority.
    ///
    /// The node must also have tried to catch up with the cluster state. Without a quorum, a stored replica suffices.
    ///
    /// A node whose clock is far behind rejects other nodes' records. If this node has rejected all of them
    /// since it started, this field stays false until a clock is corrected.
    pub is_whole: bool,
    /// The number of minutes by which this node's wall clock is ahead of most other control nodes (negative
    /// if behind), if the difference is at least ten. With two nodes, neither knows which clock is wrong, so
    /// both report the skew. With three or more, each node uses the median clock.
    pub clock_ahead_minutes: Option<i64>,
    /// Whether the initial metadata sync has finished. Unlike `is_whole`, this ignores clock skew. Once it is
    /// true, the node acts on the metadata that it has.
    pub(crate) has_synced: bool,
    /// The number of minutes by which the time this node uses is ahead of its wall clock. It is 0 unless most
    /// control nodes agree on a different time.
    pub(crate) time_ahead_minutes: i64,
}

impl SyncState {
    pub(crate) fn from_core(core: &Metadata) -> Self {
        // Round to minutes, so that the value does not change constantly.
        let minutes = |ms: i64| (ms + ms.signum() * MINUTE_MS / 2) / MINUTE_MS;
        Self {
            is_whole: core.is_whole(),
            clock_ahead_minutes: core.clock_ahead_ms().map(minutes),
            has_synced: core.has_asked(),
            time_ahead_minutes: minutes(core.time_ahead_ms()),
        }
    }

    /// Returns a message that describes the node's clock skew and how to fix it, if there is any skew.
    #[must_use]
    pub fn complaint(&self) -> Option<String> {
        let minutes = self.clock_ahead_minutes?;
        let side = if minutes > 0 { "ahead of" } else { "behind" };
        Some(format!(
            "its clock is {} minutes {side} the other control nodes; correct the clock that is wrong",
            minutes.unsigned_abs()
        ))
    }
}
