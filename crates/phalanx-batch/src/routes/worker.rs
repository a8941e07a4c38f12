//! A worker's side of all routes.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, ready};
use phalanx_base::sorted::SortedMap;
use phalanx_base::{Entropy, Spawn};
use phalanx_jobs::JobHandlers;
use phalanx_jobs::items::{BatchId, Cause, ItemEnd, ItemFailure, ItemRun, Launcher, LocalRoute};
use tokio::sync::oneshot;

use super::bucket;
use super::shared::{self, Sessions, SharedStore};
use crate::model::Spec;
use crate::model::in_place::InPlace;
use crate::model::route::Place;

/// An attempt, which yields `None` if it has no launcher or is aborted.
pub(crate) type Work = BoxFuture<'static, Option<ItemEnd>>;

/// Gives a worker's attempts their files, and serves the calls with which control nodes publish results.
pub(crate) struct WorkerRoutes {
    sessions: Sessions,
    /// The stores of the in-place batches that have started an item here.
    stores: SortedMap<BatchId, Arc<SharedStore>>,
    buckets: bucket::Server,
    local: Option<Arc<dyn LocalRoute>>,
}

impl WorkerRoutes {
    /// Creates the routes. With `is_scratch`, no batch outlasts this process.
    pub(crate) fn new(
        jobs: &JobHandlers,
        entropy: Arc<dyn Entropy>,
        spawn: Arc<dyn Spawn>,
        is_scratch: bool,
    ) -> Self {
        Self {
            sessions: Sessions::new(entropy, spawn.clone(), is_scratch),
            stores: SortedMap::new(),
            buckets: bucket::Server::new(jobs.s3().cloned(), spawn),
            local: jobs.local_route().cloned(),
        }
    }

    /// Checks that this worker can reach the files of a batch.
    pub(crate) fn admit(&self, spec: &Spec, launcher: &dyn Launcher) -> Result<(), String> {
        match spec.route().inputs {
            Place::Shared(settings) => {
                shared::admit(&self.sessions.open_store(settings, BatchId(0), launcher)?, spec)
            }
            Place::Bucket(_) if self.buckets.access.is_none() => Err(bucket::NO_ENDPOINTS.to_owned()),
            Place::Bucket(_) | Place::Chunks => Ok(()),
        }
    }

    /// Returns whether the cluster's store has the inputs that look like chunks, so that they can be fetched early.
    pub(crate) fn has_stored_inputs(&self) -> bool {
        self.local.is_none()
    }

    /// Returns a function that runs an attempt with `launcher`, and with the files of a local run if this is one.
    pub(crate) fn starter(
        &self,
        launcher: Arc<dyn Launcher>,
    ) -> impl FnOnce(ItemRun) -> BoxFuture<'static, ItemEnd> + use<> {
        let local = self.local.clone();
        move |run| match local {
            Some(route) => route.run(launcher, run),
            None => launcher.run(run),
        }
    }

    /// Gives `run` the external files of its batch, and passes it to `launch`.
    pub(crate) fn run(
        &mut self,
        spec: &Arc<Spec>,
        launcher: &dyn Launcher,
        run: ItemRun,
        launch: impl FnOnce(ItemRun) -> Work + Send + 'static,
    ) -> Work {
        match (spec.route().inputs, self.buckets.access.clone()) {
            (Place::Shared(settings), _) => match self.store(run.batch, spec, settings, launcher) {
                Ok(store) => Box::pin(shared::run_attempt(store, spec.clone(), run, launch)),
                Err(problem) => Box::pin(ready(Some(ItemFailure::new(Cause::Shortage, &problem).into()))),
            },
            (Place::Bucket(url), Some(access)) => {
                Box::pin(bucket::run_attempt(access, spec.clone(), url, run, launch))
            }
            (Place::Bucket(_) | Place::Chunks, _) => launch(run),
        }
    }

    fn store(
        &mut self,
        batch: BatchId,
        spec: &Spec,
        settings: InPlace,
        launcher: &dyn Launcher,
    ) -> Result<Arc<SharedStore>, String> {
        if let Some(store) = self.stores.get(&batch) {
            return Ok(store.clone());
        }

        let store = Arc::new(self.sessions.open_store(settings, spec.group_id(batch), launcher)?);
        self.stores.insert(batch, store.clone());
        Ok(store)
    }

    /// Frees what is kept for a batch that has no more items here.
    pub(crate) fn release(&mut self, batch: BatchId) {
        self.stores.remove(&batch);
    }

    /// Starts to serve a call about an output directory. `launcher` is `None` if this worker does not run the batch's class.
    pub(crate) fn serve_shared(
        &mut self,
        call: shared::Call,
        launcher: Option<Arc<dyn Launcher>>,
        reply: oneshot::Sender<Bytes>,
    ) {
        self.sessions.serve(call, launcher, reply);
    }

    /// Starts to serve a call about a bucket.
    pub(crate) fn serve_bucket(&mut self, call: bucket::Call, reply: oneshot::Sender<Bytes>) {
        self.buckets.serve(call, reply);
    }
}
