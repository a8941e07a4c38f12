//! The open streams of many links, driven by one async task.
//!
//! Each link has one stream per lane. All reads, writes and opens are futures in one set, so a shard with a
//! thousand workers needs only one async task. A peer that does not read fills only its own queue and loses
//! its link, without delaying other peers.

use std::collections::VecDeque;
use std::sync::Arc;

use futures_util::future::{BoxFuture, ready};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use phalanx_base::Lane;
use phalanx_base::sorted::SortedMap;
use tokio::task::yield_now;

use crate::carrier::{Carrier, CarrierLost, FrameSink, FrameSource, Stream};
use crate::session::LinkNumber;
use crate::wire::{Frame, Opening};

/// The number of bytes queued for one stream at which the peer counts as stalled. A peer that keeps reading
/// never reaches this limit, which fits a few of the largest messages and exceeds the flow-control windows
/// for calls and events combined.
const WAITING_BYTES_MAX: usize = 32 << 20;

/// The maximum number of buffered frames read from one stream at a time. This many small frames fit in a few
/// packets, and the limit bounds how long other streams wait.
const READ_BATCH_MAX: usize = 64;

/// The largest write-queue capacity that a lane retains between writes. More is needed only after a burst.
const RETAINED_CAPACITY_MAX: usize = 64;

/// An event on one of the streams.
#[derive(Debug)]
pub(crate) enum StreamEvent {
    /// A frame was received on this link and lane.
    Frame(LinkNumber, Lane, Frame),
    /// A stream failed, so the link is no longer usable.
    Lost(LinkNumber),
}

enum Done {
    Opened(StreamKey, Result<Stream, CarrierLost>),
    /// A completed read. An empty list means that the stream has ended.
    Read(StreamKey, Box<dyn FrameSource>, Result<Vec<Frame>, CarrierLost>),
    /// A completed write. The frame list is returned so that its allocation can be reused.
    Written(StreamKey, Box<dyn FrameSink>, Vec<Frame>, Result<(), CarrierLost>),
}

/// Identifies one stream on a link. When a lane is reopened, its stream gets a new number, so that operations
/// still pending on the old stream are not attributed to the new one. Otherwise, the new stream's opening
/// frame could be written to the old stream.
#[derive(Debug, Clone, Copy)]
struct StreamKey {
    link: LinkNumber,
    lane: Lane,
    number: u64,
}

struct LaneState {
    /// The number of the lane's current stream.
    number: u64,
    /// The stream's sending half, or `None` while it is opening or a write is in progress.
    sink: Option<Box<dyn FrameSink>>,
    waiting: Vec<Frame>,
    waiting_bytes: usize,
}

impl LaneState {
    fn new(number: u64) -> Self {
        Self { number, sink: None, waiting: Vec::new(), waiting_bytes: 0 }
    }

    /// Takes back the lane's sink after a write has finished. Keeps the allocation of `written` for the next
    /// frames, if it is needed and not too large.
    fn handle_written(&mut self, sink: Box<dyn FrameSink>, mut written: Vec<Frame>) {
        self.sink = Some(sink);
        if self.waiting.capacity() == 0 && written.capacity() <= RETAINED_CAPACITY_MAX {
            written.clear();
            self.waiting = written;
        }
    }
}

struct Link {
    carrier: Arc<dyn Carrier>,
    lanes: SortedMap<Lane, LaneState>,
}

/// The streams of a set of links. `opening` is the first frame of each stream that this side opens. If it is
/// `None`, this side only accepts streams.
pub(crate) struct Streams {
    opening: Option<Opening>,
    links: SortedMap<LinkNumber, Link>,
    /// The most recently assigned stream number.
    last: u64,
    work: FuturesUnordered<BoxFuture<'static, Done>>,
    /// Events that were read but not yet returned, at most those of one read.
    buffered: VecDeque<StreamEvent>,
    /// The lanes with newly queued frames. Writing is deferred until the driver is idle, so that frames are
    /// batched.
    unwritten: Vec<(LinkNumber, Lane)>,
}

