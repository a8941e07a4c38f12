//! A client-side codec for MQTT 3.1.1 and 5. It shares no code with the broker, so that their bugs cannot cancel out.

use bytes::{Buf, BufMut, Bytes, BytesMut};

/// The Keep Alive interval of every client, in seconds.
pub(super) const KEEP_ALIVE_S: u16 = 10;

/// The payload of every will.
pub(super) const OFFLINE: &str = "offline";

/// The lowest reason code that reports a failure.
pub(super) const FAILURE: u8 = 0x80;

/// The first bytes of the packets that acknowledge a message.
pub(super) const PUBACK: u8 = 0x40;
pub(super) const PUBREC: u8 = 0x50;
pub(super) const PUBREL: u8 = 0x62;
pub(super) const PUBCOMP: u8 = 0x70;

#[derive(Debug, Clone)]
pub(super) struct Publish {
    pub(super) id: u16,
    pub(super) qos: u8,
    pub(super) dup: bool,
    pub(super) retain: bool,
    pub(super) topic: String,
    pub(super) payload: String,
}

/// A packet from a client. `will` is the topic of a retained will.
#[derive(Debug)]
pub(super) enum Request<'a> {
    Connect { client: &'a str, is_persistent: bool, will: Option<&'a str> },
    Subscribe { filter: &'a str, qos: u8 },
    Publish(&'a Publish),
    Ack { kind: u8, id: u16 },
    Ping,
}

/// A packet from the broker.
#[derive(Debug)]
pub(super) enum Reply {
    ConnAck { is_present: bool, reason: u8 },
    SubAck { reason: u8 },
    Publish(Publish),
    Ack { kind: u8, id: u16, reason: u8 },
    Pong,
    Disconnect(#[expect(dead_code, reason = "the trace prints the reason code")] u8),
}

fn put_text(out: &mut Vec<u8>, text: &str) {
    out.put_u16(text.len() as u16);
    out.put_slice(text.as_bytes());
}

impl Request<'_> {
    pub(super) fn encode(&self, is_v5: bool) -> Vec<u8> {
        let no_properties: &[u8] = if is_v5 { &[0] } else { &[] };
        let mut body = Vec::new();
        let first = match *self {
            Self::Connect { client, is_persistent, will } => {
                put_text(&mut body, "MQTT");
                let flags = (u8::from(!is_persistent) << 1) | will.map_or(0, |_| 0b0010_1100);
                body.put_slice(&[4 + u8::from(is_v5), flags]);
                body.put_u16(KEEP_ALIVE_S);
                let never_expires: &[u8] = &[5, 0x11, 0xFF, 0xFF, 0xFF, 0xFF];
                body.put_slice(if is_v5 && is_persistent { never_expires } else { no_properties });
                put_text(&mut body, client);
                if let Some(topic) = will {
                    body.put_slice(no_properties);
                    put_text(&mut body, topic);
                    put_text(&mut body, OFFLINE);
                }
                0x10
            }
            Self::Subscribe { filter, qos } => {
                body.put_u16(u16::MAX);
                body.put_slice(no_properties);
                put_text(&mut body, filter);
                body.put_u8(qos);
                0x82
            }
            Self::Publish(message) => {
                put_text(&mut body, &message.topic);
                body.put_u16(message.id);
                body.put_slice(no_properties);
                body.put_slice(message.payload.as_bytes());
                0x30 | (u8::from(message.dup) << 3) | (message.qos << 1) | u8::from(message.retain)
            }
            Self::Ack { kind, id } => {
                body.put_u16(id);
                kind
            }
            Self::Ping => 0xC0,
        };
        assert!(body.len() < 128, "the Remaining Length of {self:?} should fit into one byte");
        [&[first, body.len() as u8], &body[..]].concat()
    }
}

/// Reads a Variable Byte Integer.
fn take_length(bytes: &mut impl Buf) -> Option<usize> {
    let mut length = 0;
    for shift in [0, 7, 14, 21] {
        let digit = bytes.try_get_u8().ok()?;
        length |= usize::from(digit & 0x7F) << shift;
        if digit < 0x80 {
            break;
        }
    }
    Some(length)
}

fn take_text(body: &mut Bytes, length: usize) -> Option<String> {
    String::from_utf8(body.get(..length)?.to_vec()).ok().inspect(|_| body.advance(length))
}

impl Reply {
    /// Removes the first packet from `bytes`. Returns `None` if it is incomplete, and its bytes if it is malformed.
    pub(super) fn take(bytes: &mut BytesMut, is_v5: bool) -> Option<Result<Self, Bytes>> {
        let mut rest = bytes.get(1..)?;
        let length = take_length(&mut rest).filter(|length| *length <= rest.len())?;
        let head = bytes.len() - rest.len();
        let packet = bytes.split_to(head + length).freeze();
        Some(Self::decode(packet[0], packet.slice(head..), is_v5).ok_or(packet))
    }

    fn decode(first: u8, mut body: Bytes, is_v5: bool) -> Option<Self> {
        Some(match first {
            0x20 => Self::ConnAck { is_present: *body.first()? == 1, reason: *body.get(1)? },
            0x90 => Self::SubAck { reason: *body.last()? },
            0x30..=0x3F => {
                let (qos, length) = ((first >> 1) & 3, body.try_get_u16().ok()?);
                let topic = take_text(&mut body, length.into())?;
                let id = if qos == 0 { 0 } else { body.try_get_u16().ok()? };
                let properties = if is_v5 { take_length(&mut body)? } else { 0 };
                let payload = String::from_utf8(body.get(properties..)?.to_vec()).ok()?;
                Self::Publish(Publish {
                    id,
                    qos,
                    dup: first & 8 != 0,
                    retain: first & 1 != 0,
                    topic,
                    payload,
                })
            }
            PUBACK | PUBREC | PUBREL | PUBCOMP => Self::Ack {
                kind: first,
                id: body.try_get_u16().ok()?,
                reason: body.try_get_u8().unwrap_or(0),
            },
            0xD0 => Self::Pong,
            0xE0 if is_v5 => Self::Disconnect(body.try_get_u8().unwrap_or(0)),
            _ => return None,
        })
    }
}
