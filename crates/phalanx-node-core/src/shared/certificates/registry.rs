//! The local copy of the certificate records and revocations, used to check each new link. It also tracks open
//! links, so that revoking a certificate closes them at once.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_base::{NodeId, Role};
use phalanx_metadata::Entry;
use phalanx_transport::{Certificate, CertificateKind, CloseReason, Credential, Link};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::adoption::Adoptions;
use super::horizon::PruneHorizon;
use super::issued::Claims;
use super::record::{InvalidReason, Record, Renewal, has_been_revoked, shared_key_refused, validate};
use super::revocations::{Revocations, key_of_name};
use super::{CertificateChangeError, OperatorToken};
use crate::link::certificate::CERTIFICATE_INVALID;
use crate::runtime::environment::WallClock;
use crate::shared::records::{RecordObserver, RecordsStatus};
use crate::shared::sync_state::SyncState;
use crate::shared::tables::Mirror;

/// The close code for a link whose certificate this node cannot check yet. The peer retries.
const NOT_CAUGHT_UP: u16 = 6;

/// How long a certificate or token waits for this node to catch up for the first time.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// The clock skew, in minutes, at which this node stops trusting its own clock. While the clock is not
/// trusted, no certificate is rejected as expired. The limit does not apply if a majority of the control
/// nodes agrees on the time.
const SKEW_MAX_MINUTES: u64 = 60;

/// The longest time between two checks of whether a connected login has ended. The wall clock can jump in between.
const END_CHECK_INTERVAL: Duration = Duration::from_secs(30);

const MINUTE_MS: i64 = 60_000;

/// This node's copy of the certificate records, and the open links that depend on them.
pub struct CertificateRegistry {
    wall_clock: Arc<dyn WallClock>,
    sync_state: watch::Receiver<SyncState>,
    status: watch::Receiver<RecordsStatus>,
    /// Whether every worker must present a certificate.
    refuses_shared_key: bool,
    state: Mutex<State>,
    /// Signalled when a certificate may need issuing. See [`due`](Self::due).
    wake: Notify,
    /// Signalled when a table may lack a revocation.
    wake_reconciler: Notify,
    /// Signalled when the use of a login has to be recorded.
    new_use: Notify,
    /// The names of the temporary workers.
    pub(super) temporary: watch::Sender<BTreeSet<NodeId>>,
}

phalanx_base::opaque_debug!(CertificateRegistry);

#[derive(Default)]
struct State {
    /// The certificate records, with the revocations applied.
    records: SortedMap<String, Record>,
    revocations: Revocations,
    /// The keys of the revocations that the gossiped table has.
    gossiped: SortedSet<String>,
    /// The admitted links, by link ID.
    links: SortedMap<u64, AdmittedLink>,
    horizon: PruneHorizon,
    adoptions: Adoptions,
    /// The logins whose late use or adoption has yet to be recorded, by name.
    unrecorded_uses: SortedMap<NodeId, Arc<Certificate>>,
}

impl State {
    fn validate(&self, certificate: &Certificate, now: Option<u64>) -> Result<(), InvalidReason> {
        if certificate.kind != CertificateKind::Passport
            && self.revocations.0.contains(&Claims::Invitation(certificate.clone()).id())
        {
            return Err(InvalidReason::Revoked);
        }

        let record = self.records.get(certificate.name.as_str());
        validate(record, certificate, now)?;
        if record.is_none() { self.adoptions.validate(certificate) } else { Ok(()) }
    }

