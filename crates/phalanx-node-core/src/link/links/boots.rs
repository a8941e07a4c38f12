//! Remembers the latest boot (one run of a node's process) of each peer that has had a link, and decides
//! which generations are plausible.

use std::sync::Arc;

use phalanx_base::sorted::SortedMap;
use phalanx_base::{Boot, Generation, NodeId, Role};

use crate::runtime::environment::WallClock;

/// The maximum number of peers whose latest incarnation (one run of a node's process) is remembered. It
/// equals the maximum number of workers of a control node. Any further peer is checked only against its
/// current link.
const KNOWN_MAX: usize = 131_072;

/// How far a worker's generation may be ahead of the clock: one day. A generation beyond that is forged or
/// comes from a wrong clock. It is neither remembered nor passed on, because it would lock out the worker's
/// name until the clock caught up.
pub(super) const AHEAD_MAX_MS: u64 = 24 * 3_600_000;

/// Whether a worker's generation is implausibly far ahead of `unix_ms`.
pub fn is_implausible(generation: Generation, unix_ms: u64) -> bool {
    generation.unix_ms() > unix_ms.saturating_add(AHEAD_MAX_MS)
}

/// The latest known process generation of each peer. It is tracked separately for each role in which the peer
/// has authenticated.
pub(super) struct Boots {
    known: SortedMap<(NodeId, Role), Generation>,
    /// This node's start time, taken from its generation. It is a lower bound for the current time, even if
    /// the clock is set back.
    started_unix_ms: u64,
    wall_clock: Arc<dyn WallClock>,
    /// The number of milliseconds to add to `wall_clock` to get the time that most control nodes' clocks
    /// show.
    time_ahead_ms: i64,
}

impl Boots {
    pub(super) fn new(started_unix_ms: u64, wall_clock: Arc<dyn WallClock>) -> Self {
        Self { known: SortedMap::new(), started_unix_ms, wall_clock, time_ahead_ms: 0 }
    }

    pub(super) fn set_time_ahead(&mut self, time_ahead_ms: i64) {
        self.time_ahead_ms = time_ahead_ms;
    }

    /// Whether a peer's generation can be trusted. A worker can claim any generation, so one that is far in
    /// the future is not trusted.
    pub(super) fn is_plausible(&self, generation: Generation, role: Role) -> bool {
        let now =
            self.wall_clock.unix_ms().saturating_add_signed(self.time_ahead_ms).max(self.started_unix_ms);
        role == Role::Control || !is_implausible(generation, now)
    }

    /// Returns the latest remembered generation of a peer in this role.
    pub(super) fn latest(&self, peer: &NodeId, role: Role) -> Option<Generation> {
        self.known.get(&(peer.clone(), role)).copied()
    }

    /// Remembers a boot, unless a later one is known.
    pub(super) fn remember(&mut self, boot: &Boot, role: Role) {
        if !self.is_plausible(boot.generation, role) {
            return;
        }
        let key = (boot.node.clone(), role);
        if let Some(known) = self.known.get_mut(&key) {
            *known = boot.generation.max(*known);
        } else if self.known.len() < KNOWN_MAX {
            self.known.insert(key, boot.generation);
        }
    }
}
