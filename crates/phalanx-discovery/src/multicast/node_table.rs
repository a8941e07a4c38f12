//! The table of nodes whose beacons were received. It has no I/O or clock of its own.
//!
//! Any host on the network can send anything at line rate, so the cheapest checks come first: length, format,
//! cluster, and whether the packet repeats a known or rejected one. Only the remaining packets have their
//! signature verified, at a limited rate.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_base::{AddressList, Boot, NodeId, SEAL_BYTES};

use crate::ClusterScope;

use super::packet::{Beacon, DecodeError, Packet};

/// The maximum number of nodes in the table: twice the maximum number of control nodes, because some may have
/// been renamed.
pub(super) const NODES_MAX: usize = 2 * 128;

/// The maximum number of beacon signatures that are verified per second. At 50 µs each, this takes 1% of a
/// core. A node's signature is verified only when its announcement changes, not for every beacon.
pub(super) const CHECKS_PER_SECOND_MAX: u32 = 200;

/// The number of rejected packets to remember, so that a flood of one forged packet costs a single signature
/// check. Each takes up to 1,200 bytes.
const REJECTED_MAX: usize = 64;

/// The minimum lifetime of a beacon. The lifetime that a beacon claims is clamped between this and
/// `LIFETIME_MAX`.
const LIFETIME_MIN: Duration = Duration::from_secs(1);
const LIFETIME_MAX: Duration = Duration::from_secs(600);

const SECOND: Duration = Duration::from_secs(1);

/// The action that the driver must take after a received packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reaction {
    Nothing,
    /// The node table changed.
    Changed,
    /// A host sent a query for this cluster's beacons.
    Queried,
}

/// Counts of ignored multicast packets, by reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Ignored {
    pub(super) malformed: u64,
    pub(super) other_versions: u64,
    pub(super) other_clusters: u64,
    /// Beacons that have this cluster's ID but an invalid signature.
    pub(super) forged: u64,
    /// Beacons that are no newer than the one already known for their node.
    pub(super) outdated: u64,
    /// Beacons dropped because the limit on signature checks per second was reached.
    pub(super) unchecked: u64,
}

/// A control node from which a valid beacon was received.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct DiscoveredNode {
    pub(super) boot: Boot,
    pub(super) addresses: AddressList,
    /// The index of the interface on which the node's first beacon arrived, or 0 if unknown.
    pub(super) interface: u32,
}

struct Entry {
    node: DiscoveredNode,
    revision: u64,
    /// The raw beacon, so that a repeat is recognized without verifying its signature.
    packet: Box<[u8]>,
    lifetime: Duration,
    last_seen: Instant,
}

/// The table of control nodes that were discovered through beacons.
pub(super) struct NodeTable {
    scope: ClusterScope,
    /// The nodes (name and generation) for which this discovery strategy sends beacons. Those beacons loop
    /// back, and are ignored.
    own: SortedSet<Boot>,
    entries: SortedMap<NodeId, Entry>,
    rejected: VecDeque<Box<[u8]>>,
    /// The start of the current one-second window, and the number of signature checks in it.
    second: Option<(Instant, u32)>,
    ignored: Ignored,
    change_count: u64,
}

impl NodeTable {
    pub(super) fn new(scope: ClusterScope) -> Self {
        Self {
            scope,
            own: SortedSet::new(),
            entries: SortedMap::new(),
            rejected: VecDeque::new(),
            second: None,
            ignored: Ignored::default(),
            change_count: 0,
        }
    }

    /// Sets the nodes (name and generation) for which this discovery strategy sends beacons. The table
    /// excludes these nodes.
    pub(super) fn set_own(&mut self, own: SortedSet<Boot>) {
        self.entries.retain(|_, entry| !own.contains(&entry.node.boot));
        self.own = own;
    }

    /// Iterates over the nodes that have addresses, sorted by name.
    pub(super) fn nodes(&self) -> impl Iterator<Item = &DiscoveredNode> {
        self.entries.values().map(|entry| &entry.node).filter(|node| !node.addresses.is_empty())
    }

    /// Returns a counter that increases whenever a node appears or announces something new.
    pub(super) fn change_count(&self) -> u64 {
        self.change_count
    }

    pub(super) fn ignored(&self) -> Ignored {
        self.ignored
    }

