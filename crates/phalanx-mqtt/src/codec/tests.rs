//! Tests of the codec with valid and malformed packets.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use phalanx_topics::{Message, Properties, Qos, TopicName};
use proptest::prelude::*;

use super::reply::{put_text, put_variable};
use super::*;

/// Builds a packet from its first byte and body.
fn packet(first: u8, body: &[u8]) -> BytesMut {
    let mut out = BytesMut::new();
    out.put_u8(first);
    put_variable(&mut out, body.len());
    out.put_slice(body);
    out
}

fn connect_packet(level: u8, flags: u8, rest: &[u8]) -> BytesMut {
    let mut body = BytesMut::new();
    put_text(&mut body, "MQTT");
    body.put_slice(&[level, flags, 0, 60]);
    body.put_slice(rest);
    packet(0x10, &body)
}

/// Returns a decoder whose client has been accepted.
fn decoder(version: Version) -> Decoder {
    let mut decoder = Decoder::new();
    let mut connect = match version {
        Version::V311 => connect_packet(4, 2, &[0, 1, b'a']),
        Version::V5 => connect_packet(5, 2, &[0, 0, 1, b'a']),
    };
    assert!(matches!(decoder.decode(&mut connect), Ok(Some(Packet::Connect(_)))));
    decoder.accepted();
    decoder
}

fn decode(version: Version, first: u8, body: &[u8]) -> Result<Option<Packet>, Reason> {
    decoder(version).decode(&mut packet(first, body)).map_err(|error| error.reason)
}

#[test]
fn connect_fields_are_decoded() {
    let mut rest = BytesMut::new();
    rest.put_slice(&[5, 0x11, 0, 0, 0, 9]);
    put_text(&mut rest, "lamp");
    rest.put_slice(&[5, 0x18, 0, 0, 0, 7]);
    put_text(&mut rest, "gone/lamp");
    put_text(&mut rest, "bye");
    put_text(&mut rest, "me");
    put_text(&mut rest, "secret");
    let Ok(Some(Packet::Connect(connect))) = Decoder::new().decode(&mut connect_packet(5, 0xEC, &rest))
    else {
        panic!("expected a CONNECT");
    };
    assert_eq!((connect.client_id.as_str(), connect.keep_alive, connect.session_expiry), ("lamp", 60, 9));
    assert_eq!(connect.password.as_deref(), Some(b"secret".as_slice()));
    let will = connect.will.as_ref().unwrap();
    assert_eq!(
        (will.topic.as_str(), will.qos, will.retain, will.delay),
        ("gone/lamp", Qos::AtLeastOnce, true, 7)
    );
    assert!(!format!("{connect:?}").contains("secret"));
}

#[test]
fn only_version_5_allows_a_password_without_a_user_name() {
    assert!(Decoder::new().decode(&mut connect_packet(5, 0x42, &[0, 0, 1, b'a', 0, 1, b'p'])).is_ok());
    let error = Decoder::new().decode(&mut connect_packet(4, 0x42, &[0, 1, b'a', 0, 1, b'p'])).unwrap_err();
    assert_eq!(error.reason, Reason::MALFORMED);
}

#[test]
fn unsupported_versions_are_refused_in_a_format_they_understand() {
    let mut body = BytesMut::new();
    put_text(&mut body, "MQIsdp");
    body.put_slice(&[2, 2, 0, 60, 0, 1, b'a']);
    let error = Decoder::new().decode(&mut packet(0x10, &body)).unwrap_err();
    assert_eq!(*error.last_words(), [0x20, 2, 0, 1]);
    let error = Decoder::new().decode(&mut connect_packet(6, 2, &[0, 0, 0])).unwrap_err();
    assert_eq!(*error.last_words(), [0x20, 3, 0, 0x84, 0]);
}

#[test]
fn bridges_and_version_31_are_accepted() {
    for (name, level, first) in [("MQIsdp", 3, 0x8A), ("MQIsdp", 0x83, 0x82), ("MQTT", 0x84, 0x82)] {
        let (mut body, mut decoder) = (BytesMut::new(), Decoder::new());
        put_text(&mut body, name);
        body.put_slice(&[level, 2, 0, 60, 0, 1, b'a']);
        assert!(matches!(decoder.decode(&mut packet(0x10, &body)), Ok(Some(Packet::Connect(_)))));
        let subscribe = decoder.decode(&mut packet(first, &[0, 1, 0, 1, b'x', 0]));
        let Ok(Some(Packet::Subscribe(subscribe))) = subscribe else { panic!("{subscribe:?}") };
        let wanted = &subscribe.filters[0];
        assert_eq!([wanted.no_local, wanted.retain_as_published], [level > 0x80; 2]);
    }
}

