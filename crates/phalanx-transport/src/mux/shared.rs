//! The state shared by a multiplexed link's users and its driver: a mailbox of requests for the driver, and
//! queues of incoming streams and datagrams.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use phalanx_base::Lane;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::Instant;

use super::datagrams::Datagrams;
use super::pipe::Pipe;
use super::windows::{GRANT_DIVISOR, lane_window, rank};
use crate::close::{CloseReason, LinkLost};

/// Locks `mutex`. Poisoning is ignored because no code can leave the protected data partly updated.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Debug)]
pub(crate) struct Shared {
    /// The reason why the link ended, or `None` while it is open.
    pub(super) lost: watch::Sender<Option<LinkLost>>,
    /// The close reason, set as soon as a close or a flushing close begins.
    pub(super) closing: OnceLock<CloseReason>,
    /// Whether the peer has received all data since the flush began.
    pub(super) flushed: watch::Sender<bool>,
    mailbox: Mutex<Mailbox>,
    /// The waker of the driver task.
    pub(super) waker: AtomicWaker,
    /// The number of bytes that the application has read on each lane, and that have not been reported to the
    /// I/O driver yet.
    lane_read: [AtomicU32; Lane::ALL.len()],
    /// One permit for each additional stream that this end may open.
    pub(super) stream_permits: Semaphore,
    /// The streams that the peer has opened and that are not yet accepted. Bounded by the peer's stream
    /// limit.
    arrivals: Mutex<VecDeque<Arc<Pipe>>>,
    pub(super) arrived: Notify,
    datagrams: Mutex<Datagrams>,
    pub(super) datagram_ready: Notify,
    round_trip_us: AtomicU64,
    answered: AtomicU64,
    has_large_stream: AtomicBool,
    usage: Mutex<Usage>,
}

/// The number of open streams, and the time at which the last one ended.
#[derive(Debug)]
struct Usage {
    streams: usize,
    idle_since: Instant,
}

/// The pending requests for the driver. The size is bounded, because a stream appears in each list at most
/// once and excess datagrams are dropped.
#[derive(Debug, Default)]
pub(super) struct Mailbox {
    pub(super) opened: VecDeque<Arc<Pipe>>,
    pub(super) changed: VecDeque<Arc<Pipe>>,
    pub(super) datagrams: Datagrams,
    pub(super) close: Option<CloseReason>,
    pub(super) flush: bool,
    /// Whether a ping was requested.
    pub(super) ping: bool,
}

/// The round-trip time assumed before the first measurement, the same as for QUIC.
const INITIAL_ROUND_TRIP_US: u64 = 100_000;

impl Shared {
    pub(super) fn new(ours_max: u16, now: Instant) -> Self {
        Self {
            lost: watch::Sender::new(None),
            closing: OnceLock::new(),
            flushed: watch::Sender::new(false),
            mailbox: Mutex::default(),
            waker: AtomicWaker::new(),
            lane_read: std::array::from_fn(|_| AtomicU32::new(0)),
            stream_permits: Semaphore::new(ours_max.into()),
            arrivals: Mutex::default(),
            arrived: Notify::new(),
            datagrams: Mutex::default(),
            datagram_ready: Notify::new(),
            round_trip_us: AtomicU64::new(INITIAL_ROUND_TRIP_US),
            answered: AtomicU64::new(0),
            has_large_stream: AtomicBool::new(false),
            usage: Mutex::new(Usage { streams: 0, idle_since: now }),
        }
    }

    /// Counts a newly opened stream.
    pub(super) fn begin_stream(&self) {
        lock(&self.usage).streams += 1;
    }

    /// Counts a stream as ended in both directions.
    pub(super) fn end_stream(&self, now: Instant) {
        let mut usage = lock(&self.usage);
        usage.streams = usage.streams.saturating_sub(1);
        usage.idle_since = now;
    }

    /// Returns the time since which the connection has had no streams, or `None` if it has a stream.
    pub(super) fn idle_since(&self) -> Option<Instant> {
        let usage = lock(&self.usage);
        (usage.streams == 0).then_some(usage.idle_since)
    }

    pub(super) fn lost(&self) -> Option<LinkLost> {
        self.lost.borrow().clone()
    }

    /// Marks the link as lost. Only the first reason is kept.
    pub(super) fn set_lost(&self, why: LinkLost) {
        self.lost.send_if_modified(|lost| {
            let is_first = lost.is_none();
            lost.get_or_insert(why);
            is_first
        });
    }

