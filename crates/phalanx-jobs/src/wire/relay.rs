//! The header of a stream that one control node relays between two others.

use phalanx_base::{Boot, NodeId};
use serde::{Deserialize, Serialize};

use super::encoding::{decode, encode};
use super::{Frame, Kind};

/// The first wire version whose control nodes relay streams and accept relayed ones.
pub(crate) const RELAYS_SINCE: u16 = 8;

/// The first byte of a relay header. A relay header is sent as a frame of [`Kind::Opening`], so this byte
/// tells it apart from an [`Opening`](super::Opening), which never starts with it.
const TAG: u8 = 0x7f;

/// The header that precedes the [`Opening`](super::Opening) of a relayed stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RelayHeader {
    /// Sent by the node that opens the stream. It asks the relay to connect the stream to the given control
    /// node.
    To(NodeId),
    /// Identifies the node at the far end of the relayed stream. The relay sends this header to the target,
    /// and the target answers with a `From` header that identifies itself.
    From {
        boot: Boot,
        /// The wire version of the link between the far end and the relay.
        wire: u16,
    },
}

impl RelayHeader {
    pub(crate) fn to_frame(&self) -> Frame {
        encode(Kind::Opening, &(TAG, self))
    }

    /// Decodes a relay header. Returns `None` if the frame is not one.
    pub(crate) fn from_frame(frame: &Frame) -> Option<Self> {
        if frame.kind != Kind::Opening as u8 {
            return None;
        }
        let body = frame.body.strip_prefix(&[TAG])?;
        decode(Kind::Opening, body).ok()
    }
}

#[cfg(test)]
mod tests {
    use phalanx_base::Generation;

    use super::*;
    use crate::wire::Opening;

    #[test]
    fn the_wire_format_is_pinned_and_distinct_from_openings() {
        let node = NodeId::new("c1").unwrap();
        let boot = Boot { node: node.clone(), generation: Generation::from_u64(5) };
        for (header, bytes) in [
            (RelayHeader::To(node), &b"\x7f\x00\x02c1"[..]),
            (RelayHeader::From { boot, wire: 8 }, b"\x7f\x01\x02c1\x05\x08"),
        ] {
            let frame = header.to_frame();
            assert_eq!(frame.body, bytes);
            assert_eq!(RelayHeader::from_frame(&frame), Some(header));
            assert!(Opening::from_frame(&frame).is_err());
        }
        assert_eq!(RelayHeader::from_frame(&Opening::Peer.to_frame()), None);
    }
}
