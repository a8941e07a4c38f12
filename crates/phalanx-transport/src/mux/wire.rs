//! The multiplexer's wire format: frames of `kind u8 ‖ stream u64 ‖ length u16 ‖ body`, with little-endian
//! numbers. A body's length is validated for its kind before any of it is buffered, and stream data is passed
//! on as it arrives.

use bytes::{Buf, Bytes};

use super::windows::DATAGRAM_BYTES_MAX;
use crate::close::CloseReason;

/// The length of a frame header.
pub(crate) const HEADER_BYTES: usize = 11;
/// The maximum body size of a data frame. A full frame with its header fills exactly one TLS record, so
/// higher-priority data waits for at most one record.
pub(crate) const CHUNK_BYTES_MAX: usize = 16 * 1024 - HEADER_BYTES;
/// The maximum body of a close frame: a four-byte code and the detail text.
pub(crate) const CLOSE_BYTES_MAX: usize = 4 + CloseReason::DETAIL_BYTES_MAX;

pub(crate) const OPEN: u8 = 1;
pub(crate) const DATA: u8 = 2;
pub(crate) const FINISH: u8 = 3;
pub(crate) const RESET: u8 = 4;
pub(crate) const STOP: u8 = 5;
pub(crate) const STREAM_CREDIT: u8 = 6;
pub(crate) const LANE_CREDIT: u8 = 7;
pub(crate) const DATAGRAM: u8 = 8;
pub(crate) const PING: u8 = 9;
pub(crate) const PONG: u8 = 10;
pub(crate) const CLOSE: u8 = 11;
/// The frame kind of handshake messages, which precede all other frames.
pub(crate) const HANDSHAKE: u8 = 12;

/// A violation of the multiplexer protocol by the peer, which closes the link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Violation {
    #[error("unknown frame kind {kind}")]
    UnknownKind { kind: u8 },
    #[error("invalid length {bytes} for a frame of kind {kind}")]
    BadLength { kind: u8, bytes: usize },
    #[error("a stream was opened with an out-of-sequence ID")]
    BadOpen,
    #[error("more streams were opened than the limit allows")]
    TooManyStreams,
    #[error("a frame refers to a stream that was never opened or has ended")]
    NoSuchStream,
    #[error("more data was sent than flow control allows")]
    NoCredit,
    #[error("more credit was granted than the window allows")]
    TooMuchCredit,
    #[error("a pong answers a ping that was never sent")]
    NoSuchPing,
}

/// A decoded frame. A data frame may be delivered as several `Data` values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Input {
    Open { stream: u64, lane: u8 },
    Data { stream: u64, bytes: Bytes },
    Finish { stream: u64 },
    Reset { stream: u64 },
    Stop { stream: u64, code: u32 },
    StreamCredit { stream: u64, bytes: u32 },
    LaneCredit { lane: u8, bytes: u32 },
    Datagram(Bytes),
    Ping(u64),
    Pong(u64),
    Close { code: u32, detail: Vec<u8> },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) kind: u8,
    pub(crate) stream: u64,
    pub(crate) bytes: usize,
}

impl Header {
    pub(crate) fn encode(self) -> [u8; HEADER_BYTES] {
        let mut out = [0; HEADER_BYTES];
        out[0] = self.kind;
        out[1..9].copy_from_slice(&self.stream.to_le_bytes());
        // Callers keep the length within the limits of `check`, so it fits in `u16`.
        out[9..].copy_from_slice(&(self.bytes as u16).to_le_bytes());
        out
    }

    pub(crate) fn decode(bytes: &[u8; HEADER_BYTES]) -> Self {
        let [kind, stream @ .., a, b] = *bytes;
        Self { kind, stream: u64::from_le_bytes(stream), bytes: usize::from(u16::from_le_bytes([a, b])) }
    }

