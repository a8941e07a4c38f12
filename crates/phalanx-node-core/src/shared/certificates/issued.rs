//! The records of issued tokens and invitations. A record holds the claims, but nothing that authenticates.

use std::time::Duration;

use bytes::Bytes;
use phalanx_base::NodeId;
use phalanx_base::sorted::SharedSort;
use phalanx_transport::{Certificate, CertificateKind, Permissions, SignedCertificate};
use serde::{Deserialize, Serialize};

use super::record::{InvalidReason, KEPT_MS, Origin, Record, Renewal};
use super::revocations::VALUE;
use super::token::OperatorToken;
use super::{
    CERTIFICATE_LIFETIME, CHANGES_MAX, CREDENTIALS, CertificateChangeError, Certificates, PASSPORTS,
    REVOCATIONS, milliseconds,
};
use crate::shared::records::Write;

/// The maximum number of recorded tokens and invitations.
const CREDENTIALS_MAX: usize = 50_000;

/// The maximum number of recorded tokens that one operator has created for themselves. Every role may create
/// them, so they must not be able to fill the table.
const OWN_TOKENS_MAX: usize = 2_000;

/// The maximum number of earlier invitations that a certificate record names. The first is always kept.
const ANCESTORS_MAX: usize = 32;

/// The claims of a token or an invitation. The variant order is the stored format: only append variants.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Claims {
    Token(OperatorToken),
    Invitation(Certificate),
}

impl Claims {
    /// Returns the ID: 16 hexadecimal digits of the hash of the claims.
    pub(super) fn id(&self) -> String {
        blake3::hash(&encode(self)).to_hex()[..16].to_owned()
    }

    /// Returns the holder's name, the time of issue and the time of expiry.
    fn common(&self) -> (&NodeId, u64, u64) {
        match self {
            Self::Token(token) => (&token.name, token.issued_unix_ms, token.until_unix_ms),
            Self::Invitation(it) => (&it.name, it.issued_unix_ms, it.until_unix_ms),
        }
    }
}

/// The stored record of a token or an invitation, under its ID. If an invitation sets the lifetime of its login, that
/// follows the record in milliseconds, where 0.1.14 ignores it. Then follows whether the lifetime is only the default, which
/// 0.1.15 ignores.
#[derive(Serialize, Deserialize)]
pub(super) struct Issued {
    claims: Claims,
    issuer: String,
    /// The public key of the secret that signed the credential.
    secret: [u8; 32],
    /// A revocation of the name at or after this time covers the credential. This is the time of issue, unless
    /// the holder is also the issuer. Then it is just after the last revocation that the issuing node knew
    /// of, because any other revocation may cover the credential with which the holder authenticated.
    basis_unix_ms: u64,
    /// The number of workers that a join token can still admit, if it has a limit.
    pub(super) uses_left: Option<u32>,
}

pub(super) fn encode(value: &impl Serialize) -> Bytes {
    postcard::to_vec(value).expect("claims are made of numbers and strings, which always encode").into()
}

/// Whether a token or an invitation is accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum CredentialState {
    /// The credential is accepted.
    Valid,
    /// The invitation, or a later one for the same name, has been exchanged for a certificate. A join token has
    /// admitted as many workers as it may.
    Used,
    /// The credential's lifetime has ended.
    Expired,
    /// The credential or its name was revoked, or a later login of the same name has replaced the token.
    Revoked,
    /// The secret that signed the credential is retired.
    LockedOut,
}

/// A recorded token or invitation, from [`Certificates::credentials`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CredentialStatus {
    /// The ID for [`Certificates::revoke_credential`]. It is not a secret.
    pub id: String,
    /// Whether this is an invitation. Otherwise it is a token.
    pub is_invitation: bool,
    /// Whether the invitation is a join token, which admits several workers.
    pub is_join_token: bool,
    /// The number of workers that a join token can still admit, if it has a limit.
    pub uses_left: Option<u32>,
    /// The name of the operator or worker.
    pub name: NodeId,
    /// The operator's permissions, or `None` for a worker's invitation.
    pub permissions: Option<Permissions>,
    /// Who issued the credential.
    pub issuer: String,
    /// The time of issue, in milliseconds since the Unix epoch.
    pub issued_unix_ms: u64,
    /// The time of expiry, in milliseconds since the Unix epoch.
    pub until_unix_ms: u64,
    /// The [public key](Certificates::control_public) of the secret that signed the credential.
    pub signed_by: [u8; 32],
    /// Whether the credential is accepted.
    pub state: CredentialState,
}

