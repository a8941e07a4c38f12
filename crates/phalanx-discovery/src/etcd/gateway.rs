//! Sends requests to etcd's HTTP gateway. Tries each member in turn until one responds, and authenticates if
//! a user is configured.

use std::sync::PoisonError;
use std::sync::atomic::Ordering;

use phalanx_base::Host;
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use reqwest::{Client, Response};
use serde_json::{Value, json};
use tokio::time::timeout;
use tracing::{debug, warn};

use super::Etcd;
use super::error::RequestError;
use super::key::Range;
use super::messages::{self, Entries, Lease, encode};
use crate::http::{self, HttpError, Lines, quoted, read_body, read_secret, transfer};
use crate::{Attempt, DiscoverContext};

/// The maximum number of keys to read from an etcd range. It far exceeds the number of control nodes, so that
/// a few unrelated keys cannot push any node's record out of the result.
const ENTRIES_MAX: u64 = 1_024;

/// The maximum size of a response: ten times `ENTRIES_MAX` typical records, or a few values of etcd's maximum
/// size.
const RESPONSE_BYTES_MAX: usize = 8 << 20;

/// The maximum size of an error response.
const ERROR_BYTES_MAX: usize = 64 << 10;

/// The maximum length of a line in a watch stream. A longer line ends the watch, and the range is read again.
const LINE_BYTES_MAX: usize = 4 << 20;

/// An etcd client that lives for one lookup, one watch, or a series of lease renewals.
pub(super) struct Gateway<'a> {
    etcd: &'a Etcd,
    context: &'a DiscoverContext,
    client: Client,
}

/// A request to etcd's gateway. `verb` and `key` describe it in error messages.
struct Request<'a> {
    path: &'static str,
    body: &'a Value,
    verb: &'static str,
    key: &'a str,
}

/// The failure of a request to one etcd member.
enum Failure {
    /// A failure of this member only, so another member may succeed.
    Member(String),
    /// An error that every etcd member would return, so there is no point in trying another.
    All(RequestError),
}

/// A way to consume a response body: all at once or line by line.
trait FromResponse: Sized {
    fn from_response(response: Response) -> impl Future<Output = Result<Self, HttpError>> + Send;
}

impl FromResponse for Vec<u8> {
    async fn from_response(mut response: Response) -> Result<Self, HttpError> {
        read_body(&mut response, RESPONSE_BYTES_MAX).await
    }
}

impl FromResponse for Lines {
    async fn from_response(response: Response) -> Result<Self, HttpError> {
        Ok(Lines::new(response, LINE_BYTES_MAX))
    }
}

impl<'a> Gateway<'a> {
    /// Creates a client by reading the TLS files. Does not contact a server.
    pub(super) fn open(etcd: &'a Etcd, context: &'a DiscoverContext) -> Result<Self, RequestError> {
        Ok(Self { etcd, context, client: http::client(context, &etcd.tls)? })
    }

    /// Reads all keys in `range`, and returns them with the URL of the member that responded.
    pub(super) async fn range(&self, range: &Range) -> Result<(String, Entries), RequestError> {
        let key = &range.key;
        let body = json!({
            "key": encode(key.as_bytes()),
            "range_end": encode(&range.end),
            "limit": ENTRIES_MAX.to_string(),
        });
        let request = Request { path: "/v3/kv/range", body: &body, verb: "read", key };
        let (member, reply) = self.send(&request, messages::entries).await?;
        if reply.more {
            self.etcd.too_many.call_once(|| {
                warn!(%key, "the etcd prefix has too many keys, so some nodes may not be found; use another prefix");
            });
        }
        Ok((member, reply))
    }

    /// Returns whether `key` exists in etcd.
    pub(super) async fn exists(&self, key: &str) -> Result<bool, RequestError> {
        let body = json!({"key": encode(key.as_bytes()), "keys_only": true});
        let request = Request { path: "/v3/kv/range", body: &body, verb: "read", key };
        Ok(!self.send(&request, messages::entries).await?.1.pairs.is_empty())
    }

    /// Writes `key` and attaches it to `lease`.
    pub(super) async fn put(&self, key: &str, value: &[u8], lease: i64) -> Result<(), RequestError> {
        let body = json!({"key": encode(key.as_bytes()), "value": encode(value), "lease": lease.to_string()});
        let request = Request { path: "/v3/kv/put", body: &body, verb: "write", key };
        self.send(&request, |_| Ok(())).await.map(|_| ())
    }

    /// Requests a new lease with the configured TTL.
    pub(super) async fn grant(&self) -> Result<Lease, RequestError> {
        let body = json!({"TTL": self.etcd.ttl.as_secs().to_string()});
        let request = Request { path: "/v3/lease/grant", body: &body, verb: "grant", key: "a lease" };
        Ok(self.send(&request, messages::granted).await?.1)
    }

