//! Typed operations: the commands of the CLI and the routes of the HTTP API.
//!
//! An operation is a request type that implements [`ApiOperation`]. That one declaration gives its permission,
//! audit entry, metric, HTTP route, OpenAPI schemas and JSON output. To add one, declare it in its resource's
//! module, and list it in that module's `OPERATIONS`.
//!
//! This module is only for crates of this workspace at the same version. The JSON is stable across versions,
//! but the Rust API is not.

pub mod access;
pub(crate) mod backup_age;
pub mod batches;
pub mod cluster;
mod context;
pub mod data;
#[cfg(feature = "docker")]
pub mod docker;
mod drains;
mod envelope;
pub mod jobs;
#[cfg(feature = "kv")]
pub mod kv;
pub mod mqtt;
pub mod nodes;
#[doc(hidden)]
pub mod notifications;
mod operation;
#[cfg(test)]
mod quorum_tests;
pub mod quotas;
mod requests;
#[cfg(all(test, feature = "process"))]
mod role_tests;
pub mod schedules;
pub mod services;
mod snapshot;
mod staged_chunks;
pub mod state;
pub mod tasks;
pub mod topics;
pub mod vault;
#[cfg(test)]
mod vector_tests;
#[cfg(feature = "wasm")]
pub mod wasm;

pub use context::RefreshRecords;
pub use context::{Context, Notice, State};
pub use operation::{ApiOperation, Entry, Input, Method, Schemas, Spec, parse};
pub use phalanx_commands::text::Text;
pub use snapshot::{NodeRecords, Snapshot};

pub use crate::permissions::Requirement;

/// The operations that only serve other operations and commands, and have no HTTP route.
const UNROUTED: &[Entry] = &[
    Entry::of::<RefreshRecords>(),
    Entry::of::<state::GetStateMetrics>(),
    Entry::of::<state::ListStateLosses>(),
    Entry::of::<jobs::WriteJob>(),
    Entry::of::<access::AssignUser>(),
    Entry::of::<access::LimitLogin>(),
    Entry::of::<access::RenewLogin>(),
    Entry::of::<access::ListExpiringLogins>(),
    Entry::of::<backup_age::RecordBackup>(),
    Entry::of::<backup_age::GetOverdueBackup>(),
    Entry::of::<notifications::GetNotifications>(),
    Entry::of::<nodes::ReportEndedWorker>(),
    Entry::of::<jobs::WaitForJob>(),
    Entry::of::<vault::CheckJobSecrets>(),
    Entry::of::<mqtt::WriteMqttAccounts>(),
    Entry::of::<mqtt::WriteTopicRules>(),
    Entry::of::<topics::ExportRetained>(),
    Entry::of::<topics::transfer::StageRetained>(),
    Entry::of::<topics::transfer::ImportRetained>(),
    Entry::of::<schedules::ListSchedulesWithLostFiles>(),
];

/// Returns all operations of this build that have an HTTP route.
pub fn operations() -> impl Iterator<Item = &'static Entry> {
    const RESOURCES: &[&[Entry]] = &[
        cluster::OPERATIONS,
        state::OPERATIONS,
        nodes::OPERATIONS,
        nodes::drain::OPERATIONS,
        jobs::OPERATIONS,
        services::OPERATIONS,
        tasks::OPERATIONS,
        batches::OPERATIONS,
        schedules::OPERATIONS,
        quotas::OPERATIONS,
        notifications::OPERATIONS,
        data::OPERATIONS,
        topics::OPERATIONS,
        mqtt::OPERATIONS,
        access::OPERATIONS,
        vault::OPERATIONS,
        #[cfg(feature = "kv")]
        kv::OPERATIONS,
        #[cfg(feature = "docker")]
        docker::OPERATIONS,
        #[cfg(feature = "wasm")]
        wasm::OPERATIONS,
    ];
    RESOURCES.iter().copied().flatten()
}
