//! Writes to MQTT clients from the service's task, so that a write that completes immediately wakes no other
//! task.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

use bytes::{Buf, Bytes};
use futures_util::StreamExt;
use futures_util::future::{AbortHandle, Abortable, BoxFuture};
use futures_util::stream::FuturesUnordered;
use phalanx_base::sorted::SortedMap;
use phalanx_mqtt::ConnectionId;
use phalanx_transport::ByteStream;
use rustc_hash::FxHashMap;
use tokio::io::{AsyncWrite, AsyncWriteExt, WriteHalf};
use tokio::task::unconstrained;
use tokio::time::{Duration, sleep, timeout};

/// The write half of an MQTT connection.
pub(super) type Writer = WriteHalf<Box<dyn ByteStream>>;

/// How long a closing client may take to read its final packet.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a client may read nothing before it counts as lost. This is long because the OS reports progress
/// only every 128 KiB or so, which can take over a minute on a slow network.
const STALL_TIMEOUT: Duration = Duration::from_secs(180);

/// The write halves of all MQTT connections.
#[derive(Default)]
pub(super) struct Writers {
    /// The idle writers. A hash map, because every message looks one up and nothing iterates over them.
    free: FxHashMap<ConnectionId, Writer>,
    /// The handles for aborting writes in progress.
    writing: FxHashMap<ConnectionId, AbortHandle>,
    /// The connections to close after their current write, each with its final packet.
    closing: SortedMap<ConnectionId, Bytes>,
    /// The writes that are waiting for their sockets to accept more data.
    busy: FuturesUnordered<BoxFuture<'static, (ConnectionId, io::Result<Writer>)>>,
}

/// The outcome of a write to a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteOutcome {
    /// All data has been written.
    Complete,
    /// The write is in progress. [`Writers::next`] reports its outcome.
    Pending,
    /// The connection is lost.
    Lost,
}

impl Writers {
    pub(super) fn add(&mut self, connection: ConnectionId, writer: Writer) {
        self.free.insert(connection, writer);
    }

    /// Removes a lost connection and aborts any write in progress.
    pub(super) fn remove(&mut self, connection: ConnectionId) {
        self.free.remove(&connection);
        self.closing.remove(&connection);
        if let Some(writing) = self.writing.remove(&connection) {
            writing.abort();
        }
    }

    /// Returns whether no write or close is pending.
    pub(super) fn is_idle(&self) -> bool {
        self.busy.is_empty() && self.closing.is_empty()
    }

    /// Writes `bytes` to a connection. Only one write per connection may be in progress.
    pub(super) fn write(&mut self, connection: ConnectionId, mut bytes: Bytes) -> WriteOutcome {
        let Some(writer) = self.free.get_mut(&connection) else { return WriteOutcome::Lost };
        // Try the write inline, which needs no wake-up if the socket accepts it all. Bypass tokio's
        // cooperative budget, which would report a ready socket as pending.
        let mut context = Context::from_waker(Waker::noop());
        match pin!(unconstrained(poll_fn(|cx| poll_all(writer, cx, &mut bytes)))).poll(&mut context) {
            Poll::Ready(Ok(())) => return WriteOutcome::Complete,
            Poll::Ready(Err(_)) => {
                self.free.remove(&connection);
                return WriteOutcome::Lost;
            }
            Poll::Pending => {}
        }
        let Some(mut writer) = self.free.remove(&connection) else { return WriteOutcome::Lost };
        let (abort, registration) = AbortHandle::new_pair();
        self.writing.insert(connection, abort);
        self.busy.push(Box::pin(async move {
            let written = Abortable::new(write_slowly(&mut writer, bytes), registration).await;
            let written = written.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
            (connection, written.map(|()| writer))
        }));
        WriteOutcome::Pending
    }

    /// Closes a connection after sending its final packet. A write in progress gets [`CLOSE_TIMEOUT`] to
    /// finish first.
    pub(super) fn close(&mut self, connection: ConnectionId, final_packet: Bytes) {
        if let Some(writer) = self.free.remove(&connection) {
            return self.send_final_packet(connection, writer, final_packet);
        }
        self.closing.insert(connection, final_packet);
        if let Some(writing) = self.writing.get(&connection).cloned() {
            self.busy.push(Box::pin(async move {
                sleep(CLOSE_TIMEOUT).await;
                writing.abort();
                (connection, Err(io::ErrorKind::TimedOut.into()))
            }));
        }
    }

    fn send_final_packet(&mut self, connection: ConnectionId, mut writer: Writer, final_packet: Bytes) {
        self.busy.push(Box::pin(async move {
            let closing = async {
                writer.write_all(&final_packet).await?;
                writer.shutdown().await
            };
            // The connection is closed even if the client does not read the packet.
            let _ = timeout(CLOSE_TIMEOUT, closing).await;
            (connection, Err(io::ErrorKind::NotConnected.into()))
        }));
    }

    /// Waits until a pending write completes or fails, and returns its connection. Waits forever if none is
    /// pending. Cancellation safe.
    pub(super) async fn next(&mut self) -> (ConnectionId, WriteOutcome) {
        loop {
            let Some((connection, written)) = self.busy.next().await else {
                return std::future::pending().await;
            };
            self.writing.remove(&connection);
            match (written, self.closing.remove(&connection)) {
                (Ok(writer), None) => {
                    self.free.insert(connection, writer);
                    return (connection, WriteOutcome::Complete);
                }
                (Ok(writer), Some(final_packet)) => self.send_final_packet(connection, writer, final_packet),
                (Err(_), _) => return (connection, WriteOutcome::Lost),
            }
        }
    }
}

