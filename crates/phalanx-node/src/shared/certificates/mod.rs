//! Certificates of operators and workers. Any control node can issue or revoke one, and all of them know
//! which are valid.
//!
//! `record` holds the validation rules, `registry` the local copy of the table, and `issuer` the task that
//! issues workers' certificates.

mod issuer;
mod record;
mod registry;
mod token;

use std::sync::Arc;
use std::time::Duration;

use phalanx_base::NodeId;
use phalanx_metadata::{Key, Rule};
use phalanx_transport::{
    Certificate, CertificateError, CertificateKind, Credential, Endpoint, Permissions, SignedCertificate,
};

use super::metadata::{MetadataHandle, SetError};
use super::tables::{TableSpec, table};
pub(crate) use issuer::Issuer;
pub use record::CertificateStatus;
use record::{InvalidReason, RENEWAL_GRACE_MS, Record};
pub use registry::CertificateRegistry;
pub(crate) use registry::{CERTIFICATE_INVALID, LinkRegistration};
pub use token::OperatorToken;

/// The table of certificate records, with one for each name that has had a certificate or was revoked. The
/// last writer wins.
pub(crate) const TABLE: TableSpec = ("passports", Rule::LastWriter);

/// The lifetime of an operator's certificate.
const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// The maximum number of certificate records: twice the number of workers in a large cluster. Every control
/// node keeps them all in memory, at about 200 bytes each.
const RECORDS_MAX: usize = 100_000;

/// An error issuing, revoking or checking a certificate or token. Nothing has changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CertificateChangeError {
    /// The certificate could not be signed.
    #[error(transparent)]
    Passport(#[from] CertificateError),
    /// The invitation or token is not valid. The text says why.
    #[error("{0}")]
    #[non_exhaustive]
    Void(String),
    /// This node could not write the record to the cluster metadata.
    #[error("cannot save the certificate record: {0}")]
    #[non_exhaustive]
    NotWritten(String),
}

impl From<SetError> for CertificateChangeError {
    fn from(error: SetError) -> Self {
        Self::NotWritten(error.to_string())
    }
}

/// A handle for issuing and revoking a cluster's certificates and tokens, from `Control::certificates`. Cheap
/// to clone.
///
/// # Examples
///
/// ```
/// # use phalanx_base::NodeId;
/// # async fn example(certificates: phalanx_node::Certificates) -> Result<(), Box<dyn std::error::Error>> {
/// // Revoke the access of an operator who has left the team.
/// certificates.revoke(&NodeId::new("alice")?).await?;
///
/// for status in certificates.list() {
///     println!("{}: revoked = {}", status.name, status.is_revoked);
/// }
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Certificates {
    cluster: String,
    credential: Credential,
    metadata: MetadataHandle,
    registry: Arc<CertificateRegistry>,
}

impl Certificates {
    /// The maximum lifetime of an invitation: one day. A shorter lifetime limits the risk if the invitation
    /// leaks.
    pub const INVITATION_LIFE_MAX: Duration = Duration::from_secs(24 * 60 * 60);

    pub(crate) fn new(
        cluster: &str,
        endpoint: &Endpoint,
        metadata: MetadataHandle,
        registry: Arc<CertificateRegistry>,
    ) -> Self {
        Self { cluster: cluster.to_owned(), credential: endpoint.credential().clone(), metadata, registry }
    }

    /// Signs a single-use invitation that the operator `name` can exchange for a certificate with the given
    /// permissions. `key` is the invitation's public key. No node stores the invitation.
    ///
    /// # Errors
    /// Returns [`CertificateChangeError`] if a worker holds the name or signing fails.
    pub fn invite(
        &self,
        name: &NodeId,
        permissions: Permissions,
        key: [u8; 32],
        life: Duration,
    ) -> Result<SignedCertificate, CertificateChangeError> {
        self.sign(Certificate::of_operator(CertificateKind::Invitation, name.clone(), key, permissions), life)
    }

    /// Signs a single-use invitation that the worker `name` can exchange for a certificate for its own key.
    /// Once it is used, no worker can join under this name with the shared worker key.
    ///
    /// # Errors
    /// Returns [`CertificateChangeError`] if an operator holds the name or signing fails.
    pub fn invite_worker(
        &self,
        name: &NodeId,
        key: [u8; 32],
        life: Duration,
    ) -> Result<SignedCertificate, CertificateChangeError> {
        self.sign(Certificate::of_worker(CertificateKind::Invitation, name.clone(), key), life)
    }