#[test]
fn lowered_limits_are_enforced() {
    let mut decoder = Decoder::new();
    decoder.decode(&mut connect_packet(4, 2, &[0, 1, b'a'])).unwrap();
    decoder.accepted();
    decoder.restrict(8, 2);
    let mut publish = |body: &[u8]| decoder.decode(&mut packet(0x30, body)).err().map(|it| it.reason);
    assert_eq!(publish(b"\0\x03a/bv"), None);
    assert_eq!(publish(b"\0\x03a/bvv"), Some(Reason::PACKET_TOO_LARGE));
    assert_eq!(publish(b"\0\x03a//"), Some(Reason::TOPIC_NOT_VALID));
}

#[test]
fn connect_must_be_the_first_packet_and_only_that() {
    let error = Decoder::new().decode(&mut packet(0xC0, &[])).unwrap_err();
    assert!(error.last_words().is_empty());
    assert_eq!(decode(Version::V5, 0x10, &[]), Err(Reason::PROTOCOL_ERROR));
}

#[test]
fn size_limit_is_checked_before_the_body_arrives() {
    let mut claim = BytesMut::from([0x10, 0x80, 0x80, 0x04].as_slice());
    assert_eq!(Decoder::new().decode(&mut claim).unwrap_err().reason, Reason::PACKET_TOO_LARGE);
    let mut claim = BytesMut::from([0x30, 0xFF, 0xFF, 0x7F].as_slice());
    let error = decoder(Version::V5).decode(&mut claim).unwrap_err();
    assert_eq!(error.reason, Reason::PACKET_TOO_LARGE);
    assert_eq!(error.last_words()[..1], [0xE0]);
    let mut endless = BytesMut::from([0x30, 0xFF, 0xFF, 0xFF, 0xFF].as_slice());
    assert_eq!(decoder(Version::V5).decode(&mut endless).unwrap_err().reason, Reason::MALFORMED);
}

#[test]
fn protocol_violations_are_rejected_with_their_reason_codes() {
    for (version, first, body, reason) in [
        // Packet ids of 0.
        (Version::V311, 0x40, [0, 0].as_slice(), Reason::MALFORMED),
        (Version::V311, 0x32, &[0, 1, b'a', 0, 0], Reason::MALFORMED),
        (Version::V311, 0x82, &[0, 0, 0, 1, b'a', 0], Reason::MALFORMED),
        // QoS 3, and reserved bits.
        (Version::V311, 0x82, &[0, 1, 0, 1, b'a', 3], Reason::MALFORMED),
        (Version::V311, 0x82, &[0, 1, 0, 1, b'a', 4], Reason::MALFORMED),
        (Version::V5, 0x82, &[0, 1, 0, 0, 1, b'a', 0x40], Reason::MALFORMED),
        (Version::V5, 0x82, &[0, 1, 0, 0, 1, b'a', 0x30], Reason::PROTOCOL_ERROR),
        (Version::V311, 0x36, &[0, 1, b'a', 0, 1], Reason::MALFORMED),
        (Version::V311, 0x38, &[0, 1, b'a'], Reason::MALFORMED),
        (Version::V5, 0x80, &[0, 1, 0, 0, 1, b'a', 0], Reason::MALFORMED),
        // No filter; a wildcard in a topic; no topic.
        (Version::V5, 0x82, &[0, 1, 0], Reason::PROTOCOL_ERROR),
        (Version::V5, 0xA2, &[0, 1, 0], Reason::PROTOCOL_ERROR),
        (Version::V5, 0x30, &[0, 1, b'#', 0], Reason::TOPIC_NOT_VALID),
        (Version::V5, 0x30, &[0, 0, 0], Reason::PROTOCOL_ERROR),
        (Version::V5, 0x30, &[0, 0, 3, 0x23, 0, 0], Reason::TOPIC_ALIAS_NOT_VALID),
        // Properties: duplicate, unknown, server-only, truncated, and a flag with the value 2.
        (Version::V5, 0x30, &[0, 1, b'a', 4, 1, 1, 1, 1], Reason::PROTOCOL_ERROR),
        (Version::V5, 0x30, &[0, 1, b'a', 1, 0x7E], Reason::MALFORMED),
        (Version::V5, 0x30, &[0, 1, b'a', 2, 0x0B, 1], Reason::PROTOCOL_ERROR),
        (Version::V5, 0x30, &[0, 1, b'a', 9, 1, 1], Reason::MALFORMED),
        (Version::V5, 0x30, &[0, 1, b'a', 2, 1, 2], Reason::PROTOCOL_ERROR),
        // Strings with a NUL, a surrogate, or invalid UTF-8.
        (Version::V311, 0x30, &[0, 1, 0], Reason::MALFORMED),
        (Version::V311, 0x30, &[0, 3, 0xED, 0xA0, 0x80], Reason::MALFORMED),
        (Version::V311, 0x30, &[0, 1, 0xFF], Reason::MALFORMED),
        // Trailing bytes; a server-only packet; a packet that exists only in MQTT 5.
        (Version::V311, 0xC0, &[0], Reason::MALFORMED),
        (Version::V311, 0xD0, &[], Reason::PROTOCOL_ERROR),
        (Version::V311, 0xF0, &[], Reason::MALFORMED),
    ] {
        assert_eq!(decode(version, first, body), Err(reason), "{version:?} {first:#x} {body:?}");
    }
}

