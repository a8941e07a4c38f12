//! Client-side encoding of MQTT 5 packets other than PUBLISH and its acknowledgements.

use bytes::{BufMut, BytesMut};
use phalanx_topics::{Filter, Qos};

use super::Reason;
use super::reply::{put_text, put_variable};

/// The fields of the CONNECT that the client sends.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ConnectFields<'a> {
    pub(crate) id: &'a str,
    pub(crate) clean_start: bool,
    pub(crate) keep_alive: u16,
    pub(crate) session_expiry: u32,
    pub(crate) receive_maximum: u16,
}

pub(crate) fn connect(out: &mut BytesMut, fields: &ConnectFields<'_>) {
    const SECTION: usize = 8;
    out.put_u8(0x10);
    put_variable(out, 10 + 1 + SECTION + 2 + fields.id.len());
    put_text(out, "MQTT");
    out.put_slice(&[5, u8::from(fields.clean_start) << 1]);
    out.put_u16(fields.keep_alive);
    put_variable(out, SECTION);
    out.put_u8(0x11);
    out.put_u32(fields.session_expiry);
    out.put_u8(0x21);
    out.put_u16(fields.receive_maximum);
    put_text(out, fields.id);
}

/// Encodes a SUBSCRIBE for `filter` with QoS 2, so that messages keep their published QoS. Retained messages
/// are requested too.
pub(crate) fn subscribe(out: &mut BytesMut, id: u16, filter: &Filter) {
    out.put_u8(0x82);
    put_variable(out, 2 + 1 + 2 + filter.as_str().len() + 1);
    out.put_u16(id);
    out.put_u8(0);
    put_text(out, filter.as_str());
    out.put_u8(Qos::ExactlyOnce as u8);
}

pub(crate) fn ping(out: &mut BytesMut) {
    out.put_slice(&[0xC0, 0]);
}

/// Encodes a normal DISCONNECT. Unless `session_stays` is set, it also sets the Session Expiry Interval to 0,
/// which ends the session.
pub(crate) fn encode_disconnect(out: &mut BytesMut, session_stays: bool) {
    if session_stays {
        out.put_slice(&[0xE0, 0]);
    } else {
        out.put_slice(&[0xE0, 7, Reason::SUCCESS.0, 5, 0x11, 0, 0, 0, 0]);
    }
}
