//! The public API for batches of commands.

mod batch;
mod builder;
mod local;
mod result;
mod thread;

pub use batch::CommandBatch;
pub use builder::{CacheForecast, CommandBatchBuilder, DryRun};
pub use result::CommandResult;
