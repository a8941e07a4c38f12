#![doc = include_str!("../README.md")]
// The docs describe the build with all features. A smaller build needs only parts of the modules that it has.
#![cfg_attr(
    not(feature = "services"),
    allow(dead_code, unused_imports, unused_macros, rustdoc::broken_intra_doc_links)
)]

pub mod auth;
#[cfg(feature = "services")]
pub mod batch;
pub mod cluster;
#[cfg(feature = "services")]
pub mod data;
pub mod discovery;
#[cfg(feature = "services")]
pub mod jobs;
pub mod metrics;
pub mod node;
pub mod placement;
pub mod prelude;
#[cfg(feature = "services")]
pub mod provision;
pub mod seams;
#[cfg(feature = "control")]
pub mod state;
pub mod task;
#[cfg(feature = "services")]
pub mod topics;

#[cfg(feature = "services")]
mod batches;
mod builder;
#[cfg(feature = "control")]
mod compat;
#[cfg(feature = "control")]
mod control;
mod event;
#[cfg(feature = "control")]
mod labels;
#[cfg(feature = "control")]
mod locality;
mod log;
#[cfg(feature = "control")]
mod missing;
#[cfg(feature = "control")]
mod named;
mod peers;
mod secret_change;
mod services;
#[cfg(test)]
mod without_udp_tests;
#[cfg(feature = "control")]
mod work;
mod worker;
#[cfg(feature = "control")]
mod worker_list;
#[cfg(feature = "control")]
mod workforce;

#[doc(inline)]
pub use phalanx_base::NodeId;
#[doc(inline)]
pub use phalanx_jobs::{
    AnyError, EventContext, EventHandler, JobClass, JobHandler, Json, Nothing, RequestContext, Signal,
    TaskContext, event_fn, job_class, request_fn, task_fn,
};
#[doc(inline)]
pub use phalanx_node_core::{Config, Environment, FileStore};
#[doc(inline)]
pub use phalanx_transport::Secret;

#[cfg(feature = "control")]
pub use self::control::{Control, ControlBuilder};
pub use self::worker::{Worker, WorkerBuilder};

// Every name of these modules is also available at the root.
#[cfg(feature = "control")]
#[doc(no_inline)]
pub use self::state::*;
#[doc(no_inline)]
pub use self::{auth::*, cluster::*, discovery::*, metrics::*, node::*, placement::*, task::*};
#[cfg(feature = "services")]
#[doc(no_inline)]
pub use self::{batch::*, data::*, jobs::*, topics::*};

/// The type of the chunks of transfers, from the `bytes` crate.
pub use bytes::Bytes;
/// A re-export of serde, whose traits the message types of a job class must implement. An application that
/// does not depend on serde can put `#[serde(crate = "phalanx::serde")]` below
/// `#[derive(Serialize, Deserialize)]`.
pub use serde;

// The names under which these types were released.
#[cfg(feature = "services")]
#[doc(no_inline)]
pub use self::{
    Certificate as Passport, CertificateChangeError as PassportChangeError,
    CertificateError as PassportError, CertificateKey as PassportKey, CertificateKind as PassportKind,
    CertificateStatus as PassportStatus, Certificates as Passports, OperatorRole as Right,
    Permissions as Rights, PermissionsError as RightsError, ReplicaStoreConfig as DepotConfig,
    ReplicaStoreError as DepotError, SignedCertificate as SignedPassport, SyncState as Knowledge,
    UnknownRole as UnknownRight,
};
#[cfg(feature = "services")]
#[doc(no_inline)]
pub use phalanx_data::Copies;
#[cfg(feature = "services")]
#[doc(hidden)]
pub use phalanx_supervision::is_reverting;

/// The former name of [`ClassId`].
#[deprecated(since = "0.1.4", note = "renamed to `ClassId`")]
pub type ClassName = ClassId;
