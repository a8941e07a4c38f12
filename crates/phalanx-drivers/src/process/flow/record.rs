//! The record format of attached output, and an incremental decoder for it.

use bytes::{Buf, Bytes, BytesMut};

use crate::process::class::Stream;

/// The size of a record header: the kind and the content length.
const HEADER_BYTES: usize = 5;

/// The size of a greeting's length prefix.
const LENGTH_BYTES: usize = 4;

/// The maximum size of a greeting or of a control (non-output) record.
const WORDS_BYTES_MAX: usize = 4 << 10;

/// The kind of a record. Readers skip unknown kinds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Kind {
    Stdout = 1,
    Stderr = 2,
    End = 3,
}

impl From<Stream> for Kind {
    fn from(stream: Stream) -> Self {
        match stream {
            Stream::Stdout => Self::Stdout,
            Stream::Stderr => Self::Stderr,
        }
    }
}

/// Encodes a record.
pub(super) fn record(kind: Kind, content: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(HEADER_BYTES + content.len());
    bytes.push(kind as u8);
    bytes.extend(u32::try_from(content.len()).unwrap_or(u32::MAX).to_le_bytes());
    bytes.extend_from_slice(content);
    bytes
}

/// Encodes the greeting that precedes the records of each transfer. Its text is empty or a warning for the
/// user. It does not count toward positions.
pub(super) fn greeting(text: &str) -> Vec<u8> {
    let text = &text.as_bytes()[..text.len().min(WORDS_BYTES_MAX)];
    let length = u32::try_from(text.len()).unwrap_or(u32::MAX);
    [&length.to_le_bytes()[..], text].concat()
}

/// An item decoded from a transfer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Piece {
    Greeting(Bytes),
    /// A chunk of the program's output.
    Output(Stream, Bytes),
    End(Bytes),
}

/// The error for bytes that are not valid records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Malformed;

/// The decoder's state within the record sequence.
#[derive(Debug, Clone, Copy, Default)]
enum Within {
    /// Between two records or inside a header.
    #[default]
    Between,
    Output(Stream, usize),
    Words(u8, usize),
}

/// The decoder's state within a transfer's greeting.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Greeted {
    #[default]
    No,
    Begun(usize),
    Yes,
}

/// An incremental decoder for records. Output is passed on as it arrives, without reassembling records.
#[derive(Debug, Default)]
pub(super) struct Records {
    greeted: Greeted,
    /// The part of the greeting received so far.
    greeting: BytesMut,
    within: Within,
    /// A partly received header or control record. Kept across transfers, because the worker does not resend
    /// received bytes.
    begun: BytesMut,
    place: u64,
}

impl Records {
    /// Returns the position just past all consumed bytes, which may be inside a header.
    pub(super) fn place(&self) -> u64 {
        self.place
    }

    /// Prepares for a new transfer that starts at [`position`](Self::position).
    pub(super) fn begin(&mut self) {
        self.greeted = Greeted::No;
        self.greeting.clear();
    }

    /// Decodes the next item from `bytes`. Returns `None` once all bytes are consumed.
    pub(super) fn take(&mut self, bytes: &mut Bytes) -> Result<Option<Piece>, Malformed> {
        while !bytes.is_empty() {
            match (self.greeted, self.within) {
                (Greeted::No, _) => {
                    let length = gather(&mut self.greeting, bytes, LENGTH_BYTES);
                    let Some(mut length) = length else { return Ok(None) };
                    match words_length(length.get_u32_le())? {
                        0 => {
                            self.greeted = Greeted::Yes;
                            return Ok(Some(Piece::Greeting(Bytes::new())));
                        }
                        length => self.greeted = Greeted::Begun(length),
                    }
                }
                (Greeted::Begun(length), _) => {
                    let text = gather(&mut self.greeting, bytes, length);
                    let Some(text) = text else { return Ok(None) };
                    self.greeted = Greeted::Yes;
                    return Ok(Some(Piece::Greeting(text)));
                }
                (Greeted::Yes, Within::Between) => {
                    let Some(mut header) = self.gather(bytes, HEADER_BYTES) else { return Ok(None) };
                    let (kind, length) = (header.get_u8(), header.get_u32_le());
                    self.within = match kind {
                        _ if kind == Kind::Stdout as u8 => Within::Output(Stream::Stdout, length as usize),
                        _ if kind == Kind::Stderr as u8 => Within::Output(Stream::Stderr, length as usize),
                        _ => Within::Words(kind, words_length(length)?),
                    };
                }
                (Greeted::Yes, Within::Output(stream, left)) => {
                    let part = bytes.split_to(left.min(bytes.len()));
                    self.place += part.len() as u64;
                    self.within = match left - part.len() {
                        0 => Within::Between,
                        left => Within::Output(stream, left),
                    };
                    if !part.is_empty() {
                        return Ok(Some(Piece::Output(stream, part)));
                    }
                }
                (Greeted::Yes, Within::Words(kind, length)) => {
                    let Some(words) = self.gather(bytes, length) else { return Ok(None) };
                    self.within = Within::Between;
                    if kind == Kind::End as u8 {
                        return Ok(Some(Piece::End(words)));
                    }
                }
            }
        }
        Ok(None)
    }

