//! Holds the cluster metadata and replicates it between control nodes over their existing links.
//!
//! One task, the [`driver`], owns the metadata core. Readers and writers reach it through a
//! [`MetadataHandle`]. Each peer has a short outgoing queue. Messages are dropped when it is full, and the
//! peer requests the missing data later.

mod driver;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use phalanx_base::{Boot, Lane, NodeId};
use phalanx_jobs::wire::{Frame, Kind, Opening};
use phalanx_jobs::{Carrier, LinkNumber, Stream};
use phalanx_metadata::{Key, Order, Status, Table, WriteError};
use tokio::sync::{mpsc, oneshot, watch};

use super::sync_state::SyncState;
pub(crate) use driver::PendingMetadata;

/// The capacity of a peer's outgoing queue: four megabytes with messages of the maximum size.
const WAITING_MAX: usize = 16;

/// A message from a [`MetadataHandle`] to the driver.
enum Input {
    LinkUp(Boot, LinkNumber, mpsc::Sender<Bytes>),
    LinkLost(NodeId, LinkNumber),
    Message(NodeId, Bytes),
    Set(Key, Bytes, oneshot::Sender<Result<(), WriteError>>),
    Remove(Key, oneshot::Sender<Result<(), WriteError>>),
    Ordered(Vec<Ordered>, oneshot::Sender<Result<(), WriteError>>),
    Value(Key, oneshot::Sender<Option<Bytes>>),
    Read(Table, oneshot::Sender<Vec<(Key, Bytes)>>),
    Store(oneshot::Sender<BoxFuture<'static, bool>>),
    LastWrites(oneshot::Sender<Vec<LastWrite>>),
    Status(oneshot::Sender<Status>),
    /// Makes the driver process the current time, then reply.
    Time(oneshot::Sender<()>),
}

/// A key, the Unix time in milliseconds of its last write, and its value unless it was removed.
pub(crate) type LastWrite = (Key, u64, Option<Bytes>);

/// A metadata write or removal with an explicit rank (`order`). It is used for tables in which the record
/// with the highest rank wins a conflict.
pub(crate) struct Ordered {
    pub(crate) key: Key,
    pub(crate) order: Order,
    /// The new value, or `None` to remove the key's record. The record is not removed if its order value is
    /// greater than this write's `order`.
    pub(crate) value: Option<Bytes>,
}

/// A handle for reading and writing the cluster metadata. Cheap to clone.
#[derive(Clone)]
pub struct MetadataHandle {
    inbox: mpsc::Sender<Input>,
    /// A counter that increases with each change to a metadata table. Tables that are mirrored (copied into a
    /// local structure of their own) do not count.
    changes: watch::Receiver<u64>,
    sync_state: watch::Receiver<SyncState>,
}

phalanx_base::opaque_debug!(MetadataHandle);

/// An error writing to the cluster metadata.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SetError {
    /// The metadata refused the write.
    #[error(transparent)]
    Write(#[from] WriteError),
    /// The metadata driver has ended.
    #[error("the node is stopping")]
    Stopped,
}

impl MetadataHandle {
    /// Registers a new link to a control node. Returns the future that sends metadata over the link until it
    /// closes.
    pub(crate) async fn link_up(
        &self,
        carrier: Arc<dyn Carrier>,
    ) -> impl Future<Output = ()> + Send + 'static {
        let (waiting, queue) = mpsc::channel(WAITING_MAX);
        self.submit(Input::LinkUp(carrier.peer().clone(), carrier.id(), waiting)).await;
        send(carrier, queue)
    }

    pub(crate) async fn link_lost(&self, peer: &NodeId, link: LinkNumber) {
        self.submit(Input::LinkLost(peer.clone(), link)).await;
    }

    /// Reads metadata messages from a control node until the stream ends.
    pub(crate) async fn read(self, from: NodeId, mut stream: Stream) {
        while let Ok(Some(frame)) = stream.source.next().await {
            if frame.kind != Kind::Metadata as u8 {
                return;
            }
            self.submit(Input::Message(from.clone(), frame.body)).await;
        }
    }

    /// Writes a value. Local readers see it when this returns, and other control nodes shortly afterwards.
    pub async fn set(&self, key: Key, value: Bytes) -> Result<(), SetError> {
        Ok(self.request(|reply| Input::Set(key, value, reply)).await.ok_or(SetError::Stopped)??)
    }

    /// Removes a value, with the same visibility as [`set`](Self::set).
    pub async fn remove(&self, key: Key) -> Result<(), SetError> {
        Ok(self.request(|reply| Input::Remove(key, reply)).await.ok_or(SetError::Stopped)??)
    }

    /// Applies the writes one after another. Skips a write if its key already has a record with a greater
    /// order value.
    pub(crate) async fn write_ordered(&self, writes: Vec<Ordered>) -> Result<(), SetError> {
        if writes.is_empty() {
            return Ok(());
        }
        Ok(self.request(|reply| Input::Ordered(writes, reply)).await.ok_or(SetError::Stopped)??)
    }

