//! Issues certificates to the workers linked to this node: the first in exchange for an invitation, then a
//! renewal each week.
//!
//! The worker stores its certificate before the record is written to the cluster metadata, so a crash of
//! either node in between does no harm. Either the invitation is still valid, or the worker presents a
//! certificate that has no record yet and the record is written then.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use phalanx_base::NodeId;
use phalanx_jobs::{CallOptions, ControlService, WorkerHandle};
use phalanx_transport::{Certificate, CertificateKind};
use tokio::time::{Instant, sleep};

use super::record::Record;
use super::{Certificates, key_of, until};
use crate::link::certificate::{CertificateClass, CertificateRequest, CertificateResponse};
use crate::runtime::timer;

/// The lifetime of a worker's certificate.
pub(super) const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(90 * 24 * 60 * 60);

/// The maximum number of certificates being issued concurrently.
const IN_FLIGHT_MAX: usize = 32;

/// The timeout for each request to the worker, which has to write to its disk.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// The delay before retrying a worker that did not accept its certificate.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The interval at which the certificates of open links are checked for renewal.
const CHECK_INTERVAL: Duration = Duration::from_secs(60 * 60);

/// The task on each control node that issues and renews workers' certificates.
pub(crate) struct Issuer {
    certificates: Certificates,
    service: ControlService,
    in_flight: BTreeSet<NodeId>,
    /// The workers for which issuing failed, with the time of the next retry.
    failed: BTreeMap<NodeId, Instant>,
    work: FuturesUnordered<BoxFuture<'static, (NodeId, Result<(), String>)>>,
}

impl Issuer {
    pub(crate) fn new(certificates: Certificates, service: ControlService) -> Self {
        let (in_flight, failed, work) = (BTreeSet::new(), BTreeMap::new(), FuturesUnordered::new());
        Self { certificates, service, in_flight, failed, work }
    }

    /// Issues certificates until the node stops.
    pub(crate) async fn run(mut self) {
        let mut secrets = self.certificates.credential.changes();
        // Sync first, or a name that was revoked while this node was down could get a certificate.
        self.certificates.metadata.wait_caught_up().await;
        loop {
            self.certificates.revoke_again().await;
            self.start();
            let retry_at = self.failed.values().min().copied();
            tokio::select! {
                biased;
                Some((worker, issued)) = self.work.next() => self.handle_result(worker, issued),
                () = self.certificates.registry.woken() => {}
                () = secrets.next() => {}
                () = timer::until(retry_at) => {}
                () = sleep(CHECK_INTERVAL) => {}
            }
        }
    }

    fn handle_result(&mut self, worker: NodeId, issued: Result<(), String>) {
        self.in_flight.remove(&worker);
        if let Err(why) = issued {
            tracing::warn!(%worker, why, "cannot issue a certificate to the worker; will retry");
            self.failed.insert(worker, Instant::now() + RETRY_DELAY);
        }
    }

    fn start(&mut self) {
        let now = Instant::now();
        self.failed.retain(|_, again| *again > now);
        // Scanning all links is expensive, so wait until half of the slots are free.
        if self.in_flight.len() > IN_FLIGHT_MAX / 2 {
            return;
        }
        for presented in self.certificates.registry.due(&self.certificates.credential) {
            if self.in_flight.len() >= IN_FLIGHT_MAX {
                return;
            }
            if self.failed.contains_key(&presented.name) || !self.in_flight.insert(presented.name.clone()) {
                continue;
            }
            let options =
                CallOptions { deadline: REQUEST_TIMEOUT, idempotent: true, ..CallOptions::default() };
            let worker = self.service.worker(presented.name.clone()).with(options);
            let certificates = self.certificates.clone();
            self.work.push(Box::pin(async move {
                let issued = certificates.issue(&worker, &presented).await;
                (presented.name.clone(), issued)
            }));
        }
    }
}

