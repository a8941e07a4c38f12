//! The spools of an attempt's standard output and standard error, which the runner reads while they grow.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use phalanx_jobs::items::{LIVE_BYTES_MAX, LiveOutput};
use tokio::sync::RwLock;

use super::Spool;

#[derive(Default)]
pub(super) struct Streams {
    /// A reader holds the lock only while it reads from the local disk.
    pub(super) spools: RwLock<[Spool; 2]>,
    pub(super) sizes: [AtomicU64; 2],
}

impl Streams {
    pub(super) fn sizes(&self) -> [u64; 2] {
        self.sizes.each_ref().map(|size| size.load(Ordering::Relaxed))
    }
}

/// The view of the streams that operators get.
pub(super) struct LiveStreams {
    pub(super) streams: Arc<Streams>,
    /// Whether standard output is collected as a file, and so is not shown.
    pub(super) hides_stdout: bool,
}

impl LiveStreams {
    async fn read_one(&self, stream: usize, offset: u64) -> Option<Bytes> {
        let spool = &self.streams.spools.read().await[stream];
        let end = offset.saturating_add(LIVE_BYTES_MAX as u64).min(self.sizes()[stream]);

        // A spool has fewer bytes than were reported after a write has failed, or once only an excerpt is kept.
        if end > spool.len() {
            return None;
        }
        spool.read_all(offset..end).await.ok().map(Bytes::from)
    }
}

impl LiveOutput for LiveStreams {
    fn sizes(&self) -> [u64; 2] {
        let [stdout, stderr] = self.streams.sizes();
        [if self.hides_stdout { 0 } else { stdout }, stderr]
    }

    fn read(&self, [stdout, stderr]: [u64; 2]) -> BoxFuture<'_, Option<[Bytes; 2]>> {
        Box::pin(async move { Some([self.read_one(0, stdout).await?, self.read_one(1, stderr).await?]) })
    }
}