/// Writes all bytes at the client's pace, however slow. Fails if the client reads nothing for
/// [`STALL_TIMEOUT`].
async fn write_slowly(writer: &mut Writer, mut bytes: Bytes) -> io::Result<()> {
    loop {
        let left = bytes.len();
        let some = poll_fn(|cx| match poll_all(writer, cx, &mut bytes) {
            Poll::Pending if bytes.len() < left => Poll::Ready(Ok(false)),
            written => written.map_ok(|()| true),
        });
        if timeout(STALL_TIMEOUT, unconstrained(some)).await.map_err(|_| io::ErrorKind::TimedOut)?? {
            return Ok(());
        }
    }
}

/// Writes all bytes, then flushes any buffering layer such as TLS.
fn poll_all(writer: &mut Writer, cx: &mut Context<'_>, bytes: &mut Bytes) -> Poll<io::Result<()>> {
    while bytes.has_remaining() {
        match Pin::new(&mut *writer).poll_write(cx, bytes) {
            Poll::Ready(Ok(0)) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
            Poll::Ready(Ok(count)) => bytes.advance(count),
            Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
            Poll::Pending => return Poll::Pending,
        }
    }
    Pin::new(writer).poll_flush(cx)
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    fn pair(capacity: usize) -> (Writer, tokio::io::DuplexStream) {
        let (ours, theirs) = tokio::io::duplex(capacity);
        let ours: Box<dyn ByteStream> = Box::new(ours);
        (tokio::io::split(ours).1, theirs)
    }

    #[tokio::test]
    async fn stalled_client_blocks_only_its_own_connection() {
        let mut writers = Writers::default();
        let (slow, quick) = (ConnectionId(1), ConnectionId(2));
        let (writer, mut reader) = pair(4);
        writers.add(slow, writer);
        let (writer, _other) = pair(100);
        writers.add(quick, writer);
        assert_eq!(writers.write(slow, Bytes::from_static(b"123456")), WriteOutcome::Pending);
        assert_eq!(writers.write(quick, Bytes::from_static(b"123456")), WriteOutcome::Complete);
        let mut read = [0; 6];
        let (next, _) = tokio::join!(writers.next(), reader.read_exact(&mut read));
        assert_eq!((next, &read), ((slow, WriteOutcome::Complete), b"123456"));
        drop(reader);
        assert_eq!(writers.write(slow, Bytes::from_static(b"7")), WriteOutcome::Lost);
        assert_eq!(
            writers.write(slow, Bytes::from_static(b"7")),
            WriteOutcome::Lost,
            "the connection must stay lost"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn slow_client_is_lost_only_when_it_stops_reading() {
        let mut writers = Writers::default();
        let (writer, mut reader) = pair(1);
        writers.add(ConnectionId(1), writer);
        assert_eq!(writers.write(ConnectionId(1), Bytes::from_static(b"slowly")), WriteOutcome::Pending);
        for letter in b"slow" {
            assert!(timeout(STALL_TIMEOUT - Duration::from_secs(1), writers.next()).await.is_err());
            assert_eq!(reader.read_u8().await.unwrap(), *letter);
        }
        assert_eq!(writers.next().await, (ConnectionId(1), WriteOutcome::Lost));
    }

    #[tokio::test(start_paused = true)]
    async fn closing_a_stalled_client_times_out() {
        let mut writers = Writers::default();
        let (writer, mut reader) = pair(1);
        writers.add(ConnectionId(1), writer);
        assert_eq!(writers.write(ConnectionId(1), Bytes::from_static(b"more")), WriteOutcome::Pending);
        writers.close(ConnectionId(1), Bytes::from_static(b"bye"));
        let start = tokio::time::Instant::now();
        while !writers.is_idle() {
            assert_eq!(writers.next().await, (ConnectionId(1), WriteOutcome::Lost));
        }
        assert_eq!(start.elapsed(), CLOSE_TIMEOUT);
        let mut read = Vec::new();
        reader.read_to_end(&mut read).await.unwrap();
        assert_eq!(read, b"m", "the socket must be closed");
    }

    #[tokio::test]
    async fn cooperative_budget_does_not_delay_writes() {
        let (mut writers, listener) = (Writers::default(), TcpListener::bind("127.0.0.1:0").await.unwrap());
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let _reader = listener.accept().await.unwrap();
        let stream: Box<dyn ByteStream> = Box::new(stream);
        writers.add(ConnectionId(1), tokio::io::split(stream).1);
        for _ in 0..1_000 {
            assert_eq!(writers.write(ConnectionId(1), Bytes::from_static(b"1")), WriteOutcome::Complete);
        }
    }

    #[tokio::test]
    async fn final_packet_arrives_before_close() {
        let mut writers = Writers::default();
        let (writer, mut reader) = pair(4);
        writers.add(ConnectionId(1), writer);
        assert_eq!(writers.write(ConnectionId(1), Bytes::from_static(b"before, ")), WriteOutcome::Pending);
        writers.close(ConnectionId(1), Bytes::from_static(b"bye"));
        let mut read = Vec::new();
        let (next, _) = tokio::join!(writers.next(), reader.read_to_end(&mut read));
        assert_eq!(
            (next, read.as_slice()),
            ((ConnectionId(1), WriteOutcome::Lost), b"before, bye".as_slice())
        );
    }
}
