//! Requests for the workers that have changed at a control node since an earlier listing.
//!
//! From wire version 8, a [`ChangeCursor`] may follow the body of a `List` frame. [`Changes`] then follows the body
//! of the `Listed` frame. An older node gets the plain request, and replies with the first page of its workers.
//!
//! From wire version 9, a `Listed` frame has the page, the optional changes, and an extension list for each worker.

use phalanx_base::extensions::{Extension, Extensions};
use phalanx_base::release::Release;
use phalanx_base::{Generation, NodeId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::encoding::{decode, encode};
use super::{DecodeError, Frame, Kind, List, Listed, rule};

/// The first wire version that supports cursors.
const CURSORS_SINCE: u16 = 8;

/// The first wire version in which each listed worker has an extension list.
const DETAILS_SINCE: u16 = 9;

/// The release that a listed worker has announced to its owner.
#[derive(Serialize, Deserialize)]
struct AnnouncedRelease(Release);

impl Extension for AnnouncedRelease {
    const TAG: u16 = 1;
    const IS_CRITICAL: bool = false;
}

/// The optional facts about a listed worker, for which the released [`HostedWorker`](super::HostedWorker) has no fields.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct WorkerDetails {
    pub(crate) release: Option<Release>,
}

impl WorkerDetails {
    fn encode(&self) -> Vec<u8> {
        let mut list = Extensions::default();
        if let Some(release) = self.release {
            list = list.with(&AnnouncedRelease(release)).expect("three numbers fit into a list");
        }
        list.as_bytes().to_vec()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let list = Extensions::decode(bytes).ok()?;
        Some(Self { release: list.get().ok()?.map(|AnnouncedRelease(release)| release) })
    }
}

/// A position in the change logs of one control node. The default is valid at no node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChangeCursor {
    /// The generation of the control node's process.
    pub(crate) generation: Option<Generation>,
    /// The version of each shard's log.
    pub(crate) versions: Vec<u64>,
}

/// The part of a reply that answers a cursor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Changes {
    /// The cursor for the next request. It was read no later than the workers of the reply.
    pub(crate) cursor: ChangeCursor,
    /// The changed workers that the node does not host. The reply's page has all other changed workers. If this is
    /// `None`, the node cannot list only the changes, and the page is the first of a full listing.
    pub(crate) gone: Option<Vec<NodeId>>,
}

/// A [`List`] with an optional cursor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ListRequest(pub(crate) List, pub(crate) Option<ChangeCursor>);

impl ListRequest {
    /// Encodes the request for a peer with the version `wire`. Omits a cursor that the peer would refuse.
    pub(crate) fn to_frame(&self, wire: u16) -> Frame {
        let fits = |frame: &Frame| rule(frame.kind).is_some_and(|rule| frame.body.len() <= rule.bytes_max);
        let cursor = if wire >= CURSORS_SINCE { self.1.as_ref() } else { None };
        let frame = cursor.map(|cursor| encode(Kind::List, &(&self.0, cursor)));
        frame.filter(fits).unwrap_or_else(|| encode(Kind::List, &self.0))
    }

    pub(crate) fn from_frame(frame: &Frame) -> Result<Self, DecodeError> {
        decode_with_suffix(Kind::List, frame).map(|(list, cursor)| Self(list, cursor))
    }
}

/// The reply to a [`ListRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ListReply {
    pub(crate) page: Listed,
    /// The answer to the request's cursor, if it had one.
    pub(crate) changes: Option<Changes>,
    /// One entry for each worker of the page.
    pub(crate) details: Vec<WorkerDetails>,
}

impl ListReply {
    pub(crate) fn to_frame(&self, wire: u16) -> Frame {
        if wire >= DETAILS_SINCE {
            let lists = Vec::from_iter(self.details.iter().map(WorkerDetails::encode));
            return encode(Kind::Listed, &(&self.page, &self.changes, lists));
        }
        match &self.changes {
            Some(changes) => encode(Kind::Listed, &(&self.page, changes)),
            None => encode(Kind::Listed, &self.page),
        }
    }

