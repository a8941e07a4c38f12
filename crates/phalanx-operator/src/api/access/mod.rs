//! Operations on invitations, certificates, tokens and the audit log.

mod audit;
mod credentials;
mod renewal;
mod users;

use std::num::NonZeroU32;
use std::time::Duration;

use phalanx::OperatorRole::Admin;
use phalanx::{Address, Certificates, NodeId, OperatorRole, Permissions, Role};
use phalanx::{
    CertificateKey, CertificateKind, CertificateStatus, SystemEntropy, SystemWallClock, WallClock,
};
use phalanx_node::internal::LOGIN_TERMS;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::audit::{AuditEntryList, AuditEntryView, ListAuditEntries};
pub use self::credentials::{
    CredentialName, CredentialView, ListTokens, RevokeAccess, RevokeToken, RevokedName,
};
pub(super) use self::renewal::LimitLogin;
pub(crate) use self::renewal::{ExpiringLogin, ListExpiringLogins};
pub use self::renewal::{RenewLogin, RenewalView, SetRenewal, invitation_command};
pub use self::users::ActiveWork;
pub(super) use self::users::AssignUser;
use super::cluster::GetStatus;
use super::{ApiOperation, Context, Entry, Method, Spec, Text};
use crate::OperatorPassport;
use crate::certificates::CertificateRequest;
use crate::client::milliseconds;
use crate::forms::{ApiError, Code, TimeSpan, time};
use crate::tokens::TokenRequest;

pub(super) const OPERATIONS: &[Entry] = &[
    Entry::of::<InviteOperator>(),
    Entry::of::<InviteWorker>(),
    Entry::of::<InviteWorkers>(),
    Entry::of::<ListCertificates>(),
    Entry::of::<SetRenewal>(),
    Entry::of::<RevokeAccess>(),
    Entry::of::<CreateToken>(),
    Entry::of::<ListTokens>(),
    Entry::of::<RevokeToken>(),
    Entry::of::<GetIdentity>(),
    Entry::of::<ListAuditEntries>(),
];

const INVITATION_LIFETIME_DEFAULT: TimeSpan = TimeSpan(Duration::from_secs(15 * 60));
const LOGIN_LIFETIME_MAX: Duration = Duration::from_secs(3_650 * 24 * 60 * 60);
const TOKEN_LIFETIME_DEFAULT: TimeSpan = TimeSpan(Duration::from_secs(12 * 60 * 60));

/// Returns the short form of the public key of a cluster secret.
#[must_use]
pub fn fingerprint(public: &[u8; 32]) -> String {
    phalanx_base::hex::encode(&public[..8])
}

/// Returns the permissions of a role, limited to `classes` unless that is empty.
///
/// # Errors
/// Returns a usage error if the list is invalid, or the role is not `run`.
pub fn permissions(role: OperatorRole, classes: &[String]) -> Result<Permissions, ApiError> {
    match classes {
        [] => Ok(Permissions::new(role)),
        classes => Permissions::for_classes(role, classes).map_err(ApiError::usage),
    }
}

/// Returns an operator's role and the job classes that it is limited to, as the keys `may` and `classes`.
#[must_use]
pub fn role_and_classes(permissions: Option<&Permissions>) -> (Option<String>, Option<Vec<String>>) {
    let classes = permissions.and_then(Permissions::classes).map(|all| all.iter().cloned().collect());
    (permissions.map(|permissions| permissions.right().to_string()), classes)
}

/// Validates the lifetime of an invitation.
///
/// # Errors
/// Returns a usage error that starts with the parameter's name.
pub fn invitation_lifetime(within: Option<Text<TimeSpan>>) -> Result<Duration, ApiError> {
    let within = within.map_or(INVITATION_LIFETIME_DEFAULT, |within| within.0);
    if within.is_zero() || *within > Certificates::INVITATION_LIFE_MAX {
        return Err(ApiError::usage(format!("within {within}: must be between 1s and 24h")));
    }
    Ok(*within)
}