#[test]
fn invalid_filter_is_rejected_without_failing_the_packet() {
    let mut body = BytesMut::from([0, 1, 0].as_slice());
    for filter in ["a/#", "a#", "$share/g/a", "$share//a", "$share/+/a", "$share/g/", "$share/g", "$share"] {
        put_text(&mut body, filter);
        body.put_u8(1);
    }
    let Ok(Some(Packet::Subscribe(subscribe))) = decode(Version::V5, 0x82, &body) else {
        panic!("expected a SUBSCRIBE")
    };
    let filters: Vec<_> =
        subscribe.filters.iter().map(|wanted| wanted.filter.as_ref().err().copied()).collect();
    let wrong = Some(Reason::FILTER_NOT_VALID);
    assert_eq!(filters, [None, wrong, None, wrong, wrong, wrong, wrong, wrong]);
}

#[test]
fn no_local_is_rejected_on_a_shared_subscription() {
    for (filter, reason) in [("a", None), ("$share/g/a", Some(Reason::PROTOCOL_ERROR))] {
        let mut body = BytesMut::from([0, 1, 0].as_slice());
        put_text(&mut body, filter);
        body.put_u8(0x04);
        assert_eq!(decode(Version::V5, 0x82, &body).err(), reason, "{filter}");
    }
}

#[test]
fn filters_per_packet_are_limited() {
    for (first, options) in [(0x82, [0].as_slice()), (0xA2, &[])] {
        for (count, reason) in [(FILTERS_MAX, None), (FILTERS_MAX + 1, Some(Reason::QUOTA_EXCEEDED))] {
            let filter = [&[0, 1, b'a'], options].concat();
            let body = [vec![0, 1], filter.repeat(count)].concat();
            assert_eq!(decode(Version::V311, first, &body).err(), reason);
        }
    }
}