    /// Accumulates a header or control record and returns it once it has `length` bytes.
    fn gather(&mut self, bytes: &mut Bytes, length: usize) -> Option<Bytes> {
        let before = bytes.len();
        let whole = gather(&mut self.begun, bytes, length);
        self.place += (before - bytes.len()) as u64;
        whole
    }
}

/// Moves bytes into `partial` and returns its content once it has `length` bytes.
fn gather(begun: &mut BytesMut, bytes: &mut Bytes, length: usize) -> Option<Bytes> {
    let part = bytes.split_to((length - begun.len()).min(bytes.len()));
    begun.extend_from_slice(&part);
    (begun.len() == length).then(|| begun.split().freeze())
}

fn words_length(length: u32) -> Result<usize, Malformed> {
    usize::try_from(length).ok().filter(|length| *length <= WORDS_BYTES_MAX).ok_or(Malformed)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A test reader that collects the greetings, both streams and the end record.
    #[derive(Default)]
    struct Reader {
        records: Records,
        greetings: Vec<Bytes>,
        output: [Vec<u8>; 2],
        end: Option<Bytes>,
    }

    impl Reader {
        fn read(&mut self, bytes: &[u8], cut: usize) {
            for part in bytes.chunks(cut) {
                let mut part = Bytes::copy_from_slice(part);
                while let Some(piece) = self.records.take(&mut part).unwrap() {
                    match piece {
                        Piece::Greeting(text) => self.greetings.push(text),
                        Piece::Output(stream, bytes) => {
                            self.output[stream as usize].extend_from_slice(&bytes)
                        }
                        Piece::End(words) => assert_eq!(self.end.replace(words), None),
                    }
                }
            }
        }
    }

    /// The worker discards confirmed bytes, and a transfer may end inside a header or control record.
    #[test]
    fn a_transfer_goes_on_right_behind_the_one_before() {
        let records = [record(Kind::Stdout, b"one"), record(Kind::Stderr, b"two"), record(Kind::End, b"all")];
        let sequence = records.concat();
        for length in 1..=sequence.len() {
            let mut reader = Reader::default();
            for part in sequence.chunks(length) {
                reader.records.begin();
                reader.read(&[greeting("hello").as_slice(), part].concat(), length);
            }
            assert_eq!(reader.records.place(), sequence.len() as u64, "{length}");
            assert_eq!(reader.output, [b"one", b"two"], "{length}");
            assert_eq!(reader.end, Some(Bytes::from_static(b"all")), "{length}");
        }
    }

    proptest! {
        /// For any chunking and any interruptions, each byte is delivered once, on its own stream.
        #[test]
        fn records_come_out_as_they_went_in(
            lengths in prop::collection::vec(0..3_000_usize, 1..20),
            cut in 1..4_000_usize,
            breaks in prop::collection::vec(0.0..1.0, 0..6),
        ) {
            let (mut sequence, mut expected) = (Vec::new(), [Vec::new(), Vec::new()]);
            for (number, length) in lengths.iter().enumerate() {
                let stream = if number % 3 == 0 { Stream::Stderr } else { Stream::Stdout };
                let content: Vec<u8> = (0..*length).map(|at| (at + number) as u8).collect();
                sequence.extend(record(stream.into(), &content));
                expected[stream as usize].extend(content);
            }
            // A record of an unknown kind.
            sequence.extend([9, 2, 0, 0, 0, 7, 7]);
            sequence.extend(record(Kind::End, b"all"));
            let mut reader = Reader::default();
            let transfers = breaks.len() + 1;
            for length in breaks.into_iter().chain([1.0]) {
                let from = usize::try_from(reader.records.place()).unwrap();
                let to = from + ((sequence.len() - from) as f64 * length) as usize;
                reader.records.begin();
                reader.read(&[greeting("hello"), sequence[from..to].to_vec()].concat(), cut);
                prop_assert_eq!(reader.records.place(), to as u64);
            }
            prop_assert_eq!(reader.greetings, vec![Bytes::from_static(b"hello"); transfers]);
            prop_assert_eq!(reader.output, expected);
            prop_assert_eq!(reader.end, Some(Bytes::from_static(b"all")));
        }

        /// Decoding arbitrary bytes never panics.
        #[test]
        fn any_bytes_are_taken(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let (mut records, mut bytes) = (Records::default(), Bytes::from(bytes));
            while let Ok(Some(_)) = records.take(&mut bytes) {}
        }
    }
}
