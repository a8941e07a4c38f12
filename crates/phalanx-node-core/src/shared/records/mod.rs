//! The durable tables of the services, such as jobs and certificates.
//!
//! The records live in the cluster state, and every control node has a [copy](local) of them in memory. Those of
//! 0.1.12 and earlier are [imported](upgrade) from the [gossiped metadata](gossip).

mod gossip;
mod local;
mod setup;
mod table;
mod upgrade;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use phalanx_base::Spawn;
use phalanx_consensus::StateError;
use phalanx_consensus::internal::{Consensus, StateFault};
use phalanx_membership::ClusterView;
use tokio::sync::{oneshot, watch};
use tokio::time::sleep;

use super::metadata::MetadataHandle;
use super::sync_state::SyncState;
pub use local::RecordObserver;
use local::{Backend, LocalCopy};
pub(crate) use setup::PendingRecords;
pub use table::{Record, RecordTable, Write};

/// How long a read waits for the leader's confirmation. It outlasts an election.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a request waits while the node moves its records to the cluster state.
const IMPORT_TIMEOUT: Duration = Duration::from_secs(4);

/// The delay before the node's own tasks repeat a failed request.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// An error reading or writing records. Nothing has changed, unless [`is_unknown`](Self::is_unknown) is true.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// A condition of the write does not hold.
    #[error("the record was changed at the same time; retry")]
    Conflict,
    /// The cluster state has failed.
    #[error(transparent)]
    State(StateError),
    /// The node is moving its records to the cluster state.
    #[error(
        "the cluster is finishing its upgrade; upgrade or remove all control nodes older than 0.1.13, and retry"
    )]
    Upgrading,
}

impl RecordError {
    /// Returns whether the quorum is missing or the outcome is unknown.
    #[must_use]
    pub fn state_fault(&self) -> Option<StateFault> {
        if let Self::State(error) = self { error.state_fault() } else { None }
    }

    /// Returns whether the write may have taken effect.
    #[must_use]
    pub fn is_unknown(&self) -> bool {
        *self == Self::State(StateError::Unknown)
    }
}

impl From<StateError> for RecordError {
    fn from(error: StateError) -> Self {
        match error {
            StateError::ConditionFailed { .. } => Self::Conflict,
            error => Self::State(error),
        }
    }
}

/// The condition of a node's copy of the records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RecordsStatus {
    /// False while records of 0.1.12 or earlier await their import. The node can neither catch up nor write then.
    pub is_on_raft: bool,
    /// Whether the node has caught up at some time. Until then, a missing record proves nothing.
    pub is_known: bool,
    /// Whether the node's first attempt to catch up has ended.
    pub has_settled: bool,
    /// Whether the node has caught up, and has not since been without a leader for longer than an election takes.
    pub has_quorum: bool,
}

/// A handle to the records. Cheap to clone. Its futures run on any executor.
#[derive(Clone)]
pub struct Records(Arc<Inner>);

phalanx_base::opaque_debug!(Records);

struct Inner {
    local: Arc<LocalCopy>,
    consensus: Consensus,
    metadata: MetadataHandle,
    view: watch::Receiver<Arc<ClusterView>>,
    spawn: Arc<dyn Spawn>,
    status: watch::Receiver<RecordsStatus>,
    sync_state: watch::Receiver<SyncState>,
    changes: watch::Receiver<u64>,
    /// Whether the node has started with gossiped records, which no other node may have imported.
    must_import: AtomicBool,
}

impl Records {
    /// Returns a record from the local copy, which may be stale.
    #[must_use]
    pub fn get(&self, table: RecordTable, name: &str) -> Option<Record> {
        self.0.local.get(table, name)
    }

    /// Returns a table from the local copy, sorted by name.
    #[must_use]
    pub fn list(&self, table: RecordTable) -> Vec<(String, Record)> {
        self.0.local.list(table, "")
    }

    /// Returns the records of a child table that belong to `parent` from the local copy, sorted by name.
    #[must_use]
    pub fn children(&self, table: RecordTable, parent: &str) -> Vec<(String, Record)> {
        let only_child = self.get(table, parent).map(|record| (parent.to_owned(), record));
        only_child.into_iter().chain(self.0.local.list(table, &format!("{parent} "))).collect()
    }