impl Certificates {
    /// Restores certificate revocations that were overwritten. That happens when another node renews a
    /// certificate before it learns of the revocation.
    async fn revoke_again(&self) {
        for (name, record) in self.registry.take_overruled() {
            let Ok(name) = NodeId::new(&name) else { continue };
            if let Err(error) = self.write(&name, &record).await {
                tracing::warn!(%name, %error, "cannot restore a revocation that a renewal overwrote; revoke the name again");
            }
        }
    }

    /// Issues a new certificate to a worker. `presented` is the certificate or invitation with which the
    /// worker authenticated.
    async fn issue(&self, worker: &WorkerHandle, presented: &Arc<Certificate>) -> Result<(), String> {
        let name = &presented.name;
        if self.registry.record(name.as_str()).is_none() {
            // Writing the record bars this name from using the shared key, and closes any link that did.
            self.ensure_capacity(name).await.map_err(|error| error.to_string())?;
            let record = Record::new(Certificate::clone(presented));
            self.write(name, &record).await.map_err(|error| error.to_string())?;
        }
        let CertificateResponse::Key { key, signature } =
            send_request(worker, &CertificateRequest::Key).await?
        else {
            return Err("the worker did not respond with its public key".to_owned());
        };
        let (former, (now, _)) = (self.registry.record(name.as_str()), self.registry.time());
        // Verify the signature, because a different worker with this name and no certificate may have
        // responded. Also try the recorded certificate, because the real worker may hold a newer one than it
        // presented.
        let later = former.as_ref().and_then(|record| record.certificate.as_ref());
        let mut candidates = later.into_iter().chain([&**presented]);
        if !candidates.any(|certificate| certificate.has_chosen(&key, &signature)) {
            return Err("a different worker with the same name responded".to_owned());
        }
        let issued = Record::next_after(former.as_ref(), now).max(presented.issued_unix_ms.saturating_add(1));
        let certificate = Certificate::of_worker(CertificateKind::Passport, name.clone(), key);
        let certificate = certificate.issued(issued, until(issued, CERTIFICATE_LIFETIME));
        let signed = self.credential.issue(&self.cluster, &certificate).map_err(|error| error.to_string())?;
        let (signer, certificate_bytes) = (self.credential.present_public(), signed.as_bytes().to_vec());
        let request = match self.registry.secret_of(presented).filter(|known| *known != signer) {
            None => CertificateRequest::Install(certificate_bytes),
            Some(known) => {
                let endorsement = self
                    .credential
                    .vouch(&known)
                    .ok_or("the secret that the worker trusts has been retired")?;
                CertificateRequest::InstallWithNewSecret {
                    certificate: certificate_bytes,
                    control_public: signer,
                    signature: endorsement,
                }
            }
        };
        match send_request(worker, &request).await? {
            CertificateResponse::Installed => self.registry.set_secret(presented, signer),
            CertificateResponse::Refused(why) => return Err(why),
            CertificateResponse::Key { .. } => {
                return Err("the worker did not confirm that it stored the certificate".to_owned());
            }
        }
        let record = match self.registry.record(name.as_str()) {
            Some(record) if record.revokes(presented) => {
                return Err("the name was revoked in the meantime".to_owned());
            }
            Some(record) if record.is_renewed_by(&certificate) => record.renewed(certificate),
            _ => Record::new(certificate),
        };
        tracing::info!(worker = %name, "issued a new certificate to the worker");
        self.metadata.set(key_of(name), record.encode().into()).await.map_err(|error| error.to_string())
    }
}

async fn send_request(
    worker: &WorkerHandle,
    request: &CertificateRequest,
) -> Result<CertificateResponse, String> {
    let response = worker.request::<CertificateClass>(request.encode()).await;
    let response = response.map_err(|error| error.to_string())?;
    CertificateResponse::decode(&response)
        .ok_or_else(|| "cannot decode the worker's response; it may run a later version".to_owned())
}
