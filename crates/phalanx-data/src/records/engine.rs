//! The [`Engine`] trait, which applications implement to index and query the records of one replica.

use std::marker::PhantomData;
use std::path::Path;

use phalanx_jobs::{AnyError, JobClass, Nothing, Payload};
use serde::{Deserialize, Serialize};

use crate::name::SetName;
use crate::shard::Part;
use crate::timestamp::Stamp;

/// Stores the records of one replica in a structure that can answer queries.
///
/// The replica remains the source of truth, so an engine that has lost data needs no repair: it reports its
/// position through [`applied`](Self::applied), and receives the later records again. An in-memory engine
/// reports 0 after each start.
///
/// All methods may block. Calls to one engine are never concurrent.
pub trait Engine: Sized + Send + 'static {
    /// The name of the job class for this engine's queries, and of its directories. Must be unique among the
    /// cluster's engines.
    const NAME: &'static str;
    /// The engine's version. Increase it whenever the associated types or the stored format change: the
    /// engine is then rebuilt.
    const VERSION: u32;

    /// The type of one record, at most 64 KiB when encoded.
    type Write: Payload + Sync + Clone;
    /// The type of a query.
    type Query: Payload + Sync + Clone;
    /// The result of a query over some of the records.
    type Found: Payload;

    /// Opens the engine's state in its own directory, which is initially empty. If this fails, the directory
    /// is emptied and the call is retried once.
    ///
    /// # Errors
    /// Returns an error if the stored state cannot be opened.
    fn open(directory: &Path) -> Result<Self, AnyError>;

    /// Returns the highest sequence number that was [applied](Self::apply). Persist it atomically with the
    /// data, so that a crash cannot keep one without the other.
    fn applied(&self) -> u64;

    /// Applies the records whose sequence numbers follow the last applied one, up to and including `upto`.
    /// After an error, the engine is reopened.
    ///
    /// # Errors
    /// Returns an error if the records cannot be applied.
    fn apply(&mut self, upto: u64, records: &[Stamped<Self::Write>]) -> Result<(), AnyError>;

    /// Discards the records written before `before_ms`, in milliseconds since the Unix epoch, to enforce the
    /// policy's `keep_ms`. This is called repeatedly.
    ///
    /// # Errors
    /// Returns an error if the records cannot be discarded. The engine is then reopened.
    fn forget(&mut self, before_ms: u64) -> Result<(), AnyError>;

    /// Runs a query over the engine's records.
    ///
    /// # Errors
    /// Returns an error if the query fails. The error is reported to the caller.
    fn query(&self, query: &Self::Query) -> Result<Self::Found, AnyError>;

    /// Merges the results for disjoint groups of records, given in any order. For an empty list, returns the
    /// result for no records.
    fn merge(found: Vec<Self::Found>) -> Self::Found;
}

/// A record with the timestamp of its write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stamped<W> {
    /// The time of the write, by the writer's clock.
    pub stamp: Stamp,
    /// The record that was written.
    pub record: W,
}

/// The job class of queries to an engine. A worker offers it once the application has registered a
/// [`RecordServer`](super::RecordServer).
pub struct Records<E>(PhantomData<fn() -> E>);

phalanx_base::opaque_debug!(Records<E>);

impl<E: Engine> JobClass for Records<E> {
    const NAME: &'static str = E::NAME;
    const VERSION: u32 = E::VERSION;
    type Request = RecordsQuery<E::Query>;
    type Reply = (E::Found, Vec<(Part, AnyError)>);
    type Task = Nothing;
    type Output = Nothing;
    type Command = Nothing;
    type CommandReply = Nothing;
    type Event = Nothing;
    type Error = AnyError;
}

/// A query about records, sent to one worker. The worker runs it on its replicas of the shards in `parts`,
/// and merges the results. Its reply also lists the shards that it could not query.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordsQuery<Q> {
    /// The set to query.
    pub set: SetName,
    /// The shards that this worker should answer for.
    pub parts: Vec<Part>,
    /// The query to pass to the engine.
    pub query: Q,
}
