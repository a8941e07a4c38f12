//! Signs and sends the requests for one bucket, and repeats those that fail temporarily.
//!
//! The `object_store` crate is used only to sign requests. Its own client cannot list a key such as `a//b`, treats `a/` as
//! `a`, and cannot find the multipart uploads that a killed worker has left behind.

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use object_store::aws::AwsAuthorizer;
use object_store::client::HttpRequest;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use phalanx_jobs::items::s3::S3Error;
use reqwest::header::{ACCEPT_ENCODING, CONTENT_LENGTH, HeaderMap, HeaderValue};
use reqwest::{Method, Response, StatusCode};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep, timeout};

use super::profile::Profile;
use super::sites::{Site, Sites, is_region};
use super::xml::{self, ErrorDocument};

/// How long to wait for a response, or for the next piece of its body.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The slowest expected upload rate. A request's timeout is extended by the time that its body takes at this rate.
const BYTES_PER_SECOND_MIN: u64 = 16 << 10;

/// The delay after the first failure, and the limit up to which it doubles.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(3);

/// The size limit of an XML response.
const DOCUMENT_BYTES_MAX: usize = 8 << 20;

/// The length limit of a server's message in an error.
const MESSAGE_CHARS_MAX: usize = 200;

/// The characters that Signature Version 4 encodes in a query, and in a path.
const QUERY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const PATH: &AsciiSet = &QUERY.remove(b'/');

/// The error codes that mean that one object is invalid, for example because of its name or size. Requests for other
/// objects can still succeed.
const INVALID_OBJECT_CODES: [&str; 7] = [
    "EntityTooLarge",
    "InvalidObjectName",
    "InvalidURI",
    "KeyTooLongError",
    "XMinioInvalidObjectName",
    "XMinioObjectExistsAsDirectory",
    "XMinioParentIsObject",
];

pub(super) type Header = (&'static str, String);

/// A request about an object, or about the bucket if the key is empty.
pub(super) struct Request<'a> {
    pub(super) method: Method,
    pub(super) key: &'a str,
    pub(super) query: &'a [(&'a str, &'a str)],
    pub(super) headers: &'a [Header],
    pub(super) body: Bytes,
    pub(super) accepts_gzip: bool,
}

impl<'a> Request<'a> {
    pub(super) fn new(method: Method, key: &'a str) -> Self {
        Self { method, key, query: &[], headers: &[], body: Bytes::new(), accepts_gzip: false }
    }
}

/// A request that has failed.
pub(super) struct Failure {
    /// The HTTP status, or `None` if no usable response was received.
    pub(super) status: Option<StatusCode>,
    /// The server's error code, which is empty if it has sent none.
    pub(super) code: String,
    /// The region in which the server expects the request, if it was signed for another one.
    region: Option<String>,
    reason: String,
}

impl Failure {
    /// Returns the failure of a request that got no usable response. Such a failure counts as temporary.
    pub(super) fn broken(reason: impl Into<String>) -> Self {
        Self { status: None, code: String::new(), region: None, reason: reason.into() }
    }

    /// Returns a failure that the client has detected itself, and that a retry cannot fix, such as an invalid TLS
    /// certificate. It gets the status 400, so that it does not count as temporary.
    pub(super) fn permanent(code: &str, reason: String) -> Self {
        Self { status: Some(StatusCode::BAD_REQUEST), code: code.to_owned(), region: None, reason }
    }

    fn of_transport(error: &reqwest::Error) -> Self {
        let cause = root_cause(error);
        match cause.downcast_ref() {
            Some(rustls::Error::InvalidMessage(_)) if error.is_connect() => {
                Self::permanent("", "the server does not speak TLS: use an http:// endpoint".to_owned())
            }
            Some(rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer)) => {
                Self::permanent(
                    "",
                    format!("{cause}; for a private CA, set AWS_CA_BUNDLE in the workers' environment"),
                )
            }
            Some(rustls::Error::InvalidCertificate(_)) => Self::permanent("", cause.to_string()),
            _ => Self::broken(cause.to_string()),
        }
    }

    pub(super) fn is_temporary(&self) -> bool {
        let is_overload = |status: StatusCode| matches!(status.as_u16(), 408 | 429 | 500 | 502..);
        self.status.is_none_or(is_overload)
            || matches!(
                &*self.code,
                "RequestTimeout" | "OperationAborted" | "BadDigest" | "ConditionalRequestConflict"
            )
    }
}