impl Streams {
    pub(crate) fn new(opening: Option<Opening>) -> Self {
        Self {
            opening,
            links: SortedMap::new(),
            last: 0,
            work: FuturesUnordered::new(),
            buffered: VecDeque::new(),
            unwritten: Vec::new(),
        }
    }

    pub(crate) fn add_link(&mut self, carrier: Arc<dyn Carrier>) {
        self.links.entry(carrier.id()).or_insert_with(|| Link { carrier, lanes: SortedMap::new() });
    }

    pub(crate) fn carrier(&self, link: LinkNumber) -> Option<&Arc<dyn Carrier>> {
        self.links.get(&link).map(|link| &link.carrier)
    }

    /// Returns the links to the process `peer`.
    pub(crate) fn links_to(&self, peer: &phalanx_base::Boot) -> impl Iterator<Item = LinkNumber> {
        self.links.iter().filter(move |(_, link)| link.carrier.peer() == peer).map(|(number, _)| *number)
    }

    /// Removes a link. Its pending operations finish on their own.
    pub(crate) fn remove_link(&mut self, link: LinkNumber) -> Option<Arc<dyn Carrier>> {
        self.links.remove(&link).map(|link| link.carrier)
    }

    /// Adds a stream that the peer has opened, replacing any existing stream on the same lane.
    pub(crate) fn insert(&mut self, link: LinkNumber, lane: Lane, stream: Stream) {
        let number = self.next_number();
        let Some(state) = self.links.get_mut(&link) else { return };
        let lane_state = state.lanes.entry(lane).or_insert_with(|| LaneState::new(number));
        lane_state.number = number;
        self.start(StreamKey { link, lane, number }, stream);
    }

    /// Starts reading from and writing to a lane's new stream.
    fn start(&mut self, key: StreamKey, stream: Stream) {
        let Some(state) = self.state_of(key) else { return };
        state.sink = Some(stream.sink);
        self.read(key, stream.source);
        self.write(key.link, key.lane);
    }

