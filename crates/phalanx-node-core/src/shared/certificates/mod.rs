//! Certificates of operators and workers. Any control node can issue or revoke one, and all of them know
//! which are valid.
//!
//! `record` holds the validation rules, `registry` the local copy of the tables, `issued` the records of tokens
//! and invitations, `issuer` the task that issues workers' certificates, and `renewal` the renewal of operators' ones.

mod adoption;
mod delegation;
mod horizon;
mod issued;
mod issuer;
mod join_token;
mod record;
mod registry;
mod renewal;
mod revocations;
mod temporary;
#[cfg(test)]
mod tests;
mod token;
mod users;

/// The items that the crate exports.
pub(crate) mod public {
    pub use super::issued::{CredentialState, CredentialStatus};
    pub use super::record::CertificateStatus;
    pub use super::token::OperatorToken;
    pub use super::{CertificateChangeError, Certificates};
}

use std::sync::Arc;
use std::time::Duration;

use phalanx_base::NodeId;
use phalanx_consensus::internal::StateFault;
use phalanx_transport::{
    Certificate, CertificateError, CertificateKind, Credential, Permissions, SignedCertificate,
};

use super::metadata::{MetadataHandle, SetError};
use super::records::{RecordError, RecordTable, Records, Write};
use crate::setup::NodeContext;
pub(crate) use adoption::{ADOPTED, AdoptionObserver};
pub(crate) use issuer::Issuer;
use record::{CertificateStatus, InvalidReason, Record, Terms};
pub use record::{invitation_flags, permission_flags};
pub use registry::CertificateRegistry;
pub(crate) use registry::RevocationObserver;
pub use renewal::LOGIN_TERMS;
pub(crate) use revocations::GOSSIPED;
use token::OperatorToken;

/// The certificate records, with one for each name that has had a certificate or was revoked.
pub(crate) const PASSPORTS: RecordTable = RecordTable::new("passports");

/// The revocations of names, tokens and invitations.
pub(crate) const REVOCATIONS: RecordTable = RecordTable::new("revocations");

/// The records of tokens and invitations, by ID.
pub(crate) const CREDENTIALS: RecordTable = RecordTable::new("credentials");

/// The user of each login that is assigned to one.
pub(crate) const USERS: RecordTable = RecordTable::new("users");

/// The maximum number of records that one write prunes or repairs.
const CHANGES_MAX: usize = 32;

/// The lifetime of an operator's certificate.
const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// The maximum number of certificate records: twice the number of workers in a large cluster. Every control
/// node keeps them all in memory, at about 200 bytes each.
const RECORDS_MAX: usize = 100_000;

/// An error issuing, revoking or checking a certificate or token. Nothing has changed, unless the message
/// says that the outcome is unknown.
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
    /// This node could not write the record to the cluster state.
    #[error("cannot save the certificate record: {0}")]
    #[non_exhaustive]
    NotWritten(String),
    /// This node has never caught up with the cluster state, so it cannot check credentials. Retry later.
    #[error(
        "this control node has not caught up with the cluster state, so it cannot check credentials yet; \
         try again, or connect to another control node"
    )]
    NotCaughtUp,
}

impl CertificateChangeError {
    #[doc(hidden)]
    #[must_use]
    pub fn state_fault(&self) -> Option<StateFault> {
        match self {
            Self::NotWritten(text) => StateFault::in_text(text),
            _ => None,
        }
    }
}

impl InvalidReason {
    fn into_error(self, certificate: &Certificate) -> CertificateChangeError {
        CertificateChangeError::Void(self.explain(certificate))
    }
}

#[doc(hidden)]
impl From<RecordError> for CertificateChangeError {
    fn from(error: RecordError) -> Self {
        Self::NotWritten(error.to_string())
    }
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
/// # async fn example(certificates: phalanx_node_core::Certificates) -> Result<(), Box<dyn std::error::Error>> {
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
    records: Records,
    registry: Arc<CertificateRegistry>,
}

phalanx_base::opaque_debug!(Certificates);

