//! The worker's end: an engine for each copy, opened when it is asked for the first time.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use phalanx_jobs::{AnyError, JobHandler, RequestContext};

use super::engine::{Engine, Records, RecordsQuery};
use super::feeding::{Fed, feed};
use crate::depot::Depot;
use crate::part::{Part, PartOf};
use crate::server::{DataServer, ExpiryClock};

/// The engines of copies; each is held by the one that asks it.
type Engines<E> = Mutex<BTreeMap<PartOf, Arc<Mutex<Option<Fed<E>>>>>>;

/// Answers queries about the records that a [`DataServer`] keeps. Register it as the handler of [`Records`], beside that one; its clones are
/// the same.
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
    /// Engines for the records of these copies, in the same folder.
    #[must_use]
    pub fn new(data: &DataServer) -> Self {
        let (depot, clock) = data.parts();
        let folder = depot.folder().join("engines");
        Self { depot, clock, folder, engines: Arc::default() }
    }

    /// The answer for one copy.
    fn ask(&self, of: &PartOf, query: &E::Query) -> Result<E::Found, AnyError> {
        let place = lock(&self.engines).entry(of.clone()).or_default().clone();
        let answer = self.ask_at(&place, of, query);
        let mut engines = lock(&self.engines);
        // Else callers could fill the memory with names. Another one that holds the place looks here too when it is done.
        if Arc::strong_count(&place) == 2 && lock(&place).is_none() {
            engines.remove(of);
        }
        // Before the lock goes: the other one counts the holders.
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
        // One that fails is dropped, and opened anew for the next caller.
        let fed = feed::<E>(&self.depot, &self.folder, of, self.clock.agreed_ms(), place.take())?;
        let fed = fed.ok_or("this worker has no copy of it")?;
        let found = fed.query(query);
        *place = Some(fed);
        found
    }

    /// For how many copies there are engines.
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
