//! An in-memory link with the same limits and behaviour as a QUIC link: a bounded number of flow-controlled
//! streams, datagrams that are dropped if the peer does not read them, and a close that both ends observe.

mod stream;

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use phalanx_base::Lane;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, watch};

use crate::close::{CloseReason, LinkLost};
use crate::link_error::DatagramError;
use crate::traffic::{DATAGRAM_BUFFER_BYTES, StreamsMax};
use stream::Pipe;
pub(super) use stream::{MemoryRecv, MemorySend};

/// The maximum datagram size. It matches QUIC before the path MTU is known, so that code that works in memory
/// also works on a network.
const DATAGRAM_BYTES_MAX: usize = 1162;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Side {
    A,
    B,
}

impl Side {
    fn other(self) -> Self {
        match self {
            Self::A => Self::B,
            Self::B => Self::A,
        }
    }
}

/// One end of an in-memory link. Streams share its handle, and the link closes when the link and all its
/// streams are dropped.
#[derive(Debug)]
pub(crate) struct MemoryCarrier(Arc<Handle>);

#[derive(Debug)]
struct Handle {
    shared: Arc<Shared>,
    side: Side,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shared.close(self.side, CloseReason::Dropped);
    }
}

#[derive(Debug)]
struct Shared {
    closed: watch::Sender<Option<(Side, CloseReason)>>,
    a: Inbox,
    b: Inbox,
}

/// The streams and datagrams that have arrived at one end and have not been consumed yet.
#[derive(Debug)]
struct Inbox {
    arrivals: mpsc::Sender<Arrival>,
    arrived: tokio::sync::Mutex<mpsc::Receiver<Arrival>>,
    credit: Arc<Semaphore>,
    datagrams: Mutex<Datagrams>,
    datagram_ready: Notify,
}

#[derive(Debug)]
struct Arrival {
    lane: Lane,
    inbound: Arc<Pipe>,
    outbound: Arc<Pipe>,
    permit: OwnedSemaphorePermit,
}

#[derive(Debug, Default)]
struct Datagrams {
    queue: VecDeque<Bytes>,
    bytes: usize,
}

/// The sending and receiving halves of an in-memory stream.
pub(super) type Halves = (MemorySend, MemoryRecv);

impl Inbox {
    fn new(streams_max: u16) -> Self {
        let (arrivals, arrived) = mpsc::channel(streams_max.into());
        Self {
            arrivals,
            arrived: tokio::sync::Mutex::new(arrived),
            credit: Arc::new(Semaphore::new(streams_max.into())),
            datagrams: Mutex::default(),
            datagram_ready: Notify::new(),
        }
    }
}

impl Shared {
    fn inbox(&self, side: Side) -> &Inbox {
        match side {
            Side::A => &self.a,
            Side::B => &self.b,
        }
    }

    fn close(&self, side: Side, reason: CloseReason) {
        self.closed.send_if_modified(|closed| {
            let first = closed.is_none();
            if first {
                *closed = Some((side, reason));
            }
            first
        });
    }
}

impl Handle {
    fn lost(&self) -> Option<LinkLost> {
        self.shared.closed.borrow().as_ref().map(|(side, reason)| match *side == self.side {
            true => LinkLost::ClosedHere(reason.clone()),
            false => LinkLost::ClosedByPeer(reason.clone()),
        })
    }

    async fn closed(&self) -> LinkLost {
        let mut closed = self.shared.closed.subscribe();
        // `wait_for` fails only if the sender is dropped, which cannot happen while `self.shared` holds it.
        let _ = closed.wait_for(Option::is_some).await;
        self.lost().unwrap_or(LinkLost::ClosedHere(CloseReason::Dropped))
    }

    /// Runs `work` until it completes or the link is lost. A ready result takes precedence over the loss,
    /// however late the task is polled.
    async fn unless_lost<T>(&self, work: impl Future<Output = T>) -> Result<T, LinkLost> {
        tokio::select! {
            biased;
            value = work => Ok(value),
            lost = self.closed() => Err(lost),
        }
    }
}

impl MemoryCarrier {
    /// Creates both ends of a link. `streams_max` is given from the first end's point of view.
    pub(super) fn pair(streams_max: StreamsMax) -> (Self, Self) {
        let shared = Arc::new(Shared {
            closed: watch::Sender::new(None),
            a: Inbox::new(streams_max.theirs),
            b: Inbox::new(streams_max.ours),
        });
        let end = |side| Self(Arc::new(Handle { shared: shared.clone(), side }));
        (end(Side::A), end(Side::B))
    }

