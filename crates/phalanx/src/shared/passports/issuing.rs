//! Issues certificates to the workers linked to this node: the first in exchange for an invitation, then a
//! renewal each week.
//!
//! The worker stores its certificate before the record is written to the cluster metadata. If either node
//! dies in between, the invitation is still valid, or the worker presents a certificate without a record and
//! gets a record then.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use phalanx_base::NodeId;
use phalanx_jobs::{CallOptions, ControlService, PassportQuestions, WorkerHandle};
use phalanx_transport::{Passport, PassportKind};
use tokio::time::{Instant, sleep};

use super::record::Record;
use super::{Passports, key_of, until};
use crate::link::own_passport::{PassportAsked, PassportTold};
use crate::runtime::timer;

/// The lifetime of a worker's certificate.
pub(super) const PASSPORT_LIFE: Duration = Duration::from_secs(90 * 24 * 60 * 60);

/// The maximum number of certificates being issued concurrently.
const AT_ONCE_MAX: usize = 32;

/// The timeout for each request to the worker, which has to write to its disk.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

/// The delay before retrying a worker that did not accept its certificate.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// The interval at which the certificates of open links are checked for renewal.
const LOOK_INTERVAL: Duration = Duration::from_secs(60 * 60);

/// The task on each control node that issues and renews workers' certificates.
pub(crate) struct Issuing {
    passports: Passports,
    service: ControlService,
    under_way: BTreeSet<NodeId>,
    /// The workers for which issuing failed, with the time of the next retry.
    failed: BTreeMap<NodeId, Instant>,
    work: FuturesUnordered<BoxFuture<'static, (NodeId, Result<(), String>)>>,
}

impl Issuing {
    pub(crate) fn new(passports: Passports, service: ControlService) -> Self {
        let (under_way, failed, work) = (BTreeSet::new(), BTreeMap::new(), FuturesUnordered::new());
        Self { passports, service, under_way, failed, work }
    }

    /// Issues certificates until the node stops.
    pub(crate) async fn run(mut self) {
        let mut secrets = self.passports.credential.changes();
        // Sync first, or a name that was revoked while this node was down could get a certificate.
        self.passports.metadata.has_caught_up().await;
        loop {
            self.passports.revoke_again().await;
            self.start();
            let again = self.failed.values().min().copied();
            tokio::select! {
                biased;
                Some((worker, issued)) = self.work.next() => self.note(worker, issued),
                () = self.passports.known.woken() => {}
                () = secrets.next() => {}
                () = timer::until(again) => {}
                () = sleep(LOOK_INTERVAL) => {}
            }
        }
    }

    fn note(&mut self, worker: NodeId, issued: Result<(), String>) {
        self.under_way.remove(&worker);
        if let Err(why) = issued {
            tracing::warn!(%worker, why, "cannot issue a certificate to the worker; will retry");
            self.failed.insert(worker, Instant::now() + RETRY_PAUSE);
        }
    }

    fn start(&mut self) {
        let now = Instant::now();
        self.failed.retain(|_, again| *again > now);
        // Scanning all links is expensive, so wait until half of the slots are free.
        if self.under_way.len() > AT_ONCE_MAX / 2 {
            return;
        }
        for shown in self.passports.known.due(&self.passports.credential) {
            if self.under_way.len() >= AT_ONCE_MAX {
                return;
            }
            if self.failed.contains_key(&shown.name) || !self.under_way.insert(shown.name.clone()) {
                continue;
            }
            let options =
                CallOptions { deadline: ANSWER_TIMEOUT, idempotent: true, ..CallOptions::default() };
            let worker = self.service.worker(shown.name.clone()).with(options);
            let passports = self.passports.clone();
            self.work.push(Box::pin(async move {
                let issued = passports.issue(&worker, &shown).await;
                (shown.name.clone(), issued)
            }));
        }
    }
}

impl Passports {
    /// Restores revocations that another node overwrote by renewing a certificate before it learned of them.
    async fn revoke_again(&self) {
        for (name, record) in self.known.take_overruled() {
            let Ok(name) = NodeId::new(&name) else { continue };
            if let Err(error) = self.write(&name, &record).await {
                tracing::warn!(%name, %error, "cannot restore a revocation that a renewal overwrote; revoke the name again");
            }
        }
    }

    /// Issues the next certificate to a worker that presented the given certificate or invitation.
    async fn issue(&self, worker: &WorkerHandle, shown: &Arc<Passport>) -> Result<(), String> {
        let name = &shown.name;
        if self.known.record(name.as_str()).is_none() {
            // Writing the record bars this name from using the shared key, and closes any link that did.
            self.make_room(name).await.map_err(|error| error.to_string())?;
            let record = Record::of(Passport::clone(shown));
            self.write(name, &record).await.map_err(|error| error.to_string())?;
        }
        let PassportTold::Key { key, proof } = ask(worker, &PassportAsked::Key).await? else {
            return Err("the worker did not respond with its public key".to_owned());
        };
        let (former, (now, _)) = (self.known.record(name.as_str()), self.known.time());
        // A different worker with this name and no certificate may have responded. The real one may hold a
        // newer certificate than it presented.
        let later = former.as_ref().and_then(|record| record.passport.as_ref());
        if !later.into_iter().chain([&**shown]).any(|passport| passport.has_chosen(&key, &proof)) {
            return Err("a different worker with the same name responded".to_owned());
        }
        let issued = Record::next_after(former.as_ref(), now).max(shown.issued_unix_ms.saturating_add(1));
        let passport = Passport::of_worker(PassportKind::Passport, name.clone(), key);
        let passport = passport.issued(issued, until(issued, PASSPORT_LIFE));
        let signed = self.credential.issue(&self.cluster, &passport).map_err(|error| error.to_string())?;
        let (by, passport_bytes) = (self.credential.present_public(), signed.as_bytes().to_vec());
        let asked = match self.known.secret_of(shown).filter(|known| *known != by) {
            None => PassportAsked::Take(passport_bytes),
            Some(known) => {
                let word = self
                    .credential
                    .vouch(&known)
                    .ok_or("the secret that the worker trusts has been retired")?;
                PassportAsked::TakeByNextSecret { passport: passport_bytes, control_public: by, word }
            }
        };
        match ask(worker, &asked).await? {
            PassportTold::Taken => self.known.note_secret(shown, by),
            PassportTold::Refused(why) => return Err(why),
            PassportTold::Key { .. } => {
                return Err("the worker did not confirm that it stored the certificate".to_owned());
            }
        }
        let record = match self.known.record(name.as_str()) {
            Some(record) if record.revokes(shown) => {
                return Err("the name was revoked in the meantime".to_owned());
            }
            Some(record) if record.is_renewed_by(&passport) => record.renewed(passport),
            _ => Record::of(passport),
        };
        tracing::info!(worker = %name, "issued a new certificate to the worker");
        self.metadata.set(key_of(name), record.encode().into()).await.map_err(|error| error.to_string())
    }
}

async fn ask(worker: &WorkerHandle, asked: &PassportAsked) -> Result<PassportTold, String> {
    let answer = worker.request::<PassportQuestions>(asked.encode()).await;
    let answer = answer.map_err(|error| error.to_string())?;
    PassportTold::decode(&answer)
        .ok_or_else(|| "cannot decode the worker's response; it may run a later version".to_owned())
}
