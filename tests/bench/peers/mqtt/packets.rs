//! A minimal MQTT 3.1.1 codec. It parses as little as possible, because the clients compete with the broker
//! for CPU time.

use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

use crate::Failure;

/// The payload size. A payload starts with the publisher's index and the batch's slot.
const PAYLOAD_BYTES: usize = 64;

/// The keep-alive interval in seconds. It is longer than a run, because QoS 0 subscribers never send
/// anything.
const KEEP_ALIVE: u16 = 3_600;

const CONNECT: u8 = 0x10;
const CONNACK: u8 = 0x20;
const PUBLISH: u8 = 0x30;
const PUBACK: u8 = 0x40;
const SUBSCRIBE: u8 = 0x82;
const SUBACK: u8 = 0x90;

/// The largest body length that fits in one byte of MQTT's "remaining length" field.
const LENGTH_MAX: usize = 127;

fn packet(kind: u8, fields: &[&[u8]]) -> Result<Vec<u8>, Failure> {
    let body = fields.concat();
    if body.len() > LENGTH_MAX {
        return Err("the packet is too long for a one-byte length".into());
    }
    Ok([&[kind, body.len() as u8], &body[..]].concat())
}

/// Encodes a length-prefixed string. [`packet`] enforces the length limit.
fn text(text: &str) -> Vec<u8> {
    [&[0, text.len() as u8], text.as_bytes()].concat()
}

/// Encodes a CONNECT packet that requests a persistent or a clean session.
pub(super) fn connect(client: &str, is_persistent: bool) -> Result<Vec<u8>, Failure> {
    let flags = if is_persistent { 0 } else { 0b10 };
    packet(CONNECT, &[&text("MQTT"), &[4, flags], &KEEP_ALIVE.to_be_bytes(), &text(client)])
}

pub(super) fn subscribe(filter: &str, qos: u8) -> Result<Vec<u8>, Failure> {
    packet(SUBSCRIBE, &[&[0, 1], &text(filter), &[qos]])
}

/// Encodes a PUBLISH packet. `id` is ignored at QoS 0.
pub(super) fn publish(topic: &str, qos: u8, id: u16, publisher: u32, slot: u32) -> Result<Vec<u8>, Failure> {
    let id = id.to_be_bytes();
    let rest = [0; PAYLOAD_BYTES - 8];
    let id = if qos == 0 { &[][..] } else { &id[..] };
    let payload = [&publisher.to_be_bytes()[..], &slot.to_be_bytes(), &rest];
    packet(PUBLISH | qos << 1, &[&text(topic), id, &payload.concat()])
}

pub(super) fn acknowledge(id: u16) -> [u8; 4] {
    let [high, low] = id.to_be_bytes();
    [PUBACK, 2, high, low]
}

/// A packet from the broker.
#[derive(Debug, PartialEq)]
pub(super) enum BrokerPacket {
    /// A PUBLISH packet. It has an ID if it must be acknowledged.
    Message { publisher: u32, slot: u32, id: Option<u16> },
    /// A PUBACK for one of this client's messages.
    Acknowledged { id: u16 },
    /// A successful CONNACK or SUBACK.
    Accepted,
}

fn read_u16(bytes: &[u8]) -> Option<u16> {
    Some(u16::from_be_bytes(bytes.first_chunk().copied()?))
}

fn read_u32(bytes: &[u8]) -> Option<u32> {
    Some(u32::from_be_bytes(bytes.first_chunk().copied()?))
}

/// Parses a complete packet. Returns `None` if the packet is malformed or unexpected, or if it says that the
/// broker refused a connection or subscription.
fn parse(kind: u8, body: &[u8]) -> Option<BrokerPacket> {
    match kind & 0xf0 {
        PUBLISH => {
            let rest = body.get(2 + usize::from(read_u16(body)?)..)?;
            let (id, payload) =
                if kind & 0b110 == 0 { (None, rest) } else { (Some(read_u16(rest)?), rest.get(2..)?) };
            let is_complete = payload.len() == PAYLOAD_BYTES;
            is_complete.then_some(BrokerPacket::Message {
                publisher: read_u32(payload)?,
                slot: read_u32(&payload[4..])?,
                id,
            })
        }
        PUBACK => Some(BrokerPacket::Acknowledged { id: read_u16(body)? }),
        CONNACK => (body.get(1) == Some(&0)).then_some(BrokerPacket::Accepted),
        SUBACK => body.get(2).is_some_and(|granted| *granted < 3).then_some(BrokerPacket::Accepted),
        _ => None,
    }
}

/// The receive buffer of one connection.
pub(super) struct Incoming {
    bytes: Vec<u8>,
    /// The start of the unparsed bytes, which end at `to`.
    from: usize,
    to: usize,
}

impl Incoming {
    /// Creates a buffer of `capacity` bytes.
    pub(super) fn new(capacity: usize) -> Self {
        Self { bytes: vec![0; capacity], from: 0, to: 0 }
    }

    /// Reads more bytes into the buffer. This method is cancel safe.
    pub(super) async fn fill(&mut self, stream: &mut TcpStream) -> Result<(), Failure> {
        self.bytes.copy_within(self.from..self.to, 0);
        (self.from, self.to) = (0, self.to - self.from);
        let count = stream.read(&mut self.bytes[self.to..]).await?;
        self.to += count;
        if count == 0 { Err("the broker has closed a connection".into()) } else { Ok(()) }
    }

    /// Returns the next packet if it has been received completely.
    pub(super) fn next(&mut self) -> Result<Option<BrokerPacket>, Failure> {
        let [kind, length, rest @ ..] = &self.bytes[self.from..self.to] else { return Ok(None) };
        let length = usize::from(*length);
        if length > LENGTH_MAX {
            return Err("the broker sent a packet that is too long".into());
        }
        let Some(body) = rest.get(..length) else { return Ok(None) };
        let parsed = parse(*kind, body)
            .ok_or_else(|| format!("unexpected packet from the broker: {kind:#x} {body:x?}"))?;
        self.from += 2 + length;
        Ok(Some(parsed))
    }
}
