//! Reads from the storage workers of a route, and writes to a quorum of them.

use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{FuturesUnordered, StreamExt};
use phalanx_base::NodeId;
use phalanx_base::sorted::{SharedSort, SortedSet};
use phalanx_jobs::items::{BatchId, ChunkHash};

use super::connections::Connections;
use super::protocol::{Access, Request, Route, Target};
use crate::store::placement::rank;
use crate::store::policy::{QUORUM, REPLICAS};
use crate::store::server::{self, Reply, Server};
use crate::store::transfer::encode;

/// The number of workers that are considered for one chunk.
const CANDIDATES_MAX: usize = REPLICAS + 2;

pub(super) struct Storage {
    pub(super) connections: Arc<Connections>,
    /// The name and the store of this node, if it is a storage worker.
    pub(super) local: Option<(NodeId, Server)>,
}

fn write_ticket<'a>(route: &'a Route, node: &NodeId) -> Option<&'a Target> {
    route.storage.get(node)?.iter().find(|target| matches!(target.access, Access::Write(..)))
}

fn candidates(route: &Route, hash: &ChunkHash) -> Vec<NodeId> {
    let mut nodes = rank(hash, &route.storage.keys().cloned().collect::<Vec<_>>());
    nodes.truncate(CANDIDATES_MAX);
    nodes
}

impl Storage {
    fn is_local(&self, node: &NodeId) -> bool {
        self.local.as_ref().is_some_and(|(name, _)| name == node)
    }

    /// Returns a verified chunk.
    pub(super) async fn get(&self, route: &Route, hash: ChunkHash) -> Option<Bytes> {
        let mut sources = Vec::new();
        for node in candidates(route, &hash) {
            for target in route.storage.get(&node)? {
                let Access::Read(holder) = target.access else { continue };
                if !self.is_local(&node) {
                    sources.push(target);
                } else if let Some(chunk) = self.get_local(holder, hash).await {
                    return Some(chunk);
                }
            }
        }
        sources.retain(|target| self.connections.probe(target, false));
        sources.shared_sort_by_cached_key(|target| self.connections.was_late(target.host));

        // The read from a late worker continues, because it may have the only copy.
        let mut reads = FuturesUnordered::new();
        for target in sources {
            reads.push(self.connections.get(target, hash).boxed());
            tokio::select! {
                biased;
                Some(chunk) = reads.next() => if chunk.is_some() {
                    return chunk;
                },
                () = self.connections.until_late(target) => {}
            }
        }
        reads.filter_map(ready).next().await
    }

    pub(super) async fn get_local(&self, holder: BatchId, hash: ChunkHash) -> Option<Bytes> {
        match self.local.as_ref()?.1.respond(server::Request::Get(holder, hash)).await {
            (Ok(Reply::Chunk(chunk)), _) => Some(chunk),
            _ => None,
        }
    }

    /// Sends a chunk to one replica, which forwards it to the others. Returns `None` unless a quorum has synced it.
    pub(super) async fn put(&self, route: &Route, hash: ChunkHash, chunk: &Bytes) -> Option<()> {
        let (mut nodes, mut stored) = (candidates(route, &hash), SortedSet::new());
        // A storage worker keeps its own output in place of the third replica, which saves a transfer and a hop.
        if let Some((name, _)) = self.local.as_ref().filter(|(name, _)| route.storage.contains_key(name)) {
            nodes.retain(|node| node != name);
            nodes.insert(0, name.clone());
        }
        while stored.len() < QUORUM {
            let probe =
                |node: &_| write_ticket(route, node).is_some_and(|it| self.connections.probe(it, true));
            nodes.retain(|node| !stored.contains(node) && (self.is_local(node) || probe(node)));
            let mut others: Vec<_> = nodes.iter().take(REPLICAS - stored.len()).cloned().collect();
            if stored.len() + others.len() < QUORUM {
                return None;
            }
            let first = others.remove(0);
            nodes.retain(|node| *node != first);
            stored.extend(match self.is_local(&first) {
                true => self.put_local(route, write_ticket(route, &first)?.access, &others, chunk).await,
                false => self.put_remote(route, &first, &others, chunk)?.await,
            });
        }
        Some(())
    }

    /// Stores a chunk on this node and on `others`. Returns the nodes that have synced it, as soon as they are a quorum.
    pub(super) async fn put_local(
        &self,
        route: &Route,
        access: Access,
        others: &[NodeId],
        chunk: &Bytes,
    ) -> Vec<NodeId> {
        let (Some((name, server)), Access::Write(holder, group)) = (&self.local, access) else {
            return Vec::new();
        };
        let mut copies: FuturesUnordered<_> =
            others.iter().filter_map(|node| self.put_remote(route, node, &[], chunk)).collect();
        let (name, server, put) =
            (name.clone(), server.clone(), server::Request::Put(holder, group, chunk.clone()));
        copies.push(Box::pin(async move {
            Vec::from_iter(matches!(server.respond(put).await, (Ok(Reply::Done), true)).then_some(name))
        }));
        let mut stored = Vec::new();
        while stored.len() < QUORUM
            && let Some(nodes) = copies.next().await
        {
            stored.extend(nodes);
        }
        if !copies.is_empty() {
            self.connections.finish_later(chunk, copies.for_each(|_| async {}).boxed());
        }
        stored
    }

    /// Returns `None` without a ticket. The future returns the nodes that have synced the chunk.
    fn put_remote(
        &self,
        route: &Route,
        node: &NodeId,
        others: &[NodeId],
        chunk: &[u8],
    ) -> Option<BoxFuture<'static, Vec<NodeId>>> {
        let request = [&encode(&Request::Put(others.to_vec())), chunk].concat().into();
        let (connections, target) = (self.connections.clone(), write_ticket(route, node)?.clone());
        let mut nodes = [std::slice::from_ref(node), others].concat();
        Some(Box::pin(async move {
            let response = connections.call(&target, nodes.len() > 1, request).await.unwrap_or_default();
            let stored: Vec<NodeId> = postcard::from_bytes(&response).unwrap_or_default();
            nodes.retain(|node| stored.contains(node));
            nodes
        }))
    }
}
