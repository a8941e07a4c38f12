//! Lists and downloads objects, and checks the permission to write.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use phalanx_jobs::items::CHUNK_BYTES;
use phalanx_jobs::items::s3::{Body, Bucket, Download, Object, Page, S3Error, Upload, Written};
use reqwest::{Method, Response, StatusCode};
use tokio::sync::Semaphore;

use super::client::{Action, Client, Failure, Request, header, read_piece};
use super::upload::Uploader;
use super::xml::{Listing, decode_key};

/// The number of objects in a page. With the longest keys, a page still fits into one message between nodes.
const PAGE_OBJECTS: &str = "500";

pub(super) struct S3Bucket {
    pub(super) client: Arc<Client>,
    pub(super) buffers: Arc<Semaphore>,
}

impl S3Bucket {
    async fn page(&self, prefix: &str, token: Option<&str>) -> Result<Page, Failure> {
        let mut query = vec![
            ("list-type", "2"),
            ("encoding-type", "url"),
            ("max-keys", PAGE_OBJECTS),
            ("prefix", prefix),
        ];
        query.extend(token.map(|token| ("continuation-token", token)));
        let listing: Listing =
            self.client.fetch(&Request { query: &query, ..Request::new(Method::GET, "") }).await?;

        let invalid = || Failure::broken("the server has sent an invalid listing");
        let next = match listing.next_continuation_token {
            _ if !listing.is_truncated => None,
            Some(next) if !next.is_empty() && Some(&*next) != token => Some(next),
            _ => return Err(invalid()),
        };

        let mut objects = Vec::new();
        for listed in listing.contents {
            let key = decode_key(listed.key, listing.encoding_type.as_deref());
            if !key.starts_with(prefix) {
                return Err(invalid());
            }
            let modified = humantime::parse_rfc3339_weak(&listed.last_modified).map_err(|_| invalid())?;
            objects.push((Object { key, len: listed.size, etag: unquoted(&listed.etag) }, modified));
        }
        Ok(Page { objects, next })
    }

    async fn download(&self, key: &str) -> Result<Download, Failure> {
        let response = self.client.send(&Request::new(Method::GET, key)).await?;
        let Some((len, etag)) = response.content_length().zip(header(&response, "etag")) else {
            return Err(Failure::broken("the response lacks the object's size or ETag"));
        };
        let object = Object { key: key.to_owned(), len, etag: unquoted(etag) };

        let reader = Reader {
            client: self.client.clone(),
            object: object.clone(),
            response: Some(response),
            received: 0,
            buffer: Bytes::new(),
        };
        let body = stream::try_unfold(reader, |mut reader| async move {
            match reader.next().await {
                Ok(piece) => Ok(piece.map(|piece| (piece, reader))),
                Err(failure) => Err(reader.client.explain(Action::Read, &reader.object.key, &failure)),
            }
        });
        Ok(Download { object, body: body.boxed() })
    }

    /// Checks the permission to write below `prefix`, without writing anything. The check sends a part of a multipart
    /// upload that does not exist. A server checks the permission first, so an error about the upload itself means that
    /// writing is allowed.
    async fn probe(&self, prefix: &str) -> Result<(), Failure> {
        let key = format!("{prefix}phalanx-check");
        let query = [("partNumber", "1"), ("uploadId", "none")];
        let request = Request { query: &query, ..Request::new(Method::PUT, &key) };

        // Some servers, such as moto, answer with an internal error every time. Only a real upload can test those.
        let is_inconclusive = |failure: &Failure| failure.status == Some(StatusCode::INTERNAL_SERVER_ERROR);
        let sent = match self.client.send_once(&request).await {
            Err(failure) if failure.is_temporary() && !is_inconclusive(&failure) => {
                self.client.send(&request).await
            }
            sent => sent,
        };
        if let Err(failure) = sent
            && !is_inconclusive(&failure)
            && !matches!(&*failure.code, "NoSuchUpload" | "InvalidArgument" | "NotImplemented")
        {
            return Err(failure);
        }

        // Some servers reject the upload before they check that the bucket exists, so list the bucket too. Accept the
        // status 403, because write-only access keys cannot list.
        match self.page(&key, None).await {
            Err(failure) if failure.status != Some(StatusCode::FORBIDDEN) => Err(failure),
            _ => Ok(()),
        }
    }
}

impl Bucket for S3Bucket {
    fn location(&self) -> &str {
        &self.client.location
    }

    fn list<'a>(&'a self, prefix: &'a str, token: Option<&'a str>) -> BoxFuture<'a, Result<Page, S3Error>> {
        Box::pin(async move {
            self.page(prefix, token).await.map_err(|it| self.client.explain(Action::List, prefix, &it))
        })
    }

    fn get<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<Download, S3Error>> {
        Box::pin(
            async move { self.download(key).await.map_err(|it| self.client.explain(Action::Read, key, &it)) },
        )
    }

    fn check_writable<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<(), S3Error>> {
        Box::pin(async move {
            self.probe(prefix).await.map_err(|it| self.client.explain(Action::Write, prefix, &it))
        })
    }

    fn put<'a>(&'a self, upload: &'a Upload, body: Body<'a>) -> BoxFuture<'a, Result<Written, S3Error>> {
        Box::pin(Uploader { client: &self.client, buffers: &self.buffers, upload }.run(body))
    }
}

fn unquoted(etag: &str) -> String {
    etag.trim_matches('"').to_owned()
}

/// Reads one version of an object. If the download is interrupted, resumes it with a range request.
struct Reader {
    client: Arc<Client>,
    object: Object,
    response: Option<Response>,
    received: u64,
    /// The received bytes that have not been returned yet.
    buffer: Bytes,
}

impl Reader {
    async fn next(&mut self) -> Result<Option<Bytes>, Failure> {
        let mut backoff = self.client.backoff();
        while self.buffer.is_empty() && self.received < self.object.len {
            match self.receive().await {
                Ok(()) => {}
                Err(failure) if failure.status == Some(StatusCode::PRECONDITION_FAILED) => {
                    return Err(Failure::broken("the object was replaced during its download"));
                }
                Err(failure) => backoff.wait(failure).await?,
            }
        }

        let piece = self.buffer.split_to(self.buffer.len().min(CHUNK_BYTES));
        Ok((!piece.is_empty()).then_some(piece))
    }

    /// Fills the buffer. After a failure, the next call sends a new request.
    async fn receive(&mut self) -> Result<(), Failure> {
        let mut response = match self.response.take() {
            Some(response) => response,
            None => self.resume().await?,
        };

        self.buffer =
            read_piece(&mut response).await?.ok_or_else(|| Failure::broken("the response is incomplete"))?;
        self.received += self.buffer.len() as u64;
        self.response = Some(response);
        Ok(())
    }

    async fn resume(&self) -> Result<Response, Failure> {
        let Object { key, len, etag } = &self.object;
        let headers = [("if-match", format!("\"{etag}\"")), ("range", format!("bytes={}-", self.received))];
        let response =
            self.client.send_once(&Request { headers: &headers, ..Request::new(Method::GET, key) }).await?;

        // A proxy may ignore `If-Match` or `Range`, so check that the response is the rest of the same version.
        let is_rest = response.content_length() == Some(len - self.received)
            && header(&response, "etag").map(unquoted).as_ref() == Some(etag);
        if is_rest { Ok(response) } else { Err(Failure::broken("the server cannot resume the download")) }
    }
}
