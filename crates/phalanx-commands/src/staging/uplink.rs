//! The route by which a front end's files reach the cluster and return from it.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, TryFutureExt};
use phalanx_batch::internal::Chunks;
use phalanx_batch::{BatchError, Batches};
use phalanx_jobs::items::{BatchId, ChunkHash, ChunkStore, Content, ContentError, Pieces};

use crate::local_files::LocalFiles;

/// The observer of a front end's transfers. The unit type ignores them.
pub trait TransferMeter: Sync {
    /// Announces the upload of some bytes, and of all files below a directory.
    fn expect(&self, _bytes: u64, _directory: Option<&Path>) {}

    /// Reports bytes that were transferred, or that needed no transfer.
    fn add_bytes(&self, _bytes: u64) {}

    /// Reports the number of items that the cluster has acknowledged.
    fn note_items(&self, _count: u64) {}
}

impl TransferMeter for () {}

/// A connection to the cluster, with the observers of its transfers.
#[derive(Clone)]
pub struct Uplink<'a> {
    pub batches: &'a Batches,
    pub meter: &'a dyn TransferMeter,
    /// The files of a local run, which are referred to instead of being sent.
    pub local_files: Option<Arc<LocalFiles>>,
    /// Receives the error of a transfer that has been retried for a few seconds.
    pub on_wait: fn(&BatchError),
}

impl<'a> Uplink<'a> {
    pub fn new(batches: &'a Batches) -> Self {
        Self { batches, meter: &(), local_files: None, on_wait: |_| () }
    }

    pub fn store(&self, id: BatchId) -> Store<'a> {
        let chunks = Arc::new(Chunks::new(self.batches, id, self.on_wait));
        Store { route: chunks.clone(), chunks, meter: self.meter, local_files: self.local_files.clone() }
    }

    /// Returns a store that skips the chunks that the cluster already has, at the cost of a round trip.
    pub fn linked_store(&self, id: BatchId) -> Store<'a> {
        let store = self.store(id);
        Store { route: self.batches.linked(id, store.route), ..store }
    }
}

/// The chunks of one batch, for the transfers of one operation.
pub struct Store<'a> {
    chunks: Arc<Chunks>,
    route: Arc<dyn ChunkStore>,
    meter: &'a dyn TransferMeter,
    local_files: Option<Arc<LocalFiles>>,
}

impl Store<'_> {
    /// Fails if an outage or a denial has ended a transfer, so that all further ones would fail too.
    pub fn check(&self) -> Result<(), BatchError> {
        self.chunks.check()
    }

    /// Returns the outage or denial that has caused the `error` of an operation, or else that error.
    pub fn explain(&self, error: BatchError) -> BatchError {
        self.check().err().unwrap_or(error)
    }
}

impl ChunkStore for Store<'_> {
    fn put(&self, chunk: Bytes) -> BoxFuture<'_, Result<(), ContentError>> {
        self.put_hashed(blake3::hash(&chunk).into(), chunk)
    }

    fn put_hashed(&self, hash: ChunkHash, chunk: Bytes) -> BoxFuture<'_, Result<(), ContentError>> {
        let bytes = chunk.len() as u64;
        Box::pin(self.route.put_hashed(hash, chunk).inspect_ok(move |()| self.meter.add_bytes(bytes)))
    }

    fn link<'a>(&'a self, content: &'a Content) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let is_linked = self.route.link(content).await;
            if is_linked {
                self.meter.add_bytes(content.size());
            }
            is_linked
        })
    }

    fn read_file(&self, content: &Content) -> Option<Pieces<'static>> {
        self.local_files.as_ref()?.stream(content)
    }

    fn get(&self, hash: ChunkHash) -> BoxFuture<'_, Result<Bytes, ContentError>> {
        Box::pin(self.route.get(hash).inspect_ok(|chunk| self.meter.add_bytes(chunk.len() as u64)))
    }
}
