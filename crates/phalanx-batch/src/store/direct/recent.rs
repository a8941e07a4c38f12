//! The chunks of uploads that a worker is downloading or has just downloaded, for the next worker in its chain.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_jobs::items::{BatchId, ChunkHash, ContentError};
use tokio::sync::watch;
use tokio::time::timeout;

/// The limit on the kept chunks of all batches, and the memory that each takes besides its bytes.
const BYTES_MAX: usize = 32 << 20;
const ENTRY_BYTES: usize = 256;

/// How long a request waits for the download of its chunk to begin, and then to end.
const BEGIN_WAIT: Duration = Duration::from_millis(300);
const END_WAIT: Duration = Duration::from_secs(10);

type Key = (BatchId, ChunkHash);

#[derive(Default)]
struct State {
    arriving: SortedSet<Key>,
    chunks: SortedMap<Key, Bytes>,
    order: VecDeque<Key>,
    bytes: usize,
}

#[derive(Default)]
pub(super) struct Recent(watch::Sender<State>);

/// Ends the waits for a chunk when it is dropped.
struct Download<'a>(&'a Recent, Key);

impl Drop for Download<'_> {
    fn drop(&mut self) {
        self.0.0.send_modify(|state| _ = state.arriving.remove(&self.1));
    }
}

impl Recent {
    /// Runs a download, and keeps its chunk.
    pub(super) async fn keep(
        &self,
        key: Key,
        download: impl Future<Output = Result<Bytes, ContentError>>,
    ) -> Result<Bytes, ContentError> {
        self.0.send_modify(|state| _ = state.arriving.insert(key));
        let (_download, chunk) = (Download(self, key), download.await?);
        self.0.send_modify(|State { chunks, order, bytes, .. }| {
            if chunks.insert(key, chunk.clone()).is_none() {
                order.push_back(key);
                *bytes += chunk.len() + ENTRY_BYTES;
            }
            while *bytes > BYTES_MAX
                && let Some(oldest) = order.pop_front().and_then(|key| chunks.remove(&key))
            {
                *bytes -= oldest.len() + ENTRY_BYTES;
            }
        });
        Ok(chunk)
    }

    pub(super) async fn get(&self, key: Key) -> Option<Bytes> {
        let mut state = self.0.subscribe();
        drop(
            timeout(
                BEGIN_WAIT,
                state.wait_for(|it| it.arriving.contains(&key) || it.chunks.contains_key(&key)),
            )
            .await,
        );
        timeout(END_WAIT, state.wait_for(|it| !it.arriving.contains(&key)))
            .await
            .ok()?
            .ok()?
            .chunks
            .get(&key)
            .cloned()
    }

    /// Frees the chunks whenever downloads have paused. Never returns.
    pub(super) async fn expire(&self) {
        let mut state = self.0.subscribe();
        while state.wait_for(|it| it.bytes > 0).await.is_ok() {
            while timeout(END_WAIT, state.changed()).await.is_ok() {}
            self.0.send_modify(|it| {
                *it = State { arriving: std::mem::take(&mut it.arriving), ..State::default() }
            });
        }
    }
}
