//! Client-side decoding of the packets that an MQTT 5 server sends.

use bytes::{Buf, BytesMut};
use phalanx_topics::{MESSAGE_BYTES_MAX, TopicName};

use super::decoder::take_payload;
use super::malformed::{Parsed, forbidden, malformed};
use super::reader::{self, Reader};
use super::reply::AckKind;
use super::{Ack, Publish, Reason, Version, properties, publish};

/// The maximum packet size that the client accepts: the largest message plus packet overhead.
const BYTES_MAX: usize = MESSAGE_BYTES_MAX + (64 << 10);

/// A packet received from the server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ServerPacket {
    ConnAck(ConnAckFields),
    Publish(Publish),
    Ack(AckKind, Ack),
    /// A SUBACK, with its packet ID and one reason code per filter.
    SubAck(u16, Vec<Reason>),
    PingResp,
    Disconnect(Reason),
}

/// The fields of a CONNACK that the client uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ConnAckFields {
    pub(crate) session_present: bool,
    pub(crate) reason: Reason,
    /// The server's Receive Maximum: how many unacknowledged QoS 1 and 2 messages it accepts.
    pub(crate) receive_maximum: u16,
    pub(crate) packet_bytes_max: usize,
}

/// Removes the next packet from the front of `bytes`. Returns `None` if more bytes are needed, or an error
/// that describes a protocol violation.
pub(crate) fn read(
    bytes: &mut BytesMut,
    last_topic: &mut Option<TopicName>,
) -> Result<Option<ServerPacket>, &'static str> {
    next(bytes, last_topic).map_err(|fault| fault.what)
}

fn next(bytes: &mut BytesMut, last_topic: &mut Option<TopicName>) -> Parsed<Option<ServerPacket>> {
    let Some(&first) = bytes.first() else { return Ok(None) };
    let (length, head) = match reader::variable(bytes.get(1..).unwrap_or_default()) {
        Some(Some((length, digits))) => (length as usize, 1 + digits),
        Some(None) => return Ok(None),
        None => return malformed("the Remaining Length has more than four bytes"),
    };
    let total = head + length;
    if total > BYTES_MAX {
        return malformed("the packet exceeds the client's maximum packet size");
    }
    let Some(body) = bytes.get(head..total) else { return Ok(None) };
    let mut reader = Reader::new(body);
    if first >> 4 == 3 {
        let mut message = publish::read(Version::V5, first, last_topic, &mut reader)?;
        let length = reader.len();
        message.payload = take_payload(bytes, total, length);
        return Ok(Some(ServerPacket::Publish(message)));
    }
    let packet = read_control_packet(first, &mut reader)?;
    bytes.advance(total);
    Ok(Some(packet))
}

/// Reads any packet other than PUBLISH. Trailing bytes, which a newer server may add, are ignored.
fn read_control_packet(first: u8, reader: &mut Reader<'_>) -> Parsed<ServerPacket> {
    Ok(match first {
        0x20 => ServerPacket::ConnAck(connack(reader)?),
        0x40 => ServerPacket::Ack(AckKind::PubAck, ack(reader)?),
        0x50 => ServerPacket::Ack(AckKind::PubRec, ack(reader)?),
        0x62 => ServerPacket::Ack(AckKind::PubRel, ack(reader)?),
        0x70 => ServerPacket::Ack(AckKind::PubComp, ack(reader)?),
        0x90 => {
            let id = reader.packet_id()?;
            properties::skip(reader)?;
            let reasons = reader.take(reader.len())?;
            ServerPacket::SubAck(id, reasons.iter().copied().map(Reason).collect())
        }
        0xD0 => ServerPacket::PingResp,
        0xE0 => ServerPacket::Disconnect(reason(reader)?),
        _ => return forbidden("the packet type is unknown or may only be sent by clients"),
    })
}

fn reason(reader: &mut Reader<'_>) -> Parsed<Reason> {
    if reader.is_empty() { Ok(Reason::SUCCESS) } else { reader.u8().map(Reason) }
}

fn ack(reader: &mut Reader<'_>) -> Parsed<Ack> {
    Ok(Ack { id: reader.packet_id()?, reason: reason(reader)? })
}

fn connack(reader: &mut Reader<'_>) -> Parsed<ConnAckFields> {
    let mut connack = ConnAckFields {
        session_present: reader.flag()?,
        reason: Reason(reader.u8()?),
        receive_maximum: u16::MAX,
        packet_bytes_max: usize::MAX,
    };
    properties::read(reader, |id, reader| {
        match id {
            0x21 => connack.receive_maximum = reader.u16()?,
            0x27 => connack.packet_bytes_max = reader.u32()? as usize,
            0x11 => drop(reader.u32()?),
            0x13 | 0x22 => drop(reader.u16()?),
            0x24 | 0x25 | 0x28 | 0x29 | 0x2A => drop(reader.u8()?),
            0x12 | 0x15 | 0x16 | 0x1A | 0x1C | 0x1F => drop(reader.binary()?),
            0x26 => drop(properties::pair(reader)?),
            _ => return Ok(false),
        }
        Ok(true)
    })?;
    Ok(connack)
}
