//! Writes an object with one request or in parts. Each request has a checksum of its body.

use std::fmt::Write;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, TryStreamExt, stream};
use phalanx_base::hex;
use phalanx_jobs::items::s3::{Body, Overwrite, S3Error, Terms, Upload, Written};
use quick_xml::escape::escape;
use reqwest::{Method, StatusCode};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::checksum::BodyHash;
use super::client::{Action, Client, Failure, Header, Request, header};
use super::existing::{BATCH, DIGEST, Existing, MD5, SUBMITTED, inspect, strong_etag};
use super::xml::{CompletedUpload, OpenUpload, OpenUploads, decode_key};

/// The limit on the memory that buffers the parts of all uploads on a worker.
pub(super) const BUFFERS_MIB: u32 = 48;

/// The size of a part. Larger parts are used if an object would otherwise have more than `PARTS_MAX` of them.
const PART_BYTES: u64 = 8 << 20;

/// The maximum number of parts that S3 allows for one object.
const PARTS_MAX: u64 = 10_000;

/// The number of an object's parts that are sent at once.
const PARTS_IN_FLIGHT: usize = 3;

pub(super) struct Uploader<'a> {
    pub(super) client: &'a Arc<Client>,
    pub(super) buffers: &'a Semaphore,
    pub(super) upload: &'a Upload,
    pub(super) terms: Terms,
}

/// The body of one request, and the permit that counts it toward the worker's limit on upload buffers.
struct Part<'a> {
    bytes: Bytes,
    _permit: Option<SemaphorePermit<'a>>,
}

/// Splits a body into parts.
struct Splitter<'a> {
    body: Body<'a>,
    buffers: &'a Semaphore,
    /// The bytes that have been read from `body`, but did not fit into the previous part.
    rest: Bytes,
}

impl<'a> Splitter<'a> {
    async fn take(&mut self, len: u64) -> Result<Part<'a>, S3Error> {
        let mebibytes = len.div_ceil(1 << 20).min(BUFFERS_MIB.into()) as u32;
        let permit = self.buffers.acquire_many(mebibytes).await.ok();

        let len = len as usize;
        let mut bytes = BytesMut::with_capacity(len);
        while bytes.len() < len {
            if self.rest.is_empty() {
                let incomplete = || S3Error::Unavailable("the file to upload is incomplete".to_owned());
                self.rest = self.body.try_next().await?.ok_or_else(incomplete)?;
            }
            bytes.extend_from_slice(&self.rest.split_to(self.rest.len().min(len - bytes.len())));
        }
        Ok(Part { bytes: bytes.freeze(), _permit: permit })
    }
}

impl<'a> Uploader<'a> {
    pub(super) async fn run(self, body: Body<'a>) -> Result<Written, S3Error> {
        let existing = inspect(self.client, self.upload, self.terms).await?;
        let has_parts = self.upload.len > PART_BYTES;

        let written = self.effect(&existing);
        if matches!(written, Written::Kept | Written::Outdated) {
            return Ok(written);
        }

        if !matches!(existing, Existing::Equal { .. }) {
            let splitter = Splitter { body, buffers: self.buffers, rest: Bytes::new() };
            let condition = self.condition(&existing);
            let is_written = if has_parts {
                self.put_parts(splitter, condition).await?
            } else {
                self.put_whole(splitter, condition).await?
            };

            if !is_written {
                return match existing {
                    Existing::Unknown => Ok(Written::Kept),
                    _ => Err(self
                        .explain(&Failure::broken("another client has written the object at the same time"))),
                };
            }
        }

        if has_parts {
            self.abort_others().await?;
        }
        Ok(written)
    }

    /// Returns what the upload will do to the `existing` object.
    fn effect(&self, existing: &Existing) -> Written {
        match (existing, self.terms.overwrite) {
            (Existing::Nothing | Existing::Unknown, _) => Written::New,
            (Existing::Equal { is_own: true } | Existing::Result { is_own: true, .. }, _) => Written::New,
            (Existing::Equal { .. } | Existing::OldEqual { .. }, _) => Written::Unchanged,
            (Existing::Result { .. }, Overwrite::Anything | Overwrite::Results) => Written::Superseded,
            (Existing::LaterResult, _) => Written::Outdated,
            (Existing::Foreign { .. }, Overwrite::Anything) => Written::Replaced,
            (Existing::Result { .. } | Existing::Foreign { .. }, _) => Written::Kept,
        }
    }

