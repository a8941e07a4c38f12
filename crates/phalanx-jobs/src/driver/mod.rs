//! The drivers: thin async shells around the cores, on tokio.
//!
//! [`WorkerService`] runs a [`WorkerCore`](crate::WorkerCore), [`ControlService`] runs shards of proxies, the calls between
//! control nodes, and the calls of this node's users. One task owns each core; all others have a bounded inbox.

mod alarm;
mod builtin_classes;
mod call;
mod called;
mod control;
mod counting;
mod dial;
mod drain;
mod endings;
mod fetch;
mod gateway;
mod gateway_guard;
mod gateway_server;
mod given_up;
mod handling;
mod kept_tasks;
mod listing;
mod locations;
mod lookup;
mod mass;
mod observing;
mod operation_error;
mod operations;
mod outflow;
mod pages;
mod parting;
mod peer_streams;
mod peers;
mod reply;
mod serving;
mod shard;
mod shards;
mod signals;
mod splice;
mod starting;
mod streams;
mod task_handle;
mod task_questions;
mod transfers;
mod untyped_tasks;
mod worker;
mod worker_change;
mod worker_handle;
mod worker_info;

pub use control::{ControlConfig, ControlService};
pub use dial::Dial;
pub use drain::{Drain, DrainOptions};
pub use fetch::Fetch;
pub use gateway::Gateway;
pub use gateway_guard::{Ended, GatewayGuard, GatewayUse, TaskUse};
pub use kept_tasks::KEPT_TIMEOUT;
pub use listing::{NodeSummary, Nodes, Tasks};
pub use operation_error::OperationError;
pub use peer_streams::{Accepted, GossipStream, MetadataStream, NewsStream, accept};
pub use starting::EncodedTask;
pub use task_handle::TaskHandle;
pub use worker::{WorkerService, WorkerSettings, WorkerView};
pub use worker_change::WorkerChange;
pub use worker_handle::WorkerHandle;
pub use worker_info::WorkerInfo;

use std::time::Instant;

/// The clock of all drivers: tokio's, so that a test can pause it.
fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// How many messages wait in the inbox of a driver: as many as it handles in a few milliseconds.
const INBOX_MAX: usize = 1_024;

/// How many messages a driver takes from each source before others have their turn: so many small ones share a packet or two,
/// and while the next ones are taken, the other end is at work on these.
const BURST_MAX: usize = 32;