/// Validates the lifetime of a join token for temporary workers.
///
/// # Errors
/// Returns a usage error that starts with the parameter's name.
pub fn join_token_lifetime(within: Option<Text<TimeSpan>>) -> Result<Duration, ApiError> {
    let within = within.map_or(INVITATION_LIFETIME_DEFAULT, |within| within.0);
    if within.is_zero() || *within > Certificates::TOKEN_LIFE_MAX {
        return Err(ApiError::usage(format!("within {within}: must be between 1s and 30d")));
    }
    Ok(*within)
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct InvitationView {
    /// The contents of the invitation file, which include a private key.
    pub invitation: String,
    pub name: String,
    /// The operator's role. Null for a worker.
    pub may: Option<String>,
    /// The job classes that the operator is limited to, if any.
    pub classes: Option<Vec<String>>,
    pub until: String,
}

phalanx_base::opaque_debug!(InvitationView);

impl InvitationView {
    /// Generates a key, and has it signed. `request` takes the public key and the lifetime in milliseconds.
    async fn issue(
        cx: &Context,
        lifetime: Duration,
        reach: Vec<Text<Address>>,
        request: impl FnOnce([u8; 32], u64) -> CertificateRequest,
    ) -> Result<Self, ApiError> {
        let key = CertificateKey::generate(&SystemEntropy::new());
        let request = request(key.public(), milliseconds(lifetime));
        let mut invitation = cx.request_certificates(request).await?.into_invitation(key)?;
        if !reach.is_empty() {
            invitation = invitation.reached_at(reach.into_iter().map(|address| address.0).collect());
        }
        if let Some(address) = invitation.addresses().iter().find(|address| is_loopback(address)) {
            cx.warn(format!(
                "this invitation names the loopback address {address}, which other machines cannot reach: set \
                 listen or advertise on the control node, or pass --reach HOST:PORT to `phalanx invite`"
            ));
        }
        let certificate = invitation.passport();
        let granted =
            Duration::from_millis(certificate.until_unix_ms.saturating_sub(certificate.issued_unix_ms));
        if lifetime > Certificates::INVITATION_LIFE_MAX && granted < lifetime {
            return Err(ApiError::failed(
                "the control node is too old for a token that lasts over 24h; upgrade it",
            ));
        }
        let rights = certificate.rights.as_ref().filter(|_| certificate.kind != CertificateKind::JoinToken);
        let (may, classes) = role_and_classes(rights);
        let (name, until) = (certificate.name.to_string(), time(certificate.until_unix_ms));
        Ok(Self { invitation: invitation.expose(), name, may, classes, until })
    }
}

fn is_loopback(address: &Address) -> bool {
    match address.socket_addr() {
        Some(socket) => socket.ip().to_canonical().is_loopback(),
        None => address.host().to_string().trim_end_matches('.').rsplit('.').next() == Some("localhost"),
    }
}

/// Create a single-use invitation, which `phalanx login` exchanges for an operator's certificate.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct InviteOperator {
    /// The name of the operator, as it will appear in the audit log.
    pub name: Text<NodeId>,
    /// The user who owns the work of this login. Defaults to the user of its previous invitation, or else its name.
    pub user: Option<Text<NodeId>>,
    /// The role of the operator: read, logs, run or admin.
    pub role: Text<OperatorRole>,
    /// For the role `run`: a job class that the operator may run. By default, all are allowed.
    #[serde(default)]
    pub classes: Vec<String>,
    /// The time after which the login ends. By default, it renews itself whenever it is used.
    pub lifetime: Option<Text<TimeSpan>>,
    /// The time until the invitation expires. Defaults to 15m, and is at most 24h.
    pub within: Option<Text<TimeSpan>>,
    /// A control node address for the invitee to connect to. Defaults to the advertised addresses.
    #[serde(default)]
    pub reach: Vec<Text<Address>>,
}

