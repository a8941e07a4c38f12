//! The protocol between the parent and the nodes. Each message is one line of JSON.

mod containers;
mod data;
mod jobs;
mod modules;
mod operation;
mod start;
mod summary;
mod topics;

use std::collections::BTreeMap;
use std::ffi::OsString;

use phalanx_core::NodeStatus;
use serde::{Deserialize, Serialize};

#[cfg(all(feature = "docker", unix))]
pub(crate) use containers::IMAGE;
pub(crate) use containers::{ContainerOperation, ContainerOutcome, Script};
pub(crate) use data::{Acknowledged, DataLoss, DataNotice, DataOrder};
pub(crate) use jobs::{JobSnapshot, RunningAttempt};
#[cfg(feature = "wasm")]
pub(crate) use modules::{FUNCTION, MODULE};
pub(crate) use modules::{ModuleOperation, ModuleOutcome, Signed, VERSIONS};
pub(crate) use operation::{Operation, Outcome};
pub(crate) use start::{DockerAccess, Drivers, NodeOptions, SECRET_VARIABLE, Tcp};
pub(crate) use summary::{Counter, Digest, Summary, Upload};
pub(crate) use topics::{PublishPlan, Published, Run, TopicsNotice, extend};

/// A command from the parent to a control node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Order {
    /// Sets the list of workers. The node reports their owners and sends them a steady stream of small
    /// requests.
    Workers(Vec<String>),
    /// Runs a task on `worker` that emits events.
    Emit { worker: String },
    /// Starts a task on `worker`, and transfers a file to it.
    Upload { number: u64, worker: String, path: OsString },
    /// Runs a WebAssembly or container operation on `worker`.
    Operate { number: u64, worker: String, operation: Operation },
    /// Applies the demo's job with `count` instances.
    Job { count: u32 },
    /// Updates the plan that tells the node which topic messages to publish.
    Topics(PublishPlan),
    /// Runs a step of the data scenario.
    Data(DataOrder),
    /// Stops sending requests, finishes the work in flight, and then leaves the cluster gracefully.
    Leave,
    /// Shuts down gracefully, without waiting for the work in flight.
    Stop,
}

/// A message from a node to the parent.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Notice {
    /// The node has started.
    Ready,
    /// The node's view of the cluster: its own name and generation, the control nodes that it sees as alive,
    /// and the control nodes that own partitions.
    Cluster { boot: String, alive: Vec<String>, active: Vec<String> },
    /// The sender has detected that the control node `node` is down.
    Down { node: String },
    /// The status of a worker that the sender hosts or used to host.
    Worker { worker: String, status: NodeStatus, hosted: bool },
    /// The sender's view of ownership: the control node that should now host each worker, the number of ring
    /// partitions per control node, and the partitions that have moved since the last such notice.
    Owners { acting: BTreeMap<String, String>, shares: BTreeMap<String, usize>, moves: Moves },
    /// The task of `Order::Emit` on `worker` has returned its output, or the call has failed.
    Emitted { worker: String, is_done: bool },
    /// The result of `Order::Upload`.
    Uploaded { number: u64, result: Result<Summary, String> },
    /// The control node that sends this notice has handled a task's event or the end of a task.
    Handled(Handled),
    /// A range of a task's events was lost because the worker's outbox was full.
    Gap { worker: String, from: u64, through: u64 },
    /// The sender has received `count` events a second time, and dropped them.
    Redelivered { count: u64 },
    /// The latencies of the small requests that were answered since the last such notice.
    Probed { latencies_us: Vec<u64> },
    /// One of the demo's small test requests to `worker` has failed.
    Unanswered { worker: String, reason: String, not_connected: bool },
    /// The result of a WebAssembly or container operation.
    Done { number: u64, result: Result<Outcome, String> },
    /// The result of applying the demo's job.
    JobApplied { result: Result<(), String> },
    /// The current state of the demo's job.
    Job(JobSnapshot),
    /// A report from a publisher or subscriber of the topics scenario.
    Topics(TopicsNotice),
    /// A report from a writer of the data scenario.
    Data(DataNotice),
    /// The node has finished its work in flight, and is about to leave.
    Leaving,
    /// A line from the node's stderr. The parent creates this notice itself.
    Complained { line: String },
}

/// The number of ring partitions that changed owner, and the minimum number that any placement would have had
/// to move.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Moves {
    pub(crate) partitions: usize,
    pub(crate) ideal: usize,
}

/// An event or task end that a control node has handled, identified by task and sequence number.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Handled {
    pub(crate) worker: String,
    pub(crate) task: String,
    pub(crate) sequence: u64,
    pub(crate) ended: bool,
}
