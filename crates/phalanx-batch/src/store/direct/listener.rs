//! Serves the incoming ticket connections of a worker, and enforces their claims.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt, ready};
use phalanx_base::Spawn;
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::items::CHUNK_BYTES;
use phalanx_node::internal::TicketListener;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::frames::frames;
use super::protocol::{Access, Claims, Peer, Purpose, Request};
use super::worker::Peers;
use crate::store::pipe::Pipe;
use crate::store::policy::REPLICAS;
use crate::store::transfer::encode;

/// The limits for all peers together. Reads wait for their turn. A further connection or put is refused.
const CONNECTIONS_MAX: usize = 512;
const READS_MAX: usize = 512;
const PUT_BYTES_MAX: usize = 256 << 20;

/// The number of peers that it takes to reach a limit.
const SHARES: usize = 4;

/// The limit on a request without its chunk.
const HEAD_BYTES_MAX: usize = 1 << 10;

struct Limits {
    connections: Arc<Semaphore>,
    reads: Arc<Semaphore>,
    put_bytes: Arc<Semaphore>,
}

impl Limits {
    fn new(divisor: usize) -> Arc<Self> {
        let [connections, reads, put_bytes] = [CONNECTIONS_MAX, READS_MAX, PUT_BYTES_MAX]
            .map(|limit| Arc::new(Semaphore::new(limit / divisor)));
        Arc::new(Self { connections, reads, put_bytes })
    }
}

/// A chunk that counts against the limits until it is sent.
struct Counted {
    chunk: Bytes,
    _permits: [OwnedSemaphorePermit; 2],
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.chunk
    }
}

pub(super) async fn listen(worker: Arc<Peers>, mut listener: TicketListener, spawn: Arc<dyn Spawn>) {
    let (total, mut shares) = (Limits::new(1), SortedMap::<Peer, Weak<Limits>>::new());
    while let Some((claims, io)) = listener.connections.recv().await {
        let Ok(Claims { peer, access, expires }) = postcard::from_bytes(&claims) else { continue };
        let Some(lifetime) = expires.checked_sub(worker.started.elapsed()) else { continue };
        let share = shares.get(&peer).and_then(Weak::upgrade).unwrap_or_else(|| Limits::new(SHARES));
        shares.retain(|_, share| share.strong_count() > 0);
        shares.insert(peer, Arc::downgrade(&share));
        let session = Session { worker: worker.clone(), access, limits: [share, total.clone()] };
        let Some(permits) = session.reserve(|it| &it.connections, 1) else { continue };
        spawn.spawn_bulk(Box::pin(async move {
            let respond = |request| {
                let response = session.respond(&request).unwrap_or_else(|| ready(None).boxed());
                (!matches!(access, Access::Write(..)), response.map(Option::unwrap_or_default))
            };
            match access {
                // An input on a slow link may outlast its ticket. The attempt ends a transfer that stalls.
                Access::Input(batch, token) => _ = session.worker.inputs.serve(batch, token, io).await,
                _ => _ = timeout(lifetime, Pipe::serve(frames(io), respond)).await,
            }
            drop(permits);
        }));
    }
}

struct Session {
    worker: Arc<Peers>,
    access: Access,
    /// The limits of the peer, and those of the worker.
    limits: [Arc<Limits>; 2],
}

impl Session {
    fn reserve(
        &self,
        limit: fn(&Limits) -> &Arc<Semaphore>,
        amount: usize,
    ) -> Option<[OwnedSemaphorePermit; 2]> {
        let [own, total] =
            self.limits.each_ref().map(|it| limit(it).clone().try_acquire_many_owned(amount as u32));
        Some([own.ok()?, total.ok()?])
    }

    /// Returns `None` for a request that is malformed, or exceeds the ticket or a limit.
    fn respond(&self, message: &Bytes) -> Option<BoxFuture<'_, Option<Bytes>>> {
        let head = &message[..message.len().min(HEAD_BYTES_MAX)];
        let (request, rest) = postcard::take_from_bytes(head).ok()?;
        let (chunk, worker) = (message.slice(head.len() - rest.len()..), &self.worker);
        Some(match (self.access, request) {
            (Access::Uploads(batch), Request::Get(hash)) => worker.recent.get((batch, hash)).boxed(),
            (Access::Read(holder), Request::Get(hash)) => Box::pin(async move {
                let [own, total] = self.limits.each_ref().map(|it| it.reads.clone().acquire_owned());
                let _permits = [own.await.ok()?, total.await.ok()?];
                Some(Bytes::from_owner(Counted {
                    chunk: worker.storage.get_local(holder, hash).await?,
                    _permits,
                }))
            }),
            (Access::Write(holder, _), Request::Put(others))
                if chunk.len() <= CHUNK_BYTES && others.len() < REPLICAS =>
            {
                let permits =
                    self.reserve(|it| &it.put_bytes, (chunk.len() + HEAD_BYTES_MAX) * (1 + others.len()))?;
                Box::pin(async move {
                    let (held, _permits) =
                        (worker.route(Purpose::Replication(holder)).unwrap_or_default(), permits);
                    Some(encode(&worker.storage.put_local(&held.route, self.access, &others, &chunk).await))
                })
            }
            _ => return None,
        })
    }
}