impl Certificates {
    /// Like [`invite`](Self::invite), or [`invite_worker`](Self::invite_worker) if `permissions` is `None`,
    /// but records the invitation and its `issuer`, so that it can be listed and revoked by itself.
    ///
    /// # Errors
    /// Returns [`CertificateChangeError`] if the name is held in the other role, or the invitation cannot be
    /// signed or recorded.
    pub async fn issue_invitation(
        &self,
        name: &NodeId,
        permissions: Option<Permissions>,
        key: [u8; 32],
        life: Duration,
        issuer: &str,
    ) -> Result<SignedCertificate, CertificateChangeError> {
        let (kind, holder) = (CertificateKind::Invitation, name.clone());
        let blank = match permissions {
            Some(permissions) => Certificate::of_operator(kind, holder, key, permissions),
            None => Certificate::of_worker(kind, holder, key),
        };
        self.issue_recorded(name, issuer, None, |record, issued| {
            let (invitation, signed) = self.sign_invitation(blank.clone(), record, issued, life)?;
            Ok((Claims::Invitation(invitation), signed))
        })
        .await
    }

    /// Like [`make_token`](Self::make_token), but records the token and its `issuer`, so that it can be listed
    /// and revoked by itself.
    ///
    /// # Errors
    /// Returns [`CertificateChangeError`] if the token cannot be signed or recorded.
    pub async fn issue_token(
        &self,
        name: &NodeId,
        permissions: Permissions,
        life: Duration,
        issuer: &str,
    ) -> Result<(String, OperatorToken), CertificateChangeError> {
        self.issue_recorded(name, issuer, None, |record, issued| {
            // A login must not get around its lifetime with a token.
            let is_limited = |it: &&Record| issuer == name.as_str() && it.terms.renewal == Renewal::Refused;
            let remaining = |it: &Record| it.until_unix_ms.saturating_sub(self.registry.time().0);
            let life = life.min(Duration::from_millis(record.filter(is_limited).map_or(u64::MAX, remaining)));

            let (text, token) = self.sign_token(name, permissions.clone(), issued, life)?;
            Ok((Claims::Token(token.clone()), (text, token)))
        })
        .await
    }

    /// Records the credential that `sign` creates from the name's certificate record and a time of issue.
    pub(super) async fn issue_recorded<T>(
        &self,
        name: &NodeId,
        issuer: &str,
        uses_left: Option<u32>,
        sign: impl Fn(Option<&Record>, u64) -> Result<(Claims, T), CertificateChangeError>,
    ) -> Result<T, CertificateChangeError> {
        let write = || {
            let mut write = self.prune_credentials(name, issuer)?;
            let (record, revision) = self.current(name.as_str());
            // A request that is in flight while its operator is revoked must not yield a valid credential.
            if let Ok(operator) = NodeId::new(issuer) {
                write = write.if_revision(PASSPORTS, issuer, self.stored(issuer).1);
                if self.has_only_revoked_credentials(&operator) {
                    return Err(CertificateChangeError::Void(format!("{issuer} was revoked")));
                }
            }
            let mut issued = Record::next_after(record.as_ref(), self.registry.time().0);
            let (claims, signed) = loop {
                let (claims, signed) = sign(record.as_ref(), issued)?;
                // Equal tokens from the same millisecond would share their ID.
                match issued.checked_add(1) {
                    Some(next) if self.records.get(CREDENTIALS, &claims.id()).is_some() => issued = next,
                    _ => break (claims, signed),
                }
            };
            let id = claims.id();
            let basis_unix_ms = if issuer == name.as_str() {
                self.registry.revoked_at(issuer).map_or(0, |at| at.saturating_add(1))
            } else {
                issued
            };
            let (issuer, secret) = (issuer.to_owned(), self.control_public());
            let value = encode(&Issued { claims, issuer, secret, basis_unix_ms, uses_left });
            let write = write.if_revision(PASSPORTS, name.as_str(), revision);
            Ok((write.if_revision(CREDENTIALS, &id, None).put(CREDENTIALS, &id, value), signed))
        };
        self.records.update(write).await
    }

    fn has_only_revoked_credentials(&self, name: &NodeId) -> bool {
        self.current(name.as_str()).0.filter(|record| record.is_revoked).is_some_and(|record| {
            let latest = self.issued_to(name).map(|issued| issued.basis_unix_ms).max();
            latest.map_or(record.certificate.is_some(), |latest| latest <= record.since_unix_ms)
        })
    }

    pub(super) fn validate_token(&self, token: &OperatorToken) -> Result<(), InvalidReason> {
        self.registry.check_token(token)?;

        let claims = Claims::Token(token.clone());
        if self.registry.is_orphaned(token) && self.recorded(&claims.id()).is_none() {
            return Err(InvalidReason::NotRestored);
        }
        self.check_basis(&claims)
    }