    /// Renews a lease. The returned TTL is zero if the lease does not exist.
    pub(super) async fn renew(&self, lease: i64) -> Result<Lease, RequestError> {
        let body = json!({"ID": lease.to_string()});
        let request = Request { path: "/v3/lease/keepalive", body: &body, verb: "renew", key: "a lease" };
        Ok(self.send(&request, messages::renewed).await?.1)
    }

    /// Revokes a lease, which deletes its keys.
    pub(super) async fn revoke(&self, lease: i64) -> Result<(), RequestError> {
        let body = json!({"ID": lease.to_string()});
        let request = Request { path: "/v3/lease/revoke", body: &body, verb: "revoke", key: "a lease" };
        self.send(&request, |_| Ok(())).await.map(|_| ())
    }

    /// Starts watching `range` for changes after `revision`.
    pub(super) async fn watch(&self, range: &Range, revision: i64) -> Result<Lines, RequestError> {
        let create = json!({
            "key": encode(range.key.as_bytes()),
            "range_end": encode(&range.end),
            "start_revision": revision.saturating_add(1).to_string(),
        });
        let body = json!({"create_request": create});
        let request = Request { path: "/v3/watch", body: &body, verb: "read", key: &range.key };
        Ok(self.send_to_any(&request, |lines: Lines| Ok(lines)).await?.1)
    }

    /// Sends a request, and parses the complete response body with `read`.
    async fn send<T>(
        &self,
        request: &Request<'_>,
        read: impl Fn(&[u8]) -> Result<T, String>,
    ) -> Result<(String, T), RequestError> {
        self.send_to_any(request, |body: Vec<u8>| read(&body)).await
    }

    /// Sends a request to each member in turn until one returns a response that `read` accepts.
    async fn send_to_any<S: FromResponse, T>(
        &self,
        request: &Request<'_>,
        read: impl Fn(S) -> Result<T, String>,
    ) -> Result<(String, T), RequestError> {
        let mut failures = Vec::new();
        for (number, (host, port)) in self.etcd.endpoints() {
            let member = format!("{}://{host}:{port}", self.etcd.scheme());
            let reply =
                timeout(self.etcd.request_time_max, self.send_to_member::<S>(&member, host, request)).await;
            let timed_out =
                || Failure::Member(format!("no response within {:?}", self.etcd.request_time_max));
            let reply = reply.unwrap_or_else(|_| Err(timed_out()));
            let reply = reply.and_then(|reply| read(reply).map_err(Failure::Member));
            let failure = match reply {
                Ok(reply) => return Ok((member, reply)),
                Err(failure) => failure,
            };
            self.context.tried(|| Attempt {
                kind: "etcd",
                name: format!("{member}{} {} {}", request.path, request.verb, request.key),
                outcome: Err(match &failure {
                    Failure::Member(reason) => reason.clone(),
                    Failure::All(error) => error.to_string(),
                }),
            });
            match failure {
                Failure::Member(reason) => {
                    // Update the preference now, so that the next request skips this member even if this
                    // request is canceled.
                    self.etcd.preferred.store(number + 1, Ordering::Relaxed);
                    failures.push(format!("{member}: {reason}"));
                }
                Failure::All(error) => return Err(error),
            }
        }
        Err(RequestError::Unreachable(failures.join("; ")))
    }

    /// Sends a request to one member. If the member rejects the auth token, authenticates again and retries
    /// once.
    async fn send_to_member<S: FromResponse>(
        &self,
        member: &str,
        host: &Host,
        request: &Request<'_>,
    ) -> Result<S, Failure> {
        let mut token = self.token();
        if token.is_none() {
            token = self.authenticate(member, host).await?;
        }
        let mut response = self.post(member, request.path, request.body, token.as_deref()).await?;
        if !response.status().is_success() {
            let mut error = ErrorResponse::read(response).await;
            if self.etcd.user.is_some() && error.needs_new_token() {
                token = self.authenticate(member, host).await?;
                response = self.post(member, request.path, request.body, token.as_deref()).await?;
                if response.status().is_success() {
                    return Ok(S::from_response(response).await?);
                }
                error = ErrorResponse::read(response).await;
            }
            return Err(error.into_failure(request));
        }
        Ok(S::from_response(response).await?)
    }

    async fn post(
        &self,
        member: &str,
        path: &str,
        body: &Value,
        token: Option<&str>,
    ) -> Result<Response, Failure> {
        let mut request = self.client.post(format!("{member}{path}"));
        request = request.header(CONTENT_TYPE, "application/json").body(body.to_string());
        if let Some(token) = token {
            let mut value = HeaderValue::from_str(token)
                .map_err(|_| Failure::Member("the auth token is not a valid HTTP header value".to_owned()))?;
            value.set_sensitive(true);
            request = request.header(AUTHORIZATION, value);
        }
        Ok(request.send().await.map_err(|error| with_grpc_hint(transfer(error)))?)
    }

