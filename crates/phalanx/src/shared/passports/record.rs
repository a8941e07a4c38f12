//! The certificate record of a name, and the validation rules based on it. Nothing here reads a clock.

use phalanx_base::{NodeId, Role};
use phalanx_transport::{Passport, PassportKind};
use serde::{Deserialize, Serialize};

/// The format version of a stored record. A released format never changes; a new one gets a new number.
const FORM: u8 = 1;

/// How long after its issue a certificate is accepted although the table lists a different one, because its
/// record may still be replicating.
const ON_ITS_WAY_MS: u64 = 60_000;

/// How long a record is kept after the name's last certificate expires, to allow for clock skew.
const KEPT_MS: u64 = DAY_MS;

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

/// The age at which a worker's certificate is renewed. It leaves most of the lifetime for long absences,
/// while ten thousand workers cause only one write per minute.
const RENEWED_AFTER_MS: u64 = 7 * DAY_MS;

/// How long after expiry a worker's certificate can still be renewed unless it was revoked. Clusters are
/// sometimes switched off for months.
pub(super) const LATE_MS: u64 = 90 * DAY_MS;

/// The replicated record of the certificates issued to one name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    /// Anything issued to the name before this time is invalid.
    pub(super) since_unix_ms: u64,
    /// Whether the name is revoked, which also invalidates anything issued exactly at `since_unix_ms`.
    pub(super) is_revoked: bool,
    /// The name's latest certificate.
    pub(super) passport: Option<Passport>,
    /// The time until which this record is needed.
    pub(super) until_unix_ms: u64,
}

/// The reason why a certificate, invitation or token is not valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Void {
    #[error("was revoked")]
    Revoked,
    #[error("was already used")]
    Used,
    #[error("was replaced by a later one")]
    Replaced,
    #[error("has expired")]
    Over,
}

impl Void {
    /// Returns a message for the certificate's holder that says what to do.
    pub(crate) fn explained(self, passport: &Passport) -> String {
        let (name, kind, role) = (&passport.name, kind(passport), passport.role);
        format!(
            "the {kind} of {name} {self}; ask an operator with the admin role to run `phalanx invite \
             {role} {name}`"
        )
    }
}

fn kind(passport: &Passport) -> &'static str {
    match passport.kind {
        PassportKind::Invitation => "invitation",
        _ => "certificate",
    }
}

impl Record {
    /// Creates the record for a name whose invitation was used.
    pub(super) fn of(passport: Passport) -> Self {
        let late = late_ms(&passport);
        let (since_unix_ms, until_unix_ms) =
            (passport.issued_unix_ms, passport.until_unix_ms.saturating_add(late));
        Self { since_unix_ms, is_revoked: false, passport: Some(passport), until_unix_ms }
    }

    /// Returns the record after a renewal. The previous certificate stays valid, because the worker may not
    /// have received the new one.
    pub(super) fn renewed(&self, passport: Passport) -> Self {
        Self { since_unix_ms: self.since_unix_ms, ..Self::of(passport) }
    }

    /// Returns whether `next` renews this record's certificate, meaning that it is for the same key.
    pub(super) fn is_renewed_by(&self, next: &Passport) -> bool {
        let is_same = |former: &Passport| former.kind == PassportKind::Passport && former.key == next.key;
        !self.is_revoked && self.passport.as_ref().is_some_and(is_same)
    }

    /// Returns whether a worker that presented this certificate or invitation needs a new certificate.
    pub(super) fn is_due(&self, shown: &Passport, now: u64) -> bool {
        let is_young = |passport: &Passport| {
            passport.kind == PassportKind::Passport
                && now < passport.issued_unix_ms.saturating_add(RENEWED_AFTER_MS)
        };
        let is_new_invitation =
            shown.kind == PassportKind::Invitation && shown.issued_unix_ms > self.since_unix_ms;
        is_new_invitation || !self.is_revoked && !self.passport.as_ref().is_some_and(is_young)
    }

    /// Returns whether an operator has revoked this certificate or invitation.
    pub(super) fn revokes(&self, passport: &Passport) -> bool {
        self.is_revoked && passport.issued_unix_ms <= self.since_unix_ms
    }

    /// Returns the role of the name's holder, or `None` if the name is revoked.
    pub(super) fn holder(&self) -> Option<Role> {
        self.passport.as_ref().filter(|_| !self.is_revoked).map(|passport| passport.role)
    }

