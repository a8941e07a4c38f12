#![doc = include_str!("../README.md")]

#[cfg(feature = "json")]
#[doc(hidden)]
pub mod api;
mod audit;
mod authenticated_user;
#[cfg(feature = "json")]
mod backup;
mod batch_client;
mod batch_service;
mod caller;
mod calls;
mod certificates;
mod channel;
mod client;
mod codec;
mod compat;
mod connection;
mod convert;
mod discovery;
mod doctor;
mod error;
mod event;
mod event_page;
mod failure;
#[cfg(feature = "json")]
#[doc(hidden)]
pub mod forms;
mod forwarded;
mod frames;
mod handler;
mod in_process;
mod job;
mod job_environment;
mod limits;
mod message;
mod missing;
mod mqtt;
mod node;
mod notice;
mod notice_sender;
mod page;
mod permissions;
mod poll_now;
mod quorum;
mod readiness;
mod served_node;
mod server;
mod service;
mod socket;
mod status;
mod tokens;
mod topics;
#[cfg(feature = "json")]
mod vault;
mod wire;

pub use audit::{AuditEntry, AuditLog, AuditResult};
#[cfg(feature = "json")]
#[doc(hidden)]
pub use backup::manifest::{References as SnapshotReferences, list_names};
#[cfg(feature = "json")]
pub use backup::{Backup, BackupError, BackupVerdict, Backups, PrunedBackups};
pub use calls::Calls;
pub use client::{AskError, Client, ConnectError, EventStream, MessageStream, Told};
pub use compat::Denied;
pub use doctor::{Facts, Finding, JobFacts, examine};
pub use event::{EventKind, TaskTold, ToldEvent};
pub use in_process::Door;
#[cfg(feature = "commands")]
pub use phalanx_commands::{CacheForecast, CommandBatch, CommandBatchBuilder, CommandResult, DryRun};
/// The former name of [`ToldEvent`].
#[deprecated(since = "0.1.3", note = "renamed to `ToldEvent`")]
pub type Event = ToldEvent;
pub use authenticated_user::Visitor;
pub use certificates::OperatorPassport;
pub use event_page::{EventPage, EventsAsked};
pub use failure::{Failure, FailureKind};
pub use job::{JobDetails, JobLine};
pub use limits::{REPLY_BYTES_MAX, REQUEST_BYTES_MAX};
pub use message::{Joined, Reply, Request};
#[doc(hidden)]
pub use message::{rewritten_reply, rewritten_request};
pub use missing::{MissingNode, MissingTask};
pub use mqtt::{MqttClient, MqttConnection};
pub use node::{Node, NodeDetails, Nodes, Task};
pub use notice::NodeNotice;
pub use readiness::{Readiness, ReadinessWatch};
pub use served_node::Operated;
pub use server::Server;
pub use socket::{Socket, SocketError, default_socket};
pub use status::{
    ControlStatus, Formation, Liveness, Member, MemberState, Part, SocketStatus, Status, StrategyStatus,
    WorkerStatus,
};
pub use topics::{NodeTopics, Publication, ToldMessage};
#[cfg(feature = "json")]
pub use vault::{Vault, VaultError};
pub use wire::{VERSION, WireError};

// The standard names of types that were released under other names.
pub use self::{
    AskError as RequestError, Door as InProcessConnector, ToldEvent as ReportedEvent,
    Visitor as AuthenticatedUser,
};
