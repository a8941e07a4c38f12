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
use super::error::AskError;
use super::key::Range;
use super::messages::{self, Entries, Lease, encode};
use crate::http::{self, HttpError, Lines, quoted, read_secret, transfer, whole_body};
use crate::{Attempt, DiscoverContext};

/// The maximum number of keys to read from a range. It far exceeds the number of control nodes, so that a few
/// unrelated keys hide none of them.
const ENTRIES_MAX: u64 = 1_024;

/// The maximum size of a response: ten times `ENTRIES_MAX` typical records, or a few values of etcd's maximum
/// size.
const ANSWER_BYTES_MAX: usize = 8 << 20;

/// The maximum size of an error response.
const REFUSAL_BYTES_MAX: usize = 64 << 10;

/// The maximum length of a line in a watch stream. A longer line ends the watch, and the range is read again.
const LINE_BYTES_MAX: usize = 4 << 20;

/// An etcd client that lives for one lookup, one watch, or a series of lease renewals.
pub(super) struct Gateway<'a> {
    etcd: &'a Etcd,
    context: &'a DiscoverContext,
    client: Client,
}

/// A request to etcd's gateway. `verb` and `key` describe it in error messages.
struct Question<'a> {
    path: &'static str,
    body: &'a Value,
    verb: &'static str,
    key: &'a str,
}

/// The failure of a request to one etcd member.
enum Failure {
    /// A failure of this member only, so another member may succeed.
    Member(String),
    /// An error that every member would return.
    All(AskError),
}

/// A way to consume a response body: all at once or line by line.
trait Shape: Sized {
    fn of(response: Response) -> impl Future<Output = Result<Self, HttpError>> + Send;
}

impl Shape for Vec<u8> {
    async fn of(mut response: Response) -> Result<Self, HttpError> {
        whole_body(&mut response, ANSWER_BYTES_MAX).await
    }
}

impl Shape for Lines {
    async fn of(response: Response) -> Result<Self, HttpError> {
        Ok(Lines::new(response, LINE_BYTES_MAX))
    }
}

impl<'a> Gateway<'a> {
    /// Creates a client by reading the TLS files. Does not contact a server.
    pub(super) fn open(etcd: &'a Etcd, context: &'a DiscoverContext) -> Result<Self, AskError> {
        Ok(Self { etcd, context, client: http::client(context, &etcd.tls)? })
    }

    /// Reads all keys in `range`, and returns them with the URL of the member that responded.
    pub(super) async fn range(&self, range: &Range) -> Result<(String, Entries), AskError> {
        let key = &range.key;
        let body = json!({
            "key": encode(key.as_bytes()),
            "range_end": encode(&range.end),
            "limit": ENTRIES_MAX.to_string(),
        });
        let question = Question { path: "/v3/kv/range", body: &body, verb: "read", key };
        let (member, answer) = self.ask(&question, messages::entries).await?;
        if answer.more {
            self.etcd.too_many.call_once(|| {
                warn!(%key, "the etcd prefix has too many keys, so some nodes may not be found; use another prefix");
            });
        }
        Ok((member, answer))
    }

    /// Returns whether `key` exists in etcd.
    pub(super) async fn exists(&self, key: &str) -> Result<bool, AskError> {
        let body = json!({"key": encode(key.as_bytes()), "keys_only": true});
        let question = Question { path: "/v3/kv/range", body: &body, verb: "read", key };
        Ok(!self.ask(&question, messages::entries).await?.1.pairs.is_empty())
    }

    /// Writes `key` and attaches it to `lease`.
    pub(super) async fn put(&self, key: &str, value: &[u8], lease: i64) -> Result<(), AskError> {
        let body = json!({"key": encode(key.as_bytes()), "value": encode(value), "lease": lease.to_string()});
        let question = Question { path: "/v3/kv/put", body: &body, verb: "write", key };
        self.ask(&question, |_| Ok(())).await.map(|_| ())
    }

    /// Requests a new lease with the configured TTL.
    pub(super) async fn grant(&self) -> Result<Lease, AskError> {
        let body = json!({"TTL": self.etcd.ttl.as_secs().to_string()});
        let question = Question { path: "/v3/lease/grant", body: &body, verb: "grant", key: "a lease" };
        Ok(self.ask(&question, messages::granted).await?.1)
    }

    /// Renews a lease. The returned TTL is zero if the lease does not exist.
    pub(super) async fn renew(&self, lease: i64) -> Result<Lease, AskError> {
        let body = json!({"ID": lease.to_string()});
        let question = Question { path: "/v3/lease/keepalive", body: &body, verb: "renew", key: "a lease" };
        Ok(self.ask(&question, messages::renewed).await?.1)
    }

    /// Revokes a lease, which deletes its keys.
    pub(super) async fn revoke(&self, lease: i64) -> Result<(), AskError> {
        let body = json!({"ID": lease.to_string()});
        let question = Question { path: "/v3/lease/revoke", body: &body, verb: "revoke", key: "a lease" };
        self.ask(&question, |_| Ok(())).await.map(|_| ())
    }

    /// Starts watching `range` for changes after `revision`.
    pub(super) async fn watch(&self, range: &Range, revision: i64) -> Result<Lines, AskError> {
        let create = json!({
            "key": encode(range.key.as_bytes()),
            "range_end": encode(&range.end),
            "start_revision": revision.saturating_add(1).to_string(),
        });
        let body = json!({"create_request": create});
        let question = Question { path: "/v3/watch", body: &body, verb: "read", key: &range.key };
        Ok(self.ask_each(&question, |lines: Lines| Ok(lines)).await?.1)
    }

