//! The interface that clients and the repair coordinator need from the cluster: handles to workers, and set
//! metadata.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use phalanx_base::NodeId;
use phalanx_jobs::{CallError, CallOptions, Reason, WorkerHandle};
use serde::{Deserialize, Serialize};

use crate::name::SetName;
use crate::policy::Policy;
use crate::replica_set::Orders;
use crate::shard::Part;
use crate::wire::{Copies, CopyAnswer, CopyError, CopyQuestion};

/// The deadline of a request to a replica, which allows for a busy disk.
const REQUEST_DEADLINE: Duration = Duration::from_secs(10);

/// How long a request to an unreachable worker is retried. The other replicas are queried in parallel.
const RETRY_TIMEOUT: Duration = Duration::from_secs(2);

/// The control nodes' metadata for a set: its policy and the configuration of its shards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownSet {
    /// The set's replication policy.
    pub policy: Policy,
    /// The configuration of each shard, indexed by shard number. Just after a data set is created, its shards
    /// briefly have no workers assigned.
    pub parts: Vec<Orders>,
}

impl KnownSet {
    /// Returns the configuration of a shard: its replica set, floor (the time at which the set was last
    /// removed) and retention.
    #[must_use]
    pub fn orders(&self, shard: Part) -> Orders {
        self.parts.get(usize::from(shard.number())).cloned().unwrap_or_default()
    }
}

/// Access to the cluster from a control node, or from an application that is connected to one.
pub trait Cluster: Send + Sync + 'static {
    /// Returns a handle to the named worker.
    fn worker(&self, worker: &NodeId) -> WorkerHandle;

    /// Returns a set's metadata, or `None` if the set does not exist.
    fn set<'a>(&'a self, set: &'a SetName) -> BoxFuture<'a, Result<Option<Arc<KnownSet>>, String>>;

    /// Returns the current time in milliseconds since the Unix epoch.
    fn now_ms(&self) -> u64;

    /// Returns a random number.
    fn lot(&self) -> u64;

    /// Runs a future in the background.
    fn spawn(&self, work: BoxFuture<'static, ()>);
}

/// The reason why a request to a replica failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NoAnswer {
    /// The worker returned an error.
    #[error(transparent)]
    Copy(#[from] CopyError),
    /// The call failed, for example because the worker is unreachable or has no replica store.
    #[error("{0}")]
    Call(Reason),
    /// The worker's reply does not match the request.
    #[error("unexpected reply from the worker, which may run an incompatible version")]
    Unexpected,
}

impl From<CallError<CopyError>> for NoAnswer {
    fn from(error: CallError<CopyError>) -> Self {
        match error {
            CallError::Failed(error) => Self::Copy(error),
            CallError::Aborted(reason) | CallError::NotExecuted(reason) | CallError::Unknown(reason) => {
                Self::Call(reason)
            }
        }
    }
}

/// Returns the options for calls to replicas. All these calls are idempotent.
pub(crate) fn options() -> CallOptions {
    CallOptions { deadline: REQUEST_DEADLINE, patience: RETRY_TIMEOUT, idempotent: true }
}

/// Sends a request to a worker's replica store and returns the reply.
///
/// # Errors
/// [`NoAnswer`] if the call fails or the worker returns an error.
pub async fn ask(
    cluster: &dyn Cluster,
    worker: &NodeId,
    request: CopyQuestion,
) -> Result<CopyAnswer, NoAnswer> {
    let answer = cluster.worker(worker).with(options()).request::<Copies>(request).await;
    Ok(answer?)
}
