//! Reads ahead from a TCP connection, because the TLS library requests only 4 KiB at a time. At high
//! throughput, a system call for 4 KiB costs as much as processing the data that it returns.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::network::ByteStream;

/// The size of the read-ahead buffer: a few TLS records, which stay in the CPU cache until they are
/// decrypted.
const AHEAD_BYTES: usize = 64 * 1024;
/// The read size below which a connection is not considered busy and keeps no buffer.
const BUSY_BYTES_MIN: usize = 4 * 1024;

/// A connection that reads ahead while it is busy. An idle connection has no buffer, because there may be
/// thousands.
pub(crate) struct ReadAhead {
    io: Box<dyn ByteStream>,
    /// The read-ahead buffer, which is unallocated while the connection is not busy.
    buffer: Vec<u8>,
    /// The number of valid bytes in `buffer`. `taken` counts those already returned.
    filled: usize,
    taken: usize,
}

impl ReadAhead {
    pub(crate) fn new(io: Box<dyn ByteStream>) -> Self {
        Self { io, buffer: Vec::new(), filled: 0, taken: 0 }
    }
}

impl AsyncRead for ReadAhead {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        wanted: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { io, buffer, filled, taken } = &mut *self;

        if buffer.is_empty() {
            let before = wanted.filled().len();
            ready!(Pin::new(io).poll_read(cx, wanted))?;
            let is_busy = wanted.remaining() == 0 && wanted.filled().len() - before >= BUSY_BYTES_MIN;
            if is_busy {
                *buffer = vec![0; AHEAD_BYTES];
            }
            return Poll::Ready(Ok(()));
        }

        if taken == filled {
            let mut ahead = ReadBuf::new(buffer);
            ready!(Pin::new(io).poll_read(cx, &mut ahead))?;
            *filled = ahead.filled().len();
            *taken = 0;
        }

        let piece = (*filled - *taken).min(wanted.remaining());
        wanted.put_slice(&buffer[*taken..*taken + piece]);
        *taken += piece;

        if taken == filled && *filled < BUSY_BYTES_MIN {
            *buffer = Vec::new();
            *filled = 0;
            *taken = 0;
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ReadAhead {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    proptest! {
        #[test]
        fn bytes_arrive_in_order_for_any_write_and_read_sizes(
            sent in proptest::collection::vec(1_usize..20_000, 1..12),
            read in 1_usize..6_000,
        ) {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            runtime.block_on(async move {
                let (mut far, near) = duplex(30_000);
                let total: usize = sent.iter().sum();
                let write = async move {
                    let mut next = 0_usize;
                    for length in sent {
                        let bytes: Vec<u8> = (next..next + length).map(|n| (n % 251) as u8).collect();
                        far.write_all(&bytes).await.unwrap();
                        next += length;
                    }
                };
                let take = async move {
                    let mut near = ReadAhead::new(Box::new(near));
                    let mut got = Vec::new();
                    let mut buffer = vec![0; read.max(BUSY_BYTES_MIN * (read % 2))];
                    loop {
                        match near.read(&mut buffer).await.unwrap() {
                            0 => return got,
                            length => got.extend_from_slice(&buffer[..length]),
                        }
                    }
                };
                let ((), got) = tokio::join!(write, take);
                assert_eq!(got.len(), total);
                assert!(got.iter().enumerate().all(|(n, byte)| *byte == (n % 251) as u8));
            });
        }
    }
}