    /// Returns the distinct first words of the names in a table from the local copy, in order. The cost grows with their
    /// number, and not with that of the records.
    #[must_use]
    pub fn parents(&self, table: RecordTable) -> Vec<String> {
        self.0.local.parents(table)
    }

    /// Returns a watch that is notified when any record changes. It closes when the node stops.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.0.changes.clone()
    }

    /// Returns a watch on the condition of the local copy.
    #[must_use]
    pub fn status(&self) -> watch::Receiver<RecordsStatus> {
        self.0.status.clone()
    }

    /// Returns a watch on the sync state of the metadata, in which `is_whole` also covers the records.
    #[must_use]
    pub fn sync_state(&self) -> watch::Receiver<SyncState> {
        self.0.sync_state.clone()
    }

    /// Waits until the node's first attempt to catch up has ended.
    pub async fn wait_settled(&self) {
        // An error means that the node has stopped, and will not act anyway.
        let _ = self.status().wait_for(|status| status.has_settled).await;
    }

    /// Waits until the local copy has every write that was committed before this call.
    ///
    /// # Errors
    /// Returns [`RecordError`] if there is no quorum.
    pub async fn catch_up(&self) -> Result<(), RecordError> {
        loop {
            let backend = self.backend().await?;
            let caught_up = self.0.consensus.catch_up().await;
            if self.0.local.backend() == backend {
                return Ok(caught_up?);
            }
        }
    }

    /// Like [`catch_up`](Self::catch_up), but does not wait for a quorum that is known to be gone. Returns false if
    /// the local copy may be stale.
    pub async fn refresh(&self) -> bool {
        let RecordsStatus { has_settled, has_quorum, .. } = *self.0.status.borrow();
        let is_promising = !has_settled || has_quorum || self.0.consensus.local_status().leader.is_some();
        is_promising && self.timeout(REFRESH_TIMEOUT, self.catch_up()).await == Some(Ok(()))
    }

    /// Commits a write, and returns its revision. The local copy then has it, unless this node has just lost its
    /// leader. If the future is dropped, the write may still take effect.
    ///
    /// # Errors
    /// Returns [`RecordError`] if the write was not committed, or if that is unknown.
    pub async fn commit(&self, write: Write) -> Result<u64, RecordError> {
        if self.backend().await? == Backend::Undecided {
            self.catch_up().await?;
        }
        Ok(self.0.consensus.commit(write.into_transaction()).await?)
    }

    /// Catches up, and commits the write that `prepare` derives from the local copy. Starts again if a condition
    /// fails. Returns the second value from the last call of `prepare`.
    ///
    /// # Errors
    /// Returns the error of `prepare`, or a [`RecordError`] as [`commit`](Self::commit) does.
    pub async fn update<T, E: From<RecordError>>(
        &self,
        mut prepare: impl FnMut() -> Result<(Write, T), E>,
    ) -> Result<T, E> {
        loop {
            self.catch_up().await?;
            let (write, value) = prepare()?;
            if write.is_empty() {
                return Ok(value);
            }
            match self.commit(write).await {
                Ok(_) => return Ok(value),
                Err(RecordError::Conflict) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Runs `work` for at most `limit`, with a timer of the node's own executor.
    pub async fn timeout<T>(&self, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
        let (mut timer, elapsed) = oneshot::channel::<()>();
        let elapsed = async {
            self.0.spawn.spawn(Box::pin(async move {
                tokio::select! {
                    biased;
                    () = timer.closed() => {}
                    () = sleep(limit) => {}
                }
            }));
            elapsed.await
        };
        tokio::select! {
            biased;
            value = work => Some(value),
            _ = elapsed => None,
        }
    }

    /// Returns the backend that takes requests, after waiting for an import to end.
    async fn backend(&self) -> Result<Backend, RecordError> {
        let mut summary = self.0.local.summary.subscribe();
        let settled = async {
            summary
                .wait_for(|summary| summary.backend != Backend::Importing)
                .await
                .ok()
                .map(|summary| summary.backend)
        };
        self.timeout(IMPORT_TIMEOUT, settled).await.flatten().ok_or(RecordError::Upgrading)
    }
}