    pub(super) fn validate_invitation(&self, invitation: &Certificate) -> Result<(), InvalidReason> {
        self.registry.check(invitation)?;
        self.check_basis(&Claims::Invitation(invitation.clone()))
    }

    /// Fails if the holder has issued the credential to itself with one that is now revoked.
    fn check_basis(&self, claims: &Claims) -> Result<(), InvalidReason> {
        let is_covered = |at| self.recorded(&claims.id()).is_some_and(|issued| issued.basis_unix_ms <= at);
        let is_revoked = self.registry.revoked_at(claims.common().0.as_str()).is_some_and(is_covered);
        if is_revoked { Err(InvalidReason::Revoked) } else { Ok(()) }
    }

    /// Returns a write that removes expired records. Fails if there is no capacity for another credential.
    fn prune_credentials(&self, name: &NodeId, issuer: &str) -> Result<Write, CertificateChangeError> {
        let (now, is_certain) = self.registry.time();
        let is_expired =
            |issued: &Issued, at| is_certain && issued.claims.common().2.saturating_add(KEPT_MS) < at;
        let (expired, kept): (Vec<_>, Vec<_>) = self.issued().partition(|(_, it)| is_expired(it, now));
        let own =
            kept.iter().filter(|(_, issued)| issued.issuer == issuer && issued.claims.common().0 == name);
        let limit = if kept.len() >= CREDENTIALS_MAX {
            format!("{CREDENTIALS_MAX} tokens and invitations")
        } else if issuer == name.as_str() && own.count() >= OWN_TOKENS_MAX {
            format!("{OWN_TOKENS_MAX} tokens of {name}")
        } else {
            let horizon = self.registry.prune_horizon(expired.len() + kept.len() >= CREDENTIALS_MAX);
            let expired = expired.iter().filter(|(_, issued)| is_expired(issued, horizon)).take(CHANGES_MAX);
            return Ok(expired.fold(Write::new(), |write, (id, _)| write.delete(CREDENTIALS, id)));
        };
        Err(CertificateChangeError::NotWritten(format!(
            "the limit of {limit} is reached; each counts until a day after it expires"
        )))
    }

    fn issued(&self) -> impl Iterator<Item = (String, Issued)> {
        let all = self.records.list(CREDENTIALS).into_iter();
        all.filter_map(|(id, stored)| Some((id, postcard::from_bytes(&stored.value).ok()?)))
    }

    fn issued_to(&self, name: &NodeId) -> impl Iterator<Item = Issued> {
        self.issued().map(|(_, issued)| issued).filter(move |issued| issued.claims.common().0 == name)
    }

    pub(super) fn recorded(&self, id: &str) -> Option<Issued> {
        postcard::from_bytes(&self.records.get(CREDENTIALS, id)?.value).ok()
    }

    /// Makes the login for the recorded invitation with the public key `key` end after `lifetime`, without renewal.
    /// Without a `lifetime`, the login has the terms of 0.1.14: it lasts 30 days, and is reported if it is in use at its end.
    ///
    /// # Errors
    /// Fails if there is no such invitation, or its record cannot be written.
    #[doc(hidden)]
    pub async fn limit_login(
        &self,
        name: &NodeId,
        key: [u8; 32],
        lifetime: Option<Duration>,
    ) -> Result<(), CertificateChangeError> {
        let write = || {
            let has_key = |it: &Issued| matches!(&it.claims, Claims::Invitation(it) if it.key == key);
            let missing =
                || CertificateChangeError::Void(format!("the invitation of {name} is not recorded"));
            let issued = self.issued_to(name).find(has_key).ok_or_else(missing)?;

            let value = match lifetime {
                Some(lifetime) => encode(&(&issued, milliseconds(lifetime))),
                None => encode(&(&issued, milliseconds(CERTIFICATE_LIFETIME), true)),
            };
            Ok((Write::new().put(CREDENTIALS, &issued.claims.id(), value), ()))
        };
        self.records.update(write).await
    }

    /// Returns the lifetime of the login for an invitation, and whether that login renews itself.
    pub(super) fn login_terms(&self, invitation: &Certificate) -> (Duration, Renewal) {
        let stored = self.records.get(CREDENTIALS, &Claims::Invitation(invitation.clone()).id());
        let value = stored.map(|it| it.value).unwrap_or_default();

        match postcard::take_from_bytes::<(Issued, u64)>(&value) {
            Ok(((_, lifetime_ms), rest)) => {
                let is_default = postcard::from_bytes(rest) == Ok(true);
                (
                    Duration::from_millis(lifetime_ms),
                    if is_default { Renewal::Undecided } else { Renewal::Refused },
                )
            }
            Err(_) => (CERTIFICATE_LIFETIME, Renewal::Allowed),
        }
    }

