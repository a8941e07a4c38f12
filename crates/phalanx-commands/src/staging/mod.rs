//! The client's side of a batch of commands: planning it, reading its items, and sending them with their files.
//!
//! These futures read and write local files without
//! yielding, so they must not run on an application's executor.
//!
//! This module is only for crates of this workspace at the same version. Its API is not stable.

mod aws_profile;
pub mod content;
pub mod definition;
pub mod dependencies;
pub mod directory;
pub mod environment;
pub mod file_columns;
pub mod forecast;
pub mod in_place;
pub mod known_hashes;
pub mod last_run;
pub mod lines;
mod missing_inputs;
mod named_files;
#[cfg(test)]
mod outage_tests;
pub mod pages;
pub mod part;
pub mod records;
pub mod refresh;
pub mod requirements;
pub mod s3;
pub mod schedule;
pub mod source;
pub mod stream;
pub mod submission;
pub mod table;
mod untracked_files;
pub mod uplink;
pub mod upload_overlay;
pub mod upload_paths;
pub mod uploads;
mod user_records;
pub mod uv;
mod uv_lock;
pub mod warnings;
