//! Pipelines requests over one stream, so that small ones share round trips and large ones need no deadline.
//!
//! A message is a frame with its ID and length, followed by its bytes in short frames. Responses come in any order.
//! Each frame is progress for the end that receives it. Buffers hide that progress from the sender, so the receiver
//! reports it with an occasional empty message.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::stream::{self, StreamExt};
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::wire::{Frame, Kind};
use phalanx_jobs::{FrameSink, FrameSource, Stream};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until};

/// How long a client waits without progress, or stays idle. A server waits twice as long.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a read waits for a node that makes no progress, before it also asks the next one.
pub(crate) const HEDGE_DELAY: Duration = Duration::from_secs(1);

/// The least time between two reports of progress, and their message ID.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
const REPORT: u64 = 0;

const FRAME_BYTES: usize = 32 << 10;
const MESSAGE_BYTES_MAX: usize = 1 << 20;

/// The limit on the size of all unanswered requests, and the least that one counts for.
const WINDOW_BYTES: usize = 8 << 20;
const REQUEST_BYTES_MIN: usize = 4 << 10;

/// The number of large responses that a server prepares or holds for one client.
const READS_MAX: usize = 32;

/// Why a request has no response. The request may have taken effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PipeError {
    /// The stream has ended, or the peer has violated the protocol.
    #[error("the connection was closed")]
    Closed,
    /// The peer has sent nothing for too long.
    #[error("the transfer has made no progress for 30 seconds")]
    Stalled,
}

type Caller = oneshot::Sender<Result<Bytes, PipeError>>;

/// A request, its caller and its part of the window.
type Call = (Bytes, Caller, Option<OwnedSemaphorePermit>);

/// A message's ID and bytes, and the permits that it holds until the transport has accepted it.
type Outgoing = (u64, Bytes, [Option<OwnedSemaphorePermit>; 2]);

#[expect(clippy::disallowed_methods, reason = "the window bounds these queues")]
fn channel<T>() -> (mpsc::UnboundedSender<T>, mpsc::UnboundedReceiver<T>) {
    mpsc::unbounded_channel()
}

/// The client's end of a stream of requests. The stream closes when the last clone is dropped.
#[derive(Clone)]
pub struct Pipe {
    requests: mpsc::UnboundedSender<Call>,
    window: Arc<Semaphore>,
    late: Arc<Notify>,
    _open: Arc<oneshot::Sender<()>>,
}

phalanx_base::opaque_debug!(Pipe);

impl Pipe {
    /// Returns the pipe and its I/O loop, which the caller spawns.
    pub fn new(stream: Stream) -> (Self, impl Future<Output = ()> + Send + use<>) {
        let ((requests, queue), (open, dropped)) = (channel(), oneshot::channel());
        let window = Arc::new(Semaphore::new(WINDOW_BYTES));
        let late = Arc::new(Notify::new());
        (
            Self { requests, window, late: late.clone(), _open: Arc::new(open) },
            drive(stream, queue, dropped, late),
        )
    }

    /// Returns whether the pipe has failed, or was idle for too long.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.requests.is_closed()
    }

    /// Sends a request of at most 1 MiB. Dropping the future withdraws it only if it still waits for the window.
    ///
    /// # Errors
    /// Returns an error if the pipe closes before the response arrives.
    pub async fn call(&self, request: Bytes) -> Result<Bytes, PipeError> {
        let (caller, response) = oneshot::channel();
        let permit = admit(&self.window, request.len()).await;
        drop(self.requests.send((request, caller, permit)));
        response.await.unwrap_or(Err(PipeError::Closed))
    }

    /// Waits until the peer owes a response, and has sent nothing for [`HEDGE_DELAY`]. Runs on any executor.
    pub(crate) async fn until_late(&self) {
        self.late.notified().await;
    }

    /// Serves requests concurrently, until the client closes the stream or stalls. `respond` returns whether the
    /// response may be large, and the future that produces it.
    pub async fn serve<F: Future<Output = Bytes>>(stream: Stream, respond: impl Fn(Bytes) -> (bool, F)) {
        let ((outbox, outgoing), (accept, mut accepted)) = (channel(), channel());
        let [window, reads] = [WINDOW_BYTES, READS_MAX].map(|permits| Arc::new(Semaphore::new(permits)));
        let (progress, outbox, reads) = (Progress::new(), &outbox, &reads);
        let mut reader =
            Reader { source: stream.source, progress: &progress, outbox, reported: Instant::now() };
        let receive = async {
            while let Some((id, request)) = reader.next().await {
                let permit = admit(&window, request.len()).await;
                drop(accept.send((id, request, permit)));
            }
        };
        let requests = stream::poll_fn(|cx| accepted.poll_recv(cx));
        let work = requests.for_each_concurrent(None, |(id, request, permit)| {
            let (is_read, response) = respond(request);
            async move {
                let read = if is_read { reads.clone().acquire_owned().await.ok() } else { None };
                drop(outbox.send((id, response.await, [permit, read])));
            }
        });
        tokio::select! {
            biased;
            () = write(stream.sink, outgoing) => {}
            () = receive => {}
            () = work => {}
            () = progress.stalled(2 * STALL_TIMEOUT) => {}
        }
    }
}

