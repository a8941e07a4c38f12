#![doc = include_str!("../README.md")]

mod answer;
mod at_once;
mod audit;
mod caller;
mod calls;
mod channel;
mod client;
mod codec;
mod denied;
mod discovery;
mod doctor;
mod door;
mod event;
mod event_page;
mod failure;
#[cfg(feature = "json")]
#[doc(hidden)]
pub mod forms;
mod frames;
mod job;
mod limits;
mod message;
mod missing;
mod mqtt;
mod needs;
mod node;
mod notice;
mod operated;
mod page;
mod passports;
mod questions;
mod readiness;
mod server;
mod socket;
mod status;
mod subscription;
mod tell;
mod tokens;
mod topics;
mod visitor;
mod wire;

pub use audit::{AuditEntry, AuditLog, AuditResult};
pub use calls::Calls;
pub use client::{AskError, Client, ConnectError, EventStream, MessageStream, Told};
pub use denied::Denied;
pub use doctor::{Facts, Finding, JobFacts, examine};
pub use door::Door;
pub use event::{EventKind, TaskTold, ToldEvent};
/// The former name of [`ToldEvent`].
#[deprecated(since = "0.1.3", note = "renamed to `ToldEvent`")]
pub type Event = ToldEvent;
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
pub use operated::Operated;
pub use passports::OperatorPassport;
pub use readiness::{Readiness, ReadinessWatch};
pub use server::Server;
pub use socket::{Socket, SocketError, default_socket};
pub use status::{
    ControlStatus, Formation, Liveness, Member, MemberState, Part, SocketStatus, Status, StrategyStatus,
    WorkerStatus,
};
pub use topics::{NodeTopics, Publication, ToldMessage};
pub use visitor::Visitor;
pub use wire::{VERSION, WireError};
