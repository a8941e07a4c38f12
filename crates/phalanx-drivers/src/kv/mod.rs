//! A versioned key-value store on a worker.
//!
//! The store holds small values, such as settings, checkpoints, or state that one task leaves for the next.
//! It is not replicated. [`KvStore::open`] persists it in a directory, so that it survives a restart. A store
//! from [`KvStore::new`] is in memory only. No [`Version`] from before a restart matches afterwards.
//!
//! # Example
//!
//! ```
//! use phalanx_base::Entropy;
//! use phalanx_drivers::kv::{Condition, Kv, KvCallError, KvClient, KvError, KvLimits, KvStore};
//! use phalanx_jobs::{CallError, JobHandlers, RegisterError, WorkerHandle};
//!
//! /// Registers the store on a worker. `WorkerBuilder::job::<Kv>(…)` does the same.
//! fn worker(jobs: &mut JobHandlers, entropy: &dyn Entropy) -> Result<(), RegisterError> {
//!     jobs.register::<Kv, _>(KvStore::new(KvLimits { keys_max: 1_000, ..KvLimits::default() }, entropy))
//! }
//!
//! /// Increments a counter with compare-and-set, so that concurrent increments are not lost.
//! async fn count(worker: WorkerHandle) -> Result<u64, KvCallError> {
//!     let kv = KvClient::new(worker);
//!     loop {
//!         let seen = kv.get("count").await?;
//!         let before = seen.as_ref().and_then(|seen| std::str::from_utf8(&seen.value).ok()?.parse().ok());
//!         let count = before.unwrap_or(0) + 1;
//!         let condition = seen.map_or(Condition::Absent, |seen| Condition::Is(seen.version));
//!         match kv.put_if("count", count.to_string(), condition).await {
//!             Ok(_) => return Ok(count),
//!             Err(CallError::Failed(KvError::Conflict { .. })) => {}
//!             Err(error) => return Err(error),
//!         }
//!     }
//! }
//! ```

mod class;
mod client;
mod directory;
mod error;
mod limits;
mod store;
mod table;

pub use class::{Condition, Kv, KvError, KvReply, KvRequest, KvUsage, Listed, Page, Version, Versioned};
pub use client::{KvCallError, KvClient};
pub use error::{KvDiskError, KvOpenError};
pub use limits::{KEY_BYTES_CEILING, KvLimits, PAGE_KEYS_MAX, VALUE_BYTES_CEILING};
pub use store::KvStore;
pub use table::Table;
