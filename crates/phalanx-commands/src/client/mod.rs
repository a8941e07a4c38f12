//! The public API for batches of commands.

mod batch;
mod builder;
mod download;
mod local;
mod result;

pub use batch::CommandBatch;
pub use builder::{CacheForecast, CommandBatchBuilder, DryRun};
pub use result::CommandResult;