    /// Returns the time at which the next table entry expires.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.entries.values().map(|entry| entry.last_seen + entry.lifetime).min()
    }

    /// Removes expired nodes, and returns whether there were any.
    pub(super) fn handle_timeout(&mut self, now: Instant) -> bool {
        let before = self.entries.len();
        self.entries.retain(|_, entry| now < entry.last_seen + entry.lifetime);
        self.entries.len() != before
    }

    /// Handles a packet that arrived on the interface with index `interface`.
    pub(super) fn handle_packet(&mut self, now: Instant, interface: u32, bytes: &[u8]) -> Reaction {
        let (beacon, sealed, seal) = match Packet::decode(bytes) {
            Err(DecodeError::Malformed) => return ignore(&mut self.ignored.malformed),
            Err(DecodeError::Version) => return ignore(&mut self.ignored.other_versions),
            Ok(Packet::Query(query)) if query.cluster == self.scope.id => return Reaction::Queried,
            Ok(Packet::Query(_)) => return ignore(&mut self.ignored.other_clusters),
            Ok(Packet::Beacon { beacon, sealed, seal }) => (beacon, sealed, seal),
        };
        if beacon.cluster != self.scope.id {
            return ignore(&mut self.ignored.other_clusters);
        }
        if self.own.contains(&beacon.boot) {
            return Reaction::Nothing;
        }
        if let Some(known) = self.entries.get_mut(&beacon.boot.node) {
            if *known.packet == *bytes {
                known.last_seen = now;
                return Reaction::Nothing;
            }
            if known.packet.split_last_chunk::<SEAL_BYTES>().is_some_and(|(body, _)| body == sealed) {
                // This is the known beacon with a different signature: during a secret rotation, each beacon
                // is sent once per secret.
                return Reaction::Nothing;
            }
            if (beacon.boot.generation, beacon.revision) <= (known.node.boot.generation, known.revision) {
                return ignore(&mut self.ignored.outdated);
            }
        }
        if self.rejected.iter().any(|rejected| **rejected == *bytes) {
            return ignore(&mut self.ignored.forged);
        }
        if !self.may_check(now) {
            return ignore(&mut self.ignored.unchecked);
        }
        if !self.scope.seal.is_sealed(sealed, seal) {
            self.reject(bytes);
            return ignore(&mut self.ignored.forged);
        }
        self.accept(now, interface, beacon, bytes);
        Reaction::Changed
    }

    /// Counts a signature check. Returns `false` if the limit for this second has been reached.
    fn may_check(&mut self, now: Instant) -> bool {
        let (_, checks) = match &mut self.second {
            Some(second) if now.saturating_duration_since(second.0) < SECOND => second,
            second => second.insert((now, 0)),
        };
        let is_allowed = *checks < CHECKS_PER_SECOND_MAX;
        *checks += u32::from(is_allowed);
        is_allowed
    }

    fn reject(&mut self, bytes: &[u8]) {
        if self.rejected.len() == REJECTED_MAX {
            self.rejected.pop_front();
        }
        self.rejected.push_back(bytes.into());
    }

    /// Stores a beacon that has a valid signature and is newer than the known one for its node.
    fn accept(&mut self, now: Instant, interface: u32, beacon: Beacon, bytes: &[u8]) {
        let id = beacon.boot.node.clone();
        let known = self.entries.get(&id);
        let is_unchanged =
            |entry: &Entry| (&entry.node.boot, &entry.node.addresses) == (&beacon.boot, &beacon.addresses);
        if !beacon.addresses.is_empty() && !known.is_some_and(is_unchanged) {
            self.change_count += 1;
        }
        let interface = known.map_or(interface, |known| known.node.interface);
        if known.is_none() && self.entries.len() >= NODES_MAX {
            // The table is full. Evict the least recently seen node, which is the least likely to be alive.
            let oldest =
                self.entries.iter().min_by_key(|(_, entry)| entry.last_seen).map(|(id, _)| id.clone());
            oldest.and_then(|id| self.entries.remove(&id));
        }
        let lifetime = Duration::from_millis(beacon.lifetime_ms.into()).clamp(LIFETIME_MIN, LIFETIME_MAX);
        let node = DiscoveredNode { boot: beacon.boot, addresses: beacon.addresses, interface };
        let entry = Entry { node, revision: beacon.revision, packet: bytes.into(), lifetime, last_seen: now };
        self.entries.insert(id, entry);
    }
}

fn ignore(count: &mut u64) -> Reaction {
    *count += 1;
    Reaction::Nothing
}

impl Ignored {
    /// Formats the number of ignored packets for each reason, for logs and the discovery journal. Omits
    /// counts of zero, so the string is empty if no packet was ignored.
    pub(super) fn summary(&self) -> String {
        let counts = [
            (self.malformed, "malformed"),
            (self.other_versions, "with another protocol version"),
            (self.other_clusters, "from other clusters"),
            (self.forged, "with an invalid signature"),
            (self.outdated, "outdated"),
            (self.unchecked, "over the verification rate limit"),
        ];
        let counts = counts.iter().filter(|(count, _)| *count > 0);
        counts.map(|(count, what)| format!("{count} {what}")).collect::<Vec<_>>().join(", ")
    }
}