/// The code of the failure for a bucket in a region whose endpoint the worker does not allow.
const ENDPOINT_NOT_ALLOWED: &str = "PhalanxEndpointNotAllowed";

/// Returns the innermost cause of an error. `io::Error::source` skips the error that an I/O error wraps, so this function
/// unwraps that one with `get_ref`.
fn root_cause<'a>(error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    let wrapped = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
    match wrapped {
        Some(inner) => root_cause(inner),
        None => error.source().map_or(error, root_cause),
    }
}

/// The kind of access that a request needs. An error message names the corresponding verb and permission.
#[derive(Clone, Copy)]
pub(super) enum Action {
    List,
    Read,
    Write,
}

/// The delays between the tries of one request.
pub(super) struct Backoff {
    delay: Duration,
    retry_timeout: Duration,
    /// The time of the first failure.
    since: Option<Instant>,
}

impl Backoff {
    /// Waits until the request may be retried. Returns `failure` instead if it is permanent, or if the wait would exceed
    /// the retry timeout.
    pub(super) async fn wait(&mut self, failure: Failure) -> Result<(), Failure> {
        let since = *self.since.get_or_insert_with(Instant::now);
        if !failure.is_temporary() || since.elapsed() + self.delay > self.retry_timeout {
            return Err(failure);
        }

        sleep(self.delay).await;
        self.delay = BACKOFF_MAX.min(2 * self.delay);
        Ok(())
    }
}

pub(super) struct Client {
    http: reqwest::Client,
    sites: Arc<Sites>,
    pub(super) profile: Profile,
    bucket: String,
    /// The URL of the bucket at the configured endpoint.
    pub(super) location: String,
    retry_timeout: Duration,
    /// Whether the server has denied a part that lacked the encryption headers.
    encrypts_parts: AtomicBool,
}

impl Client {
    pub(super) fn new(
        http: reqwest::Client,
        sites: Arc<Sites>,
        profile: Profile,
        bucket: &str,
        retry_timeout: Duration,
    ) -> Self {
        let location = format!("{}/{}", profile.site.endpoint, utf8_percent_encode(bucket, QUERY));
        Self {
            http,
            sites,
            profile,
            bucket: bucket.to_owned(),
            location,
            retry_timeout,
            encrypts_parts: false.into(),
        }
    }

    /// Returns where the requests go, or why the worker may not send them there.
    pub(super) fn site(&self) -> Result<Site, String> {
        self.sites.find(&self.profile.site, &self.location)
    }

    pub(super) fn backoff(&self) -> Backoff {
        Backoff { delay: BACKOFF_MIN, retry_timeout: self.retry_timeout, since: None }
    }

    /// Converts the failure of a request for `key` into an error with a message for the user.
    pub(super) fn explain(&self, action: Action, key: &str, failure: &Failure) -> S3Error {
        if failure.code == ENDPOINT_NOT_ALLOWED {
            return S3Error::NotAllowed(failure.reason.clone());
        }

        let verb = match action {
            Action::List => "list",
            Action::Read => "read",
            Action::Write => "write to",
        };
        let endpoint = self.site().unwrap_or_else(|_| self.profile.site.clone()).endpoint;
        let key = String::from_iter(key.escape_debug().take(MESSAGE_CHARS_MAX));

        let mut message =
            format!("cannot {verb} s3://{}/{key} at {endpoint}: {}", self.bucket, failure.reason);
        if failure.code == "AccessDenied" {
            message += "; ";
            message += self.permission_hint(action);
            if self.profile.credential.is_some() && !self.profile.pays {
                message += "; Requester Pays needs AWS_REQUEST_PAYER=requester";
            }
        }

        // `NoSuchUpload` is temporary too: a worker that completes an upload aborts the other uploads of the same key, and
        // those then have to start again.
        if failure.is_temporary() || failure.code == "NoSuchUpload" {
            S3Error::Unavailable(message)
        } else if INVALID_OBJECT_CODES.contains(&&*failure.code) {
            S3Error::InvalidObject(message)
        } else {
            S3Error::Refused(message)
        }
    }

