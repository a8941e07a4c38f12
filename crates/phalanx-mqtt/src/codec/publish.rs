//! Decoding and encoding of PUBLISH packets.

use bytes::{BufMut, Bytes, BytesMut};
use phalanx_topics::{Message, Properties, Qos, TopicName};

use super::connect::qos;
use super::malformed::{Fault, Parsed, forbidden, malformed};
use super::properties::{self, MessageProperties, once, topic};
use super::reader::{Reader, text};
use super::reply::{put_text, put_variable, variable_len};
use super::{Publish, Reason, Version};

/// Reads a PUBLISH up to its payload, which stays in `reader`. `last` caches the previous topic, because most
/// publishers repeat it.
pub(super) fn read(
    version: Version,
    flags: u8,
    last: &mut Option<TopicName>,
    reader: &mut Reader<'_>,
) -> Parsed<Publish> {
    let Some(qos) = qos(flags >> 1) else { return malformed("the QoS of a PUBLISH is 3") };
    let dup = flags & 0x08 != 0;
    if dup && qos == Qos::AtMostOnce {
        return malformed("a QoS 0 PUBLISH has the DUP flag set");
    }
    let name = reader.binary()?;
    let id = if qos == Qos::AtMostOnce { 0 } else { reader.packet_id()? };
    let (mut message_properties, mut alias) = (MessageProperties::default(), None);
    if version == Version::V5 {
        properties::read(reader, |id, reader| match id {
            0x0B => forbidden("a PUBLISH from a client must not have a Subscription Identifier"),
            0x23 => once(&mut alias, reader.u16()?),
            _ => message_properties.take(id, reader),
        })?;
    }
    if alias == Some(0) {
        return Err(Fault { reason: Reason::TOPIC_ALIAS_NOT_VALID, what: "the Topic Alias is 0" });
    }
    let topic = match alias {
        Some(_) if name.is_empty() => None,
        None if name.is_empty() && version == Version::V5 => {
            return forbidden("a PUBLISH has neither a topic name nor a Topic Alias");
        }
        _ => match last.as_ref().filter(|last| last.as_str().as_bytes() == name) {
            Some(last) => Some(last.clone()),
            None => last.insert(topic(text(name)?)?).clone().into(),
        },
    };
    Ok(Publish {
        id,
        dup,
        qos,
        retain: flags & 1 != 0,
        topic,
        alias,
        expiry: message_properties.expiry,
        properties: message_properties.finish(),
        payload: Bytes::new(),
    })
}

/// The fields of a PUBLISH packet to encode.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Outgoing<'a> {
    pub(crate) message: &'a Message,
    pub(crate) qos: Qos,
    pub(crate) retain: bool,
    pub(crate) dup: bool,
    /// The packet ID. Ignored for QoS 0.
    pub(crate) id: u16,
    pub(crate) subscriptions: &'a [u32],
    /// The remaining Message Expiry Interval in seconds.
    pub(crate) expiry: Option<u32>,
    /// The Topic Alias, and whether the receiver already knows it.
    pub(crate) alias: Option<(u16, bool)>,
}

/// The size from which a payload is shared between clients instead of being copied for each.
pub(crate) const SHARED_BYTES_MIN: usize = 32 << 10;

/// Appends a PUBLISH to `out`, or returns `false` if the packet would exceed `limit`. A large payload is put
/// in `tail` instead, and must be sent right after `out`.
pub(crate) fn encode_publish(
    out: &mut BytesMut,
    tail: &mut Option<Bytes>,
    version: Version,
    limit: usize,
    publish: &Outgoing<'_>,
) -> bool {
    let Outgoing { message, qos, .. } = *publish;
    let message_properties = message.properties.as_deref();
    let topic = if let Some((_, true)) = publish.alias { "" } else { message.topic.as_str() };
    let properties = if version == Version::V5 { properties_len(message_properties, publish) } else { 0 };
    let section = if version == Version::V5 { variable_len(properties) + properties } else { 0 };
    let id = if qos == Qos::AtMostOnce { 0 } else { 2 };
    let length = 2 + topic.len() + id + section + message.payload.len();
    let total = 1 + variable_len(length) + length;
    if total > limit {
        return false;
    }
    let is_shared = message.payload.len() >= SHARED_BYTES_MIN;
    out.reserve(if is_shared { total - message.payload.len() } else { total });
    out.put_u8(0x30 | u8::from(publish.dup) << 3 | (qos as u8) << 1 | u8::from(publish.retain));
    put_variable(out, length);
    put_text(out, topic);
    if qos != Qos::AtMostOnce {
        out.put_u16(publish.id);
    }
    if version == Version::V5 {
        put_variable(out, properties);
        if properties > 0 {
            put_properties(out, message_properties, publish);
        }
    }
    if is_shared {
        *tail = Some(message.payload.clone());
    } else {
        out.put_slice(&message.payload);
    }
    true
}

fn properties_len(message_properties: Option<&Properties>, publish: &Outgoing<'_>) -> usize {
    let ids = publish.subscriptions.iter().map(|id| 1 + variable_len(*id as usize)).sum::<usize>();
    let numbers = ids + publish.expiry.map_or(0, |_| 5) + publish.alias.map_or(0, |_| 3);
    let Some(message_properties) = message_properties else { return numbers };
    let user =
        message_properties.user.iter().map(|(name, value)| 5 + name.len() + value.len()).sum::<usize>();
    numbers
        + user
        + message_properties.is_text.map_or(0, |_| 2)
        + message_properties.content_type.as_ref().map_or(0, |text| 3 + text.len())
        + message_properties.response_topic.as_ref().map_or(0, |topic| 3 + topic.as_str().len())
        + message_properties.correlation.as_ref().map_or(0, |bytes| 3 + bytes.len())
}

fn put_properties(out: &mut BytesMut, message_properties: Option<&Properties>, publish: &Outgoing<'_>) {
    if let Some(seconds) = publish.expiry {
        out.put_u8(0x02);
        out.put_u32(seconds);
    }
    if let Some((alias, _)) = publish.alias {
        out.put_u8(0x23);
        out.put_u16(alias);
    }
    for id in publish.subscriptions {
        out.put_u8(0x0B);
        put_variable(out, *id as usize);
    }
    let Some(message_properties) = message_properties else { return };
    if let Some(is_text) = message_properties.is_text {
        out.put_slice(&[0x01, u8::from(is_text)]);
    }
    if let Some(text) = &message_properties.content_type {
        out.put_u8(0x03);
        put_text(out, text);
    }
    if let Some(topic) = &message_properties.response_topic {
        out.put_u8(0x08);
        put_text(out, topic.as_str());
    }
    if let Some(bytes) = &message_properties.correlation {
        out.put_u8(0x09);
        super::reply::put_binary(out, bytes);
    }
    for (name, value) in &message_properties.user {
        out.put_u8(0x26);
        put_text(out, name);
        put_text(out, value);
    }
}
