//! The local copy of the certificate table, used to check each new link. It also tracks open links, so that
//! revoking a certificate closes them at once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use phalanx_base::{NodeId, Role};
use phalanx_metadata::Entry;
use phalanx_transport::{Certificate, CloseReason, Credential, Link};
use tokio::sync::{Notify, watch};

use super::record::{InvalidReason, Record, shared_key_refused, validate};
use crate::runtime::environment::WallClock;
use crate::shared::sync_state::SyncState;
use crate::shared::tables::Mirror;

/// The close code for a link whose certificate is not valid. The close message says why, and what to do.
pub(crate) const CERTIFICATE_INVALID: u16 = 4;

/// The clock skew, in minutes, at which this node stops trusting its own clock. While the clock is not
/// trusted, no certificate is rejected as expired. The limit does not apply if a majority of the control
/// nodes agrees on the time.
const SKEW_MAX_MINUTES: u64 = 60;

const MINUTE_MS: i64 = 60_000;

/// This node's copy of the certificate records, and the open links that depend on them.
pub struct CertificateRegistry {
    wall_clock: Arc<dyn WallClock>,
    sync_state: watch::Receiver<SyncState>,
    /// Whether every worker must present a certificate.
    refuses_shared_key: bool,
    state: Mutex<State>,
    /// Signalled when a certificate may need issuing. See [`due`](Self::due).
    wake: Notify,
}

#[derive(Default)]
struct State {
    records: BTreeMap<String, Record>,
    /// The admitted links, by link ID.
    links: BTreeMap<u64, AdmittedLink>,
    /// The revocations whose record another node has overwritten. In each case, the overwriting record holds
    /// a certificate that was issued before the revocation.
    overruled: BTreeMap<String, Record>,
}

/// An operator's or worker's link and the certificate that it presented, which is `None` if it used the
/// shared worker key.
#[derive(Clone)]
struct AdmittedLink {
    certificate: Option<Arc<Certificate>>,
    link: Link,
    /// The public key that the peer currently uses to authenticate control nodes. It identifies the cluster
    /// secret that the peer trusts. `None` for in-memory links.
    trusted_key: Option<[u8; 32]>,
}

/// A guard that keeps a worker's or certified operator's link registered until it is dropped.
pub(crate) struct LinkRegistration {
    registry: Arc<CertificateRegistry>,
    link: u64,
}

impl Drop for LinkRegistration {
    fn drop(&mut self) {
        // Drop the link outside the lock, because this may be its last clone.
        let link = self.registry.state().links.remove(&self.link);
        drop(link);
    }
}

