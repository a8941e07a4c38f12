//! Decoding of CONNECT packets.

use bytes::Bytes;
use phalanx_topics::Qos;

use super::malformed::{Fault, Parsed, forbidden, malformed};
use super::properties::{self, MessageProperties, once, pair, topic};
use super::reader::Reader;
use super::{Connect, Reason, Version, Will};

/// The maximum length of a client ID in bytes. It is limited because the ID must fit into topic names.
const CLIENT_ID_BYTES_MAX: usize = 512;

/// The deviations of a client from MQTT 3.1.1.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Dialect {
    /// Whether the client speaks MQTT 3.1, which has the same packets.
    pub(super) is_v31: bool,
    /// Whether the client is a bridge. Bridges set the highest bit of the protocol level.
    pub(super) is_bridge: bool,
}

/// Reads the protocol name and level of a CONNECT packet, even if the rest of the packet has not arrived yet.
/// If the client's MQTT version is unsupported, the inner `Err` holds the MQTT version to use for the
/// refusal.
pub(super) fn version(reader: &mut Reader<'_>) -> Parsed<Result<(Version, Dialect), Version>> {
    let (name, level) = (reader.binary()?, reader.u8()?);
    let dialect = Dialect { is_v31: name == b"MQIsdp", is_bridge: level & 0x80 != 0 };
    match (name, level) {
        (b"MQTT", 4 | 0x84) | (b"MQIsdp", 3 | 0x83) => Ok(Ok((Version::V311, dialect))),
        (b"MQTT", 5) => Ok(Ok((Version::V5, dialect))),
        // Older clients understand a 3.1.1 refusal, and newer ones an MQTT 5 refusal.
        (b"MQIsdp", _) | (b"MQTT", 0..4 | 0x83) => Ok(Err(Version::V311)),
        (b"MQTT", _) => Ok(Err(Version::V5)),
        _ => malformed("the protocol name in CONNECT is not MQTT"),
    }
}

/// Reads the rest of a CONNECT, after its protocol level.
pub(super) fn read(version: Version, dialect: Dialect, reader: &mut Reader<'_>) -> Parsed<Connect> {
    let flags = reader.u8()?;
    if flags & 1 != 0 {
        return malformed("the reserved flag in CONNECT is set");
    }
    let clean_start = flags & 0x02 != 0;
    let mut connect = Connect {
        version,
        client_id: String::new(),
        clean_start,
        keep_alive: reader.u16()?,
        session_expiry: if version == Version::V5 || clean_start { 0 } else { u32::MAX },
        receive_maximum: u16::MAX,
        maximum_packet_size: None,
        topic_alias_maximum: 0,
        wants_response_information: false,
        authentication_method: None,
        user: None,
        password: None,
        will: None,
    };
    if version == Version::V5 {
        read_properties(&mut connect, reader)?;
    }
    let client_id = reader.text()?;
    if client_id.len() > CLIENT_ID_BYTES_MAX || client_id.is_empty() && dialect.is_v31 {
        let what = "the client ID is longer than 512 bytes, or is empty in MQTT 3.1";
        return Err(Fault { reason: Reason::CLIENT_ID_NOT_VALID, what });
    }
    client_id.clone_into(&mut connect.client_id);
    if flags & 0x04 != 0 {
        connect.will = Some(read_will(version, flags, reader)?);
    } else if flags & 0x38 != 0 && !dialect.is_v31 {
        return malformed("Will QoS or Will Retain is set without the Will Flag");
    }
    let (has_user, has_password) = (flags & 0x80 != 0, flags & 0x40 != 0);
    // In MQTT 3.1, the packet may end before a field whose flag is set.
    let is_omitted = |reader: &Reader<'_>| dialect.is_v31 && reader.is_empty();
    if has_user && !is_omitted(reader) {
        connect.user = Some(reader.text()?.to_owned());
    } else if has_password && !has_user && version == Version::V311 {
        return malformed("CONNECT has a password but no user name");
    }
    if has_password && !is_omitted(reader) {
        connect.password = Some(Bytes::copy_from_slice(reader.binary()?));
    }
    Ok(connect)
}

fn read_properties(connect: &mut Connect, reader: &mut Reader<'_>) -> Parsed<()> {
    let (mut session_expiry, mut receive_maximum, mut aliases) = (None, None, None);
    let (mut wants_response, mut wants_problem, mut authentication_data) = (None, None, None);
    properties::read(reader, |id, reader| match id {
        0x11 => once(&mut session_expiry, reader.u32()?),
        0x15 => once(&mut connect.authentication_method, reader.text()?.to_owned()),
        0x16 => once(&mut authentication_data, reader.binary()?),
        0x17 => once(&mut wants_problem, reader.flag()?),
        0x19 => once(&mut wants_response, reader.flag()?),
        0x21 => once(&mut receive_maximum, reader.u16()?),
        0x22 => once(&mut aliases, reader.u16()?),
        0x26 => pair(reader).map(|_| true),
        0x27 => once(&mut connect.maximum_packet_size, reader.u32()?),
        _ => Ok(false),
    })?;
    if receive_maximum == Some(0) || connect.maximum_packet_size == Some(0) {
        return forbidden("Receive Maximum or Maximum Packet Size is 0");
    }
    if authentication_data.is_some() && connect.authentication_method.is_none() {
        return forbidden("CONNECT has Authentication Data but no Authentication Method");
    }
    connect.session_expiry = session_expiry.unwrap_or(0);
    connect.receive_maximum = receive_maximum.unwrap_or(u16::MAX);
    connect.topic_alias_maximum = aliases.unwrap_or(0);
    connect.wants_response_information = wants_response.unwrap_or(false);
    Ok(())
}

fn read_will(version: Version, flags: u8, reader: &mut Reader<'_>) -> Parsed<Will> {
    let (mut parsed, mut delay) = (MessageProperties::default(), None);
    if version == Version::V5 {
        properties::read(reader, |id, reader| match id {
            0x18 => once(&mut delay, reader.u32()?),
            _ => parsed.take(id, reader),
        })?;
    }
    let Some(qos) = qos(flags >> 3) else { return malformed("the Will QoS is 3") };
    Ok(Will {
        topic: topic(reader.text()?)?,
        payload: Bytes::copy_from_slice(reader.binary()?),
        qos,
        retain: flags & 0x20 != 0,
        delay: delay.unwrap_or(0),
        expiry: parsed.expiry,
        properties: parsed.finish(),
    })
}

/// Converts the lowest two bits to a QoS. Returns `None` for the invalid value 3.
pub(super) fn qos(bits: u8) -> Option<Qos> {
    match bits & 3 {
        0 => Some(Qos::AtMostOnce),
        1 => Some(Qos::AtLeastOnce),
        2 => Some(Qos::ExactlyOnce),
        _ => None,
    }
}
