//! Sync messages, which carry a node's full membership state on a reliable, ordered channel.
//!
//! Gossip is fast, but a node misses the updates that are sent while it is cut off. Two nodes therefore
//! exchange their full state when they connect. Random pairs also compare digests periodically, and exchange
//! their state if they differ. This anti-entropy repairs any gap, whatever its cause.

use bytes::Bytes;
use foca::State;
use phalanx_base::NodeId;
use serde::{Deserialize, Serialize};

use crate::digest::Digest;
use crate::identity::Identity;
use crate::limits::{MEMBERS_MAX, ROSTER_NODES_MAX};
use crate::record::{RECORD_BYTES_MAX, Record, RecordError};
use crate::wire::{Member, WIRE_VERSION};

/// The maximum size of a sync message in bytes: 128 records of the maximum size. A larger state is split into
/// several messages.
pub const SYNC_BYTES_MAX: usize = 128 * RECORD_BYTES_MAX;
/// The space reserved in a sync message for its version, sender, flag and lengths.
const SYNC_ENVELOPE_BYTES: usize = 1_024;

/// The reason why a sync message was dropped. After [`Refused`](Self::Refused), part of the message may have
/// been applied. After any other error, nothing has changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SyncError {
    /// The message is larger than [`SYNC_BYTES_MAX`].
    #[error("a sync message of {bytes} bytes exceeds the limit of {SYNC_BYTES_MAX}")]
    TooLarge {
        /// The size of the message in bytes.
        bytes: usize,
    },
    /// The message is empty, or has an unknown wire version.
    #[error("a sync message has an unknown wire version; upgrade the older of the two nodes")]
    Version,
    /// The message cannot be decoded.
    #[error("a sync message is malformed")]
    Malformed,
    /// The message names a sender other than the node that the link authenticated.
    #[error("a sync message from {from} claims to come from {claimed}; {from} is faulty or hostile")]
    Spoofed {
        /// The sender, as authenticated by the link.
        from: NodeId,
        /// The sender that the message names.
        claimed: NodeId,
    },
    /// The message has more members or records than a node can hold.
    #[error("a sync message names more than {MEMBERS_MAX} members or {ROSTER_NODES_MAX} records")]
    TooMany,
    /// The message contains an invalid roster record.
    #[error("a sync message contains an invalid roster record")]
    Record(#[from] RecordError),
    /// The message's new members do not fit into the member table, even after down members are evicted.
    #[error(
        "the members in a sync message do not fit into the member table: more than {MEMBERS_MAX} would \
         be alive"
    )]
    Crowded,
    /// The failure detector rejected the message, possibly after applying part of it.
    #[error("the failure detector rejected a sync message: {reason}")]
    Refused {
        /// The failure detector's error message.
        reason: String,
    },
}

/// A message on the sync channel.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SyncMessage {
    /// The sender's membership state, or a part of it.
    Exchange(Exchange),
    /// A digest of the sender's state. A receiver whose digest differs replies with an exchange.
    Digest {
        /// The sender's identity without its address, which the receiver does not use.
        sender: Identity,
        digest: Digest,
    },
}

/// A node's members and roster records, or a part of them, as sent in a push-pull exchange.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Exchange {
    pub(crate) sender: Identity,
    /// The sender's incarnation number. A member that is suspected of having failed refutes the suspicion by
    /// replying with a higher number.
    pub(crate) incarnation: u16,
    /// Whether the receiver should reply with its full state.
    pub(crate) reply_wanted: bool,
    /// The members in the sender's failure detector, including down ones but not the sender.
    pub(crate) members: Vec<Member>,
    pub(crate) records: Vec<Record>,
}

impl SyncMessage {
    pub(crate) fn sender(&self) -> &Identity {
        match self {
            Self::Exchange(exchange) => &exchange.sender,
            Self::Digest { sender, .. } => sender,
        }
    }

