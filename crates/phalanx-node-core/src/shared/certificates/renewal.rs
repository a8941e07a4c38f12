//! Renews operators' logins, and tracks the logins that are still in use shortly before they expire.
//!
//! A renewal changes only the expiry time of a certificate. The key, the permissions and the time of issue stay the same, so
//! every revocation that applies to the old certificate also applies to the new one.

use std::time::Duration;

use phalanx_base::release::{Feature, Release};
use phalanx_base::{NodeId, Role};
use phalanx_transport::{Certificate, CertificateKind, SignedCertificate};
use tokio::time::sleep;

use super::record::{self, DAY_MS, Record, Renewal, Terms};
use super::{CERTIFICATE_LIFETIME, CertificateChangeError, Certificates, PASSPORTS};
use crate::shared::records::Write;
use crate::shared::releases::Releases;

/// Logins that renew themselves, or that have a lifetime other than 30 days.
pub const LOGIN_TERMS: Feature = Feature::new("--lifetime", Release::V0_1_15);

/// The minimum interval between two searches for an invitation with a chosen lifetime. Each visits every invitation.
const SEARCH_PACE: Duration = Duration::from_secs(1);

/// A login counts as in use if its certificate is presented within this time before it expires. This is called a *late use*.
const LATE_MS: u64 = 14 * DAY_MS;

/// How long before and after its expiry a login with a late use is reported as expiring.
const REPORTED_MS: u64 = 7 * DAY_MS;

/// The minimum time by which a renewal extends a certificate. A smaller extension is not worth a write to the cluster state.
const EXTENSION_MIN_MS: u64 = DAY_MS / 24;

impl Record {
    /// Returns the record's certificate, if it is the login of an operator who has not been revoked.
    pub(super) fn login(&self) -> Option<&Certificate> {
        let is_login = |it: &&Certificate| it.role == Role::Operator && it.kind == CertificateKind::Passport;
        if self.is_revoked { None } else { self.certificate.as_ref().filter(is_login) }
    }

    /// Returns whether presenting this certificate at `now` is a late use that has not been recorded yet.
    pub(super) fn is_late_use(&self, presented: &Certificate, now: u64) -> bool {
        self.login() == Some(presented)
            && self.terms.renewal != Renewal::Refused
            && !self.terms.is_used_late
            && presented.until_unix_ms < now.saturating_add(LATE_MS)
    }
}

#[doc(hidden)]
impl Certificates {
    /// Returns whether the login `name` may renew itself.
    #[must_use]
    pub fn renews(&self, name: &str) -> bool {
        self.registry.record(name).is_some_and(|record| record.terms.renewal == Renewal::Allowed)
    }

    /// Returns the time until the login `name` ends, if an admin has chosen that it does.
    #[must_use]
    pub fn remaining_lifetime(&self, name: &str) -> Option<Duration> {
        let record = self.registry.record(name).filter(|record| record.terms.renewal == Renewal::Refused)?;
        Some(Duration::from_millis(record.login()?.until_unix_ms.saturating_sub(self.registry.time().0)))
    }

    /// Renews the certificate that an operator has presented, and returns the certificate with its new expiry time.
    ///
    /// # Errors
    /// Fails if the certificate is no longer valid, the login may not renew itself, or the record cannot be written.
    pub async fn renew(&self, presented: &Certificate) -> Result<SignedCertificate, CertificateChangeError> {
        let name = presented.name.as_str();
        let signer = self.signer_for(presented);
        let write = || {
            // The certificate may have expired since the connection was opened, so validate the certificate again.
            let (former, revision) = self.current(name);
            let verdict = record::validate(former.as_ref(), presented, Some(self.registry.time().0));
            verdict.map_err(|reason| reason.into_error(presented))?;

            let refusal =
                || CertificateChangeError::Void(format!("the login of {name} does not renew itself"));
            let former = former.filter(|it| it.terms.renewal == Renewal::Allowed).ok_or_else(refusal)?;
            let current = former.login().filter(|it| it.key == presented.key).ok_or_else(refusal)?;

            let until = self.until(CERTIFICATE_LIFETIME);
            if until < current.until_unix_ms.saturating_add(EXTENSION_MIN_MS) {
                return Ok((Write::new(), signer.issue(&self.cluster, current)?));
            }

            let certificate = current.clone().issued(current.issued_unix_ms, until);
            let signed = signer.issue(&self.cluster, &certificate)?;
            let terms = Terms { is_used_late: false, ..former.terms };
            let record = Record { origin: former.origin.clone(), terms, ..former.renewed(certificate) };
            let write = Write::new().if_revision(PASSPORTS, name, revision);
            Ok((write.put(PASSPORTS, name, record.encode()), signed))
        };
        self.records.update(write).await
    }

