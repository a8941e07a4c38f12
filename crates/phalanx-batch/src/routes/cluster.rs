//! The interface through which a route on a control node reaches workers, secrets and recorded files.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use phalanx_base::NodeId;
use phalanx_base::release::Release;
use phalanx_jobs::internal::{SecretRef, SecretValues};
use phalanx_jobs::items::{BatchId, ChunkStore, ContentError};

use super::{bucket, shared};
use crate::catalog::Group;
use crate::model::Spec;
use crate::model::error::BatchError;

/// The batch or pipeline whose files a route handles.
#[derive(Clone)]
pub(crate) struct Subject {
    pub(crate) id: BatchId,
    /// The spec of the batch, or of each step. There is at least one.
    pub(crate) specs: Vec<Spec>,
    /// Whether this is one of the runs of a schedule.
    pub(crate) is_scheduled: bool,
    pub(crate) submitted_ms: u64,
}

impl Subject {
    pub(crate) fn of(group: &Group) -> Self {
        Self {
            id: group.id,
            specs: group.specs().cloned().collect(),
            is_scheduled: group.first().template.is_some(),
            submitted_ms: group.first().header.created_ms,
        }
    }
}

/// A worker that could run the items of a batch.
#[derive(Clone)]
pub(crate) struct FoundWorker {
    pub(crate) name: NodeId,
    pub(crate) release: Release,
    /// The position of the first spec that the worker accepts.
    pub(crate) position: usize,
}

/// A call to a worker's part of a route.
pub(crate) enum RouteCall {
    Shared(shared::Call),
    Bucket(bucket::Call),
}

/// The recorded files of a batch.
pub(crate) trait ResultSource: ChunkStore {
    /// Returns the cause of a reader's error.
    fn explain(&self, error: ContentError) -> BatchError;
}

/// A shared handle to the [`ClusterAccess`].
pub(crate) type Cluster = Arc<dyn ClusterAccess>;

/// A control node's access to its workers, its vault and its store.
pub(crate) trait ClusterAccess: Send + Sync {
    /// Returns a worker that could run the items of one of `specs`, and is not in `avoid`.
    fn find_worker<'a>(
        &'a self,
        specs: &'a [Spec],
        avoid: &'a [NodeId],
    ) -> BoxFuture<'a, Result<FoundWorker, String>>;

    /// Sends a call without retrying it. Returns the encoded reply, or `None` if the worker does not respond.
    fn call<'a>(
        &'a self,
        worker: &'a NodeId,
        call: RouteCall,
        timeout: Duration,
    ) -> BoxFuture<'a, Option<Bytes>>;

    /// Returns the current value of a secret.
    fn secret(&self, reference: &SecretRef) -> Option<SecretValues>;

    /// Returns the recorded files of `subject`.
    fn results<'a>(&'a self, subject: &'a Subject) -> Box<dyn ResultSource + 'a>;

    /// Returns a random number.
    fn random(&self) -> u64;
}
