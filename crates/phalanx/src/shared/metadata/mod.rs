//! Keeps what all control nodes know, and passes it between them over the links there are.
//!
//! One task owns the core, the [`keeper`]; readers and writers ask it by the handle that is here. Messages to a peer wait in a short queue
//! of its link, and are dropped where it is full: what is lost is asked for.

mod keeper;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use phalanx_base::{Boot, Lane, NodeId};
use phalanx_jobs::wire::{Frame, Kind, Opening};
use phalanx_jobs::{Carrier, LinkNumber, Stream};
use phalanx_metadata::{Key, Order, Status, Table, WriteError};
use tokio::sync::{mpsc, oneshot, watch};

use super::knowledge::Knowledge;
pub(crate) use keeper::start;

/// How many messages wait for one peer: with the largest ones, four megabytes.
const WAITING_MAX: usize = 16;

/// What the handle asks of the keeper.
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
    Status(oneshot::Sender<Status>),
    /// Nothing but that time has passed.
    Time(oneshot::Sender<()>),
}

/// A value, or a removal, with its order: for a table where the greatest wins.
pub(crate) struct Ordered {
    pub(crate) key: Key,
    pub(crate) order: Order,
    /// Nothing to remove what is there, unless its order is greater.
    pub(crate) value: Option<Bytes>,
}

/// A way to what all control nodes know. Cheap to clone.
#[derive(Clone)]
pub(crate) struct MetadataHandle {
    inbox: mpsc::Sender<Input>,
    /// Grows with each change of a table without a mirror.
    changes: watch::Receiver<u64>,
    knowledge: watch::Receiver<Knowledge>,
}

/// Why something was not written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SetError {
    #[error(transparent)]
    Write(#[from] WriteError),
    #[error("the node stops")]
    Stopped,
}

impl MetadataHandle {
    /// A link to a control node is up. Returns the work of sending to it, which ends with the link.
    pub(crate) async fn link_up(
        &self,
        carrier: Arc<dyn Carrier>,
    ) -> impl Future<Output = ()> + Send + 'static {
        let (waiting, queue) = mpsc::channel(WAITING_MAX);
        self.tell(Input::LinkUp(carrier.peer().clone(), carrier.id(), waiting)).await;
        send(carrier, queue)
    }

    pub(crate) async fn link_lost(&self, peer: &NodeId, link: LinkNumber) {
        self.tell(Input::LinkLost(peer.clone(), link)).await;
    }

    /// Reads what a control node tells, until the stream ends.
    pub(crate) async fn read(self, from: NodeId, mut stream: Stream) {
        while let Ok(Some(frame)) = stream.source.next().await {
            if frame.kind != Kind::Metadata as u8 {
                return;
            }
            self.tell(Input::Message(from.clone(), frame.body)).await;
        }
    }

    /// Writes a value. Readers here see it when this returns, and other control nodes a moment later.
    pub(crate) async fn set(&self, key: Key, value: Bytes) -> Result<(), SetError> {
        let (reply, answer) = oneshot::channel();
        self.tell(Input::Set(key, value, reply)).await;
        Ok(answer.await.map_err(|_| SetError::Stopped)??)
    }

    pub(crate) async fn remove(&self, key: Key) -> Result<(), SetError> {
        let (reply, answer) = oneshot::channel();
        self.tell(Input::Remove(key, reply)).await;
        Ok(answer.await.map_err(|_| SetError::Stopped)??)
    }

    /// Writes as many as are there, in their order. What is outranked is out of date, and not written.
    pub(crate) async fn write_ordered(&self, writes: Vec<Ordered>) -> Result<(), SetError> {
        if writes.is_empty() {
            return Ok(());
        }
        let (reply, answer) = oneshot::channel();
        self.tell(Input::Ordered(writes, reply)).await;
        Ok(answer.await.map_err(|_| SetError::Stopped)??)
    }

    /// The value of a key. Nothing once the node stops.
    pub(crate) async fn value(&self, key: Key) -> Option<Bytes> {
        let (reply, answer) = oneshot::channel();
        self.tell(Input::Value(key, reply)).await;
        answer.await.ok().flatten()
    }

    /// The values of a table, by name. Nothing once the node stops.
    pub(crate) async fn table(&self, table: Table) -> Vec<(Key, Bytes)> {
        let (reply, answer) = oneshot::channel();
        self.tell(Input::Read(table, reply)).await;
        answer.await.unwrap_or_default()
    }

    /// Writes all changes to this node's store now instead of a moment later. Returns whether the store has them.
    pub(crate) async fn store(&self) -> bool {
        let (reply, answer) = oneshot::channel();
        self.tell(Input::Store(reply)).await;
        let Ok(stored) = answer.await else { return false };
        stored.await
    }

    /// How much there is.
    pub(crate) async fn status(&self) -> Status {
        let (reply, answer) = oneshot::channel();
        self.tell(Input::Status(reply)).await;
        answer.await.unwrap_or_default()
    }

    /// Changes whenever anything has changed for readers, in a table without a mirror.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.clone()
    }

    /// How much of what all control nodes know this one knows.
    pub(crate) fn knowledge(&self) -> watch::Receiver<Knowledge> {
        self.knowledge.clone()
    }

    /// Waits until this node has asked the others what they know: for a caller that does something that cannot be taken back, and must
    /// not rest on what this node remembers and the others know better.
    pub(crate) async fn has_asked(&self) {
        // A node that has stopped does nothing more.
        let _ = self.knowledge().wait_for(|knowledge| knowledge.has_asked).await;
    }

    /// As [`has_asked`](Self::has_asked), for a caller that may have stood still with the whole node: only once the time is taken in is it
    /// known that others have to be asked anew.
    pub(crate) async fn has_caught_up(&self) {
        let (reply, answer) = oneshot::channel();
        self.tell(Input::Time(reply)).await;
        let _ = answer.await;
        self.has_asked().await;
    }

    async fn tell(&self, input: Input) {
        // A node that stops keeps nothing.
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
    use phalanx_jobs::wire::rule;

    #[test]
    fn the_wire_has_room_for_the_largest_message() {
        let room = rule(Kind::Metadata as u8).unwrap().bytes_max;
        assert!(phalanx_metadata::MESSAGE_BYTES_MAX <= room);
    }
}