    /// Returns whether this revocation overrides a later record whose writer had not seen it.
    pub(super) fn outlives(&self, later: &Self) -> bool {
        self.is_revoked && !later.is_revoked && later.since_unix_ms <= self.since_unix_ms
    }

    /// Creates the record that revokes everything issued to a name. `life_ms` is the longest lifetime of
    /// anything issued. A known certificate is revoked even if it was issued by a node whose clock is ahead.
    pub(super) fn revoked(former: Option<Self>, now: u64, life_ms: u64) -> Self {
        let (known, passport) =
            former.map_or((0, None), |former| (former.since_unix_ms.saturating_add(1), former.passport));
        let since_unix_ms = now.max(known);
        let until_unix_ms = since_unix_ms.saturating_add(life_ms);
        Self { since_unix_ms, is_revoked: true, passport, until_unix_ms }
    }

    /// Returns the earliest valid issue time for the name's next certificate.
    pub(super) fn next_after(former: Option<&Self>, now: u64) -> u64 {
        former.map_or(now, |former| now.max(former.since_unix_ms.saturating_add(1)))
    }

    /// Returns whether everything that the record covers has expired, so that it can be removed.
    pub(super) fn is_over(&self, now: u64) -> bool {
        self.until_unix_ms.saturating_add(KEPT_MS) < now
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        postcard::to_extend(self, vec![FORM])
            .expect("a record is made of numbers and strings, which always encode")
    }

    /// Decodes a record. Returns `None` for a later format, which the caller treats as revoked.
    pub(super) fn decode(value: &[u8]) -> Option<Self> {
        match value.split_first() {
            Some((&FORM, rest)) => postcard::from_bytes(rest).ok(),
            _ => None,
        }
    }

    /// Returns the substitute for a record that cannot be decoded. It admits no one.
    pub(super) fn unreadable() -> Self {
        Self { since_unix_ms: u64::MAX, is_revoked: true, passport: None, until_unix_ms: u64::MAX }
    }
}

/// Returns how long after its expiry a certificate can still be renewed.
fn late_ms(passport: &Passport) -> u64 {
    match (passport.kind, passport.role) {
        (PassportKind::Passport, Role::Worker) => LATE_MS,
        _ => 0,
    }
}

/// Returns whether something issued to the name at `issued_unix_ms` is revoked. A later certificate also
/// revokes everything issued before it.
pub(super) fn has_been_revoked(record: &Record, issued_unix_ms: u64) -> bool {
    issued_unix_ms < record.since_unix_ms || record.is_revoked && issued_unix_ms == record.since_unix_ms
}

/// Validates a certificate against its name's record. `now` is `None` if no clock can be trusted, which
/// disables the time-based checks.
pub(super) fn judge(record: Option<&Record>, passport: &Passport, now: Option<u64>) -> Result<(), Void> {
    let is_present = record.is_some_and(|record| {
        !record.is_revoked && record.passport.as_ref().is_some_and(|present| present.key == passport.key)
    });
    let is_invitation = passport.kind == PassportKind::Invitation;
    let late = if is_present { late_ms(passport) } else { 0 };
    if now.is_some_and(|now| passport.until_unix_ms.saturating_add(late) <= now) {
        return Err(Void::Over);
    }
    let Some(record) = record else { return Ok(()) };
    if record.revokes(passport) {
        return Err(Void::Revoked);
    }
    if passport.issued_unix_ms < record.since_unix_ms {
        return Err(if is_invitation { Void::Used } else { Void::Replaced });
    }
    // Two control nodes may have accepted the same invitation at once, and only one of the two certificates
    // stays valid. Or one accepted it while another revoked the name.
    let is_settled = now.is_some_and(|now| now > passport.issued_unix_ms.saturating_add(ON_ITS_WAY_MS));
    let is_other = !is_invitation && !is_present;
    if is_other && (is_settled || passport.issued_unix_ms == record.since_unix_ms) {
        return Err(Void::Replaced);
    }
    Ok(())
}

/// Returns why a worker with this name may not use the shared worker key, or `None` if it may. An operator
/// and a worker can have the same name.
pub(super) fn shared_key_refused(record: &Record) -> Option<&'static str> {
    match &record.passport {
        Some(passport) if passport.role != Role::Worker => None,
        _ if record.is_revoked => Some("was revoked"),
        Some(_) => Some("has a certificate, so it cannot use the shared worker key"),
        None => None,
    }
}