    /// Returns whether the message lists `identity` as alive.
    pub(crate) fn lists_as_alive(&self, identity: &Identity) -> bool {
        let is_known = |member: &Member| member.id() == identity && member.state() == State::Alive;
        matches!(self, Self::Exchange(exchange) if exchange.members.iter().any(is_known))
    }

    pub(crate) fn decode(message: &[u8]) -> Result<Self, SyncError> {
        if message.len() > SYNC_BYTES_MAX {
            return Err(SyncError::TooLarge { bytes: message.len() });
        }
        let Some((&WIRE_VERSION, body)) = message.split_first() else {
            return Err(SyncError::Version);
        };
        let (message, rest) = postcard::take_from_bytes::<Self>(body).map_err(|_| SyncError::Malformed)?;
        if !rest.is_empty() {
            return Err(SyncError::Malformed);
        }
        if let Self::Exchange(exchange) = &message {
            exchange.check()?;
        }
        Ok(message)
    }

    pub(crate) fn encode(&self) -> Bytes {
        let bytes = postcard::serialize_with_flavor(self, vec![WIRE_VERSION]);
        bytes.expect("postcard can encode every field of a sync message").into()
    }
}

impl Exchange {
    fn check(&self) -> Result<(), SyncError> {
        if self.members.len() > MEMBERS_MAX || self.records.len() > ROSTER_NODES_MAX {
            return Err(SyncError::TooMany);
        }
        Ok(self.records.iter().try_for_each(Record::check)?)
    }

    fn new(sender: &Identity, incarnation: u16, members: Vec<Member>) -> Self {
        Self { sender: sender.clone(), incarnation, reply_wanted: false, members, records: Vec::new() }
    }

    fn encode(self) -> Bytes {
        SyncMessage::Exchange(self).encode()
    }

    /// Encodes the state into as few messages as possible, each within [`SYNC_BYTES_MAX`]. Only the last one
    /// requests a reply, so that the peer has merged everything before it replies.
    pub(crate) fn encode_all(
        sender: &Identity,
        incarnation: u16,
        reply_wanted: bool,
        members: Vec<Member>,
        records: impl IntoIterator<Item = Record>,
    ) -> Vec<Bytes> {
        // All members fit into the first message: `MEMBERS_MAX` identities are far below the limit.
        let mut remaining = SYNC_BYTES_MAX - SYNC_ENVELOPE_BYTES - MEMBERS_MAX * MEMBER_BYTES_MAX;
        let mut chunk = Self::new(sender, incarnation, members);
        let mut messages = Vec::new();
        for record in records {
            let bytes = record.encode().len();
            if bytes > remaining {
                let full = std::mem::replace(&mut chunk, Self::new(sender, incarnation, Vec::new()));
                messages.push(full.encode());
                remaining = SYNC_BYTES_MAX - SYNC_ENVELOPE_BYTES;
            }
            remaining = remaining.saturating_sub(bytes);
            chunk.records.push(record);
        }
        chunk.reply_wanted = reply_wanted;
        messages.push(chunk.encode());
        messages
    }
}

/// The maximum size of an encoded member in bytes: its node ID, the longest address and a few integers.
const MEMBER_BYTES_MAX: usize = NodeId::LENGTH_MAX + phalanx_base::Address::LENGTH_MAX + 32;