    pub(crate) fn from_frame(frame: &Frame, wire: u16) -> Result<Self, DecodeError> {
        if wire < DETAILS_SINCE {
            let (page, changes): (Listed, _) = decode_with_suffix(Kind::Listed, frame)?;
            return Ok(Self { details: vec![WorkerDetails::default(); page.workers.len()], page, changes });
        }

        let (page, changes, lists): (Listed, _, Vec<Vec<u8>>) = decode(Kind::Listed, &frame.body)?;
        match lists.iter().map(|list| WorkerDetails::decode(list)).collect::<Option<Vec<_>>>() {
            Some(details) if details.len() == page.workers.len() => Ok(Self { page, changes, details }),
            _ => Err(DecodeError::Body(Kind::Listed)),
        }
    }
}

fn decode_with_suffix<T: DeserializeOwned, S: DeserializeOwned>(
    kind: Kind,
    frame: &Frame,
) -> Result<(T, Option<S>), DecodeError> {
    match postcard::take_from_bytes(&frame.body).map_err(|_| DecodeError::Body(kind))? {
        (message, []) => Ok((message, None)),
        (message, suffix) => Ok((message, Some(decode(kind, suffix)?))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::Message;

    #[test]
    fn release_is_sent_only_to_a_peer_that_accepts_it() {
        let worker = postcard::from_bytes(&[&b"\x01w"[..], &[0; 32]].concat()).unwrap();
        let page = Listed { question: 7, workers: vec![worker], more: false };
        let reply = |release| ListReply {
            page: page.clone(),
            changes: None,
            details: vec![WorkerDetails { release }],
        };
        let sent = reply(Some(Release([0, 1, 15])));

        assert_eq!(sent.to_frame(8), Message::from(page.clone()).to_frame());
        assert_eq!(ListReply::from_frame(&sent.to_frame(8), 8), Ok(reply(None)));
        assert_eq!(ListReply::from_frame(&sent.to_frame(9), 9), Ok(sent.clone()));
        assert!(ListReply::from_frame(&ListReply { details: Vec::new(), ..sent }.to_frame(9), 9).is_err());
    }

    #[test]
    fn cursor_is_sent_only_to_a_peer_that_accepts_it() {
        let list = List { question: 7, after: None };
        let request = |shards| {
            let cursor =
                ChangeCursor { generation: Some(Generation::from_u64(1)), versions: vec![300; shards] };
            ListRequest(list.clone(), Some(cursor))
        };
        let plain = Message::from(list.clone()).to_frame();
        let frame = request(2).to_frame(8);
        assert_eq!(ListRequest::from_frame(&frame), Ok(request(2)));
        assert_eq!((request(2).to_frame(7), request(1_000).to_frame(8)), (plain.clone(), plain.clone()));
        assert_eq!(ListRequest::from_frame(&plain), Ok(ListRequest(list.clone(), None)));
        let truncated = Frame { body: frame.body.slice(..frame.body.len() - 1), ..frame.clone() };
        assert!(ListRequest::from_frame(&truncated).is_err());
        assert!(ListRequest::from_frame(&frame.append(&[0])).is_err());
    }

    #[test]
    fn listing_of_wire_version_9_is_stable() {
        let worker = postcard::from_bytes(&[&b"\x01w"[..], &[0; 32]].concat()).unwrap();
        let page = Listed { question: 7, workers: vec![worker], more: true };
        let released_page = postcard::to_vec(&page).unwrap();
        let cursor = ChangeCursor { generation: None, versions: vec![3] };

        for (changes, release, suffix) in [
            (None, None, &[0, 1, 0][..]),
            (None, Some(Release::V0_1_15), &[0, 1, 6, 1, 0, 3, 0, 1, 15]),
            (Some(Changes { cursor, gone: None }), None, &[1, 0, 1, 3, 0, 1, 0]),
        ] {
            let reply = ListReply { page: page.clone(), changes, details: vec![WorkerDetails { release }] };
            let frame = Frame { kind: 69, body: [&released_page, suffix].concat().into() };
            assert_eq!(reply.to_frame(9), frame);
            assert_eq!(ListReply::from_frame(&frame, 9), Ok(reply));
        }
    }
}
