//! The requests that a control node sends to a worker in order to change the output directory of an in-place batch.

use std::time::Duration;

use bytes::Bytes;
use phalanx_jobs::items::{BatchId, Content, Item};
use phalanx_jobs::wire::ClassId;
use serde::{Deserialize, Serialize};

use crate::model::in_place::{InPlace, InputDirectory};
use crate::model::options::TrackedOutput;
use crate::output::Destination;
use crate::routes::{Outputs, Protection, SavedOutput, Synced};

/// A request about one batch or pipeline. The worker replies with a `Result<Response, Problem>`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Call {
    pub(crate) group: BatchId,
    pub(crate) class: ClassId,
    pub(crate) settings: InPlace,
    pub(crate) request: Request,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Starts a session. This fences the batch's earlier sessions on all workers, so that they can save no further file.
    Open {
        session: u64,
        output: Option<TrackedOutput>,
    },
    Session(u64, SessionRequest),
    /// Checks that the files of cached results are still at these paths in the output directory, with the given content.
    /// Adds each intact file to the store.
    Adopt(Vec<(Bytes, Content)>),
    /// Deletes the store, and also the marker directory if `removes_marker` is set. A run of a schedule must keep the
    /// marker, because all runs of the schedule share it.
    Clean {
        removes_marker: bool,
    },
    /// Returns the next items of an input directory. Since 0.1.16.
    List(ListRequest),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ListRequest {
    /// A random number that is equal for the requests of one listing.
    pub(super) id: u64,
    /// The directory, in the first request.
    pub(super) start: Option<InputDirectory>,
    /// Whether the handles of the files are their hashes.
    pub(super) is_hashed: bool,
    /// Whether a skipped link or special file fails the listing.
    pub(super) is_strict: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Page {
    pub(super) items: Vec<Item>,
    pub(super) is_last: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum SessionRequest {
    /// Saves outputs of one batch or step under their final names. A request without outputs serves as a keep-alive.
    Save { batch: BatchId, destination: Destination, outputs: Vec<SavedOutput> },
    /// Makes the saved files durable.
    Sync,
    /// Like `Sync`, but also ends the session. If the batch has succeeded and all its outputs were saved, the session
    /// first moves the results that only earlier runs produced to `.replaced`.
    Finish { has_succeeded: bool },
    /// Counts outputs that an earlier session has saved as results. Since 0.1.16.
    Delivered(Outputs),
    /// Makes the session leave some files alone. Since 0.1.16.
    Protect(Protection),
    /// Like `Save`, but returns `Unsaved`. Since 0.1.16.
    SaveAndReport(Outputs),
    /// Makes the session renew the files that equal its results and are older than this. Since 0.1.16.
    RenewOlderThan(Duration),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    Done,
    Synced(Synced),
    /// For each file of an `Adopt` request, whether it was intact and is now in the store.
    Adopted(Vec<bool>),
    /// The items of a request that have a file which could not be saved.
    Unsaved(Vec<u64>),
    /// A page of a listing, or why the directory cannot be listed.
    Listed(Result<Page, String>),
}
