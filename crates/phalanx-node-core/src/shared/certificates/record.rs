//! The certificate record of a name, and the validation rules based on it. Nothing here reads a clock.

use bytes::Bytes;
use phalanx_base::{NodeId, Role};
use phalanx_transport::{Certificate, CertificateKind, Permissions};
use serde::{Deserialize, Serialize};

use super::temporary::is_temporary;
use crate::compat::{JOIN_TOKEN, REVOKED, invite_command};

/// The format version of a stored record. A released format never changes; a new one gets a new number.
const FORMAT: u8 = 1;

/// How long a newly issued certificate is accepted even if the certificate table lists a different one. The
/// new certificate's record may not have been replicated to this node yet.
const REPLICATION_GRACE_MS: u64 = 60_000;

/// How long a record is kept after its certificate, token or invitation expires, to allow for clock skew.
pub(super) const KEPT_MS: u64 = DAY_MS;

pub(super) const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

/// The age at which a worker's certificate is renewed. At this age most of the certificate's lifetime
/// remains, in case the worker then goes offline for a long time. Renewals are still rare enough that ten
/// thousand workers cause only one write per minute.
const RENEWED_AFTER_MS: u64 = 7 * DAY_MS;

/// How long after expiry a worker's certificate can still be renewed unless it was revoked. The period is
/// long because clusters are sometimes switched off for months.
const RENEWAL_GRACE_MS: u64 = 90 * DAY_MS;

/// The replicated record of the certificates issued to one name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    /// Any credential that was issued to this name before this time, in milliseconds since the Unix epoch, is
    /// invalid.
    pub(super) since_unix_ms: u64,
    /// Whether the certificate holder's name is revoked. If so, a certificate or invitation issued exactly at
    /// `since_unix_ms` is invalid too, not only earlier ones.
    pub(super) is_revoked: bool,
    /// The name's latest certificate.
    pub(super) certificate: Option<Certificate>,
    /// The time until which this record is needed.
    pub(super) until_unix_ms: u64,
    /// How the name got its certificate. This is encoded after the other fields, where version 0.1.12 ignores it.
    #[serde(skip)]
    pub(super) origin: Origin,
    /// The renewal state of a login. This is encoded after `origin`, where version 0.1.14 ignores it.
    #[serde(skip)]
    pub(super) terms: Terms,
}

/// Whether an operator's login renews itself.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Renewal {
    /// A version without renewals issued the certificate or its invitation, or was a member of the cluster then. No admin has
    /// allowed or refused renewals since, and the login is not renewed.
    #[default]
    Undecided,
    Allowed,
    /// The login is not renewed, because its invitation set a lifetime or an admin has turned renewals off. Its expiry is
    /// intended, so it is not reported as a problem.
    Refused,
}

/// Whether an operator's certificate is renewed, and whether it is still in use as its expiry approaches.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Terms {
    pub(super) renewal: Renewal,
    /// Whether the certificate was presented shortly before it expires, and has not been renewed since.
    pub(super) is_used_late: bool,
}

/// How a name got its certificate. Empty in a record that 0.1.12 wrote.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Origin {
    /// The public key of the secret that signed the latest certificate.
    pub(super) secret: Option<[u8; 32]>,
    /// The ID of the invitation, and a time in Unix milliseconds. A revocation of the name at or after that time also
    /// revokes the invitation, and with it the certificate.
    pub(super) invitation: Option<(String, u64)>,
    /// Who issued the invitation, if it was recorded.
    pub(super) issuer: Option<String>,
    /// If the holder issued the invitation to itself, the IDs of the invitations from which its earlier logins came, oldest
    /// first. Revoking one of them also revokes this certificate.
    pub(super) ancestors: Vec<String>,
}

impl Origin {
    /// Returns the IDs of the invitations whose revocation revokes the certificate, oldest first.
    pub(super) fn invitations(&self) -> impl Iterator<Item = &String> {
        self.ancestors.iter().chain(self.invitation.as_ref().map(|(id, _)| id))
    }
}

/// The reason why a certificate, invitation or token is not valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidReason {
    #[error("{REVOKED}")]
    Revoked,
    #[error("was already used")]
    Used,
    #[error("was replaced by a later one")]
    Replaced,
    #[error("has expired")]
    Expired,
    #[error("was forgotten")]
    Forgotten,
    #[error("is not in the snapshot from which the cluster was restored")]
    NotRestored,
}

