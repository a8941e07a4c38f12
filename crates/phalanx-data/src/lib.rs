#![doc = include_str!("../README.md")]

mod anti_entropy;
mod client;
mod cluster;
mod compat;
mod coordinator;
mod digest;
mod entry;
mod fetcher;
mod health;
#[doc(hidden)]
pub mod maintenance;
mod name;
mod policy;
mod probe;
mod records;
mod replica_set;
mod scrub;
mod server;
pub mod sets;
mod shard;
mod store;
mod timestamp;
pub mod wire;

#[doc(hidden)]
pub use anti_entropy::is_filling;
pub use anti_entropy::{Comparison, Given};
pub use client::{
    DataError, DataProgress, DataSet, Kept, Listing, ObjectInfo, Reading, Refusal, Whereabouts, object_of,
};
pub use cluster::{Cluster, KnownSet, NoAnswer, ask};
#[doc(hidden)]
pub use coordinator::ReplicaStates;
pub use coordinator::{DataWorker, Keeper, Step, Tally};
pub use health::{OrphanedSet, ReplicaHealth, SetHealth, ShardHealth};
pub use policy::{Policy, PolicyError};
pub use records::{Answer, Engine, RecordServer, RecordSet, Records, RecordsQuery, Stamped};
#[doc(hidden)]
pub use scrub::Scrubbed;
pub use server::DataServer;
pub use wire::{Copies, Copies as DataClass};

pub use digest::ObjectDigest;
pub use entry::{Entry, SMALL_BYTES_MAX, What};
pub use name::{DataNameError, ObjectName, SetName};
pub use replica_set::{Orders, Places, PlacesNumber, ReplicaState};
pub use shard::{PARTS, Part, PartOf};
pub use store::{
    Arrival, ArrivalError, Content, Found, Held, IndexFile, Numbered, Numbering, Released, ReplicaStore,
    ReplicaStoreConfig, ReplicaStoreError, Size, Sum, Version, Write, Written,
};
pub use timestamp::Stamp;

// The names under which these types were released.
#[doc(no_inline)]
pub use self::{ReplicaStore as Depot, ReplicaStoreConfig as DepotConfig, ReplicaStoreError as DepotError};
