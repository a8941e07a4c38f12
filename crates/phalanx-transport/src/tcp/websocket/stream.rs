//! A byte stream over WebSocket, usable like any other connection.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use phalanx_base::Entropy;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::decoder::{Decoder, Ended};
use super::frame::{HEADER_BYTES_MAX, Header, Kind, Mask};
use super::protocol_error;
use crate::entropy::random_bytes;

/// The maximum payload of one outgoing message.
const MESSAGE_BYTES_MAX: usize = 64 * 1024;

/// The role of this end of a WebSocket connection. A client masks the frames that it sends.
#[derive(Clone)]
pub(crate) enum Side {
    Client(Arc<dyn Entropy>),
    Server,
}

/// A byte stream made of the payloads of binary WebSocket messages, ignoring message boundaries. Each write
/// sends one message, and an idle stream holds no buffers.
///
/// The read and write halves may be used by different tasks, provided that the writer flushes what it writes.
pub struct WebSocketStream<S> {
    inner: S,
    side: Side,
    decoder: Decoder,
    /// The encoded frames that are waiting to be written.
    outgoing: BytesMut,
    /// Whether the write half is waiting for the connection to become writable. The connection can wake only
    /// one task. While this is set, the write half therefore also sends the pong and close frames on behalf
    /// of the read half.
    writer_waits: bool,
    /// Whether the read half of the stream needs a pong or close frame to be sent in reply to the peer.
    must_answer: bool,
    is_closed: bool,
    /// Whether the peer's protocol violation has been reported.
    is_violated: bool,
}

impl<S> std::fmt::Debug for WebSocketStream<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WebSocketStream").field("decoder", &self.decoder).finish_non_exhaustive()
    }
}

impl<S> WebSocketStream<S> {
    /// Wraps a connection whose upgrade has completed.
    pub(crate) fn new(inner: S, side: Side) -> Self {
        Self {
            inner,
            decoder: Decoder::new(matches!(side, Side::Server)),
            side,
            outgoing: BytesMut::new(),
            writer_waits: false,
            must_answer: false,
            is_closed: false,
            is_violated: false,
        }
    }

