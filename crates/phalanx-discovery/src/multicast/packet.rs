//! The wire format of multicast beacons and queries.
//!
//! A packet is `phlx`, the version, the kind, and a postcard body. A beacon ends with a seal, which is a
//! signature over all preceding bytes. Packets of other versions are ignored, so that later versions can
//! share the group.

use phalanx_base::{AddressList, Boot, SEAL_BYTES};
use serde::{Deserialize, Serialize};

use crate::{Announcement, ClusterScope};

/// The maximum packet size. With headers, it fits the minimum IPv6 MTU of 1,280 bytes (RFC 8200), so it is
/// never fragmented.
pub(super) const PACKET_BYTES_MAX: usize = 1_200;

/// The maximum length of a cluster ID, which leaves space for one address of maximum length.
const CLUSTER_BYTES_MAX: usize = 128;

const MAGIC: &[u8; 4] = b"phlx";
const VERSION: u8 = 1;
const HEADER_BYTES: usize = MAGIC.len() + 2;
const BEACON: u8 = 1;
const QUERY: u8 = 2;

/// The announcement that a control node multicasts periodically.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Beacon {
    /// The ID of the node's cluster.
    pub(super) cluster: String,
    pub(super) boot: Boot,
    /// A number that increases each time the node changes its announcement while its process runs, so that
    /// replaying an older beacon has no effect.
    pub(super) revision: u64,
    /// How long the beacon stays valid after it is received, in milliseconds.
    pub(super) lifetime_ms: u32,
    /// The node's addresses. An empty list means that the node has withdrawn.
    pub(super) addresses: AddressList,
}

/// A request for the control nodes of a cluster to send their beacons. Any host can send a query, so
/// responses go only to the multicast group and never to the sender's address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Query {
    pub(super) cluster: String,
}

/// A decoded multicast packet. A beacon's signature has not been verified yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Packet<'a> {
    Beacon { beacon: Beacon, sealed: &'a [u8], seal: &'a [u8] },
    Query(Query),
}

/// An error from decoding a multicast packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DecodeError {
    /// The packet is not a Phalanx packet, is truncated, or is too long.
    Malformed,
    /// The packet has a different protocol version.
    Version,
}

/// An error from building a beacon packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum BeaconError {
    #[error("a worker's credential cannot sign beacons")]
    Unsealed,
    #[error(
        "the node's first address does not fit into a beacon of {PACKET_BYTES_MAX} bytes: list a \
         shorter address first"
    )]
    TooLong,
}

impl Packet<'_> {
    pub(super) fn decode(bytes: &[u8]) -> Result<Packet<'_>, DecodeError> {
        let malformed = || DecodeError::Malformed;
        if bytes.len() > PACKET_BYTES_MAX {
            return Err(DecodeError::Malformed);
        }
        let (header, body) = bytes.split_at_checked(HEADER_BYTES).ok_or_else(malformed)?;
        let [magic @ .., version, kind] = header else { return Err(DecodeError::Malformed) };
        match (magic == MAGIC, *version == VERSION, *kind) {
            (false, ..) => Err(DecodeError::Malformed),
            (true, false, _) => Err(DecodeError::Version),
            (true, true, BEACON) => {
                let sealed_bytes = bytes.len().checked_sub(SEAL_BYTES).filter(|at| *at >= HEADER_BYTES);
                let (sealed, seal) = bytes.split_at(sealed_bytes.ok_or_else(malformed)?);
                Ok(Packet::Beacon { beacon: decode_exact(&sealed[HEADER_BYTES..])?, sealed, seal })
            }
            (true, true, QUERY) => Ok(Packet::Query(decode_exact(body)?)),
            (true, true, _) => Err(DecodeError::Malformed),
        }
    }
}

/// Decodes a packet body, rejecting trailing bytes.
fn decode_exact<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, DecodeError> {
    match postcard::take_from_bytes(body) {
        Ok((body, [])) => Ok(body),
        _ => Err(DecodeError::Malformed),
    }
}

fn encode(kind: u8, body: &impl Serialize) -> Vec<u8> {
    let mut packet = MAGIC.to_vec();
    packet.extend([VERSION, kind]);
    postcard::serialize_with_flavor(body, packet).expect("strings and numbers always serialize into a Vec")
}

impl Query {
    /// Encodes a query for `cluster`. Returns `None` if the cluster ID is too long.
    pub(super) fn packet(cluster: &str) -> Option<Vec<u8>> {
        let fits = cluster.len() <= CLUSTER_BYTES_MAX;
        fits.then(|| encode(QUERY, &Self { cluster: cluster.to_owned() }))
    }
}

impl Beacon {
    /// Converts this beacon into a farewell, which has no addresses and announces that the node has
    /// withdrawn.
    pub(super) fn farewell(self) -> Self {
        Self { addresses: AddressList::default(), revision: self.revision.saturating_add(1), ..self }
    }

    pub(super) fn new(
        scope: &ClusterScope,
        announcement: &Announcement,
        revision: u64,
        lifetime_ms: u32,
    ) -> Self {
        let (boot, addresses) = (announcement.boot.clone(), announcement.addresses.clone());
        Self { cluster: scope.id.clone(), boot, revision, lifetime_ms, addresses }
    }

    /// Encodes the beacon once per active cluster secret, because during a rotation a receiver may know only
    /// one of them. Addresses that do not fit are dropped from the end.
    pub(super) fn packets(&self, scope: &ClusterScope) -> Result<Vec<Vec<u8>>, BeaconError> {
        let mut kept = self.addresses.as_slice();
        loop {
            let addresses = AddressList::new(kept.iter().cloned()).unwrap_or_default();
            let packet = encode(BEACON, &Self { addresses, ..self.clone() });
            if packet.len() + SEAL_BYTES <= PACKET_BYTES_MAX {
                let seals = scope.seal.seal_by_each(&packet);
                let sealed: Vec<_> = seals.iter().map(|seal| [&packet[..], seal].concat()).collect();
                return if sealed.is_empty() { Err(BeaconError::Unsealed) } else { Ok(sealed) };
            }
            kept = match kept {
                [first @ .., _] if !first.is_empty() => first,
                _ => return Err(BeaconError::TooLong),
            };
        }
    }
}
