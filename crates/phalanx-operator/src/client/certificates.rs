//! Client requests for invitations, certificates and the audit log.

use std::sync::Arc;
use std::time::Duration;

use phalanx::{
    Address, CertificateKey, Login, MemoryStore, NodeId, Permissions, SignedCertificate, Store, SystemEntropy,
};

use super::dial::Identity;
use crate::audit::{AuditPage, AuditQuery};
use crate::certificates::{CertificateReply, CertificateRequest, Invited, OperatorPassport};
use crate::message::{ReplyV2, RequestV2};
use crate::{AskError, AuditEntry, Client, ConnectError, Failure, FailureKind};

impl Client {
    /// Connects with a login to the first control node at `addresses` that responds. If `addresses` is empty,
    /// uses those in the login. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// Returns a [`ConnectError`] if no node is reachable or accepts the login.
    pub async fn connect_as(login: &Login, addresses: &[Address]) -> Result<Self, ConnectError> {
        Self::connect_following(login, addresses, Arc::new(MemoryStore::default())).await
    }

    /// Like [`connect_as`](Self::connect_as), but keeps the login's anchor and learned addresses in `store`.
    ///
    /// # Errors
    /// Returns a [`ConnectError`] if no node is reachable or accepts the login.
    #[doc(hidden)]
    pub async fn connect_following(
        login: &Login,
        addresses: &[Address],
        store: Arc<dyn Store>,
    ) -> Result<Self, ConnectError> {
        Self::dial(Identity::Login(Box::new(login.clone()), store), addresses).await
    }

    /// Creates an invitation that its holder can exchange once for an operator certificate with this name and
    /// these permissions. It is a secret until it is used, so give it only to that person.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails. The failure's kind is [`FailureKind::NotUnderstood`] if
    /// the node is older than 0.1.6.
    pub async fn invite(
        &mut self,
        name: NodeId,
        permissions: Permissions,
        life: Duration,
    ) -> Result<Login, AskError> {
        let (key, lifetime_ms) = (CertificateKey::generate(&SystemEntropy::new()), milliseconds(life));
        let request = CertificateRequest::Invite { name, permissions, key: key.public(), lifetime_ms };
        self.request_invitation(request, key).await
    }

    /// Creates an invitation that the named worker can exchange once for a certificate for its own key. It is
    /// a secret until it is used, so give it only to that worker. From then on, the shared worker credential
    /// no longer admits a worker of this name.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails. The failure's kind is [`FailureKind::NotUnderstood`] if
    /// the node is older than 0.1.8.
    pub async fn invite_worker(&mut self, name: NodeId, life: Duration) -> Result<Login, AskError> {
        let (key, lifetime_ms) = (CertificateKey::generate(&SystemEntropy::new()), milliseconds(life));
        let request = CertificateRequest::InviteWorker { name, key: key.public(), lifetime_ms };
        self.request_invitation(request, key).await
    }

    /// Creates a join token, which admits at most `count` new workers, or any number if that is `None`.
    #[cfg(any(test, feature = "json"))]
    pub(crate) async fn invite_workers(
        &mut self,
        life: Duration,
        count: Option<u32>,
    ) -> Result<Login, AskError> {
        let (key, lifetime_ms) = (CertificateKey::generate(&SystemEntropy::new()), milliseconds(life));
        let request = CertificateRequest::InviteWorkers { key: key.public(), lifetime_ms, count };
        self.request_invitation(request, key).await
    }

    /// Exchanges the join token that this client connected with for an invitation of the new worker `name`.
    /// If the outcome is unknown, it is safe to repeat the request with the same `key`.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails, for example because the name is taken.
    #[doc(hidden)]
    pub async fn redeem_join_token(
        &mut self,
        token: &Login,
        name: NodeId,
        key: CertificateKey,
    ) -> Result<Login, AskError> {
        self.exchange(CertificateRequest::Join { name, key: key.public() }, token, key).await
    }

