//! A digest of a node's membership state, which lets two nodes with equal state skip the full exchange.
//!
//! The digest has two hashes: one of the members and whether each is down, and one of the roster.
//! Incarnations and suspicions are excluded. They change constantly with gossip, and would trigger full
//! exchanges between nodes that otherwise agree.

use std::hash::Hasher as _;

use foca::State;
use phalanx_base::sorted::SharedSort;
use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;

use crate::identity::Identity;
use crate::record::Record;
use crate::wire::Member;

/// The key for hashing the membership state. It need not be secret: a peer gains nothing by forging a hash
/// collision, because it could simply lie about its state.
const KEY: &[u8; 16] = b"phalanx-digest-1";

/// A digest of the members and roster records that a node would send in a full exchange.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Digest {
    members: u64,
    roster: u64,
}

impl Digest {
    /// Computes the digest of the local identity, the other members and all records, independent of their
    /// order.
    pub(crate) fn of<'a>(
        own: &'a Identity,
        members: impl Iterator<Item = &'a Member>,
        records: impl Iterator<Item = &'a Record>,
    ) -> Self {
        let members = members.map(|member| (member.id(), member.state() == State::Down));
        let mut members: Vec<(&Identity, bool)> = members.chain([(own, false)]).collect();
        members.shared_sort_by_key(|(identity, _)| identity.node());
        let mut bytes = Vec::new();
        for (identity, down) in members {
            bytes.extend(identity.node().as_str().bytes());
            // A node ID never contains a zero byte, so zero terminates it.
            bytes.push(0);
            bytes.extend(identity.boot().generation.as_u64().to_be_bytes());
            bytes.extend(identity.gossip_epoch().to_be_bytes());
            bytes.push(u8::from(down));
        }
        let mut records: Vec<&Record> = records.collect();
        records.shared_sort_by_key(|record| record.node());
        let records: Vec<u8> = records.into_iter().flat_map(Record::encode).collect();
        Self { members: hash(&bytes), roster: hash(&records) }
    }
}

/// Hashes `bytes` with SipHash-1-3 (Aumasson, Bernstein: SipHash, INDOCRYPT 2012). A single write keeps the
/// result the same on every platform.
fn hash(bytes: &[u8]) -> u64 {
    let mut hasher = SipHasher13::new_with_key(KEY);
    hasher.write(bytes);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Standing;
    use phalanx_base::{AddressList, Boot, Generation, NodeId};

    fn identity(name: &str, generation: u64) -> Identity {
        let node = NodeId::new(name).unwrap();
        Identity::new(Boot { node, generation: Generation::from_u64(generation) }, None)
    }

    fn record(name: &str, version: u64) -> Record {
        Record {
            boot: identity(name, 1).boot().clone(),
            standing: Standing::Active,
            weight: 1,
            zone: String::new(),
            addresses: AddressList::default(),
            version,
        }
    }

    #[test]
    fn nodes_that_agree_have_the_same_digest() {
        let a = identity("a", 1);
        let b = identity("b", 1);
        let records = [record("a", 3), record("b", 4)];
        let digest_a =
            Digest::of(&a, [&Member::new(b.clone(), 7, State::Suspect)].into_iter(), records.iter());
        let digest_b = Digest::of(&b, [&Member::alive(a.clone())].into_iter(), records.iter().rev());
        assert_eq!(digest_a, digest_b, "order, incarnation and suspicion must not affect the digest");
        let down = Digest::of(&b, [&Member::down(a)].into_iter(), records.iter());
        assert_ne!(digest_b.members, down.members);
        assert_eq!(digest_b.roster, down.roster);
    }

    #[test]
    fn restart_and_new_record_version_change_the_digest() {
        let digest = |generation, version| {
            Digest::of(&identity("a", generation), std::iter::empty(), [record("a", version)].iter())
        };
        assert_ne!(digest(1, 1).members, digest(2, 1).members);
        assert_ne!(digest(1, 1).roster, digest(1, 2).roster);
    }
}
