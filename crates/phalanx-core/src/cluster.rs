//! Views of the nodes and their tasks, and the operations that drain and remove nodes.
//!
//! # Inspect the cluster
//!
//! - Workers: [`Nodes`], [`NodeSummary`], [`NodeInfo`], [`NodeStatus`], [`WorkerInfo`].
//! - Workers that disappeared without leaving, and their tasks: [`MissingWorker`], [`MissingTask`].
//! - Tasks: [`Tasks`], [`TaskInfo`], [`TaskDetails`], [`TaskState`], [`TaskNote`].
//! - Finished tasks: [`EndedTask`], [`EndSummary`], [`TaskEnding`], [`ProgramExit`].
//! - Control nodes: [`ClusterView`], [`MemberView`], [`Liveness`], [`Formation`], [`SyncState`] (metadata sync
//!   state).
//! - Which control node owns each worker: [`Ownership`], [`Placement`], [`Plan`], [`Fence`].
//! - Events: [`ClusterEvents`], [`ClusterEvent`], [`NumberedEvent`], [`MemberEvent`].
//! - Conditions that need an operator's attention: [`Notice`].
//!
//! # Drain and remove nodes
//!
//! - Moving all workers off a control node: [`Drain`], [`DrainOptions`], [`DrainProgress`], [`Blocked`],
//!   [`BlockReason`].
//! - Stopping the tasks of a worker: [`StopProgress`], [`StoppingTask`].
//! - Removing a dead node: [`Forgotten`] is the result for a worker. [`RemoveFailed`] is the error for a control
//!   node.
//! - Errors from other cluster operations: [`OperationError`], [`LabelsChangeError`], [`PublishError`].

#[doc(inline)]
pub use phalanx_base::{Fence, NodeStatus};
#[doc(inline)]
pub use phalanx_jobs::{
    BlockReason, Blocked, Drain, DrainOptions, DrainProgress, EndSummary, EndedTask, Forgotten, NodeInfo,
    NodeSummary, Nodes, OperationError, ProgramExit, StopProgress, StoppingTask, TaskDetails, TaskEnding,
    TaskInfo, TaskNote, TaskState, Tasks, WorkerInfo,
};
#[doc(inline)]
pub use phalanx_membership::driver::RemoveFailed;
#[doc(inline)]
pub use phalanx_membership::{ClusterView, Liveness, MemberEvent, MemberView};
#[cfg(feature = "control")]
#[doc(inline)]
pub use phalanx_node_core::{Formation, Ownership, SyncState};
#[doc(inline)]
pub use phalanx_node_core::{Notice, PublishError};
#[doc(inline)]
pub use phalanx_placement::{Placement, Plan};

pub use crate::event::events::{ClusterEvent, ClusterEvents, NumberedEvent};
#[cfg(feature = "control")]
pub use crate::labels::LabelsChangeError;
#[cfg(feature = "control")]
pub use crate::missing::{MissingTask, MissingWorker};