    async fn request_invitation(
        &mut self,
        request: CertificateRequest,
        key: CertificateKey,
    ) -> Result<Login, AskError> {
        let CertificateReply::Invited(contents) = self.request_certificates(request).await? else {
            return Err(AskError::Unexpected);
        };
        let Invited { signed, cluster, control_public, addresses } = contents;
        let signed = SignedCertificate::from_bytes(&signed).ok_or(AskError::Unexpected)?;
        Login::new(&cluster, control_public, signed, key, addresses).map_err(|_| AskError::Unexpected)
    }

    /// Exchanges the invitation that this client connected with for a certificate. The private key is
    /// generated locally and never leaves this machine.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails.
    pub async fn enrol(&mut self, invitation: &Login) -> Result<Login, AskError> {
        let key = CertificateKey::generate(&SystemEntropy::new());
        self.exchange(CertificateRequest::Enrol { key: key.public() }, invitation, key).await
    }

    async fn exchange(
        &mut self,
        request: CertificateRequest,
        invitation: &Login,
        key: CertificateKey,
    ) -> Result<Login, AskError> {
        let CertificateReply::Enrolled(signed) = self.request_certificates(request).await? else {
            return Err(AskError::Unexpected);
        };
        let signed = SignedCertificate::from_bytes(&signed).ok_or(AskError::Unexpected)?;
        invitation.with_passport(signed, key).map_err(|_| AskError::Unexpected)
    }

    /// Returns the certificates and the revoked names, sorted by name.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails.
    pub async fn passports(&mut self) -> Result<Vec<OperatorPassport>, AskError> {
        let mut all: Vec<OperatorPassport> = Vec::new();
        loop {
            let after = all.last().map(|last| last.name.clone());
            let reply = self.request_certificates(CertificateRequest::List { after }).await?;
            let CertificateReply::List { certificates, more } = reply else {
                return Err(AskError::Unexpected);
            };
            let is_end = !more || certificates.is_empty();
            all.extend(certificates);
            if is_end {
                return Ok(all);
            }
        }
    }

    /// Revokes everything that was issued to a name. Every control node closes the holder's links within
    /// seconds.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails.
    pub async fn revoke(&mut self, name: NodeId) -> Result<(), AskError> {
        match self.request_certificates(CertificateRequest::Revoke(name)).await? {
            CertificateReply::Done => Ok(()),
            _ => Err(AskError::Unexpected),
        }
    }

    async fn request_certificates(
        &mut self,
        request: CertificateRequest,
    ) -> Result<CertificateReply, AskError> {
        match self.request_v2(&RequestV2::Passports(request)).await? {
            ReplyV2::Passports(reply) => Ok(reply),
            _ => Err(AskError::Unexpected),
        }
    }
}

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

impl crate::Calls {
    /// Returns a control node's audit log entries from `since_unix_ms` (milliseconds since the Unix epoch)
    /// onwards. `who` limits them to one operator.
    ///
    /// # Errors
    /// Returns a [`Failure`]. Its kind is [`FailureKind::NotUnderstood`] if that node is too old to have an
    /// audit log.
    pub async fn audit_of(
        &self,
        node: &NodeId,
        since_unix_ms: u64,
        who: Option<&str>,
    ) -> Result<Vec<AuditEntry>, Failure> {
        let mut request = AuditQuery { since_unix_ms, who: who.map(str::to_owned), after: None };
        let mut all = Vec::new();
        loop {
            let reply = self.request_node(node, &RequestV2::Audit(request.clone()), 0).await?;
            let ReplyV2::Audit(AuditPage { entries, next, .. }) = reply else {
                let message = AskError::Unexpected.to_string();
                return Err(Failure::new(FailureKind::NotUnderstood, message));
            };
            all.extend(entries);
            if next.is_none() || next <= request.after {
                return Ok(all);
            }
            request.after = next;
        }
    }
}
