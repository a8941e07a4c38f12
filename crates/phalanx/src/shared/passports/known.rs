//! Which passports count, at hand for each link that comes, and the links of those who need one: a link whose passport is taken back
//! ends at once.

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

/// The code with which a link is closed whose passport does not count; the text says why, and what to do.
pub(crate) const PASSPORT_VOID: u16 = 4;

/// From how far on a clock is no reason to refuse a passport, where no node can say whose clock is wrong.
const DOUBT_MINUTES: u64 = 60;

const MINUTE_MS: i64 = 60_000;

/// What this node knows of passports.
pub(crate) struct KnownPassports {
    wall_clock: Arc<dyn WallClock>,
    knowledge: OnceLock<watch::Receiver<Knowledge>>,
    /// Whether workers need a passport.
    refuses_shared_key: bool,
    state: Mutex<State>,
    /// Something may be due: see [`due`](Self::due).
    wake: Notify,
}

#[derive(Default)]
struct State {
    records: BTreeMap<String, Record>,
    /// By the number of the link.
    links: BTreeMap<u64, Shown>,
    /// Names that were revoked, where another node has written a passport since that was issued before.
    overruled: BTreeMap<String, Record>,
}

/// A link of an operator or worker, and the passport that it has shown; none where it has proved the workers' shared key.
#[derive(Clone)]
struct Shown {
    passport: Option<Arc<Passport>>,
    link: Link,
    /// By which secret the peer knows control nodes now, by its public key; `None` in memory.
    knows: Option<[u8; 32]>,
}

/// A link of an operator with a passport, or of a worker, for as long as it is served.
pub(crate) struct Held {
    known: Arc<KnownPassports>,
    link: u64,
}

impl Drop for Held {
    fn drop(&mut self) {
        // Dropped outside of the lock, since it may be the last clone.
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

    /// Says whose clocks are right, once that is known.
    pub(crate) fn follow(&self, knowledge: watch::Receiver<Knowledge>) {
        // It is said once, where the node is assembled.
        let _ = self.knowledge.set(knowledge);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The time by which most control nodes go, and whether it can be trusted.
    pub(super) fn time(&self) -> (u64, bool) {
        let knowledge = self.knowledge.get().map(|knowledge| *knowledge.borrow()).unwrap_or_default();
        let ahead = knowledge.time_ahead_minutes;
        let doubt = knowledge.clock_ahead_minutes.map_or(0, i64::unsigned_abs);
        let now = self.wall_clock.unix_ms().saturating_add_signed(ahead.saturating_mul(MINUTE_MS));
        (now, ahead != 0 || doubt < DOUBT_MINUTES)
    }

    /// Whether a passport counts now.
    pub(super) fn check(&self, passport: &Passport) -> Result<(), Void> {
        let (now, is_certain) = self.time();
        judge(self.state().records.get(passport.name.as_str()), passport, is_certain.then_some(now))
    }

    /// Lets a link in whose peer has a passport that counts, or needs none, and ends it when that changes. An operator without a
    /// passport has proved the secret.
    ///
    /// # Errors
    /// Why it was closed.
    pub(crate) fn admit(self: &Arc<Self>, link: &Link) -> Result<Option<Held>, String> {
        let (passport, peer) = (link.passport().cloned(), link.peer());
        if passport.is_none() && peer.role != Role::Worker {
            return Ok(None);
        }
        let number = link.id().as_u64();
        // Before the look at the table: what changes afterwards finds the link.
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

    /// By which secret the holder of a passport knows control nodes who is linked to this one.
    pub(super) fn secret_of(&self, passport: &Passport) -> Option<[u8; 32]> {
        let state = self.state();
        let shown = state.links.values().find(|shown| shown.passport.as_deref() == Some(passport))?;
        shown.knows
    }

    /// The holder of a passport knows control nodes by another secret from now on.
    pub(super) fn note_secret(&self, passport: &Passport, secret: [u8; 32]) {
        let mut state = self.state();
        let shown = state.links.values_mut().find(|shown| shown.passport.as_deref() == Some(passport));
        if let Some(shown) = shown {
            shown.knows = Some(secret);
        }
    }

    /// Whether a worker of this name may come with the key that workers share.
    fn check_shared_key(&self, name: &NodeId) -> Result<(), String> {
        if self.refuses_shared_key {
            return Err(format!(
                "only workers with a passport are let in: use `phalanx invite worker {name}`"
            ));
        }
        match self.state().records.get(name.as_str()).and_then(shared_key_refused) {
            Some(why) => Err(format!("{name} {why}: use `phalanx invite worker {name}`")),
            None => Ok(()),
        }
    }

    pub(super) fn record(&self, name: &str) -> Option<Record> {
        self.state().records.get(name).cloned()
    }

    /// The names that are revoked.
    pub(crate) fn revoked(&self) -> BTreeSet<NodeId> {
        let state = self.state();
        let revoked = state.records.iter().filter(|(_, record)| record.is_revoked);
        revoked.filter_map(|(name, _)| NodeId::new(name).ok()).collect()
    }

    pub(super) fn records(&self) -> BTreeMap<String, Record> {
        self.state().records.clone()
    }

    /// How many names have a record, and which of them speak of nothing any more.
    pub(super) fn room(&self) -> (usize, Vec<String>) {
        let ((now, is_certain), state) = (self.time(), self.state());
        let over = state.records.iter().filter(|(_, record)| is_certain && record.is_over(now));
        (state.records.len(), over.map(|(name, _)| name.clone()).collect())
    }

    /// The workers linked to this node that need a passport, or a new one, with what they have shown. Who knows an older secret needs one by
    /// the present one, while both count.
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

    /// Names that were revoked, and are not any more by the word of a node that did not know: their records are to be written again.
    pub(super) fn take_overruled(&self) -> BTreeMap<String, Record> {
        std::mem::take(&mut self.state().overruled)
    }

    /// Waits until something may be due. Cancellation safe.
    pub(super) async fn woken(&self) {
        self.wake.notified().await;
    }

    /// Closes the links whose passports were taken back, and those of workers whose name has a passport that they have not shown. One
    /// that has only come to its end goes on, and so does the link over which an invitation was used.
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
            tracing::info!(peer = %peer.boot, role = %peer.role, why, "closing a link whose passport does not count");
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
