//! The interface through which a worker reads and writes objects in S3. `phalanx-drivers` implements it.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use serde::{Deserialize, Serialize};

/// The bytes of an object, in pieces of at most [`CHUNK_BYTES`](super::CHUNK_BYTES) if it is being downloaded.
pub type Body<'a> = BoxStream<'a, Result<Bytes, S3Error>>;

/// A worker's access to the endpoints that it allows.
pub trait S3Access: Send + Sync + 'static {
    /// Returns a client of a bucket, which repeats a failed request for up to `retry_timeout`. `profile` is a secret with
    /// lines such as `AWS_ACCESS_KEY_ID=…`.
    ///
    /// # Errors
    /// Fails if the profile is invalid, or names an endpoint that the worker does not allow.
    fn open(&self, profile: &[u8], bucket: &str, retry_timeout: Duration)
    -> Result<Arc<dyn Bucket>, S3Error>;
}

/// A client of one bucket. No method deletes an object.
pub trait Bucket: Send + Sync {
    /// Returns the bucket's URL at its endpoint.
    fn location(&self) -> &str;

    /// Returns the first page of the objects below `prefix`, or the page that `token` names.
    fn list<'a>(&'a self, prefix: &'a str, token: Option<&'a str>) -> BoxFuture<'a, Result<Page, S3Error>>;

    /// Starts to download the current version of an object.
    fn get<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<Download, S3Error>>;

    /// Checks that objects may be written below `prefix`, without writing one.
    fn check_writable<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<(), S3Error>>;

    /// Writes an object, unless it exists with the upload's digest, or `terms` protect it. `body` is then not read.
    fn put<'a>(
        &'a self,
        upload: &'a Upload,
        terms: Terms,
        body: Body<'a>,
    ) -> BoxFuture<'a, Result<Written, S3Error>>;
}

/// One version of an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Object {
    /// The complete key.
    pub key: String,
    /// The size in bytes.
    pub len: u64,
    /// The identifier of this version.
    pub version: Version,
}

/// The property of an object that changes with its content.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Version {
    /// The ETag, without quotes.
    Etag(String),
    /// The modification time in Unix seconds, if the server has no ETags.
    Modified(u64),
}

/// A part of a listing.
#[derive(Debug)]
pub struct Page {
    /// The objects, each with its modification time.
    pub objects: Vec<(Object, SystemTime)>,
    /// The token of the next page, unless this is the last one.
    pub next: Option<String>,
}

/// An object that is being downloaded.
pub struct Download {
    /// The version that the body has.
    pub object: Object,
    /// Whether any later change gives the object another version.
    pub is_settled: bool,
    /// The bytes. The stream resumes after a broken connection, and fails if the object has been replaced by then.
    pub body: Body<'static>,
}

phalanx_base::opaque_debug!(Download);

/// An object to write. The digest and the batch become its metadata.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Upload {
    /// The complete key.
    pub key: String,
    /// The size in bytes.
    pub len: u64,
    /// The [digest](super::Content::digest) of the content.
    pub digest: super::ChunkHash,
    /// The batch or pipeline whose result this is.
    pub batch: super::BatchId,
}

/// How an upload treats an object that has its key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    /// The objects that the upload may replace.
    pub overwrite: Overwrite,
    /// Whether to download the object if nothing else shows that it has the digest in its metadata.
    pub verifies: bool,
    /// When the batch was submitted, in Unix milliseconds. This becomes metadata of the object.
    pub submitted_ms: u64,
    /// Whether to keep a result of a batch that was submitted later.
    pub keeps_later_results: bool,
    /// An equal result of a batch that was submitted until this time is uploaded again, to renew its metadata.
    pub renews_until_ms: Option<u64>,
}

/// The objects that an upload may replace.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Overwrite {
    /// Any object.
    #[default]
    Anything,
    /// Only a result of a batch that has not been changed since.
    Results,
    /// No object.
    Nothing,
}

/// The effect of an upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Written {
    /// The object is new, or the same batch has written it before.
    New,
    /// Another batch has written the same content.
    Unchanged,
    /// The key had another object, which was not an unchanged result.
    Replaced,
    /// The key had an unchanged result of another batch.
    Superseded,
    /// Nothing was written, because the [`Terms`] protect the object that has the key.
    Kept,
    /// Nothing was written, because the key has a result of a later batch.
    Outdated,
}

/// Why a request has failed. No message contains a key of the profile.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum S3Error {
    /// A later try may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The worker does not allow the endpoint. Another worker may.
    #[error("{0}")]
    NotAllowed(String),
    /// The profile is wrong or lacks a permission, or the bucket or the object does not exist.
    #[error("{0}")]
    Refused(String),
    /// The bucket can never have an object with this key or size.
    #[error("{0}")]
    InvalidObject(String),
}
