#![doc = include_str!("../README.md")]

mod backend;
mod catalog;
mod client;
mod engine;
mod error;
mod files;
mod model;
mod server;

pub use client::{Batch, BatchBuilder, BatchProgress, BatchResults, Batches, ItemError};
pub use error::{BatchError, BatchErrorKind};
pub use model::BatchState;

/// The interface for the other Phalanx crates. It is unsupported, and may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::backend::*;
    pub use crate::model::*;
    pub use crate::server::{BatchService, start_on_control, start_on_worker};
}