    fn check(self) -> Result<(), Violation> {
        let Self { kind, bytes, .. } = self;
        let (min, max) = match kind {
            OPEN => (1, 1),
            DATA => (1, CHUNK_BYTES_MAX),
            FINISH => (0, 0),
            RESET | STOP | STREAM_CREDIT => (4, 4),
            LANE_CREDIT => (5, 5),
            DATAGRAM => (0, DATAGRAM_BYTES_MAX),
            PING | PONG => (8, 8),
            CLOSE => (4, CLOSE_BYTES_MAX),
            kind => return Err(Violation::UnknownKind { kind }),
        };
        if (min..=max).contains(&bytes) { Ok(()) } else { Err(Violation::BadLength { kind, bytes }) }
    }
}

/// Decodes multiplexer frames from bytes, regardless of how the bytes are split.
#[derive(Debug, Default)]
pub(crate) struct Decoder {
    header: [u8; HEADER_BYTES],
    header_filled: usize,
    current: Option<Header>,
    /// The received portion of the current frame's body. The bodies of data frames are not buffered.
    body: Vec<u8>,
}

impl Decoder {
    /// Decodes the next frame, or piece of a data frame, from `bytes`. Returns `None` once `bytes` is used up
    /// and more are needed.
    pub(crate) fn next(&mut self, bytes: &mut Bytes) -> Result<Option<Input>, Violation> {
        let Some(mut header) = self.current else {
            let piece = bytes.len().min(HEADER_BYTES - self.header_filled);
            bytes.copy_to_slice(&mut self.header[self.header_filled..self.header_filled + piece]);
            self.header_filled += piece;
            if self.header_filled < HEADER_BYTES {
                return Ok(None);
            }

            let header = Header::decode(&self.header);
            header.check()?;
            self.header_filled = 0;
            self.current = Some(header);
            return self.next(bytes);
        };

        // Data is passed on as it arrives. Other frames are collected first.
        if header.kind == DATA {
            let piece = bytes.len().min(header.bytes);
            if piece == 0 {
                return Ok(None);
            }
            header.bytes -= piece;
            self.current = (header.bytes > 0).then_some(header);
            return Ok(Some(Input::Data { stream: header.stream, bytes: bytes.split_to(piece) }));
        }

        let piece = bytes.len().min(header.bytes - self.body.len());
        self.body.extend_from_slice(&bytes.split_to(piece));
        if self.body.len() < header.bytes {
            return Ok(None);
        }

        self.current = None;
        let input = parse(header, &self.body);
        self.body.clear();
        Ok(Some(input?))
    }
}

/// Parses a complete frame body whose length has been validated.
fn parse(Header { kind, stream, bytes }: Header, mut body: &[u8]) -> Result<Input, Violation> {
    let short = Violation::BadLength { kind, bytes };
    let mut byte = || body.try_get_u8().map_err(|_| short);
    if kind == LANE_CREDIT {
        let lane = byte()?;
        return Ok(Input::LaneCredit { lane, bytes: body.try_get_u32_le().map_err(|_| short)? });
    }
    if kind == OPEN {
        return Ok(Input::Open { stream, lane: byte()? });
    }

    let mut number = || body.try_get_u32_le().map_err(|_| short);
    Ok(match kind {
        FINISH => Input::Finish { stream },
        RESET => Input::Reset { stream },
        STOP => Input::Stop { stream, code: number()? },
        STREAM_CREDIT => Input::StreamCredit { stream, bytes: number()? },
        DATAGRAM => Input::Datagram(Bytes::copy_from_slice(body)),
        CLOSE => Input::Close { code: number()?, detail: body.to_vec() },
        PING => Input::Ping(body.try_get_u64_le().map_err(|_| short)?),
        PONG => Input::Pong(body.try_get_u64_le().map_err(|_| short)?),
        kind => return Err(Violation::UnknownKind { kind }),
    })
}

/// A frame to send, as an encoded head and a description of the payload that follows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Transmit {
    head: [u8; HEADER_BYTES + 8],
    head_bytes: usize,
    /// The payload that follows the frame's header bytes in `head`.
    pub(crate) content: Content,
}

/// The payload that follows the head of an outgoing frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Content {
    /// The frame has no payload.
    None,
    /// The next `bytes` bytes from the stream's pipe.
    Stream { stream: u64, bytes: usize },
    /// A payload held in memory, such as a datagram.
    Bytes(Bytes),
}

