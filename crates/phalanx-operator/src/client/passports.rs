//! Client requests for invitations, certificates and the audit log.

use std::time::Duration;

use phalanx::{Address, Login, NodeId, Operator, PassportKey, Rights, SignedPassport, SystemEntropy};

use super::Target;
use crate::audit::{AuditAsked, AuditTold};
use crate::message::{LaterReply, LaterRequest};
use crate::passports::{Invited, OperatorPassport, PassportsAsked, PassportsTold};
use crate::{AskError, AuditEntry, Client, ConnectError, Failure, FailureKind};

impl Client {
    /// Connects with a login to the first control node at `addresses` that responds. If `addresses` is empty,
    /// uses those in the login. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// Returns a [`ConnectError`] if no node is reachable or accepts the login.
    pub async fn connect_as(login: &Login, addresses: &[Address]) -> Result<Self, ConnectError> {
        Self::connect(Target::Network(Operator::connect_as(login, addresses).await?)).await
    }

    /// Creates an invitation that its holder can exchange once for an operator certificate with this name and
    /// these permissions. It is a secret until it is used, so give it only to that person.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails. The failure's kind is [`FailureKind::NotUnderstood`] if
    /// the node is older than 0.1.6.
    pub async fn invite(&mut self, name: NodeId, rights: Rights, life: Duration) -> Result<Login, AskError> {
        let (key, life_ms) = (PassportKey::generate(&SystemEntropy::new()), milliseconds(life));
        let asked = PassportsAsked::Invite { name, rights, key: key.public(), life_ms };
        self.invited(asked, key).await
    }

    /// Creates an invitation that the named worker can exchange once for a certificate for its own key. It is
    /// a secret until it is used, so give it only to that worker. From then on, the shared worker credential
    /// no longer admits a worker of this name.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails. The failure's kind is [`FailureKind::NotUnderstood`] if
    /// the node is older than 0.1.8.
    pub async fn invite_worker(&mut self, name: NodeId, life: Duration) -> Result<Login, AskError> {
        let (key, life_ms) = (PassportKey::generate(&SystemEntropy::new()), milliseconds(life));
        let asked = PassportsAsked::InviteWorker { name, key: key.public(), life_ms };
        self.invited(asked, key).await
    }

    async fn invited(&mut self, asked: PassportsAsked, key: PassportKey) -> Result<Login, AskError> {
        let PassportsTold::Invited(contents) = self.ask_about_passports(asked).await? else {
            return Err(AskError::Unexpected);
        };
        let Invited { signed, cluster, control_public, addresses } = contents;
        let signed = SignedPassport::from_bytes(&signed).ok_or(AskError::Unexpected)?;
        Login::new(&cluster, control_public, signed, key, addresses).map_err(|_| AskError::Unexpected)
    }

    /// Exchanges the invitation that this client connected with for a certificate. The private key is
    /// generated locally and never leaves this machine.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails.
    pub async fn enrol(&mut self, invitation: &Login) -> Result<Login, AskError> {
        let key = PassportKey::generate(&SystemEntropy::new());
        let asked = PassportsAsked::Enrol { key: key.public() };
        let PassportsTold::Enrolled(signed) = self.ask_about_passports(asked).await? else {
            return Err(AskError::Unexpected);
        };
        let signed = SignedPassport::from_bytes(&signed).ok_or(AskError::Unexpected)?;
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
            let told = self.ask_about_passports(PassportsAsked::List { after }).await?;
            let PassportsTold::List { passports, more } = told else { return Err(AskError::Unexpected) };
            let is_end = !more || passports.is_empty();
            all.extend(passports);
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
        match self.ask_about_passports(PassportsAsked::Revoke(name)).await? {
            PassportsTold::Done => Ok(()),
            _ => Err(AskError::Unexpected),
        }
    }

    async fn ask_about_passports(&mut self, asked: PassportsAsked) -> Result<PassportsTold, AskError> {
        match self.ask_later(&LaterRequest::Passports(asked)).await? {
            LaterReply::Passports(told) => Ok(told),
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
        let mut asked = AuditAsked { since_unix_ms, who: who.map(str::to_owned), after: None };
        let mut all = Vec::new();
        loop {
            let reply = self.ask_node(node, &LaterRequest::Audit(asked.clone()), 0).await?;
            let LaterReply::Audit(AuditTold { entries, next, .. }) = reply else {
                let words = AskError::Unexpected.to_string();
                return Err(Failure::new(FailureKind::NotUnderstood, words));
            };
            all.extend(entries);
            if next.is_none() || next <= asked.after {
                return Ok(all);
            }
            asked.after = next;
        }
    }
}