impl InvalidReason {
    /// Returns a message for the certificate's holder that says what to do.
    pub(crate) fn explain(self, certificate: &Certificate) -> String {
        if certificate.kind == CertificateKind::JoinToken {
            return format!(
                "{JOIN_TOKEN}{self}; ask an operator with the admin role to run `phalanx invite workers`"
            );
        }
        if is_temporary(certificate) {
            return format!(
                "the certificate of the temporary worker {} {self}; start another",
                certificate.name
            );
        }
        let (name, kind, role) = (&certificate.name, kind(certificate), certificate.role);
        let command = invite_command(role, name, &invitation_flags(certificate));
        format!("the {kind} of {name} {self}; ask an operator with the admin role to run {command}")
    }
}

/// Returns the flags of `phalanx invite` that give the holder of a certificate the same permissions again.
#[must_use]
pub fn invitation_flags(certificate: &Certificate) -> String {
    certificate.rights.as_ref().map_or_else(|| "--out FILE".to_owned(), permission_flags)
}

/// Returns the flags of `phalanx invite operator` that give `permissions`.
#[must_use]
pub fn permission_flags(permissions: &Permissions) -> String {
    // A class such as `secret:db*` must not be expanded by the shell.
    let classes = permissions.classes().map_or_else(String::new, |classes| {
        let list = Vec::from_iter(classes.iter().map(String::as_str)).join(",");
        format!(" --classes '{}'", list.replace('\'', r"'\''"))
    });
    format!("--role {}{classes} --out FILE", permissions.right())
}

fn kind(certificate: &Certificate) -> &'static str {
    match certificate.kind {
        CertificateKind::Invitation => "invitation",
        _ => "certificate",
    }
}

impl Record {
    /// Creates the record for a name whose invitation was used.
    pub(super) fn new(certificate: Certificate) -> Self {
        let grace = renewal_grace_ms(&certificate);
        let (since_unix_ms, until_unix_ms) =
            (certificate.issued_unix_ms, certificate.until_unix_ms.saturating_add(grace));
        let (certificate, origin) = (Some(certificate), Origin::default());
        Self { since_unix_ms, is_revoked: false, certificate, until_unix_ms, origin, terms: Terms::default() }
    }

    /// Returns the record after a renewal. The previous certificate stays valid, because the worker may not
    /// have received the new one.
    pub(super) fn renewed(&self, certificate: Certificate) -> Self {
        Self { since_unix_ms: self.since_unix_ms, ..Self::new(certificate) }
    }

    /// Returns whether `next` renews this record's certificate, meaning that it is for the same key.
    pub(super) fn is_renewed_by(&self, next: &Certificate) -> bool {
        let is_same =
            |former: &Certificate| former.kind == CertificateKind::Passport && former.key == next.key;
        !self.is_revoked && self.certificate.as_ref().is_some_and(is_same)
    }

    /// Returns whether a worker that presented this certificate or invitation needs a new certificate.
    pub(super) fn is_due(&self, presented: &Certificate, now: u64) -> bool {
        let is_recent = |certificate: &Certificate| {
            certificate.kind == CertificateKind::Passport
                && now < certificate.issued_unix_ms.saturating_add(RENEWED_AFTER_MS)
        };
        let is_new_invitation =
            presented.kind == CertificateKind::Invitation && presented.issued_unix_ms > self.since_unix_ms;
        is_new_invitation || !self.is_revoked && !self.certificate.as_ref().is_some_and(is_recent)
    }

    /// Returns whether an operator has revoked this certificate or invitation.
    pub(super) fn revokes(&self, certificate: &Certificate) -> bool {
        let is_renewal = self.certificate.as_ref().is_some_and(|latest| latest.key == certificate.key);
        self.is_revoked && (certificate.issued_unix_ms <= self.since_unix_ms || is_renewal)
    }

    /// Returns the role in the certificate that was issued for this name, or `None` if the name is revoked.
    pub(super) fn holder(&self) -> Option<Role> {
        self.certificate.as_ref().filter(|_| !self.is_revoked).map(|certificate| certificate.role)
    }