impl Transmit {
    /// Returns the encoded header and the fixed-size start of the body.
    pub(crate) fn head(&self) -> &[u8] {
        &self.head[..self.head_bytes]
    }

    fn with_body(kind: u8, stream: u64, body: &[u8], content: Content) -> Self {
        let follows = match &content {
            Content::None => 0,
            Content::Stream { bytes, .. } => *bytes,
            Content::Bytes(bytes) => bytes.len(),
        };
        let header = Header { kind, stream, bytes: body.len() + follows };
        let mut head = [0; HEADER_BYTES + 8];
        head[..HEADER_BYTES].copy_from_slice(&header.encode());
        head[HEADER_BYTES..HEADER_BYTES + body.len()].copy_from_slice(body);
        Self { head, head_bytes: HEADER_BYTES + body.len(), content }
    }

    pub(super) fn open(stream: u64, lane: u8) -> Self {
        Self::with_body(OPEN, stream, &[lane], Content::None)
    }

    pub(super) fn data(stream: u64, bytes: usize) -> Self {
        Self::with_body(DATA, stream, &[], Content::Stream { stream, bytes })
    }

    pub(super) fn finish(stream: u64) -> Self {
        Self::with_body(FINISH, stream, &[], Content::None)
    }

    /// Creates a frame whose body is one number. `kind` must be [`RESET`], [`STOP`] or [`STREAM_CREDIT`].
    pub(super) fn number(kind: u8, stream: u64, number: u32) -> Self {
        Self::with_body(kind, stream, &number.to_le_bytes(), Content::None)
    }

    pub(super) fn lane_credit(lane: u8, bytes: u32) -> Self {
        let [a, b, c, d] = bytes.to_le_bytes();
        Self::with_body(LANE_CREDIT, 0, &[lane, a, b, c, d], Content::None)
    }

    pub(super) fn datagram(datagram: Bytes) -> Self {
        Self::with_body(DATAGRAM, 0, &[], Content::Bytes(datagram))
    }

    /// Creates a ping or its reply. `kind` must be [`PING`] or [`PONG`].
    pub(super) fn ping(kind: u8, number: u64) -> Self {
        Self::with_body(kind, 0, &number.to_le_bytes(), Content::None)
    }