    fn set(&mut self, name: &str, record: Option<Record>) {
        match self.revocations.apply(name, record) {
            Some(record) => self.records.insert(name.to_owned(), record),
            None => self.records.remove(name),
        };
    }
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
        status: watch::Receiver<RecordsStatus>,
        refuses_shared_key: bool,
    ) -> Arc<Self> {
        Arc::new(Self {
            wall_clock,
            sync_state,
            status,
            refuses_shared_key,
            state: Mutex::default(),
            wake: Notify::new(),
            wake_reconciler: Notify::new(),
            new_use: Notify::new(),
            temporary: watch::Sender::default(),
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

    /// Returns the time by which to judge whether a record may be removed. A full table cannot wait.
    pub(super) fn prune_horizon(&self, is_full: bool) -> u64 {
        let (now, _) = self.time();
        if is_full { now } else { self.state().horizon.advance(now, Instant::now()) }
    }

    /// Returns the time of the latest known revocation of a name or its certificate.
    pub(super) fn revoked_at(&self, name: &str) -> Option<u64> {
        let state = self.state();
        let revoked = state.records.get(name).filter(|record| record.is_revoked);
        state.revocations.since(name).max(revoked.map(|record| record.since_unix_ms))
    }

    /// Checks that a certificate is currently valid.
    pub(crate) fn check(&self, certificate: &Certificate) -> Result<(), InvalidReason> {
        let (now, is_certain) = self.time();
        self.state().validate(certificate, is_certain.then_some(now))
    }

    /// Checks that a token is currently valid.
    pub(super) fn check_token(&self, token: &OperatorToken) -> Result<(), InvalidReason> {
        let (now, is_certain) = self.time();
        if is_certain && token.until_unix_ms <= now {
            return Err(InvalidReason::Expired);
        }
        let (id, state) = (Claims::Token(token.clone()).id(), self.state());
        let record = state.records.get(token.name.as_str());
        let is_revoked = state.revocations.0.contains(&id)
            || record.is_some_and(|record| has_been_revoked(record, token.issued_unix_ms));
        if is_revoked { Err(InvalidReason::Revoked) } else { Ok(()) }
    }

    /// Returns whether a token is older than a restore after which its name has no login.
    pub(super) fn is_orphaned(&self, token: &OperatorToken) -> bool {
        let state = self.state();
        let name = token.name.as_str();
        let has_login = state.records.contains_key(name) || state.adoptions.logins.contains_key(name);
        !has_login && state.adoptions.predates_restore(token.issued_unix_ms)
    }

    /// Returns whether the token or invitation with this ID was revoked by itself.
    pub(super) fn has_revocation(&self, id: &str) -> bool {
        self.state().revocations.0.contains(id)
    }

    /// Returns whether this node can check credentials. A node that has never caught up may lack a revocation.
    pub(crate) fn is_known(&self) -> bool {
        self.status.borrow().is_known
    }

    /// Waits briefly until this node can check credentials, and returns whether it can.
    pub(super) async fn wait_known(&self) -> bool {
        let mut status = self.status.clone();
        let known = async { status.wait_for(|status| status.is_known).await.is_ok() };
        timeout(CATCH_UP_TIMEOUT, known).await.unwrap_or(false)
    }

    /// Like [`wait_known`](Self::wait_known), but closes `link` if its certificate cannot be checked.
    pub(crate) async fn hold(&self, link: &Link) -> bool {
        let is_known = self.wait_known().await;
        if !is_known {
            let detail = CertificateChangeError::NotCaughtUp.to_string();
            link.close(CloseReason::Application { code: NOT_CAUGHT_UP, detail });
        }
        is_known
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
        if let Some(certificate) = certificate
            && (self.is_late_use(&certificate) || self.needs_adoption(&certificate))
        {
            self.state().unrecorded_uses.insert(certificate.name.clone(), certificate);
            self.new_use.notify_one();
        }
        Ok(Some(registration))
    }

    fn is_late_use(&self, certificate: &Certificate) -> bool {
        self.record(certificate.name.as_str()).is_some_and(|it| it.is_late_use(certificate, self.time().0))
    }

    pub(super) fn needs_adoption(&self, certificate: &Certificate) -> bool {
        let state = self.state();
        !state.records.contains_key(certificate.name.as_str()) && state.adoptions.is_due(certificate)
    }

    pub(super) fn apply_adoption(&self, name: &str, value: Option<&Bytes>) {
        self.state().adoptions.apply(name, value);
        self.close_invalid(|_| true);
    }

    /// Closes an operator's link once its login has expired and does not renew itself. Never returns for another link.
    pub(crate) async fn close_when_ended(&self, link: &Link) {
        let Some(presented) = link.passport() else { return pending().await };

        loop {
            // Another connection may have renewed the login since this one presented it.
            let record = self.record(presented.name.as_str()).filter(|it| it.is_renewed_by(presented));
            let renews = record.as_ref().is_some_and(|it| it.terms.renewal == Renewal::Allowed);
            let renewed_until = record.and_then(|it| it.certificate).map_or(0, |it| it.until_unix_ms);

            let (now, is_certain) = self.time();
            let remaining =
                Duration::from_millis(presented.until_unix_ms.max(renewed_until).saturating_sub(now));
            if remaining.is_zero() && is_certain && !renews {
                return close(link, InvalidReason::Expired.explain(presented));
            }
            sleep(if remaining.is_zero() { END_CHECK_INTERVAL } else { remaining.min(END_CHECK_INTERVAL) })
                .await;
        }
    }

    /// Waits until an operator has presented a login whose use has to be recorded, and returns that.
    pub(super) async fn next_unrecorded_use(&self) -> Arc<Certificate> {
        loop {
            let next = self.state().unrecorded_uses.pop_first();
            match next {
                Some((_, certificate)) => return certificate,
                None => self.new_use.notified().await,
            }
        }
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
        let command = || crate::compat::invite_command(Role::Worker, name, "--out FILE");
        if self.refuses_shared_key {
            return Err(format!("only workers with a certificate are admitted; run {}", command()));
        }
        match self.state().records.get(name.as_str()).and_then(shared_key_refused) {
            Some(why) => Err(format!("{name} {why}; run {}", command())),
            None => Ok(()),
        }
    }

    pub(super) fn record(&self, name: &str) -> Option<Record> {
        self.state().records.get(name).cloned()
    }

    /// Applies the known revocations to a stored record.
    pub(super) fn with_revocations(&self, name: &str, record: Option<Record>) -> Option<Record> {
        self.state().revocations.apply(name, record)
    }

    pub(super) fn revocation_keys(&self) -> SortedSet<String> {
        self.state().revocations.0.clone()
    }

    /// Returns the keys of the revocations that the gossiped table lacks.
    pub(super) fn ungossiped(&self) -> Vec<String> {
        let state = self.state();
        state.revocations.0.difference(&state.gossiped).cloned().collect()
    }

    /// Waits until a table may lack a revocation. Cancellation safe.
    pub(super) async fn revocations_changed(&self) {
        self.wake_reconciler.notified().await;
    }

    /// Applies a revocation from any table.
    fn learn(&self, key: &str) {
        self.wake_reconciler.notify_one();
        let name = key.split_once('/').map(|(name, _)| name);
        {
            let mut state = self.state();
            if !state.revocations.0.insert(key.to_owned()) {
                return;
            }
            let is_source = |record: &Record| record.origin.invitations().any(|id| id == key);
            let enrolled = || state.records.iter().find(|(_, record)| is_source(record));
            if let Some(name) = name.map(str::to_owned).or_else(|| enrolled().map(|(name, _)| name.clone())) {
                let record = state.records.remove(&name);
                state.set(&name, record);
            }
        }
        self.close_invalid(|other| name.is_none_or(|name| name == other));
    }

    /// Returns the revoked names.
    pub fn revoked(&self) -> BTreeSet<NodeId> {
        let state = self.state();
        let revoked = state.records.iter().filter(|(_, record)| record.is_revoked);
        revoked.filter_map(|(name, _)| NodeId::new(name).ok()).collect()
    }

    pub(super) fn records(&self) -> SortedMap<String, Record> {
        self.state().records.clone()
    }

    /// Like [`records`](Self::records), with the adopted logins that have no record and have not expired.
    pub(super) fn records_with_adopted(&self) -> SortedMap<String, Record> {
        let (now, _) = self.time();
        let state = self.state();

        let mut records = state.records.clone();
        for (name, login) in state.adoptions.logins.iter().filter(|(_, login)| login.until_unix_ms > now) {
            records.entry(name.clone()).or_insert_with(|| Record::new(login.clone()));
        }
        records
    }

    /// Returns the number of records other than revocations, and the names of those that have expired.
    pub(super) fn usage(&self) -> (usize, Vec<String>) {
        let ((now, is_certain), state) = (self.time(), self.state());
        let expired = state.records.iter().filter(|(_, record)| is_certain && record.is_expired(now));
        let count = state.records.values().filter(|record| !record.is_revoked).count();
        (count, expired.map(|(name, _)| name.clone()).collect())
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
            // The record is behind the worker if writing it failed.
            let recorded =
                record.and_then(|record| record.origin.secret).filter(|_| *trusted_key == Some(current));
            trusted_key.iter().chain(&recorded).any(is_behind)
                || record.is_none_or(|record| record.is_due(certificate, now))
        };
        of_workers.filter(is_due).map(|(certificate, _)| certificate.clone()).collect()
    }

    /// Closes the links that were authenticated with `certificate`.
    pub(super) fn close_links(&self, certificate: &Certificate, why: InvalidReason) {
        let is_holder = |admitted: &&AdmittedLink| admitted.certificate.as_deref() == Some(certificate);
        let links: Vec<_> = self.state().links.values().filter(is_holder).cloned().collect();
        for admitted in links {
            close(&admitted.link, why.explain(certificate));
        }
    }

    /// Waits until a certificate may need issuing. Cancellation safe.
    pub(super) async fn woken(&self) {
        self.wake.notified().await;
    }

    /// Closes the links whose certificates were revoked or replaced. Also closes the link of a worker that
    /// used the shared worker key, if a certificate now exists for its name. A link stays open if its
    /// invitation has since been used. [`close_when_ended`](Self::close_when_ended) handles expiry.
    fn close_invalid(&self, is_named: impl Fn(&str) -> bool) {
        let mut invalid = Vec::new();
        {
            let state = self.state();
            for admitted in
                state.links.values().filter(|admitted| is_named(admitted.link.peer().boot.node.as_str()))
            {
                let name = &admitted.link.peer().boot.node;
                let record = state.records.get(name.as_str());
                let why = match &admitted.certificate {
                    Some(certificate) => match state.validate(certificate, None) {
                        Err(
                            why @ (InvalidReason::Revoked
                            | InvalidReason::Replaced
                            | InvalidReason::NotRestored),
                        ) => Some(why.explain(certificate)),
                        Ok(())
                        | Err(InvalidReason::Used | InvalidReason::Expired | InvalidReason::Forgotten) => {
                            None
                        }
                    },
                    None => record.and_then(shared_key_refused).map(|why| format!("{name} {why}")),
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

impl RecordObserver for CertificateRegistry {
    fn changed(&self, name: &str, value: Option<&Bytes>) {
        let record = value.map(|value| Record::decode(value));
        // Data imported from 0.1.12 has a revocation only in the certificate record.
        let revoked = record.as_ref().filter(|record| record.is_revoked && **record != Record::unreadable());
        let key = revoked.map(|record| key_of_name(name, record.since_unix_ms));
        let is_temporary = record.as_ref().is_some_and(Record::is_temporary);
        self.state().set(name, record);
        if let Ok(name) = NodeId::new(name)
            && self
                .temporary
                .send_if_modified(|all| if is_temporary { all.insert(name) } else { all.remove(&name) })
        {
            // The issuer closes the link of a worker that has reconnected while it was being forgotten.
            self.wake.notify_one();
        }
        if let Some(key) = key {
            self.learn(&key);
        } else if self.record(name).is_some_and(|record| record.is_revoked) {
            self.wake_reconciler.notify_one();
        }
        self.close_invalid(|other| other == name);
    }
}

/// Passes the recorded and the gossiped revocations to the registry. It ignores removals.
pub(crate) struct RevocationObserver(pub(crate) Arc<CertificateRegistry>);

impl RecordObserver for RevocationObserver {
    fn changed(&self, key: &str, _: Option<&Bytes>) {
        self.0.learn(key);
    }
}

impl Mirror for RevocationObserver {
    fn changed(&self, key: &str, _: Option<Entry<'_>>) {
        self.0.state().gossiped.insert(key.to_owned());
        self.0.learn(key);
    }

    fn replaced(&self, entries: &mut dyn Iterator<Item = Entry<'_>>) {
        for entry in entries {
            Mirror::changed(self, entry.key.name(), None);
        }
    }
}
