//! The client's side of a batch of commands: planning it, reading its items, and sending them with their files.
//!
//! These futures read and write local files without
//! yielding, so they must not run on an application's executor.
//!
//! This module is only for crates of this workspace at the same version. Its API is not stable.

pub mod content;
pub mod definition;
pub mod directory;
pub mod file_columns;
pub mod forecast;
pub mod lines;
pub mod missing_inputs;
#[cfg(test)]
mod outage_tests;
pub mod part;
pub mod pattern;
mod records;
pub mod requirements;
pub mod schedule;
pub mod source;
pub mod submission;
mod table;
mod untracked_files;
pub mod uplink;
pub mod upload_overlay;
pub mod upload_paths;
pub mod uploads;
pub mod uv;
pub mod walk;
pub mod warnings;
