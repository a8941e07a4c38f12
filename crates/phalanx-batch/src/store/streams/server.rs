//! A control node's end of the pipes.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt, ready};
use phalanx_base::{NodeId, Role};
use phalanx_jobs::Stream;
use phalanx_jobs::items::CHUNK_BYTES;
use phalanx_node::internal::{ControlContext, Service};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::protocol::{Operation, Request, STORED, STREAM_NAME};
use crate::store::pipe::Pipe;
use crate::store::server;
use crate::store::transfer::{Transfer, encode};
use crate::store::{Files, TRANSFER_TIMEOUT};

/// The memory for the chunks of all workers. A request beyond it fails, and is repeated as a call, which waits for its turn.
const BYTES_MAX: usize = 64 << 20;

/// The memory that a request takes besides its chunk.
const OVERHEAD_BYTES: usize = 4 << 10;

/// A chunk that counts against [`BYTES_MAX`] until it is sent.
struct Counted {
    chunk: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.chunk
    }
}

pub(in crate::store) struct StreamServer {
    files: Files,
    memory: Arc<Semaphore>,
}

/// The service through which the node's own worker finds the server.
pub(super) struct LocalServer(pub(super) Arc<StreamServer>);

impl Service for LocalServer {}

impl StreamServer {
    pub(in crate::store) fn start(cx: &mut ControlContext, files: Files) {
        let server = Arc::new(Self { files, memory: Arc::new(Semaphore::new(BYTES_MAX)) });
        cx.add(LocalServer(server.clone()));

        cx.service_stream(STREAM_NAME, move |link, stream| {
            let peer = link.peer();
            let work = match peer.role {
                Role::Control => server.clone().serve_replica(stream).boxed(),
                Role::Worker => server.clone().serve_worker(peer.boot.node.clone(), stream).boxed(),
                Role::Operator => return,
            };
            server.files.replicas.spawn.spawn_bulk(work);
        });
    }

    /// Serves another control node's requests for this node's own chunks.
    async fn serve_replica(self: Arc<Self>, stream: Stream) {
        let local = &self.files.replicas.local;
        let respond = |message: Bytes| {
            let request = postcard::from_bytes::<server::Request>(&message);
            let is_read = matches!(request, Ok(server::Request::Get(..) | server::Request::Gets(_)));
            let response = async move {
                match request {
                    Ok(request) => encode(&local.respond(request).await),
                    Err(_) => Bytes::new(),
                }
            };
            (is_read, response)
        };
        Pipe::serve(stream, respond).await;
    }

    async fn serve_worker(self: Arc<Self>, worker: NodeId, stream: Stream) {
        let respond = |message: Bytes| {
            let Ok((request, chunk)) = postcard::take_from_bytes::<Request>(&message) else {
                return (false, ready(Bytes::new()).boxed());
            };
            let is_read = matches!(request.operation, Operation::Get(_));
            let response = self.respond(&worker, request, message.slice_ref(chunk));
            (is_read, response.map(Option::unwrap_or_default).boxed())
        };
        Pipe::serve(stream, respond).await;
    }

    /// Serves a request of the node's own worker, on any executor.
    pub(super) fn respond_locally(
        self: Arc<Self>,
        request: Request,
        chunk: Bytes,
    ) -> BoxFuture<'static, Option<Bytes>> {
        let server = self.clone();
        let work = async move { Ok(server.respond(&server.files.replicas.me, request, chunk).await) };
        let result = self.files.detach(|spawn, task| spawn.spawn_bulk(task), TRANSFER_TIMEOUT, work.boxed());
        result.map(|result| result.ok().flatten()).boxed()
    }

    /// Returns `None` if the request is not authorized, exceeds the memory, or fails.
    async fn respond(&self, worker: &NodeId, request: Request, chunk: Bytes) -> Option<Bytes> {
        let Request { batch, pass, operation } = request;
        let (holders, data_set) = {
            let entries = self.files.replicas.local.signals.entries.get()?.borrow();
            let entry = entries.get(&batch)?;
            if entry.state().is_finished() || !pass.is_valid(batch, &entry.header.key, worker) {
                return None;
            }
            let spec = &entry.header.spec;
            ((spec.group_id(batch), entry.template), spec.data_set.clone())
        };

        let files = self.files.clone();
        match operation {
            Operation::Put => {
                let _permit = self.reserve(chunk.len())?;
                files.for_worker(holders, data_set, Transfer::Put(chunk)).await.ok()?;
                Some(Bytes::from_static(STORED))
            }
            Operation::Get(hash) => {
                let mut permit = self.reserve(CHUNK_BYTES)?;
                let chunk = files.for_worker(holders, data_set, Transfer::Get(hash)).await.ok()?;
                let _permit = permit.split(chunk.len() + OVERHEAD_BYTES)?;
                Some(Bytes::from_owner(Counted { chunk, _permit }))
            }
        }
    }

    fn reserve(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        self.memory.clone().try_acquire_many_owned(u32::try_from(bytes + OVERHEAD_BYTES).ok()?).ok()
    }
}
