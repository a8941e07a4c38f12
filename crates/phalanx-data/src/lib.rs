#![doc = include_str!("../README.md")]

mod client;
mod cluster;
mod comparing;
mod depot;
mod digest;
mod entry;
mod fetching;
mod health;
mod keeper;
#[doc(hidden)]
pub mod maintenance;
mod name;
mod part;
mod places;
mod policy;
mod probe;
mod records;
mod scrub;
mod server;
pub mod sets;
mod stamp;
pub mod wire;

pub use client::{
    DataError, DataProgress, DataSet, Kept, Listing, ObjectInfo, Reading, Refusal, Whereabouts, object_of,
};
pub use cluster::{Cluster, KnownSet, NoAnswer, ask};
#[doc(hidden)]
pub use comparing::is_filling;
pub use comparing::{Comparison, Given};
pub use health::{OrphanedSet, ReplicaHealth, SetHealth, ShardHealth};
#[doc(hidden)]
pub use keeper::ReplicaStates;
pub use keeper::{DataWorker, Keeper, Step, Tally};
pub use policy::{Policy, PolicyError};
pub use records::{Answer, Engine, RecordServer, RecordSet, Records, RecordsQuery, Stamped};
#[doc(hidden)]
pub use scrub::Scrubbed;
pub use server::DataServer;
pub use wire::Copies;

pub use depot::{
    Arrival, ArrivalError, Content, Depot, DepotConfig, DepotError, Found, Held, IndexFile, Numbered,
    Numbering, Released, Size, Sum, Version, Write, Written,
};
pub use digest::ObjectDigest;
pub use entry::{Entry, SMALL_BYTES_MAX, What};
pub use name::{DataNameError, ObjectName, SetName};
pub use part::{PARTS, Part, PartOf};
pub use places::{Orders, Places, PlacesNumber, ReplicaState};
pub use stamp::Stamp;
