//! Writes an object with one request or in parts. The signature of each request covers its body.

use std::fmt::Write;

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, TryStreamExt, stream};
use phalanx_jobs::items::s3::{Body, S3Error, Upload, Written};
use quick_xml::escape::escape;
use reqwest::Method;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::client::{Action, Client, Failure, Request, header};
use super::xml::{CompletedUpload, OpenUpload, OpenUploads, decode_key};

/// The limit on the memory that buffers the parts of all uploads on a worker.
pub(super) const BUFFERS_MIB: u32 = 48;

/// The size of a part. Larger parts are used if an object would otherwise have more than `PARTS_MAX` of them.
const PART_BYTES: u64 = 8 << 20;

/// The maximum number of parts that S3 allows for one object.
const PARTS_MAX: u64 = 10_000;

/// The number of an object's parts that are sent at once.
const PARTS_IN_FLIGHT: usize = 3;

const DIGEST: &str = "x-amz-meta-phalanx-digest";
const BATCH: &str = "x-amz-meta-phalanx-batch";

pub(super) struct Uploader<'a> {
    pub(super) client: &'a Client,
    pub(super) buffers: &'a Semaphore,
    pub(super) upload: &'a Upload,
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
        let Upload { key, len, .. } = self.upload;
        let (written, is_present) = self.compare().await.map_err(|failure| self.explain(&failure))?;

        let mut splitter = Splitter { body, buffers: self.buffers, rest: Bytes::new() };
        if *len > PART_BYTES {
            if !is_present {
                self.put_parts(splitter).await?;
            }
            self.abort_others().await?;
        } else if !is_present {
            let part = splitter.take(*len).await?;
            let request = Request {
                headers: &self.metadata(),
                body: part.bytes.clone(),
                ..Request::new(Method::PUT, key)
            };
            self.client.send(&request).await.map_err(|failure| self.explain(&failure))?;
        }
        Ok(written)
    }

    fn explain(&self, failure: &Failure) -> S3Error {
        self.client.explain(Action::Write, &self.upload.key, failure)
    }

    fn metadata(&self) -> [(&'static str, String); 2] {
        let Upload { digest, batch, .. } = self.upload;
        let digest = String::from_iter(digest.iter().map(|byte| format!("{byte:02x}")));
        [(DIGEST, digest), (BATCH, batch.to_string())]
    }

    /// Compares the upload with the object that is stored under its key. Returns whether the upload counts as new,
    /// unchanged or a replacement, and whether that object already has the same content.
    async fn compare(&self) -> Result<(Written, bool), Failure> {
        let existing = match self.client.send(&Request::new(Method::HEAD, &self.upload.key)).await {
            Ok(response) => response,
            Err(failure) if failure.is_temporary() => return Err(failure),
            // The object may not exist, or the access keys may lack the permission to read it. Any other problem makes the
            // upload itself fail too, and is reported then.
            Err(_) => return Ok((Written::New, false)),
        };

        let [has_digest, is_own] =
            self.metadata().map(|(name, value)| header(&existing, name) == Some(&value));
        let is_present =
            has_digest && header(&existing, "content-length") == Some(&self.upload.len.to_string());
        let written = match (is_own, is_present) {
            (true, _) => Written::New,
            (false, true) => Written::Unchanged,
            (false, false) => Written::Replaced,
        };
        Ok((written, is_present))
    }

    async fn put_parts(&self, splitter: Splitter<'a>) -> Result<(), S3Error> {
        let create = Request {
            query: &[("uploads", "")],
            headers: &self.metadata(),
            ..Request::new(Method::POST, &self.upload.key)
        };
        let OpenUpload { upload_id, .. } =
            self.client.fetch(&create).await.map_err(|it| self.explain(&it))?;

        let outcome = self.complete(&upload_id, splitter).await;
        if outcome.is_err() {
            // If this fails too, the next upload of the key aborts this one.
            let _ = self.abort(&upload_id).await;
        }
        outcome
    }

    /// Sends all parts of an upload, and joins them.
    async fn complete(&self, id: &str, splitter: Splitter<'a>) -> Result<(), S3Error> {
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

        let request =
            Request { query: &[("uploadId", id)], body: body.into(), ..Request::new(Method::POST, key) };
        self.client.fetch::<CompletedUpload>(&request).await.map(drop).map_err(|it| self.explain(&it))
    }

    /// Sends one part, and returns its ETag.
    async fn put_part(&self, id: &str, number: u64, part: Part<'a>) -> Result<String, S3Error> {
        let number = number.to_string();
        let request = Request {
            query: &[("partNumber", &number), ("uploadId", id)],
            body: part.bytes.clone(),
            ..Request::new(Method::PUT, &self.upload.key)
        };
        let response = self.client.send(&request).await.map_err(|failure| self.explain(&failure))?;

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

fn ignore_permanent(failure: Failure) -> Result<(), Failure> {
    if failure.is_temporary() { Err(failure) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Later uploads recognize the objects of earlier releases by these headers.
    #[test]
    fn metadata_names_are_stable() {
        assert_eq!([DIGEST, BATCH], ["x-amz-meta-phalanx-digest", "x-amz-meta-phalanx-batch"]);
    }
}