    fn next_number(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// Returns the lane's state if `key` is still its current stream.
    fn state_of(&mut self, key: StreamKey) -> Option<&mut LaneState> {
        let state = self.links.get_mut(&key.link)?.lanes.get_mut(&key.lane)?;
        (state.number == key.number).then_some(state)
    }

    /// Opens a stream on the given lane (traffic class) of a link, unless one is already open.
    pub(crate) fn open(&mut self, link: LinkNumber, lane: Lane) {
        let number = self.next_number();
        let Some(state) = self.links.get_mut(&link) else { return };
        if state.lanes.contains_key(&lane) {
            return;
        }
        let mut lane_state = LaneState::new(number);
        if let Some(opening) = &self.opening {
            lane_state.waiting.push(opening.to_frame());
            let opened = state.carrier.open(lane);
            let key = StreamKey { link, lane, number };
            self.work.push(Box::pin(async move { Done::Opened(key, opened.await) }));
        }
        state.lanes.insert(lane, lane_state);
    }

    /// Queues a frame on a lane, to be written in order by the next call to [`next`](Self::next). Returns
    /// `false` if the peer has stalled.
    #[must_use]
    pub(crate) fn push(&mut self, link: LinkNumber, lane: Lane, frame: Frame) -> bool {
        self.open(link, lane);
        let Some(state) = self.links.get_mut(&link).and_then(|link| link.lanes.get_mut(&lane)) else {
            return true;
        };
        state.waiting_bytes += frame.body.len();
        state.waiting.push(frame);
        let keeps_up = state.waiting_bytes <= WAITING_BYTES_MAX;
        // If frames were already queued, the lane is either in `unwritten` already or will be flushed when
        // the current write completes.
        if state.waiting.len() == 1 && state.sink.is_some() {
            self.unwritten.push((link, lane));
        }
        keeps_up
    }

    /// Flushes the queued frames and yields, so that woken tasks run first.
    pub(crate) async fn flush_and_yield(&mut self) {
        self.flush();
        yield_now().await;
    }

    /// Flushes the queued frames and waits for the next event. Cancellation safe.
    pub(crate) async fn next(&mut self) -> StreamEvent {
        self.flush();
        loop {
            if let Some(event) = self.take() {
                return event;
            }
            let Some(done) = self.work.next().await else { std::future::pending().await };
            self.handle(done);
        }
    }

    /// Returns the next event if one is ready, so that frames that arrive together get their replies in one
    /// batch.
    pub(crate) fn ready(&mut self) -> Option<StreamEvent> {
        loop {
            if let Some(event) = self.take() {
                return Some(event);
            }
            // A pending future later wakes the task that awaits `next`.
            let done = self.work.next().now_or_never().flatten()?;
            self.handle(done);
        }
    }

    fn take(&mut self) -> Option<StreamEvent> {
        while let Some(event) = self.buffered.pop_front() {
            let (StreamEvent::Frame(link, ..) | StreamEvent::Lost(link)) = &event;
            // Discard events of links that have been removed.
            if self.links.contains_key(link) {
                return Some(event);
            }
        }
        None
    }

    fn handle(&mut self, done: Done) {
        match done {
            Done::Opened(key, Ok(stream)) => self.start(key, stream),
            Done::Read(key, _, Ok(frames)) if frames.is_empty() => {
                // The peer finished the stream gracefully. A new session on this link opens a new stream.
                if self.state_of(key).is_some()
                    && let Some(link) = self.links.get_mut(&key.link)
                {
                    link.lanes.remove(&key.lane);
                }
            }
            Done::Read(key, source, Ok(frames)) => {
                if self.links.contains_key(&key.link) {
                    self.read(key, source);
                    let events =
                        frames.into_iter().map(|frame| StreamEvent::Frame(key.link, key.lane, frame));
                    self.buffered.extend(events);
                }
            }
            Done::Written(key, sink, frames, Ok(())) => {
                if let Some(state) = self.state_of(key) {
                    state.handle_written(sink, frames);
                    self.write(key.link, key.lane);
                }
            }
            Done::Opened(key, Err(CarrierLost))
            | Done::Read(key, _, Err(CarrierLost))
            | Done::Written(key, _, _, Err(CarrierLost)) => {
                self.buffered.push_back(StreamEvent::Lost(key.link));
            }
        }
    }

    fn read(&mut self, key: StreamKey, mut source: Box<dyn FrameSource>) {
        self.work.push(Box::pin(async move {
            let result = source.next().await.map(|first| {
                let Some(first) = first else { return Vec::new() };
                let Some(second) = source.ready() else { return vec![first] };
                // If two frames are buffered, there are often many more.
                let mut frames = Vec::with_capacity(READ_BATCH_MAX);
                frames.extend([first, second]);
                while frames.len() < READ_BATCH_MAX {
                    let Some(frame) = source.ready() else { break };
                    frames.push(frame);
                }
                frames
            });
            Done::Read(key, source, result)
        }));
    }

    /// Starts writing all queued frames.
    pub(crate) fn flush(&mut self) {
        while let Some((link, lane)) = self.unwritten.pop() {
            self.write(link, lane);
        }
    }

    /// Writes a lane's queued frames unless a write is in progress. The write usually completes immediately.
    fn write(&mut self, link: LinkNumber, lane: Lane) {
        let Some(state) = self.links.get_mut(&link).and_then(|link| link.lanes.get_mut(&lane)) else {
            return;
        };
        if state.waiting.is_empty() {
            return;
        }
        let Some(mut sink) = state.sink.take() else { return };
        let frames = std::mem::take(&mut state.waiting);
        state.waiting_bytes = 0;
        let key = StreamKey { link, lane, number: state.number };
        let mut writing: BoxFuture<'static, Done> = Box::pin(async move {
            let result = sink.send(&frames).await;
            Done::Written(key, sink, frames, result)
        });
        match (&mut writing).now_or_never() {
            Some(Done::Written(_, sink, frames, Ok(()))) => state.handle_written(sink, frames),
            Some(done) => self.work.push(ready(done).boxed()),
            None => self.work.push(writing),
        }
    }
}

#[cfg(test)]
mod tests;
