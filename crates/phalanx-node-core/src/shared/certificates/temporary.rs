//! The certificates of temporary workers. Such a certificate is valid only while it has a record, so the cluster can
//! forget a worker without storing a revocation.

use std::collections::BTreeSet;
use std::time::Duration;

use phalanx_base::{NodeId, Role};
use phalanx_transport::{Certificate, CertificateKind};
use tokio::sync::watch;

use super::record::Record;
use super::{CertificateChangeError, Certificates, PASSPORTS, until};
use crate::shared::records::Write;

/// The lifetime of a temporary worker's certificate. The released format has no flags, so this exact value marks one,
/// and must never change.
pub(super) const LIFETIME: Duration = Duration::from_secs(30 * 24 * 60 * 60);

pub(super) fn is_temporary(certificate: &Certificate) -> bool {
    (certificate.kind, certificate.role) == (CertificateKind::Passport, Role::Worker)
        && certificate.until_unix_ms == until(certificate.issued_unix_ms, LIFETIME)
}

impl Record {
    pub(super) fn is_temporary(&self) -> bool {
        !self.is_revoked && self.certificate.as_ref().is_some_and(is_temporary)
    }
}

impl Certificates {
    /// Returns the names of the temporary workers in this node's copy of the records.
    #[doc(hidden)]
    #[must_use]
    pub fn temporary_workers(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.registry.temporary.subscribe()
    }

    /// Deletes the record of a temporary worker. Returns whether `name` was one.
    ///
    /// # Errors
    /// Returns [`CertificateChangeError`] if the deletion cannot be committed.
    #[doc(hidden)]
    pub async fn forget_temporary(&self, name: &NodeId) -> Result<bool, CertificateChangeError> {
        if !self.registry.temporary.borrow().contains(name) {
            return Ok(false);
        }
        let name = name.as_str();
        let write = || match self.current(name) {
            (Some(record), revision) if record.is_temporary() => {
                Ok((Write::new().if_revision(PASSPORTS, name, revision).delete(PASSPORTS, name), true))
            }
            _ => Ok((Write::new(), false)),
        };
        self.records.update(write).await
    }
}
