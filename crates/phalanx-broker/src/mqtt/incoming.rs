//! Reads and decodes the packets of an MQTT connection.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Poll, ready};

use bytes::BytesMut;
use phalanx_mqtt::{ClientSettings, Decoder, Malformed, Packet};
use phalanx_transport::ByteStream;
use tokio::io::{AsyncRead, ReadBuf, ReadHalf};
use tokio::time::{Duration, Instant, timeout};

/// The size of the read buffer.
const READ_BUFFER_BYTES: usize = 64 << 10;

thread_local! {
    /// A read buffer shared by all connections on a thread, so that idle connections need no buffer of their
    /// own.
    static READ_BUFFER: RefCell<Box<[u8]>> = RefCell::new(vec![0; READ_BUFFER_BYTES].into());
}

/// The maximum number of MQTT packets passed to the topics service at once. Further packets stay buffered in
/// this connection, which eventually makes the client wait.
const PACKETS_MAX: usize = 256;

/// The maximum number of reads that look for the end of a connection before its admission.
const EARLY_READS_MAX: usize = 4;

/// The minimum interval between reports to the service that a packet is still arriving.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// How long a closing connection is still read from.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// The read half of an MQTT connection.
pub(super) struct Incoming {
    reader: ReadHalf<Box<dyn ByteStream>>,
    decoder: Decoder,
    bytes: BytesMut,
    /// The decoded packets that the service has not received yet.
    packets: Vec<Packet>,
    /// When a partial packet was last reported to the service.
    progress_reported_at: Instant,
}

/// The reason why no more packets can be read.
pub(super) enum ReadError {
    Lost,
    Malformed(Malformed),
}

impl From<io::Error> for ReadError {
    fn from(_: io::Error) -> Self {
        Self::Lost
    }
}

impl Incoming {
    pub(super) fn new(reader: ReadHalf<Box<dyn ByteStream>>) -> Self {
        Self {
            reader,
            decoder: Decoder::new(),
            bytes: BytesMut::new(),
            packets: Vec::new(),
            progress_reported_at: Instant::now(),
        }
    }

    /// Waits for the first packet. Anything that the client sends after it stays buffered until the client is
    /// [accepted](Self::accepted).
    pub(super) async fn first(&mut self) -> Result<Packet, ReadError> {
        loop {
            if let Some(first) = self.decoder.decode(&mut self.bytes).map_err(ReadError::Malformed)? {
                return Ok(first);
            }
            self.read().await?;
        }
    }

    /// Marks the client as authenticated, so that further packets can be decoded.
    pub(super) fn accepted(&mut self) {
        self.decoder.accepted();
    }

    /// Applies the configured limits on the size of packets and the levels of topics.
    pub(super) fn restrict(&mut self, limits: &ClientSettings) {
        self.decoder.restrict(limits.packet_bytes_max, limits.levels_max);
    }

    /// Waits for the client to close the connection, and returns whether it has done so without publishing.
    /// Returns `false` at once if it publishes or sends much, since some devices do not wait for CONNACK.
    /// [`next`](Self::next) returns the packets that were read. Cancellation safe.
    pub(super) async fn is_abandoned(&mut self) -> bool {
        for _ in 0..EARLY_READS_MAX {
            if self.decode().is_err()
                || self.packets.len() == PACKETS_MAX
                || self.packets.iter().any(|packet| matches!(packet, Packet::Publish(_)))
            {
                break;
            }
            if self.read().await.is_err() {
                return true;
            }
        }
        false
    }

    /// Waits for packets and returns those that have arrived. An empty list means that a large packet is
    /// still arriving, so the client is alive. Cancellation safe.
    pub(super) async fn next(&mut self) -> Result<Vec<Packet>, ReadError> {
        let mut has_read = false;
        loop {
            self.decode()?;
            if !self.packets.is_empty() || (has_read && self.should_report_progress()) {
                return Ok(std::mem::take(&mut self.packets));
            }
            self.read().await?;
            has_read = true;
        }
    }

    fn decode(&mut self) -> Result<(), ReadError> {
        let packets = &mut self.packets;
        while packets.len() < PACKETS_MAX {
            match self.decoder.decode(&mut self.bytes) {
                Ok(Some(packet)) => packets.push(packet),
                Ok(None) => break,
                // Return the valid packets first. The next call hits the error again.
                Err(malformed) if packets.is_empty() => return Err(ReadError::Malformed(malformed)),
                Err(_) => break,
            }
        }
        Ok(())
    }

    /// Returns whether it is time to report that part of a packet has arrived. If so, restarts the interval
    /// between such reports.
    fn should_report_progress(&mut self) -> bool {
        let now = Instant::now();
        let is_due = self.progress_reported_at + PROGRESS_INTERVAL <= now;
        if is_due {
            self.progress_reported_at = now;
        }
        is_due
    }