impl ApiOperation for InviteOperator {
    const SPEC: Spec = Spec::post("invite_operator", "operator/invite", Admin).in_caller().credential();
    type Response = InvitationView;

    async fn run(self, cx: &Context) -> Result<InvitationView, ApiError> {
        let name = self.name.0.clone();
        let permissions = permissions(*self.role, &self.classes)?;
        if let Some(lifetime) = self.lifetime.filter(|it| it.is_zero() || ***it > LOGIN_LIFETIME_MAX) {
            return Err(ApiError::usage(format!("lifetime {lifetime}: must be between 1s and 3650d")));
        }

        // A node from 0.1.16 on refuses a lifetime itself, but an older one may not know the request.
        let status = cx.invoke(GetStatus {}).await?;
        let old_node = status.node_without(&LOGIN_TERMS);
        if let (Some(node), Some(_), None) = (&old_node, self.lifetime, &status.versions) {
            let message = format!("the control node {node}, which is too old for {LOGIN_TERMS}; upgrade it");
            return Err(ApiError::new(Code::Unsupported, message));
        }

        let mut public_key = [0; 32];
        let request = |key, lifetime_ms| {
            public_key = key;
            CertificateRequest::Invite { name, permissions, key, lifetime_ms }
        };
        let invitation =
            InvitationView::issue(cx, invitation_lifetime(self.within)?, self.reach, request).await?;

        // If one of these fails, the invitation's key is discarded, so nobody can log in on the wrong terms.
        if let Some(lifetime) = self.lifetime {
            cx.invoke(LimitLogin { name: self.name.clone(), key: public_key, lifetime }).await?;
        } else if let Some(node) = old_node {
            cx.warn(format!(
                "this login ends after 30 days, because the control node {node}; to let it renew itself, run `phalanx \
                 renew {}` after the upgrade",
                self.name
            ));
        }
        if let Some(user) = self.user {
            cx.invoke(AssignUser { name: self.name, user }).await?;
        }
        Ok(invitation)
    }
}

/// Create a single-use invitation, which a worker's agent exchanges for a certificate.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct InviteWorker {
    /// The name of the worker.
    pub name: Text<NodeId>,
    /// The time until the invitation expires. Defaults to 15m, and is at most 24h.
    pub within: Option<Text<TimeSpan>>,
    /// A control node address for the worker to connect to. Defaults to the advertised addresses.
    #[serde(default)]
    pub reach: Vec<Text<Address>>,
}

impl ApiOperation for InviteWorker {
    const SPEC: Spec = Spec::post("invite_worker", "worker/invite", Admin).in_caller().credential();
    type Response = InvitationView;

    async fn run(self, cx: &Context) -> Result<InvitationView, ApiError> {
        let request =
            |key, lifetime_ms| CertificateRequest::InviteWorker { name: self.name.0, key, lifetime_ms };
        InvitationView::issue(cx, invitation_lifetime(self.within)?, self.reach, request).await
    }
}

/// Create a join token, with which `phalanx init --join` adds workers under names that are not in use.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct InviteWorkers {
    /// The time until the token expires. Defaults to 15m, and is at most 30d. Above 24h, it admits only temporary workers.
    pub within: Option<Text<TimeSpan>>,
    /// The maximum number of workers that the token admits. By default, there is no limit.
    pub count: Option<NonZeroU32>,
    /// A control node address for the workers to connect to. Defaults to the advertised addresses.
    #[serde(default)]
    pub reach: Vec<Text<Address>>,
}

impl ApiOperation for InviteWorkers {
    const SPEC: Spec = Spec::post("invite_workers", "token/join", Admin).in_caller().credential();
    type Response = InvitationView;

    async fn run(self, cx: &Context) -> Result<InvitationView, ApiError> {
        let count = self.count.map(NonZeroU32::get);
        let request = |key, lifetime_ms| CertificateRequest::InviteWorkers { key, lifetime_ms, count };
        InvitationView::issue(cx, join_token_lifetime(self.within)?, self.reach, request).await
    }
}

