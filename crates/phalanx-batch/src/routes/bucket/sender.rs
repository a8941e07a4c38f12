//! Sends one recorded file to a worker, which uploads it.

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, TryStreamExt};
use phalanx_jobs::items::s3::{S3Error, Terms, Upload, Written};
use phalanx_jobs::items::{ChunkHash, ChunkStore, Content, ContentError, Location, Pieces};

use super::calls::{Buckets, invalid_response};
use super::protocol::{Request, Response};
use crate::model::error::BatchErrorKind;
use crate::model::s3::S3Url;
use crate::routes::{FoundWorker, Subject};

/// The number of chunks that fit into one call to the worker.
const CHUNKS_PER_CALL: usize = 3;

pub(super) struct Sender {
    pub(super) buckets: Buckets,
    pub(super) subject: Subject,
    pub(super) worker: FoundWorker,
    pub(super) url: S3Url,
    pub(super) terms: Terms,
}

impl Sender {
    /// Uploads `content` as the object at `path` below the output prefix.
    pub(super) async fn send(&self, path: &str, content: &Content) -> Result<Written, S3Error> {
        let key = format!("{}{path}", self.url.prefix);
        let store = self.buckets.cluster.results(&self.subject);
        let unreadable = |error| {
            let error = store.explain(error);
            let message = format!("cannot read the result for {key:?}: {error}");
            match error.kind() {
                BatchErrorKind::Storage => S3Error::InvalidObject(message),
                _ => S3Error::Unavailable(message),
            }
        };

        let digest = digest(content, &*store).await.map_err(unreadable)?;
        let upload = Upload { key: key.clone(), len: content.size(), digest, batch: self.subject.id };
        let mut chunks = content.stream(&*store).fuse().boxed();
        let bytes = next_bytes(&mut chunks).await.map_err(unreadable)?;

        let id = self.buckets.cluster.random();
        let mut request = if self.worker.protects_results() {
            Request::PutOnTerms { id, upload, terms: self.terms, bytes }
        } else {
            Request::Put { id, upload, bytes }
        };
        loop {
            match self.buckets.call(&self.worker.name, &self.url.bucket, request).await? {
                // An older worker does not distinguish the two.
                Response::Written(Written::Replaced) if !self.worker.protects_results() => {
                    return Ok(Written::Superseded);
                }
                Response::Written(written) => return Ok(written),
                Response::Incomplete => {}
                _ => return Err(invalid_response()),
            }

            let bytes = next_bytes(&mut chunks).await.map_err(unreadable)?;
            if bytes.is_empty() {
                return Err(invalid_response());
            }
            request = Request::Continue { id, bytes };
        }
    }
}

/// Returns the hash of `content`. The handle of a local file does not have it, so that file is read.
async fn digest(content: &Content, store: &dyn ChunkStore) -> Result<ChunkHash, ContentError> {
    if !matches!(content.location(), Location::Local(_)) {
        return Ok(content.digest());
    }

    let hashes = content.stream(store).map_ok(|piece| ChunkHash::from(blake3::hash(&piece)));
    Ok(Content::root_hash(hashes.try_collect().await?).unwrap_or_else(|| Content::default().digest()))
}

/// Returns the next part of a file, up to the size that fits into one call. The result is empty at the end of the file.
async fn next_bytes(chunks: &mut Pieces<'_>) -> Result<Bytes, ContentError> {
    let mut bytes = BytesMut::new();
    for _ in 0..CHUNKS_PER_CALL {
        bytes.extend_from_slice(&chunks.try_next().await?.unwrap_or_default());
    }
    Ok(bytes.freeze())
}