/// The certificate status of one operator or worker, for display.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PassportStatus {
    /// The name of the operator or worker.
    pub name: NodeId,
    /// The name's latest certificate, or `None` if it has never used one.
    pub passport: Option<Passport>,
    /// Whether the name has been revoked.
    pub is_revoked: bool,
}

#[cfg(test)]
mod tests {
    use phalanx_transport::{Right, Rights};

    use super::*;

    fn passport(kind: PassportKind, key: u8, issued: u64) -> Passport {
        let name = NodeId::new("night").unwrap();
        Passport::of_operator(kind, name, [key; 32], Rights::new(Right::Read)).issued(issued, 1_000_000)
    }

    #[test]
    fn an_invitation_is_good_once_and_a_revoked_name_starts_anew() {
        let invitation = passport(PassportKind::Invitation, 1, 100);
        assert_eq!(judge(None, &invitation, Some(100)), Ok(()));
        assert_eq!(judge(None, &invitation, Some(1_000_000)), Err(Void::Over));
        assert_eq!(
            judge(None, &invitation, None),
            Ok(()),
            "expiry must not be checked without a trusted clock"
        );
        let first = passport(PassportKind::Passport, 2, Record::next_after(None, 101));
        let record = Record::of(first.clone());
        assert_eq!(judge(Some(&record), &invitation, Some(102)), Err(Void::Used));
        assert_eq!(judge(Some(&record), &first, Some(900_000)), Ok(()));
        // The revoking node's clock is behind.
        let revoked = Record::revoked(Some(record), 50, 1_000);
        assert_eq!(judge(Some(&revoked), &first, Some(50)), Err(Void::Revoked));
        assert_eq!(judge(Some(&revoked), &invitation, Some(50)), Err(Void::Revoked));
        let again = passport(PassportKind::Invitation, 3, Record::next_after(Some(&revoked), 50));
        assert_eq!(judge(Some(&revoked), &again, Some(51)), Ok(()));
        let never = Record::revoked(None, 100, 1_000);
        assert_eq!(
            judge(Some(&never), &invitation, Some(101)),
            Err(Void::Revoked),
            "an unused invitation must be revocable"
        );
        assert!(never.is_over(1_101 + KEPT_MS) && !never.is_over(1_100 + KEPT_MS));
    }

    #[test]
    fn of_two_passports_for_one_invitation_one_stays() {
        let (one, other) =
            (passport(PassportKind::Passport, 1, 100), passport(PassportKind::Passport, 2, 101));
        let won = Record::of(one.clone());
        assert_eq!(judge(Some(&won), &other, Some(102)), Ok(()), "its record may still be replicating");
        assert_eq!(judge(Some(&won), &other, Some(102 + ON_ITS_WAY_MS)), Err(Void::Replaced));
        assert_eq!(judge(Some(&won), &one, Some(102 + ON_ITS_WAY_MS)), Ok(()));
        let at_once = passport(PassportKind::Passport, 2, 100);
        assert_eq!(judge(Some(&won), &at_once, Some(102)), Err(Void::Replaced));
        assert_eq!(judge(Some(&Record::of(other.clone())), &one, Some(102)), Err(Void::Replaced));
        // While it was being issued, another node with a slow clock revoked the name.
        let revoked = Record::revoked(None, 50, 1_000);
        assert_eq!(judge(Some(&revoked), &other, Some(102)), Ok(()));
        assert_eq!(judge(Some(&revoked), &other, Some(102 + ON_ITS_WAY_MS)), Err(Void::Replaced));
    }

    fn of_worker(kind: PassportKind, key: u8, issued: u64) -> Passport {
        let name = NodeId::new("camera-7").unwrap();
        Passport::of_worker(kind, name, [key; 32]).issued(issued, issued + 90 * DAY_MS)
    }

