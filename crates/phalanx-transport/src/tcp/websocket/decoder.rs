//! Decodes WebSocket frames, keeping only the payload of binary messages. Message boundaries are ignored.

use super::frame::{CONTROL_BYTES_MAX, HEADER_BYTES_MAX, Header, Kind, Mask, Violation, forbidden};

/// The section of a frame that the decoder expects next.
#[derive(Debug)]
enum Next {
    Header { bytes: [u8; HEADER_BYTES_MAX], filled: u8 },
    Content { kind: Kind, left: u64, mask: Mask },
}

const BEGIN: Next = Next::Header { bytes: [0; HEADER_BYTES_MAX], filled: 0 };

/// The reason why no more data will arrive on a WebSocket connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ended {
    /// The peer sent a close frame, with this status code if it gave one.
    Closed(Option<[u8; 2]>),
    Violated(Violation),
}

/// A decoder for incoming WebSocket frames. It buffers only control frames, so data frames need no memory.
#[derive(Debug)]
pub(super) struct Decoder {
    must_mask: bool,
    next: Next,
    /// Whether a fragmented message has started and its final frame has not arrived yet.
    in_message: bool,
    /// The payload received so far of the current control frame.
    control: Vec<u8>,
    ping: Option<Vec<u8>>,
    ended: Option<Ended>,
}

impl Decoder {
    /// Creates a decoder. `must_mask` is `true` for frames from a client, and `false` for frames from a
    /// server.
    pub(super) fn new(must_mask: bool) -> Self {
        Self { must_mask, next: BEGIN, in_message: false, control: Vec::new(), ping: None, ended: None }
    }

    /// Decodes the next bytes of the connection in place, moving the data payload to the start of `bytes`.
    /// Returns the payload's length.
    pub(super) fn decode(&mut self, bytes: &mut [u8]) -> usize {
        let mut taken = 0;
        let mut kept = 0;

        while taken < bytes.len() && self.ended.is_none() {
            match &mut self.next {
                Next::Header { bytes: header, filled } => {
                    header[usize::from(*filled)] = bytes[taken];
                    *filled += 1;
                    taken += 1;

                    let filled = usize::from(*filled);
                    if filled >= 2 && filled == Header::bytes([header[0], header[1]]) {
                        let header = Header::read(&header[..filled]);
                        self.begin(header);
                    }
                }
                Next::Content { kind, left, mask } => {
                    let count = usize::try_from(*left).unwrap_or(usize::MAX).min(bytes.len() - taken);
                    *left -= count as u64;

                    if kind.is_data() {
                        if kept < taken {
                            bytes.copy_within(taken..taken + count, kept);
                        }
                        mask.apply(&mut bytes[kept..kept + count]);
                        kept += count;
                    } else {
                        let content = &mut bytes[taken..taken + count];
                        mask.apply(content);
                        self.control.extend_from_slice(content);
                    }

                    taken += count;
                    self.finish_frame_if_complete();
                }
            }
        }

        kept
    }

    fn begin(&mut self, header: Result<Header, Violation>) {
        match header.and_then(|header| self.check(header)) {
            Ok(Header { kind, length, mask, is_final }) => {
                if kind.is_data() {
                    self.in_message = !is_final;
                }
                self.next = Next::Content { kind, left: length, mask: mask.unwrap_or_default() };
                self.finish_frame_if_complete();
            }
            Err(violation) => self.ended = Some(Ended::Violated(violation)),
        }
    }

    /// Checks the rules that depend on the connection's state: masking and the order of fragments.
    fn check(&self, header: Header) -> Result<Header, Violation> {
        match (header.mask, header.kind) {
            (None, _) if self.must_mask => Err(forbidden("a client has to mask its frames")),
            (Some(_), _) if !self.must_mask => Err(forbidden("a server must not mask its frames")),
            (_, Kind::Continuation) if !self.in_message => {
                Err(forbidden("a continuation frame arrived outside a message"))
            }
            (_, Kind::Binary) if self.in_message => {
                Err(forbidden("a new message started before the previous one ended"))
            }
            _ => Ok(header),
        }
    }

    /// Handles the current frame if its payload is complete, and then expects the next header.
    fn finish_frame_if_complete(&mut self) {
        let Next::Content { kind, left: 0, .. } = self.next else { return };
        self.next = BEGIN;
        if !kind.is_data() {
            let content = std::mem::take(&mut self.control);
            match kind {
                Kind::Ping => self.ping = Some(content),
                Kind::Close => self.ended = Some(Ended::Closed(content.first_chunk().copied())),
                _ => {}
            }
        }
    }

    /// Returns whether a ping is waiting for a pong.
    pub(super) fn has_ping(&self) -> bool {
        self.ping.is_some()
    }

    /// Takes the payload of the latest unanswered ping. One pong is enough for several pings (RFC 6455,
    /// section 5.5.3).
    pub(super) fn take_ping(&mut self) -> Option<Vec<u8>> {
        debug_assert!(self.ping.as_ref().is_none_or(|ping| ping.len() <= CONTROL_BYTES_MAX));
        self.ping.take()
    }

    /// Returns why the connection ended, or `None` while it is open.
    pub(super) fn ended(&self) -> Option<Ended> {
        self.ended
    }
}

#[cfg(test)]
mod tests {
    use bytes::{BufMut as _, BytesMut};
    use proptest::prelude::*;

    use super::*;