async fn admit(window: &Arc<Semaphore>, bytes: usize) -> Option<OwnedSemaphorePermit> {
    window.clone().acquire_many_owned(bytes.clamp(REQUEST_BYTES_MIN, MESSAGE_BYTES_MAX) as u32).await.ok()
}

async fn drive(
    stream: Stream,
    mut queue: mpsc::UnboundedReceiver<Call>,
    dropped: oneshot::Receiver<()>,
    late: Arc<Notify>,
) {
    let ((outbox, outgoing), progress) = (channel(), Progress::new());
    let callers = Mutex::new(SortedMap::new());
    let callers = || callers.lock().unwrap_or_else(PoisonError::into_inner);
    let send = async {
        let mut id = REPORT;
        while let Some((request, caller, permit)) = queue.recv().await {
            if callers().is_empty() {
                progress.note();
            }
            if !caller.is_closed() {
                id += 1;
                callers().insert(id, (caller, permit));
                drop(outbox.send((id, request, [None, None])));
            }
        }
    };
    let mut reader =
        Reader { source: stream.source, progress: &progress, outbox: &outbox, reported: Instant::now() };
    let receive = async {
        while let Some((id, response)) = reader.next().await {
            let Some((caller, _)) = callers().remove(&id) else { break };
            drop(caller.send(Ok(response)));
        }
    };
    let report_delays = async {
        loop {
            progress.stalled(HEDGE_DELAY).await;
            if !callers().is_empty() {
                late.notify_waiters();
            }
            sleep(HEDGE_DELAY).await;
        }
    };

    let error = tokio::select! {
        biased;
        _ = dropped => PipeError::Closed,
        () = send => PipeError::Closed,
        () = write(stream.sink, outgoing) => PipeError::Closed,
        () = receive => PipeError::Closed,
        () = progress.stalled(STALL_TIMEOUT) => PipeError::Stalled,
        never = report_delays => never,
    };
    queue.close();
    std::mem::take(&mut *callers()).into_values().for_each(|(caller, _)| drop(caller.send(Err(error))));
}

/// The time of the last progress.
struct Progress(Mutex<Instant>);

impl Progress {
    fn new() -> Self {
        Self(Mutex::new(Instant::now()))
    }

    fn note(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
    }

    async fn stalled(&self, limit: Duration) {
        let deadline = || *self.0.lock().unwrap_or_else(PoisonError::into_inner) + limit;
        while Instant::now() < deadline() {
            sleep_until(deadline()).await;
        }
    }
}

/// Sends messages until the stream fails. Those that are ready share a write.
async fn write(mut sink: Box<dyn FrameSink>, mut outgoing: mpsc::UnboundedReceiver<Outgoing>) {
    let (mut messages, frame) = (Vec::new(), |body| Frame { kind: Kind::Chunk as u8, body });
    while outgoing.recv_many(&mut messages, READS_MAX).await > 0 {
        let mut frames = Vec::new();
        for (id, bytes, _) in &messages {
            frames.push(frame(postcard::to_vec(&(id, bytes.len())).unwrap_or_default().into()));
            frames.extend(bytes.chunks(FRAME_BYTES).map(|piece| frame(bytes.slice_ref(piece))));
        }
        if sink.send(&frames).await.is_err() {
            return;
        }
        messages.clear();
    }
}

struct Reader<'a> {
    source: Box<dyn FrameSource>,
    progress: &'a Progress,
    outbox: &'a mpsc::UnboundedSender<Outgoing>,
    reported: Instant,
}