    fn sign(
        &self,
        invitation: Certificate,
        life: Duration,
    ) -> Result<SignedCertificate, CertificateChangeError> {
        let ((now, _), record) = (self.registry.time(), self.registry.record(invitation.name.as_str()));
        if let Some(role) = record.as_ref().and_then(Record::holder).filter(|role| *role != invitation.role) {
            let message = format!(
                "the name belongs to an existing {role}; choose another name, or revoke this one first"
            );
            return Err(CertificateChangeError::NotWritten(message));
        }
        let issued = Record::next_after(record.as_ref(), now);
        let invitation = invitation.issued(issued, until(issued, life.min(Self::INVITATION_LIFE_MAX)));
        Ok(self.credential.issue(&self.cluster, &invitation)?)
    }

    /// Exchanges an operator's invitation for a certificate for the public key `key`. The invitation is
    /// invalid afterwards.
    ///
    /// # Errors
    /// Returns [`CertificateChangeError`] if the invitation is not valid, or the certificate cannot be signed or
    /// recorded.
    pub async fn enrol(
        &self,
        invitation: &Certificate,
        key: [u8; 32],
    ) -> Result<SignedCertificate, CertificateChangeError> {
        if invitation.kind != CertificateKind::Invitation {
            return Err(CertificateChangeError::Void(
                "this login already has a certificate; only an invitation can be exchanged for one"
                    .to_owned(),
            ));
        }
        let Some(permissions) = invitation.rights.clone() else {
            return Err(CertificateError::Malformed.into());
        };
        // Another control node may have accepted the invitation already.
        self.metadata.wait_caught_up().await;
        let invalid = |invalid: InvalidReason| CertificateChangeError::Void(invalid.explain(invitation));
        self.registry.check(invitation).map_err(invalid)?;
        let name = &invitation.name;
        self.ensure_capacity(name).await?;
        let former = self.registry.record(name.as_str());
        let (now, _) = self.registry.time();
        let issued =
            Record::next_after(former.as_ref(), now).max(invitation.issued_unix_ms.saturating_add(1));
        let certificate = Certificate::of_operator(CertificateKind::Passport, name.clone(), key, permissions);
        let certificate = certificate.issued(issued, until(issued, CERTIFICATE_LIFETIME));
        // During a secret rotation, sign with the key that signed the invitation, because the operator trusts
        // no other.
        let known = self.registry.secret_of(invitation).and_then(|secret| self.credential.of_secret(&secret));
        let signed = known.as_ref().unwrap_or(&self.credential).issue(&self.cluster, &certificate)?;
        self.write(name, &Record::new(certificate)).await?;
        Ok(signed)
    }

    /// Revokes all certificates, invitations and tokens issued to `name`. Each control node closes the
    /// holder's links as soon as it learns of this; a partitioned node does so when it reconnects.
    ///
    /// # Errors
    /// Returns [`CertificateChangeError`] if the revocation cannot be recorded.
    pub async fn revoke(&self, name: &NodeId) -> Result<(), CertificateChangeError> {
        self.ensure_capacity(name).await?;
        let (now, _) = self.registry.time();
        let life_ms = milliseconds(issuer::CERTIFICATE_LIFETIME).saturating_add(RENEWAL_GRACE_MS);
        let record = Record::revoked(self.registry.record(name.as_str()), now, life_ms);
        self.write(name, &record).await
    }

    /// Returns the status of every name that has had a certificate or was revoked, sorted by name.
    #[must_use]
    pub fn list(&self) -> Vec<CertificateStatus> {
        let status = |(name, record): (String, Record)| {
            let (certificate, is_revoked) = (record.certificate, record.is_revoked);
            Some(CertificateStatus { name: NodeId::new(&name).ok()?, passport: certificate, is_revoked })
        };
        self.registry.records().into_iter().filter_map(status).collect()
    }

    /// Returns the public key with which operators authenticate the control nodes.
    #[must_use]
    pub fn control_public(&self) -> [u8; 32] {
        self.credential.present_public()
    }

    async fn write(&self, name: &NodeId, record: &Record) -> Result<(), CertificateChangeError> {
        Ok(self.metadata.set(key_of(name), record.encode().into()).await?)
    }

    /// Removes expired records, and fails if the table has no capacity for `name`. A name that already has a
    /// record always fits.
    async fn ensure_capacity(&self, name: &NodeId) -> Result<(), CertificateChangeError> {
        let (count, expired) = self.registry.usage();
        for old in expired.iter().filter_map(|old| NodeId::new(old).ok()) {
            self.metadata.remove(key_of(&old)).await?;
        }
        if count >= RECORDS_MAX && self.registry.record(name.as_str()).is_none() && expired.is_empty() {
            let message = format!(
                "the limit of {RECORDS_MAX} names with certificates is reached; wait until some expire"
            );
            return Err(CertificateChangeError::NotWritten(message));
        }
        Ok(())
    }
}

fn key_of(name: &NodeId) -> Key {
    Key::of_node(table(TABLE.0), name)
}

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn until(issued: u64, life: Duration) -> u64 {
    issued.saturating_add(milliseconds(life))
}
