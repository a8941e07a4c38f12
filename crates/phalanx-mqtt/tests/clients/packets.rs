//! An independent decoder for the packets that the server sends.

/// A decoded packet from the server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ServerPacket {
    ConnAck { session: bool, reason: u8, properties: Vec<(u8, Vec<u8>)> },
    Publish(ReceivedMessage),
    PubAck(u16, u8),
    PubRec(u16, u8),
    PubRel(u16, u8),
    PubComp(u16, u8),
    SubAck(u16, Vec<u8>),
    UnsubAck(u16, Vec<u8>),
    PingResp,
    Disconnect(u8),
}

/// A decoded PUBLISH from the server.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct ReceivedMessage {
    pub(crate) topic: String,
    pub(crate) payload: Vec<u8>,
    pub(crate) qos: u8,
    pub(crate) id: u16,
    pub(crate) dup: bool,
    pub(crate) retain: bool,
    pub(crate) properties: Vec<(u8, Vec<u8>)>,
}

impl ReceivedMessage {
    pub(crate) fn text(&self) -> String {
        String::from_utf8(self.payload.clone()).unwrap()
    }
}

fn take<'a>(bytes: &mut &'a [u8], count: usize) -> &'a [u8] {
    let (taken, rest) = bytes.split_at(count);
    *bytes = rest;
    taken
}

fn number(bytes: &mut &[u8]) -> usize {
    let (mut value, mut shift) = (0, 0);
    loop {
        let byte = take(bytes, 1)[0];
        value |= usize::from(byte & 0x7F) << shift;
        shift += 7;
        if byte < 0x80 {
            return value;
        }
    }
}

fn short(bytes: &mut &[u8]) -> u16 {
    u16::from_be_bytes(take(bytes, 2).try_into().unwrap())
}

fn text(bytes: &mut &[u8]) -> Vec<u8> {
    let count = short(bytes);
    take(bytes, usize::from(count)).to_vec()
}

fn properties(bytes: &mut &[u8]) -> Vec<(u8, Vec<u8>)> {
    let count = number(bytes);
    let mut section = take(bytes, count);
    let mut all = Vec::new();
    while !section.is_empty() {
        let id = take(&mut section, 1)[0];
        let value = match id {
            0x01 | 0x2A => take(&mut section, 1).to_vec(),
            0x13 | 0x21 | 0x22 | 0x23 => take(&mut section, 2).to_vec(),
            0x02 | 0x11 | 0x27 => take(&mut section, 4).to_vec(),
            0x0B => number(&mut section).to_be_bytes()[4..].to_vec(),
            0x26 => [text(&mut section), text(&mut section)].join(&b'='),
            0x03 | 0x08 | 0x09 | 0x12 | 0x1A | 0x1F => text(&mut section),
            _ => panic!("unknown property {id:#x}"),
        };
        all.push((id, value));
    }
    all
}

/// Returns whether `bytes` starts with a complete packet.
fn is_complete(mut bytes: &[u8]) -> bool {
    !bytes.is_empty() && {
        take(&mut bytes, 1);
        number(&mut bytes) <= bytes.len()
    }
}

/// Removes and decodes the complete packets at the front of `unread`. Assumes that a packet's Remaining
/// Length field has arrived either completely or not at all.
pub(crate) fn read(unread: &mut Vec<u8>, is_v5: bool) -> Vec<ServerPacket> {
    let (mut seen, mut bytes) = (Vec::new(), &unread[..]);
    while is_complete(bytes) {
        let first = take(&mut bytes, 1)[0];
        let length = number(&mut bytes);
        let mut body = take(&mut bytes, length);
        let body = &mut body;
        let ack = |body: &mut &[u8]| (short(body), body.first().copied().unwrap_or(0));
        seen.push(match first >> 4 {
            2 => {
                let (session, reason) = (take(body, 1)[0] == 1, take(body, 1)[0]);
                ServerPacket::ConnAck {
                    session,
                    reason,
                    properties: if is_v5 { properties(body) } else { Vec::new() },
                }
            }
            3 => {
                let (qos, topic) = (first >> 1 & 3, String::from_utf8(text(body)).unwrap());
                let id = if qos > 0 { short(body) } else { 0 };
                let props = if is_v5 { properties(body) } else { Vec::new() };
                let (dup, retain) = (first & 8 != 0, first & 1 != 0);
                ServerPacket::Publish(ReceivedMessage {
                    topic,
                    payload: body.to_vec(),
                    qos,
                    id,
                    dup,
                    retain,
                    properties: props,
                })
            }
            4 => ack(body).into_packet(ServerPacket::PubAck),
            5 => ack(body).into_packet(ServerPacket::PubRec),
            6 => ack(body).into_packet(ServerPacket::PubRel),
            7 => ack(body).into_packet(ServerPacket::PubComp),
            kind @ (9 | 11) => {
                let id = short(body);
                if is_v5 {
                    assert_eq!(properties(body), []);
                }
                if kind == 9 {
                    ServerPacket::SubAck(id, body.to_vec())
                } else {
                    ServerPacket::UnsubAck(id, body.to_vec())
                }
            }
            13 => ServerPacket::PingResp,
            14 => ServerPacket::Disconnect(take(body, 1)[0]),
            _ => panic!("a server does not send {first:#x}"),
        });
    }
    *unread = bytes.to_vec();
    seen
}

trait IntoPacket {
    fn into_packet(self, make: impl FnOnce(u16, u8) -> ServerPacket) -> ServerPacket;
}

impl IntoPacket for (u16, u8) {
    fn into_packet(self, make: impl FnOnce(u16, u8) -> ServerPacket) -> ServerPacket {
        make(self.0, self.1)
    }
}
