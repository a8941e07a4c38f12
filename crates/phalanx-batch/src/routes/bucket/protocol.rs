//! The calls with which a control node has a worker list a bucket, or upload a file.

use std::time::SystemTime;

use bytes::Bytes;
use phalanx_jobs::internal::SecretValues;
use phalanx_jobs::items::Content;
use phalanx_jobs::items::s3::{Terms, Upload, Written};
use serde::{Deserialize, Serialize};

/// A request about one bucket. Returns a `Result<Response, S3Error>`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Call {
    pub(crate) keys: SecretValues,
    pub(crate) bucket: String,
    /// Whether a failed request is repeated only briefly, so that the user learns the reason soon.
    pub(crate) is_urgent: bool,
    pub(crate) request: Request,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Request {
    CheckWritable {
        prefix: String,
    },
    List {
        prefix: String,
        token: Option<String>,
    },
    /// Starts an upload with the first bytes of its file. `id` is random.
    Put {
        id: u64,
        upload: Upload,
        bytes: Bytes,
    },
    /// Sends the next bytes of an upload.
    Continue {
        id: u64,
        bytes: Bytes,
    },
    /// Like `Put`, but may leave an existing object alone. Since 0.1.16.
    PutOnTerms {
        id: u64,
        upload: Upload,
        terms: Terms,
        bytes: Bytes,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    Writable,
    Page {
        files: Vec<ListedFile>,
        next: Option<String>,
    },
    /// The upload needs the next bytes of its file.
    Incomplete,
    /// The object is in the bucket.
    Written(Written),
}

/// An object in a listing.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ListedFile {
    /// The key without the listed prefix.
    pub(crate) path: String,
    pub(crate) handle: Content,
    pub(crate) modified: SystemTime,
}

impl ListedFile {
    /// Returns whether this is an empty object whose key ends with a slash, as web consoles create for a directory.
    pub(super) fn is_directory(&self) -> bool {
        (self.path.is_empty() || self.path.ends_with('/')) && self.handle.size() == 0
    }
}
