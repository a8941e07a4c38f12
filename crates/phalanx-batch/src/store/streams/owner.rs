//! A worker's end of the pipes: its passes, and the store through which its items use them.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use phalanx_base::Spawn;
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::WorkerView;
use phalanx_jobs::items::{BatchId, ChunkHash, ChunkStore, ContentError, InputRequest};
use phalanx_node::internal::Node;
use tokio::sync::watch;
use tokio::time::Instant;

use super::pipes::Pipes;
use super::protocol::{Operation, Pass, Request};
use super::server::{LocalServer, StreamServer};
use crate::store::transfer::{Direction, encode};

enum Endpoint {
    /// The worker is part of a control node. The reference is weak, because the server can reach this worker.
    Local(Weak<StreamServer>),
    Remote(watch::Receiver<WorkerView>),
}

/// The control node that hosts this worker.
pub(in crate::store) struct Owner {
    endpoint: OnceLock<Endpoint>,
    pipes: Pipes,
    /// The pass of each batch, after its expiry.
    passes: Mutex<SortedMap<BatchId, (Instant, Pass)>>,
}

impl Owner {
    pub(in crate::store) fn new(spawn: Arc<dyn Spawn>) -> Arc<Self> {
        Arc::new(Self { endpoint: OnceLock::new(), pipes: Pipes::new(spawn), passes: Mutex::default() })
    }

    pub(in crate::store) fn attach(&self, node: &Node) {
        self.pipes.attach(node);
        self.endpoint.get_or_init(|| match node.control {
            Some(_) => Endpoint::Local(Arc::downgrade(&node.service::<LocalServer>().0)),
            None => Endpoint::Remote(node.worker.view()),
        });
    }

    fn passes(&self) -> MutexGuard<'_, SortedMap<BatchId, (Instant, Pass)>> {
        self.passes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(in crate::store) fn set_pass(&self, batch: BatchId, pass: Pass, lifetime: Duration) {
        let now = Instant::now();
        let mut passes = self.passes();
        passes.retain(|_, (expiry, _)| now < *expiry);
        passes.insert(batch, (now + lifetime, pass));
    }

    /// Returns the store for the items of a batch, which falls back to `courier`.
    pub(in crate::store) fn store(
        self: &Arc<Self>,
        batch: BatchId,
        courier: Arc<dyn ChunkStore>,
    ) -> Arc<dyn ChunkStore> {
        Arc::new(OwnerStore { owner: self.clone(), batch, courier })
    }

    /// Returns `None` if the request was not sent, or has failed.
    async fn call(&self, batch: BatchId, operation: Operation, chunk: Bytes) -> Option<Bytes> {
        let (expiry, pass) = *self.passes().get(&batch)?;
        if expiry <= Instant::now() {
            return None;
        }

        let request = Request { batch, pass, operation };
        let response = match self.endpoint.get()? {
            Endpoint::Local(server) => server.upgrade()?.respond_locally(request, chunk).await,
            Endpoint::Remote(view) => {
                let owner = view.borrow().owner.clone()?;
                let direction = match operation {
                    Operation::Get(_) => Direction::Get,
                    Operation::Put => Direction::Put,
                };
                let pipe = self.pipes.get(&owner, direction)?;
                let response = pipe.call([encode(&request), chunk].concat().into()).await;
                response.ok().filter(|response| !response.is_empty())
            }
        };

        // The next requests would probably fail too, and send their chunks twice. The scheduler renews the pass.
        if response.is_none() {
            self.passes().remove(&batch);
        }
        response
    }
}

struct OwnerStore {
    owner: Arc<Owner>,
    batch: BatchId,
    courier: Arc<dyn ChunkStore>,
}

impl ChunkStore for OwnerStore {
    fn put(&self, chunk: Bytes) -> BoxFuture<'_, Result<(), ContentError>> {
        Box::pin(async move {
            match self.owner.call(self.batch, Operation::Put, chunk.clone()).await {
                Some(_) => Ok(()),
                None => self.courier.put(chunk).await,
            }
        })
    }

    fn get(&self, hash: ChunkHash) -> BoxFuture<'_, Result<Bytes, ContentError>> {
        Box::pin(async move {
            match self.owner.call(self.batch, Operation::Get(hash), Bytes::new()).await {
                Some(chunk) => Ok(chunk),
                None => self.courier.get(hash).await,
            }
        })
    }

    fn request_input(&self, request: InputRequest) -> BoxFuture<'_, Result<(), ContentError>> {
        self.courier.request_input(request)
    }
}
