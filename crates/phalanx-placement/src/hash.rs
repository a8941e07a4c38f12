//! The hash function of placement, and the canonical encoding of its inputs.
//!
//! Every node must compute the same owners, on every machine and with every version of the standard library.
//! The hash is therefore SipHash-1-3 with a fixed key, over byte strings that are defined here. This module
//! never uses the `Hash` of a tuple or a string, which the standard library may change. Each input is hashed
//! with a single [`Hasher::write`], because a hasher may treat two short writes differently from one long
//! one.

use std::hash::{BuildHasher, Hash, Hasher};

use phalanx_base::{NodeId, Partition};
use siphasher::sip::SipHasher13;

/// The SipHash key. It is not a secret, but it must never change, since it determines ownership.
const KEY: &[u8; 16] = b"phalanx-ring-1-3";

/// Tag bytes that prefix the hashed inputs, so that inputs of different kinds never collide.
const TAG_POINT: u8 = 1;
const TAG_LOOKUP: u8 = 2;
const TAG_RANK: u8 = 3;
const TAG_DRAW: u8 = 4;
const TAG_ASSIGNED: u8 = 5;

/// Returns the ring partition of a worker: SipHash-1-3 of its ID with the key `phalanx-ring-1-3`, modulo
/// [`Partition::COUNT`] (the low 16 bits).
///
/// The generation is not hashed, so a restart does not move the worker.
#[must_use]
pub fn partition(worker: &NodeId) -> Partition {
    key_partition(worker.as_str().as_bytes())
}

pub(crate) fn key_partition(key: &[u8]) -> Partition {
    Partition((SipHasher13::new_with_key(KEY).hash(key) & 0xffff) as u16)
}

/// Builds the hashers for the ring.
pub(crate) struct RingHash;

impl BuildHasher for RingHash {
    type Hasher = SipHasher13;
    fn build_hasher(&self) -> SipHasher13 {
        SipHasher13::new_with_key(KEY)
    }
}

/// One of a control node's points (virtual nodes) on the ring.
///
/// Hashed bytes: 1, the node's ID, the point's number (4 bytes, little-endian).
pub(crate) struct Point<'a> {
    pub(crate) node: &'a NodeId,
    /// The node's index in the sorted table of nodes. It is not hashed.
    pub(crate) index: u16,
    /// The index of this point among the points that its node has on the hash ring.
    pub(crate) number: u32,
}

impl Hash for Point<'_> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let mut buffer = [0; 1 + NodeId::LENGTH_MAX + 4];
        let id = self.node.as_str().as_bytes();
        let end = 1 + id.len();
        buffer[0] = TAG_POINT;
        buffer[1..end].copy_from_slice(id);
        buffer[end..end + 4].copy_from_slice(&self.number.to_le_bytes());
        state.write(&buffer[..end + 4]);
    }
}

/// One attempt to find a node for a partition on the ring.
///
/// Hashed bytes: 2, the partition (2 bytes, little-endian), the attempt (4 bytes, little-endian).
pub(crate) struct Lookup {
    pub(crate) partition: Partition,
    pub(crate) attempt: u32,
}

impl Hash for Lookup {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let [p0, p1] = self.partition.0.to_le_bytes();
        let [a0, a1, a2, a3] = self.attempt.to_le_bytes();
        state.write(&[TAG_LOOKUP, p0, p1, a0, a1, a2, a3]);
    }
}

/// Returns a node's rank for a partition, for the fallback when the ring search fails (rendezvous hashing:
/// Thaler and Ravishankar, 1998).
///
/// Hashed bytes: 3, the partition (2 bytes, little-endian), the node's ID.
pub(crate) fn rank(partition: Partition, node: &NodeId) -> u64 {
    let mut buffer = [0; 3 + NodeId::LENGTH_MAX];
    let id = node.as_str().as_bytes();
    buffer[0] = TAG_RANK;
    buffer[1..3].copy_from_slice(&partition.0.to_le_bytes());
    buffer[3..3 + id.len()].copy_from_slice(id);
    SipHasher13::new_with_key(KEY).hash(&buffer[..3 + id.len()])
}

/// Returns a worker's pseudo-random number for one scheduling decision. The same seed and worker give the
/// same number.
///
/// The number is the hash of the tag byte 4, the seed (8 bytes, little-endian) and the worker's ID.
pub(crate) fn draw(seed: u64, worker: &NodeId) -> u64 {
    let mut buffer = [0; 9 + NodeId::LENGTH_MAX];
    let id = worker.as_str().as_bytes();
    buffer[0] = TAG_DRAW;
    buffer[1..9].copy_from_slice(&seed.to_le_bytes());
    buffer[9..9 + id.len()].copy_from_slice(id);
    SipHasher13::new_with_key(KEY).hash(&buffer[..9 + id.len()])
}

/// Hashes the raw bytes of a key or a worker's ID, for key assignment.
pub(crate) fn digest(bytes: &[u8]) -> u64 {
    SipHasher13::new_with_key(KEY).hash(bytes)
}

/// Returns a worker's rank for a key, given the digests of both.
///
/// The rank is the hash of the tag byte 5, the key's digest and the worker's digest. Each digest is 8 bytes,
/// little-endian.
pub(crate) fn assigned_rank(key: u64, worker: u64) -> u64 {
    let mut buffer = [TAG_ASSIGNED; 17];
    buffer[1..9].copy_from_slice(&key.to_le_bytes());
    buffer[9..].copy_from_slice(&worker.to_le_bytes());
    SipHasher13::new_with_key(KEY).hash(&buffer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_cover_the_documented_bytes() {
        let sip = |bytes: &[u8]| SipHasher13::new_with_key(b"phalanx-ring-1-3").hash(bytes);
        let node = NodeId::new("control-1").unwrap();
        let point = Point { node: &node, index: 9, number: 0x0403_0201 };
        assert_eq!(RingHash.hash_one(point), sip(b"\x01control-1\x01\x02\x03\x04"));
        let lookup = Lookup { partition: Partition(0x0201), attempt: 7 };
        assert_eq!(RingHash.hash_one(lookup), sip(b"\x02\x01\x02\x07\0\0\0"));
        assert_eq!(rank(Partition(0x0201), &node), sip(b"\x03\x01\x02control-1"));
        assert_eq!(draw(0x0201, &node), sip(b"\x04\x01\x02\0\0\0\0\0\0control-1"));
        assert_eq!(digest(b"key"), sip(b"key"));
        assert_eq!(assigned_rank(0x0201, 3), sip(b"\x05\x01\x02\0\0\0\0\0\0\x03\0\0\0\0\0\0\0"));
        assert_eq!(u64::from(partition(&node).0), sip(b"control-1") % 65_536);
    }

    #[test]
    fn the_longest_id_fits_the_buffers() {
        let node = NodeId::new(&"x".repeat(NodeId::LENGTH_MAX)).unwrap();
        let point = |number| RingHash.hash_one(Point { node: &node, index: 0, number });
        assert_ne!(point(0), point(1));
        assert_ne!(rank(Partition(0), &node), rank(Partition(1), &node));
        assert_ne!(draw(0, &node), draw(1, &node));
    }
}
