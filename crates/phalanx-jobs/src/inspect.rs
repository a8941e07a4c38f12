//! Views of workers and their tasks, and the operations that drain and stop them.

pub use crate::control::{
    BlockReason, Blocked, DrainProgress, Forgotten, MassChange, MassFailure, MissedTask, MissedWorker,
};
#[cfg(feature = "tokio")]
pub use crate::driver::{Drain, DrainOptions, NodeSummary, Nodes, OperationError, Tasks, WorkerInfo};
pub use crate::exit_status::TaskEnding;
pub use crate::ledger::ResourceUsage;
pub use crate::lifecycle::{EndSummary, TaskState};
pub use crate::operations::{EndedTask, NodeInfo, StopProgress, StoppingTask, TaskDetails, TaskInfo};
pub use crate::program_exit::ProgramExit;
pub use crate::task_queries::TaskNote;