    /// Creates the record that revokes every credential issued to a name up to `since_unix_ms`. It never
    /// expires.
    pub(super) fn revoked(former: Option<Self>, since_unix_ms: u64) -> Self {
        let (certificate, origin) =
            former.map(|former| (former.certificate, former.origin)).unwrap_or_default();
        let terms = Terms::default();
        Self { since_unix_ms, is_revoked: true, certificate, until_unix_ms: u64::MAX, origin, terms }
    }

    /// Returns the earliest issue time that a new certificate for a name can have. `former` is the name's
    /// existing certificate record, which the new certificate must be newer than.
    pub(super) fn next_after(former: Option<&Self>, now: u64) -> u64 {
        former.map_or(now, |former| now.max(former.since_unix_ms.saturating_add(1)))
    }

    /// Returns whether all certificates that this record applies to have expired, so that the record can be
    /// removed. A revocation is never removed, because `now` may be wrong.
    pub(super) fn is_expired(&self, now: u64) -> bool {
        !self.is_revoked && self.until_unix_ms.saturating_add(KEPT_MS) < now
    }

    pub(super) fn encode(&self) -> Bytes {
        let bytes = if self.terms != Terms::default() {
            postcard::serialize_with_flavor(&(self, &self.origin, self.terms), vec![FORMAT])
        } else if self.origin == Origin::default() {
            postcard::serialize_with_flavor(self, vec![FORMAT])
        } else {
            postcard::serialize_with_flavor(&(self, &self.origin), vec![FORMAT])
        };
        bytes.expect("a record is made of numbers and strings, which always encode").into()
    }

    /// Decodes a record. If it is damaged or has a newer format, returns the substitute from [`Self::unreadable`].
    pub(super) fn decode(value: &[u8]) -> Self {
        match value.strip_prefix(&[FORMAT]).map(postcard::take_from_bytes::<Self>) {
            Some(Ok((record, rest))) => {
                let (origin, rest) = postcard::take_from_bytes(rest).unwrap_or_default();
                Self { origin, terms: postcard::from_bytes(rest).unwrap_or_default(), ..record }
            }
            _ => Self::unreadable(),
        }
    }

    /// Returns the substitute for a record that cannot be decoded. It admits no one.
    pub(super) fn unreadable() -> Self {
        Self::revoked(None, u64::MAX)
    }
}

/// Returns how long after its expiry a certificate can still be renewed.
fn renewal_grace_ms(certificate: &Certificate) -> u64 {
    match (certificate.kind, certificate.role) {
        (CertificateKind::Passport, Role::Worker) => RENEWAL_GRACE_MS,
        _ => 0,
    }
}

/// Returns whether a certificate or invitation that was issued at `issued_unix_ms` is revoked, according to
/// the record of its name. Issuing a certificate also revokes everything issued earlier for the same name.
pub(super) fn has_been_revoked(record: &Record, issued_unix_ms: u64) -> bool {
    issued_unix_ms < record.since_unix_ms || record.is_revoked && issued_unix_ms == record.since_unix_ms
}

/// Validates a certificate against its name's record. `now` is `None` if no clock can be trusted, which
/// disables the time-based checks.
pub(super) fn validate(
    record: Option<&Record>,
    certificate: &Certificate,
    now: Option<u64>,
) -> Result<(), InvalidReason> {
    let is_current = record.is_some_and(|record| {
        !record.is_revoked
            && record.certificate.as_ref().is_some_and(|current| current.key == certificate.key)
    });
    let is_invitation = certificate.kind == CertificateKind::Invitation;
    let grace = if is_current { renewal_grace_ms(certificate) } else { 0 };
    if now.is_some_and(|now| certificate.until_unix_ms.saturating_add(grace) <= now) {
        return Err(InvalidReason::Expired);
    }
    let is_settled =
        now.is_some_and(|now| now > certificate.issued_unix_ms.saturating_add(REPLICATION_GRACE_MS));
    let Some(record) = record else {
        return if is_settled && is_temporary(certificate) { Err(InvalidReason::Forgotten) } else { Ok(()) };
    };
    if record.revokes(certificate) {
        return Err(InvalidReason::Revoked);
    }
    // Two control nodes may certify a joining worker's key at once. The worker can keep either certificate,
    // whichever is recorded first.
    let has_workers_key = is_current && !is_invitation && certificate.role == Role::Worker;
    if certificate.issued_unix_ms < record.since_unix_ms && !has_workers_key {
        return Err(if is_invitation { InvalidReason::Used } else { InvalidReason::Replaced });
    }
    // Reject a certificate that the record does not list, once the record has had time to replicate. Such a certificate
    // exists if two control nodes accepted the same invitation at once, or if one accepted it while another revoked the
    // name.
    //
    // The exception is a record that still holds an invitation. A worker stores its first certificate before the cluster
    // records it, so that certificate must be accepted in the meantime.
    let is_pending = !record.is_revoked
        && record.certificate.as_ref().is_some_and(|latest| latest.kind == CertificateKind::Invitation);
    let is_other = !is_invitation && !is_current && !is_pending;
    if is_other && (is_settled || certificate.issued_unix_ms == record.since_unix_ms) {
        return Err(InvalidReason::Replaced);
    }
    Ok(())
}