    /// Sends a request, and parses the complete response body with `read`.
    async fn ask<T>(
        &self,
        question: &Question<'_>,
        read: impl Fn(&[u8]) -> Result<T, String>,
    ) -> Result<(String, T), AskError> {
        self.ask_each(question, |body: Vec<u8>| read(&body)).await
    }

    /// Sends a request to each member in turn until one returns a response that `read` accepts.
    async fn ask_each<S: Shape, T>(
        &self,
        question: &Question<'_>,
        read: impl Fn(S) -> Result<T, String>,
    ) -> Result<(String, T), AskError> {
        let mut failures = Vec::new();
        for (number, (host, port)) in self.etcd.endpoints() {
            let member = format!("{}://{host}:{port}", self.etcd.scheme());
            let answer =
                timeout(self.etcd.request_time_max, self.ask_one::<S>(&member, host, question)).await;
            let late = || Failure::Member(format!("no response within {:?}", self.etcd.request_time_max));
            let answer = answer.unwrap_or_else(|_| Err(late()));
            let answer = answer.and_then(|answer| read(answer).map_err(Failure::Member));
            let failure = match answer {
                Ok(answer) => return Ok((member, answer)),
                Err(failure) => failure,
            };
            self.context.tried(|| Attempt {
                kind: "etcd",
                name: format!("{member}{} {} {}", question.path, question.verb, question.key),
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
        Err(AskError::Unreachable(failures.join("; ")))
    }

    /// Sends a request to one member. If the member rejects the auth token, authenticates again and retries
    /// once.
    async fn ask_one<S: Shape>(
        &self,
        member: &str,
        host: &Host,
        question: &Question<'_>,
    ) -> Result<S, Failure> {
        let mut token = self.token();
        if token.is_none() {
            token = self.authenticate(member, host).await?;
        }
        let mut response = self.post(member, question.path, question.body, token.as_deref()).await?;
        if !response.status().is_success() {
            let mut refusal = Refusal::of(response).await;
            if self.etcd.user.is_some() && refusal.is_for_token() {
                token = self.authenticate(member, host).await?;
                response = self.post(member, question.path, question.body, token.as_deref()).await?;
                if response.status().is_success() {
                    return Ok(S::of(response).await?);
                }
                refusal = Refusal::of(response).await;
            }
            return Err(refusal.failure(question));
        }
        Ok(S::of(response).await?)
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
        Ok(request.send().await.map_err(|error| unanswered(transfer(error)))?)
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
        let question = Question { path: "/v3/auth/authenticate", body: &body, verb: "log in as", key: name };
        let mut response = self.post(member, question.path, question.body, None).await?;
        let token = if response.status().is_success() {
            let body = whole_body(&mut response, REFUSAL_BYTES_MAX).await?;
            Some(
                messages::token(&body)
                    .map_err(|_| Failure::Member("the authentication response has no token".to_owned()))?,
            )
        } else {
            let refusal = Refusal::of(response).await;
            if !refusal.is_of_etcd || refusal.status >= 500 {
                return Err(refusal.failure(&question));
            }
            if !refusal.message.contains("authentication is not enabled") {
                return Err(Failure::All(AskError::Unauthorized(refusal.message)));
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
fn advice(status: u16, message: &str, is_of_etcd: bool) -> &'static str {
    match (status, message) {
        (404, "404 page not found") => {
            "; etcd's HTTP gateway is disabled: set enable-grpc-gateway, which defaults to false when \
             etcd uses a configuration file"
        }
        // Errors from etcd itself have this prefix. The gateway passes on the text of the underlying failure.
        (503, message) if is_of_etcd && !message.starts_with("etcdserver: ") => {
            "; over HTTPS, etcd's gateway connects to the member with the member's own certificate, \
             which must also be valid for client authentication"
        }
        _ => "",
    }
}

/// Adds a hint to an error that is typical of a gRPC-only port: a response that is not HTTP/1, or a
/// connection closed without one.
fn unanswered(error: HttpError) -> HttpError {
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
struct Refusal {
    status: u16,
    message: String,
    /// Whether the response came from etcd, rather than from another server such as a proxy.
    is_of_etcd: bool,
}

impl Refusal {
    async fn of(mut response: Response) -> Self {
        let status = response.status();
        let body = whole_body(&mut response, REFUSAL_BYTES_MAX).await.unwrap_or_default();
        let (said, is_of_etcd) = messages::refusal(&body);
        let mut message = quoted(&said);
        if message.is_empty() {
            message = status.canonical_reason().unwrap_or("no reason given").to_owned();
        }
        Self { status: status.as_u16(), message, is_of_etcd }
    }

    /// Returns whether a new auth token may help, because the current one expired, was lost in a restart, or
    /// predates a change of users.
    fn is_for_token(&self) -> bool {
        let texts = ["invalid auth token", "auth store is old", "user name is empty"];
        self.status == 401 || texts.iter().any(|text| self.message.contains(text))
    }

    fn failure(self, question: &Question<'_>) -> Failure {
        let Self { status, message, is_of_etcd } = self;
        if message.starts_with("CommonName of client") {
            return Failure::All(AskError::CommonName);
        }
        if !is_of_etcd || status >= 500 || status == 408 || status == 429 {
            return Failure::Member(format!("{status}: {message}{}", advice(status, &message, is_of_etcd)));
        }
        Failure::All(match status {
            _ if message.contains("user name is empty") => AskError::NoUser,
            401 => AskError::Unauthorized(message),
            403 => AskError::Forbidden { verb: question.verb, key: question.key.to_owned() },
            status => AskError::Refused { status, message },
        })
    }
}
