//! Message framing and size limits on the Unix socket.

use std::io;

use bytes::{Bytes, BytesMut};
use tokio_util::codec::{Decoder, Encoder, LengthDelimitedCodec};

/// A codec for messages with a four-byte length prefix. Each direction has its own size limit, because
/// replies can be longer than requests.
pub(crate) struct MessageCodec {
    incoming: LengthDelimitedCodec,
    outgoing: LengthDelimitedCodec,
}

impl MessageCodec {
    pub(crate) fn new(incoming_bytes_max: usize, outgoing_bytes_max: usize) -> Self {
        let codec = |bytes_max| LengthDelimitedCodec::builder().max_frame_length(bytes_max).new_codec();
        Self { incoming: codec(incoming_bytes_max), outgoing: codec(outgoing_bytes_max) }
    }

    /// Sets the size limit for both directions.
    pub(crate) fn set_bytes_max(&mut self, bytes_max: usize) {
        self.incoming.set_max_frame_length(bytes_max);
        self.outgoing.set_max_frame_length(bytes_max);
    }
}

impl Decoder for MessageCodec {
    type Item = BytesMut;
    type Error = io::Error;

    fn decode(&mut self, from: &mut BytesMut) -> io::Result<Option<BytesMut>> {
        self.incoming.decode(from)
    }
}

impl Encoder<Bytes> for MessageCodec {
    type Error = io::Error;

    fn encode(&mut self, message: Bytes, to: &mut BytesMut) -> io::Result<()> {
        self.outgoing.encode(message, to)
    }
}