    #[test]
    fn a_worker_gets_a_passport_for_its_invitation_and_a_new_one_each_week() {
        let invitation = of_worker(PassportKind::Invitation, 1, 100);
        let claimed = Record::of(invitation.clone());
        assert!(claimed.is_due(&invitation, 101));
        let first = of_worker(PassportKind::Passport, 2, 101);
        let record = Record::of(first.clone());
        assert_eq!(judge(Some(&record), &invitation, Some(102)), Err(Void::Used));
        assert!(!record.is_due(&first, 101 + RENEWED_AFTER_MS - 1));
        assert!(record.is_due(&first, 101 + RENEWED_AFTER_MS));
        // The link on which the worker presented its invitation is still open.
        assert!(!record.is_due(&invitation, 102) && record.is_due(&invitation, 101 + RENEWED_AFTER_MS));
        let second = of_worker(PassportKind::Passport, 2, 101 + RENEWED_AFTER_MS);
        assert!(record.is_renewed_by(&second));
        let renewed = record.renewed(second.clone());
        let now = Some(second.issued_unix_ms + 2 * ON_ITS_WAY_MS);
        for passport in [&first, &second] {
            assert_eq!(
                judge(Some(&renewed), passport, now),
                Ok(()),
                "the worker may not have received the renewal"
            );
        }
        let again = of_worker(PassportKind::Invitation, 3, Record::next_after(Some(&renewed), 0));
        assert!(renewed.is_due(&again, 102), "a worker that was invited again needs a new certificate");
    }

    #[test]
    fn a_worker_that_was_away_for_long_is_let_in_unless_it_was_revoked() {
        let passport = of_worker(PassportKind::Passport, 2, 0);
        let (record, end) = (Record::of(passport.clone()), passport.until_unix_ms);
        assert_eq!(judge(Some(&record), &passport, Some(end + LATE_MS - 1)), Ok(()));
        assert!(!record.is_over(end + LATE_MS), "the record must outlast the grace period");
        assert_eq!(judge(Some(&record), &passport, Some(end + LATE_MS)), Err(Void::Over));
        assert_eq!(judge(None, &passport, Some(end)), Err(Void::Over));
        let revoked = Record::revoked(Some(record), 1, 1);
        assert_eq!(judge(Some(&revoked), &passport, Some(end - 1)), Err(Void::Revoked));
        assert_eq!(judge(Some(&revoked), &passport, Some(end)), Err(Void::Over));
        assert!(!revoked.is_due(&passport, end));
    }

    #[test]
    fn a_renewal_that_does_not_know_of_a_revocation_undoes_none() {
        let first = of_worker(PassportKind::Passport, 2, 100);
        let record = Record::of(first);
        let renewed = record.renewed(of_worker(PassportKind::Passport, 2, 500));
        let revoked = Record::revoked(Some(record), 400, 1_000);
        assert!(revoked.outlives(&renewed) && !renewed.outlives(&revoked));
        let invited_again = Record::of(of_worker(PassportKind::Passport, 3, 401));
        assert!(!revoked.outlives(&invited_again));
    }

    #[test]
    fn the_shared_key_counts_for_no_worker_with_a_name_of_its_own() {
        let of_operator = Record::of(passport(PassportKind::Passport, 1, 100));
        assert_eq!(shared_key_refused(&of_operator), None, "an operator may have the name of a worker");
        assert!(shared_key_refused(&Record::of(of_worker(PassportKind::Invitation, 1, 100))).is_some());
        assert!(shared_key_refused(&Record::revoked(None, 100, 1)).is_some());
        assert_eq!(shared_key_refused(&Record::revoked(Some(of_operator), 100, 1)), None);
    }

    #[test]
    fn a_token_counts_until_its_name_is_revoked_or_has_another_passport() {
        let revoked = Record::revoked(None, 100, 1_000);
        let issued = [99, 100, 101].map(|issued| has_been_revoked(&revoked, issued));
        assert_eq!(issued, [true, true, false]);
        let later = Record::of(passport(PassportKind::Passport, 1, 100));
        assert_eq!([99, 100].map(|issued| has_been_revoked(&later, issued)), [true, false]);
    }

    /// Later versions must be able to read stored records.
    #[test]
    fn the_form_is_pinned() {
        let record = Record { since_unix_ms: 300, is_revoked: true, passport: None, until_unix_ms: 301 };
        assert_eq!(record.encode(), [1, 0xac, 2, 1, 0, 0xad, 2]);
        let whole = Record::of(passport(PassportKind::Passport, 7, 300));
        assert_eq!(Record::decode(&whole.encode()), Some(whole));
        assert_eq!(Record::decode(&[2, 0]), None);
        let later = Record::unreadable();
        let passport = passport(PassportKind::Passport, 7, 300);
        assert_eq!(judge(Some(&later), &passport, Some(1)), Err(Void::Revoked));
    }
}
