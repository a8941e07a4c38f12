//! The I/O driver of a multiplexed link: one task that moves bytes between the connection, the core and the
//! streams' pipes.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::BytesMut;
use phalanx_base::sorted::SortedMap;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::{Instant, Sleep, sleep_until, timeout};

use super::carrier::{MuxCarrier, Route};
use super::core::{Core, CoreConfig, Event};
use super::outgoing::Outgoing;
use super::pipe::{InboundEnd, Pipe};
use super::shared::Shared;
use crate::close::LinkLost;
use crate::handshake::End;

/// The number of bytes prepared for one write: four TLS records. An urgent frame waits behind at most this
/// much data.
const BATCH_BYTES: usize = 64 * 1024;
/// The maximum number of slices in one vectored write.
const SLICES_MAX: usize = 32;
/// The initial read buffer size. It is small because there may be thousands of idle links, and doubles
/// whenever a read fills the buffer.
const READ_BYTES_MIN: usize = 4 * 1024;
const READ_BYTES_MAX: usize = 64 * 1024;
/// How long a locally closed link tries to deliver its close frame, and then waits for the peer to close the
/// connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Starts a link on an authenticated connection. The caller must run the returned future, which performs the
/// I/O and completes shortly after the link ends.
pub(crate) fn begin<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    io: S,
    end: End,
    route: Route,
    config: CoreConfig,
) -> (Arc<MuxCarrier>, impl Future<Output = ()> + Send + 'static) {
    let now = Instant::now();
    let shared = Arc::new(Shared::new(config.streams_max.ours, now));
    let driver = Driver {
        io,
        core: Core::new(now, end, config),
        shared: shared.clone(),
        pipes: SortedMap::new(),
        outgoing: Outgoing::default(),
        must_flush: false,
        incoming: BytesMut::new(),
        read_bytes: READ_BYTES_MIN,
        sleep: Box::pin(sleep_until(now)),
        close_deadline: None,
    };
    (Arc::new(MuxCarrier::new(shared, route)), driver.run())
}