    /// Returns whether an admin has chosen the lifetime of any recorded invitation's login.
    pub(super) fn has_chosen_lifetimes(&self) -> bool {
        self.issued().any(|(_, issued)| match &issued.claims {
            Claims::Invitation(invitation) => self.login_terms(invitation).1 == Renewal::Refused,
            Claims::Token(_) => false,
        })
    }

    /// Returns the latest time at which a recorded credential was issued to `name`, or 0.
    pub(super) fn latest_issue(&self, name: &NodeId) -> u64 {
        self.issued_to(name).map(|issued| issued.claims.common().1).max().unwrap_or_default()
    }

    /// Returns the origin of a certificate that is exchanged for `invitation`, and signed by `secret`.
    pub(super) fn origin_of(&self, invitation: &Certificate, secret: [u8; 32]) -> Origin {
        let id = Claims::Invitation(invitation.clone()).id();
        let (issuer, basis) = self.recorded(&id).map(|issued| (issued.issuer, issued.basis_unix_ms)).unzip();
        let name = invitation.name.as_str();
        let former = self.current(name).0.filter(|it| !it.is_revoked && issuer.as_deref() == Some(name));
        let mut ancestors: Vec<_> = former.iter().flat_map(|it| it.origin.invitations()).cloned().collect();
        if ancestors.len() > ANCESTORS_MAX {
            ancestors.remove(1);
        }
        let invitation = Some((id, basis.unwrap_or(invitation.issued_unix_ms)));
        Origin { secret: Some(secret), invitation, issuer, ancestors }
    }

    /// Returns the recorded tokens and invitations in this node's copy, sorted by name and time of issue. A
    /// record is kept for at least a day after it expires.
    #[must_use]
    pub fn credentials(&self) -> Vec<CredentialStatus> {
        let mut all: Vec<_> = self.issued().map(|(id, issued)| self.status(id, issued)).collect();
        all.shared_sort_by(|one, other| {
            (&one.name, one.issued_unix_ms).cmp(&(&other.name, other.issued_unix_ms))
        });
        all
    }

    fn status(&self, id: String, issued: Issued) -> CredentialStatus {
        let Issued { claims, issuer, secret, uses_left, .. } = issued;
        let is_join_token =
            matches!(&claims, Claims::Invitation(it) if it.kind == CertificateKind::JoinToken);
        let (verdict, permissions) = match &claims {
            Claims::Token(token) => (self.validate_token(token), Some(token.rights.clone())),
            Claims::Invitation(invitation) => {
                (self.validate_invitation(invitation), invitation.rights.clone().filter(|_| !is_join_token))
            }
        };
        let state = match verdict {
            Ok(()) if self.is_retired(&secret) => CredentialState::LockedOut,
            Ok(()) if uses_left == Some(0) => CredentialState::Used,
            Ok(()) => CredentialState::Valid,
            Err(InvalidReason::Used) => CredentialState::Used,
            Err(InvalidReason::Expired | InvalidReason::Forgotten) => CredentialState::Expired,
            Err(InvalidReason::Revoked | InvalidReason::Replaced | InvalidReason::NotRestored) => {
                CredentialState::Revoked
            }
        };
        let (name, issued_unix_ms, until_unix_ms) = claims.common();
        CredentialStatus {
            id,
            is_invitation: matches!(claims, Claims::Invitation(_)),
            is_join_token,
            uses_left,
            name: name.clone(),
            permissions,
            issuer,
            issued_unix_ms,
            until_unix_ms,
            signed_by: secret,
            state,
        }
    }

    /// Revokes one recorded token or invitation, and returns whether `id` names one. Revoking a used
    /// invitation also revokes the certificate that it was exchanged for, and what that login has issued to
    /// its own name.
    ///
    /// # Errors
    /// Returns [`CertificateChangeError`] if the revocation cannot be recorded.
    pub async fn revoke_credential(&self, id: &str) -> Result<bool, CertificateChangeError> {
        let write = || {
            let exists = self.records.get(CREDENTIALS, id).is_some();
            let write = if exists { Write::new().put(REVOCATIONS, id, VALUE) } else { Write::new() };
            Ok::<_, CertificateChangeError>((write, exists))
        };
        let exists = self.records.update(write).await?;
        if exists {
            self.publish(id).await;
        }
        Ok(exists)
    }
}
