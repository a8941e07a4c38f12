//! The subset of MQTT 3.1.1 that a vehicle needs. It is independent of the cluster's codec, so that a bug
//! there cannot cancel itself out.

use bytes::{Buf, Bytes, BytesMut};

/// The maximum size of an incoming packet. It can be small, because the demo's payloads contain only numbers.
const PACKET_BYTES_MAX: usize = 4_096;

/// A PINGREQ packet.
pub(super) const PING: [u8; 2] = [0xc0, 0];

/// A packet from the control node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Packet {
    /// A CONNACK with its return code. 0 means that the client was accepted.
    Connected(u8),
    /// A SUBACK with the granted QoS, or 0x80 on failure.
    Subscribed(u8),
    /// A PUBLISH. With QoS 1 it has a packet ID and must be acknowledged.
    Message { topic: String, id: Option<u16>, payload: Bytes },
    /// A PUBACK: the client's message with this packet ID has reached all subscribers.
    Acknowledged(u16),
    /// A PINGRESP.
    Pong,
}

fn text(text: &str) -> Vec<u8> {
    let length = u16::try_from(text.len()).expect("the demo's names are short");
    [&length.to_be_bytes(), text.as_bytes()].concat()
}

fn packet(first: u8, parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    let (mut packet, mut rest) = (vec![first], body.len());
    // The remaining length has seven bits per byte. The high bit is set if more bytes follow.
    while rest >= 0x80 {
        packet.push((rest & 0x7f) as u8 | 0x80);
        rest >>= 7;
    }
    packet.push(rest as u8);
    packet.extend(body);
    packet
}

/// Encodes a CONNECT packet for a clean session.
pub(super) fn connect(id: &str, keep_alive_seconds: u16) -> Vec<u8> {
    packet(0x10, &[&text("MQTT"), &[4, 0b10], &keep_alive_seconds.to_be_bytes(), &text(id)])
}

/// Encodes a SUBSCRIBE packet with QoS 1.
pub(super) fn subscribe(filter: &str) -> Vec<u8> {
    packet(0x82, &[&[0, 1], &text(filter), &[1]])
}

/// Encodes a PUBLISH packet with QoS 1.
pub(super) fn publish(topic: &str, id: u16, payload: &str) -> Vec<u8> {
    packet(0x32, &[&text(topic), &id.to_be_bytes(), payload.as_bytes()])
}

pub(super) fn acknowledge(id: u16) -> Vec<u8> {
    packet(0x40, &[&id.to_be_bytes()])
}

/// Removes the first packet from `input` and decodes it. Returns `None` while the packet is incomplete.
///
/// # Errors
/// Fails if the packet is malformed, too large, or of an unexpected type.
pub(super) fn take(input: &mut BytesMut) -> Result<Option<Packet>, String> {
    let (mut length, mut header) = (0, 1);
    loop {
        let Some(byte) = input.get(header) else { return Ok(None) };
        length |= usize::from(byte & 0x7f) << (7 * (header - 1));
        header += 1;
        if length > PACKET_BYTES_MAX || header > 5 {
            return Err(format!("received an oversized packet of at least {length} bytes"));
        }
        if byte & 0x80 == 0 {
            break;
        }
    }
    if input.len() < header + length {
        return Ok(None);
    }
    let first = input[0];
    let mut body = input.split_to(header + length).freeze();
    body.advance(header);
    read(first, body)
        .map(Some)
        .ok_or_else(|| format!("received an invalid packet with first byte {first:#04x}"))
}

fn read(first: u8, mut body: Bytes) -> Option<Packet> {
    match first >> 4 {
        2 => Some(Packet::Connected(*body.get(1)?)),
        3 => {
            let length = usize::from(number(&mut body)?);
            let topic = (body.len() >= length).then(|| body.split_to(length))?;
            let topic = std::str::from_utf8(&topic).ok()?.to_owned();
            let id = if first & 0b110 == 0 { None } else { Some(number(&mut body)?) };
            Some(Packet::Message { topic, id, payload: body })
        }
        4 => number(&mut body).map(Packet::Acknowledged),
        9 => Some(Packet::Subscribed(*body.get(2)?)),
        13 => Some(Packet::Pong),
        _ => None,
    }
}

fn number(body: &mut Bytes) -> Option<u16> {
    (body.len() >= 2).then(|| body.get_u16())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_are_decoded_once_complete() {
        let topic = "fleet/".to_owned() + &"a".repeat(200);
        let sent = [
            vec![0x20, 2, 0, 0],
            vec![0x90, 3, 0, 1, 1],
            publish(&topic, 7, "12"),
            packet(0x30, &[&text("t"), b"3"]),
            acknowledge(9),
            vec![0xd0, 0],
        ];
        let message = |topic: &str, id, payload: &'static [u8]| Packet::Message {
            topic: topic.to_owned(),
            id,
            payload: Bytes::from_static(payload),
        };
        let (mut input, mut taken) = (BytesMut::new(), Vec::new());
        for byte in sent.concat() {
            input.extend_from_slice(&[byte]);
            taken.extend(take(&mut input).unwrap());
        }
        let expected = [
            Packet::Connected(0),
            Packet::Subscribed(1),
            message(&topic, Some(7), b"12"),
            message("t", None, b"3"),
            Packet::Acknowledged(9),
            Packet::Pong,
        ];
        assert_eq!(taken, expected);
        assert!(input.is_empty());
    }

    #[test]
    fn invalid_packets_are_rejected() {
        for wrong in [&[0x30, 0xff, 0xff, 0xff, 0x7f][..], &[0x20, 0], &[0x30, 3, 0, 9, b'a'], &[0xf0, 0]] {
            assert!(take(&mut BytesMut::from(wrong)).is_err(), "{wrong:x?}");
        }
    }
}
