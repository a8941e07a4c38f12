//! The calls with which a control node has a worker change the output directory of an in-place batch.

use bytes::Bytes;
use phalanx_jobs::items::{BatchId, Content};
use phalanx_jobs::wire::ClassId;
use serde::{Deserialize, Serialize};

use crate::in_place_model::{DirectoryReport, InPlace, Unsaved};
use crate::options::TrackedOutput;
use crate::output::{Destination, Output};

/// A request about one batch or pipeline. Returns a `Result<Response, Problem>`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Call {
    pub(crate) group: BatchId,
    pub(crate) class: ClassId,
    pub(crate) settings: InPlace,
    pub(crate) request: Request,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Starts a session, and fences the earlier ones on all workers.
    Open {
        session: u64,
        output: Option<TrackedOutput>,
    },
    Session(u64, SessionRequest),
    /// Verifies the files of cached results at these paths in the output directory, and adds them to the store.
    Adopt(Vec<(Bytes, Content)>),
    /// Deletes the store. The runs of a schedule share their marker.
    Clean {
        removes_marker: bool,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum SessionRequest {
    /// Gives the outputs of one batch or step their names. An empty list keeps the session open.
    Save { batch: BatchId, destination: Destination, outputs: Vec<SavedOutput> },
    /// Makes the saved files durable.
    Sync,
    /// Like `Sync`, and ends the session. After a success, first moves obsolete results aside.
    Finish { has_succeeded: bool },
}

/// An output, after the index of its item.
pub(crate) type SavedOutput = (u64, Output);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    Done,
    Synced(Synced),
    /// Whether each file was intact.
    Adopted(Vec<bool>),
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Synced {
    pub(crate) unsaved: Vec<(BatchId, Unsaved)>,
    /// Set at the end of the session.
    pub(crate) report: Option<DirectoryReport>,
}

/// Why a worker cannot use the output directory.
#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum Problem {
    /// A later try, or another worker, may succeed.
    #[error("{0}")]
    Temporary(String),
    #[error("the batch's .phalanx-run-* directory in the output directory was deleted or moved")]
    MarkerDeleted,
}

impl From<String> for Problem {
    fn from(reason: String) -> Self {
        Self::Temporary(reason)
    }
}