/// Decodes a stream that arrives in `chunks`. Returns its packets and the error that ended it, if any.
fn decode_all<'a>(chunks: impl IntoIterator<Item = &'a [u8]>) -> (Vec<Packet>, Option<Malformed>) {
    let (mut decoder, mut read, mut packets) = (decoder(Version::V311), BytesMut::new(), Vec::new());
    for chunk in chunks {
        read.put_slice(chunk);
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

#[test]
fn payload_does_not_pin_much_extra_memory() {
    const READ: usize = 64 << 10;
    for length in [1, 10, 5_000, 32_768, 33_000, 50_000, 100_000, 900_000] {
        let mut body = BytesMut::from([0, 1, b'a'].as_slice());
        body.put_bytes(7, length);
        let sent = packet(0x30, &body).repeat(5);
        let (mut decoder, mut read, mut payloads) = (decoder(Version::V311), BytesMut::new(), Vec::new());
        for chunk in sent.chunks(READ) {
            read.reserve(READ);
            read.put_slice(chunk);
            while let Some(packet) = decoder.decode(&mut read).unwrap() {
                let Packet::Publish(publish) = packet else { panic!("expected a PUBLISH") };
                payloads.push(publish.payload);
            }
        }
        assert!(read.is_empty() && payloads.len() == 5);
        for payload in payloads {
            assert_eq!(payload.len(), length);
            // The conversion succeeds only if no other packet shares the allocation.
            let memory = payload.try_into_mut().unwrap();
            assert!(memory.capacity() <= 2 * length + 16, "{} for {length}", memory.capacity());
        }
    }
}

fn text() -> impl Strategy<Value = String> {
    "[a-zA-Zäß ]{0,20}"
}

fn properties() -> impl Strategy<Value = Properties> {
    (
        any::<Option<bool>>(),
        proptest::option::of(text()),
        proptest::option::of("[a-z/]{1,9}"),
        proptest::option::of(proptest::collection::vec(any::<u8>(), 0..20)),
        proptest::collection::vec((text(), text()), 0..4),
    )
        .prop_map(|(is_text, content_type, response, correlation, user)| Properties {
            is_text,
            content_type,
            response_topic: response.map(|text| TopicName::new(&text).unwrap()),
            correlation: correlation.map(Bytes::from),
            user,
        })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn publish_round_trips_at_any_split_point(
        extra in proptest::option::of(properties()),
        payload in proptest::collection::vec(any::<u8>(), 0..300),
        (qos, retain, dup) in (0..3_u8, any::<bool>(), any::<bool>()),
        (id, expiry) in (1..=u16::MAX, any::<Option<u32>>()),
        cut in any::<prop::sample::Index>(),
    ) {
        let qos = connect::qos(qos).unwrap();
        let dup = dup && qos != Qos::AtMostOnce;
        let id = if qos == Qos::AtMostOnce { 0 } else { id };
        let mut message = Message::new(TopicName::new("a/b").unwrap(), payload);
        message.properties = extra.filter(|extra| *extra != Properties::default()).map(Arc::new);
        let outgoing = Outgoing { message: &message, qos, retain, dup, id, subscriptions: &[], expiry, alias: None };
        let mut out = BytesMut::new();
        prop_assert!(encode_publish(&mut out, &mut None, Version::V5, usize::MAX, &outgoing));
        let packet_len = out.len();
        prop_assert!(!encode_publish(&mut BytesMut::new(), &mut None, Version::V5, packet_len - 1, &outgoing));

        let rest = out.split_off(cut.index(packet_len));
        let mut decoder = decoder(Version::V5);
        prop_assert_eq!(decoder.decode(&mut out), Ok(None));
        out.unsplit(rest);
        let expected = Publish {
            id, dup, qos, retain, expiry,
            topic: Some(message.topic.clone()),
            alias: None,
            properties: message.properties.clone(),
            payload: message.payload.clone(),
        };
        prop_assert_eq!(decoder.decode(&mut out), Ok(Some(Packet::Publish(expected))));
        prop_assert!(out.is_empty());
    }

    #[test]
    fn random_bytes_never_panic_the_decoder(
        first in any::<u8>(),
        body in proptest::collection::vec(prop_oneof![0..6_u8, any::<u8>()], 0..60),
        is_five in any::<bool>(),
    ) {
        let version = if is_five { Version::V5 } else { Version::V311 };
        let _ = decode(version, first, &body);
        let _ = Decoder::new().decode(&mut BytesMut::from(body.as_slice()));
        let _ = Decoder::new().decode(&mut connect_packet(if is_five { 5 } else { 4 }, first, &body));
    }

    #[test]
    fn decoding_is_independent_of_chunk_boundaries(
        sent in proptest::collection::vec(
            (prop_oneof![Just(0x30_u8), Just(0x32), Just(0xC0), any::<u8>()], proptest::collection::vec(0..4_u8, 0..9)),
            0..9,
        ),
        cut in 1..9_usize,
    ) {
        let sent = sent.iter().flat_map(|(first, body)| packet(*first, body)).collect::<Vec<_>>();
        prop_assert_eq!(decode_all(sent.chunks(cut)), decode_all([&sent[..]]));
    }
}
