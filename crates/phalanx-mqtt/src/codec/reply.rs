//! Encoding of the server's packets other than PUBLISH.

use bytes::{BufMut, BytesMut};

use super::{Reason, Version};

pub(super) fn variable_len(value: usize) -> usize {
    match value {
        0..0x80 => 1,
        0x80..0x4000 => 2,
        0x4000..0x20_0000 => 3,
        _ => 4,
    }
}

/// Writes a Variable Byte Integer. `value` must be below 2^28, as all lengths here are.
pub(super) fn put_variable(out: &mut BytesMut, mut value: usize) {
    while value >= 0x80 {
        out.put_u8(value as u8 | 0x80);
        value >>= 7;
    }
    out.put_u8(value as u8);
}

pub(super) fn put_text(out: &mut BytesMut, text: &str) {
    put_binary(out, text.as_bytes());
}

/// Writes bytes with a two-byte length prefix. Data from other nodes may be longer than the prefix allows,
/// and is then truncated.
pub(super) fn put_binary(out: &mut BytesMut, bytes: &[u8]) {
    let bytes = bytes.get(..usize::from(u16::MAX)).unwrap_or(bytes);
    out.put_u16(bytes.len() as u16);
    out.put_slice(bytes);
}

/// The type of an acknowledgement packet in a QoS 1 or 2 exchange. The value is the packet's first byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(clippy::enum_variant_names, reason = "these are the names in the MQTT specification")]
pub(crate) enum AckKind {
    /// Acknowledges a QoS 1 PUBLISH.
    PubAck = 0x40,
    /// Acknowledges a QoS 2 PUBLISH.
    PubRec = 0x50,
    /// Responds to a PUBREC.
    PubRel = 0x62,
    /// Responds to a PUBREL.
    PubComp = 0x70,
}

pub(crate) fn ack(out: &mut BytesMut, version: Version, kind: AckKind, id: u16, reason: Reason) {
    let [high, low] = id.to_be_bytes();
    if out.capacity() == 0 {
        // Allocate exactly four bytes. Most acknowledgements are sent alone, and a full buffer converts to
        // `Bytes` without another allocation.
        *out = BytesMut::with_capacity(4);
    }
    if version == Version::V311 || reason == Reason::SUCCESS {
        out.put_slice(&[kind as u8, 2, high, low]);
    } else {
        out.put_slice(&[kind as u8, 3, high, low, reason.0]);
    }
}

pub(crate) fn ping_response(out: &mut BytesMut) {
    out.put_slice(&[0xD0, 0]);
}

/// Encodes a SUBACK with the granted QoS or a failure code for each filter.
pub(crate) fn suback(out: &mut BytesMut, version: Version, id: u16, reasons: &[Reason]) {
    let section = usize::from(version == Version::V5);
    out.put_u8(0x90);
    put_variable(out, 2 + section + reasons.len());
    out.put_u16(id);
    out.put_bytes(0, section);
    let code = |reason: &Reason| if version == Version::V311 { reason.0.min(0x80) } else { reason.0 };
    out.extend(reasons.iter().map(code));
}

/// Encodes an UNSUBACK with a reason code for each filter. MQTT 3.1.1 omits the codes.
pub(crate) fn unsuback(out: &mut BytesMut, version: Version, id: u16, reasons: &[Reason]) {
    let reasons = if version == Version::V5 { reasons } else { &[] };
    let section = usize::from(version == Version::V5);
    out.put_u8(0xB0);
    put_variable(out, 2 + section + reasons.len());
    out.put_u16(id);
    out.put_bytes(0, section);
    out.extend(reasons.iter().map(|reason| reason.0));
}

/// Encodes a DISCONNECT. Writes nothing for MQTT 3.1.1, where servers do not send this packet.
pub(crate) fn disconnect(out: &mut BytesMut, version: Version, reason: Reason, text: Option<&str>) {
    if version == Version::V311 {
        return;
    }
    let properties = text.map_or(0, |text| 3 + text.len());
    out.put_u8(0xE0);
    put_variable(out, 1 + variable_len(properties) + properties);
    out.put_u8(reason.0);
    put_variable(out, properties);
    put_reason(out, text);
}

fn put_reason(out: &mut BytesMut, text: Option<&str>) {
    if let Some(text) = text {
        out.put_u8(0x1F);
        put_text(out, text);
    }
}

/// The fields of the CONNACK for an accepted client.
#[derive(Debug, Clone, Default)]
pub(crate) struct ConnAck {
    pub(crate) session_present: bool,
    pub(crate) session_expiry: Option<u32>,
    pub(crate) receive_maximum: u16,
    pub(crate) maximum_packet_size: u32,
    pub(crate) topic_alias_maximum: u16,
    pub(crate) assigned_id: Option<String>,
    pub(crate) keep_alive: Option<u16>,
    pub(crate) response_information: Option<String>,
}

pub(crate) fn connack(out: &mut BytesMut, version: Version, fields: &ConnAck) {
    if version == Version::V311 {
        out.put_slice(&[0x20, 2, u8::from(fields.session_present), 0]);
        return;
    }
    let mut section = BytesMut::new();
    if let Some(seconds) = fields.session_expiry {
        section.put_u8(0x11);
        section.put_u32(seconds);
    }
    section.put_u8(0x21);
    section.put_u16(fields.receive_maximum);
    section.put_u8(0x27);
    section.put_u32(fields.maximum_packet_size);
    section.put_u8(0x22);
    section.put_u16(fields.topic_alias_maximum);
    if let Some(id) = &fields.assigned_id {
        section.put_u8(0x12);
        put_text(&mut section, id);
    }
    if let Some(seconds) = fields.keep_alive {
        section.put_u8(0x13);
        section.put_u16(seconds);
    }
    if let Some(text) = &fields.response_information {
        section.put_u8(0x1A);
        put_text(&mut section, text);
    }
    // Shared Subscription Available.
    section.put_slice(&[0x2A, 1]);
    out.put_u8(0x20);
    put_variable(out, 2 + variable_len(section.len()) + section.len());
    out.put_slice(&[u8::from(fields.session_present), 0]);
    put_variable(out, section.len());
    out.put_slice(&section);
}

/// Encodes a CONNACK that refuses a connection. MQTT 3.1.1 has only five refusal codes. If none of them
/// matches `reason`, nothing is written for a client of that version.
pub(crate) fn refusal(out: &mut BytesMut, version: Version, reason: Reason, text: Option<&str>) {
    if version == Version::V5 {
        let properties = text.map_or(0, |text| 3 + text.len());
        out.put_u8(0x20);
        put_variable(out, 2 + variable_len(properties) + properties);
        out.put_slice(&[0, reason.0]);
        put_variable(out, properties);
        put_reason(out, text);
        return;
    }
    let code = match reason {
        Reason::UNSUPPORTED_VERSION => 1,
        Reason::CLIENT_ID_NOT_VALID => 2,
        Reason::SERVER_UNAVAILABLE
        | Reason::SERVER_BUSY
        | Reason::SERVER_SHUTTING_DOWN
        | Reason::QUOTA_EXCEEDED => 3,
        Reason::BAD_CREDENTIALS => 4,
        Reason::NOT_AUTHORIZED => 5,
        _ => return,
    };
    out.put_slice(&[0x20, 2, 0, code]);
}