    pub(super) async fn closed(&self) -> LinkLost {
        let mut lost = self.lost.subscribe();
        // `wait_for` fails only if the sender is dropped, which cannot happen while `self` holds it.
        let _ = lost.wait_for(Option::is_some).await;
        self.lost().unwrap_or(LinkLost::ClosedHere(CloseReason::Dropped))
    }

    /// Runs `work` until it completes or the link is lost. A ready result takes precedence over the loss,
    /// however late the task is polled.
    pub(super) async fn unless_lost<T>(&self, work: impl Future<Output = T>) -> Result<T, LinkLost> {
        tokio::select! {
            biased;
            value = work => Ok(value),
            lost = self.closed() => Err(lost),
        }
    }

    /// Updates the mailbox and wakes the driver. Requests posted after the link is lost are never processed.
    pub(super) fn post(&self, write: impl FnOnce(&mut Mailbox)) {
        write(&mut lock(&self.mailbox));
        self.waker.wake();
    }

    pub(super) fn notify_driver(&self, pipe: &Arc<Pipe>) {
        self.post(|mailbox| mailbox.changed.push_back(pipe.clone()));
    }

    /// Returns and clears the pending requests for the driver.
    pub(super) fn take_mailbox(&self) -> Mailbox {
        std::mem::take(&mut *lock(&self.mailbox))
    }

    /// Records that `bytes` bytes of `lane` were read, and wakes the driver when credit is due.
    pub(super) fn lane_read(&self, lane: Lane, bytes: usize) {
        // Fits in `u32`, because it is bounded by the lane's window.
        let bytes = bytes as u32;
        let due = lane_window(lane) / GRANT_DIVISOR;
        let before = self.lane_read[rank(lane)].fetch_add(bytes, Ordering::Relaxed);
        if before < due && before + bytes >= due {
            self.waker.wake();
        }
    }

    /// Returns and resets the number of bytes read on each lane since the previous call.
    pub(super) fn take_lane_read(&self) -> impl Iterator<Item = (Lane, u32)> {
        let take = |lane| (lane, self.lane_read[rank(lane)].swap(0, Ordering::Relaxed));
        Lane::ALL.into_iter().map(take).filter(|(_, bytes)| *bytes > 0)
    }

    pub(super) fn push_arrival(&self, pipe: Arc<Pipe>) {
        lock(&self.arrivals).push_back(pipe);
        self.arrived.notify_one();
    }

    pub(super) fn pop_arrival(&self) -> Option<Arc<Pipe>> {
        let mut arrivals = lock(&self.arrivals);
        let pipe = arrivals.pop_front()?;
        if !arrivals.is_empty() {
            // Several queued streams may have caused only one wake-up, so wake the next caller.
            self.arrived.notify_one();
        }
        Some(pipe)
    }

    pub(super) fn push_datagram(&self, datagram: Bytes) {
        lock(&self.datagrams).push(datagram);
        self.datagram_ready.notify_one();
    }

    pub(super) fn pop_datagram(&self) -> Option<Bytes> {
        let mut datagrams = lock(&self.datagrams);
        let datagram = datagrams.pop()?;
        if !datagrams.is_empty() {
            self.datagram_ready.notify_one();
        }
        Some(datagram)
    }

    /// Returns the number of the latest ping that the peer has answered.
    pub(super) fn answered(&self) -> u64 {
        self.answered.load(Ordering::Relaxed)
    }

    pub(super) fn set_answered(&self, answered: u64) {
        self.answered.store(answered, Ordering::Relaxed);
    }

    pub(super) fn has_large_stream(&self) -> bool {
        self.has_large_stream.load(Ordering::Relaxed)
    }

    pub(super) fn set_has_large_stream(&self, has_large_stream: bool) {
        self.has_large_stream.store(has_large_stream, Ordering::Relaxed);
    }

    pub(super) fn round_trip(&self) -> Duration {
        Duration::from_micros(self.round_trip_us.load(Ordering::Relaxed))
    }

    pub(super) fn set_round_trip(&self, round_trip: Duration) {
        let us = u64::try_from(round_trip.as_micros()).unwrap_or(u64::MAX);
        self.round_trip_us.store(us, Ordering::Relaxed);
    }
}
