//! The handshake results that a link retains.

use std::sync::Arc;

use super::Link;
use crate::handshake::{Handshake, Introduction};
use crate::trust::{Passport, ProvedBy};

/// The results of a link's handshake other than the peer's identity.
#[derive(Default)]
pub(crate) struct Told {
    pub(super) introduction: Introduction,
    pub(super) passport: Option<Arc<Passport>>,
    /// The secret with which both ends authenticated, or `None` for an in-memory link.
    pub(super) proved_by: Option<ProvedBy>,
}

impl Told {
    pub(crate) fn of(handshake: &Handshake) -> Self {
        let passport = handshake.passport().cloned();
        Self { introduction: *handshake.introduction(), passport, proved_by: Some(handshake.proved_by()) }
    }
}

impl Link {
    /// Returns the certificate with which the peer authenticated, or `None` if it used the secret or a worker
    /// credential.
    #[must_use]
    pub fn passport(&self) -> Option<&Arc<Passport>> {
        self.0.told.passport.as_ref()
    }

    /// Returns the [public key](crate::Credential::present_public) of the secret with which both ends
    /// authenticated, or `None` for an in-memory link.
    #[must_use]
    pub fn proved_by(&self) -> Option<&[u8; 32]> {
        self.0.told.proved_by.as_ref()
    }
}