impl Reader<'_> {
    async fn frame(&mut self) -> Option<Bytes> {
        let frame = self.source.next().await.ok()??;
        self.progress.note();
        Some(frame.body).filter(|body| !body.is_empty())
    }

    /// Returns the next message, or `None` if the stream has ended or is malformed. Not cancellation safe.
    async fn next(&mut self) -> Option<(u64, Bytes)> {
        let (id, len) = loop {
            match postcard::from_bytes::<(u64, usize)>(&self.frame().await?).ok()? {
                (REPORT, 0) => {}
                (id, len @ ..=MESSAGE_BYTES_MAX) => break (id, len),
                _ => return None,
            }
        };
        let mut bytes = BytesMut::with_capacity(len);
        while bytes.len() < len {
            bytes.extend_from_slice(&self.frame().await?);
            if self.reported.elapsed() >= REPORT_INTERVAL {
                self.reported = Instant::now();
                drop(self.outbox.send((REPORT, Bytes::new(), [None, None])));
            }
        }
        (bytes.len() == len).then(|| (id, bytes.freeze()))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::{BoxFuture, FutureExt, join_all, ready};
    use phalanx_jobs::CarrierLost;

    use super::*;

    const DELAY: Duration = Duration::from_millis(25);

    /// A link that buffers without limit, with its time for each byte and the time at which it is free.
    struct Sink(mpsc::UnboundedSender<(Instant, Frame)>, Duration, Instant);
    struct Source(mpsc::UnboundedReceiver<(Instant, Frame)>);

    impl FrameSink for Sink {
        fn send<'a>(&'a mut self, frames: &'a [Frame]) -> BoxFuture<'a, Result<(), CarrierLost>> {
            for frame in frames {
                self.2 = self.2.max(Instant::now()) + self.1 * frame.body.len() as u32;
                drop(self.0.send((self.2 + DELAY, frame.clone())));
            }
            ready(Ok(())).boxed()
        }

        fn finish(&mut self) {}
    }

    impl FrameSource for Source {
        fn next(&mut self) -> BoxFuture<'_, Result<Option<Frame>, CarrierLost>> {
            Box::pin(async {
                let (arrival, frame) = self.0.recv().await.ok_or(CarrierLost)?;
                sleep_until(arrival).await;
                Ok(Some(frame))
            })
        }
    }

    fn echo(byte_time: Duration) -> Pipe {
        let [up, down] = [(); 2].map(|()| channel());
        let end = |to, from| Stream {
            sink: Box::new(Sink(to, byte_time, Instant::now())),
            source: Box::new(Source(from)),
        };
        let (pipe, driver) = Pipe::new(end(up.0, down.1));
        tokio::spawn(driver);
        tokio::spawn(Pipe::serve(end(down.0, up.1), |request| (true, ready(request))));
        pipe
    }

    #[tokio::test(start_paused = true)]
    async fn small_requests_share_a_round_trip_up_to_the_window() {
        let (pipe, started) = (echo(Duration::ZERO), Instant::now());
        let requests: Vec<Bytes> = (0..3_000).map(|number| number.to_string().into()).collect();
        let responses = join_all(requests.iter().map(|request| pipe.call(request.clone()))).await;
        assert!(responses.into_iter().flatten().eq(requests));
        assert_eq!(started.elapsed(), 4 * DELAY);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_lack_of_progress_times_out() {
        let (slow, large) = (echo(Duration::from_micros(400)), Bytes::from(vec![7; MESSAGE_BYTES_MAX]));
        assert!(slow.call(large.clone()).await == Ok(large));
        assert_eq!(slow.call(Bytes::new()).await, Ok(Bytes::new()));
        assert_eq!(slow.call(vec![0; MESSAGE_BYTES_MAX + 1].into()).await, Err(PipeError::Closed));

        let (dead, started) = (echo(STALL_TIMEOUT), Instant::now());
        assert_eq!(dead.call("x".into()).await, Err(PipeError::Stalled));
        assert!(dead.is_closed() && started.elapsed() == STALL_TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn frames_are_stable() {
        let (requests, received) = channel();
        let (sent, mut responses) = channel();
        let sink = Box::new(Sink(sent, Duration::ZERO, Instant::now()));
        let stream = Stream { sink, source: Box::new(Source(received)) };
        tokio::spawn(Pipe::serve(stream, |request| (true, ready(request))));

        // A report of progress precedes the request 300, whose three bytes take two frames.
        let frame = |body: &'static [u8]| Frame { kind: 50, body: body.into() };
        for body in [&[0, 0][..], &[0xac, 2, 3], b"ab", b"c"] {
            requests.send((Instant::now(), frame(body))).unwrap();
        }

        for body in [&[0xac, 2, 3][..], b"abc"] {
            let response = tokio::time::timeout(STALL_TIMEOUT, responses.recv()).await.unwrap();
            assert_eq!(response.unwrap().1, frame(body));
        }
    }
}