impl Certificates {
    /// The maximum lifetime of an invitation: one day. A shorter lifetime limits the risk if the invitation
    /// leaks.
    pub const INVITATION_LIFE_MAX: Duration = Duration::from_secs(24 * 60 * 60);

    pub(crate) fn new(
        node: &NodeContext,
        metadata: MetadataHandle,
        records: Records,
        registry: Arc<CertificateRegistry>,
    ) -> Self {
        let credential = node.endpoint.credential().clone();
        Self { cluster: node.cluster.clone(), credential, metadata, records, registry }
    }

    /// Signs a single-use invitation that the operator `name` can exchange for a certificate with the given
    /// permissions. `key` is the invitation's public key.
    ///
    /// The invitation is not recorded. Prefer [`issue_invitation`](Self::issue_invitation).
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
    /// The invitation is not recorded. Prefer [`issue_invitation`](Self::issue_invitation).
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
        let issued = Record::next_after(record.as_ref(), now);
        Ok(self.sign_invitation(invitation, record.as_ref(), issued, life)?.1)
    }

    /// Dates and signs an invitation. `record` is the certificate record of its name.
    fn sign_invitation(
        &self,
        invitation: Certificate,
        record: Option<&Record>,
        issued: u64,
        life: Duration,
    ) -> Result<(Certificate, SignedCertificate), CertificateChangeError> {
        if let Some(role) = record.and_then(Record::holder).filter(|role| *role != invitation.role) {
            let message = format!(
                "the name belongs to an existing {role}; choose another name, or revoke this one first"
            );
            return Err(CertificateChangeError::NotWritten(message));
        }
        let is_join_token = invitation.kind == CertificateKind::JoinToken;
        let life_max = if is_join_token { Self::TOKEN_LIFE_MAX } else { Self::INVITATION_LIFE_MAX };
        let invitation = invitation.issued(issued, self.until(life.min(life_max)));
        let signed = self.credential.issue(&self.cluster, &invitation)?;
        Ok((invitation, signed))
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
        if invitation.kind == CertificateKind::JoinToken {
            let message = "a join token admits only workers: pass it to `phalanx init --join`";
            return Err(CertificateChangeError::Void(message.to_owned()));
        }
        if invitation.kind != CertificateKind::Invitation {
            return Err(CertificateChangeError::Void(
                "this login already has a certificate; only an invitation can be exchanged for one"
                    .to_owned(),
            ));
        }
        let Some(permissions) = invitation.rights.clone() else {
            return Err(CertificateError::Malformed.into());
        };
        let name = &invitation.name;
        let signer = self.signer_for(invitation);
        let write = || {
            let ((former, revision), (now, _)) = (self.current(name.as_str()), self.registry.time());
            // The registry can lag behind the revision on which the write is conditional, so check both.
            let verdict = record::validate(former.as_ref(), invitation, None);
            self.validate_invitation(invitation)
                .and(verdict)
                .map_err(|reason| reason.into_error(invitation))?;
            let issued =
                Record::next_after(former.as_ref(), now).max(invitation.issued_unix_ms.saturating_add(1));
            let certificate =
                Certificate::of_operator(CertificateKind::Passport, name.clone(), key, permissions.clone());
            let (lifetime, renewal) = self.login_terms(invitation);
            let certificate = certificate.issued(issued, self.until(lifetime));
            let signed = signer.issue(&self.cluster, &certificate)?;
            let origin = self.origin_of(invitation, signer.present_public());
            let terms = Terms { renewal, is_used_late: false };
            let record = Record { origin, terms, ..Record::new(certificate) };
            let write = self.prune_records(name.as_str())?.if_revision(PASSPORTS, name.as_str(), revision);
            Ok::<_, CertificateChangeError>((write.put(PASSPORTS, name.as_str(), record.encode()), signed))
        };
        self.records.update(write).await
    }

    /// Returns the credential that signs for the holder of `presented`. During a secret rotation, that is the one which
    /// the holder trusts.
    fn signer_for(&self, presented: &Certificate) -> Credential {
        let trusted =
            self.registry.secret_of(presented).and_then(|secret| self.credential.of_secret(&secret));
        trusted.unwrap_or_else(|| self.credential.clone())
    }

    /// Revokes all certificates, invitations and tokens issued to `name`. Each control node closes the
    /// holder's links as soon as it learns of this; a partitioned node does so when it reconnects.
    ///
    /// # Errors
    /// Returns [`CertificateChangeError`] if the revocation cannot be recorded.
    pub async fn revoke(&self, name: &NodeId) -> Result<(), CertificateChangeError> {
        let write = || {
            let (former, revision) = self.current(name.as_str());
            let former = former.filter(|former| *former != Record::unreadable());
            // The clock of the node that issued a credential may have been ahead.
            let since =
                Record::next_after(former.as_ref(), self.registry.time().0).max(self.latest_issue(name));
            let (name, record) = (name.as_str(), Record::revoked(former, since));
            let write =
                Write::new().if_revision(PASSPORTS, name, revision).put(PASSPORTS, name, record.encode());
            let write = write.put(REVOCATIONS, &revocations::key_of_name(name, since), revocations::VALUE);
            Ok::<_, CertificateChangeError>((write, since))
        };
        let mut since = self.records.update(write).await?;
        // Also cover a credential that was recorded while the revocation was in flight.
        if self.latest_issue(name) > since {
            since = self.records.update(write).await?;
        }
        self.publish(&revocations::key_of_name(name.as_str(), since)).await;
        Ok(())
    }

    /// Returns the status of every name that has had a certificate or was revoked, sorted by name.
    #[must_use]
    pub fn list(&self) -> Vec<CertificateStatus> {
        let status = |(name, record): (String, Record)| {
            Some(CertificateStatus {
                name: NodeId::new(&name).ok()?,
                passport: record.certificate,
                is_revoked: record.is_revoked,
                issuer: record.origin.issuer,
                signed_by: record.origin.secret,
                is_locked_out: record.origin.secret.is_some_and(|secret| self.is_retired(&secret)),
            })
        };
        self.registry.records_with_adopted().into_iter().filter_map(status).collect()
    }

    /// Returns the public key with which operators authenticate the control nodes.
    #[must_use]
    pub fn control_public(&self) -> [u8; 32] {
        self.credential.present_public()
    }

    /// Returns the end of a lifetime that starts now. The time of issue can be much later than now, because it
    /// must follow the name's last revocation.
    fn until(&self, life: Duration) -> u64 {
        until(self.registry.time().0, life)
    }

    fn is_retired(&self, secret: &[u8; 32]) -> bool {
        self.credential.of_secret(secret).is_none()
    }

    /// Returns the stored certificate record of a name, and its revision.
    fn stored(&self, name: &str) -> (Option<Record>, Option<u64>) {
        self.records
            .get(PASSPORTS, name)
            .map(|stored| (Record::decode(&stored.value), stored.revision))
            .unzip()
    }

    /// Like [`stored`](Self::stored), but with the revocations applied.
    fn current(&self, name: &str) -> (Option<Record>, Option<u64>) {
        let (record, revision) = self.stored(name);
        (self.registry.with_revocations(name, record), revision)
    }

    /// Returns a write that removes expired certificate records. Fails if the table has no capacity for
    /// `name`. A name that already has a record always fits.
    fn prune_records(&self, name: &str) -> Result<Write, CertificateChangeError> {
        let (count, expired) = self.registry.usage();
        let horizon = self.registry.prune_horizon(count >= RECORDS_MAX);
        if count >= RECORDS_MAX && self.registry.record(name).is_none() && expired.is_empty() {
            let message = format!(
                "the limit of {RECORDS_MAX} names with certificates is reached; wait until some expire"
            );
            return Err(CertificateChangeError::NotWritten(message));
        }
        let mut write = Write::new();
        for old in expired.iter().filter(|old| *old != name).take(CHANGES_MAX) {
            let (record, revision) = self.current(old);
            if record.is_some_and(|record| record.is_expired(horizon)) {
                write = write.if_revision(PASSPORTS, old, revision).delete(PASSPORTS, old);
            }
        }
        Ok(write)
    }
}

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn until(issued: u64, life: Duration) -> u64 {
    issued.saturating_add(milliseconds(life))
}
