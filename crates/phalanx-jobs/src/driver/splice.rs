//! Routing of transfers between this node and a worker, and relaying of transfers for other control nodes and
//! gateway clients.

use bytes::Bytes;
use futures_util::Stream as ChunkStream;
use phalanx_base::{Fence, Generation, Lane, NodeId};
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::activity::Active;
use super::control::ControlService;
use super::fetch::Fetch;
use super::{now, peers, transfers};
use crate::attempts::{Attempts, CallOptions, Next};
use crate::carrier::{CarrierLost, Stream};
use crate::outcome::{Outcome, Reason};
use crate::transfer::TransferError;
use crate::wire::{FETCH_NOTE_BYTES_MAX, Frame, Kind, Opening, Receipt, TaskId, TransferId, TransferReply};

/// The direction of a transfer.
#[derive(Debug, Clone)]
pub(super) enum Direction {
    /// Data flows into the task.
    Into,
    /// Data flows from the task. The note specifies which data is requested.
    From(Bytes),
}

impl Direction {
    /// Returns `Direction::From`, which makes a transfer fetch data from a task. `note` tells the task which
    /// data to send. Fails if `note` is too long.
    pub(super) fn from(note: Bytes) -> Result<Self, TransferError> {
        if note.len() <= FETCH_NOTE_BYTES_MAX {
            return Ok(Self::From(note));
        }
        let bytes = note.len() as u64;
        let bytes_max = FETCH_NOTE_BYTES_MAX as u64;
        Err(TransferError::Refused(Reason::TooLarge { bytes, bytes_max }))
    }
}

/// The addressing of a transfer: its worker, task, ID and direction.
#[derive(Debug, Clone)]
pub(super) struct Route {
    pub(super) worker: NodeId,
    /// The generation of the worker process that the transfer is addressed to. The node that started the
    /// transfer sets it.
    pub(super) generation: Generation,
    pub(super) task: TaskId,
    pub(super) transfer: TransferId,
    pub(super) direction: Direction,
}

impl Route {
    /// Returns the opening frame to send to the worker.
    fn opening(&self, fence: Fence) -> Opening {
        let Self { generation, task, transfer, .. } = self.clone();
        match self.direction.clone() {
            Direction::Into => Opening::Transfer { fence, generation, task, transfer },
            Direction::From(note) => Opening::Fetch { fence, generation, task, transfer, note },
        }
    }

    /// Returns the opening frame to send to the control node that hosts the worker.
    pub(super) fn peer_opening(&self) -> Opening {
        let Self { worker, generation, task, transfer, .. } = self.clone();
        match self.direction.clone() {
            Direction::Into => Opening::PeerTransfer { worker, generation, task, transfer },
            Direction::From(note) => Opening::PeerFetch { worker, generation, task, transfer, note },
        }
    }
}

/// The retry state for finding the control node that hosts the worker at the other end of a transfer.
struct HostSearch {
    attempts: Attempts,
    /// The control node that was tried last.
    tried: Option<NodeId>,
    lookup_repeated: bool,
}

impl HostSearch {
    fn new(options: &CallOptions) -> Self {
        // The caller's deadline applies only to calls. A transfer has no time limit.
        let longest = CallOptions::default().deadline.max(options.patience);
        let options = CallOptions { deadline: longest, ..options.clone() };
        Self { attempts: Attempts::new(now(), &options, true), tried: None, lookup_repeated: false }
    }
}

impl ControlService {
    /// Sends chunks to a task, through whichever control node hosts its worker.
    pub(super) async fn send<E: std::fmt::Display>(
        &self,
        worker: &NodeId,
        generation: Generation,
        task: &TaskId,
        options: &CallOptions,
        chunks: impl ChunkStream<Item = Result<Bytes, E>> + Send,
    ) -> Result<Receipt, TransferError> {
        let _active = self.begin_own_transfer()?;
        let route = self.route(worker, generation, task, Direction::Into);
        let (stream, first) = self.begin(&route, options).await?;
        transfers::send(stream, &first, chunks).await
    }

    /// Fetches data from a task, through whichever control node hosts its worker.
    pub(super) async fn fetch(
        &self,
        worker: &NodeId,
        generation: Generation,
        task: &TaskId,
        options: &CallOptions,
        note: Bytes,
    ) -> Result<Fetch, TransferError> {
        let active = self.begin_own_transfer()?;
        let route = self.route(worker, generation, task, Direction::from(note)?);
        let (stream, first) = self.begin(&route, options).await?;
        Ok(Fetch::new(route.transfer, stream, Some(first), Some(active)))
    }

    fn begin_own_transfer(&self) -> Result<Active, TransferError> {
        self.0.activity.begin().ok_or(TransferError::Refused(Reason::ShuttingDown))
    }

    /// Returns the reason with which a node that shuts down refuses a client or a peer. Callers of every release retry
    /// after it.
    pub(super) fn refusal_for_others(&self) -> Reason {
        Reason::OwnerUnreachable(self.0.boot.node.clone())
    }

