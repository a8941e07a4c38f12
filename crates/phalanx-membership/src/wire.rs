//! The datagram format of the failure detector, and its validation.
//!
//! A datagram is one byte of wire version followed by foca's packet: a header, a count-prefixed list of
//! member updates, and length-prefixed roster records. foca trusts its input, so the whole datagram is
//! decoded and validated first. foca then gets only the header and the updates, and this crate merges the
//! records.

use foca::{Codec as _, Header, Message, PostcardCodec};
use phalanx_base::NodeId;

use crate::identity::Identity;
use crate::limits::MEMBERS_MAX;
use crate::record::{Record, RecordError};

/// The maximum size of a datagram in bytes. It stays below the 1,162 bytes that QUIC can carry before it has
/// discovered the path MTU.
pub const DATAGRAM_BYTES_MAX: usize = 1_100;
/// The size of the wire version that precedes foca's packet.
pub(crate) const DATAGRAM_ENVELOPE_BYTES: usize = 1;
/// The wire version, which is the first byte of every membership message.
pub(crate) const WIRE_VERSION: u8 = 1;
/// The maximum size of a record that is piggybacked on datagrams: the space left after the longest header.
/// Larger records use the sync channel, because foca would keep them in its queue and never send them.
pub(crate) const RECORD_BROADCAST_BYTES_MAX: usize = 600;

/// A member's identity, incarnation and state in the failure detector.
pub(crate) type Member = foca::Member<Identity>;

/// The reason why a datagram was dropped.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DatagramError {
    /// The datagram is larger than [`DATAGRAM_BYTES_MAX`]. Nothing was changed.
    #[error("a datagram of {bytes} bytes exceeds the limit of {DATAGRAM_BYTES_MAX}")]
    TooLarge {
        /// The size of the datagram in bytes.
        bytes: usize,
    },
    /// The datagram is empty, or has an unknown wire version. Nothing was changed.
    #[error("a datagram has an unknown wire version; upgrade the older of the two nodes")]
    Version,
    /// The datagram is truncated, has trailing bytes or has invalid content. Nothing was changed.
    #[error("a datagram is malformed: {reason}")]
    Malformed {
        /// A description of the defect in the datagram.
        reason: &'static str,
    },
    /// The datagram names a sender other than the node that the link authenticated. Nothing was changed.
    #[error("a datagram from {from} claims to come from {claimed}; {from} is faulty or hostile")]
    Spoofed {
        /// The sender, as authenticated by the link.
        from: NodeId,
        /// The sender that the datagram names.
        claimed: NodeId,
    },
    /// The datagram contains an invalid roster record. Nothing was changed.
    #[error("a datagram contains an invalid roster record")]
    Record(#[from] RecordError),
    /// The datagram's new members do not fit into the member table, even after down members are evicted.
    /// Nothing was changed.
    #[error(
        "the members in a datagram do not fit into the member table: more than {} would be alive",
        MEMBERS_MAX
    )]
    Crowded,
    /// The failure detector rejected the datagram, possibly after applying part of it.
    #[error("the failure detector rejected a datagram: {reason}")]
    Refused {
        /// The failure detector's error message.
        reason: String,
    },
}

/// A decoded and validated datagram.
#[derive(Debug)]
pub(crate) struct Packet<'a> {
    pub(crate) header: Header<Identity>,
    pub(crate) updates: Vec<Member>,
    pub(crate) records: Vec<Record>,
    /// The encoded header and member updates, to be passed to foca.
    pub(crate) body: &'a [u8],
}

impl<'a> Packet<'a> {
    pub(crate) fn decode(datagram: &'a [u8]) -> Result<Self, DatagramError> {
        if datagram.len() > DATAGRAM_BYTES_MAX {
            return Err(DatagramError::TooLarge { bytes: datagram.len() });
        }
        let Some((&WIRE_VERSION, packet)) = datagram.split_first() else {
            return Err(DatagramError::Version);
        };

        let mut rest = packet;
        let header =
            PostcardCodec.decode_header(&mut rest).map_err(|_| malformed("cannot decode the header"))?;
        if !rest.is_empty() && matches!(header.message, Message::Announce | Message::TurnUndead) {
            return Err(malformed("unexpected data after the header"));
        }

        let updates = match header.message {
            // This crate never sends `Broadcast`. It carries only records, and would bypass the detector's
            // accounting.
            Message::Broadcast => return Err(malformed("unsupported message kind")),
            _ if rest.is_empty() => Vec::new(),
            _ => decode_updates(&mut rest)?,
        };

        let body = &packet[..packet.len() - rest.len()];
        let records = decode_records(rest)?;
        Ok(Self { header, updates, records, body })
    }

    /// Returns whether this packet is a reply to an earlier packet from its receiver. A reply shows the
    /// receiver that its own messages get through.
    pub(crate) fn is_reply(&self) -> bool {
        // `TurnUndead` does not count, because it is also sent to down members unsolicited.
        matches!(self.header.message, Message::Ack(_) | Message::ForwardedAck { .. } | Message::Feed)
    }

    /// Returns whether the packet is a `Feed` message, with which a member answers a node that has announced
    /// itself.
    pub(crate) fn is_feed(&self) -> bool {
        self.header.message == Message::Feed
    }
}

fn malformed(reason: &'static str) -> DatagramError {
    DatagramError::Malformed { reason }
}

