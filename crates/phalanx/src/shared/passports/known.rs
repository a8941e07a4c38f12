//! The local copy of the certificate table, used to check each new link. It also tracks open links, so that
//! revoking a certificate closes them at once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use phalanx_base::{NodeId, Role};
use phalanx_metadata::Entry;
use phalanx_transport::{CloseReason, Credential, Link, Passport};
use tokio::sync::{Notify, watch};

use super::record::{Record, Void, judge, shared_key_refused};
use crate::runtime::environment::WallClock;
use crate::shared::knowledge::Knowledge;
use crate::shared::tables::Mirror;

/// The close code for a link whose certificate is not valid. The close message says why, and what to do.
pub(crate) const PASSPORT_VOID: u16 = 4;

/// The clock skew, in minutes, from which certificates are not rejected as expired if no majority shows whose
/// clock is wrong.
const DOUBT_MINUTES: u64 = 60;

const MINUTE_MS: i64 = 60_000;

/// This node's copy of the certificate records, and the open links that depend on them.
pub(crate) struct KnownPassports {
    wall_clock: Arc<dyn WallClock>,
    knowledge: OnceLock<watch::Receiver<Knowledge>>,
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
    links: BTreeMap<u64, Shown>,
    /// Revocations that another node has overwritten with the record of a certificate issued before the
    /// revocation.
    overruled: BTreeMap<String, Record>,
}

/// An operator's or worker's link and the certificate that it presented, which is `None` if it used the
/// shared worker key.
#[derive(Clone)]
struct Shown {
    passport: Option<Arc<Passport>>,
    link: Link,
    /// The public key of the secret by which the peer currently authenticates control nodes. `None` for
    /// in-memory links.
    knows: Option<[u8; 32]>,
}

/// A guard that keeps a worker's or certified operator's link registered until it is dropped.
pub(crate) struct Held {
    known: Arc<KnownPassports>,
    link: u64,
}

impl Drop for Held {
    fn drop(&mut self) {
        // Drop the link outside the lock, because this may be its last clone.
        let link = self.known.state().links.remove(&self.link);
        drop(link);
    }
}

impl KnownPassports {
    pub(crate) fn new(wall_clock: Arc<dyn WallClock>, refuses_shared_key: bool) -> Arc<Self> {
        Arc::new(Self {
            wall_clock,
            knowledge: OnceLock::new(),
            refuses_shared_key,
            state: Mutex::default(),
            wake: Notify::new(),
        })
    }

