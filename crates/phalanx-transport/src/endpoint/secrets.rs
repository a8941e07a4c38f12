//! Access to an endpoint's credential and to the links that were authenticated with a retired secret.

use super::Endpoint;
use crate::link::Link;
use crate::trust::Credential;

impl Endpoint {
    /// Returns the credential with which this node authenticates.
    #[must_use]
    pub fn credential(&self) -> &Credential {
        &self.0.authenticator.credential
    }

    /// Returns the open links that were authenticated with a secret that is no longer part of the
    /// [credential](Self::credential), oldest first.
    #[must_use]
    pub fn links_of_former_secrets(&self) -> Vec<Link> {
        self.0.authenticator.links.with_retired_secret(&self.0.authenticator.credential)
    }
}
