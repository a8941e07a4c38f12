//! Join tokens, each of which admits several workers.
//!
//! A join token authenticates like an operator's invitation, under a name of its own. Its holder can only
//! exchange it for the single-use invitation of a worker, so the worker itself joins like any invited one, or for
//! the certificate of a temporary worker.

use std::time::Duration;

use phalanx_base::NodeId;
use phalanx_transport::{Certificate, CertificateKind, OperatorRole, Permissions, SignedCertificate};

use super::issued::{Claims, encode};
use super::record::{InvalidReason, Origin, Record};
use super::{CREDENTIALS, CertificateChangeError, Certificates, PASSPORTS, REVOCATIONS, temporary, until};
use crate::shared::records::Write;

/// The time by which a token may outlast its requested lifetime, because its two dates are separate clock readings.
const SIGNING_SLACK: Duration = Duration::from_secs(60);

impl Certificates {
    /// Signs and records a join token for the public key `key`. The token admits at most `count` workers, or
    /// any number if that is `None`.
    ///
    /// # Errors
    /// Returns [`CertificateChangeError`] if the token cannot be signed or recorded.
    #[doc(hidden)]
    pub async fn issue_join_token(
        &self,
        key: [u8; 32],
        life: Duration,
        count: Option<u32>,
        issuer: &str,
    ) -> Result<SignedCertificate, CertificateChangeError> {
        let name = NodeId::new(&format!("join-{}", &blake3::hash(&key).to_hex()[..12]))
            .map_err(|error| CertificateChangeError::NotWritten(error.to_string()))?;
        // The format requires a role, but only a regular certificate grants one.
        let permissions = Permissions::new(OperatorRole::Read);
        let blank = Certificate::of_operator(CertificateKind::JoinToken, name.clone(), key, permissions);
        self.issue_recorded(&name, issuer, count, |record, issued| {
            let (token, signed) = self.sign_invitation(blank.clone(), record, issued, life)?;
            Ok((Claims::Invitation(token), signed))
        })
        .await
    }

    /// Exchanges a join token for an invitation of the worker `name`, with the public key `key`, and reserves
    /// the name. Repeating the call with the same key returns the same invitation.
    ///
    /// The caller must check that no node without a certificate has the name.
    ///
    /// # Errors
    /// Returns [`CertificateChangeError`] if the token is not valid, the name has or had a credential, or the
    /// invitation cannot be signed or recorded.
    #[doc(hidden)]
    pub async fn redeem_join_token(
        &self,
        token: &Certificate,
        name: &NodeId,
        key: [u8; 32],
    ) -> Result<SignedCertificate, CertificateChangeError> {
        if token.until_unix_ms > until(token.issued_unix_ms, Self::INVITATION_LIFE_MAX + SIGNING_SLACK) {
            let message =
                "a join token that lasts over 24h admits only temporary workers: use `phalanx worker`";
            return Err(CertificateChangeError::Void(message.to_owned()));
        }
        let blank = Certificate::of_worker(CertificateKind::Invitation, name.clone(), key);
        self.redeem(token, blank, Self::INVITATION_LIFE_MAX).await
    }

    /// Like [`redeem_join_token`](Self::redeem_join_token), but returns the certificate of a temporary worker.
    ///
    /// # Errors
    /// Returns [`CertificateChangeError`] in the same cases.
    #[doc(hidden)]
    pub async fn admit_temporary(
        &self,
        token: &Certificate,
        name: &NodeId,
        key: [u8; 32],
    ) -> Result<SignedCertificate, CertificateChangeError> {
        let blank = Certificate::of_worker(CertificateKind::Passport, name.clone(), key);
        self.redeem(token, blank, temporary::LIFETIME).await
    }

    async fn redeem(
        &self,
        token: &Certificate,
        blank: Certificate,
        life: Duration,
    ) -> Result<SignedCertificate, CertificateChangeError> {
        let name = &blank.name;
        if token.kind != CertificateKind::JoinToken {
            let message = "this invitation is not a join token: create one with `phalanx invite workers`";
            return Err(CertificateChangeError::Void(message.to_owned()));
        }
        // During a secret rotation, sign with the key that signed the token, because the worker trusts no other.
        let known = self.registry.secret_of(token).and_then(|secret| self.credential.of_secret(&secret));
        let signer = known.as_ref().unwrap_or(&self.credential);
        let write = || {
            self.validate_invitation(token).map_err(|reason| reason.into_error(token))?;
            if let Some(invitation) = self.check_unused(&blank)? {
                return Ok((Write::new(), signer.issue(&self.cluster, &invitation)?));
            }
            let (now, _) = self.registry.time();
            let invitation = blank.clone().issued(now, until(now, life));
            let signed = signer.issue(&self.cluster, &invitation)?;
            let origin = self.origin_of(&invitation, signer.present_public());
            let origin = Origin { issuer: Some(token.name.to_string()), ..origin };
            let record = Record { origin, ..Record::new(invitation) };
            let write = self.spend(token, self.prune_records(name.as_str())?)?;
            let write = write.if_revision(PASSPORTS, name.as_str(), None);
            Ok::<_, CertificateChangeError>((write.put(PASSPORTS, name.as_str(), record.encode()), signed))
        };
        self.records.update(write).await
    }

    /// Fails if the name has a credential or was revoked. Returns the invitation that an earlier attempt of the
    /// same request has recorded, if there is one.
    fn check_unused(
        &self,
        Certificate { name, kind, key, .. }: &Certificate,
    ) -> Result<Option<Certificate>, CertificateChangeError> {
        let is_repeated = |it: &Certificate| it.kind == *kind && it.key == *key;
        let problem = match self.current(name.as_str()).0 {
            None if self.latest_issue(name) == 0 => return Ok(None),
            Some(record) if record.is_revoked => "was revoked",
            Some(record) if record.certificate.as_ref().is_some_and(is_repeated) => {
                return Ok(record.certificate);
            }
            _ => "is taken",
        };
        Err(CertificateChangeError::Void(format!(
            "{}{problem}; choose another with --node, or ask an operator with the admin role to run {}",
            crate::compat::name_refusal(name),
            crate::compat::invite_command(phalanx_base::Role::Worker, name, "--out FILE")
        )))
    }

    /// Makes `write` count one use of `token`, and fail if the token is revoked in the meantime.
    fn spend(&self, token: &Certificate, write: Write) -> Result<Write, CertificateChangeError> {
        let (id, holder) = (Claims::Invitation(token.clone()).id(), token.name.as_str());
        // Read the revision first, so that a concurrent use fails the condition.
        let revision = self.records.get(CREDENTIALS, &id).map(|stored| stored.revision);
        let is_revoked = self.records.get(REVOCATIONS, &id).is_some() || self.stored(holder).0.is_some();
        // A token without a record, for example after a restore, could be neither counted nor revoked.
        let Some(mut issued) = self.recorded(&id).filter(|_| !is_revoked) else {
            return Err(InvalidReason::Revoked.into_error(token));
        };
        let write = write.if_revision(REVOCATIONS, &id, None).if_revision(PASSPORTS, holder, None);
        let Some(left) = issued.uses_left else { return Ok(write) };
        issued.uses_left = Some(left.checked_sub(1).ok_or_else(|| InvalidReason::Used.into_error(token))?);
        Ok(write.if_revision(CREDENTIALS, &id, revision).put(CREDENTIALS, &id, encode(&issued)))
    }
}
