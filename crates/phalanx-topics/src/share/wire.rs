//! The wire format of share group requests and responses. The first byte is the format version, and a
//! released format never changes.

use phalanx_base::{Boot, Generation};
use serde::{Deserialize, Serialize};

use super::group::GroupStatus;
use crate::wire::WireMessage;

/// A share group request: status reports for the sender's groups, and messages for the receiver's members.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ShareRequest<'a> {
    /// The name and generation of the sending node.
    pub(super) from: Boot,
    /// The generation of the receiving node that the request is meant for.
    pub(super) to: Generation,
    /// The epoch number that the sender assigned to the receiver when it added the receiver as a peer.
    /// Sequence numbers restart with each epoch.
    pub(super) epoch: u64,
    /// The request's sequence number within the epoch. The receiver ignores a request that arrives after a
    /// newer one.
    pub(super) request: u64,
    /// Whether the sender has received at least part of the receiver's list of share groups in this epoch.
    pub(super) knows: bool,
    /// Whether this request starts a new group list that replaces all earlier reports.
    pub(super) is_reset: bool,
    /// Whether this request carries the last part of the sender's list of share groups.
    pub(super) is_all: bool,
    /// The version number of the status reports in `groups`. The sender takes it from one counter for both
    /// its requests and its responses.
    pub(super) version: u64,
    #[serde(borrow)]
    pub(super) groups: Vec<GroupReport<'a>>,
    /// The sequence number of the batch in `entries`. A batch is resent with the same number until it is
    /// acknowledged.
    pub(super) batch: u64,
    #[serde(borrow)]
    pub(super) entries: Vec<BatchEntry<'a>>,
}

/// A report of one group's status on the sending node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct GroupReport<'a> {
    group: &'a str,
    connected: Option<u32>,
    ready: u32,
    capacity: u32,
}

/// A message in a batch, for a member of the named group.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct BatchEntry<'a> {
    /// The message's index in the batch.
    pub(super) index: u32,
    pub(super) group: &'a str,
    #[serde(borrow)]
    pub(super) message: WireMessage<'a>,
}

/// The response to a [`ShareRequest`].
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ShareResponse<'a> {
    /// The generation of the responding node. That node ignores requests that are meant for another of its
    /// generations.
    pub(super) boot: Generation,
    /// Whether the responder recognized the sender and accepted the request. If not, it processed nothing.
    pub(super) is_known: bool,
    /// Whether the responding node has received at least part of the requesting node's list of share groups
    /// in the current epoch.
    pub(super) knows: bool,
    /// The positions in the request's batch of the messages that were refused because no group member was
    /// ready. All other messages were accepted.
    pub(super) refused: Vec<u32>,
    /// The version number of the status reports in `groups`. The sender takes it from one counter for both
    /// its requests and its responses.
    pub(super) version: u64,
    /// The current status of the groups that the batch addressed.
    #[serde(borrow)]
    pub(super) groups: Vec<GroupReport<'a>>,
}

impl<'a> GroupReport<'a> {
    pub(super) fn new(group: &'a str, status: GroupStatus) -> Self {
        let GroupStatus { connected, ready, capacity } = status;
        Self { group, connected, ready, capacity }
    }

    pub(super) fn group(&self) -> &'a str {
        self.group
    }

    pub(super) fn status(&self) -> GroupStatus {
        GroupStatus { connected: self.connected, ready: self.ready, capacity: self.capacity }
    }
}

#[cfg(test)]
mod tests {
    use phalanx_base::NodeId;

    use super::*;
    use crate::message::Message;
    use crate::topic::TopicName;
    use crate::wire::{decode, encode};

    /// Nodes of all later versions must be able to decode these bytes.
    #[test]
    fn encoding_matches_the_released_format() {
        let now = crate::samples::now();
        let message = Message::new(TopicName::new("a").unwrap(), "hi");
        let report =
            GroupReport::new("$share/g/a", GroupStatus { connected: Some(3), ready: 2, capacity: 40 });
        let request = ShareRequest {
            from: Boot { node: NodeId::new("c").unwrap(), generation: Generation::from_u64(7) },
            to: Generation::from_u64(8),
            epoch: 2,
            request: 5,
            knows: false,
            is_reset: true,
            is_all: false,
            version: 9,
            groups: vec![report],
            batch: 4,
            entries: vec![BatchEntry {
                index: 6,
                group: "$share/g/a",
                message: WireMessage::new(now, &message),
            }],
        };
        let bytes = encode(&request);
        let name = b"$share/g/a";
        let expected = [
            &[1, 1, b'c', 7, 8, 2, 5, 0, 1, 0, 9, 1, 10][..],
            name,
            &[1, 3, 2, 40, 4, 1, 6, 10],
            name,
            &[1, b'a', 2, b'h', b'i', 0, 0, 0, 0],
        ];
        assert_eq!(bytes, expected.concat());
        let read: ShareRequest<'_> = decode(&bytes).unwrap();
        assert_eq!((read.groups, read.entries[0].index), (vec![report], 6));
        let response = ShareResponse {
            boot: Generation::from_u64(8),
            is_known: true,
            knows: true,
            refused: vec![6],
            version: 3,
            groups: vec![report],
        };
        let bytes = encode(&response);
        assert_eq!(bytes, [&[1, 8, 1, 1, 1, 6, 3, 1, 10][..], name, &[1, 3, 2, 40]].concat());
        assert_eq!(decode::<ShareResponse<'_>>(&bytes), Some(response));
    }
}