impl CertificateRegistry {
    pub(crate) fn new(
        wall_clock: Arc<dyn WallClock>,
        sync_state: watch::Receiver<SyncState>,
        refuses_shared_key: bool,
    ) -> Arc<Self> {
        Arc::new(Self {
            wall_clock,
            sync_state,
            refuses_shared_key,
            state: Mutex::default(),
            wake: Notify::new(),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the Unix time in milliseconds that most control nodes agree on, and whether that time can be
    /// trusted.
    pub(super) fn time(&self) -> (u64, bool) {
        let sync_state = *self.sync_state.borrow();
        let ahead = sync_state.time_ahead_minutes;
        let skew = sync_state.clock_ahead_minutes.map_or(0, i64::unsigned_abs);
        let now = self.wall_clock.unix_ms().saturating_add_signed(ahead.saturating_mul(MINUTE_MS));
        (now, ahead != 0 || skew < SKEW_MAX_MINUTES)
    }

    /// Checks that a certificate is currently valid.
    pub(super) fn check(&self, certificate: &Certificate) -> Result<(), InvalidReason> {
        let (now, is_certain) = self.time();
        validate(self.state().records.get(certificate.name.as_str()), certificate, is_certain.then_some(now))
    }

    /// Admits a link if its peer has a valid certificate or needs none. If that stops being true, for example
    /// after a revocation, the link is closed. An operator needs no certificate if it has authenticated with
    /// the cluster's secret.
    ///
    /// # Errors
    /// Closes the link and returns the reason if the peer is not admitted.
    pub(crate) fn admit(self: &Arc<Self>, link: &Link) -> Result<Option<LinkRegistration>, String> {
        let (certificate, peer) = (link.passport().cloned(), link.peer());
        if certificate.is_none() && peer.role != Role::Worker {
            return Ok(None);
        }
        let number = link.id().as_u64();
        // Register before checking the table, so that a later revocation finds the link.
        let admitted = AdmittedLink {
            certificate: certificate.clone(),
            link: link.clone(),
            trusted_key: link.proved_by().copied(),
        };
        self.state().links.insert(number, admitted);
        let registration = LinkRegistration { registry: self.clone(), link: number };
        let verdict = match &certificate {
            Some(certificate) => self.check(certificate).map_err(|void| void.explain(certificate)),
            None => self.check_shared_key(&peer.boot.node),
        };
        if let Err(why) = verdict {
            close(link, why.clone());
            return Err(why);
        }
        if peer.role == Role::Worker && certificate.is_some() {
            self.wake.notify_one();
        }
        Ok(Some(registration))
    }

    /// Returns the public key of the cluster secret that the holder of `certificate` trusts. Returns `None`
    /// if the holder has no link to this node.
    pub(super) fn secret_of(&self, certificate: &Certificate) -> Option<[u8; 32]> {
        let state = self.state();
        let admitted =
            state.links.values().find(|admitted| admitted.certificate.as_deref() == Some(certificate))?;
        admitted.trusted_key
    }

    /// Records that a certificate's holder now trusts a different secret.
    pub(super) fn set_secret(&self, certificate: &Certificate, secret: [u8; 32]) {
        let mut state = self.state();
        let admitted =
            state.links.values_mut().find(|admitted| admitted.certificate.as_deref() == Some(certificate));
        if let Some(admitted) = admitted {
            admitted.trusted_key = Some(secret);
        }
    }

    /// Checks that a worker with this name may authenticate with the shared worker key.
    fn check_shared_key(&self, name: &NodeId) -> Result<(), String> {
        if self.refuses_shared_key {
            return Err(format!(
                "only workers with a certificate are admitted; run `phalanx invite worker {name} --out FILE`"
            ));
        }
        match self.state().records.get(name.as_str()).and_then(shared_key_refused) {
            Some(why) => Err(format!("{name} {why}; run `phalanx invite worker {name} --out FILE`")),
            None => Ok(()),
        }
    }

    pub(super) fn record(&self, name: &str) -> Option<Record> {
        self.state().records.get(name).cloned()
    }

    /// Returns the revoked names.
    pub fn revoked(&self) -> BTreeSet<NodeId> {
        let state = self.state();
        let revoked = state.records.iter().filter(|(_, record)| record.is_revoked);
        revoked.filter_map(|(name, _)| NodeId::new(name).ok()).collect()
    }

    pub(super) fn records(&self) -> BTreeMap<String, Record> {
        self.state().records.clone()
    }

    /// Returns the number of records, and the names of those that have expired.
    pub(super) fn usage(&self) -> (usize, Vec<String>) {
        let ((now, is_certain), state) = (self.time(), self.state());
        let expired = state.records.iter().filter(|(_, record)| is_certain && record.is_expired(now));
        (state.records.len(), expired.map(|(name, _)| name.clone()).collect())
    }

    /// Returns the current certificate or invitation of each linked worker that needs a new certificate.
    /// During a secret rotation, a worker also needs one if it still trusts the older secret.
    pub(super) fn due(&self, credential: &Credential) -> Vec<Arc<Certificate>> {
        let ((now, _), state) = (self.time(), self.state());
        let current = credential.present_public();
        let is_behind =
            |trusted_key: &[u8; 32]| *trusted_key != current && credential.of_secret(trusted_key).is_some();
        let admitted = state
            .links
            .values()
            .filter_map(|admitted| Some((admitted.certificate.as_ref()?, admitted.trusted_key)));
        let of_workers = admitted.filter(|(certificate, _)| certificate.role == Role::Worker);
        let is_due = |(certificate, trusted_key): &(&Arc<Certificate>, Option<[u8; 32]>)| {
            let record = state.records.get(certificate.name.as_str());
            trusted_key.as_ref().is_some_and(is_behind)
                || record.is_none_or(|record| record.is_due(certificate, now))
        };
        of_workers.filter(is_due).map(|(certificate, _)| certificate.clone()).collect()
    }

    /// Removes and returns the certificate revocations that another node overwrote because it had not seen
    /// them. The caller must write these revocations again.
    pub(super) fn take_overruled(&self) -> BTreeMap<String, Record> {
        std::mem::take(&mut self.state().overruled)
    }

    /// Waits until a certificate may need issuing. Cancellation safe.
    pub(super) async fn woken(&self) {
        self.wake.notified().await;
    }

    /// Closes the links whose certificates were revoked or replaced. Also closes the link of a worker that
    /// used the shared worker key, if a certificate now exists for its name. A link stays open if its
    /// certificate has merely expired, or if its invitation has since been used.
    fn close_invalid(&self, is_named: impl Fn(&str) -> bool) {
        let mut invalid = Vec::new();
        {
            let state = self.state();
            for admitted in
                state.links.values().filter(|admitted| is_named(admitted.link.peer().boot.node.as_str()))
            {
                let name = &admitted.link.peer().boot.node;
                let Some(record) = state.records.get(name.as_str()) else { continue };
                let why = match &admitted.certificate {
                    Some(certificate) => match validate(Some(record), certificate, None) {
                        Err(why @ (InvalidReason::Revoked | InvalidReason::Replaced)) => {
                            Some(why.explain(certificate))
                        }
                        Ok(()) | Err(InvalidReason::Used | InvalidReason::Expired) => None,
                    },
                    None => shared_key_refused(record).map(|why| format!("{name} {why}")),
                };
                invalid.extend(why.map(|why| (admitted.link.clone(), why)));
            }
        }
        for (link, why) in invalid {
            let peer = link.peer();
            tracing::info!(peer = %peer.boot, role = %peer.role, why, "closing a link whose certificate is no longer valid");
            close(&link, why);
        }
    }
}

fn close(link: &Link, detail: String) {
    link.close(CloseReason::Application { code: CERTIFICATE_INVALID, detail });
}

fn read(entry: &Entry<'_>) -> Record {
    Record::decode(entry.value).unwrap_or_else(Record::unreadable)
}

impl Mirror for CertificateRegistry {
    fn changed(&self, name: &str, entry: Option<Entry<'_>>) {
        {
            let mut state = self.state();
            match entry.map(|entry| read(&entry)) {
                Some(record) => {
                    match state.records.get(name).filter(|former| former.overrides(&record)).cloned() {
                        Some(revoked) => {
                            state.overruled.insert(name.to_owned(), revoked);
                            self.wake.notify_one();
                            return;
                        }
                        None => drop(state.records.insert(name.to_owned(), record)),
                    }
                }
                None => drop(state.records.remove(name)),
            }
        }
        self.close_invalid(|other| other == name);
    }

    fn replaced(&self, entries: &mut dyn Iterator<Item = Entry<'_>>) {
        let records = entries.map(|entry| (entry.key.name().to_owned(), read(&entry))).collect();
        self.state().records = records;
        self.close_invalid(|_| true);
    }
}
