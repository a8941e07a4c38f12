//! Splits a client's byte stream into packets.

use std::mem;

use bytes::{Buf, Bytes, BytesMut};
use phalanx_topics::{LEVELS_MAX, MESSAGE_BYTES_MAX, TopicName};

use super::connect::Dialect;
use super::malformed::{Fault, Parsed, forbidden, malformed};
use super::reader::{self, Reader};
use super::{Ack, Disconnect, Malformed, Packet, Reason, Version, connect, properties, publish, subscribe};

/// The maximum packet size in bytes before a client has been accepted.
pub const CONNECT_BYTES_MAX: usize = 64 << 10;

/// The maximum size in bytes of any packet other than PUBLISH.
pub const OTHER_BYTES_MAX: usize = 256 << 10;

/// The maximum size in bytes of a PUBLISH packet, and thus of any packet.
pub const PACKET_BYTES_MAX: usize = MESSAGE_BYTES_MAX;

/// The payload size up to which payloads are copied out of the read buffer. A larger payload can take over
/// the buffer instead.
const COPIED_BYTES_MAX: usize = 32 << 10;

/// The smallest Maximum Packet Size at which a client is sent Reason Strings.
const REASON_STRING_BYTES_MIN: u32 = 256;

/// Decodes the packets that a client sends on one connection.
#[derive(Debug, Default)]
pub struct Decoder {
    version: Option<Version>,
    dialect: Dialect,
    is_accepted: bool,
    /// The limits that are lower than those of the codec.
    packet_bytes_max: Option<usize>,
    levels_max: Option<usize>,
    allows_reason_string: bool,
    /// The topic of the client's last PUBLISH, cached to avoid parsing it again.
    last_topic: Option<TopicName>,
}

impl Decoder {
    /// Creates a decoder for a new connection.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Records that the client has been accepted, which raises the packet size limit.
    pub fn accepted(&mut self) {
        self.is_accepted = true;
    }

    /// Lowers the maximum packet size and the maximum number of topic levels for an accepted client.
    pub fn restrict(&mut self, packet_bytes_max: usize, levels_max: usize) {
        self.packet_bytes_max = Some(packet_bytes_max);
        self.levels_max = (levels_max < LEVELS_MAX).then_some(levels_max);
    }

    /// Removes the next packet from the front of `bytes`. Returns `None` if more bytes are needed.
    ///
    /// # Errors
    ///
    /// Returns [`Malformed`] if the client violated the protocol. The connection must then be closed.
    pub fn decode(&mut self, bytes: &mut BytesMut) -> Result<Option<Packet>, Malformed> {
        self.next(bytes).map_err(|Fault { reason, what }| {
            let Self { version, is_accepted, allows_reason_string, .. } = *self;
            Malformed { reason, what, version, is_accepted, allows_reason_string }
        })
    }

    fn next(&mut self, bytes: &mut BytesMut) -> Parsed<Option<Packet>> {
        let Some(&first) = bytes.first() else { return Ok(None) };
        if (first == 0x10) != self.version.is_none() {
            return forbidden("CONNECT must be the first packet and must be sent only once");
        }
        let length = match reader::variable(bytes.get(1..).unwrap_or_default()) {
            Some(Some((length, digits))) => (length as usize, 1 + digits),
            Some(None) => return Ok(None),
            None => return malformed("the Remaining Length has more than four bytes"),
        };
        let (length, head) = length;
        let total = head + length;
        if total > self.limit(first) {
            return Err(Fault {
                reason: Reason::PACKET_TOO_LARGE,
                what: "the packet exceeds the server's maximum packet size",
            });
        }
        let Some(body) = bytes.get(head..total) else { return Ok(None) };
        let mut reader = Reader::new(body);
        let Some(version) = self.version else {
            let packet = self.connect(&mut reader)?;
            bytes.advance(total);
            return Ok(Some(packet));
        };
        if first >> 4 == 3 {
            let mut publish = publish::read(version, first, &mut self.last_topic, &mut reader)?;
            if publish.topic.as_ref().is_some_and(|topic| self.is_too_deep(topic.as_str())) {
                let what = "the topic has more levels than the server allows";
                return Err(Fault { reason: Reason::TOPIC_NOT_VALID, what });
            }
            let length = reader.len();
            publish.payload = take_payload(bytes, total, length);
            return Ok(Some(Packet::Publish(publish)));
        }
        let packet = self.control_packet(version, first, &mut reader)?;
        if !reader.is_empty() {
            return malformed("the packet has trailing bytes");
        }
        bytes.advance(total);
        Ok(Some(packet))
    }

