//! Decoding of MQTT 5 properties.

use std::sync::Arc;

use bytes::Bytes;
use phalanx_topics::{Properties, TopicError, TopicName};

use super::Reason;
use super::malformed::{Fault, Parsed, forbidden, malformed};
use super::reader::Reader;

/// The maximum number of User Properties in one packet. It is limited because a decoded property can take ten
/// times its encoded size in memory.
pub const USER_PROPERTIES_MAX: usize = 1_000;

/// Reads a property section. `take` reads the value of each property and returns whether the packet may
/// contain it.
pub(super) fn read<'a>(
    reader: &mut Reader<'a>,
    mut take: impl FnMut(u8, &mut Reader<'a>) -> Parsed<bool>,
) -> Parsed<()> {
    let length = reader.variable()?;
    let mut section = Reader::new(reader.take(length as usize)?);
    while !section.is_empty() {
        let id = section.u8()?;
        if !take(id, &mut section)? {
            return malformed("a property is unknown or not allowed in this packet");
        }
    }
    Ok(())
}

/// Skips a property section that may contain only a Reason String and User Properties.
pub(super) fn skip(reader: &mut Reader<'_>) -> Parsed<()> {
    let mut text = None;
    read(reader, |id, reader| match id {
        0x1F => once(&mut text, reader.text()?),
        0x26 => pair(reader).map(|_| true),
        _ => Ok(false),
    })
}

/// Stores the value of a property, and fails if the property has already occurred in the packet.
pub(super) fn once<T>(slot: &mut Option<T>, value: T) -> Parsed<bool> {
    if slot.replace(value).is_some() { forbidden("a property occurs more than once") } else { Ok(true) }
}

pub(super) fn pair<'a>(reader: &mut Reader<'a>) -> Parsed<(&'a str, &'a str)> {
    Ok((reader.text()?, reader.text()?))
}

/// Parses a topic name, and maps a failure to the Topic Name Invalid reason code.
pub(super) fn topic(text: &str) -> Parsed<TopicName> {
    TopicName::new(text).map_err(|error| {
        let what = match error {
            TopicError::Empty => "a topic name is empty",
            TopicError::TooLong { .. } => "a topic name is longer than 1,024 bytes",
            TopicError::TooDeep => "a topic name has more than 32 levels",
            TopicError::Wildcard => "a topic name contains a wildcard",
            _ => "a topic name is invalid",
        };
        Fault { reason: Reason::TOPIC_NOT_VALID, what }
    })
}

/// Collects the properties of a PUBLISH or a will while they are decoded.
#[derive(Default)]
pub(super) struct MessageProperties {
    properties: Properties,
    has_any: bool,
    pub(super) expiry: Option<u32>,
}

impl MessageProperties {
    /// Reads a property that both PUBLISH packets and wills may have. Returns `false` for any other property.
    pub(super) fn take(&mut self, id: u8, reader: &mut Reader<'_>) -> Parsed<bool> {
        if id == 0x02 {
            return once(&mut self.expiry, reader.u32()?);
        }
        let ours = &mut self.properties;
        self.has_any = true;
        match id {
            0x01 => once(&mut ours.is_text, reader.flag()?),
            0x03 => once(&mut ours.content_type, reader.text()?.to_owned()),
            0x08 => once(&mut ours.response_topic, topic(reader.text()?)?),
            0x09 => once(&mut ours.correlation, Bytes::copy_from_slice(reader.binary()?)),
            0x26 if ours.user.len() == USER_PROPERTIES_MAX => Err(Fault {
                reason: Reason::QUOTA_EXCEEDED,
                what: "a message has more than 1,000 user properties",
            }),
            0x26 => {
                let (name, value) = pair(reader)?;
                ours.user.push((name.to_owned(), value.to_owned()));
                Ok(true)
            }
            _ => Ok(false),
        }
    }

    pub(super) fn finish(self) -> Option<Arc<Properties>> {
        self.has_any.then(|| Arc::new(self.properties))
    }
}