    /// Appends a frame with the first `length` bytes of `content` to the write buffer.
    fn push_frame<'a>(&mut self, kind: Kind, length: usize, content: impl Iterator<Item = &'a [u8]>) {
        let mask = match &self.side {
            Side::Client(entropy) => Some(Mask(random_bytes::<4>(&**entropy))),
            Side::Server => None,
        };
        self.outgoing.reserve(HEADER_BYTES_MAX + length);
        Header { kind, is_final: true, length: length as u64, mask }.write(&mut self.outgoing);
        let begin = self.outgoing.len();
        let mut left = length;
        for piece in content {
            let piece = &piece[..piece.len().min(left)];
            self.outgoing.extend_from_slice(piece);
            left -= piece.len();
        }
        mask.unwrap_or_default().apply(&mut self.outgoing[begin..]);
    }

    /// Appends a close frame with `code` and `reason`, unless one was already sent.
    fn push_close(&mut self, code: &[u8], reason: &str) {
        if !std::mem::replace(&mut self.is_closed, true) {
            self.push_frame(Kind::Close, code.len() + reason.len(), [code, reason.as_bytes()].into_iter());
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> WebSocketStream<S> {
    /// Writes the buffered frames, and a pong if a ping is pending.
    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            while !self.outgoing.is_empty() {
                let written = ready!(Pin::new(&mut self.inner).poll_write(cx, &self.outgoing))?;
                if written == 0 {
                    return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
                }
                self.outgoing.advance(written);
            }
            self.outgoing = BytesMut::new();
            match self.decoder.take_ping() {
                Some(_) if self.is_closed => {}
                Some(content) => {
                    self.push_frame(Kind::Pong, content.len(), std::iter::once(content.as_slice()));
                }
                None => return Poll::Ready(Ok(())),
            }
        }
    }

    fn poll_drain_and_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_drain(cx))?;
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    /// Sends the read half's pending replies, as far as the connection accepts them without waiting.
    fn send_replies(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if self.must_answer && !self.writer_waits {
            self.must_answer = match self.poll_drain_and_flush(cx) {
                Poll::Ready(written) => written.map(|()| false)?,
                Poll::Pending => true,
            };
        }
        Ok(())
    }

    /// Sends the close frame after the peer has closed or violated the protocol. Returns an error for a
    /// violation.
    fn end(&mut self, cx: &mut Context<'_>, ended: Ended) -> io::Result<()> {
        let (code, reason) = match ended {
            // Echo the peer's status code.
            Ended::Closed(code) => (code, ""),
            Ended::Violated(violation) => (Some(violation.code.to_be_bytes()), violation.reason),
        };
        if !self.is_closed {
            self.push_close(code.as_ref().map_or(&[], |code| code.as_slice()), reason);
            self.must_answer = true;
        }
        let answered = self.send_replies(cx);
        if let Ended::Violated(violation) = ended {
            self.is_violated = true;
            if !self.must_answer {
                // The close frame has been sent, and the peer is expected to close the connection.
                let _ = Pin::new(&mut self.inner).poll_shutdown(cx);
            }
            return Err(protocol_error(violation.reason));
        }
        answered
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for WebSocketStream<S> {
    /// Reads payload data. After a protocol error, further reads continue until the peer closes the
    /// connection, because closing earlier could make the operating system discard the close frame.
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let begin = into.filled().len();
        while into.remaining() > 0 {
            if let Some(ended) = this.decoder.ended()
                && !this.is_violated
            {
                return Poll::Ready(this.end(cx, ended));
            }
            this.send_replies(cx)?;

            // Read directly into the caller's buffer, then strip everything but the payload in place.
            ready!(Pin::new(&mut this.inner).poll_read(cx, into))?;
            let read = &mut into.filled_mut()[begin..];
            let is_eof = read.is_empty();
            let kept = this.decoder.decode(read);
            into.set_filled(begin + kept);

            if is_eof {
                if this.is_violated {
                    // The violation has already been returned as an error.
                    return Poll::Ready(Ok(()));
                }
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }

            this.must_answer |= this.decoder.has_ping();
            if kept > 0 {
                this.send_replies(cx)?;
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for WebSocketStream<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        this.writer_waits = true;
        ready!(this.poll_drain(cx))?;
        if this.is_closed {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        let length = slices.iter().map(|slice| slice.len()).sum::<usize>().min(MESSAGE_BYTES_MAX);
        if length > 0 {
            this.push_frame(Kind::Binary, length, slices.iter().map(|slice| &**slice));
        }
        // Anything that cannot be written now is written first on the next call.
        this.writer_waits = this.poll_drain(cx)?.is_pending();
        Poll::Ready(Ok(length))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let flushed = this.poll_drain_and_flush(cx);
        this.writer_waits = flushed.is_pending();
        flushed
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        this.push_close(&[], "");
        this.writer_waits = true;
        ready!(this.poll_drain(cx))?;
        Pin::new(&mut this.inner).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use proptest::prelude::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};

    use super::*;
    use crate::SystemEntropy;

    fn client() -> Side {
        Side::Client(Arc::new(SystemEntropy::new()))
    }

    async fn read_all(wire: &[u8], side: Side) -> io::Result<(Vec<u8>, Vec<u8>)> {
        let (near, mut far) = duplex(1024 * 1024);
        far.write_all(wire).await?;
        far.shutdown().await?;
        let mut stream = WebSocketStream::new(near, side);
        let mut read = Vec::new();
        stream.read_to_end(&mut read).await?;
        drop(stream);
        let mut answered = Vec::new();
        far.read_to_end(&mut answered).await?;
        Ok((read, answered))
    }

    #[tokio::test]
    async fn a_ping_and_a_close_are_answered() {
        let wire = b"\x82\x81\0\0\0\0a\x89\x82\0\0\0\0hi\x88\x84\0\0\0\0\x03\xe9ok";
        let (read, answered) = read_all(wire, Side::Server).await.unwrap();
        assert_eq!((&*read, &*answered), (&b"a"[..], &b"\x8a\x02hi\x88\x02\x03\xe9"[..]));
        let torn = read_all(b"\x82\x05abc", client()).await.unwrap_err();
        assert_eq!(torn.kind(), io::ErrorKind::UnexpectedEof, "EOF without a close frame is an error");
    }

    #[tokio::test]
    async fn protocol_violation_is_reported_and_input_is_drained() {
        let (near, mut far) = duplex(100);
        let mut stream = WebSocketStream::new(near, Side::Server);
        far.write_all(b"\x81\x85\0\0\0\0hello").await.unwrap();
        let error = stream.read(&mut [0; 10]).await.unwrap_err();
        assert_eq!(error.to_string(), "WebSocket: send binary frames, not text");
        let mut sent_back = Vec::new();
        far.read_to_end(&mut sent_back).await.unwrap();
        assert_eq!(sent_back, b"\x88\x1e\x03\xebsend binary frames, not text");
        let keep_sending = async {
            far.write_all(&[7; 1_000]).await.unwrap();
            drop(far);
        };
        let mut buffer = [0; 10];
        let ((), read) = tokio::join!(keep_sending, stream.read(&mut buffer));
        assert_eq!(read.unwrap(), 0);
        assert!(stream.write_all(b"more").await.is_err(), "nothing follows a close");
    }

    /// Separate tasks poll the read half and the write half of the stream, but a connection wakes only the
    /// task that polled it last. A waiting writer must still be woken after the reader has handled a ping.
    #[tokio::test]
    async fn ping_does_not_displace_a_waiting_writer() {
        let (near, mut far) = duplex(8);
        let (mut reader, mut writer) = tokio::io::split(WebSocketStream::new(near, Side::Server));
        let writes = tokio::spawn(async move {
            writer.write_all(&[7; 100]).await.unwrap();
            writer.flush().await.unwrap();
            writer
        });
        let reads = tokio::spawn(async move { reader.read(&mut [0; 10]).await });
        // A ping arrives while the writer is waiting.
        far.write_all(b"\x89\x80\0\0\0\0").await.unwrap();
        far.write_all(b"\x82\x81\0\0\0\0a").await.unwrap();
        assert_eq!(reads.await.unwrap().unwrap(), 1);
        let mut got = [0; 2 + 100 + 2];
        far.read_exact(&mut got).await.unwrap();
        assert_eq!((&got[..2], &got[102..]), (&b"\x82\x64"[..], &b"\x8a\x00"[..]));
        writes.await.unwrap();
    }

    #[tokio::test]
    async fn idle_stream_holds_no_buffers() {
        let (near, mut far) = duplex(1 << 20);
        let mut stream = WebSocketStream::new(near, Side::Server);
        stream.write_all(&[7; 60_000]).await.unwrap();
        assert_eq!(stream.outgoing.capacity(), 0);
        far.write_all(b"\x89\x81\0\0\0\0a").await.unwrap();
        let mut byte = [0];
        let read = poll_fn(|cx| {
            let mut into = ReadBuf::new(&mut byte);
            Poll::Ready(Pin::new(&mut stream).poll_read(cx, &mut into).is_pending())
        });
        assert!(read.await && stream.outgoing.capacity() == 0 && !stream.decoder.has_ping());
        assert!(size_of::<WebSocketStream<DuplexStream>>() <= 256);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn bytes_arrive_in_both_directions(
            pieces in proptest::collection::vec(0..100_000_usize, 0..12),
            buffer in 1..70_000_usize,
        ) {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            runtime.block_on(async {
                let bytes: Vec<u8> = (0..pieces.iter().sum::<usize>()).map(|n| (n ^ (n >> 8)) as u8).collect();
                let (near, far) = duplex(buffer);
                let mut ends = [WebSocketStream::new(near, client()), WebSocketStream::new(far, Side::Server)];
                for _ in 0..2 {
                    let [from, to] = &mut ends;
                    let write = async {
                        let mut rest = bytes.as_slice();
                        for piece in &pieces {
                            from.write_all(&rest[..*piece]).await.unwrap();
                            rest = &rest[*piece..];
                        }
                        from.flush().await.unwrap();
                    };
                    let mut read = vec![0; bytes.len()];
                    let (_, outcome) = tokio::join!(write, to.read_exact(&mut read));
                    outcome.unwrap();
                    assert!(read == bytes);
                    ends.reverse();
                }
            });
        }
    }
}