    /// Returns the header that makes the server refuse the upload if the key has changed since it was inspected.
    fn condition(&self, existing: &Existing) -> Option<Header> {
        let may_overwrite = self.terms.overwrite == Overwrite::Anything;
        match existing {
            _ if may_overwrite && !self.terms.keeps_later_results => None,
            Existing::Unknown if may_overwrite => None,
            Existing::OldEqual { etag } | Existing::Result { etag, .. } | Existing::Foreign { etag } => {
                Some(("if-match", etag.clone()?))
            }
            _ => Some(("if-none-match", "*".to_owned())),
        }
    }

    /// Calls `send` with `condition`, and again without it if the server has no conditional writes. Returns false if the
    /// condition has failed.
    async fn send_if<F: Future<Output = Result<(), Failure>>>(
        &self,
        condition: Option<Header>,
        send: impl Fn(Option<Header>) -> F,
    ) -> Result<bool, S3Error> {
        let (failure, condition) = match (send(condition.clone()).await, condition) {
            (Ok(()), _) => return Ok(true),
            (Err(failure), None) => return Err(self.explain(&failure)),
            (Err(failure), Some(condition)) => (failure, condition),
        };

        if failure.status == Some(StatusCode::PRECONDITION_FAILED) {
            // Some servers refuse every `If-Match`.
            if condition.0 != "if-match" || !self.has_etag(&condition.1).await {
                return Ok(false);
            }
        } else if !is_unsupported(&failure) {
            return Err(self.explain(&failure));
        }
        send(None).await.map(|()| true).map_err(|failure| self.explain(&failure))
    }

    async fn has_etag(&self, etag: &str) -> bool {
        let response = self.client.send(&Request::new(Method::HEAD, &self.upload.key)).await;
        response.is_ok_and(|response| strong_etag(&response) == Some(etag))
    }

    fn explain(&self, failure: &Failure) -> S3Error {
        self.client.explain(Action::Write, &self.upload.key, failure)
    }

    /// Returns the headers that describe the new object.
    fn headers(&self) -> Vec<Header> {
        let Upload { key, digest, batch, .. } = self.upload;
        let mut headers = vec![(DIGEST, hex::encode(digest)), (BATCH, batch.to_string())];
        headers.push((SUBMITTED, self.terms.submitted_ms.to_string()));
        headers.extend(mime_guess::from_path(key).first_raw().map(|kind| ("content-type", kind.to_owned())));
        headers.extend(self.client.profile.encryption.iter().cloned());
        headers
    }

    /// Writes the object with one request. Returns false if the condition has failed.
    async fn put_whole(
        &self,
        mut splitter: Splitter<'a>,
        condition: Option<Header>,
    ) -> Result<bool, S3Error> {
        let part = splitter.take(self.upload.len).await?;
        let hash = BodyHash::of(&part.bytes);

        let send = |condition: Option<Header>| {
            let mut headers = self.headers();
            headers.extend([hash.header(), (MD5, hash.hex())]);
            headers.extend(condition);

            let body = part.bytes.clone();
            async move {
                let request =
                    Request { headers: &headers, body, ..Request::new(Method::PUT, &self.upload.key) };
                self.client.send(&request).await.map(drop)
            }
        };
        self.send_if(condition, send).await
    }

    /// Writes the object in parts. Returns false if the condition has failed.
    async fn put_parts(&self, splitter: Splitter<'a>, condition: Option<Header>) -> Result<bool, S3Error> {
        let create = Request {
            query: &[("uploads", "")],
            headers: &self.headers(),
            ..Request::new(Method::POST, &self.upload.key)
        };
        let OpenUpload { upload_id, .. } =
            self.client.fetch(&create).await.map_err(|it| self.explain(&it))?;

        let outcome = self.complete(&upload_id, splitter, condition).await;
        if outcome != Ok(true) {
            // If this fails too, the next upload of the key aborts this one.
            let _ = self.abort(&upload_id).await;
        }
        outcome
    }

