#![doc = include_str!("../README.md")]
// A worker needs only parts of the modules that it shares with control nodes.
#![cfg_attr(not(feature = "control"), allow(dead_code, unused_imports, unused_variables))]

mod class;
mod compat;
mod config;
#[cfg(feature = "control")]
mod control;
mod error;
mod link;
mod metrics;
mod peering;
mod ready;
mod runtime;
mod service;
mod setup;
#[cfg(feature = "control")]
mod shared;
mod shared_limit;
mod shutdown;
#[cfg(test)]
mod testing;
mod worker;

pub use config::Config;
pub use error::{ConnectError, StartError};
pub use link::certificate::kept_login;
pub use link::news::PublishError;
pub use metrics::{
    MetricFamily, MetricKind, MetricSeries, MetricValue, MetricsError, MetricsFormat, NodeMetrics,
};
pub use peering::discovery::{DiscoveryView, SocketView, StrategyView};
#[cfg(feature = "control")]
pub use peering::operator::{Operator, OperatorError, OperatorListener, OperatorStream};
pub use peering::operator_counts::OperatorCounts;
#[cfg(feature = "control")]
pub use peering::operator_requests::OperatorQuestion;
pub use peering::secrets::SecretChangeError;
pub use ready::ReadyError;
pub use runtime::environment::{Environment, SystemWallClock, WallClock};
pub use runtime::meter::{Meter, SystemMeter};
pub use runtime::notice::Notice;
pub use runtime::spawn::TokioSpawn;
pub use runtime::store::{FileStore, FileStoreError, MemoryStore, Store, StoreError};
#[cfg(feature = "control")]
pub use shared::{certificates::public::*, cluster::Ownership, formation::Formation, sync_state::SyncState};

/// The interface for the other Phalanx crates. It is unsupported, and may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::link::interfaces::wildcard_ip;
    pub use crate::link::links::{SharedLinks, is_implausible};
    pub use crate::link::news::EventSink;
    pub use crate::link::release::ControlFeatures;
    pub use crate::link::service_streams::open_service_stream;
    pub use crate::metrics::{Definition, ExportedBy, Families};
    pub use crate::peering::node::{Node, Running};
    pub use crate::runtime::spawn::NodeSpawn;
    pub use crate::runtime::store_writer::StoreWriter;
    pub use crate::runtime::timer::{Alarm, until};
    pub use crate::service::{Reservation, Service, ServiceError, StopPhase};
    pub use crate::setup::{ListenAddress, NodeContext, Setup};
    pub use crate::shared_limit::{Claimant, Share, SharedBudget, SharedLimit, open_files_max};
    pub use crate::{builtin_class, metric_definitions};
    pub use phalanx_adapters::internal::{Trust, stream};
    pub use phalanx_transport::{ByteStream, Seams, Ticket, TicketDialler, TicketListener};

    #[cfg(feature = "control")]
    pub use crate::{
        control::{ControlContext, ControlOptions},
        link::advertised::reachable_ip,
        peering::control_side::ControlSide,
        peering::operator::RefusedLogin,
        runtime::store::ServiceFiles,
        shared::certificates::{CertificateRegistry, LOGIN_TERMS, invitation_flags, permission_flags},
        shared::cluster::control_nodes,
        shared::hosted::{HostedChange, HostedChanges},
        shared::locations::Locations,
        shared::metadata::{MetadataHandle, SetError},
        shared::owned::{Authority, Owned, OwnershipChange, hashed_key},
        shared::records::{Record, RecordError, RecordObserver, RecordTable, Records, RecordsStatus, Write},
        shared::releases::{FeatureError, MemberRelease, Releases, WorkAdmission, recorded_feature},
        shared::tables::{Mirror, TableSpec, table},
    };
}
