//! Lists objects, and checks the permission to write.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use phalanx_jobs::items::s3::{Body, Bucket, Download, Object, Page, S3Error, Terms, Upload, Written};
use reqwest::{Method, StatusCode};
use tokio::sync::Semaphore;

use super::checksum::BodyHash;
use super::client::{Action, Client, Failure, Header, Request};
use super::download::{download, version};
use super::upload::Uploader;
use super::xml::{Listing, OpenUpload, decode_key};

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
            objects
                .push((Object { key, len: listed.size, version: version(&listed.etag, modified) }, modified));
        }
        Ok(Page { objects, next })
    }

    /// Checks the permission to write below `prefix`, without writing anything. The check sends a part of a multipart
    /// upload that does not exist. A server checks the permission first, so an error about the upload itself means that
    /// writing is allowed.
    async fn probe(&self, prefix: &str) -> Result<(), Failure> {
        let key = &format!("{prefix}phalanx-check");

        // Some servers, such as moto, answer with an internal error every time. Only a real upload can test those.
        let is_inconclusive = |failure: &Failure| failure.status == Some(StatusCode::INTERNAL_SERVER_ERROR);
        let send = |headers: Vec<Header>| async move {
            let query = &[("partNumber", "1"), ("uploadId", "none")];
            let request = Request { query, headers: &headers, ..Request::new(Method::PUT, key) };
            match self.client.send_once(&request).await {
                Err(failure) if failure.is_temporary() && !is_inconclusive(&failure) => {
                    self.client.send(&request).await
                }
                sent => sent,
            }
        };
        if let Err(failure) = self.client.continue_upload(vec![BodyHash::of(&[]).header()], send).await
            && !is_inconclusive(&failure)
            && !matches!(&*failure.code, "NoSuchUpload" | "InvalidArgument" | "NotImplemented")
        {
            return Err(failure);
        }

        // Some servers reject the upload before they check that the bucket exists, so list the bucket too. Accept the
        // status 403, because write-only access keys cannot list.
        match self.page(key, None).await {
            Err(failure) if failure.status != Some(StatusCode::FORBIDDEN) => Err(failure),
            _ => self.probe_encryption(key).await,
        }
    }

    /// Checks that the bucket accepts the encryption of new objects. A server decides that when an upload starts, so this
    /// starts one, but only if the credentials have the permission to abort it.
    async fn probe_encryption(&self, key: &str) -> Result<(), Failure> {
        let abort = async |id: &str| {
            self.client
                .send_once(&Request { query: &[("uploadId", id)], ..Request::new(Method::DELETE, key) })
                .await
        };
        if abort("none")
            .await
            .is_err_and(|failure| !matches!(&*failure.code, "NoSuchUpload" | "InvalidArgument"))
        {
            return Ok(());
        }

        let headers = &self.client.profile.encryption;
        let create = Request { query: &[("uploads", "")], headers, ..Request::new(Method::POST, key) };
        match self.client.fetch(&create).await {
            Ok(OpenUpload { upload_id, .. }) => {
                // If the abort fails, the remaining upload has no parts, and so costs nothing.
                let _ = abort(&upload_id).await;
                Ok(())
            }
            // A server without multipart uploads still takes small results.
            Err(failure) if failure.code == "NotImplemented" && headers.is_empty() => Ok(()),
            Err(failure) => Err(failure),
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
        Box::pin(async move {
            download(&self.client, key).await.map_err(|it| self.client.explain(Action::Read, key, &it))
        })
    }

    fn check_writable<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<(), S3Error>> {
        Box::pin(async move {
            self.probe(prefix).await.map_err(|it| self.client.explain(Action::Write, prefix, &it))
        })
    }

    fn put<'a>(
        &'a self,
        upload: &'a Upload,
        terms: Terms,
        body: Body<'a>,
    ) -> BoxFuture<'a, Result<Written, S3Error>> {
        Box::pin(Uploader { client: &self.client, buffers: &self.buffers, upload, terms }.run(body))
    }
}
