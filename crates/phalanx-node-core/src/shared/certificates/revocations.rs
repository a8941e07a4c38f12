//! The set of revocations, and the task that copies each one to every table that should have it.
//!
//! A revocation is a key of its own that is never changed or removed. So no renewal, merge, restore or clock
//! jump can undo it, and two copies of the set merge by their union.

use std::time::Duration;

use bytes::Bytes;
use phalanx_base::sorted::SortedSet;
use phalanx_metadata::{Key, Rule};
use tokio::time::sleep;

use super::record::Record;
use super::{CHANGES_MAX, CertificateChangeError, Certificates, PASSPORTS, REVOCATIONS};
use crate::shared::records::Write;
use crate::shared::tables::{TableSpec, table};

/// The gossiped copy of the revocations, from which a node without a quorum learns them.
pub(crate) const GOSSIPED: TableSpec = ("revoked", Rule::LastWriter);

/// The value of every revocation. The key holds all information.
pub(super) const VALUE: Bytes = Bytes::from_static(&[1]);

/// The delay before each repair, which lets the writes of a revocation that is in flight arrive.
const RECONCILE_DELAY: Duration = Duration::from_secs(1);

/// Returns the key that revokes everything issued to `name` up to `since_unix_ms`. The keys of one name sort
/// by that time. The key that revokes a single token or invitation is its ID.
pub(super) fn key_of_name(name: &str, since_unix_ms: u64) -> String {
    format!("{name}/{since_unix_ms:020}")
}

/// The keys of all known revocations.
#[derive(Default)]
pub(super) struct Revocations(pub(super) SortedSet<String>);

impl Revocations {
    /// Returns the time of the latest revocation of `name`.
    pub(super) fn since(&self, name: &str) -> Option<u64> {
        let key = self.0.range(key_of_name(name, 0)..=key_of_name(name, u64::MAX)).next_back()?;
        key.rsplit_once('/')?.1.parse().ok()
    }

    /// Returns the certificate record of `name` with the revocations applied. A certificate is revoked with
    /// its invitation, even if it was issued later by a node that did not know of the revocation.
    pub(super) fn apply(&self, name: &str, record: Option<Record>) -> Option<Record> {
        let since = self.since(name);
        let Some(record) = record else { return since.map(|since| Record::revoked(None, since)) };
        let is_covered = |issued: u64| Some(issued) <= since;
        let invitation = record.origin.invitation.as_ref();
        let is_outdated = if record.is_revoked {
            Some(record.since_unix_ms) < since
        } else {
            is_covered(record.since_unix_ms)
                || invitation.is_some_and(|(_, basis)| is_covered(*basis))
                || record.origin.invitations().any(|id| self.0.contains(id))
        };
        let since = record.since_unix_ms.max(since.unwrap_or_default());
        Some(if is_outdated { Record::revoked(Some(record), since) } else { record })
    }
}

impl Certificates {
    /// Gossips a committed revocation.
    pub(super) async fn publish(&self, key: &str) {
        let Ok(name) = Key::new(table(GOSSIPED.0), key) else { return };
        if let Err(error) = self.metadata.set(name, VALUE).await {
            tracing::debug!(key, %error, "cannot gossip a revocation");
        }
    }

    /// Keeps the revocations, their gossiped copy and the certificate records consistent, until the node
    /// stops. They differ after a merge, and after an import from 0.1.12.
    pub(crate) async fn reconcile_revocations(self) {
        self.records.wait_settled().await;
        loop {
            sleep(RECONCILE_DELAY).await;
            for key in self.registry.ungossiped() {
                self.publish(&key).await;
            }
            if self.missing_writes().is_none() {
                self.registry.revocations_changed().await;
                continue;
            }
            let write = || Ok::<_, CertificateChangeError>((self.missing_writes().unwrap_or_default(), ()));
            if let Err(error) = self.records.update(write).await {
                tracing::debug!(%error, "cannot record a revocation; will retry");
            }
        }
    }

    /// Returns the next batch of writes that the records lack, or `None` if they reflect every revocation.
    fn missing_writes(&self) -> Option<Write> {
        let (mut write, mut count) = (Write::new(), 0);
        let keys = self.registry.revocation_keys();
        for key in keys.iter().filter(|key| self.records.get(REVOCATIONS, key).is_none()).take(CHANGES_MAX) {
            (write, count) = (write.put(REVOCATIONS, key, VALUE), count + 1);
        }
        let outdated = self.registry.revoked().into_iter().filter_map(|name| {
            let (stored, revision) = self.stored(name.as_str());
            let record = self.registry.with_revocations(name.as_str(), stored.clone())?;
            (Some(&record) != stored.as_ref()).then_some((name, record, revision))
        });
        for (name, record, revision) in outdated.take(CHANGES_MAX) {
            let name = name.as_str();
            write = write.if_revision(PASSPORTS, name, revision).put(PASSPORTS, name, record.encode());
            count += 1;
        }
        (count > 0).then_some(write)
    }
}

#[cfg(test)]
mod tests {
    use phalanx_base::NodeId;
    use phalanx_transport::{Certificate, CertificateKind};

    use super::super::record::{InvalidReason, Origin, validate};
    use super::*;

    fn certificate(key: u8, issued: u64) -> Certificate {
        Certificate::of_worker(CertificateKind::Passport, NodeId::new("cam").unwrap(), [key; 32])
            .issued(issued, u64::MAX)
    }

    fn revocations(keys: &[String]) -> Revocations {
        Revocations(keys.iter().cloned().collect())
    }

    #[test]
    fn latest_revocation_of_exactly_this_name_applies() {
        let all = revocations(&[key_of_name("cam", 90), key_of_name("cam", 400), key_of_name("cam-2", 900)]);
        assert_eq!(["cam", "cam-2", "ca"].map(|name| all.since(name)), [Some(400), Some(900), None]);
        assert_eq!(all.apply("cam", None), Some(Record::revoked(None, 400)));
        assert_eq!(all.apply("cam", Some(Record::revoked(None, 90))), Some(Record::revoked(None, 400)));
        assert_eq!(all.apply("cam", Some(Record::unreadable())), Some(Record::unreadable()));
    }

    #[test]
    fn later_renewal_does_not_undo_a_revocation() {
        let all = revocations(&[key_of_name("cam", 400)]);
        let renewed = Record::new(certificate(2, 100)).renewed(certificate(2, 500));
        let record = all.apply("cam", Some(renewed));
        assert_eq!(validate(record.as_ref(), &certificate(2, 500), None), Err(InvalidReason::Revoked));
        assert_eq!(all.apply("cam", record.clone()), record);
    }

    #[test]
    fn certificate_is_revoked_with_its_invitation() {
        let enrolled = |invited: u64| {
            let origin = Origin { invitation: Some(("id".to_owned(), invited)), ..Origin::default() };
            Some(Record { origin, ..Record::new(certificate(2, 500)) })
        };
        let by_name = revocations(&[key_of_name("cam", 400)]);
        assert!(by_name.apply("cam", enrolled(400)).unwrap().is_revoked);
        assert!(!by_name.apply("cam", enrolled(401)).unwrap().is_revoked, "the name was invited again");
        assert!(revocations(&["id".to_owned()]).apply("cam", enrolled(401)).unwrap().is_revoked);
    }
}