/// Given the certificate record of a name, returns why a worker with that name may not use the shared worker
/// key, or `None` if it may. A record with an operator's certificate does not count, because an operator and
/// a worker can have the same name.
pub(super) fn shared_key_refused(record: &Record) -> Option<&'static str> {
    match &record.certificate {
        Some(certificate) if certificate.role != Role::Worker => None,
        _ if record.is_revoked => Some("was revoked"),
        Some(_) => Some("has a certificate, so it cannot use the shared worker key"),
        None => None,
    }
}

/// The certificate status of one operator or worker, for display.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CertificateStatus {
    /// The name of the operator or worker.
    pub name: NodeId,
    /// The name's latest certificate, or `None` if it has never used one.
    pub passport: Option<Certificate>,
    /// Whether the name has been revoked.
    pub is_revoked: bool,
    /// Who issued the invitation for the certificate, if that invitation was recorded.
    pub issuer: Option<String>,
    /// The [public key](crate::Certificates::control_public) of the secret that signed the certificate. `None`
    /// if version 0.1.12 or older issued it.
    pub signed_by: Option<[u8; 32]>,
    /// Whether the secret that signed the certificate is known to be retired.
    pub is_locked_out: bool,
}

#[cfg(test)]
mod tests {
    use phalanx_transport::{OperatorRole, Permissions};

    use super::*;

    fn certificate(kind: CertificateKind, key: u8, issued: u64) -> Certificate {
        let name = NodeId::new("night").unwrap();
        Certificate::of_operator(kind, name, [key; 32], Permissions::new(OperatorRole::Read))
            .issued(issued, 1_000_000)
    }

    #[test]
    fn invitation_is_single_use_and_revoked_name_can_be_invited_again() {
        let invitation = certificate(CertificateKind::Invitation, 1, 100);
        assert_eq!(validate(None, &invitation, Some(100)), Ok(()));
        assert_eq!(validate(None, &invitation, Some(1_000_000)), Err(InvalidReason::Expired));
        assert_eq!(
            validate(None, &invitation, None),
            Ok(()),
            "expiry must not be checked without a trusted clock"
        );
        let first = certificate(CertificateKind::Passport, 2, Record::next_after(None, 101));
        let record = Record::new(first.clone());
        assert_eq!(validate(Some(&record), &invitation, Some(102)), Err(InvalidReason::Used));
        assert_eq!(validate(Some(&record), &first, Some(900_000)), Ok(()));
        // The revoking node's clock is behind.
        let since = Record::next_after(Some(&record), 50);
        let revoked = Record::revoked(Some(record), since);
        assert_eq!(validate(Some(&revoked), &first, Some(50)), Err(InvalidReason::Revoked));
        assert_eq!(validate(Some(&revoked), &invitation, Some(50)), Err(InvalidReason::Revoked));
        let again = certificate(CertificateKind::Invitation, 3, Record::next_after(Some(&revoked), 50));
        assert_eq!(validate(Some(&revoked), &again, Some(51)), Ok(()));
        let never = Record::revoked(None, 100);
        assert_eq!(
            validate(Some(&never), &invitation, Some(101)),
            Err(InvalidReason::Revoked),
            "an unused invitation must be revocable"
        );
        assert!(!Record { until_unix_ms: 0, ..never }.is_expired(u64::MAX), "a revocation must never expire");
    }