struct Driver<S> {
    io: S,
    core: Core,
    shared: Arc<Shared>,
    pipes: SortedMap<u64, Arc<Pipe>>,
    outgoing: Outgoing,
    /// Whether written data may still be buffered in the connection.
    must_flush: bool,
    incoming: BytesMut,
    /// The size of the next read buffer.
    read_bytes: usize,
    sleep: Pin<Box<Sleep>>,
    /// The deadline for delivering the close frame to the peer.
    close_deadline: Option<Instant>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Driver<S> {
    async fn run(mut self) {
        // A timer belongs to the runtime that created it. The dialling task's runtime may block or shut down.
        self.sleep.set(sleep_until(self.sleep.deadline()));
        poll_fn(|cx| self.poll(cx)).await;
        // The peer closes the connection after it has read the close frame. Closing it first could make the
        // operating system send a reset, which the peer might see instead of the close frame.
        let until_closed = async {
            if self.io.shutdown().await.is_ok() {
                self.incoming.clear();
                while self.io.read_buf(&mut self.incoming).await.is_ok_and(|bytes| bytes > 0) {
                    self.incoming.clear();
                }
            }
        };
        // Times out if the peer is gone.
        let _ = timeout(CLOSE_TIMEOUT, until_closed).await;
    }

    /// Drives the link's I/O. Completes once the link is closed and the close frame has been sent or cannot
    /// be sent.
    ///
    /// Each poll does one read and one write and then yields, which bounds the delay for small messages. The
    /// read and the write together move at most 128 KiB, which takes a quarter of a millisecond on a slow
    /// core.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.shared.waker.register(cx.waker());
        self.handle_mailbox();

        let timer_fired = self.poll_timer(cx);
        let has_written = self.poll_write(cx);
        let has_read = !self.core.is_closed() && self.poll_read(cx);
        self.handle_events();

        let is_idle = !has_written && !has_read;
        if self.core.is_closed() {
            let close_deadline = *self.close_deadline.get_or_insert_with(|| Instant::now() + CLOSE_TIMEOUT);
            if timer_fired && Instant::now() >= close_deadline {
                return Poll::Ready(());
            }
            if is_idle {
                // Either everything has been sent, or the peer is not accepting data right now.
                let is_sent = self.outgoing.is_empty() && !self.must_flush;
                return if is_sent { Poll::Ready(()) } else { self.poll_close_deadline(cx, close_deadline) };
            }
        }

        if !is_idle {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }

    fn poll_close_deadline(&mut self, cx: &mut Context<'_>, until: Instant) -> Poll<()> {
        self.sleep.as_mut().reset(until);
        self.sleep.as_mut().poll(cx)
    }

    /// Polls the timer and runs the core's timeouts. Returns whether the timer fired.
    fn poll_timer(&mut self, cx: &mut Context<'_>) -> bool {
        let mut timer_fired = false;
        // Reset the timer only for an earlier deadline. A later deadline, which is the usual case, is picked
        // up when the timer fires.
        if let Some(at) = self.core.poll_timeout().filter(|at| *at < self.sleep.deadline()) {
            self.sleep.as_mut().reset(at);
        }
        while self.sleep.as_mut().poll(cx).is_ready() {
            timer_fired = true;
            self.core.handle_timeout(Instant::now());
            let Some(at) = self.core.poll_timeout() else { break };
            self.sleep.as_mut().reset(at);
        }
        timer_fired
    }

    fn handle_mailbox(&mut self) {
        let mailbox = self.shared.take_mailbox();
        for pipe in mailbox.opened {
            // The caller acquired a stream permit first, so `handle_open` fails only if the link is closed.
            // The caller learns of the close separately.
            if let Some(id) = self.core.handle_open(pipe.kind) {
                // Only the driver assigns IDs, so this cannot already be set.
                let _ = pipe.id.set(id);
                self.pipes.insert(id, pipe);
            }
        }

        for pipe in mailbox.changed {
            self.apply_changes(&pipe);
        }
        for (lane, bytes) in self.shared.take_lane_read() {
            self.core.handle_lane_read(lane, bytes);
        }

        let mut datagrams = mailbox.datagrams;
        while let Some(datagram) = datagrams.pop() {
            self.core.handle_datagram(datagram);
        }

        if mailbox.flush {
            let pipes: Vec<_> = self.pipes.values().cloned().collect();
            for pipe in pipes {
                // Fails harmlessly if the stream has already ended.
                let _ = pipe.finish();
                self.apply_changes(&pipe);
            }
            self.core.handle_flush();
        }

        if mailbox.ping {
            self.core.request_ping();
        }
        if let Some(reason) = mailbox.close {
            self.core.handle_close(&reason);
        }
    }

    /// Passes the application's changes to a stream on to the core.
    fn apply_changes(&mut self, pipe: &Pipe) {
        let Some(id) = pipe.id.get().copied() else { return };
        let changes = pipe.take_changes();
        if changes.written > 0 {
            self.core.handle_written(id, changes.written);
        }
        if changes.is_finished {
            self.core.handle_finish(id);
        }
        if let Some(code) = changes.reset {
            self.core.handle_reset(id, code);
        }
        if let Some(code) = changes.stop {
            self.core.handle_stop(id, code);
        }
        if changes.read > 0 {
            self.core.handle_read(id, changes.read);
        }
    }

    fn handle_events(&mut self) {
        while let Some(event) = self.core.poll_event() {
            match event {
                Event::Opened { stream, kind } => {
                    let pipe = Arc::new(Pipe::arrived(stream, kind));
                    self.pipes.insert(stream, pipe.clone());
                    self.shared.begin_stream();
                    self.shared.push_arrival(pipe);
                }
                Event::Data { stream, bytes } => {
                    let Some(pipe) = self.pipes.get(&stream) else { continue };
                    let unread = pipe.push(bytes);
                    if unread > 0 {
                        self.shared.lane_read(pipe.kind.lane(), unread);
                    }
                }
                Event::Finished { stream } => {
                    self.with_pipe(stream, |pipe| pipe.end_inbound(InboundEnd::Finished))
                }
                Event::Reset { stream } => self.with_pipe(stream, |pipe| pipe.end_inbound(InboundEnd::Reset)),
                Event::Stopped { stream, code } => {
                    if self.pipes.get(&stream).is_some_and(|pipe| pipe.stopped(code)) {
                        self.core.handle_reset(stream, code);
                    }
                }
                Event::Closed { stream, is_ours } => {
                    self.pipes.remove(&stream);
                    self.shared.end_stream(Instant::now());
                    if is_ours {
                        self.shared.stream_permits.add_permits(1);
                    }
                }
                Event::Datagram(datagram) => self.shared.push_datagram(datagram),
                Event::Flushed => {
                    self.shared.flushed.send_replace(true);
                }
                Event::Lost(lost) => {
                    if let Some(violation) = self.core.violation() {
                        tracing::warn!(%violation, "the peer violated the multiplexer protocol");
                    }
                    self.mark_lost(lost);
                    self.pipes.clear();
                }
            }
        }

        self.shared.set_answered(self.core.answered());
        self.shared.set_has_large_stream(self.core.has_large_stream());
        if let Some(round_trip) = self.core.round_trip() {
            self.shared.set_round_trip(round_trip);
        }
    }

    fn with_pipe(&self, stream: u64, act: impl FnOnce(&Pipe)) {
        if let Some(pipe) = self.pipes.get(&stream) {
            act(pipe);
        }
    }

    /// Prepares the next batch of frames to write.
    fn fill(&mut self) {
        let now = Instant::now();
        while self.outgoing.bytes < BATCH_BYTES {
            let Some(transmit) = self.core.poll_transmit(now) else { break };
            self.outgoing.push(&transmit, &self.pipes);
        }
        self.outgoing.seal();
    }

    /// Writes pending frames, and returns whether any bytes were written.
    fn poll_write(&mut self, cx: &mut Context<'_>) -> bool {
        if self.outgoing.is_empty() {
            self.fill();
        }

        let io = Pin::new(&mut self.io);
        if self.outgoing.is_empty() {
            if self.must_flush {
                match io.poll_flush(cx) {
                    Poll::Ready(Ok(())) => self.must_flush = false,
                    Poll::Ready(Err(error)) => self.handle_io_error(&error),
                    Poll::Pending => {}
                }
            }
            return false;
        }

        let mut slices = [IoSlice::new(&[]); SLICES_MAX];
        let count = self.outgoing.slices(&mut slices);
        match io.poll_write_vectored(cx, &slices[..count]) {
            Poll::Ready(Ok(0)) => self.handle_io_error(&io::ErrorKind::WriteZero.into()),
            Poll::Ready(Ok(written)) => {
                self.outgoing.advance(written);
                self.must_flush = true;
                return true;
            }
            Poll::Ready(Err(error)) => self.handle_io_error(&error),
            Poll::Pending => {}
        }
        false
    }

    /// Reads from the connection, and returns whether any bytes were read.
    fn poll_read(&mut self, cx: &mut Context<'_>) -> bool {
        // Use up the buffer before allocating another, because stream readers hold slices of it.
        if self.incoming.capacity() < self.read_bytes / 4 {
            self.incoming.reserve(self.read_bytes);
        }

        let capacity = self.incoming.capacity();
        // `read_buf` is cancellation safe: dropping the pending future loses no data.
        match pin!(self.io.read_buf(&mut self.incoming)).poll(cx) {
            Poll::Ready(Ok(0)) => self.core.handle_end("the connection ended without a close frame"),
            Poll::Ready(Ok(read)) => {
                if read == capacity {
                    self.read_bytes = (2 * self.read_bytes).min(READ_BYTES_MAX);
                } else if read < READ_BYTES_MIN / 4 {
                    self.read_bytes = READ_BYTES_MIN;
                }

                let bytes = self.incoming.split().freeze();
                self.core.handle_bytes(Instant::now(), bytes);
                self.handle_events();
                return true;
            }
            Poll::Ready(Err(error)) => self.handle_io_error(&error),
            Poll::Pending => {}
        }
        false
    }

    /// Handles a failed connection by discarding pending output and ending the link.
    fn handle_io_error(&mut self, error: &io::Error) {
        self.outgoing = Outgoing::default();
        self.must_flush = false;
        self.core.handle_end(&error.to_string());
    }
}

impl<S> Driver<S> {
    /// Marks the link as lost and wakes all waiting tasks, including those of newly opened streams that are
    /// still in the mailbox. A task that starts waiting later sees the loss itself.
    fn mark_lost(&self, lost: LinkLost) {
        self.shared.set_lost(lost);
        for pipe in self.pipes.values().chain(&self.shared.take_mailbox().opened) {
            pipe.wake_all();
        }
    }
}

impl<S> Drop for Driver<S> {
    fn drop(&mut self) {
        // This also runs if the runtime shuts down first, so that no task waits forever.
        self.mark_lost(LinkLost::Carrier("the link's I/O task was stopped".to_owned()));
    }
}

#[cfg(test)]
mod tests {
    use phalanx_base::TransportKind;
    use tokio::runtime::Builder;

    use super::*;
    use crate::mux::windows::BulkScale;
    use crate::traffic::StreamsMax;

    #[test]
    fn timers_outlive_the_runtime_that_started_the_link() {
        let runtime = || Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let route = Route { remote: "127.0.0.1:1".parse().unwrap(), transport: TransportKind::Tls };
        let config = CoreConfig {
            streams_max: StreamsMax { ours: 1, theirs: 1 },
            idle_timeout: Duration::from_secs(10),
            keep_alive_interval: Duration::from_secs(1),
            bulk_scale: BulkScale::NONE,
        };
        let (io, _silent_peer) = tokio::io::duplex(BATCH_BYTES);
        let (carrier, work) = runtime().block_on(async { begin(io, End::Dialler, route, config) });
        runtime().block_on(work);
        assert_eq!(carrier.close_reason(), Some(LinkLost::TimedOut));
    }
}
