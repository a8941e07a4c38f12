//! Errors of the etcd strategy.

use crate::http::HttpError;

/// An invalid option for [`Etcd`](crate::Etcd).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EtcdError {
    /// No etcd endpoints were given, or more than 16.
    #[error("expected 1 to {} etcd members, each as host:port", super::ENDPOINTS_MAX)]
    Endpoints,
    /// The key prefix is not a valid path.
    #[error("invalid etcd prefix {text:?}: expected a path such as /phalanx or /a/b, with up to {max} bytes \
         of a-z A-Z 0-9 . _ -", max = super::key::PREFIX_BYTES_MAX)]
    Prefix {
        /// The first 80 characters of the invalid prefix.
        text: String,
    },
}

/// An error from a request to etcd.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum RequestError {
    #[error("{0}")]
    Setup(String),
    #[error("no etcd member responded: {0}")]
    Unreachable(String),
    #[error("etcd requires authentication: give user and password-file")]
    NoUser,
    #[error(
        "with authentication enabled, etcd's HTTP gateway rejects a client certificate with a \
         CommonName: issue one without it, and give user and password-file"
    )]
    CommonName,
    #[error("etcd rejected the user: {0}; check user and the contents of password-file")]
    Unauthorized(String),
    #[error(
        "the etcd user is not permitted to {verb} {key}: run `etcdctl role grant-permission ROLE \
         --prefix=true readwrite {key}`"
    )]
    Forbidden { verb: &'static str, key: String },
    #[error("etcd responded with status {status}: {message}")]
    Refused { status: u16, message: String },
    #[error("the etcd lease could not be renewed before it expired: {0}")]
    LeaseLost(String),
    #[error("cannot announce the node in etcd: the discovery context has no cluster")]
    NoCluster,
}

impl From<HttpError> for RequestError {
    fn from(error: HttpError) -> Self {
        Self::Setup(error.to_string())
    }
}
