//! An application's own part of the cluster state.

use std::fmt;
use std::sync::Arc;

use tokio::sync::broadcast;

use crate::error::StateError;
use crate::handle::Consensus;
use crate::lock::{self, Lock};
use crate::status::StateStatus;
use crate::storage::map::{Changes, NAMESPACE};
use crate::transaction::{StateEntry, Transaction, qualified, unqualified};

/// A durable, ordered key-value map that all control nodes share. Cheap to clone.
///
/// With three or more control nodes that have a disk, reads and transactions are linearizable, and need a majority.
/// With fewer, the map stays available, and a network partition can fork it. [`StateMode`](crate::StateMode) shows
/// which applies.
///
/// # Examples
///
/// ```
/// # use phalanx_consensus::{ClusterState, StateError, Transaction};
/// /// Increments a counter, even if other nodes do so at the same time.
/// async fn increment(state: &ClusterState) -> Result<u64, StateError> {
///     loop {
///         let (count, unchanged) = match state.get("count").await? {
///             Some(entry) => {
///                 let count = entry.value.as_ref().try_into().map_or(0, u64::from_le_bytes);
///                 (count + 1, Transaction::new().if_revision("count", entry.revision))
///             }
///             None => (1, Transaction::new().if_absent("count")),
///         };
///         match state.commit(unchanged.put("count", count.to_le_bytes().to_vec())).await {
///             Err(StateError::ConditionFailed { .. }) => continue,
///             result => return result.map(|_| count),
///         }
///     }
/// }
/// ```
#[derive(Clone)]
pub struct ClusterState(Consensus);

impl Consensus {
    /// Returns the part of the map that belongs to the application.
    #[must_use]
    pub fn application(&self) -> ClusterState {
        ClusterState(self.clone())
    }
}

impl ClusterState {
    /// Commits a transaction, and returns its revision. If the future is dropped, the transaction may still take
    /// effect.
    ///
    /// # Errors
    /// Returns [`StateError`] if the transaction was not committed, or if that is unknown.
    pub async fn commit(&self, transaction: Transaction) -> Result<u64, StateError> {
        self.0.commit(transaction.within(NAMESPACE)).await.map_err(|error| match error {
            StateError::ConditionFailed { key } => match unqualified(NAMESPACE, &key) {
                Some(key) => StateError::ConditionFailed { key },
                None => StateError::LockLost { name: lock::name_of(&key) },
            },
            error => error,
        })
    }

    /// Returns the current entry of a key.
    ///
    /// # Errors
    /// Returns [`StateError`] if there is no quorum. A [watch](Self::watch) still reads the local replica then.
    pub async fn get(&self, key: &str) -> Result<Option<StateEntry>, StateError> {
        self.0.catch_up().await?;
        Ok(self.0.local_entry(qualified(NAMESPACE, key)).await?.map(strip))
    }

    /// Returns the current entries whose keys start with `prefix`, sorted by key.
    ///
    /// # Errors
    /// Returns [`StateError`] if there is no quorum.
    pub async fn list(&self, prefix: &str) -> Result<Vec<StateEntry>, StateError> {
        self.0.catch_up().await?;
        Ok(self.0.local_entries(qualified(NAMESPACE, prefix)).await?.into_iter().map(strip).collect())
    }

    /// Follows the keys that start with `prefix` in this node's replica, which needs no quorum and may be stale.
    #[must_use]
    pub fn watch(&self, prefix: &str) -> StateWatch {
        StateWatch::new(self.0.clone(), qualified(NAMESPACE, prefix))
    }

    /// Waits until this node holds the lock with the given name.
    ///
    /// # Errors
    /// Returns [`StateError`] if the quorum is lost while it waits.
    pub async fn lock(&self, name: &str) -> Result<Lock, StateError> {
        Lock::acquire(&self.0, name).await
    }

    /// Returns this node's view of the replication: the mode, the leader and the members.
    pub async fn status(&self) -> StateStatus {
        self.0.status().await
    }
}

impl fmt::Debug for ClusterState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterState").finish_non_exhaustive()
    }
}

fn strip(entry: StateEntry) -> StateEntry {
    StateEntry { key: unqualified(NAMESPACE, &entry.key).unwrap_or(entry.key), ..entry }
}

/// Follows the keys with one prefix in a node's replica.
pub struct StateWatch {
    consensus: Consensus,
    prefix: String,
    changes: broadcast::Receiver<Arc<Changes>>,
    is_outdated: bool,
    /// The keys and revisions that were last returned.
    returned: Option<Vec<(String, u64)>>,
}

impl StateWatch {
    fn new(consensus: Consensus, prefix: String) -> Self {
        Self { changes: consensus.changes(), consensus, prefix, is_outdated: true, returned: None }
    }

    /// Returns all entries with the prefix, sorted by key: at once on the first call, and afterwards when they have
    /// changed. A slow caller skips intermediate states, but never sees half of a transaction. Cancellation safe.
    ///
    /// # Errors
    /// Returns [`StateError`] if the replica cannot be read, or the node has stopped.
    pub async fn next(&mut self) -> Result<Vec<StateEntry>, StateError> {
        loop {
            if !self.is_outdated {
                self.consensus.wait_for_change(&mut self.changes, &self.prefix).await?;
                self.is_outdated = true;
            }
            self.changes = self.changes.resubscribe();
            let entries = self.consensus.local_entries(self.prefix.clone()).await?;
            let versions = entries.iter().map(|entry| (entry.key.clone(), entry.revision)).collect();
            self.is_outdated = false;
            if self.returned.replace(versions) != self.returned {
                return Ok(entries.into_iter().map(strip).collect());
            }
        }
    }
}

impl fmt::Debug for StateWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StateWatch").field("prefix", &&self.prefix[NAMESPACE.len()..]).finish_non_exhaustive()
    }
}
