//! The spools of an attempt's standard output and standard error, which the runner reads while they grow.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use phalanx_jobs::internal::SecretValues;
use phalanx_jobs::items::{LIVE_BYTES_MAX, LiveOutput};
use tokio::sync::RwLock;

use super::Spool;
use crate::output::Mask;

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
pub(super) struct MaskedStreams {
    pub(super) streams: Arc<Streams>,
    pub(super) secrets: Arc<SecretValues>,
    /// Whether standard output is collected as a file, and so is not shown.
    pub(super) hides_stdout: bool,
}

impl MaskedStreams {
    async fn read_one(&self, stream: usize, offset: u64) -> Option<Bytes> {
        let (mask, spools) = (Mask::new(&self.secrets), self.streams.spools.read().await);
        // A secret may span either end of the piece.
        let (margin, mut bytes) = (mask.bytes_max() as u64, Vec::new());
        let end = offset.saturating_add(LIVE_BYTES_MAX as u64 + margin).min(self.sizes()[stream]);
        let mut range = offset.saturating_sub(margin)..end.min(spools[stream].len());
        while let Some(piece) = spools[stream].read(&mut range).await.ok()? {
            bytes.extend_from_slice(&piece);
        }
        drop(spools);
        let masked = Bytes::from(mask.overwrite(&bytes));
        let start = masked.len().min(offset.min(margin) as usize);
        Some(masked.slice(start..masked.len().min(start + LIVE_BYTES_MAX)))
    }
}

impl LiveOutput for MaskedStreams {
    fn sizes(&self) -> [u64; 2] {
        let [stdout, stderr] = self.streams.sizes();
        [if self.hides_stdout { 0 } else { stdout }, stderr]
    }

    fn read(&self, [stdout, stderr]: [u64; 2]) -> BoxFuture<'_, Option<[Bytes; 2]>> {
        Box::pin(async move { Some([self.read_one(0, stdout).await?, self.read_one(1, stderr).await?]) })
    }
}
