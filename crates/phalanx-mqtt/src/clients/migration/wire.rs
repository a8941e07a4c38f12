//! The wire format of requests and responses about client sessions. The first byte is the format version, and
//! a released format never changes.

use bytes::Bytes;
use phalanx_base::{Boot, NodeId};
use phalanx_topics::Qos;
use serde::{Deserialize, Serialize};

use crate::clients::id_conflict::Takeovers;

/// The format version that this release writes and reads.
const FORMAT_VERSION: u8 = 1;

/// Identifies a session migration by its destination node and a number that the destination assigned.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct MigrationId {
    pub(crate) to: Boot,
    pub(crate) number: u64,
}

/// A control node's request to take over the session of an MQTT client that has connected to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Claim {
    pub(crate) migration: MigrationId,
    /// When the client connected, by the claimant's clock. Of two concurrent claims, the later one wins.
    pub(crate) unix_ms: u64,
    pub(crate) client: String,
    pub(crate) user: Option<String>,
    /// Whether the client set Clean Start, so that any existing session is discarded.
    pub(crate) is_clean: bool,
    /// Whether the node that holds the session is unreachable. If so, the backup node should restore the
    /// session from its own copy.
    pub(crate) is_lost: bool,
}

impl Claim {
    /// Returns whether this request to take over a client's session is newer than `other`. All nodes agree on
    /// this order.
    pub(crate) fn is_after(&self, other: &Self) -> bool {
        (self.unix_ms, &self.migration) > (other.unix_ms, &other.migration)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Asks whether the receiver holds the client's session, and closes the client's connection there.
    Claim(Claim),
    /// Requests a page of the session. Repeating a page number resends that page.
    ///
    /// `marks` lists the nodes that have sent a mark, which is the cut-over point in a node's message stream.
    /// The last page is not sent until all of those marks have arrived.
    Page { migration: MigrationId, page: u64, marks: Option<Vec<NodeId>> },
    /// Reports that the session has fully arrived, so the old node can delete it.
    Done(MigrationId),
    /// Asks the receiver to insert a mark into the message streams that it sends to the session's old node
    /// (`former`) and to its new node. The mark is the cut-over point: the old node forwards the messages
    /// before it, and the new node delivers those after it.
    Mark { migration: MigrationId, former: NodeId },
    /// Asks the receiver to store `mirrors`, which are backup copies of sessions that live on the node
    /// `holder`. The receiver also removes its copies for the clients in `gone`.
    Mirror { holder: Boot, mirrors: Vec<SessionMirror>, gone: Vec<String> },
    /// Asks the receiver to fetch the sessions of `clients` from `holder`, for example because `holder` is
    /// shutting down.
    Fetch { holder: Boot, clients: Vec<String> },
}

/// A backup copy of one MQTT session, or a portion of that copy, as it is sent to the backup node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SessionMirror {
    pub(crate) client: String,
    /// Whether `items` is appended to the backup copy of the session from the previous request. Otherwise, it
    /// replaces that copy.
    pub(crate) is_continuation: bool,
    pub(crate) items: Vec<Item>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reply {
    /// The responder does not hold the session, or no longer does.
    Nothing,
    /// The session has migrated to the named node.
    Moved(NodeId),
    /// A newer connection with this client ID has reached another node.
    Superseded,
    /// The responder holds the session. `unix_ms` is when the client last connected to it.
    Held { unix_ms: u64, takeovers: Option<Takeovers> },
    /// The responding node has closed the client's old connection, and holds no session for the client any
    /// more.
    Ended(Takeovers),
    /// One page of the session.
    Page { items: Vec<Item>, is_last: bool },
    /// The request was handled. For a `Mark` request, the flag says whether the node sent the mark: the
    /// cut-over point in its message stream for a migrating session.
    Done(bool),
    /// The responder has only a mirror of the session, which `holder` holds.
    MirrorOnly { holder: Boot },
    /// The backup copies of the sessions were stored. `elsewhere` lists the clients that also have a session
    /// on another node, which can happen after a network partition.
    Mirrored { elsewhere: Vec<(String, NodeId)> },
}

/// One element of a serialized session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Item {
    /// The session's identity and expiry. Always the first item.
    Session {
        user: Option<String>,
        is_open: bool,
        /// The Session Expiry Interval in seconds. If the client is offline, the field `left` holds the
        /// number of seconds until the session expires.
        expiry: u32,
        left: Option<u32>,
        /// When the client last connected, in milliseconds since the Unix epoch.
        unix_ms: u64,
    },
    /// The will, to be published unless the client reconnects within `delay` seconds.
    Will { message: Bytes, delay: u32, expiry: Option<u32> },
    Subscription {
        filter: String,
        qos: Qos,
        id: Option<u32>,
        no_local: bool,
        retain_as_published: bool,
        /// Whether the subscription's retained messages have yet to be sent.
        wants_retained: bool,
    },
    /// The packet ID of a QoS 2 message from the client that has not been released with PUBREL.
    Received(u16),
    /// A message in flight to the client. `message` is `None` if the client already has this QoS 2 message
    /// and only the PUBREL and PUBCOMP packets are outstanding.
    InFlight { id: u16, message: Option<WireDelivery> },
    /// A message queued for the client.
    Queued(WireDelivery),
}

/// A serialized delivery to one client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WireDelivery {
    pub(crate) message: Bytes,
    pub(crate) qos: Qos,
    pub(crate) ids: Vec<u32>,
    pub(crate) retain: bool,
}

pub(crate) fn encode(message: &impl Serialize) -> Bytes {
    let bytes = postcard::serialize_with_flavor(message, vec![FORMAT_VERSION]);
    bytes.expect("integers, bytes and strings always serialize").into()
}