    /// Sets whether the login `name` may renew itself. Returns `false` if there is no such login.
    ///
    /// # Errors
    /// Fails if the login has expired and so cannot renew itself, or the record cannot be written.
    pub async fn allow_renewal(
        &self,
        name: &NodeId,
        is_allowed: bool,
    ) -> Result<bool, CertificateChangeError> {
        let name = name.as_str();
        let write = || {
            let (record, revision) = self.current(name);
            let Some(mut record) = record.or_else(|| self.adopted(name)) else {
                return Ok((Write::new(), false));
            };
            let Some(login) = record.login() else { return Ok((Write::new(), false)) };
            if is_allowed {
                self.registry.check(login).map_err(|reason| reason.into_error(login))?;
            }

            record.terms.renewal = if is_allowed { Renewal::Allowed } else { Renewal::Refused };
            let write = Write::new().if_revision(PASSPORTS, name, revision);
            Ok((write.put(PASSPORTS, name, record.encode()), true))
        };
        self.records.update(write).await
    }

    /// Returns the certificates of the logins that are in use, and that expire within a week or have just expired.
    #[must_use]
    pub fn expiring_logins(&self) -> Vec<Certificate> {
        let (now, _) = self.registry.time();
        let records = self.registry.records().into_values();
        let used = records.filter(|it| it.terms.is_used_late && it.terms.renewal != Renewal::Refused);
        let logins = used.filter_map(|record| record.login().cloned());
        logins.filter(|login| login.until_unix_ms.abs_diff(now) < REPORTED_MS).collect()
    }

    /// Records the feature [`LOGIN_TERMS`] as in use if any invitation has a chosen lifetime. A node of 0.1.15
    /// accepts `--lifetime` without recording that.
    ///
    /// This runs until the node stops, because a node of 0.1.15 also drops the record when it restores a snapshot.
    pub(crate) async fn record_earlier_lifetimes(self, releases: Releases) {
        let mut changes = self.records.changes();
        self.records.wait_settled().await;

        loop {
            changes.mark_unchanged();
            let is_missing = !releases.is_in_use(&LOGIN_TERMS) && self.has_chosen_lifetimes();
            let has_failed = is_missing && releases.adopt(&LOGIN_TERMS).await.is_err();

            sleep(SEARCH_PACE).await;
            if !has_failed && changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Records the late uses of logins, and adopts those without a record, until the node stops. The node detects both when
    /// a certificate is presented. It cannot rely on renewal requests, because a client that cannot renew its login sends none.
    pub(crate) async fn record_uses(self) {
        loop {
            let presented = self.registry.next_unrecorded_use().await;
            let name = presented.name.as_str();
            let write = || {
                let write = match self.current(name) {
                    (Some(mut record), revision)
                        if record.is_late_use(&presented, self.registry.time().0) =>
                    {
                        record.terms.is_used_late = true;
                        Write::new().if_revision(PASSPORTS, name, revision).put(
                            PASSPORTS,
                            name,
                            record.encode(),
                        )
                    }
                    _ if self.registry.needs_adoption(&presented) => self.adopt(&presented),
                    _ => Write::new(),
                };
                Ok::<_, CertificateChangeError>((write, ()))
            };

            if let Err(error) = self.records.update(write).await {
                tracing::debug!(name, %error, "cannot record the use of a login; will retry at its next use");
            }
        }
    }
}
