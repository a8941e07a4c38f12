//! The interface through which the publisher delivers results, whatever their destination.

use std::time::Duration;

use futures_util::future::BoxFuture;
use phalanx_jobs::items::BatchId;
use serde::{Deserialize, Serialize};

use super::FoundWorker;
use crate::model::feature;
use crate::model::in_place::{DirectoryReport, Unsaved};
use crate::output::{Destination, Output};

/// The encoded size at which a call's list of files is full. Further files go into the next call.
pub(crate) const CALL_BYTES: usize = 256 << 10;

/// The index of an item, and one of its outputs.
pub(crate) type SavedOutput = (u64, Output);

/// Some outputs of one batch or step.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Outputs {
    pub(crate) batch: BatchId,
    pub(crate) destination: Destination,
    pub(crate) outputs: Vec<SavedOutput>,
}

/// The files that a session must neither replace nor retire, because they may be newer than its results.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Protection {
    /// The time since the batch's submission. The files that are younger are protected.
    pub(crate) age: Duration,
    /// The name of a batch that has overtaken the session's. All files are then protected.
    pub(crate) overtaken_by: Option<String>,
}

/// The submission of an earlier batch whose retry could deliver to the session's destination.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rival {
    pub(crate) submitted_ms: u64,
    pub(crate) age: Duration,
}

/// The state of a session whose files are durable.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Synced {
    pub(crate) unsaved: Vec<(BatchId, Unsaved)>,
    /// The summary of the destination. Only a finished session has one.
    pub(crate) report: Option<DirectoryReport>,
}

/// Why a session cannot continue.
#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum Problem {
    /// A later try, or another worker, may succeed.
    #[error("{0}")]
    Temporary(String),
    #[error("the output directory, or the batch's .phalanx-run-* directory, was deleted or moved")]
    MarkerDeleted,
}

impl From<String> for Problem {
    fn from(reason: String) -> Self {
        Self::Temporary(reason)
    }
}

/// A *session*, which delivers the results of one batch or pipeline through one worker. It is unusable after an error.
pub(crate) trait ResultWriter: Send + Sync {
    /// Returns the session's worker.
    fn worker(&self) -> &FoundWorker;

    /// Returns how long saved files should stay unsynced while the batch runs, because a sync takes time.
    fn sync_interval(&self) -> Duration;

    /// Saves outputs under their final names. A call without outputs keeps the session open.
    ///
    /// Returns the items with a file that could not be saved. The session of an older worker may return none.
    fn save(&mut self, outputs: Outputs) -> BoxFuture<'_, Result<Vec<u64>, Problem>>;

    /// Counts outputs that an earlier session has delivered as results, and leaves their files as they are.
    fn note_delivered(&mut self, outputs: Outputs) -> BoxFuture<'_, Result<(), Problem>>;

    /// Makes the session leave some files alone from now on.
    fn protect(&mut self, protection: Protection) -> BoxFuture<'_, Result<(), Problem>>;

    /// Makes the session *renew* each file that equals a result but is older than `rival`, so that the rival's retry keeps it.
    /// An older worker renews nothing.
    fn outdate(&mut self, rival: Rival) -> BoxFuture<'_, Result<(), Problem>>;

    /// Makes the saved files durable.
    fn sync(&mut self) -> BoxFuture<'_, Result<Synced, Problem>>;

    /// Like [`sync`](Self::sync), but also inspects the destination, and ends the session.
    fn finish(&mut self, has_succeeded: bool) -> BoxFuture<'_, Result<Synced, Problem>>;
}

impl FoundWorker {
    /// Returns whether the worker can leave delivered and newer results alone.
    pub(super) fn protects_results(&self) -> bool {
        feature::PROTECTED_RESULTS.is_in(self.release)
    }

    /// Fails if newer results are known to exist, and the worker would replace them.
    pub(super) fn check_protects(&self, protection: &Protection) -> Result<(), Problem> {
        match &protection.overtaken_by {
            Some(later) if !self.protects_results() => Err(Problem::Temporary(format!(
                "the worker {} is too old to keep the results of the later batch {later}; upgrade it, or cancel this batch",
                self.name
            ))),
            _ => Ok(()),
        }
    }
}
