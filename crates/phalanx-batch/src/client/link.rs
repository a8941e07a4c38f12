//! Skips the chunks that the cluster already has from another batch, or from an interrupted upload.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt};
use phalanx_base::sorted::SortedSet;
use phalanx_jobs::items::{BatchId, ChunkHash, ChunkStore, Content, ContentError};
use tokio::sync::oneshot;

use super::Batches;
use crate::model::artifact::HASHES_MAX;
use crate::model::backend::{Request, Response};
use crate::model::error::BatchErrorKind;

/// The number of one file's chunks that are linked at once. A node may have to read them to verify them.
const LINKS_IN_FLIGHT: usize = 64;

/// A store that sends [`Request::Link`] before it puts chunks. Puts that arrive during a request share the next one.
#[derive(Clone)]
pub(super) struct Linker {
    pub(super) batches: Batches,
    pub(super) id: BatchId,
    pub(super) store: Arc<dyn ChunkStore>,
    pub(super) queue: Arc<Mutex<Queue>>,
}

#[derive(Default)]
pub(super) struct Queue {
    /// The waiting puts, each of which learns whether its chunk was linked.
    waiting: VecDeque<(ChunkHash, oneshot::Sender<bool>)>,
    is_running: bool,
    /// Whether the node has nothing to link from, or is too old.
    is_disabled: bool,
}

impl Linker {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn link_chunk(&self, hash: ChunkHash) -> bool {
        let (sender, is_linked) = oneshot::channel();
        let was_running = {
            let mut queue = self.queue();
            if queue.is_disabled {
                return false;
            }
            queue.waiting.push_back((hash, sender));
            std::mem::replace(&mut queue.is_running, true)
        };
        if !was_running {
            self.batches.spawn.spawn(Box::pin(self.clone().run()));
        }
        is_linked.await.unwrap_or(false)
    }

    fn next_group(&self) -> Option<Vec<(ChunkHash, oneshot::Sender<bool>)>> {
        let mut queue = self.queue();
        let count = queue.waiting.len().min(HASHES_MAX);
        queue.is_running = count > 0;
        queue.is_running.then(|| queue.waiting.drain(..count).collect())
    }

    /// Links chunks until none waits. After an error the chunks are sent, and their puts report a lasting one.
    async fn run(self) {
        while let Some(group) = self.next_group() {
            let hashes = group.iter().map(|(hash, _)| *hash).collect();
            match self.batches.backend.call(Request::Link(self.id, hashes)).await {
                Ok(Response::Hashes(missing)) => {
                    let missing = SortedSet::from_iter(missing);
                    group.into_iter().for_each(|(hash, put)| _ = put.send(!missing.contains(&hash)));
                }
                Err(error) if error.kind() == BatchErrorKind::Unavailable => {}
                _ => {
                    drop(group);
                    *self.queue() = Queue { is_disabled: true, ..Queue::default() };
                }
            }
        }
    }
}

impl ChunkStore for Linker {
    fn put(&self, chunk: Bytes) -> BoxFuture<'_, Result<(), ContentError>> {
        self.put_hashed(blake3::hash(&chunk).into(), chunk)
    }

    fn put_hashed(&self, hash: ChunkHash, chunk: Bytes) -> BoxFuture<'_, Result<(), ContentError>> {
        Box::pin(async move {
            if self.link_chunk(hash).await { Ok(()) } else { self.store.put_hashed(hash, chunk).await }
        })
    }

    fn link<'a>(&'a self, content: &'a Content) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let Ok(hashes) = content.chunks(&LinkingReader(self)).await else { return false };
            let links = stream::iter(hashes).map(|hash| self.link_chunk(hash));
            links.buffered(LINKS_IN_FLIGHT).all(std::future::ready).await
        })
    }

    fn get(&self, hash: ChunkHash) -> BoxFuture<'_, Result<Bytes, ContentError>> {
        self.store.get(hash)
    }
}

/// Reads the chunks that only another batch has, by linking them first.
struct LinkingReader<'a>(&'a Linker);

impl ChunkStore for LinkingReader<'_> {
    fn put(&self, chunk: Bytes) -> BoxFuture<'_, Result<(), ContentError>> {
        self.0.put(chunk)
    }

    fn get(&self, hash: ChunkHash) -> BoxFuture<'_, Result<Bytes, ContentError>> {
        Box::pin(async move {
            if !self.0.link_chunk(hash).await {
                return Err(ContentError("the cluster does not have the chunk".to_owned()));
            }
            self.0.get(hash).await
        })
    }
}
