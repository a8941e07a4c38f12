//! The record format of attached output, and an incremental decoder for it.

use bytes::{Buf, Bytes, BytesMut};

use crate::process::class::Stream;

/// The size of a record header: the kind and the content length.
const HEADER_BYTES: usize = 5;

/// The size in bytes of the length prefix of the greeting, the message that precedes the output records.
const LENGTH_BYTES: usize = 4;

/// The maximum size of a greeting or of a control (non-output) record.
const CONTROL_BYTES_MAX: usize = 4 << 10;

/// The kind of a record. Readers skip unknown kinds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(in crate::process) enum Kind {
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
pub(in crate::process) fn record(kind: Kind, content: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(HEADER_BYTES + content.len());
    bytes.push(kind as u8);
    bytes.extend(u32::try_from(content.len()).unwrap_or(u32::MAX).to_le_bytes());
    bytes.extend_from_slice(content);
    bytes
}

/// Encodes the greeting that precedes the records of each transfer. Its text is empty or a warning for the
/// user. It does not count toward positions.
pub(in crate::process) fn greeting(text: &str) -> Vec<u8> {
    let text = &text.as_bytes()[..text.len().min(CONTROL_BYTES_MAX)];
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
enum RecordState {
    /// Between two records or inside a header.
    #[default]
    Between,
    Output(Stream, usize),
    Control(u8, usize),
}

/// The decoder's progress through the greeting: a length-prefixed text that precedes the output records of
/// each transfer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum GreetingState {
    #[default]
    Length,
    Text(usize),
    Done,
}

/// An incremental decoder for records. Output is passed on as it arrives, without reassembling records.
#[derive(Debug, Default)]
pub(super) struct Decoder {
    greeting_state: GreetingState,
    /// The part of the greeting received so far.
    greeting: BytesMut,
    state: RecordState,
    /// A partly received header or control record. Kept across transfers, because the worker does not resend
    /// received bytes.
    partial: BytesMut,
    position: u64,
}

impl Decoder {
    /// Returns the position just past all consumed bytes, which may be inside a header.
    pub(super) fn position(&self) -> u64 {
        self.position
    }

    /// Prepares for a new transfer that starts at [`position`](Self::position).
    pub(super) fn begin_transfer(&mut self) {
        self.greeting_state = GreetingState::Length;
        self.greeting.clear();
    }

    /// Decodes the next item from `bytes`. Returns `None` once all bytes are consumed.
    pub(super) fn take(&mut self, bytes: &mut Bytes) -> Result<Option<Piece>, Malformed> {
        while !bytes.is_empty() {
            match (self.greeting_state, self.state) {
                (GreetingState::Length, _) => {
                    let length = gather(&mut self.greeting, bytes, LENGTH_BYTES);
                    let Some(mut length) = length else { return Ok(None) };
                    match control_length(length.get_u32_le())? {
                        0 => {
                            self.greeting_state = GreetingState::Done;
                            return Ok(Some(Piece::Greeting(Bytes::new())));
                        }
                        length => self.greeting_state = GreetingState::Text(length),
                    }
                }
                (GreetingState::Text(length), _) => {
                    let text = gather(&mut self.greeting, bytes, length);
                    let Some(text) = text else { return Ok(None) };
                    self.greeting_state = GreetingState::Done;
                    return Ok(Some(Piece::Greeting(text)));
                }
                (GreetingState::Done, RecordState::Between) => {
                    let Some(mut header) = self.gather(bytes, HEADER_BYTES) else { return Ok(None) };
                    let (kind, length) = (header.get_u8(), header.get_u32_le());
                    self.state = match kind {
                        _ if kind == Kind::Stdout as u8 => {
                            RecordState::Output(Stream::Stdout, length as usize)
                        }
                        _ if kind == Kind::Stderr as u8 => {
                            RecordState::Output(Stream::Stderr, length as usize)
                        }
                        _ => RecordState::Control(kind, control_length(length)?),
                    };
                }
                (GreetingState::Done, RecordState::Output(stream, left)) => {
                    let chunk = bytes.split_to(left.min(bytes.len()));
                    self.position += chunk.len() as u64;
                    self.state = match left - chunk.len() {
                        0 => RecordState::Between,
                        left => RecordState::Output(stream, left),
                    };
                    if !chunk.is_empty() {
                        return Ok(Some(Piece::Output(stream, chunk)));
                    }
                }
                (GreetingState::Done, RecordState::Control(kind, length)) => {
                    let Some(content) = self.gather(bytes, length) else { return Ok(None) };
                    self.state = RecordState::Between;
                    if kind == Kind::End as u8 {
                        return Ok(Some(Piece::End(content)));
                    }
                }
            }
        }
        Ok(None)
    }

