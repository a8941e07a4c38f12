//! Authentication of each request, which is repeated periodically while a stream is open.

use std::sync::Arc;

use axum::http::request::Parts;
use phalanx_operator::Visitor;

/// A function that returns the user who sent a request, or `None` if the request is not authenticated.
pub(crate) type Authenticator = dyn Fn(&Parts) -> Option<Visitor> + Send + Sync;

/// An authenticated user, with the request head that is needed to authenticate them again.
#[derive(Clone)]
pub(crate) struct AuthSession {
    pub(crate) user: Visitor,
    parts: Arc<Parts>,
    authenticator: Arc<Authenticator>,
}

impl AuthSession {
    /// Authenticates a request. Returns `None` if it is rejected.
    pub(crate) fn authenticate(authenticator: &Arc<Authenticator>, parts: &Parts) -> Option<Self> {
        let user = authenticator(parts)?;
        Some(Self { user, parts: Arc::new(parts.clone()), authenticator: authenticator.clone() })
    }

    /// Returns whether the request would still be authenticated, with the same permissions.
    pub(crate) fn is_valid(&self) -> bool {
        (self.authenticator)(&self.parts).is_some_and(|user| user.rights() == self.user.rights())
    }
}

/// Returns the bearer token from a request's `Authorization` header.
#[must_use]
pub fn bearer(parts: &Parts) -> Option<&str> {
    let value = parts.headers.get(axum::http::header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = value.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// Compares two strings by their hashes, so that the timing does not reveal where they differ.
#[must_use]
pub fn is_same(one: &str, other: &str) -> bool {
    blake3::hash(one.as_bytes()) == blake3::hash(other.as_bytes())
}