    /// Returns the value of a key, or `None` if it has none or the node is stopping.
    pub async fn value(&self, key: Key) -> Option<Bytes> {
        self.request(|reply| Input::Value(key, reply)).await.flatten()
    }

    /// Returns a table's entries, sorted by name. The result is empty if the node is stopping.
    pub async fn table(&self, table: Table) -> Vec<(Key, Bytes)> {
        self.request(|reply| Input::Read(table, reply)).await.unwrap_or_default()
    }

    /// Returns the last write to each key, including removals.
    pub(crate) async fn last_writes(&self) -> Vec<LastWrite> {
        match self.request(Input::LastWrites).await {
            Some(writes) => writes,
            // The node is stopping, and an empty list would pass for the truth.
            None => std::future::pending().await,
        }
    }

    /// Writes all changes to this node's store now instead of a moment later. Returns whether the store has them.
    pub async fn store(&self) -> bool {
        let Some(stored) = self.request(Input::Store).await else { return false };
        stored.await
    }

    /// Returns statistics about the metadata that this node holds.
    pub(crate) async fn status(&self) -> Status {
        self.request(Input::Status).await.unwrap_or_default()
    }

    /// Returns a receiver that is notified whenever a metadata table changes. Tables that are mirrored
    /// (copied into a local structure of their own) do not trigger it.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.clone()
    }

    /// Returns a receiver for the sync state of this node's metadata.
    pub fn sync_state(&self) -> watch::Receiver<SyncState> {
        self.sync_state.clone()
    }

    /// Returns how many milliseconds the time that most control nodes agree on is ahead of this node's clock.
    pub fn time_ahead_ms(&self) -> i64 {
        self.sync_state.borrow().time_ahead_minutes * 60_000
    }

    /// Returns whether this node has synced with the other control nodes.
    pub fn has_synced(&self) -> bool {
        self.sync_state.borrow().has_synced
    }

    /// Waits until this node has synced with the other control nodes. Call this before an irreversible action
    /// that must not be based on stale metadata.
    pub async fn wait_synced(&self) {
        // An error means that the node has stopped, and will not act anyway.
        let _ = self.sync_state().wait_for(|state| state.has_synced).await;
    }

    /// Like [`wait_synced`](Self::wait_synced), but also safe after the whole process was suspended. It first
    /// passes the current time to the metadata state machine, which then notices whether it needs to sync
    /// again.
    pub async fn wait_caught_up(&self) {
        self.request(Input::Time).await;
        self.wait_synced().await;
    }

    /// Sends a request to the driver. Returns the response, or `None` if the driver has ended.
    async fn request<T>(&self, input: impl FnOnce(oneshot::Sender<T>) -> Input) -> Option<T> {
        let (reply, response) = oneshot::channel();
        self.submit(input(reply)).await;
        self.response(response).await
    }

    async fn response<T>(&self, mut response: oneshot::Receiver<T>) -> Option<T> {
        tokio::select! {
            biased;
            received = &mut response => received.ok(),
            // A request that is sent while the driver drops its inbox stays in the channel as long as any
            // handle exists, so its reply sender is not dropped.
            () = self.inbox.closed() => response.try_recv().ok(),
        }
    }

    async fn submit(&self, input: Input) {
        // Input is dropped if the node is stopping.
        let _ = self.inbox.send(input).await;
    }
}

async fn send(carrier: Arc<dyn Carrier>, mut waiting: mpsc::Receiver<Bytes>) {
    let mut stream: Option<Stream> = None;
    while let Some(body) = waiting.recv().await {
        if stream.is_none() {
            let Ok(mut opened) = carrier.open(Lane::Event).await else { return };
            if opened.sink.send(&[Opening::Metadata.to_frame()]).await.is_err() {
                return;
            }
            stream = Some(opened);
        }
        if let Some(stream) = &mut stream
            && stream.sink.send(&[Frame { kind: Kind::Metadata as u8, body }]).await.is_err()
        {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use phalanx_jobs::wire::rule;

    #[test]
    fn request_that_races_with_the_end_of_the_driver_returns() {
        let (inbox, driver) = mpsc::channel(1);
        let (changes, sync_state) = (watch::channel(0).1, watch::channel(SyncState::default()).1);
        let handle = MetadataHandle { inbox, changes, sync_state };
        // `send` reserves a slot and then fills it. The driver ends between the two steps.
        let slot = handle.inbox.try_reserve().unwrap();
        drop(driver);
        let (reply, response) = oneshot::channel();
        slot.send(Input::Time(reply));
        assert_eq!(handle.response(response).now_or_never(), Some(None));
    }

    #[test]
    fn largest_message_fits_in_a_frame() {
        let limit = rule(Kind::Metadata as u8).unwrap().bytes_max;
        assert!(phalanx_metadata::MESSAGE_BYTES_MAX <= limit);
    }
}
