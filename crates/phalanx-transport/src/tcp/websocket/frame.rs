//! WebSocket frame headers (RFC 6455, section 5.2) and payload masking.

use bytes::{Buf as _, BufMut as _, BytesMut};

/// The maximum length of a frame header: two fixed bytes, an eight-byte length and a mask.
pub(super) const HEADER_BYTES_MAX: usize = 14;
/// The maximum payload length of a control frame (RFC 6455, section 5.5).
pub(super) const CONTROL_BYTES_MAX: usize = 125;

/// The FIN bit of the first header byte, set on the last frame of a message.
const FINAL: u8 = 0x80;
/// The reserved bits of the first header byte. They must be zero, because no extension is negotiated.
const EXTENSIONS: u8 = 0x70;
/// The bit of the second header byte that marks a masked payload.
const MASKED: u8 = 0x80;

const CONTINUATION: u8 = 0;
const TEXT: u8 = 1;
const BINARY: u8 = 2;
const CLOSE: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;

/// The type (opcode) of a WebSocket frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// A further fragment of a message.
    Continuation,
    /// A binary message, or its first fragment.
    Binary,
    Close,
    Ping,
    Pong,
}

impl Kind {
    pub(super) fn is_data(self) -> bool {
        matches!(self, Self::Continuation | Self::Binary)
    }

    fn code(self) -> u8 {
        match self {
            Self::Continuation => CONTINUATION,
            Self::Binary => BINARY,
            Self::Close => CLOSE,
            Self::Ping => PING,
            Self::Pong => PONG,
        }
    }
}

/// A WebSocket protocol violation, with the code and reason to send in the close frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Violation {
    /// The close status code (RFC 6455, section 7.4.1).
    pub(super) code: u16,
    pub(super) reason: &'static str,
}

/// Returns a violation with the status code 1002 (protocol error).
pub(super) const fn forbidden(reason: &'static str) -> Violation {
    Violation { code: 1002, reason }
}

/// The key with which the payload of a client's frame is XORed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Mask(pub(super) [u8; 4]);

impl Mask {
    /// Masks or unmasks `bytes`. The next call continues at the following position of the same frame.
    pub(super) fn apply(&mut self, bytes: &mut [u8]) {
        if self.0 == [0; 4] {
            return;
        }
        let (words, rest) = bytes.as_chunks_mut::<4>();
        for word in words {
            *word = (u32::from_ne_bytes(*word) ^ u32::from_ne_bytes(self.0)).to_ne_bytes();
        }
        for (byte, mask) in rest.iter_mut().zip(self.0) {
            *byte ^= mask;
        }
        let used = rest.len();
        self.0.rotate_left(used);
    }
}

/// The header of a WebSocket frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) kind: Kind,
    pub(super) is_final: bool,
    pub(super) length: u64,
    /// The masking key, which only frames from a client have.
    pub(super) mask: Option<Mask>,
}

impl Header {
    /// Returns the length of a header, given its first two bytes.
    pub(super) fn bytes([_, second]: [u8; 2]) -> usize {
        let length = match second & !MASKED {
            126 => 2,
            127 => 8,
            _ => 0,
        };
        2 + length + if second & MASKED == 0 { 0 } else { 4 }
    }

    /// Parses a complete header.
    pub(super) fn read(mut bytes: &[u8]) -> Result<Self, Violation> {
        let short = |_| forbidden("a header is too short");
        let first = bytes.try_get_u8().map_err(short)?;
        let second = bytes.try_get_u8().map_err(short)?;

        let length = match second & !MASKED {
            126 => u64::from(bytes.try_get_u16().map_err(short)?),
            127 => bytes.try_get_u64().map_err(short)?,
            length => length.into(),
        };
        let mask = match second & MASKED {
            0 => None,
            _ => Some(Mask(bytes.try_get_u32().map_err(short)?.to_be_bytes())),
        };

        let kind = match first & 0x0f {
            CONTINUATION => Kind::Continuation,
            BINARY => Kind::Binary,
            CLOSE => Kind::Close,
            PING => Kind::Ping,
            PONG => Kind::Pong,
            TEXT => return Err(Violation { code: 1003, reason: "send binary frames, not text" }),
            _ => return Err(forbidden("unknown frame opcode")),
        };

        let is_final = first & FINAL != 0;
        if first & EXTENSIONS != 0 {
            return Err(forbidden("a frame uses an extension that was not negotiated"));
        }
        if length > i64::MAX as u64 {
            return Err(forbidden("the frame length exceeds the protocol's maximum"));
        }
        if !kind.is_data() && (!is_final || length > CONTROL_BYTES_MAX as u64) {
            return Err(forbidden("a ping, pong or close frame is too long or fragmented"));
        }

        Ok(Self { kind, is_final, length, mask })
    }

    pub(super) fn write(&self, out: &mut BytesMut) {
        let masked = if self.mask.is_some() { MASKED } else { 0 };
        out.put_u8(self.kind.code() | if self.is_final { FINAL } else { 0 });
        match self.length {
            length @ 0..=125 => out.put_u8(masked | length as u8),
            length @ 126..=0xffff => {
                out.put_u8(masked | 126);
                out.put_u16(length as u16);
            }
            length => {
                out.put_u8(masked | 127);
                out.put_u64(length);
            }
        }
        if let Some(Mask(mask)) = self.mask {
            out.put_slice(&mask);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn header_round_trips(
            kind in prop::sample::select(vec![Kind::Continuation, Kind::Binary, Kind::Close, Kind::Ping, Kind::Pong]),
            is_final: bool,
            length in prop_oneof![0_u64..200, 65_000_u64..66_000, 0..=i64::MAX as u64],
            mask: Option<[u8; 4]>,
        ) {
            let (is_final, length) = if kind.is_data() { (is_final, length) } else { (true, length % 126) };
            let header = Header { kind, is_final, length, mask: mask.map(Mask) };
            let mut out = BytesMut::new();
            header.write(&mut out);
            prop_assert_eq!(Header::bytes([out[0], out[1]]), out.len());
            prop_assert!(out.len() <= HEADER_BYTES_MAX);
            prop_assert_eq!(Header::read(&out), Ok(header));
        }

        #[test]
        fn mask_continues_across_calls(mask: [u8; 4], bytes: Vec<u8>, cut: prop::sample::Index) {
            let expected: Vec<u8> = bytes.iter().enumerate().map(|(index, byte)| byte ^ mask[index % 4]).collect();
            let mut masked = bytes.clone();
            let mut mask = Mask(mask);
            let (begin, end) = masked.split_at_mut(cut.index(bytes.len() + 1));
            mask.apply(begin);
            mask.apply(end);
            prop_assert_eq!(masked, expected);
        }
    }
}