    /// Opens a transfer through the control node that hosts the worker, and waits for the first response
    /// frame.
    ///
    /// A control node that does not host the worker refuses before any data is sent, and the transfer is then
    /// retried elsewhere. If the worker is moving between control nodes, the transfer waits for it just as a
    /// call does.
    async fn begin(&self, route: &Route, options: &CallOptions) -> Result<(Stream, Frame), TransferError> {
        let mut search = HostSearch::new(options);
        loop {
            let (stream, opening) = self.open(route, &mut search).await?;
            match transfers::begin(stream, &opening).await {
                Err(TransferError::Refused(reason)) => {
                    self.wait_before_retry(route, &mut search, reason).await?
                }
                begun => return begun,
            }
        }
    }

    fn route(&self, worker: &NodeId, generation: Generation, task: &TaskId, direction: Direction) -> Route {
        // The ID is unique within this node's process, which is enough for the worker to distinguish
        // transfers.
        let transfer = TransferId(self.new_id().sequence);
        Route { worker: worker.clone(), generation, task: task.clone(), transfer, direction }
    }

    /// Opens a stream to the worker, or to the control node that should host its proxy.
    async fn open(&self, route: &Route, search: &mut HostSearch) -> Result<(Stream, Opening), TransferError> {
        loop {
            let location = self.locate(&route.worker, search.tried.as_ref()).await;
            search.tried = location.as_ref().ok().map(|(owner, _)| owner.clone());
            let opened = match location {
                Ok((owner, _)) if owner == self.0.boot.node => self.open_local(route).await,
                Ok((owner, _)) => self.open_peer(owner, route).await,
                Err(reason) => Err(TransferError::Refused(reason)),
            };
            let reason = match opened {
                Ok(opened) => return Ok(opened),
                Err(TransferError::Refused(reason)) => reason,
                Err(_) => Reason::LinkLost,
            };
            self.wait_before_retry(route, search, reason).await?;
        }
    }

    /// Waits for the backoff before the next attempt, or returns an error if `reason` should not be retried.
    async fn wait_before_retry(
        &self,
        route: &Route,
        search: &mut HostSearch,
        mut reason: Reason,
    ) -> Result<(), TransferError> {
        self.cache_location(&route.worker, None);
        if reason == Reason::NotHosted && !std::mem::replace(&mut search.lookup_repeated, true) {
            // Look the worker up again, because the cached host may have lost it instead of handing it over.
            let again = self.locate(&route.worker, search.tried.as_ref()).await;
            if again == Err(Reason::NotConnected) {
                reason = Reason::NotConnected;
            }
        }
        let outcome = Outcome::NotExecuted(reason.clone());
        self.record_progress(&route.worker, &outcome, &mut search.attempts);
        match search.attempts.handle(now(), outcome) {
            Next::Retry { backoff } => {
                sleep(backoff).await;
                Ok(())
            }
            Next::Finish(_) | Next::RetryWithNewId => Err(TransferError::Refused(reason)),
        }
    }

    async fn open_local(&self, route: &Route) -> Result<(Stream, Opening), TransferError> {
        let serving = self.0.local.serving(&route.worker).await;
        let serving = serving.ok_or(TransferError::Refused(Reason::NotHosted))?;
        if serving.generation != route.generation {
            return Err(TransferError::Refused(Reason::OtherGeneration));
        }
        let opened = serving.carrier.open(Lane::Bulk).await;
        let stream = opened.map_err(|CarrierLost| TransferError::LinkLost)?;
        Ok((stream, route.opening(serving.fence)))
    }

    async fn open_peer(&self, owner: NodeId, route: &Route) -> Result<(Stream, Opening), TransferError> {
        let unreachable = TransferError::Refused(Reason::OwnerUnreachable(owner.clone()));
        let (reply, response) = oneshot::channel();
        if self.0.peers.send(peers::Input::Carrier(owner, reply)).await.is_err() {
            return Err(TransferError::Refused(Reason::ShuttingDown));
        }
        let Some(carrier) = response.await.ok().flatten() else { return Err(unreachable) };
        let stream = carrier.open(Lane::Bulk).await.map_err(|CarrierLost| TransferError::LinkLost)?;
        Ok((stream, route.peer_opening()))
    }

    /// Relays a gateway client's transfer to or from a worker, through whichever node hosts it. Returns
    /// whether the transfer started.
    pub(super) async fn relay_anywhere(&self, mut from: Stream, route: Route) -> bool {
        let Some(_active) = self.0.activity.begin() else {
            refuse(from, TransferError::Refused(self.refusal_for_others())).await;
            return false;
        };

        let options = CallOptions::default();
        let begun = tokio::select! {
            biased;
            // The client sends nothing before the transfer starts, so any read result means that it has gone
            // away.
            _ = from.source.next() => return false,
            begun = self.begin(&route, &options) => begun,
        };
        let has_begun = begun.is_ok();
        splice_or_refuse(from, begun, &route.direction).await;
        has_begun
    }