/// List the certificates of operators and workers, and the revoked names.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListCertificates {}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct CertificateView {
    pub name: String,
    /// The user that the login is assigned to. Absent if the login is its own user.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Either operator or worker. Null for a revoked name that never had a certificate.
    pub role: Option<String>,
    /// The operator's role: read, logs, run or admin.
    pub may: Option<String>,
    /// The job classes that the operator is limited to, if any.
    pub classes: Option<Vec<String>>,
    pub issued: Option<String>,
    pub until: Option<String>,
    /// One of valid, ended, revoked and locked-out, which means that the secret that signed it is retired.
    pub state: String,
    /// Who issued the invitation, if that is recorded.
    pub issuer: Option<String>,
    /// The fingerprint of the cluster secret that signed the certificate, if that is recorded.
    pub signed_by: Option<String>,
    /// Whether this is a login that renews itself whenever it is used.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub renews: bool,
}

/// Returns whose certificate this is, or `None` for a revoked name that never had one.
fn holder(certificate: &OperatorPassport) -> Option<Role> {
    match certificate.rights {
        Some(_) => Some(Role::Operator),
        None => (certificate.until_unix_ms > 0).then_some(Role::Worker),
    }
}

impl CertificateView {
    fn new(certificate: &OperatorPassport) -> Self {
        let ((may, classes), holder) = (role_and_classes(certificate.rights.as_ref()), holder(certificate));
        let state = match certificate {
            _ if certificate.is_revoked => "revoked",
            _ if certificate.until_unix_ms <= SystemWallClock.unix_ms() => "ended",
            _ => "valid",
        };
        Self {
            name: certificate.name.to_string(),
            role: holder.map(|holder| holder.to_string()),
            may,
            classes,
            issued: holder.map(|_| time(certificate.issued_unix_ms)),
            until: holder.map(|_| time(certificate.until_unix_ms)),
            state: state.to_owned(),
            user: None,
            issuer: None,
            signed_by: None,
            renews: false,
        }
    }

    fn detailed(status: CertificateStatus, certificates: &Certificates) -> Self {
        let user =
            Some(certificates.user_of(status.name.as_str())).filter(|user| user != status.name.as_str());
        let (issuer, signed_by) = (status.issuer.clone(), status.signed_by.as_ref().map(fingerprint));
        let is_locked_out = status.is_locked_out;
        let renews = certificates.renews(status.name.as_str());
        let mut view = Self { user, issuer, signed_by, renews, ..Self::new(&status.into()) };
        if is_locked_out && view.state == "valid" {
            "locked-out".clone_into(&mut view.state);
        }
        view
    }
}

impl ApiOperation for ListCertificates {
    const SPEC: Spec = Spec::new("list_certificates", Method::Get, "certificates", Admin);
    type Response = Vec<CertificateView>;

    async fn run(self, cx: &Context) -> Result<Vec<CertificateView>, ApiError> {
        if !cx.is_in_node() {
            return Ok(cx.client().await?.passports().await?.iter().map(CertificateView::new).collect());
        }
        let certificates = cx.control()?.certificates();
        Ok(certificates
            .list()
            .into_iter()
            .map(|status| CertificateView::detailed(status, &certificates))
            .collect())
    }
}

/// Get the name and permissions with which the node has authenticated the caller.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetIdentity {}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct IdentityView {
    /// The caller's name in the audit log.
    pub name: String,
    /// The user that the login is assigned to. Absent if the login is its own user.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The caller's role. The cluster's secret and an agent's socket have the role `admin`.
    pub may: String,
    /// The job classes that the caller is limited to, if any.
    pub classes: Option<Vec<String>>,
    /// Whether the caller may read the output of all tasks, and not only of those in `classes`.
    #[serde(default)]
    pub logs: bool,
    /// When the caller's login or token expires. Null without one.
    pub until: Option<String>,
    /// Whether the caller has a login that renews itself whenever it is used.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub renews: bool,
}