    /// Authenticates, and caches and returns the new token. Returns `None` if no user is configured or etcd
    /// has authentication disabled.
    async fn authenticate(&self, member: &str, host: &Host) -> Result<Option<String>, Failure> {
        let Some((name, password_file)) = &self.etcd.user else { return Ok(None) };
        let password = read_secret(password_file).map_err(|error| Failure::All(error.into()))?;
        if self.etcd.scheme() == "http" && !host.ip().is_some_and(|ip| ip.is_loopback()) {
            warn!(%member, "sending the etcd password unencrypted over HTTP; set ca-file to use HTTPS");
        }
        let body = json!({"name": name, "password": password});
        let request = Request { path: "/v3/auth/authenticate", body: &body, verb: "log in as", key: name };
        let mut response = self.post(member, request.path, request.body, None).await?;
        let token = if response.status().is_success() {
            let body = read_body(&mut response, ERROR_BYTES_MAX).await?;
            Some(
                messages::token(&body)
                    .map_err(|_| Failure::Member("the authentication response has no token".to_owned()))?,
            )
        } else {
            let error = ErrorResponse::read(response).await;
            if !error.is_from_etcd || error.status >= 500 {
                return Err(error.into_failure(&request));
            }
            if !error.message.contains("authentication is not enabled") {
                return Err(Failure::All(RequestError::Unauthorized(error.message)));
            }
            debug!(%member, "etcd has authentication disabled");
            None
        };
        self.etcd.token.lock().unwrap_or_else(PoisonError::into_inner).clone_from(&token);
        Ok(token)
    }

    fn token(&self) -> Option<String> {
        self.etcd.token.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl From<HttpError> for Failure {
    fn from(error: HttpError) -> Self {
        Self::Member(error.to_string())
    }
}

/// Returns a hint to append to an error that points to a misconfigured gateway, or an empty string.
fn advice(status: u16, message: &str, is_from_etcd: bool) -> &'static str {
    match (status, message) {
        (404, "404 page not found") => {
            "; etcd's HTTP gateway is disabled: set enable-grpc-gateway, which defaults to false when \
             etcd uses a configuration file"
        }
        // Errors from the etcd server start with `etcdserver: `. A 503 without that prefix is a failure of
        // the gateway, which passes on the underlying error text.
        (503, message) if is_from_etcd && !message.starts_with("etcdserver: ") => {
            "; over HTTPS, etcd's gateway connects to the member with the member's own certificate, \
             which must also be valid for client authentication"
        }
        _ => "",
    }
}

/// Adds a hint to an error that is typical of a gRPC-only port: a response that is not HTTP/1, or a
/// connection closed without one.
fn with_grpc_hint(error: HttpError) -> HttpError {
    let signs = ["received unexpected message", "invalid HTTP", "closed before message completed"];
    match error {
        HttpError::Transfer(reason) if signs.iter().any(|sign| reason.contains(sign)) => {
            HttpError::Transfer(format!(
                "{reason}; if etcd sets listen-client-http-urls, use that address, because the other \
                 client address has no HTTP gateway"
            ))
        }
        error => error,
    }
}

/// An error response from an etcd member.
struct ErrorResponse {
    status: u16,
    message: String,
    /// Whether the response came from etcd, rather than from another server such as a proxy.
    is_from_etcd: bool,
}

impl ErrorResponse {
    async fn read(mut response: Response) -> Self {
        let status = response.status();
        let body = read_body(&mut response, ERROR_BYTES_MAX).await.unwrap_or_default();
        let (text, is_from_etcd) = messages::parse_error(&body);
        let mut message = quoted(&text);
        if message.is_empty() {
            message = status.canonical_reason().unwrap_or("no reason given").to_owned();
        }
        Self { status: status.as_u16(), message, is_from_etcd }
    }

    /// Returns whether a new auth token may fix this error. That is the case if the current token has
    /// expired, was lost when etcd restarted, or was issued before etcd's users changed.
    fn needs_new_token(&self) -> bool {
        let texts = ["invalid auth token", "auth store is old", "user name is empty"];
        self.status == 401 || texts.iter().any(|text| self.message.contains(text))
    }

    fn into_failure(self, request: &Request<'_>) -> Failure {
        let Self { status, message, is_from_etcd } = self;
        if message.starts_with("CommonName of client") {
            return Failure::All(RequestError::CommonName);
        }
        if !is_from_etcd || status >= 500 || status == 408 || status == 429 {
            return Failure::Member(format!("{status}: {message}{}", advice(status, &message, is_from_etcd)));
        }
        Failure::All(match status {
            _ if message.contains("user name is empty") => RequestError::NoUser,
            401 => RequestError::Unauthorized(message),
            403 => RequestError::Forbidden { verb: request.verb, key: request.key.to_owned() },
            status => RequestError::Refused { status, message },
        })
    }
}