    /// Sends all parts of an upload, and joins them.
    async fn complete(
        &self,
        id: &str,
        splitter: Splitter<'a>,
        condition: Option<Header>,
    ) -> Result<bool, S3Error> {
        let Upload { key, len, .. } = self.upload;
        let part_bytes = PART_BYTES.max(len.div_ceil(PARTS_MAX));
        let parts = stream::try_unfold((splitter, 0), |(mut splitter, sent)| async move {
            if sent == *len {
                return Ok::<_, S3Error>(None);
            }
            let size = part_bytes.min(len - sent);
            let request = self.put_part(id, sent / part_bytes + 1, splitter.take(size).await?);
            Ok(Some((request, (splitter, sent + size))))
        });
        let etags: Vec<String> = parts.try_buffered(PARTS_IN_FLIGHT).boxed().try_collect().await?;

        let mut body = "<CompleteMultipartUpload>".to_owned();
        for (number, etag) in (1..).zip(&etags) {
            // Writing to a `String` cannot fail.
            let _ =
                write!(body, "<Part><PartNumber>{number}</PartNumber><ETag>{}</ETag></Part>", escape(etag));
        }
        body += "</CompleteMultipartUpload>";

        let send = |headers: Vec<Header>| {
            let body = Bytes::from(body.clone());
            async move {
                let query = &[("uploadId", id)];
                let request = Request { query, headers: &headers, body, ..Request::new(Method::POST, key) };
                self.client.fetch::<CompletedUpload>(&request).await.map(drop)
            }
        };
        self.send_if(condition, |condition| self.client.continue_upload(Vec::from_iter(condition), &send))
            .await
    }

    /// Sends one part, and returns its ETag.
    async fn put_part(&self, id: &str, number: u64, part: Part<'a>) -> Result<String, S3Error> {
        let number = number.to_string();
        let query = &[("partNumber", number.as_str()), ("uploadId", id)];
        let send = |headers: Vec<Header>| {
            let body = part.bytes.clone();
            async move {
                let request =
                    Request { query, headers: &headers, body, ..Request::new(Method::PUT, &self.upload.key) };
                self.client.send(&request).await
            }
        };
        let sent = self.client.continue_upload(vec![BodyHash::of(&part.bytes).header()], send).await;
        let response = sent.map_err(|failure| self.explain(&failure))?;

        let etag = header(&response, "etag").map(str::to_owned);
        etag.ok_or_else(|| self.explain(&Failure::broken("the response lacks the part's ETag")))
    }

    async fn abort(&self, id: &str) -> Result<(), Failure> {
        let request =
            Request { query: &[("uploadId", id)], ..Request::new(Method::DELETE, &self.upload.key) };
        self.client.send(&request).await.map(drop)
    }

    /// Aborts the unfinished multipart uploads of this object, such as one that a killed worker has left behind. Ignores
    /// permanent failures, because the access keys may lack the permission.
    async fn abort_others(&self) -> Result<(), S3Error> {
        let key = &self.upload.key;
        let abort_all = async {
            let query = [("uploads", ""), ("encoding-type", "url"), ("prefix", key)];
            let OpenUploads { encoding_type, uploads } =
                self.client.fetch(&Request { query: &query, ..Request::new(Method::GET, "") }).await?;

            for open in uploads {
                if decode_key(open.key, encoding_type.as_deref()) == *key {
                    self.abort(&open.upload_id).await.or_else(ignore_permanent)?;
                }
            }
            Ok(())
        };
        abort_all.await.or_else(ignore_permanent).map_err(|failure| self.explain(&failure))
    }
}

/// Returns whether a server may have refused a request for a header that it does not know.
fn is_unsupported(failure: &Failure) -> bool {
    failure.status == Some(StatusCode::NOT_IMPLEMENTED)
        || matches!(
            &*failure.code,
            "NotImplemented" | "InvalidArgument" | "InvalidRequest" | "UnsupportedHeader"
        )
}

fn ignore_permanent(failure: Failure) -> Result<(), Failure> {
    if failure.is_temporary() { Err(failure) } else { Ok(()) }
}
