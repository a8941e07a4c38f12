//! Logins that have no certificate record, because the cluster has lost its state since it issued them.
//!
//! Such a login is *adopted* at its first use, so that admins can see and revoke it. Adopted logins have a table of their
//! own, because a certificate record would keep a later restore from bringing back the name's real one. After a restore,
//! the cluster no longer adopts logins from before it.

use std::sync::Arc;

use bytes::Bytes;
use phalanx_base::Role;
use phalanx_base::sorted::SortedMap;
use phalanx_transport::{Certificate, CertificateKind};

use super::record::{InvalidReason, Record};
use super::{CHANGES_MAX, CertificateChangeError, CertificateRegistry, Certificates, PASSPORTS};
use crate::shared::records::{RecordObserver, RecordTable, Write};

/// The adopted login of each name, in the format of a certificate record.
pub(crate) const ADOPTED: RecordTable = RecordTable::new("adopted-logins");

/// The record that holds the time of the latest restore. No login can have this name.
const RESTORED: &str = "(restored)";

/// The local copy of the table.
#[derive(Default)]
pub(super) struct Adoptions {
    pub(super) logins: SortedMap<String, Certificate>,
    restored_unix_ms: Option<u64>,
}

fn is_login(certificate: &Certificate) -> bool {
    certificate.role == Role::Operator && certificate.kind == CertificateKind::Passport
}

impl Adoptions {
    fn has(&self, certificate: &Certificate) -> bool {
        self.logins.get(certificate.name.as_str()).is_some_and(|adopted| adopted.key == certificate.key)
    }

    pub(super) fn predates_restore(&self, issued_unix_ms: u64) -> bool {
        self.restored_unix_ms.is_some_and(|restored| issued_unix_ms < restored)
    }

    /// Validates a certificate whose name has no certificate record.
    pub(super) fn validate(&self, certificate: &Certificate) -> Result<(), InvalidReason> {
        if !is_login(certificate) || self.has(certificate) {
            return Ok(());
        }

        let adopted = self.logins.get(certificate.name.as_str());
        if adopted.is_some_and(|adopted| adopted.issued_unix_ms >= certificate.issued_unix_ms) {
            return Err(InvalidReason::Replaced);
        }
        if self.predates_restore(certificate.issued_unix_ms) {
            return Err(InvalidReason::NotRestored);
        }
        Ok(())
    }

    /// Returns whether a certificate whose name has no certificate record has yet to be adopted.
    pub(super) fn is_due(&self, certificate: &Certificate) -> bool {
        is_login(certificate) && !self.has(certificate) && self.validate(certificate).is_ok()
    }

    pub(super) fn apply(&mut self, name: &str, value: Option<&Bytes>) {
        if name == RESTORED {
            self.restored_unix_ms = value.and_then(|value| postcard::from_bytes(value).ok());
            return;
        }

        match value.and_then(|value| Record::decode(value).certificate) {
            Some(certificate) => self.logins.insert(name.to_owned(), certificate),
            None => self.logins.remove(name),
        };
    }
}

/// Passes the changes of the table to the registry.
pub(crate) struct AdoptionObserver(pub(crate) Arc<CertificateRegistry>);

impl RecordObserver for AdoptionObserver {
    fn changed(&self, name: &str, value: Option<&Bytes>) {
        self.0.apply_adoption(name, value);
    }
}

impl Certificates {
    pub(super) fn adopted(&self, name: &str) -> Option<Record> {
        self.records.get(ADOPTED, name).map(|stored| Record::decode(&stored.value))
    }

    /// Returns the write that adopts a login, and removes expired ones.
    pub(super) fn adopt(&self, login: &Certificate) -> Write {
        let name = login.name.as_str();
        let revision = self.records.get(ADOPTED, name).map(|record| record.revision);
        let mut write = Write::new().if_revision(ADOPTED, name, revision);

        let horizon = self.registry.prune_horizon(false);
        let others =
            self.records.list(ADOPTED).into_iter().filter(|(other, _)| other != name && other != RESTORED);
        for (other, _) in
            others.filter(|(_, it)| Record::decode(&it.value).is_expired(horizon)).take(CHANGES_MAX)
        {
            write = write.delete(ADOPTED, &other);
        }
        write.put(ADOPTED, name, Record::new(login.clone()).encode())
    }

    /// Records that a snapshot has been restored. The cluster then refuses the earlier logins that it does not list. An
    /// adopted login replaces an older one that the snapshot has for its name.
    ///
    /// # Errors
    /// Fails if the record cannot be written.
    #[doc(hidden)]
    pub async fn note_restore(&self) -> Result<(), CertificateChangeError> {
        let now = Bytes::from(postcard::to_vec(&self.registry.time().0).unwrap_or_default());
        let write = || {
            let mut write = Write::new().put(ADOPTED, RESTORED, now.clone());
            for (name, adopted) in self.records.list(ADOPTED) {
                let (Some(restored), revision) = self.current(&name) else { continue };
                if restored.login().is_some()
                    && restored.since_unix_ms < Record::decode(&adopted.value).since_unix_ms
                {
                    write =
                        write.if_revision(PASSPORTS, &name, revision).put(PASSPORTS, &name, adopted.value);
                }
            }
            Ok((write, ()))
        };
        self.records.update(write).await
    }
}

#[cfg(test)]
mod tests {
    use phalanx_base::NodeId;
    use phalanx_transport::{OperatorRole, Permissions};

    use super::*;

    fn login(name: &str, key: u8, issued: u64) -> Certificate {
        let permissions = Permissions::new(OperatorRole::Read);
        Certificate::of_operator(
            CertificateKind::Passport,
            NodeId::new(name).unwrap(),
            [key; 32],
            permissions,
        )
        .issued(issued, 1_000)
    }

    #[test]
    fn latest_login_of_a_name_is_adopted_until_a_restore() {
        let mut adoptions = Adoptions::default();
        let [first, second, third] = [1, 2, 3].map(|key| login("anna", key, key.into()));
        adoptions.apply("anna", Some(&Record::new(second.clone()).encode()));

        assert_eq!(adoptions.validate(&first), Err(InvalidReason::Replaced));
        assert!(!adoptions.is_due(&second) && adoptions.is_due(&third));

        adoptions.apply(RESTORED, Some(&postcard::to_vec(&10_u64).unwrap().into()));
        assert_eq!(adoptions.validate(&second), Ok(()));
        assert_eq!(adoptions.validate(&login("ben", 4, 9)), Err(InvalidReason::NotRestored));
        assert!(adoptions.is_due(&login("ben", 4, 10)));
    }
}