    /// Sets the source of clock-skew information, once it is available.
    pub(crate) fn follow(&self, knowledge: watch::Receiver<Knowledge>) {
        // This is called only once, when the node is assembled.
        let _ = self.knowledge.set(knowledge);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the Unix time that most control nodes agree on, and whether it can be trusted.
    pub(super) fn time(&self) -> (u64, bool) {
        let knowledge = self.knowledge.get().map(|knowledge| *knowledge.borrow()).unwrap_or_default();
        let ahead = knowledge.time_ahead_minutes;
        let doubt = knowledge.clock_ahead_minutes.map_or(0, i64::unsigned_abs);
        let now = self.wall_clock.unix_ms().saturating_add_signed(ahead.saturating_mul(MINUTE_MS));
        (now, ahead != 0 || doubt < DOUBT_MINUTES)
    }

    /// Checks that a certificate is currently valid.
    pub(super) fn check(&self, passport: &Passport) -> Result<(), Void> {
        let (now, is_certain) = self.time();
        judge(self.state().records.get(passport.name.as_str()), passport, is_certain.then_some(now))
    }

    /// Admits a link whose peer has a valid certificate or needs none, and closes it later if that changes.
    /// An operator without a certificate has authenticated with the secret.
    ///
    /// # Errors
    /// Closes the link and returns the reason if the peer is not admitted.
    pub(crate) fn admit(self: &Arc<Self>, link: &Link) -> Result<Option<Held>, String> {
        let (passport, peer) = (link.passport().cloned(), link.peer());
        if passport.is_none() && peer.role != Role::Worker {
            return Ok(None);
        }
        let number = link.id().as_u64();
        // Register before checking the table, so that a later revocation finds the link.
        let shown =
            Shown { passport: passport.clone(), link: link.clone(), knows: link.proved_by().copied() };
        self.state().links.insert(number, shown);
        let held = Held { known: self.clone(), link: number };
        let judged = match &passport {
            Some(passport) => self.check(passport).map_err(|void| void.explained(passport)),
            None => self.check_shared_key(&peer.boot.node),
        };
        if let Err(why) = judged {
            close(link, why.clone());
            return Err(why);
        }
        if peer.role == Role::Worker && passport.is_some() {
            self.wake.notify_one();
        }
        Ok(Some(held))
    }

    /// Returns the public key of the secret that a certificate's holder trusts, if it is linked to this node.
    pub(super) fn secret_of(&self, passport: &Passport) -> Option<[u8; 32]> {
        let state = self.state();
        let shown = state.links.values().find(|shown| shown.passport.as_deref() == Some(passport))?;
        shown.knows
    }

    /// Records that a certificate's holder now trusts a different secret.
    pub(super) fn note_secret(&self, passport: &Passport, secret: [u8; 32]) {
        let mut state = self.state();
        let shown = state.links.values_mut().find(|shown| shown.passport.as_deref() == Some(passport));
        if let Some(shown) = shown {
            shown.knows = Some(secret);
        }
    }

    /// Checks that a worker with this name may authenticate with the shared worker key.
    fn check_shared_key(&self, name: &NodeId) -> Result<(), String> {
        if self.refuses_shared_key {
            return Err(format!(
                "only workers with a certificate are admitted; run `phalanx invite worker {name}`"
            ));
        }
        match self.state().records.get(name.as_str()).and_then(shared_key_refused) {
            Some(why) => Err(format!("{name} {why}; run `phalanx invite worker {name}`")),
            None => Ok(()),
        }
    }

    pub(super) fn record(&self, name: &str) -> Option<Record> {
        self.state().records.get(name).cloned()
    }

    /// Returns the revoked names.
    pub(crate) fn revoked(&self) -> BTreeSet<NodeId> {
        let state = self.state();
        let revoked = state.records.iter().filter(|(_, record)| record.is_revoked);
        revoked.filter_map(|(name, _)| NodeId::new(name).ok()).collect()
    }

    pub(super) fn records(&self) -> BTreeMap<String, Record> {
        self.state().records.clone()
    }

    /// Returns the number of records, and the names of those that have expired.
    pub(super) fn room(&self) -> (usize, Vec<String>) {
        let ((now, is_certain), state) = (self.time(), self.state());
        let over = state.records.iter().filter(|(_, record)| is_certain && record.is_over(now));
        (state.records.len(), over.map(|(name, _)| name.clone()).collect())
    }

    /// Returns the certificates or invitations of the linked workers that need a new certificate. During a
    /// secret rotation, this includes workers that still trust the older secret.
    pub(super) fn due(&self, credential: &Credential) -> Vec<Arc<Passport>> {
        let ((now, _), state) = (self.time(), self.state());
        let present = credential.present_public();
        let is_behind = |knows: &[u8; 32]| *knows != present && credential.of_secret(knows).is_some();
        let shown = state.links.values().filter_map(|shown| Some((shown.passport.as_ref()?, shown.knows)));
        let of_workers = shown.filter(|(passport, _)| passport.role == Role::Worker);
        let is_due = |(passport, knows): &(&Arc<Passport>, Option<[u8; 32]>)| {
            let record = state.records.get(passport.name.as_str());
            knows.as_ref().is_some_and(is_behind) || record.is_none_or(|record| record.is_due(passport, now))
        };
        of_workers.filter(is_due).map(|(passport, _)| passport.clone()).collect()
    }

    /// Takes the revocations that were overwritten by a node that had not seen them. The caller must write
    /// them again.
    pub(super) fn take_overruled(&self) -> BTreeMap<String, Record> {
        std::mem::take(&mut self.state().overruled)
    }

    /// Waits until a certificate may need issuing. Cancellation safe.
    pub(super) async fn woken(&self) {
        self.wake.notified().await;
    }

    /// Closes the links whose certificates were revoked or replaced, and those of shared-key workers whose
    /// name now has a certificate. A link stays open if its certificate has merely expired, or if its
    /// invitation was used.
    fn close_void(&self, is_named: impl Fn(&str) -> bool) {
        let mut void = Vec::new();
        {
            let state = self.state();
            for shown in state.links.values().filter(|shown| is_named(shown.link.peer().boot.node.as_str())) {
                let name = &shown.link.peer().boot.node;
                let Some(record) = state.records.get(name.as_str()) else { continue };
                let why = match &shown.passport {
                    Some(passport) => match judge(Some(record), passport, None) {
                        Err(why @ (Void::Revoked | Void::Replaced)) => Some(why.explained(passport)),
                        Ok(()) | Err(Void::Used | Void::Over) => None,
                    },
                    None => shared_key_refused(record).map(|why| format!("{name} {why}")),
                };
                void.extend(why.map(|why| (shown.link.clone(), why)));
            }
        }
        for (link, why) in void {
            let peer = link.peer();
            tracing::info!(peer = %peer.boot, role = %peer.role, why, "closing a link whose certificate is no longer valid");
            close(&link, why);
        }
    }
}

fn close(link: &Link, detail: String) {
    link.close(CloseReason::Application { code: PASSPORT_VOID, detail });
}

fn read(entry: &Entry<'_>) -> Record {
    Record::decode(entry.value).unwrap_or_else(Record::unreadable)
}

impl Mirror for KnownPassports {
    fn changed(&self, name: &str, entry: Option<Entry<'_>>) {
        {
            let mut state = self.state();
            match entry.map(|entry| read(&entry)) {
                Some(record) => {
                    match state.records.get(name).filter(|former| former.outlives(&record)).cloned() {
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
        self.close_void(|other| other == name);
    }

    fn replaced(&self, entries: &mut dyn Iterator<Item = Entry<'_>>) {
        let records = entries.map(|entry| (entry.key.name().to_owned(), read(&entry))).collect();
        self.state().records = records;
        self.close_void(|_| true);
    }
}
