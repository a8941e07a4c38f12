#![doc = include_str!("../README.md")]

pub mod auth;
pub mod batch;
pub mod cluster;
pub mod data;
pub mod discovery;
pub mod jobs;
pub mod metrics;
pub mod node;
pub mod placement;
pub mod prelude;
pub mod provision;
pub mod seams;
pub mod state;
pub mod task;
pub mod topics;

mod batches;
mod builder;
mod compat;
mod control;
mod event;
mod labels;
mod missing;
mod named;
mod peers;
mod secret_change;
mod services;
#[cfg(test)]
mod without_udp_tests;
mod work;
mod worker;
mod worker_list;
mod workforce;

#[doc(inline)]
pub use phalanx_base::NodeId;
#[doc(inline)]
pub use phalanx_jobs::{
    AnyError, EventContext, EventHandler, JobClass, JobHandler, Json, Nothing, RequestContext, Signal,
    TaskContext, event_fn, job_class, request_fn, task_fn,
};
#[doc(inline)]
pub use phalanx_node::{Config, Environment, FileStore};
#[doc(inline)]
pub use phalanx_transport::Secret;

pub use self::control::{Control, ControlBuilder};
pub use self::worker::{Worker, WorkerBuilder};

// Every name of these modules is also available at the root.
#[doc(no_inline)]
pub use self::{
    auth::*, batch::*, cluster::*, data::*, discovery::*, jobs::*, metrics::*, node::*, placement::*,
    state::*, task::*, topics::*,
};

/// The type of the chunks of transfers, from the `bytes` crate.
pub use bytes::Bytes;
/// A re-export of serde, whose traits the message types of a job class must implement. An application that
/// does not depend on serde can put `#[serde(crate = "phalanx::serde")]` below
/// `#[derive(Serialize, Deserialize)]`.
pub use serde;

// The names under which these types were released.
#[doc(no_inline)]
pub use self::{
    Certificate as Passport, CertificateChangeError as PassportChangeError,
    CertificateError as PassportError, CertificateKey as PassportKey, CertificateKind as PassportKind,
    CertificateStatus as PassportStatus, Certificates as Passports, OperatorRole as Right,
    Permissions as Rights, PermissionsError as RightsError, ReplicaStoreConfig as DepotConfig,
    ReplicaStoreError as DepotError, SignedCertificate as SignedPassport, SyncState as Knowledge,
    UnknownRole as UnknownRight,
};
#[doc(no_inline)]
pub use phalanx_data::Copies;
#[doc(hidden)]
pub use phalanx_supervision::is_reverting;

/// The former name of [`ClassId`].
#[deprecated(since = "0.1.4", note = "renamed to `ClassId`")]
pub type ClassName = ClassId;