impl ApiOperation for GetIdentity {
    const SPEC: Spec = Spec::get("get_identity", "whoami");
    type Response = IdentityView;

    async fn run(self, cx: &Context) -> Result<IdentityView, ApiError> {
        let (control, caller) = cx.control_and_caller()?;
        let (may, classes) = role_and_classes(caller.permissions());
        let until = caller.certificate().map(|certificate| certificate.until_unix_ms);
        let until = until.or(caller.token().map(|token| token.until_unix_ms)).map(time);
        let logs = caller.permissions().is_none_or(Permissions::may_read_all_logs);
        let may = may.unwrap_or_else(|| Admin.to_string());
        let user = caller.user.clone().filter(|user| user != caller.login_name());
        let renews = caller.certificate().is_some_and(|it| control.certificates().renews(it.name.as_str()));
        Ok(IdentityView { name: caller.who().to_owned(), user, may, classes, logs, until, renews })
    }
}

/// Create a token for the HTTP API.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateToken {
    /// The name of the operator, as it will appear in the audit log.
    pub name: Text<NodeId>,
    /// The role of the token: read, logs, run or admin.
    pub role: Text<OperatorRole>,
    /// For the role `run`: a job class that the token may run. By default, all are allowed.
    #[serde(default)]
    pub classes: Vec<String>,
    /// The time until the token expires. Defaults to 12h, and is at most 30d.
    pub within: Option<Text<TimeSpan>>,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct TokenView {
    /// The secret bearer token.
    pub token: String,
    pub name: String,
    /// The token's role.
    pub may: String,
    /// The job classes that the token is limited to, if any.
    pub classes: Option<Vec<String>>,
    pub until: String,
}

phalanx_base::opaque_debug!(TokenView);

/// Has a token issued. `request` takes the lifetime in milliseconds.
async fn issue_token(
    cx: &Context,
    lifetime: Duration,
    request: impl FnOnce(u64) -> TokenRequest,
) -> Result<TokenView, ApiError> {
    if lifetime > Certificates::TOKEN_LIFE_MAX {
        cx.warn(format!("a token is valid for at most 30d, so {} is shortened to 30d", TimeSpan(lifetime)));
    }
    let (token, claims) = cx.request_token(request(milliseconds(lifetime))).await?;
    let (may, classes) = role_and_classes(Some(&claims.rights));
    let (name, until) = (claims.name.to_string(), time(claims.until_unix_ms));
    Ok(TokenView { token, name, may: may.unwrap_or_default(), classes, until })
}

impl ApiOperation for CreateToken {
    const SPEC: Spec = Spec::post("create_token", "token/create", Admin).credential();
    type Response = TokenView;

    fn subject(&self) -> String {
        let permissions =
            permissions(*self.role, &self.classes).unwrap_or_else(|_| Permissions::new(*self.role));
        format!("{} {permissions}", self.name)
    }

    async fn run(self, cx: &Context) -> Result<TokenView, ApiError> {
        let permissions = permissions(*self.role, &self.classes)?;
        let lifetime = self.within.map_or(TOKEN_LIFETIME_DEFAULT, |within| within.0);
        let request = |lifetime_ms| TokenRequest::ForOperator { name: self.name.0, permissions, lifetime_ms };
        issue_token(cx, *lifetime, request).await
    }
}

/// Creates a token for the logged-in operator, with all of the operator's permissions by default.
///
/// Every role may do this, so it must never get a route: a bearer token could then renew itself forever.
///
/// # Errors
/// Fails if the caller has no login, or `permissions` exceed the caller's.
pub async fn create_own_token(
    cx: &Context,
    permissions: Option<Permissions>,
    lifetime: Duration,
) -> Result<TokenView, ApiError> {
    issue_token(cx, lifetime, |lifetime_ms| TokenRequest::Own { permissions, lifetime_ms }).await
}
