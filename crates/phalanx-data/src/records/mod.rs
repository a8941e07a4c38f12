//! Records: small, append-only items such as time series and logs, queried through an application-defined
//! engine.
//!
//! A batch of records is one entry with a random name, which is written, replicated and repaired like an
//! object. Each replica numbers the batches as they arrive (`store/sequence`), and its engine receives them
//! in that order (`catch_up`). Each record therefore counts once, even on a replica that is being filled,
//! after a restart, or if a writer sent it twice. The `query` module decides which worker answers for which
//! shard.

mod catch_up;
mod engine;
mod insert;
mod query;
mod server;
#[cfg(test)]
mod tests;

use std::marker::PhantomData;

pub use engine::{Engine, Records, RecordsQuery, Stamped};
pub use query::Answer;
pub use server::RecordServer;

use crate::client::DataSet;
use insert::InsertQueue;

/// A handle for inserting and querying a set's records with the engine `E`. Clones share the insert queue.
pub struct RecordSet<E: Engine> {
    set: DataSet,
    inserts: InsertQueue<E>,
    engine: PhantomData<fn() -> E>,
}

phalanx_base::opaque_debug!(RecordSet<E: Engine>);

impl<E: Engine> Clone for RecordSet<E> {
    fn clone(&self) -> Self {
        Self { set: self.set.clone(), inserts: self.inserts.clone(), engine: PhantomData }
    }
}

impl DataSet {
    /// Returns a handle to the set's records. Queries are answered by the engine `E` on each worker that has
    /// a [`RecordServer`] for it.
    #[must_use]
    pub fn records<E: Engine>(&self) -> RecordSet<E> {
        RecordSet { set: self.clone(), inserts: InsertQueue::default(), engine: PhantomData }
    }
}
