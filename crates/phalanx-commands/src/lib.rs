#![doc = include_str!("../README.md")]
#![allow(missing_debug_implementations, reason = "most types are public only for the CLI and the HTTP API")]

mod client;
mod compat;
mod error;
#[doc(hidden)]
pub mod form;
#[doc(hidden)]
pub mod local_files;
#[doc(hidden)]
pub mod results;
#[doc(hidden)]
pub mod server;
#[doc(hidden)]
pub mod staging;
#[doc(hidden)]
pub mod text;
mod thread;

pub use client::{CacheForecast, CommandBatch, CommandBatchBuilder, CommandResult, DryRun};
