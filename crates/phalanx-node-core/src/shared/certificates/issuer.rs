//! Issues certificates to the workers linked to this node: the first in exchange for an invitation, then a
//! renewal each week.
//!
//! The worker stores its certificate before the record is written to the cluster state, so a crash of
//! either node in between does no harm. Either the invitation is still valid, or the worker presents a
//! certificate that has no record yet and the record is written then.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::{CallOptions, ControlService, WorkerHandle};
use phalanx_transport::{Certificate, CertificateKind};
use tokio::time::{Instant, sleep};

use super::record::{InvalidReason, Origin, Record};
use super::temporary::{self, is_temporary};
use super::{CertificateChangeError, Certificates, PASSPORTS, until};
use crate::link::certificate::{CertificateClass, CertificateRequest, CertificateResponse};
use crate::runtime::timer;
use crate::shared::records::Write;

/// The lifetime of a worker's certificate.
const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(90 * 24 * 60 * 60);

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
    failed: SortedMap<NodeId, Instant>,
    work: FuturesUnordered<BoxFuture<'static, (NodeId, Result<(), String>)>>,
}

impl Issuer {
    pub(crate) fn new(certificates: Certificates, service: ControlService) -> Self {
        let (in_flight, failed, work) = (BTreeSet::new(), SortedMap::new(), FuturesUnordered::new());
        Self { certificates, service, in_flight, failed, work }
    }

    /// Issues certificates until the node stops.
    pub(crate) async fn run(mut self) {
        let mut secrets = self.certificates.credential.changes();
        self.certificates.records.wait_settled().await;
        loop {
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
    /// Catches up, and records `presented` if it is a new invitation or the name has no record. That bars the
    /// name from using the shared key, and closes any link that did.
    async fn claim(&self, presented: &Certificate) -> Result<(), CertificateChangeError> {
        let (name, is_invitation) = (presented.name.as_str(), presented.kind == CertificateKind::Invitation);
        let write = || {
            let (former, revision) = self.current(name);
            if former.as_ref().is_some_and(|former| former.revokes(presented))
                || is_invitation && self.validate_invitation(presented) == Err(InvalidReason::Revoked)
            {
                return Err(InvalidReason::Revoked.into_error(presented));
            }
            if former.is_none() && is_temporary(presented) {
                self.registry.close_links(presented, InvalidReason::Forgotten);
                return Err(InvalidReason::Forgotten.into_error(presented));
            }
            let is_new = |former: &Record| is_invitation && presented.issued_unix_ms > former.since_unix_ms;
            if !former.as_ref().is_none_or(is_new) {
                return Ok((Write::new(), ()));
            }
            let mut record = Record::new(presented.clone());
            // The record must outlast the certificate that it replaces.
            record.until_unix_ms = record.until_unix_ms.max(former.map_or(0, |former| former.until_unix_ms));
            if is_invitation {
                let secret = self.registry.secret_of(presented).unwrap_or_else(|| self.control_public());
                record.origin = self.origin_of(presented, secret);
            }
            let write = self.prune_records(name)?.if_revision(PASSPORTS, name, revision);
            Ok((write.put(PASSPORTS, name, record.encode()), ()))
        };
        self.records.update(write).await
    }

    /// Records a certificate that the worker has stored, and that the secret `signer` has signed. Closes the
    /// worker's link if another worker has used the same invitation.
    async fn record_certificate(
        &self,
        presented: &Certificate,
        certificate: &Certificate,
        signer: [u8; 32],
    ) -> Result<(), CertificateChangeError> {
        let name = presented.name.as_str();
        let write = || {
            let (former, revision) = self.current(name);
            let record = match &former {
                Some(former) if former.revokes(presented) => {
                    return Err(InvalidReason::Revoked.into_error(presented));
                }
                Some(former) if former.is_renewed_by(certificate) => former.renewed(certificate.clone()),
                Some(former) if presented.issued_unix_ms < former.since_unix_ms => {
                    self.registry.close_links(presented, InvalidReason::Used);
                    return Err(InvalidReason::Used.into_error(presented));
                }
                None if is_temporary(presented) => return Err(InvalidReason::Forgotten.into_error(presented)),
                _ => Record::new(certificate.clone()),
            };
            let origin = former.filter(|former| !former.is_revoked).map(|former| former.origin);
            let origin = Origin { secret: Some(signer), ..origin.unwrap_or_default() };
            let write = Write::new().if_revision(PASSPORTS, name, revision);
            Ok((write.put(PASSPORTS, name, Record { origin, ..record }.encode()), ()))
        };
        self.records.update(write).await
    }

    /// Issues a new certificate to a worker. `presented` is the certificate or invitation with which the
    /// worker authenticated.
    async fn issue(&self, worker: &WorkerHandle, presented: &Arc<Certificate>) -> Result<(), String> {
        let name = &presented.name;
        self.claim(presented).await.map_err(|error| error.to_string())?;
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
        let lifetime = if is_temporary(presented) { temporary::LIFETIME } else { CERTIFICATE_LIFETIME };
        let certificate = certificate.issued(issued, until(issued, lifetime));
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
            CertificateResponse::Installed => {}
            CertificateResponse::Refused(why) => return Err(why),
            CertificateResponse::Key { .. } => {
                return Err("the worker did not confirm that it stored the certificate".to_owned());
            }
        }
        self.registry.set_secret(presented, signer);
        self.record_certificate(presented, &certificate, signer).await.map_err(|error| error.to_string())?;
        tracing::info!(worker = %name, "issued a new certificate to the worker");
        Ok(())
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
