//! The worker side of record queries: one engine per replica, opened on the first query.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use phalanx_base::sorted::SortedMap;
use phalanx_jobs::{AnyError, JobHandler, RequestContext};

use super::catch_up::{OpenEngine, catch_up};
use super::engine::{Engine, Records, RecordsQuery};
use crate::server::{DataServer, ExpiryClock};
use crate::shard::{Part, PartOf};
use crate::store::ReplicaStore;

/// The query engine of each replica. A query holds the engine's lock until the query finishes.
type Engines<E> = Mutex<SortedMap<PartOf, Arc<Mutex<Option<OpenEngine<E>>>>>>;

/// Answers queries about the records that a [`DataServer`] stores. Register it as the handler of [`Records`],
/// in addition to that server. Clones share the engines.
pub struct RecordServer<E: Engine> {
    store: Arc<ReplicaStore>,
    clock: Arc<ExpiryClock>,
    directory: PathBuf,
    engines: Arc<Engines<E>>,
}

phalanx_base::opaque_debug!(RecordServer<E: Engine>);

impl<E: Engine> Clone for RecordServer<E> {
    fn clone(&self) -> Self {
        let Self { store, clock, directory, engines } = self;
        Self {
            store: store.clone(),
            clock: clock.clone(),
            directory: directory.clone(),
            engines: engines.clone(),
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<E: Engine> RecordServer<E> {
    /// Creates a server for the records in `data`. The engines are stored in the same data directory.
    #[must_use]
    pub fn new(data: &DataServer) -> Self {
        let (store, clock) = data.store_and_clock();
        let directory = store.directory().join("engines");
        Self { store, clock, directory, engines: Arc::default() }
    }

    /// Runs a query on one replica.
    fn query_replica(&self, shard_id: &PartOf, query: &E::Query) -> Result<E::Found, AnyError> {
        let slot = lock(&self.engines).entry(shard_id.clone()).or_default().clone();
        let answer = self.query_slot(&slot, shard_id, query);
        let mut engines = lock(&self.engines);
        // Remove the slot if it has no engine, or callers could exhaust memory by querying unknown shards. If
        // another query holds the slot, that query repeats this check when it is done.
        if Arc::strong_count(&slot) == 2 && lock(&slot).is_none() {
            engines.remove(shard_id);
        }
        // Drop the slot before releasing the lock, since other queries check the slot's reference count.
        drop(slot);
        answer
    }

    fn query_slot(
        &self,
        slot: &Mutex<Option<OpenEngine<E>>>,
        shard_id: &PartOf,
        query: &E::Query,
    ) -> Result<E::Found, AnyError> {
        let mut slot = lock(slot);
        // An engine that fails is dropped, and reopened for the next query.
        let engine =
            catch_up::<E>(&self.store, &self.directory, shard_id, self.clock.agreed_ms(), slot.take())?;
        let engine = engine.ok_or("this worker has no replica of the shard")?;
        let found = engine.query(query);
        *slot = Some(engine);
        found
    }

    /// Returns the number of open engines.
    #[cfg(test)]
    pub(super) fn engines_open(&self) -> usize {
        lock(&self.engines).len()
    }

    pub(super) fn answer(&self, request: &RecordsQuery<E::Query>) -> (E::Found, Vec<(Part, AnyError)>) {
        let (mut found, mut missing) = (Vec::new(), Vec::new());
        for shard in &request.parts {
            match self.query_replica(&PartOf { set: request.set.clone(), part: *shard }, &request.query) {
                Ok(one) => found.push(one),
                Err(error) => missing.push((*shard, error)),
            }
        }
        (E::merge(found), missing)
    }
}

impl<E: Engine> JobHandler<Records<E>> for RecordServer<E> {
    async fn request(
        &self,
        cx: RequestContext,
        request: RecordsQuery<E::Query>,
    ) -> Result<(E::Found, Vec<(Part, AnyError)>), AnyError> {
        let server = self.clone();
        Ok(cx.blocking(move || server.answer(&request)).await?)
    }
}
