//! The worker side of record queries: one engine per replica, opened on the first query.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use phalanx_jobs::{AnyError, JobHandler, RequestContext};

use super::engine::{Engine, Records, RecordsQuery};
use super::feeding::{Fed, feed};
use crate::depot::Depot;
use crate::part::{Part, PartOf};
use crate::server::{DataServer, ExpiryClock};

/// The engine of each replica. A query locks the engine while it runs.
type Engines<E> = Mutex<BTreeMap<PartOf, Arc<Mutex<Option<Fed<E>>>>>>;

/// Answers queries about the records that a [`DataServer`] stores. Register it as the handler of [`Records`],
/// in addition to that server. Clones share the engines.
pub struct RecordServer<E: Engine> {
    depot: Arc<Depot>,
    clock: Arc<ExpiryClock>,
    folder: PathBuf,
    engines: Arc<Engines<E>>,
}

impl<E: Engine> Clone for RecordServer<E> {
    fn clone(&self) -> Self {
        let Self { depot, clock, folder, engines } = self;
        Self { depot: depot.clone(), clock: clock.clone(), folder: folder.clone(), engines: engines.clone() }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<E: Engine> RecordServer<E> {
    /// Creates a server for the records in `data`. The engines are stored in the same data directory.
    #[must_use]
    pub fn new(data: &DataServer) -> Self {
        let (depot, clock) = data.parts();
        let folder = depot.folder().join("engines");
        Self { depot, clock, folder, engines: Arc::default() }
    }

    /// Runs a query on one replica.
    fn ask(&self, of: &PartOf, query: &E::Query) -> Result<E::Found, AnyError> {
        let place = lock(&self.engines).entry(of.clone()).or_default().clone();
        let answer = self.ask_at(&place, of, query);
        let mut engines = lock(&self.engines);
        // Remove an empty slot, or callers could fill the memory by querying unknown shards. Any other holder
        // of the slot repeats this check when it is done.
        if Arc::strong_count(&place) == 2 && lock(&place).is_none() {
            engines.remove(of);
        }
        // Drop the slot before the lock, since other holders check its reference count.
        drop(place);
        answer
    }

    fn ask_at(
        &self,
        place: &Mutex<Option<Fed<E>>>,
        of: &PartOf,
        query: &E::Query,
    ) -> Result<E::Found, AnyError> {
        let mut place = lock(place);
        // An engine that fails is dropped, and reopened for the next query.
        let fed = feed::<E>(&self.depot, &self.folder, of, self.clock.agreed_ms(), place.take())?;
        let fed = fed.ok_or("this worker has no replica of the shard")?;
        let found = fed.query(query);
        *place = Some(fed);
        found
    }

    /// Returns the number of open engines.
    #[cfg(test)]
    pub(super) fn engines_open(&self) -> usize {
        lock(&self.engines).len()
    }

    pub(super) fn answer(&self, asked: &RecordsQuery<E::Query>) -> (E::Found, Vec<(Part, AnyError)>) {
        let (mut found, mut missing) = (Vec::new(), Vec::new());
        for part in &asked.parts {
            match self.ask(&PartOf { set: asked.set.clone(), part: *part }, &asked.query) {
                Ok(one) => found.push(one),
                Err(error) => missing.push((*part, error)),
            }
        }
        (E::merge(found), missing)
    }
}

impl<E: Engine> JobHandler<Records<E>> for RecordServer<E> {
    async fn request(
        &self,
        cx: RequestContext,
        asked: RecordsQuery<E::Query>,
    ) -> Result<(E::Found, Vec<(Part, AnyError)>), AnyError> {
        let server = self.clone();
        Ok(cx.blocking(move || server.answer(&asked)).await?)
    }
}