const _: () =
    assert!(SYNC_BYTES_MAX > SYNC_ENVELOPE_BYTES + MEMBERS_MAX * MEMBER_BYTES_MAX + RECORD_BYTES_MAX);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Standing;
    use phalanx_base::{AddressList, Boot, Generation};
    use proptest::prelude::*;

    fn boot(name: &str) -> Boot {
        Boot { node: NodeId::new(name).unwrap(), generation: Generation::from_u64(u64::MAX) }
    }

    fn record(name: &str, addresses: usize) -> Record {
        let long =
            |n: usize| format!("{}.{}.{n}.example:7000", "h".repeat(50), "h".repeat(30)).parse().unwrap();
        let addresses = AddressList::new((0..addresses).map(long)).unwrap();
        Record {
            boot: boot(name),
            standing: Standing::Active,
            weight: 1,
            zone: String::new(),
            addresses,
            version: 1,
        }
    }

    fn exchange(message: Result<SyncMessage, SyncError>) -> Exchange {
        match message {
            Ok(SyncMessage::Exchange(exchange)) => exchange,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn largest_roster_is_split_and_only_the_last_message_requests_a_reply() {
        let longest = format!("{}.{}.{}.{}", "a".repeat(60), "b".repeat(60), "c".repeat(60), "d".repeat(60));
        let address = format!("{longest}:65535;transport=quic").parse().unwrap();
        let name = |n: usize| format!("{n:064}");
        let member = |n| {
            let identity = Identity::new(boot(&name(n)), Some(&address).cloned());
            Member::new(identity, u16::MAX, State::Down)
        };
        let sender = Identity::new(boot("me"), None);
        let records: Vec<Record> = (0..ROSTER_NODES_MAX).map(|n| record(&name(n), 16)).collect();
        assert!(records.iter().all(|record| record.check().is_ok()));
        let messages =
            Exchange::encode_all(&sender, 0, true, (0..MEMBERS_MAX).map(member).collect(), records.clone());
        assert!(messages.len() > 1);
        let chunks: Vec<Exchange> =
            messages.iter().map(|message| exchange(SyncMessage::decode(message))).collect();
        let reply_wanted: Vec<bool> = chunks.iter().map(|chunk| chunk.reply_wanted).collect();
        assert_eq!(reply_wanted.iter().filter(|reply_wanted| **reply_wanted).count(), 1);
        assert_eq!(reply_wanted.last(), Some(&true));
        assert_eq!(chunks.iter().map(|chunk| chunk.members.len()).sum::<usize>(), MEMBERS_MAX);
        assert_eq!(chunks.into_iter().flat_map(|chunk| chunk.records).collect::<Vec<_>>(), records);
    }

    #[test]
    fn invalid_sync_messages_give_typed_errors() {
        let sender = Identity::new(boot("me"), None);
        let with = |members: usize, records: Vec<Record>| {
            let member = Member::alive(sender.clone());
            Exchange { records, ..Exchange::new(&sender, 0, vec![member; members]) }.encode()
        };
        assert_eq!(SyncMessage::decode(&with(MEMBERS_MAX + 1, vec![])), Err(SyncError::TooMany));
        let heavy = Record { weight: 65, ..record("r", 0) };
        assert!(matches!(SyncMessage::decode(&with(0, vec![heavy])), Err(SyncError::Record(_))));
        assert_eq!(SyncMessage::decode(&[]), Err(SyncError::Version));
        assert_eq!(
            SyncMessage::decode(&[&with(0, vec![]), [0].as_slice()].concat()),
            Err(SyncError::Malformed)
        );
        let large = vec![WIRE_VERSION; SYNC_BYTES_MAX + 1];
        assert_eq!(SyncMessage::decode(&large), Err(SyncError::TooLarge { bytes: large.len() }));
    }

    proptest! {
        #[test]
        fn junk_and_damaged_messages_never_panic(
            junk: Vec<u8>,
            at in any::<proptest::sample::Index>(),
            flip in 1..=u8::MAX,
        ) {
            let sender = Identity::new(boot("me"), None);
            let members = vec![Member::alive(sender.clone())];
            let mut bytes = Exchange::encode_all(&sender, 0, true, members, [record("r", 2)])[0].to_vec();
            let at = at.index(bytes.len());
            bytes[at] ^= flip;
            let _ = SyncMessage::decode(&bytes);
            let _ = SyncMessage::decode(&[&[WIRE_VERSION], junk.as_slice()].concat());
        }
    }
}
