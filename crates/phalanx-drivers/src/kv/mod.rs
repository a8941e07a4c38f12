//! A versioned key-value store on a worker.
//!
//! The store holds small values, such as settings, checkpoints, or state that one task leaves for the next.
//! It is not replicated. [`KvStore::open`] persists it in a directory, so that it survives a restart. A store
//! from [`KvStore::new`] is in memory only. No [`Version`] from before a restart matches afterwards.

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