    fn control_packet(&self, version: Version, first: u8, reader: &mut Reader<'_>) -> Parsed<Packet> {
        // MQTT 3.1 sets the DUP flag when it resends a PUBREL, SUBSCRIBE or UNSUBSCRIBE.
        let first = if self.dialect.is_v31 { first & !0x08 } else { first };
        let mut packet = read_control_packet(version, first, reader)?;
        let Packet::Subscribe(subscribe) = &mut packet else { return Ok(packet) };
        for wanted in &mut subscribe.filters {
            let Ok(filter) = &wanted.filter else { continue };
            if self.dialect.is_bridge {
                // Without these options, a bridge would loop its own messages and lose the retain flag.
                (wanted.no_local, wanted.retain_as_published) = (filter.shared().is_none(), true);
            }
            if self.is_too_deep(filter.as_str()) {
                wanted.filter = Err(Reason::FILTER_NOT_VALID);
            }
        }
        Ok(packet)
    }

    fn is_too_deep(&self, topics: &str) -> bool {
        self.levels_max.is_some_and(|max| topics.split('/').count() > max)
    }

    fn limit(&self, first: u8) -> usize {
        let limit = match first >> 4 {
            _ if !self.is_accepted => return CONNECT_BYTES_MAX,
            3 => PACKET_BYTES_MAX,
            _ => OTHER_BYTES_MAX,
        };
        self.packet_bytes_max.map_or(limit, |max| max.min(limit))
    }

    fn connect(&mut self, reader: &mut Reader<'_>) -> Parsed<Packet> {
        let (version, dialect) = match connect::version(reader)? {
            Ok(protocol) => protocol,
            Err(understood) => {
                self.version = Some(understood);
                let what = "this server supports only MQTT 3.1, 3.1.1 and 5";
                return Err(Fault { reason: Reason::UNSUPPORTED_VERSION, what });
            }
        };
        (self.version, self.dialect) = (Some(version), dialect);
        let connect = connect::read(version, dialect, reader)?;
        if !reader.is_empty() {
            return malformed("the packet has trailing bytes");
        }
        self.allows_reason_string =
            connect.maximum_packet_size.is_none_or(|bytes| bytes >= REASON_STRING_BYTES_MIN);
        Ok(Packet::Connect(Box::new(connect)))
    }
}

/// Removes a packet of `total` bytes from the buffer and returns its payload, the last `length` bytes. A
/// payload can stay queued for a long time, so it must not keep a much larger buffer alive. The result
/// therefore shares its allocation with no other packet, and fills at least half of it.
pub(super) fn take_payload(bytes: &mut BytesMut, total: usize, length: usize) -> Bytes {
    let start = total - length;
    if length <= COPIED_BYTES_MAX || length < bytes.capacity() / 2 {
        let payload = Bytes::copy_from_slice(bytes.get(start..total).unwrap_or_default());
        bytes.advance(total);
        return payload;
    }
    let rest = BytesMut::from(bytes.get(total..).unwrap_or_default());
    let mut packet = mem::replace(bytes, rest);
    packet.truncate(total);
    packet.advance(start);
    packet.freeze()
}

fn read_control_packet(version: Version, first: u8, reader: &mut Reader<'_>) -> Parsed<Packet> {
    Ok(match first {
        0x40 => Packet::PubAck(ack(version, reader)?),
        0x50 => Packet::PubRec(ack(version, reader)?),
        0x62 => Packet::PubRel(ack(version, reader)?),
        0x70 => Packet::PubComp(ack(version, reader)?),
        0x82 => Packet::Subscribe(subscribe::read(version, reader)?),
        0xA2 => Packet::Unsubscribe(subscribe::read_unsubscribe(version, reader)?),
        0xC0 => Packet::PingReq,
        0xE0 => Packet::Disconnect(disconnect(version, reader)?),
        0xF0 if version == Version::V5 => {
            let reason = if reader.is_empty() { Reason::SUCCESS } else { Reason(reader.u8()?) };
            // No authentication method is supported, so the rest of the packet is ignored.
            reader.take(reader.len())?;
            Packet::Auth(reason)
        }
        0x20 | 0x90 | 0xB0 | 0xD0 => return forbidden("only servers may send this packet type"),
        _ => return malformed("the packet has an unknown type or invalid flags"),
    })
}

fn ack(version: Version, reader: &mut Reader<'_>) -> Parsed<Ack> {
    let id = reader.packet_id()?;
    let reason = reason(version, reader)?;
    if !reader.is_empty() {
        properties::skip(reader)?;
    }
    Ok(Ack { id, reason })
}

fn reason(version: Version, reader: &mut Reader<'_>) -> Parsed<Reason> {
    match (reader.is_empty(), version) {
        (true, _) => Ok(Reason::SUCCESS),
        (false, Version::V5) => Ok(Reason(reader.u8()?)),
        (false, Version::V311) => malformed("the packet has trailing bytes"),
    }
}

fn disconnect(version: Version, reader: &mut Reader<'_>) -> Parsed<Disconnect> {
    let (reason, mut session_expiry, mut text) = (reason(version, reader)?, None, None);
    if !reader.is_empty() {
        properties::read(reader, |id, reader| match id {
            0x11 => properties::once(&mut session_expiry, reader.u32()?),
            0x1F => properties::once(&mut text, reader.text()?),
            0x26 => properties::pair(reader).map(|_| true),
            _ => Ok(false),
        })?;
    }
    Ok(Disconnect { reason, session_expiry })
}
