//! Checks for work that an operator has delegated to the cluster, such as a schedule. It outlives the credential that
//! the operator used, so neither an expiry nor a later login ends it.

use phalanx_transport::Permissions;

use super::issued::Claims;
use super::{Certificates, OperatorToken};

#[doc(hidden)]
impl Certificates {
    /// Returns the Unix time in milliseconds that most control nodes agree on.
    #[must_use]
    pub fn cluster_time_ms(&self) -> u64 {
        self.registry.time().0
    }

    /// Returns whether a revocation covers the credential that `name` got at `issued_unix_ms`.
    #[must_use]
    pub fn is_revoked_since(&self, name: &str, issued_unix_ms: u64, token: Option<&OperatorToken>) -> bool {
        self.registry.revoked_at(name).is_some_and(|at| issued_unix_ms <= at)
            || token.is_some_and(|token| self.registry.has_revocation(&Claims::Token(token.clone()).id()))
    }

    /// Returns the permissions of the current certificate of `name`, if that was issued after `issued_unix_ms`.
    #[must_use]
    pub fn permissions_since(&self, name: &str, issued_unix_ms: u64) -> Option<Permissions> {
        self.registry.record(name)?.certificate.filter(|it| it.issued_unix_ms > issued_unix_ms)?.rights
    }
}