    /// Relays another control node's transfer to or from a worker that this node hosts.
    pub(super) async fn relay(&self, from: Stream, route: Route) {
        let Some(_active) = self.0.activity.begin() else {
            return refuse(from, TransferError::Refused(self.refusal_for_others())).await;
        };

        let begun = match self.open_local(&route).await {
            Ok((stream, opening)) => transfers::begin(stream, &opening).await,
            // Nothing was sent to the worker, so the caller may retry.
            Err(TransferError::LinkLost) => Err(TransferError::Refused(Reason::NotHosted)),
            Err(error) => Err(error),
        };
        splice_or_refuse(from, begun, &route.direction).await;
    }
}

async fn splice_or_refuse(
    mut from: Stream,
    begun: Result<(Stream, Frame), TransferError>,
    direction: &Direction,
) {
    match begun {
        Ok((to, first)) => {
            let has_ended = matches!(direction, Direction::From(_)) && !is_chunk(&first);
            if from.sink.send(&[first]).await.is_ok() {
                splice(from, to, direction, has_ended).await;
            }
        }
        Err(error) => refuse(from, error).await,
    }
}

pub(super) async fn refuse(mut from: Stream, error: TransferError) {
    let reason = match error {
        TransferError::Refused(reason) => reason,
        _ => Reason::LinkLost,
    };
    let _ = from.sink.send(&[TransferReply::Refused(reason).to_frame()]).await;
    from.sink.finish();
}

/// The side of a relayed transfer that has disconnected.
enum Gone {
    Sender,
    Receiver,
}

fn is_chunk(frame: &Frame) -> bool {
    frame.kind == Kind::Chunk as u8
}

/// Relays a started transfer and the receiver's reply until either side finishes. Dropping the streams closes
/// them for both sides. `has_ended` means that the sender has already sent its final frame.
async fn splice(from: Stream, worker: Stream, direction: &Direction, has_ended: bool) {
    let (mut sender, mut receiver) = match direction {
        Direction::Into => (from, worker),
        Direction::From(_) => (worker, from),
    };
    if let Some(reply) = copy_frames(&mut sender, &mut receiver, has_ended).await {
        // A disconnected sender needs no reply.
        let _ = sender.sink.send(&[reply]).await;
        sender.sink.finish();
    }
}

/// Copies frames from the sender to the receiver until either finishes. Returns the receiver's reply, if any.
async fn copy_frames(from: &mut Stream, to: &mut Stream, mut has_ended: bool) -> Option<Frame> {
    let Stream { sink: to_sink, source: to_source } = to;
    let onward = async {
        while let Some(frame) = from.source.next().await.map_err(|_| Gone::Sender)? {
            has_ended = !is_chunk(&frame);
            to_sink.send(&[frame]).await.map_err(|_| Gone::Receiver)?;
        }
        if !has_ended {
            // A dropped stream looks the same as a finished one. Only the sender's final frame marks the
            // transfer as complete.
            return Err(Gone::Sender);
        }
        to_sink.finish();
        Ok(())
    };
    tokio::pin!(onward);

    let reply = to_source.next();
    tokio::pin!(reply);
    let reply = tokio::select! {
        biased;
        early = &mut reply => early,
        sent = &mut onward => match sent {
            // A receiver that stops reading sends a reason, which may still be in flight.
            Ok(()) | Err(Gone::Receiver) => reply.await,
            // The sender no longer waits for a reply, and the receiver must not wait for more data.
            Err(Gone::Sender) => return None,
        },
    };

    reply.ok().flatten()
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use futures_util::future::{BoxFuture, pending, ready};

    use super::*;
    use crate::carrier::{FrameSink, FrameSource};

    /// A sink that accepts and discards all frames.
    struct Sink;

    impl FrameSink for Sink {
        fn send<'a>(&'a mut self, _: &'a [Frame]) -> BoxFuture<'a, Result<(), CarrierLost>> {
            ready(Ok(())).boxed()
        }
        fn finish(&mut self) {}
    }

    /// A frame source that never yields a frame. It either waits forever, or ends immediately like a dropped
    /// stream.
    struct Source {
        waits: bool,
    }

    impl FrameSource for Source {
        fn next(&mut self) -> BoxFuture<'_, Result<Option<Frame>, CarrierLost>> {
            if self.waits { pending().boxed() } else { ready(Ok(None)).boxed() }
        }
    }

    fn stream(waits: bool) -> Stream {
        Stream { sink: Box::new(Sink), source: Box::new(Source { waits }) }
    }

    #[test]
    fn splice_ends_when_sender_disconnects() {
        let first = Frame { kind: Kind::Chunk as u8, body: Bytes::from_static(b"half") };
        let direction = Direction::From(Bytes::new());
        let spliced = splice_or_refuse(stream(true), Ok((stream(false), first)), &direction);
        assert!(spliced.now_or_never().is_some());
    }
}