fn take_u16(rest: &mut &[u8]) -> Option<u16> {
    let (bytes, tail) = rest.split_first_chunk()?;
    *rest = tail;
    Some(u16::from_be_bytes(*bytes))
}

fn decode_updates(rest: &mut &[u8]) -> Result<Vec<Member>, DatagramError> {
    let count = take_u16(rest).ok_or_else(|| malformed("the update count is truncated"))?;
    // Do not preallocate from the untrusted count. Each update consumes bytes of the small datagram, which
    // bounds the allocation.
    (0..count)
        .map(|_| {
            PostcardCodec.decode_member(&mut *rest).map_err(|_| malformed("cannot decode a member update"))
        })
        .collect()
}

fn decode_records(mut rest: &[u8]) -> Result<Vec<Record>, DatagramError> {
    let mut records = Vec::new();
    while !rest.is_empty() {
        let length = take_u16(&mut rest).ok_or_else(|| malformed("a record length is truncated"))?;
        let (record, tail) =
            rest.split_at_checked(usize::from(length)).ok_or_else(|| malformed("a record is truncated"))?;
        records.push(Record::decode(record)?);
        rest = tail;
    }
    Ok(records)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Standing;
    use bytes::BufMut;
    use foca::State;
    use phalanx_base::{AddressList, Boot, Generation};
    use proptest::prelude::*;

    fn boot(name: &str) -> Boot {
        Boot { node: NodeId::new(name).unwrap(), generation: Generation::from_u64(1) }
    }

    fn record() -> Record {
        let addresses = AddressList::default();
        Record {
            boot: boot("r"),
            standing: Standing::Active,
            weight: 1,
            zone: String::new(),
            addresses,
            version: 1,
        }
    }

    fn datagram(message: Message<Identity>, tail: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
        let src = Identity::new(boot("a"), None);
        let dst = Identity::new(boot("b"), None);
        let mut bytes = vec![WIRE_VERSION];
        PostcardCodec.encode_header(&Header { src, src_incarnation: 0, dst, message }, &mut bytes).unwrap();
        tail(&mut bytes);
        bytes
    }

    fn put_record(bytes: &mut Vec<u8>) {
        bytes.put_u16(record().encode().len() as u16);
        bytes.extend(record().encode());
    }

    #[test]
    fn packet_decodes_into_updates_and_records() {
        let member = Member::new(Identity::new(boot("c"), None), 3, State::Suspect);
        let bytes = datagram(Message::Gossip, |bytes| {
            bytes.put_u16(1);
            PostcardCodec.encode_member(&member, &mut *bytes).unwrap();
            put_record(bytes);
            put_record(bytes);
        });
        let packet = Packet::decode(&bytes).unwrap();
        assert_eq!((packet.updates, packet.records), (vec![member], vec![record(), record()]));
        assert_eq!(packet.body.len() + 1 + 2 * (2 + record().encode().len()), bytes.len());
    }

    #[test]
    fn malformed_datagrams_are_rejected() {
        let reason = |bytes: &[u8]| match Packet::decode(bytes) {
            Err(DatagramError::Malformed { reason }) => reason,
            other => panic!("{other:?}"),
        };
        assert_eq!(
            reason(&datagram(Message::Announce, |b| b.put_u16(0))),
            "unexpected data after the header"
        );
        assert_eq!(reason(&datagram(Message::Broadcast, put_record)), "unsupported message kind");
        assert_eq!(reason(&datagram(Message::Gossip, |b| b.put_u8(0))), "the update count is truncated");
        assert_eq!(reason(&datagram(Message::Gossip, |b| b.put_u16(1))), "cannot decode a member update");
        assert_eq!(
            reason(&datagram(Message::Gossip, |b| b.put_slice(&[0, 0, 0, 9, 1]))),
            "a record is truncated"
        );
        assert_eq!(
            reason(&datagram(Message::Gossip, |b| b.put_slice(&[0, 0, 7]))),
            "a record length is truncated"
        );
        let empty_record = datagram(Message::Gossip, |b| b.put_slice(&[0, 0, 0, 0]));
        assert_eq!(Packet::decode(&empty_record).unwrap_err(), RecordError::Malformed.into());
        assert_eq!(Packet::decode(&[]).unwrap_err(), DatagramError::Version);
        assert_eq!(Packet::decode(&[2, 0]).unwrap_err(), DatagramError::Version);
        let large = vec![WIRE_VERSION; DATAGRAM_BYTES_MAX + 1];
        assert_eq!(Packet::decode(&large).unwrap_err(), DatagramError::TooLarge { bytes: large.len() });
    }

    proptest! {
        #[test]
        fn junk_and_damaged_packets_never_panic(
            junk: Vec<u8>,
            at in any::<proptest::sample::Index>(),
            flip in 1..=u8::MAX,
            cut in any::<proptest::sample::Index>(),
        ) {
            let mut bytes = datagram(Message::Gossip, |bytes| {
                bytes.put_u16(0);
                put_record(bytes);
            });
            let at = at.index(bytes.len());
            bytes[at] ^= flip;
            bytes.truncate(cut.index(bytes.len() + 1));
            let _ = Packet::decode(&bytes);
            let _ = Packet::decode(&[&[WIRE_VERSION], junk.as_slice()].concat());
        }
    }
}
