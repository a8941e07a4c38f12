//! The version 2 protocol messages for invitations and certificates.

use phalanx::{Address, NodeId, PassportStatus, Rights};
use serde::{Deserialize, Serialize};

/// A request about certificates. The variant order is the wire format: only append variants.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PassportsAsked {
    /// Sign an invitation for an operator.
    Invite {
        /// The name of the invited operator.
        name: NodeId,
        /// The permissions that the operator's certificate will grant.
        rights: Rights,
        /// The invitation's public key.
        key: [u8; 32],
        /// How long the invitation is valid, in milliseconds.
        life_ms: u64,
    },
    /// Exchange the invitation that the caller authenticated with for a certificate.
    Enrol {
        /// The public key to certify.
        key: [u8; 32],
    },
    /// List the certificates and the revoked names.
    List {
        /// The pagination cursor: only names that sort after this one are listed.
        after: Option<NodeId>,
    },
    /// Revoke everything that was issued to a name.
    Revoke(NodeId),
    /// Sign an invitation for a worker. Nodes older than 0.1.8 do not support this.
    InviteWorker {
        /// The name of the invited worker.
        name: NodeId,
        /// The invitation's public key.
        key: [u8; 32],
        /// How long the invitation is valid, in milliseconds.
        life_ms: u64,
    },
}

/// A reply to a [`CertificateRequest`]. The variant order is the wire format: only append variants.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PassportsTold {
    /// The reply to [`CertificateRequest::Revoke`].
    Done,
    /// The reply to [`CertificateRequest::Invite`] and [`CertificateRequest::InviteWorker`].
    Invited(Invited),
    /// The reply to [`CertificateRequest::Enrol`]: the bytes of the signed certificate.
    Enrolled(Vec<u8>),
    /// One page of the reply to [`CertificateRequest::List`].
    List {
        /// The certificates on this page, sorted by name.
        passports: Vec<OperatorPassport>,
        /// Whether another page follows.
        more: bool,
    },
}

/// The contents of an invitation, except for its private key, which stays with the client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Invited {
    /// The bytes of the signed invitation.
    pub(crate) signed: Vec<u8>,
    /// The name of the cluster.
    pub(crate) cluster: String,
    /// The public key that authenticates the cluster's control nodes.
    pub(crate) control_public: [u8; 32],
    /// The addresses of the control nodes.
    pub(crate) addresses: Vec<Address>,
}

/// The public details of an operator's or worker's certificate, as shown in a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OperatorPassport {
    /// The name of the certificate's holder.
    pub name: NodeId,
    /// The operator's permissions. `None` for a worker, and for a revoked name that never had a certificate.
    pub rights: Option<Rights>,
    /// The time when the certificate was issued, in milliseconds since the Unix epoch.
    pub issued_unix_ms: u64,
    /// The time when the certificate expires, in milliseconds since the Unix epoch.
    pub until_unix_ms: u64,
    /// Whether the certificate has been revoked.
    pub is_revoked: bool,
}

impl From<PassportStatus> for OperatorPassport {
    fn from(status: PassportStatus) -> Self {
        let PassportStatus { name, passport, is_revoked, .. } = status;
        let (issued_unix_ms, until_unix_ms) =
            passport.as_ref().map_or((0, 0), |passport| (passport.issued_unix_ms, passport.until_unix_ms));
        let rights = passport.and_then(|passport| passport.rights);
        Self { name, rights, issued_unix_ms, until_unix_ms, is_revoked }
    }
}

#[cfg(test)]
mod tests {
    use phalanx::Right;

    use super::*;
    use crate::message::{LaterReply, LaterRequest};

    #[test]
    fn the_bytes_of_questions_and_answers_are_pinned() {
        let name = NodeId::new("n").unwrap();
        let (key, rights) = ([7; 32], Rights::new(Right::Run));
        let invite = PassportsAsked::Invite { name: name.clone(), rights: rights.clone(), key, life_ms: 300 };
        let invite_worker = PassportsAsked::InviteWorker { name: name.clone(), key, life_ms: 300 };
        let asked = [
            (invite, [&[0, 1, b'n', 1, 0][..], &key, &[0xac, 2]].concat()),
            (PassportsAsked::Enrol { key }, [&[1][..], &key].concat()),
            (PassportsAsked::List { after: Some(name.clone()) }, vec![2, 1, 1, b'n']),
            (PassportsAsked::Revoke(name.clone()), vec![3, 1, b'n']),
            (invite_worker, [&[4, 1, b'n'][..], &key, &[0xac, 2]].concat()),
        ];
        for (asked, bytes) in asked {
            let bytes = [&[2, 6][..], &bytes].concat();
            assert_eq!(LaterRequest::decode(&bytes), Ok(LaterRequest::Passports(asked.clone())));
            assert_eq!(LaterRequest::Passports(asked).encode().unwrap()[..], bytes);
        }
        let invited =
            Invited { signed: vec![9], cluster: "m".into(), control_public: key, addresses: Vec::new() };
        let passport = OperatorPassport {
            name,
            rights: Some(rights),
            issued_unix_ms: 300,
            until_unix_ms: 5,
            is_revoked: true,
        };
        let told = [
            (PassportsTold::Done, vec![0]),
            (PassportsTold::Invited(invited), [&[1, 1, 9, 1, b'm'][..], &key, &[0]].concat()),
            (PassportsTold::Enrolled(vec![9]), vec![2, 1, 9]),
            (
                PassportsTold::List { passports: vec![passport], more: false },
                vec![3, 1, 1, b'n', 1, 1, 0, 0xac, 2, 5, 1, 0],
            ),
        ];
        for (told, bytes) in told {
            let bytes = [&[2, 6][..], &bytes].concat();
            assert_eq!(LaterReply::decode(&bytes), Ok(LaterReply::Passports(told.clone())));
            assert_eq!(LaterReply::Passports(told).encode().unwrap()[..], bytes);
        }
    }
}