    fn local_inbox(&self) -> &Inbox {
        self.0.shared.inbox(self.0.side)
    }

    fn peer_inbox(&self) -> &Inbox {
        self.0.shared.inbox(self.0.side.other())
    }

    pub(super) async fn open(&self, lane: Lane) -> Result<Halves, LinkLost> {
        if let Some(lost) = self.0.lost() {
            return Err(lost);
        }
        let credit = self.peer_inbox().credit.clone();
        let gone = || LinkLost::ClosedHere(CloseReason::Dropped);
        // The semaphore and the channel are never closed, because `shared` holds both ends of each.
        let permit = self.0.unless_lost(credit.acquire_owned()).await?.map_err(|_| gone())?;
        let inbound = Arc::new(Pipe::default());
        let outbound = Arc::new(Pipe::default());
        let arrival = Arrival { lane, inbound: outbound.clone(), outbound: inbound.clone(), permit };
        // The channel has capacity, because it has one slot per permit.
        self.peer_inbox().arrivals.try_send(arrival).map_err(|_| gone())?;
        let send = MemorySend::new(outbound, &self.0, None);
        let recv = MemoryRecv::new(inbound, &self.0, None);
        Ok((send, recv))
    }

    pub(super) async fn accept(&self) -> Result<(Lane, Halves), LinkLost> {
        // Streams that arrived before the link was lost are still accepted.
        let arrived = tokio::select! {
            biased;
            arrived = async { self.local_inbox().arrived.lock().await.recv().await } => arrived,
            lost = self.0.closed() => return Err(lost),
        };
        let Some(Arrival { lane, inbound, outbound, permit }) = arrived else {
            return Err(LinkLost::ClosedHere(CloseReason::Dropped));
        };
        let permit = Arc::new(permit);
        let send = MemorySend::new(outbound, &self.0, Some(permit.clone()));
        Ok((lane, (send, MemoryRecv::new(inbound, &self.0, Some(permit)))))
    }

    pub(super) fn send_datagram(&self, datagram: Bytes) -> Result<(), DatagramError> {
        if let Some(lost) = self.0.lost() {
            return Err(DatagramError::Link(lost));
        }

        let bytes = datagram.len();
        if bytes > DATAGRAM_BYTES_MAX {
            return Err(DatagramError::TooLarge { bytes, bytes_max: DATAGRAM_BYTES_MAX });
        }
        if bytes == 0 {
            return Ok(());
        }

        let inbox = self.peer_inbox();
        let mut datagrams = lock(&inbox.datagrams);
        datagrams.bytes += bytes;
        datagrams.queue.push_back(datagram);
        while datagrams.bytes > DATAGRAM_BUFFER_BYTES {
            let Some(oldest) = datagrams.queue.pop_front() else { break };
            datagrams.bytes -= oldest.len();
        }
        drop(datagrams);

        inbox.datagram_ready.notify_one();
        Ok(())
    }

    pub(super) async fn recv_datagram(&self) -> Result<Bytes, LinkLost> {
        loop {
            if let Some(datagram) = self.take_datagram() {
                return Ok(datagram);
            }
            self.0.unless_lost(self.local_inbox().datagram_ready.notified()).await?;
        }
    }

    fn take_datagram(&self) -> Option<Bytes> {
        let mut datagrams = lock(&self.local_inbox().datagrams);
        let datagram = datagrams.queue.pop_front()?;
        datagrams.bytes -= datagram.len();
        if !datagrams.queue.is_empty() {
            // Several queued datagrams may have caused only one wake-up, so wake the next receiver.
            self.local_inbox().datagram_ready.notify_one();
        }
        Some(datagram)
    }

    pub(super) fn datagram_bytes_max(&self) -> usize {
        DATAGRAM_BYTES_MAX
    }

    pub(super) fn close(&self, reason: CloseReason) {
        self.0.shared.close(self.0.side, reason);
    }

    pub(super) async fn closed(&self) -> LinkLost {
        self.0.closed().await
    }

    pub(super) fn close_reason(&self) -> Option<LinkLost> {
        self.0.lost()
    }
}

/// Locks `mutex`. Poisoning is ignored because no code that holds one of these locks can panic during an
/// update.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
