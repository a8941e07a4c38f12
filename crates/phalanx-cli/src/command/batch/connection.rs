//! A batch command's connection to its cluster.

use std::sync::{Arc, Once};
use std::time::Duration;

use phalanx::{BatchError, Batches};
use phalanx_batch::internal::Status;
use phalanx_commands::local_files::LocalFiles;
use phalanx_commands::staging::uplink::{Store, TransferMeter, Uplink};
use phalanx_jobs::items::BatchId;
use phalanx_operator::api::Context;

use crate::agent::Embedded;
use crate::exit::Failure;
use crate::target::Target;

/// A connection to a control node, which is reestablished when it breaks.
#[derive(Clone)]
pub(super) struct Connection {
    pub(super) cx: Context,
    pub(super) embedded: Option<Arc<Embedded>>,
    pub(super) local_files: Option<Arc<LocalFiles>>,
    pub(super) batches: Batches,
}

impl Connection {
    pub(super) async fn open(target: &Target) -> Result<Self, Failure> {
        let cx = target.context().await?;
        Ok(Self { batches: cx.batches(), cx, embedded: target.embedded(), local_files: target.local_files() })
    }

    /// Returns whether the cluster ends with this process, so that no hint may name another command.
    pub(super) fn is_local(&self) -> bool {
        self.embedded.is_some()
    }

    /// Returns a batch's status once it is finished, or after `wait`.
    pub(super) async fn status(&self, id: BatchId, wait: Duration) -> Result<Status, Failure> {
        Ok(self.batches.persistent().status(id, wait).await?)
    }

    pub(super) fn uplink<'a>(&'a self, meter: &'a dyn TransferMeter) -> Uplink<'a> {
        Uplink { batches: &self.batches, meter, local_files: self.local_files.clone(), on_wait: report_wait }
    }

    /// Returns the store for transfers that no progress bar shows.
    pub(super) fn chunks(&self, id: BatchId) -> Store<'_> {
        self.uplink(&()).store(id)
    }
}

fn report_wait(error: &BatchError) {
    static REPORTED: Once = Once::new();
    REPORTED.call_once(|| errln!("phalanx: warning: retrying a transfer for up to five minutes: {error}"));
}
