//! Client requests for invitations, certificates and the audit log.

use std::sync::Arc;
use std::time::Duration;

use phalanx::{
    Address, CertificateKey, Login, MemoryStore, NodeId, Permissions, SignedCertificate, Store, SystemEntropy,
};

use super::dial::Identity;
use super::milliseconds;
use crate::audit::AuditQuery;
use crate::certificates::{CertificateReply, CertificateRequest, Invited, OperatorPassport};
use crate::message::{ReplyV2, RequestV2};
use crate::{AskError, AuditEntry, Client, ConnectError, Failure};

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
    /// Returns an [`AskError`] if the request fails. The failure's kind is `NotUnderstood` if
    /// the node is older than 0.1.6.
    pub async fn invite(
        &mut self,
        name: NodeId,
        permissions: Permissions,
        life: Duration,
    ) -> Result<Login, AskError> {
        let (key, lifetime_ms) = (CertificateKey::generate(&SystemEntropy::new()), milliseconds(life));
        let request = CertificateRequest::Invite { name, permissions, key: key.public(), lifetime_ms };
        self.request_certificates(request).await?.into_invitation(key)
    }

    /// Creates an invitation that the named worker can exchange once for a certificate for its own key. It is
    /// a secret until it is used, so give it only to that worker. From then on, the shared worker credential
    /// no longer admits a worker of this name.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails. The failure's kind is `NotUnderstood` if
    /// the node is older than 0.1.8.
    pub async fn invite_worker(&mut self, name: NodeId, life: Duration) -> Result<Login, AskError> {
        let (key, lifetime_ms) = (CertificateKey::generate(&SystemEntropy::new()), milliseconds(life));
        let request = CertificateRequest::InviteWorker { name, key: key.public(), lifetime_ms };
        self.request_certificates(request).await?.into_invitation(key)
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

    /// Like [`redeem_join_token`](Self::redeem_join_token), but returns the login of a temporary worker.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails, for example because the name is taken.
    #[doc(hidden)]
    pub async fn join_temporarily(
        &mut self,
        token: &Login,
        name: NodeId,
        key: CertificateKey,
    ) -> Result<Login, AskError> {
        self.exchange(CertificateRequest::JoinTemporarily { name, key: key.public() }, token, key).await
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
        let reply = self.request_certificates(CertificateRequest::Revoke(name)).await?;
        unpack!(reply, CertificateReply::Done => ())
    }

    pub(crate) async fn request_certificates(
        &mut self,
        request: CertificateRequest,
    ) -> Result<CertificateReply, AskError> {
        unpack!(self.request_v2(&RequestV2::Passports(request)).await?, ReplyV2::Passports(reply) => reply)
    }
}

impl CertificateReply {
    /// Completes an invitation with the private key, which the node never sees.
    pub(crate) fn into_invitation(self, key: CertificateKey) -> Result<Login, AskError> {
        let Self::Invited(Invited { signed, cluster, control_public, addresses }) = self else {
            return Err(AskError::Unexpected);
        };
        let signed = SignedCertificate::from_bytes(&signed).ok_or(AskError::Unexpected)?;
        Login::new(&cluster, control_public, signed, key, addresses).map_err(|_| AskError::Unexpected)
    }
}

impl crate::Calls {
    /// Returns a control node's audit log entries from `since_unix_ms` (milliseconds since the Unix epoch)
    /// onwards. `who` limits them to one operator.
    ///
    /// # Errors
    /// Returns a [`Failure`]. Its kind is `NotUnderstood` if that node is too old to have an
    /// audit log.
    pub async fn audit_of(
        &self,
        node: &NodeId,
        since_unix_ms: u64,
        who: Option<&str>,
    ) -> Result<Vec<AuditEntry>, Failure> {
        let query = AuditQuery { since_unix_ms, who: who.map(str::to_owned), after: None };
        self.read_audit(node, query, |_| {}).await
    }

    /// Reads to the end of a node's audit log. `prune` may drop entries after each page.
    pub(crate) async fn read_audit(
        &self,
        node: &NodeId,
        mut query: AuditQuery,
        mut prune: impl FnMut(&mut Vec<AuditEntry>),
    ) -> Result<Vec<AuditEntry>, Failure> {
        let mut all = Vec::new();
        loop {
            let reply = self.request_node(node, &RequestV2::Audit(query.clone()), 0).await?;
            let ReplyV2::Audit(page) = reply else { return Err(crate::calls::unexpected()) };
            all.extend(page.entries);
            prune(&mut all);
            if page.next <= query.after {
                return Ok(all);
            }
            query.after = page.next;
        }
    }
}
