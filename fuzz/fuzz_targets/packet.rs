//! Fuzzes the MQTT packet decoder. The result must not depend on how the input is split into chunks, and
//! packets must be within their limits. Malformed input must be answered with a CONNACK, a DISCONNECT or
//! nothing.

#![cfg_attr(libfuzzer, no_main)]

use bytes::BytesMut;
use fuzz::fuzz_target;
use phalanx_mqtt::{Decoder, FILTERS_MAX, Malformed, PACKET_BYTES_MAX, Packet, USER_PROPERTIES_MAX};

/// CONNECT packets of MQTT 3.1.1 and MQTT 5. The fuzz input is decoded as the traffic that follows one of
/// them.
const CONNECTS: [&[u8]; 2] =
    [b"\x10\x0D\0\x04MQTT\x04\x02\0\0\0\x01a", b"\x10\x0E\0\x04MQTT\x05\x02\0\0\0\0\x01a"];

fuzz_target!(|input: (&[u8], u8, u8)| {
    let (bytes, cut, version) = input;
    let begin = CONNECTS.get(usize::from(version)).copied();
    let unsplit = decode(begin, [bytes]);
    assert_eq!(decode(begin, bytes.chunks(usize::from(cut).max(1))), unsplit);
    let (packets, malformed) = unsplit;
    for packet in packets {
        match packet {
            Packet::Publish(publish) => {
                assert!(publish.payload.len() <= PACKET_BYTES_MAX);
                assert!(publish.topic.is_some() || publish.alias.is_some());
                assert!(
                    publish.properties.is_none_or(|properties| properties.user.len() <= USER_PROPERTIES_MAX)
                );
            }
            Packet::Subscribe(subscribe) => assert!((1..=FILTERS_MAX).contains(&subscribe.filters.len())),
            Packet::Unsubscribe(unsubscribe) => {
                assert!((1..=FILTERS_MAX).contains(&unsubscribe.filters.len()))
            }
            _ => {}
        }
    }
    if let Some(malformed) = malformed {
        // A CONNACK, a DISCONNECT, or nothing.
        assert!(matches!(malformed.last_words().first(), None | Some(0x20 | 0xE0)));
    }
});

/// Decodes `pieces` as one stream, after the CONNECT packet `begin` if there is one. Returns the packets, and
/// the error that stopped decoding, if any.
fn decode<'a>(
    begin: Option<&[u8]>,
    pieces: impl IntoIterator<Item = &'a [u8]>,
) -> (Vec<Packet>, Option<Malformed>) {
    let (mut decoder, mut read, mut packets) = (Decoder::new(), BytesMut::new(), Vec::new());
    if let Some(begin) = begin {
        read.extend_from_slice(begin);
        assert!(matches!(decoder.decode(&mut read), Ok(Some(Packet::Connect(_)))));
        decoder.accepted();
    }
    for piece in pieces {
        read.extend_from_slice(piece);
        loop {
            match decoder.decode(&mut read) {
                Ok(Some(packet)) => packets.push(packet),
                Ok(None) => break,
                Err(malformed) => return (packets, Some(malformed)),
            }
        }
    }
    (packets, None)
}
