//! The handshake results that a link retains.

use std::sync::Arc;

use super::Link;
use crate::handshake::{Handshake, Introduction};
use crate::trust::{Certificate, SecretId};

/// The results of a link's handshake other than the peer's identity.
#[derive(Default)]
pub(crate) struct HandshakeInfo {
    pub(super) introduction: Introduction,
    pub(super) certificate: Option<Arc<Certificate>>,
    /// The secret with which both ends authenticated, or `None` for an in-memory link.
    pub(super) secret_id: Option<SecretId>,
}

impl HandshakeInfo {
    pub(crate) fn from_handshake(handshake: &Handshake) -> Self {
        let certificate = handshake.passport().cloned();
        Self { introduction: *handshake.introduction(), certificate, secret_id: Some(handshake.secret_id()) }
    }
}

impl Link {
    /// Returns the certificate with which the peer authenticated, or `None` if it used the secret or a worker
    /// credential.
    #[must_use]
    pub fn passport(&self) -> Option<&Arc<Certificate>> {
        self.0.handshake_info.certificate.as_ref()
    }

    /// Returns the [public key](crate::Credential::present_public) of the secret with which both ends
    /// authenticated, or `None` for an in-memory link.
    #[must_use]
    pub fn proved_by(&self) -> Option<&[u8; 32]> {
        self.0.handshake_info.secret_id.as_ref()
    }
}
