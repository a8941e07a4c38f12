//! Handlers that issue invitations and certificates, and list and revoke certificates.

use std::time::Duration;

use phalanx::{Certificate, Control, NodeId, SignedCertificate};
use phalanx_node::internal::LOGIN_TERMS;

use super::status::members;
use crate::Liveness;
use crate::caller::Caller;
use crate::certificates::{CertificateReply, CertificateRequest, Invited, OperatorPassport};
use crate::error::ApiError;
use crate::page::{Page, next_page};
use crate::permissions::ADMIN;
use crate::permissions::Requirement::Invitation;
use crate::quorum::RecordAccess;
use crate::service::Service;

/// The maximum number of control node addresses in an invitation.
const ADDRESSES_MAX: usize = 16;

impl Service {
    pub(crate) async fn request_certificates(
        &self,
        request: CertificateRequest,
    ) -> Result<CertificateReply, ApiError> {
        let (action, object, required) = match &request {
            CertificateRequest::Invite { name, permissions, .. } => {
                ("invite", Some(format!("{name} {permissions}")), ADMIN)
            }
            CertificateRequest::InviteWorker { name, .. } => {
                ("invite", Some(format!("{name} worker")), ADMIN)
            }
            CertificateRequest::InviteWorkers { .. } => ("invite", Some("workers".to_owned()), ADMIN),
            CertificateRequest::Join { name, .. } | CertificateRequest::JoinTemporarily { name, .. } => {
                ("invite", Some(format!("{name} worker")), Invitation)
            }
            CertificateRequest::Enrol { .. } => ("login", Some(String::new()), Invitation),
            CertificateRequest::Revoke(name) => ("revoke", Some(name.to_string()), ADMIN),
            CertificateRequest::List { .. } => ("passports", None, ADMIN),
        };
        let access = if object.is_some() { RecordAccess::Write } else { RecordAccess::Read };
        let admission = self.admit(action, object, &required, access).await?;
        self.finish(admission.entry, self.handle_certificates(request).await)
    }

    async fn handle_certificates(&self, request: CertificateRequest) -> Result<CertificateReply, ApiError> {
        let (control, caller) = (self.control()?, &self.caller);
        let certificates = control.certificates();
        match request {
            CertificateRequest::Invite { name, permissions, key, lifetime_ms } => {
                let life = Duration::from_millis(lifetime_ms);
                let signed =
                    certificates.issue_invitation(&name, Some(permissions), key, life, caller.who()).await?;

                // An older client has promised its user a login that ends. An older node would issue one, and any node may
                // accept the invitation.
                if caller.predates_renewals || control.releases().check(&LOGIN_TERMS).is_err() {
                    certificates.limit_login(&name, key, None).await?;
                }
                Ok(invitation_reply(control, &signed))
            }
            CertificateRequest::InviteWorker { name, key, lifetime_ms } => {
                if is_control_node(control, &name) {
                    return Err(ApiError::failed(format!(
                        "{name} is a control node; choose another name, or stop it and run `phalanx remove {name}`"
                    )));
                }
                let life = Duration::from_millis(lifetime_ms);
                let signed = certificates.issue_invitation(&name, None, key, life, caller.who()).await;
                Ok(invitation_reply(control, &signed?))
            }
            CertificateRequest::InviteWorkers { key, lifetime_ms, count } => {
                let life = Duration::from_millis(lifetime_ms);
                let signed = certificates.issue_join_token(key, life, count, caller.who()).await;
                Ok(invitation_reply(control, &signed?))
            }
            CertificateRequest::Join { name, key } => {
                let signed =
                    certificates.redeem_join_token(join_token(control, caller, &name)?, &name, key).await;
                Ok(CertificateReply::Enrolled(signed?.as_bytes().to_vec()))
            }
            CertificateRequest::JoinTemporarily { name, key } => {
                let signed =
                    certificates.admit_temporary(join_token(control, caller, &name)?, &name, key).await;
                Ok(CertificateReply::Enrolled(signed?.as_bytes().to_vec()))
            }
            CertificateRequest::Enrol { key } => {
                let Some(invitation) = caller.certificate() else {
                    return Err(ApiError::failed(
                        "cannot issue a certificate: the caller did not present an invitation",
                    ));
                };
                let signed = certificates.enrol(invitation, key).await?;
                Ok(CertificateReply::Enrolled(signed.as_bytes().to_vec()))
            }
            CertificateRequest::List { after } => {
                let all = certificates.list().into_iter().map(OperatorPassport::from);
                let rest =
                    all.filter(|certificate| after.as_ref().is_none_or(|after| certificate.name > *after));
                let Page { items: certificates, more } = next_page(&mut rest.peekable());
                Ok(CertificateReply::List { certificates, more })
            }
            CertificateRequest::Revoke(name) => {
                certificates.revoke(&name).await?;
                Ok(CertificateReply::Done)
            }
        }
    }
}

fn is_control_node(control: &Control, name: &NodeId) -> bool {
    control.cluster().borrow().member(name).is_some()
}

/// Returns the caller's join token, unless a node has the name that it requests.
fn join_token<'a>(control: &Control, caller: &'a Caller, name: &NodeId) -> Result<&'a Certificate, ApiError> {
    let token =
        caller.certificate().ok_or_else(|| ApiError::failed("the caller did not present a join token"))?;
    // Control nodes, and workers that use the shared key, have no certificate record to protect their names.
    if is_control_node(control, name)
        || control.location_of(name).is_some()
        || control.missing_worker(name).is_some()
    {
        return Err(ApiError::failed(format!(
            "the name {name} is taken by another node; choose another with --node"
        )));
    }
    Ok(token)
}

fn invitation_reply(control: &Control, signed: &SignedCertificate) -> CertificateReply {
    CertificateReply::Invited(Invited {
        signed: signed.as_bytes().to_vec(),
        cluster: control.cluster_name().to_owned(),
        control_public: control.certificates().control_public(),
        addresses: addresses(control),
    })
}

/// Returns the addresses of the live control nodes. Takes one address from each node in turn, so that the
/// truncated list covers as many nodes as possible.
fn addresses(control: &Control) -> Vec<phalanx::Address> {
    let members = members(control);
    let alive = || members.iter().filter(|member| member.liveness == Liveness::Alive);
    let longest = alive().map(|member| member.addresses.len()).max().unwrap_or_default();
    let interleaved = (0..longest).flat_map(|at| alive().filter_map(move |member| member.addresses.get(at)));
    interleaved.take(ADDRESSES_MAX).cloned().collect()
}
