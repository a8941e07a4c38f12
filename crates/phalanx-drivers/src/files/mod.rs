//! Copies files and directories of any size to and from a worker.
//!
//! Incoming data is staged next to its destination, verified per file with BLAKE3, and renamed into place
//! once it is complete. An interrupted copy resumes from the staged data. Nothing outside the roots in the
//! worker's policy is reachable: paths are resolved one component at a time from a directory handle, and
//! symbolic links are never followed.

mod broadcast;
mod claims;
mod class;
mod client;
mod commands;
mod dir;
mod download;
mod error;
mod fan_out;
mod get_handler;
mod incoming;
mod local;
mod manifest;
mod path;
mod policy;
mod put_handler;
mod server;
mod source;
mod stage;
#[cfg(test)]
mod tests;
mod upload;
mod walk;

pub use class::{
    Announced, CHUNK_BYTES, Files, FilesCommand, FilesReply, FilesTask, PROGRESS_BYTES, Place, Progress,
    Receipt, Wanted,
};
pub use client::{FilesClient, FilesClientError};
pub use error::FilesError;
pub use fan_out::{FanOut, FannedOut, put_many};
pub use manifest::{Digest, ENTRIES_MAX, Entry, EntryKind, LIST_BYTES_MAX};
pub use path::{DEPTH_MAX, NAME_BYTES_MAX, PATH_BYTES_MAX};
pub use policy::{Access, FilesPolicy, FilesPolicyError};
pub use server::FileServer;
