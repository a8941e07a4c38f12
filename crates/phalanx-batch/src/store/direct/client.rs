//! Diverts a client's chunks to the storage workers.

use std::sync::Arc;

use futures_util::future::{BoxFuture, FutureExt};
use phalanx_base::Spawn;
use phalanx_jobs::items::BatchId;
use phalanx_node::internal::{Seams, TicketDialler};

use super::connections::Connections;
use super::memo::Memo;
use super::protocol::{RETRY_INTERVAL, ROUTE_LIFETIME, Route};
use super::storage::Storage;
use crate::model::backend::{Backend, Request, Response};
use crate::model::error::{BatchError, BatchErrorKind};

/// Returns a backend that transfers chunks over the real network where it can, and leaves all else to `relay`.
pub fn with_direct_transfers(relay: Arc<dyn Backend>, spawn: Arc<dyn Spawn>) -> Arc<dyn Backend> {
    let connections = Connections::new(Box::new(|| TicketDialler::new(&Seams::real())), spawn.clone());
    Arc::new(Client { relay, spawn, storage: Storage { connections, local: None }, routes: Memo::default() })
}

/// The argument of [`Request::Route`].
type Scope = Option<(BatchId, bool)>;

struct Client {
    relay: Arc<dyn Backend>,
    spawn: Arc<dyn Spawn>,
    storage: Storage,
    routes: Memo<Scope, Option<Arc<Route>>>,
}

impl Client {
    async fn route(&self, scope: Scope) -> Option<Arc<Route>> {
        let request = || {
            let relay = self.relay.clone();
            let response = async move { relay.call(Request::Route(scope)).await };
            let route = response.map(|response| match response {
                Ok(Response::Route(route)) => postcard::from_bytes(&route).ok().map(Arc::new),
                // An empty route fails, and is therefore replaced soon.
                Err(error) if error.kind() == BatchErrorKind::Unavailable => Some(Arc::default()),
                _ => None,
            });
            route.boxed()
        };
        self.routes.get(scope, ROUTE_LIFETIME, &*self.spawn, request).await
    }

    async fn transfer(&self, id: BatchId, request: &Request) -> Option<Response> {
        self.route(None).await?;
        let scope = Some((id, matches!(request, Request::PutChunk(..))));
        let route = self.route(scope).await?;
        let response = match request {
            Request::PutChunk(_, chunk) => {
                let put = self.storage.put(&route, blake3::hash(chunk).into(), chunk);
                Box::pin(put).await.map(|()| Response::Done)
            }
            Request::GetChunk(_, hash) => {
                Box::pin(self.storage.get(&route, *hash)).await.map(Response::Chunk)
            }
            _ => None,
        };
        if response.is_none() {
            self.routes.shorten(&scope, RETRY_INTERVAL);
        }
        response
    }
}

impl Backend for Client {
    fn call(&self, request: Request) -> BoxFuture<'_, Result<Response, BatchError>> {
        let (Request::PutChunk(id, _) | Request::GetChunk(id, _)) = request else {
            return self.relay.call(request);
        };
        Box::pin(async move {
            match self.transfer(id, &request).await {
                Some(response) => Ok(response),
                None => self.relay.call(request).await,
            }
        })
    }

    fn prepare_transfers(&self) {
        self.relay.prepare_transfers();
        self.route(None).now_or_never();
    }
}
