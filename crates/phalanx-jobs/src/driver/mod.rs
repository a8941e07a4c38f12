//! The I/O drivers: thin tokio wrappers around the cores.
//!
//! [`WorkerService`] runs a [`WorkerCore`](crate::WorkerCore). [`ControlService`] runs the shards of proxies,
//! the calls between control nodes, and the application's calls on this node. Each core is owned by one async
//! task, which others reach through a bounded inbox.

mod activity;
mod alarm;
mod builtin_classes;
mod call;
mod control;
mod controller;
mod counters;
mod dial;
mod drain;
mod encoded_task;
mod event_dispatch;
mod exit_statuses;
mod fetch;
mod forgotten_workers;
mod gateway;
mod gateway_guard;
mod gateway_server;
mod kept_tasks;
mod listing;
mod lookup;
mod mass;
mod name_records;
mod named;
mod observations;
mod operation_error;
mod operations;
mod outflow;
mod pages;
mod peer_streams;
mod peers;
mod reply;
mod shard;
mod shards;
mod shutdown;
mod signals;
mod splice;
mod streams;
mod task_handle;
mod task_queries;
mod transfers;
mod untyped_tasks;
mod worker;
mod worker_change;
mod worker_feed;
mod worker_handle;
mod worker_info;

pub use control::{ControlConfig, ControlService};
pub use controller::ReadStateError;
pub use dial::Dial;
pub use drain::{Drain, DrainOptions};
pub use encoded_task::EncodedTask;
pub use fetch::Fetch;
pub use gateway::Gateway;
pub use gateway_guard::{Ended, GatewayGuard, GatewayUse, TaskOrigin, TaskUse};
pub use kept_tasks::KEPT_TIMEOUT;
pub use listing::{ListedNode, NodeList, NodeSummary, Nodes, Tasks};
pub use name_records::NameRecords;
pub use named::NamedStart;
pub use operation_error::OperationError;
pub use peer_streams::{Accepted, GossipStream, MetadataStream, NewsStream, accept};
pub use task_handle::TaskHandle;
pub use worker::{WorkerService, WorkerSettings, WorkerView};
pub use worker_change::WorkerChange;
pub use worker_feed::{HostReply, Refreshed, WorkerFeed};
pub use worker_handle::WorkerHandle;
pub use worker_info::WorkerInfo;

use std::time::Instant;

/// Returns the current time from tokio's clock, which tests can pause.
fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// The capacity of an I/O driver's inbox: about as many messages as it handles in a few milliseconds.
const INBOX_MAX: usize = 1_024;

/// The number of messages that an I/O driver takes from one source before serving the others. A burst of this
/// many small messages fits in a packet or two, and the peer can process it while the next burst is
/// collected.
const BURST_MAX: usize = 32;
