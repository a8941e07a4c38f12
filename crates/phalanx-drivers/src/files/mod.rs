//! Copies files and directories of any size to and from a worker.
//!
//! Incoming data is staged next to its destination, verified per file with BLAKE3, and renamed into place
//! once it is complete. An interrupted copy resumes from the staged data. Nothing outside the roots in the
//! worker's policy is reachable: paths are resolved one component at a time from a directory handle, and
//! symbolic links are never followed.
//!
//! # Example
//!
//! ```
//! use phalanx_drivers::files::{
//!     Access, FileServer, FilesClient, FilesClientError, FilesPolicy, FilesPolicyError, put_many,
//! };
//! use phalanx_jobs::WorkerHandle;
//!
//! /// Creates the worker's handler. Anything that the policy does not allow is denied.
//! fn server() -> Result<FileServer, FilesPolicyError> {
//!     let policy = FilesPolicy::new()
//!         .root("logs", "/var/log/app", Access::Read)
//!         .root("models", "/srv/models", Access::ReadWrite)
//!         .file_bytes_max(8 << 30);
//!     FileServer::open(&policy)
//! }
//!
//! async fn use_it(worker: WorkerHandle) -> Result<(), FilesClientError> {
//!     let files = FilesClient::new(worker).progress(|done| println!("{} of {}", done.bytes, done.bytes_total));
//!     let receipt = files.put("model.bin", "models", "v2/model.bin").await?;
//!     println!("{} bytes, of which {} were there already", receipt.bytes, receipt.resumed_bytes);
//!     files.get("logs", "today", "logs-of-today").await?; // a directory
//!     Ok(())
//! }
//!
//! async fn to_all(workers: &[WorkerHandle]) -> Result<(), FilesClientError> {
//!     let sent = put_many(workers, "model.bin", "models", "v3/model.bin").await?; // reads the file only once
//!     for (worker, result) in &sent.results {
//!         println!("{worker}: {result:?}");
//!     }
//!     Ok(())
//! }
//! ```
//!
//! # File transfer guarantees
//!
//! - Access is confined to the roots: The worker resolves a path from the root, one component at a time. It
//!   rejects `..`, absolute paths and NUL bytes. It never follows a symbolic link, so replacing a component
//!   with a link cannot escape the root. A link inside a copied directory is copied as a link if its target is
//!   inside that directory.
//! - Incomplete data never reaches the destination: The destination is unchanged until all files have arrived
//!   with the correct hashes. An existing file is replaced by a rename. A new directory appears atomically. An
//!   existing directory is updated one file at a time.
//! - Concurrent changes are detected: A growing file, such as a log, is copied up to the length that it had at
//!   the start. That range is read again at the end to verify it. Any other change fails the copy with an error
//!   that names the file.
//! - No file is skipped silently: The copy fails if the directory contains a pipe, a socket, a device, a link
//!   that points outside it, or a name that is not UTF-8. With `leave_out`, such entries are skipped and each
//!   one is reported.
//! - A full disk leaves the destination intact: The call fails with a typed error, and the staged data is
//!   deleted.
//! - Copies are resumable: The worker identifies a partial copy by its destination and by the list of file
//!   names, sizes and modes. A later call can resume it, even from another process after the first was killed.
//!   Staged data is hashed again before it is reused, and is sent again if it differs.
//! - Copying to many workers reads the source once: `put_many` and `FanOut` share one read among all workers. A
//!   slow worker delays the others by at most two seconds in total, and then gets the rest separately. A worker
//!   that is ready late joins the shared read if it has missed nothing. A dead worker does not block the
//!   others.
//! - Permissions and sparse files are preserved: The setuid, setgid and sticky bits are dropped. Owners and
//!   timestamps are not preserved.
//!
//! # Partial copies
//!
//! Partial copies are staged in a directory named `.phalanx-partials`. For an upload, that directory is in the
//! root. For a download, it is in the directory that receives the data. It holds at most 64 partial copies, and
//! the oldest is deleted to make space for a new one.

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