    /// Reads once. Cancellation safe.
    async fn read(&mut self) -> io::Result<()> {
        let Self { reader, bytes, .. } = self;
        if bytes.is_empty() {
            // Free the buffer while the connection is idle.
            *bytes = BytesMut::new();
        }
        poll_fn(|cx| {
            READ_BUFFER.with_borrow_mut(|buffer| {
                let mut buffer = ReadBuf::new(buffer);
                ready!(Pin::new(&mut *reader).poll_read(cx, &mut buffer))?;
                bytes.extend_from_slice(buffer.filled());
                let is_eof = buffer.filled().is_empty();
                Poll::Ready(if is_eof { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(()) })
            })
        })
        .await
    }

    /// Discards input while the connection is closing. Closing a socket with unread data resets it, and the
    /// client might then lose the final packet.
    pub(super) async fn drain(mut self) {
        let until_end = async {
            while self.read().await.is_ok() {
                self.bytes.clear();
            }
        };
        // A client that keeps sending is cut off.
        let _ = timeout(DRAIN_TIMEOUT, until_end).await;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::io::{AsyncWriteExt, DuplexStream};
    use tokio::time::advance;

    use super::*;

    const CONNECT: &[u8] = &[0x10, 13, 0, 4, b'M', b'Q', b'T', b'T', 4, 2, 0, 60, 0, 1, b'd'];
    const PING: &[u8] = &[0xC0, 0];

    async fn connected() -> (Incoming, DuplexStream) {
        let (ours, mut theirs) = tokio::io::duplex(1 << 20);
        let ours: Box<dyn ByteStream> = Box::new(ours);
        let mut incoming = Incoming::new(tokio::io::split(ours).0);
        theirs.write_all(CONNECT).await.unwrap();
        assert!(matches!(incoming.first().await, Ok(Packet::Connect(_))));
        incoming.accepted();
        (incoming, theirs)
    }

    #[tokio::test(start_paused = true)]
    async fn slow_large_packet_is_reported_once_a_second() {
        let (mut incoming, mut client) = connected().await;
        // A 300-byte message that arrives a few bytes at a time.
        client.write_all(&[0x30, 0xAC, 0x02, 0, 1, b'a']).await.unwrap();
        assert!(
            timeout(PROGRESS_INTERVAL / 2, incoming.next()).await.is_err(),
            "progress was reported too early"
        );
        for _ in 0..3 {
            advance(PROGRESS_INTERVAL).await;
            client.write_all(b"part").await.unwrap();
            let packets = incoming.next().await.ok().unwrap();
            assert!(packets.is_empty());
        }
        client.write_all(&[0; 300 - 3 - 12]).await.unwrap();
        client.write_all(PING).await.unwrap();
        let packets = incoming.next().await.ok().unwrap();
        assert!(matches!(packets[..], [Packet::Publish(_), Packet::PingReq]));
    }

    #[tokio::test]
    async fn closed_connection_is_abandoned_unless_it_has_published() {
        const PUBLISH: &[u8] = &[0x30, 3, 0, 1, b'a'];
        const DISCONNECT: &[u8] = &[0xE0, 0];
        for packets in [&[][..], &[PING, DISCONNECT], &[PING, PUBLISH, DISCONNECT]] {
            let (mut incoming, mut client) = connected().await;
            assert_eq!(incoming.is_abandoned().now_or_never(), None);
            client.write_all(&packets.concat()).await.unwrap();
            drop(client);
            assert_eq!(incoming.is_abandoned().await, !packets.contains(&PUBLISH));
            assert_eq!(incoming.next().await.unwrap_or_default().len(), packets.len());
        }
    }

    #[tokio::test]
    async fn idle_connection_holds_no_buffer() {
        let (mut incoming, mut client) = connected().await;
        let large = [&[0x30, 0x80, 0x80, 0x20, 0, 1, b'a'][..], &vec![0; (512 << 10) - 3]].concat();
        for packet in [PING, &large, PING] {
            client.write_all(packet).await.unwrap();
            assert_eq!(incoming.next().await.ok().unwrap().len(), 1);
            assert!(incoming.next().now_or_never().is_none(), "no more packets were sent");
            assert_eq!(incoming.bytes.capacity(), 0);
        }
        // A partial packet needs only about its own size.
        client.write_all(&large[..9]).await.unwrap();
        assert!(incoming.next().now_or_never().is_none());
        assert!((9..100).contains(&incoming.bytes.capacity()), "{}", incoming.bytes.capacity());
    }
}