    #[test]
    fn only_one_of_two_certificates_for_an_invitation_stays_valid() {
        let (one, other) =
            (certificate(CertificateKind::Passport, 1, 100), certificate(CertificateKind::Passport, 2, 101));
        let won = Record::new(one.clone());
        assert_eq!(validate(Some(&won), &other, Some(102)), Ok(()), "its record may still be replicating");
        assert_eq!(
            validate(Some(&won), &other, Some(102 + REPLICATION_GRACE_MS)),
            Err(InvalidReason::Replaced)
        );
        assert_eq!(validate(Some(&won), &one, Some(102 + REPLICATION_GRACE_MS)), Ok(()));
        let at_once = certificate(CertificateKind::Passport, 2, 100);
        assert_eq!(validate(Some(&won), &at_once, Some(102)), Err(InvalidReason::Replaced));
        assert_eq!(
            validate(Some(&Record::new(other.clone())), &one, Some(102)),
            Err(InvalidReason::Replaced)
        );
        // While it was being issued, another node with a slow clock revoked the name.
        let revoked = Record::revoked(None, 50);
        assert_eq!(validate(Some(&revoked), &other, Some(102)), Ok(()));
        assert_eq!(
            validate(Some(&revoked), &other, Some(102 + REPLICATION_GRACE_MS)),
            Err(InvalidReason::Replaced)
        );
    }

    fn of_worker(kind: CertificateKind, key: u8, issued: u64) -> Certificate {
        let name = NodeId::new("camera-7").unwrap();
        Certificate::of_worker(kind, name, [key; 32]).issued(issued, issued + 90 * DAY_MS)
    }

    #[test]
    fn worker_gets_certificate_for_invitation_and_weekly_renewals() {
        let invitation = of_worker(CertificateKind::Invitation, 1, 100);
        let claimed = Record::new(invitation.clone());
        assert!(claimed.is_due(&invitation, 101));
        let first = of_worker(CertificateKind::Passport, 2, 101);
        let record = Record::new(first.clone());
        assert_eq!(validate(Some(&record), &invitation, Some(102)), Err(InvalidReason::Used));
        assert!(!record.is_due(&first, 101 + RENEWED_AFTER_MS - 1));
        assert!(record.is_due(&first, 101 + RENEWED_AFTER_MS));
        // The link on which the worker presented its invitation is still open.
        assert!(!record.is_due(&invitation, 102) && record.is_due(&invitation, 101 + RENEWED_AFTER_MS));
        let second = of_worker(CertificateKind::Passport, 2, 101 + RENEWED_AFTER_MS);
        assert!(record.is_renewed_by(&second));
        let renewed = record.renewed(second.clone());
        let now = Some(second.issued_unix_ms + 2 * REPLICATION_GRACE_MS);
        for certificate in [&first, &second] {
            assert_eq!(
                validate(Some(&renewed), certificate, now),
                Ok(()),
                "the worker may not have received the renewal"
            );
        }
        let again = of_worker(CertificateKind::Invitation, 3, Record::next_after(Some(&renewed), 0));
        assert!(renewed.is_due(&again, 102), "a worker that was invited again needs a new certificate");
    }

    #[test]
    fn expired_worker_certificate_is_accepted_in_grace_period_unless_revoked() {
        let certificate = of_worker(CertificateKind::Passport, 2, 0);
        let (record, end) = (Record::new(certificate.clone()), certificate.until_unix_ms);
        assert_eq!(validate(Some(&record), &certificate, Some(end + RENEWAL_GRACE_MS - 1)), Ok(()));
        assert!(!record.is_expired(end + RENEWAL_GRACE_MS), "the record must outlast the grace period");
        assert_eq!(
            validate(Some(&record), &certificate, Some(end + RENEWAL_GRACE_MS)),
            Err(InvalidReason::Expired)
        );
        assert_eq!(validate(None, &certificate, Some(end)), Err(InvalidReason::Expired));
        let revoked = Record::revoked(Some(record), 1);
        assert_eq!(validate(Some(&revoked), &certificate, Some(end - 1)), Err(InvalidReason::Revoked));
        assert_eq!(validate(Some(&revoked), &certificate, Some(end)), Err(InvalidReason::Expired));
        assert!(!revoked.is_due(&certificate, end));
    }

