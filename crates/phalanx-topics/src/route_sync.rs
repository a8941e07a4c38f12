//! Tracks which of this node's routes each peer has received. A peer is sent either the changes since its
//! last update or a full snapshot.

use std::collections::VecDeque;
use std::sync::Arc;

use phalanx_base::sorted::SortedMap;

use crate::fingerprint::Fingerprint;
use crate::subscriptions::{Changes, Subscriptions};

/// The maximum number of routes in one request.
pub(crate) const ROUTES_MAX: usize = 64 << 10;

/// The maximum number of changes in the log. A peer that has missed more is sent a full snapshot.
const CHANGES_MAX: usize = 256 << 10;

/// The additions and removals of this node's routes, oldest first.
#[derive(Debug, Default)]
pub(crate) struct RouteLog {
    changes: VecDeque<(Fingerprint, bool)>,
    /// The number of changes that were dropped from the front of the log.
    dropped: u64,
}

impl RouteLog {
    pub(crate) fn push(&mut self, changes: Changes) {
        let removed = changes.removed.into_iter().map(|route| (route, false));
        self.changes.extend(removed.chain(changes.added.into_iter().map(|route| (route, true))));
        while self.changes.len() > CHANGES_MAX {
            self.changes.pop_front();
            self.dropped += 1;
        }
    }

    /// Returns the position after the last change, which is the total number of changes so far.
    pub(crate) fn end(&self) -> u64 {
        self.dropped + self.changes.len() as u64
    }

    /// Drops the changes before position `until`, which all peers have received.
    pub(crate) fn truncate_before(&mut self, until: u64) {
        while self.dropped < until && self.changes.pop_front().is_some() {
            self.dropped += 1;
        }
    }

    /// Returns the net changes since position `known`, and the position that they reach. A route that was
    /// added and removed again is omitted. Returns `None` if the log no longer goes back that far.
    fn since(&self, known: u64) -> Option<(Changes, u64)> {
        let from = usize::try_from(known.checked_sub(self.dropped)?).ok()?;
        let mut last = SortedMap::new();
        let changes = self.changes.iter().skip(from).take(ROUTES_MAX);
        let mut until = known;
        for (route, is_added) in changes {
            until += 1;
            // Additions and removals of a route alternate, so two changes cancel out.
            if last.remove(route).is_none() {
                last.insert(*route, *is_added);
            }
        }
        let (mut added, mut removed) = (Vec::new(), Vec::new());
        for (route, is_added) in last {
            if is_added { added.push(route) } else { removed.push(route) }
        }
        Some((Changes { added, removed }, until))
    }
}

/// How much of this node's routes one peer has received.
#[derive(Debug, Clone, Default)]
pub(crate) enum SyncState {
    /// The peer has no routes, or its routes do not match the checksum.
    #[default]
    Unsynced,
    /// The peer has received the first `sent` routes of a snapshot. The snapshot was taken at position
    /// `since` in the log of route changes.
    Partial { snapshot: Arc<[Fingerprint]>, sent: usize, since: u64 },
    /// The peer has received every route change up to this position in the change log.
    Until(u64),
}

/// The route changes to send to a peer in one request.
#[derive(Debug)]
pub(crate) struct RouteChunk {
    /// Whether the peer must first discard the routes that it has received before.
    pub(crate) is_reset: bool,
    /// Whether more chunks of the snapshot follow.
    pub(crate) is_partial: bool,
    pub(crate) changes: Changes,
    /// The record of which routes the peer will have received after it has applied this chunk.
    pub(crate) next_state: SyncState,
}

impl SyncState {
    /// Returns the log position up to which the peer is in sync, or `None` if it lacks a complete snapshot.
    pub(crate) fn until(&self) -> Option<u64> {
        match self {
            SyncState::Until(until) => Some(*until),
            SyncState::Unsynced | SyncState::Partial { .. } => None,
        }
    }

    /// Returns the next chunk to send. The chunk is empty if the peer is in sync.
    pub(crate) fn next(&self, log: &RouteLog, subscriptions: &Subscriptions) -> RouteChunk {
        match self {
            SyncState::Partial { snapshot, sent, since } => snapshot_chunk(snapshot, *sent, *since),
            SyncState::Until(until) => match log.since(*until) {
                Some((changes, until)) => {
                    let is_partial = false;
                    RouteChunk { is_reset: false, is_partial, changes, next_state: SyncState::Until(until) }
                }
                None => SyncState::Unsynced.next(log, subscriptions),
            },
            SyncState::Unsynced => snapshot_chunk(&subscriptions.routes().collect(), 0, log.end()),
        }
    }
}

fn snapshot_chunk(snapshot: &Arc<[Fingerprint]>, sent: usize, since: u64) -> RouteChunk {
    let until = snapshot.len().min(sent + ROUTES_MAX);
    let changes = Changes { added: snapshot[sent..until].to_vec(), removed: Vec::new() };
    let is_partial = until < snapshot.len();
    let next_state = if is_partial {
        SyncState::Partial { snapshot: snapshot.clone(), sent: until, since }
    } else {
        SyncState::Until(since)
    };
    RouteChunk { is_reset: sent == 0, is_partial, changes, next_state }
}