    /// Decodes `wire` in pieces of `piece` bytes and returns the data payload.
    fn data(incoming: &mut Decoder, wire: &[u8], piece: usize) -> Vec<u8> {
        let mut data = Vec::new();
        for piece in wire.chunks(piece.max(1)) {
            let mut piece = piece.to_vec();
            let kept = incoming.decode(&mut piece);
            data.extend_from_slice(&piece[..kept]);
        }
        data
    }

    /// The examples of RFC 6455, section 5.7, as binary frames.
    #[test]
    fn rfc_example_frames_are_decoded() {
        for piece in 1..20 {
            let masked = b"\x82\x85\x37\xfa\x21\x3d\x7f\x9f\x4d\x51\x58\x88\x82\0\0\0\0\x03\xe8";
            let mut server = Decoder::new(true);
            assert_eq!(data(&mut server, masked, piece), b"Hello");
            assert_eq!(server.ended(), Some(Ended::Closed(Some([3, 232]))));
            // A message in two fragments with a ping between them.
            let mut client = Decoder::new(false);
            let wire = b"\x02\x03Hel\x89\x05Hello\x80\x02lo\x88\x00what follows means nothing";
            assert_eq!(data(&mut client, wire, piece), b"Hello");
            assert_eq!((client.take_ping(), client.take_ping()), (Some(b"Hello".to_vec()), None));
            assert_eq!(client.ended(), Some(Ended::Closed(None)));
        }
    }

    #[test]
    fn invalid_frame_is_rejected_after_delivering_earlier_data() {
        let long = b"\x82\xff\x80\0\0\0\0\0\0\0\0\0\0\0";
        for (must_mask, wire, code) in [
            (true, &b"\x82\x01a"[..], 1002),
            (true, b"\x81\x81\0\0\0\0a", 1003),
            (true, long, 1002),
            (false, b"\x82\x81\0\0\0\0a", 1002),
            (false, b"\x81\x01a", 1003),
            (false, b"\xc2\x01a", 1002),
            (false, b"\x89\x7e\0\x7e", 1002),
            (false, b"\x09\x00", 1002),
            (false, b"\x83\x00", 1002),
            (false, b"\x80\x01a", 1002),
            (false, b"\x02\x01a\x82\x01b", 1002),
        ] {
            let mut incoming = Decoder::new(must_mask);
            let before: &[u8] = if must_mask { b"\x82\x82\0\0\0\0ok" } else { b"\x82\x02ok" };
            let read = data(&mut incoming, &[before, wire].concat(), 100);
            assert!(read.starts_with(b"ok") && !read.contains(&b'b'), "{wire:?}: {read:?}");
            let Some(Ended::Violated(violation)) = incoming.ended() else { panic!("{wire:?}") };
            assert_eq!(violation.code, code, "{wire:?}: {violation:?}");
        }
    }

    #[test]
    fn huge_data_frame_allocates_nothing() {
        let mut incoming = Decoder::new(true);
        let mut wire = b"\x82\xff\x40\0\0\0\0\0\0\0\0\0\0\0data".to_vec();
        assert_eq!((incoming.decode(&mut wire), incoming.ended()), (4, None));
        assert_eq!((&wire[..4], incoming.control.capacity()), (&b"data"[..], 0));
    }

    /// A generated frame. `kind` selects final data, non-final data, a ping or a pong.
    #[derive(Debug, Clone)]
    struct Frame {
        kind: u8,
        content: Vec<u8>,
        mask: [u8; 4],
    }

    fn frame() -> impl Strategy<Value = Frame> {
        let content = prop_oneof![
            4 => proptest::collection::vec(any::<u8>(), 0..126),
            1 => proptest::collection::vec(any::<u8>(), 126..70_000),
        ];
        (0..4_u8, content, any::<[u8; 4]>()).prop_map(|(kind, content, mask)| Frame { kind, content, mask })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// Fragmented messages, interleaved with pings and pongs, arrive intact however the bytes are split.
        #[test]
        fn fragmented_data_arrives_intact(
            frames in proptest::collection::vec(frame(), 0..12),
            must_mask: bool,
            piece in 1..10_000_usize,
        ) {
            let mut wire = BytesMut::new();
            let mut expected = Vec::new();
            let mut last_ping = None;
            let mut in_message = false;
            for Frame { kind, mut content, mask } in frames {
                let is_final = kind != 1;
                let kind = match kind {
                    2 => Kind::Ping,
                    3 => Kind::Pong,
                    _ if in_message => Kind::Continuation,
                    _ => Kind::Binary,
                };
                if kind.is_data() {
                    in_message = !is_final;
                    expected.extend_from_slice(&content);
                } else {
                    content.truncate(CONTROL_BYTES_MAX);
                }
                if kind == Kind::Ping {
                    last_ping = Some(content.clone());
                }
                let mask = must_mask.then_some(Mask(mask));
                Header { kind, is_final, length: content.len() as u64, mask }.write(&mut wire);
                mask.unwrap_or_default().apply(&mut content);
                wire.put_slice(&content);
            }
            let mut incoming = Decoder::new(must_mask);
            prop_assert!(data(&mut incoming, &wire, piece) == expected);
            prop_assert_eq!((incoming.take_ping(), incoming.ended()), (last_ping, None));
        }

        #[test]
        fn decoding_does_not_depend_on_how_input_is_split(wire: Vec<u8>, must_mask: bool, piece in 1..9_usize) {
            let mut unsplit = Decoder::new(must_mask);
            let mut split = Decoder::new(must_mask);
            prop_assert_eq!(data(&mut unsplit, &wire, wire.len()), data(&mut split, &wire, piece));
            prop_assert_eq!(unsplit.ended(), split.ended());
        }
    }
}