    #[test]
    fn concurrent_certificates_for_one_worker_key_are_both_valid() {
        let [earlier, later] = [101, 102].map(|issued| of_worker(CertificateKind::Passport, 2, issued));
        let check = |record: &Record, certificate| validate(Some(record), certificate, Some(DAY_MS));
        let record = Record::new(later.clone()).renewed(earlier.clone());
        assert_eq!([check(&record, &earlier), check(&record, &later)], [Ok(()); 2]);
        assert_eq!(check(&Record::revoked(Some(record), 103), &earlier), Err(InvalidReason::Revoked));
        for kind in [CertificateKind::Invitation, CertificateKind::Passport] {
            assert_eq!(check(&Record::new(of_worker(kind, 3, 103)), &earlier), Err(InvalidReason::Replaced));
        }
    }

    #[test]
    fn first_worker_certificate_is_valid_until_it_is_recorded() {
        let claimed = Record::new(of_worker(CertificateKind::Invitation, 1, 100));
        let stored = of_worker(CertificateKind::Passport, 2, 101);
        assert_eq!(validate(Some(&claimed), &stored, Some(10 * REPLICATION_GRACE_MS)), Ok(()));
        assert!(claimed.is_due(&stored, 102));
    }

    #[test]
    fn shared_key_is_rejected_for_invited_or_revoked_workers() {
        let of_operator = Record::new(certificate(CertificateKind::Passport, 1, 100));
        assert_eq!(shared_key_refused(&of_operator), None, "an operator may have the name of a worker");
        assert!(shared_key_refused(&Record::new(of_worker(CertificateKind::Invitation, 1, 100))).is_some());
        assert!(shared_key_refused(&Record::revoked(None, 100)).is_some());
        assert_eq!(shared_key_refused(&Record::revoked(Some(of_operator), 100)), None);
    }

    #[test]
    fn token_is_valid_until_name_is_revoked_or_gets_new_certificate() {
        let revoked = Record::revoked(None, 100);
        let issued = [99, 100, 101].map(|issued| has_been_revoked(&revoked, issued));
        assert_eq!(issued, [true, true, false]);
        let later = Record::new(certificate(CertificateKind::Passport, 1, 100));
        assert_eq!([99, 100].map(|issued| has_been_revoked(&later, issued)), [true, false]);
    }

    /// Later versions must be able to read stored records.
    #[test]
    fn record_format_is_pinned() {
        let record = Record { until_unix_ms: 301, ..Record::revoked(None, 300) };
        assert_eq!(record.encode()[..], [1, 0xac, 2, 1, 0, 0xad, 2]);
        let released = Record::new(certificate(CertificateKind::Passport, 7, 300));
        let origin = Origin { issuer: Some("a".to_owned()), ..Origin::default() };
        let complete = Record { origin, ..released.clone() };
        assert_eq!(complete.encode()[..], [&released.encode()[..], &[0, 0, 1, 1, b'a', 0]].concat());
        assert_eq!(postcard::from_bytes(&complete.encode()[1..]), Ok(released.clone()), "0.1.12 reads it");
        assert_eq!(Record::decode(&released.encode()), released);
        assert_eq!(Record::decode(&complete.encode()), complete);
        let later = Record::decode(&[2, 0]);
        let certificate = certificate(CertificateKind::Passport, 7, 300);
        assert_eq!(validate(Some(&later), &certificate, Some(1)), Err(InvalidReason::Revoked));
    }

    #[test]
    fn terms_of_a_login_follow_its_origin() {
        let released = Record::new(certificate(CertificateKind::Passport, 7, 300));
        let empty_origin = [0; 4];

        for (renewal, is_used_late, bytes) in [
            (Renewal::Undecided, true, [0, 1]),
            (Renewal::Allowed, false, [1, 0]),
            (Renewal::Refused, true, [2, 1]),
        ] {
            let record = Record { terms: Terms { renewal, is_used_late }, ..released.clone() };
            let stored = [&released.encode()[..], &empty_origin, &bytes].concat();
            assert_eq!(record.encode(), stored);
            assert_eq!(Record::decode(&stored), record);
        }
    }
}