/// Decodes the output of [`encode`]. Returns `None` if it is malformed or in a newer format.
pub(crate) fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Option<T> {
    match bytes.split_first()? {
        (&FORMAT_VERSION, body) => postcard::from_bytes(body).ok(),
        _ => None,
    }
}

/// Encodes a reply, followed by the logical time of the sender's last retained message. Releases up to 0.1.12
/// neither write nor read that time.
pub(crate) fn encode_reply(reply: &Reply, retained_time: Option<(u64, u32)>) -> Bytes {
    retained_time.map_or_else(|| encode(reply), |time| encode(&(reply, time)))
}

/// Decodes the output of [`encode_reply`].
pub(crate) fn decode_reply(bytes: &[u8]) -> Option<(Reply, Option<(u64, u32)>)> {
    let (reply, rest) = postcard::take_from_bytes(bytes.strip_prefix(&[FORMAT_VERSION])?).ok()?;
    Some((reply, postcard::from_bytes(rest).ok()))
}

#[cfg(test)]
mod tests {
    use phalanx_base::Generation;

    use super::*;

    /// A released format never changes. These are the bytes of version 0.1.5.
    #[test]
    fn encoding_matches_the_released_format() {
        let node = NodeId::new("c").unwrap();
        let to = Boot { node: node.clone(), generation: Generation::from_u64(7) };
        let migration = MigrationId { to: to.clone(), number: 2 };
        let claim = Claim {
            migration: migration.clone(),
            unix_ms: 5,
            client: "d".to_owned(),
            user: Some("u".to_owned()),
            is_clean: true,
            is_lost: false,
        };
        let requests = [
            (Request::Claim(claim), &[1, 0, 1, b'c', 7, 2, 5, 1, b'd', 1, 1, b'u', 1, 0][..]),
            (
                Request::Page { migration: migration.clone(), page: 3, marks: Some(vec![node.clone()]) },
                &[1, 1, 1, b'c', 7, 2, 3, 1, 1, 1, b'c'],
            ),
            (Request::Done(migration.clone()), &[1, 2, 1, b'c', 7, 2]),
            (Request::Mark { migration, former: node.clone() }, &[1, 3, 1, b'c', 7, 2, 1, b'c']),
            (
                Request::Mirror {
                    holder: to.clone(),
                    mirrors: vec![SessionMirror {
                        client: "d".to_owned(),
                        is_continuation: true,
                        items: vec![Item::Received(9)],
                    }],
                    gone: vec!["e".to_owned()],
                },
                &[1, 4, 1, b'c', 7, 1, 1, b'd', 1, 1, 3, 9, 1, 1, b'e'],
            ),
            (
                Request::Fetch { holder: to.clone(), clients: vec!["d".to_owned()] },
                &[1, 5, 1, b'c', 7, 1, 1, b'd'],
            ),
        ];
        for (request, bytes) in requests {
            assert_eq!(encode(&request), bytes);
            assert_eq!(decode::<Request>(bytes), Some(request));
        }
        let delivery = || WireDelivery {
            message: Bytes::from_static(b"m"),
            qos: Qos::AtLeastOnce,
            ids: vec![4],
            retain: true,
        };
        let items = [
            (
                Item::Session { user: None, is_open: true, expiry: 9, left: Some(8), unix_ms: 7 },
                &[0, 0, 1, 9, 1, 8, 7][..],
            ),
            (Item::Will { message: Bytes::from_static(b"w"), delay: 2, expiry: None }, &[1, 1, b'w', 2, 0]),
            (
                Item::Subscription {
                    filter: "a".to_owned(),
                    qos: Qos::ExactlyOnce,
                    id: None,
                    no_local: false,
                    retain_as_published: true,
                    wants_retained: false,
                },
                &[2, 1, b'a', 2, 0, 0, 1, 0],
            ),
            (Item::Received(9), &[3, 9]),
            (Item::InFlight { id: 8, message: Some(delivery()) }, &[4, 8, 1, 1, b'm', 1, 1, 4, 1]),
            (Item::Queued(delivery()), &[5, 1, b'm', 1, 1, 4, 1]),
        ];
        let page: Vec<u8> = items.iter().flat_map(|(_, bytes)| bytes.iter().copied()).collect();
        let items: Vec<Item> = items.into_iter().map(|(item, _)| item).collect();
        let replies = [
            (Reply::Nothing, vec![1, 0]),
            (Reply::Moved(node.clone()), vec![1, 1, 1, b'c']),
            (Reply::Superseded, vec![1, 2]),
            (Reply::Held { unix_ms: 5, takeovers: None }, vec![1, 3, 5, 0]),
            (Reply::Page { items, is_last: true }, [&[1, 5, 6], &page[..], &[1]].concat()),
            (Reply::Done(true), vec![1, 6, 1]),
            (Reply::MirrorOnly { holder: to }, vec![1, 7, 1, b'c', 7]),
            (
                Reply::Mirrored { elsewhere: vec![("d".to_owned(), node.clone())] },
                vec![1, 8, 1, 1, b'd', 1, b'c'],
            ),
        ];
        for (reply, bytes) in replies {
            assert_eq!(encode(&reply), bytes);
            let timed = encode_reply(&reply, Some((5, 6)));
            assert_eq!(decode_reply(&timed), Some((reply.clone(), Some((5, 6)))));
            assert_eq!(decode_reply(&bytes), Some((reply.clone(), None)));
            assert_eq!(decode::<Reply>(&timed), Some(reply));
        }
        assert_eq!(decode::<Reply>(&[2, 0]), None, "a newer format is rejected");
    }

    #[test]
    fn messages_match_the_released_vectors() {
        test_kit::check_vectors!("migration": Reply);
    }
}
