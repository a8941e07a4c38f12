//! Errors of the Kubernetes strategy.

use std::time::Duration;

use crate::http::HttpError;

/// An invalid option for [`Kubernetes`](crate::Kubernetes).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KubernetesError {
    /// A Service or namespace name is not valid in Kubernetes.
    #[error("invalid {what} name {text:?}: expected 1 to 63 of a-z, 0-9 and '-', with no '-' at either end")]
    Name {
        /// The kind of name: `Service` or `namespace`.
        what: &'static str,
        /// The first 80 characters of the invalid name.
        text: String,
    },
    /// The label selector is too long, or is empty and would match every Pod in the namespace.
    #[error("invalid label selector: expected 1 to 1,024 bytes, such as app=phalanx, but got {bytes}")]
    Selector {
        /// The selector's length in bytes.
        bytes: usize,
    },
    /// An option's value is not one of the allowed keywords.
    #[error("expected {expected}")]
    Word {
        /// The allowed keywords.
        expected: &'static str,
    },
    /// The API server's address is not a valid `https` URL.
    #[error(
        "invalid API server URL {text:?}: expected https://host:port, because the token is only sent \
         over TLS"
    )]
    Server {
        /// The first 200 characters of the invalid URL.
        text: String,
    },
}

/// An error from a request to the Kubernetes API.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum ApiError {
    #[error(
        "{0}; outside a Kubernetes cluster, provide a kubeconfig, or give api, ca-file, token-file and \
         namespace"
    )]
    Setup(String),
    #[error("no response from the Kubernetes API at {server}: {reason}")]
    Unreachable { server: String, reason: String },
    #[error(
        "the Kubernetes API rejected the token (401): check token-file, and that the service account \
         still exists"
    )]
    Unauthorized,
    #[error(
        "the service account is not permitted to {verb} {resource} in namespace {namespace}: bind it to \
         a Role with apiGroups: [{group:?}], resources: [{resource:?}], verbs: [\"list\", \"watch\"] \
         (server message: {message})"
    )]
    Forbidden {
        verb: &'static str,
        resource: &'static str,
        group: &'static str,
        namespace: String,
        message: String,
    },
    /// A resource version or continue token has expired on the server.
    #[error(
        "the resource version has expired in the Kubernetes API (410), so the list must be fetched again"
    )]
    Gone,
    #[error("the Kubernetes API is busy ({status}): {message}")]
    Busy { status: u16, retry_after: Option<Duration>, message: String },
    #[error("the Kubernetes API responded with status {status}: {message}")]
    Status { status: u16, message: String },
    #[error("invalid response from the Kubernetes API at {server}: {reason}; check the address")]
    InvalidResponse { server: String, reason: String },
}

impl ApiError {
    /// Returns the delay that the server requested with `Retry-After`, if any.
    pub(super) fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Busy { retry_after, .. } => *retry_after,
            _ => None,
        }
    }

    /// Converts an HTTP error from `server` into an `ApiError`.
    pub(super) fn transfer(server: &str, error: HttpError) -> Self {
        let server = server.to_owned();
        match error {
            HttpError::TooLong { .. } => Self::InvalidResponse { server, reason: error.to_string() },
            HttpError::File { .. } | HttpError::Client(_) => Self::Setup(error.to_string()),
            HttpError::Transfer(reason) if reason.contains("peer certificate") => Self::Unreachable {
                server,
                reason: format!("{reason}; the server's certificate cannot be verified with ca-file"),
            },
            HttpError::Transfer(reason) => Self::Unreachable { server, reason },
        }
    }
}
