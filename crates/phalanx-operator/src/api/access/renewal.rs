//! API operations that renew logins, limit their lifetime, and list those that are about to expire.

use phalanx::OperatorRole::{Admin, Read};
use phalanx::{Certificate, NodeId};
use phalanx_base::hex;
use phalanx_node::internal::{LOGIN_TERMS, invitation_flags};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::{ApiOperation, Context, Spec, Text};
use crate::forms::{ApiError, Code, TimeSpan, time};

/// Returns the command that invites the holder of a login again, with the same permissions.
#[must_use]
pub fn invitation_command(login: &Certificate) -> String {
    format!("phalanx invite operator {} {}", login.name, invitation_flags(login))
}

/// Renews the caller's certificate, and returns the new one in hexadecimal. The operation has no HTTP route, because HTTP
/// clients use tokens instead of certificates.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RenewLogin {}

impl ApiOperation for RenewLogin {
    const SPEC: Spec = Spec::post("renew_login", "certificate/own", Read);
    type Response = String;

    async fn run(self, cx: &Context) -> Result<String, ApiError> {
        let (control, caller) = cx.control_and_caller()?;
        let login = caller.certificate().ok_or_else(|| ApiError::usage("only a login can be renewed"))?;
        Ok(hex::encode(control.certificates().renew(login).await?.as_bytes()))
    }
}

/// Let a login renew itself whenever it is used, or let it end.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetRenewal {
    /// The name of the login.
    pub name: Text<NodeId>,
    /// Never renew the login, so that it expires with its current certificate.
    #[serde(default)]
    pub never: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RenewalView {
    pub name: String,
    pub renews: bool,
}

impl ApiOperation for SetRenewal {
    const SPEC: Spec = Spec::post("set_renewal", "certificate/renewal", Admin);
    type Response = RenewalView;

    fn subject(&self) -> String {
        format!("{} {}", self.name, if self.never { "never" } else { "allowed" })
    }

    async fn run(self, cx: &Context) -> Result<RenewalView, ApiError> {
        let name = self.name.to_string();
        let renews = !self.never;
        if !cx.control()?.certificates().allow_renewal(&self.name, renews).await? {
            let message =
                format!("{name} has no login, or was revoked; `phalanx certificates` lists the logins");
            return Err(ApiError::new(Code::NotFound, message));
        }
        Ok(RenewalView { name, renews })
    }
}

/// The part of [`InviteOperator`](super::InviteOperator) that gives a login a fixed lifetime.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(in crate::api) struct LimitLogin {
    pub(super) name: Text<NodeId>,
    /// The public key of the invitation.
    pub(super) key: [u8; 32],
    pub(super) lifetime: Text<TimeSpan>,
}

impl ApiOperation for LimitLogin {
    const SPEC: Spec = Spec::post("limit_login", "certificate/lifetime", Admin);
    type Response = ();

    fn subject(&self) -> String {
        format!("{} {}", self.name, self.lifetime)
    }

    async fn run(self, cx: &Context) -> Result<(), ApiError> {
        // Any control node may accept the invitation, and an older one would ignore the lifetime.
        let control = cx.control()?;
        control.releases().enable(&LOGIN_TERMS).await?;

        Ok(control.certificates().limit_login(&self.name, self.key, Some(**self.lifetime)).await?)
    }
}

/// Lists the logins that are in use, and that are about to expire or have just expired.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ListExpiringLogins {}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ExpiringLogin {
    pub(crate) name: String,
    pub(crate) until: String,
    pub(crate) has_expired: bool,
    /// Whether the login is allowed to renew itself. If so, it is expiring because its client has not requested a renewal.
    pub(crate) renews: bool,
    pub(crate) invitation_command: String,
}

impl ApiOperation for ListExpiringLogins {
    const SPEC: Spec = Spec::get("list_expiring_logins", "logins/expiring");
    type Response = Vec<ExpiringLogin>;

    async fn run(self, cx: &Context) -> Result<Vec<ExpiringLogin>, ApiError> {
        let certificates = cx.control()?.certificates();
        let view = |login: &Certificate| ExpiringLogin {
            name: login.name.to_string(),
            until: time(login.until_unix_ms),
            has_expired: login.until_unix_ms <= certificates.cluster_time_ms(),
            renews: certificates.renews(login.name.as_str()),
            invitation_command: invitation_command(login),
        };
        Ok(certificates.expiring_logins().iter().map(view).collect())
    }
}
