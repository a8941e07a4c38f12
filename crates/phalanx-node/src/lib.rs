#![doc = include_str!("../README.md")]

mod class;
mod compat;
mod config;
mod control;
mod error;
mod link;
mod metrics;
mod peering;
mod ready;
mod runtime;
mod service;
mod setup;
mod shared;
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
pub use peering::operator::{Operator, OperatorError, OperatorListener, OperatorStream};
pub use peering::operator_counts::OperatorCounts;
pub use peering::operator_requests::OperatorQuestion;
pub use peering::secrets::SecretChangeError;
pub use ready::ReadyError;
pub use runtime::environment::{Environment, SystemWallClock, WallClock};
pub use runtime::meter::{Meter, SystemMeter};
pub use runtime::notice::Notice;
pub use runtime::spawn::TokioSpawn;
pub use runtime::store::{FileStore, FileStoreError, MemoryStore, Store, StoreError};
pub use shared::certificates::public::*;
pub use shared::cluster::Ownership;
pub use shared::formation::Formation;
pub use shared::sync_state::SyncState;

/// The interface for the other Phalanx crates. It is unsupported, and may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::control::{ControlContext, ControlOptions};
    pub use crate::link::advertised::reachable_ip;
    pub use crate::link::carrier::{Trust, stream};
    pub use crate::link::links::{SharedLinks, is_implausible};
    pub use crate::link::news::EventSink;
    pub use crate::link::release::ControlFeatures;
    pub use crate::link::service_streams::open_service_stream;
    pub use crate::metrics::{Definition, ExportedBy, Families};
    pub use crate::peering::node::{ControlSide, Node, Running};
    pub use crate::runtime::spawn::NodeSpawn;
    pub use crate::runtime::store::ServiceFiles;
    pub use crate::runtime::store_writer::StoreWriter;
    pub use crate::runtime::timer::{Alarm, until};
    pub use crate::service::{Service, StopPhase};
    pub use crate::setup::{NodeContext, Setup};
    pub use crate::shared::certificates::{CertificateRegistry, LOGIN_TERMS, invitation_flags};
    pub use crate::shared::cluster::control_nodes;
    pub use crate::shared::hosted::{HostedChange, HostedChanges};
    pub use crate::shared::locations::Locations;
    pub use crate::shared::metadata::{MetadataHandle, SetError};
    pub use crate::shared::owned::{Authority, Owned, OwnershipChange, hashed_key};
    pub use crate::shared::records::{
        Record, RecordError, RecordObserver, RecordTable, Records, RecordsStatus, Write,
    };
    pub use crate::shared::releases::{FeatureError, MemberRelease, Releases, recorded_feature};
    pub use crate::shared::tables::{Mirror, TableSpec, table};
    pub use crate::{builtin_class, metric_definitions};
    pub use phalanx_transport::{ByteStream, Seams, Ticket, TicketDialler, TicketListener};
}