    fn permission_hint(&self, action: Action) -> &'static str {
        match action {
            _ if self.profile.credential.is_none() => {
                "the request has no keys, because AWS_SKIP_SIGNATURE is set"
            }
            Action::List => "the keys need the permission s3:ListBucket",
            Action::Read => "the keys need the permission s3:GetObject, and with KMS also kms:Decrypt",
            Action::Write => {
                "the keys need the permission s3:PutObject, and with KMS also kms:GenerateDataKey; if the bucket's policy \
                 demands encryption, set AWS_SERVER_SIDE_ENCRYPTION"
            }
        }
    }

    /// Sends a request, and retries it after temporary failures. Returns the response without reading its body.
    pub(super) async fn send(&self, request: &Request<'_>) -> Result<Response, Failure> {
        let mut backoff = self.backoff();
        loop {
            match self.send_once(request).await {
                Ok(response) => return Ok(response),
                Err(failure) => backoff.wait(failure).await?,
            }
        }
    }

    /// Calls `send` with the `headers` of a request that continues a multipart upload.
    ///
    /// Amazon S3 takes the encryption headers only at the start of an upload. MinIO applies a policy that demands them to
    /// the later requests too, so they are added after a denial.
    pub(super) async fn continue_upload<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        mut headers: Vec<Header>,
        send: impl Fn(Vec<Header>) -> F,
    ) -> Result<T, Failure> {
        if !self.encrypts_parts.load(Ordering::Relaxed) {
            match send(headers.clone()).await {
                Err(failure) if failure.code == "AccessDenied" && !self.profile.encryption.is_empty() => {}
                sent => return sent,
            }
        }

        headers.extend(self.profile.encryption.iter().cloned());
        let sent = send(headers).await;
        self.encrypts_parts.store(sent.is_ok(), Ordering::Relaxed);
        sent
    }

    /// Sends a request, and parses the response as the XML document `T`. Retries after temporary failures, which include a
    /// successful response that is not such a document.
    pub(super) async fn fetch<T: DeserializeOwned>(&self, request: &Request<'_>) -> Result<T, Failure> {
        let mut backoff = self.backoff();
        loop {
            let failure = match async { read_document(self.send_once(request).await?).await }.await {
                Ok(bytes) => match xml::parse(&bytes) {
                    Some(document) => return Ok(document),
                    None => {
                        Failure { status: None, ..self.refusal(StatusCode::OK, &HeaderMap::new(), &bytes) }
                    }
                },
                Err(failure) => failure,
            };
            backoff.wait(failure).await?;
        }
    }

    /// Sends a request without retrying it, except to the bucket's own region.
    pub(super) async fn send_once(&self, request: &Request<'_>) -> Result<Response, Failure> {
        let site = || self.site().map_err(|reason| Failure::permanent(ENDPOINT_NOT_ALLOWED, reason));

        let first = site()?;
        match self.send_to(&first, request).await {
            Err(Failure { region: Some(region), .. }) if region != first.region => {
                self.sites.note_region(&self.location, &region);
                self.send_to(&site()?, request).await
            }
            sent => sent,
        }
    }

    async fn send_to(&self, site: &Site, request: &Request<'_>) -> Result<Response, Failure> {
        let invalid = || Failure::permanent("InvalidURI", "the key cannot be used in a URL".to_owned());
        let signed = self.sign(site, request).ok_or_else(invalid)?;

        let limit = IDLE_TIMEOUT + Duration::from_secs(request.body.len() as u64 / BYTES_PER_SECOND_MIN);
        let response = timeout(limit, self.http.execute(signed)).await.map_err(|_| silence())?;
        let response = response.map_err(|error| Failure::of_transport(&error))?;
        if response.status().is_success() {
            return Ok(response);
        }

        let status = response.status();
        let headers = response.headers().clone();
        Err(self.refusal(status, &headers, &read_document(response).await?))
    }

    fn sign(&self, site: &Site, request: &Request<'_>) -> Option<reqwest::Request> {
        // A URL parser would resolve the segments `.` and `..`, so the request would refer to another object.
        if request.key.split('/').any(|name| matches!(name, "." | "..")) {
            return None;
        }

        let mut url = format!("{}/{}", site.endpoint, utf8_percent_encode(&self.bucket, QUERY));
        if !request.key.is_empty() {
            url += &format!("/{}", utf8_percent_encode(request.key, PATH));
        }
        for (position, (name, value)) in request.query.iter().enumerate() {
            let separator = if position == 0 { '?' } else { '&' };
            url += &format!("{separator}{name}={}", utf8_percent_encode(value, QUERY));
        }

        let mut signed = HttpRequest::new(request.body.clone().into());
        *signed.method_mut() = request.method.clone();
        *signed.uri_mut() = url.parse().ok()?;
        for (name, value) in request.headers {
            signed.headers_mut().insert(*name, HeaderValue::from_str(value).ok()?);
        }
        if self.profile.pays {
            signed.headers_mut().insert("x-amz-request-payer", HeaderValue::from_static("requester"));
        }
        if let Some(credential) = &self.profile.credential {
            AwsAuthorizer::new(credential, "s3", &site.region).try_authorize(&mut signed, None).ok()?;
        }

        let mut builder =
            self.http.request(request.method.clone(), url).headers(signed.into_parts().0.headers);
        if request.accepts_gzip {
            // Proxies change this header, so it is not signed.
            builder = builder.header(ACCEPT_ENCODING, "gzip");
        }
        if matches!(request.method, Method::PUT | Method::POST) {
            // S3 requires the length even of an empty body.
            builder = builder.header(CONTENT_LENGTH, request.body.len()).body(request.body.clone());
        }
        builder.build().ok()
    }

    /// Converts an error response, or a response with an unexpected body, into a failure.
    fn refusal(&self, status: StatusCode, headers: &HeaderMap, body: &[u8]) -> Failure {
        let ErrorDocument { code, message, region } = xml::parse(body).unwrap_or_default();

        // The response to HEAD has no body, and so no code.
        let is_misdirected = status.is_redirection()
            || code == "AuthorizationHeaderMalformed"
            || (status == StatusCode::BAD_REQUEST
                && matches!(&*code, "" | "IllegalLocationConstraintException"));
        let named = headers.get("x-amz-bucket-region").and_then(|value| value.to_str().ok());
        let region = named.map(str::to_owned).or(region).filter(|region| is_misdirected && is_region(region));

        let wrong = |name| {
            format!(
                "{code}: replace {name} in the environment, or for a cluster in the batch's secret in the vault"
            )
        };
        let reason = match (&*code, &region) {
            (_, Some(region)) if status.is_redirection() => {
                format!("the bucket is in the region {region}, which this endpoint does not serve")
            }
            ("InvalidAccessKeyId", _) => wrong("AWS_ACCESS_KEY_ID"),
            ("SignatureDoesNotMatch", _) => wrong("AWS_SECRET_ACCESS_KEY"),
            ("ExpiredToken" | "InvalidToken" | "InvalidTokenId", _) => wrong("AWS_SESSION_TOKEN"),
            ("NoSuchBucket", _) => "the bucket does not exist".to_owned(),
            ("NoSuchKey", _) => "the object no longer exists".to_owned(),
            ("", _) if status.is_success() => {
                "the response is not from S3: check AWS_ENDPOINT_URL".to_owned()
            }
            ("", _) => format!("HTTP {status}"),
            _ => self.profile.redact(&format!("{code}: {}", message.trim_end_matches('.'))),
        };
        Failure {
            status: Some(status),
            code,
            region,
            reason: reason.chars().take(MESSAGE_CHARS_MAX).collect(),
        }
    }
}

fn silence() -> Failure {
    Failure::broken("the server does not respond")
}

/// Returns the next piece of a response's body.
pub(super) async fn read_piece(response: &mut Response) -> Result<Option<Bytes>, Failure> {
    let piece = timeout(IDLE_TIMEOUT, response.chunk()).await.map_err(|_| silence())?;
    piece.map_err(|error| Failure::of_transport(&error))
}

async fn read_document(mut response: Response) -> Result<Bytes, Failure> {
    let mut bytes = BytesMut::new();
    while let Some(piece) = read_piece(&mut response).await? {
        if bytes.len() + piece.len() > DOCUMENT_BYTES_MAX {
            return Err(Failure::broken("the response is too large"));
        }
        bytes.extend_from_slice(&piece);
    }
    Ok(bytes.freeze())
}

/// Returns the text of a header.
pub(super) fn header<'a>(response: &'a Response, name: &str) -> Option<&'a str> {
    response.headers().get(name)?.to_str().ok()
}
