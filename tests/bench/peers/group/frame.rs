//! The carrier's wire format: UDP packets and length-prefixed TCP frames.

use std::io;

use bytes::Bytes;
use phalanx_base::{Boot, Generation, NodeId};
use phalanx_membership::{DATAGRAM_BYTES_MAX, SYNC_BYTES_MAX};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The maximum packet size: one byte for the kind, plus the largest datagram.
pub(super) const PACKET_BYTES_MAX: usize = 1 + DATAGRAM_BYTES_MAX;

const HELLO: u8 = 0;
const WELCOME: u8 = 1;
const GOSSIP: u8 = 2;

/// A UDP packet between two members.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Packet<'a> {
    /// A request for a link, with the sender's name and generation.
    Hello(Boot),
    /// The response to `Hello`, which establishes the link.
    Welcome(Boot),
    /// A datagram of the membership protocol.
    Gossip(&'a [u8]),
}

impl<'a> Packet<'a> {
    /// Decodes a packet, or returns `None` if it is malformed.
    pub(super) fn decode(packet: &'a [u8]) -> Option<Self> {
        match packet.split_first()? {
            (&HELLO, body) => Some(Self::Hello(decode_boot(body)?)),
            (&WELCOME, body) => Some(Self::Welcome(decode_boot(body)?)),
            (&GOSSIP, body) => Some(Self::Gossip(body)),
            _ => None,
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let with_boot = |kind, boot: &Boot| {
            let mut packet = vec![kind];
            packet.extend(boot.generation.as_u64().to_be_bytes());
            packet.extend(boot.node.as_str().as_bytes());
            packet
        };
        match self {
            Self::Hello(boot) => with_boot(HELLO, boot),
            Self::Welcome(boot) => with_boot(WELCOME, boot),
            Self::Gossip(body) => [&[GOSSIP], *body].concat(),
        }
    }
}

fn decode_boot(body: &[u8]) -> Option<Boot> {
    let (generation, node) = body.split_first_chunk()?;
    let node: NodeId = std::str::from_utf8(node).ok()?.parse().ok()?;
    Some(Boot { node, generation: Generation::from_u64(u64::from_be_bytes(*generation)) })
}

/// Writes `body` as one length-prefixed frame.
pub(super) async fn write(stream: &mut (impl AsyncWrite + Unpin), body: &[u8]) -> io::Result<()> {
    let length = u32::try_from(body.len()).map_err(io::Error::other)?;
    // Use one write, because two would produce two TCP segments.
    stream.write_all(&[&length.to_be_bytes(), body].concat()).await
}

/// Reads one length-prefixed frame. End of stream is an error.
pub(super) async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Bytes> {
    let length = stream.read_u32().await? as usize;
    if length > SYNC_BYTES_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await?;
    Ok(body.into())
}
