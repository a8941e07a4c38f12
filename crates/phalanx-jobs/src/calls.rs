//! The caller's side of a request or a task: handles, options, transfers and errors.

pub use crate::attempts::CallOptions;
#[cfg(feature = "tokio")]
pub use crate::driver::{EncodedTask, Ended, Fetch, ReadStateError, TaskHandle, WorkerHandle};
pub use crate::outcome::{CallError, Cap, Outcome, Reason, TaskEnd, TaskError};
pub use crate::transfer::{OutgoingTransfer, Transfer, TransferError};