    /// Accumulates a header or control record and returns it once it has `length` bytes.
    fn gather(&mut self, bytes: &mut Bytes, length: usize) -> Option<Bytes> {
        let before = bytes.len();
        let complete = gather(&mut self.partial, bytes, length);
        self.position += (before - bytes.len()) as u64;
        complete
    }
}

/// Moves bytes into `partial` and returns its content once it has `length` bytes.
fn gather(partial: &mut BytesMut, bytes: &mut Bytes, length: usize) -> Option<Bytes> {
    let chunk = bytes.split_to((length - partial.len()).min(bytes.len()));
    partial.extend_from_slice(&chunk);
    (partial.len() == length).then(|| partial.split().freeze())
}

fn control_length(length: u32) -> Result<usize, Malformed> {
    usize::try_from(length).ok().filter(|length| *length <= CONTROL_BYTES_MAX).ok_or(Malformed)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A test reader that collects the greetings, both streams and the end record.
    #[derive(Default)]
    struct Reader {
        records: Decoder,
        greetings: Vec<Bytes>,
        output: [Vec<u8>; 2],
        end: Option<Bytes>,
    }

    impl Reader {
        fn read(&mut self, bytes: &[u8], cut: usize) {
            for chunk in bytes.chunks(cut) {
                let mut chunk = Bytes::copy_from_slice(chunk);
                while let Some(piece) = self.records.take(&mut chunk).unwrap() {
                    match piece {
                        Piece::Greeting(text) => self.greetings.push(text),
                        Piece::Output(stream, bytes) => {
                            self.output[stream as usize].extend_from_slice(&bytes)
                        }
                        Piece::End(content) => assert_eq!(self.end.replace(content), None),
                    }
                }
            }
        }
    }

    /// Decoding continues correctly wherever a transfer ends, even inside a header or control record. This
    /// matters because the worker discards confirmed bytes and cannot resend them.
    #[test]
    fn transfer_resumes_at_any_position() {
        let records = [record(Kind::Stdout, b"one"), record(Kind::Stderr, b"two"), record(Kind::End, b"all")];
        let sequence = records.concat();
        for length in 1..=sequence.len() {
            let mut reader = Reader::default();
            for chunk in sequence.chunks(length) {
                reader.records.begin_transfer();
                reader.read(&[greeting("hello").as_slice(), chunk].concat(), length);
            }
            assert_eq!(reader.records.position(), sequence.len() as u64, "{length}");
            assert_eq!(reader.output, [b"one", b"two"], "{length}");
            assert_eq!(reader.end, Some(Bytes::from_static(b"all")), "{length}");
        }
    }

    proptest! {
        /// However the output is split into chunks and wherever the transfer is interrupted, the decoder must
        /// deliver each byte exactly once, to the right stream (stdout or stderr).
        #[test]
        fn records_round_trip(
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
                let from = usize::try_from(reader.records.position()).unwrap();
                let to = from + ((sequence.len() - from) as f64 * length) as usize;
                reader.records.begin_transfer();
                reader.read(&[greeting("hello"), sequence[from..to].to_vec()].concat(), cut);
                prop_assert_eq!(reader.records.position(), to as u64);
            }
            prop_assert_eq!(reader.greetings, vec![Bytes::from_static(b"hello"); transfers]);
            prop_assert_eq!(reader.output, expected);
            prop_assert_eq!(reader.end, Some(Bytes::from_static(b"all")));
        }

        /// Decoding arbitrary bytes never panics.
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let (mut records, mut bytes) = (Decoder::default(), Bytes::from(bytes));
            while let Ok(Some(_)) = records.take(&mut bytes) {}
        }
    }
}
