//! The requests of one save or restore, and the hold that keeps the cluster from deleting its files.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use phalanx::{BatchError, BatchErrorKind, Batches, SystemEntropy};
use phalanx_base::Entropy;
use phalanx_batch::internal::{BackupRequest, Hold, Request, Response, StorageRequest};
use phalanx_jobs::items::{BatchId, ChunkHash};
use tokio::time::{sleep, timeout};

use super::Messages;
use crate::forms::ApiError;
use crate::forms::Size;

/// The number of chunks in flight.
pub(super) const CHUNKS_IN_FLIGHT: usize = 64;

/// The interval of renewals and of progress lines.
const INTERVAL: Duration = Duration::from_secs(10);

/// How long a command tries to end its hold, which otherwise expires.
const END_TIMEOUT: Duration = Duration::from_secs(3);

/// The number of holders above which a hold covers all, so that it fits a request.
const HOLDERS_MAX: usize = 16_384;

pub(super) struct Session {
    pub(super) batches: Batches,
    messages: Messages,
    id: u64,
    is_restore: bool,
    /// The holders that the next renewal covers, or `None` for all.
    pub(super) held: RefCell<Option<BTreeSet<BatchId>>>,
    pub(super) transferred_bytes: Cell<u64>,
    /// The number of finished holders, and of all.
    pub(super) progress: Cell<(usize, usize)>,
}

impl Session {
    /// Takes a hold for a restore of the `restored` holders, or else for a save.
    pub(super) async fn begin(
        batches: Batches,
        messages: Messages,
        restored: Option<BTreeSet<BatchId>>,
    ) -> Result<Self, ApiError> {
        let (id, is_restore) = (SystemEntropy::new().bits64(), restored.is_some());
        let (transferred_bytes, progress) = Default::default();
        let session =
            Self { batches, messages, id, is_restore, held: restored.into(), transferred_bytes, progress };
        session.call(BackupRequest::Begin(session.hold())).await?;
        Ok(session)
    }

    fn hold(&self) -> Hold {
        let holders = self.held.borrow().clone().filter(|holders| holders.len() <= HOLDERS_MAX);
        Hold { id: self.id, is_restore: self.is_restore, holders }
    }

    pub(super) async fn call(&self, request: BackupRequest) -> Result<Response, BatchError> {
        Box::pin(self.batches.call(Request::Storage(StorageRequest::Backup(request)))).await
    }

    pub(super) async fn hashes(&self, request: BackupRequest) -> Result<Vec<ChunkHash>, BatchError> {
        match self.call(request).await? {
            Response::Hashes(hashes) => Ok(hashes),
            _ => Err(BatchError::new(BatchErrorKind::Invalid, crate::AskError::Unexpected)),
        }
    }

    /// Runs `work` while it renews the hold. Succeeds only if the hold has lasted until the end.
    pub(super) async fn run<T>(
        &self,
        work: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<T, ApiError> {
        let renew = || self.call(BackupRequest::Renew(self.hold()));
        let renewals = async {
            loop {
                sleep(INTERVAL).await;
                let ((done, all), size) = (self.progress.get(), Size(self.transferred_bytes.get()));
                self.messages
                    .send(format_args!("{done} of {all} batches and artifacts are done; {size} transferred"));
                match renew().await {
                    Err(error) if error.kind() != BatchErrorKind::Unavailable => return error.into(),
                    _ => {}
                }
            }
        };
        let value = tokio::select! {
            biased;
            error = renewals => return Err(error),
            value = work => value?,
        };
        renew().await.map(|_| value).map_err(ApiError::from)
    }

    pub(super) async fn end(&self) {
        drop(timeout(END_TIMEOUT, self.call(BackupRequest::End(self.id))).await);
    }
}