    /// Creates a close frame with `code` and `detail`. An overlong detail is truncated.
    pub(crate) fn close(code: u32, detail: &[u8]) -> Self {
        let detail = &detail[..detail.len().min(CloseReason::DETAIL_BYTES_MAX)];
        let detail = Content::Bytes(Bytes::copy_from_slice(detail));
        Self::with_body(CLOSE, 0, &code.to_le_bytes(), detail)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn bytes(transmit: &Transmit) -> Vec<u8> {
        let follows = match &transmit.content {
            Content::None => Vec::new(),
            Content::Stream { bytes, .. } => vec![7; *bytes],
            Content::Bytes(bytes) => bytes.to_vec(),
        };
        [transmit.head(), &follows].concat()
    }

    fn read(bytes: &[u8], decoder: &mut Decoder) -> Result<Vec<Input>, Violation> {
        let mut bytes = Bytes::copy_from_slice(bytes);
        std::iter::from_fn(|| decoder.next(&mut bytes).transpose()).collect()
    }

    #[test]
    fn the_wire_format_is_pinned() {
        let header = |kind, stream: u8, length: u8| vec![kind, stream, 0, 0, 0, 0, 0, 0, 0, length, 0];
        let frame =
            |kind, stream, body: &[u8]| [header(kind, stream, body.len() as u8), body.to_vec()].concat();
        for (transmit, expected, input) in [
            (Transmit::open(3, 4), frame(1, 3, &[4]), Input::Open { stream: 3, lane: 4 }),
            (
                Transmit::data(3, 2),
                frame(2, 3, &[7, 7]),
                Input::Data { stream: 3, bytes: Bytes::from_static(&[7, 7]) },
            ),
            (Transmit::finish(3), frame(3, 3, &[]), Input::Finish { stream: 3 }),
            (Transmit::number(RESET, 3, 9), frame(4, 3, &[9, 0, 0, 0]), Input::Reset { stream: 3 }),
            (Transmit::number(STOP, 3, 9), frame(5, 3, &[9, 0, 0, 0]), Input::Stop { stream: 3, code: 9 }),
            (
                Transmit::number(STREAM_CREDIT, 3, 256),
                frame(6, 3, &[0, 1, 0, 0]),
                Input::StreamCredit { stream: 3, bytes: 256 },
            ),
            (
                Transmit::lane_credit(2, 256),
                frame(7, 0, &[2, 0, 1, 0, 0]),
                Input::LaneCredit { lane: 2, bytes: 256 },
            ),
            (
                Transmit::datagram(Bytes::from_static(b"hey")),
                frame(8, 0, b"hey"),
                Input::Datagram(Bytes::from_static(b"hey")),
            ),
            (Transmit::ping(PING, 5), frame(9, 0, &[5, 0, 0, 0, 0, 0, 0, 0]), Input::Ping(5)),
            (Transmit::ping(PONG, 5), frame(10, 0, &[5, 0, 0, 0, 0, 0, 0, 0]), Input::Pong(5)),
            (
                Transmit::close(1, b"why"),
                frame(11, 0, b"\x01\0\0\0why"),
                Input::Close { code: 1, detail: b"why".to_vec() },
            ),
        ] {
            assert_eq!(bytes(&transmit), expected);
            assert_eq!(read(&expected, &mut Decoder::default()), Ok(vec![input]));
        }
    }

    #[test]
    fn invalid_length_is_rejected_before_the_body() {
        for (kind, length) in
            [(OPEN, 2), (DATA, 0), (DATA, CHUNK_BYTES_MAX + 1), (FINISH, 1), (CLOSE, 3), (CLOSE, 300)]
        {
            let header = Header { kind, stream: 1, bytes: length }.encode();
            let refused = Violation::BadLength { kind, bytes: length };
            assert_eq!(read(&header, &mut Decoder::default()), Err(refused));
        }
        let header = Header { kind: HANDSHAKE, stream: 0, bytes: 1 }.encode();
        let refused = Violation::UnknownKind { kind: HANDSHAKE };
        assert_eq!(
            read(&header, &mut Decoder::default()),
            Err(refused),
            "handshake frames are invalid after the handshake"
        );
    }

    proptest! {
        #[test]
        fn decoding_does_not_depend_on_how_input_is_split(cuts in proptest::collection::vec(0_usize..200, 0..20)) {
            let frames = [
                Transmit::open(1, 4), Transmit::data(1, 90), Transmit::ping(PING, 3), Transmit::finish(1),
                Transmit::close(7, b"moved"),
            ];
            let wire: Vec<u8> = frames.iter().flat_map(bytes).collect();
            let mut cuts: Vec<usize> = cuts.into_iter().map(|cut| cut.min(wire.len())).collect();
            cuts.extend([0, wire.len()]);
            cuts.sort_unstable();
            let mut decoder = Decoder::default();
            let mut data = 0;
            let mut others = Vec::new();
            for pair in cuts.windows(2) {
                for input in read(&wire[pair[0]..pair[1]], &mut decoder).unwrap() {
                    match input {
                        Input::Data { bytes, .. } => data += bytes.len(),
                        other => others.push(other),
                    }
                }
            }
            prop_assert_eq!(data, 90);
            let close = Input::Close { code: 7, detail: b"moved".to_vec() };
            prop_assert_eq!(others, [
                Input::Open { stream: 1, lane: 4 }, Input::Ping(3), Input::Finish { stream: 1 }, close,
            ]);
        }

        #[test]
        fn arbitrary_bytes_are_decoded_or_rejected(pieces in proptest::collection::vec(any::<Vec<u8>>(), 0..8)) {
            let mut decoder = Decoder::default();
            for piece in pieces {
                if read(&piece, &mut decoder).is_err() {
                    break;
                }
            }
        }
    }
}
