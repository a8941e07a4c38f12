//! The version 2 protocol messages for invitations and certificates.

use phalanx::{Address, CertificateStatus, NodeId, Permissions};
use serde::{Deserialize, Serialize};

/// A request about certificates. The variant order is the wire format: only append variants.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum CertificateRequest {
    /// Sign an invitation for an operator.
    Invite {
        /// The name of the invited operator.
        name: NodeId,
        /// The permissions that the operator's certificate will grant.
        permissions: Permissions,
        /// The invitation's public key.
        key: [u8; 32],
        /// How long the invitation is valid, in milliseconds.
        lifetime_ms: u64,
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
        lifetime_ms: u64,
    },
    /// Sign a join token. Nodes older than 0.1.13 do not support this.
    InviteWorkers {
        /// The token's public key.
        key: [u8; 32],
        /// How long the token is valid, in milliseconds.
        lifetime_ms: u64,
        /// The maximum number of workers that the token admits.
        count: Option<u32>,
    },
    /// Exchange the join token that the caller authenticated with for a worker's invitation.
    Join {
        /// The name of the new worker.
        name: NodeId,
        /// The invitation's public key.
        key: [u8; 32],
    },
    /// Exchange the join token for a temporary worker's certificate. Nodes older than 0.1.14 do not support this.
    JoinTemporarily {
        /// The name of the new worker.
        name: NodeId,
        /// The public key to certify.
        key: [u8; 32],
    },
}

/// A reply to a [`CertificateRequest`]. The variant order is the wire format: only append variants.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum CertificateReply {
    /// The reply to [`CertificateRequest::Revoke`].
    Done,
    /// The reply to a request for an invitation or a join token.
    Invited(Invited),
    /// The reply to [`CertificateRequest::Enrol`] and [`CertificateRequest::Join`]: the signed bytes.
    Enrolled(Vec<u8>),
    /// One page of the reply to [`CertificateRequest::List`].
    List {
        /// The certificates on this page, sorted by name.
        certificates: Vec<OperatorPassport>,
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
    pub rights: Option<Permissions>,
    /// The time when the certificate was issued, in milliseconds since the Unix epoch.
    pub issued_unix_ms: u64,
    /// The time when the certificate expires, in milliseconds since the Unix epoch.
    pub until_unix_ms: u64,
    /// Whether the certificate has been revoked.
    pub is_revoked: bool,
}

impl From<CertificateStatus> for OperatorPassport {
    fn from(status: CertificateStatus) -> Self {
        let CertificateStatus { name, passport: certificate, is_revoked, .. } = status;
        let (issued_unix_ms, until_unix_ms) = certificate
            .as_ref()
            .map_or((0, 0), |certificate| (certificate.issued_unix_ms, certificate.until_unix_ms));
        let permissions = certificate.and_then(|certificate| certificate.rights);
        Self { name, rights: permissions, issued_unix_ms, until_unix_ms, is_revoked }
    }
}

#[cfg(test)]
mod tests {
    use phalanx::OperatorRole;

    use super::*;
    use crate::message::{ReplyV2, RequestV2};

    #[test]
    fn request_and_reply_encodings_are_stable() {
        let name = NodeId::new("n").unwrap();
        let (key, permissions) = ([7; 32], Permissions::new(OperatorRole::Run));
        let invite = CertificateRequest::Invite {
            name: name.clone(),
            permissions: permissions.clone(),
            key,
            lifetime_ms: 300,
        };
        let invite_worker = CertificateRequest::InviteWorker { name: name.clone(), key, lifetime_ms: 300 };
        let request = [
            (invite, [&[0, 1, b'n', 1, 0][..], &key, &[0xac, 2]].concat()),
            (CertificateRequest::Enrol { key }, [&[1][..], &key].concat()),
            (CertificateRequest::List { after: Some(name.clone()) }, vec![2, 1, 1, b'n']),
            (CertificateRequest::Revoke(name.clone()), vec![3, 1, b'n']),
            (invite_worker, [&[4, 1, b'n'][..], &key, &[0xac, 2]].concat()),
            (
                CertificateRequest::InviteWorkers { key, lifetime_ms: 9, count: Some(3) },
                [&[5][..], &key, &[9, 1, 3]].concat(),
            ),
            (CertificateRequest::Join { name: name.clone(), key }, [&[6, 1, b'n'][..], &key].concat()),
            (
                CertificateRequest::JoinTemporarily { name: name.clone(), key },
                [&[7, 1, b'n'][..], &key].concat(),
            ),
        ];
        for (request, bytes) in request {
            let bytes = [&[2, 6][..], &bytes].concat();
            assert_eq!(RequestV2::decode(&bytes), Ok(RequestV2::Passports(request.clone())));
            assert_eq!(RequestV2::Passports(request).encode().unwrap()[..], bytes);
        }
        let invited =
            Invited { signed: vec![9], cluster: "m".into(), control_public: key, addresses: Vec::new() };
        let certificate = OperatorPassport {
            name,
            rights: Some(permissions),
            issued_unix_ms: 300,
            until_unix_ms: 5,
            is_revoked: true,
        };
        let reply = [
            (CertificateReply::Done, vec![0]),
            (CertificateReply::Invited(invited), [&[1, 1, 9, 1, b'm'][..], &key, &[0]].concat()),
            (CertificateReply::Enrolled(vec![9]), vec![2, 1, 9]),
            (
                CertificateReply::List { certificates: vec![certificate], more: false },
                vec![3, 1, 1, b'n', 1, 1, 0, 0xac, 2, 5, 1, 0],
            ),
        ];
        for (reply, bytes) in reply {
            let bytes = [&[2, 6][..], &bytes].concat();
            assert_eq!(ReplyV2::decode(&bytes), Ok(ReplyV2::Passports(reply.clone())));
            assert_eq!(ReplyV2::Passports(reply).encode().unwrap()[..], bytes);
        }
    }
}
