//! Operations that list tokens and invitations, and revoke credentials.

use phalanx::OperatorRole::Admin;
use phalanx::{Control, CredentialState, CredentialStatus, NodeId};
use phalanx_base::sorted::SortedSet;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::users::{ActiveWork, active_work};
use super::{fingerprint, role_and_classes};
use crate::api::{ApiOperation, Context, Method, Spec, Text};
use crate::forms::{ApiError, Code, time};

/// List the tokens and invitations. Those from version 0.1.12 or older are not recorded, and not listed.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListTokens {
    /// Also list those that are no longer valid, which are kept for a day after they expire.
    #[serde(default)]
    pub all: bool,
}

/// A token or an invitation, without its secret.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct CredentialView {
    pub id: String,
    /// One of token, invitation and join-token.
    pub kind: String,
    /// The name of the operator or worker.
    pub name: String,
    /// The operator's role. Null for a worker.
    pub may: Option<String>,
    /// The job classes that the operator is limited to, if any.
    pub classes: Option<Vec<String>>,
    /// Who issued it, as named in the audit log.
    pub issuer: String,
    pub issued: String,
    pub until: String,
    /// The fingerprint of the cluster secret that signed it.
    pub signed_by: String,
    /// One of valid, used, ended, revoked and locked-out.
    pub state: String,
    /// The number of workers that a join token can still admit, if it has a limit.
    pub uses_left: Option<u32>,
}

fn kind(credential: &CredentialStatus) -> &'static str {
    match credential {
        _ if credential.is_join_token => "join-token",
        _ if credential.is_invitation => "invitation",
        _ => "token",
    }
}

impl CredentialView {
    fn new(credential: &CredentialStatus) -> Self {
        let (may, classes) = role_and_classes(credential.permissions.as_ref());
        let state = match credential.state {
            CredentialState::Valid => "valid",
            CredentialState::Used => "used",
            CredentialState::Expired => "ended",
            CredentialState::LockedOut => "locked-out",
            _ => "revoked",
        };
        Self {
            id: credential.id.clone(),
            kind: kind(credential).to_owned(),
            name: credential.name.to_string(),
            may,
            classes,
            issuer: credential.issuer.clone(),
            issued: time(credential.issued_unix_ms),
            until: time(credential.until_unix_ms),
            signed_by: fingerprint(&credential.signed_by),
            state: state.to_owned(),
            uses_left: credential.uses_left,
        }
    }
}

impl ApiOperation for ListTokens {
    const SPEC: Spec = Spec::new("list_tokens", Method::Get, "tokens", Admin);
    type Response = Vec<CredentialView>;

    async fn run(self, cx: &Context) -> Result<Vec<CredentialView>, ApiError> {
        let mut all = cx.control()?.certificates().credentials();
        all.retain(|credential| self.all || credential.state == CredentialState::Valid);
        Ok(all.iter().map(CredentialView::new).collect())
    }
}

/// Revoke one token or invitation. A used invitation is revoked with the certificate that it was exchanged for.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RevokeToken {
    /// The ID of the token or invitation.
    pub id: String,
}

impl ApiOperation for RevokeToken {
    const SPEC: Spec = Spec::post("revoke_token", "token/revoke", Admin);
    type Response = CredentialView;

    fn subject(&self) -> String {
        // Anything but an ID may be a token that was passed by mistake.
        if self.is_id() { self.id.clone() } else { String::new() }
    }

    async fn run(self, cx: &Context) -> Result<CredentialView, ApiError> {
        let certificates = cx.control()?.certificates();
        let exists = self.is_id() && certificates.revoke_credential(&self.id).await?;
        let revoked = certificates.credentials().into_iter().find(|it| exists && it.id == self.id);
        let absent = "no token or invitation has this ID: see `phalanx token ls --all`";
        revoked.as_ref().map(CredentialView::new).ok_or_else(|| ApiError::new(Code::NotFound, absent))
    }
}

impl RevokeToken {
    fn is_id(&self) -> bool {
        self.id.len() == 16 && self.id.bytes().all(|digit| digit.is_ascii_hexdigit())
    }
}

/// Revoke the certificate, invitations and tokens of an operator or a worker.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RevokeAccess {
    /// The name of the operator or worker. The name of a user stands for all of its logins.
    pub name: Text<NodeId>,
    /// Also revoke what this operator has issued to others, and what those have issued in turn.
    #[serde(default)]
    pub issued: bool,
    /// Revoke the name even if the cluster has no record of it.
    #[serde(default)]
    pub force: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RevokedName {
    pub name: String,
    pub revoked: bool,
    /// The recorded credentials that were revoked.
    pub credentials: Vec<CredentialName>,
    /// The credentials that the operator has issued to others, directly or not, and that remain valid.
    pub remaining: Vec<CredentialName>,
    /// The work of the operator's user that is still active.
    #[serde(default)]
    pub work: Vec<ActiveWork>,
}

/// Identifies a certificate, a token or an invitation.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct CredentialName {
    /// One of certificate, token and invitation.
    pub kind: String,
    /// The name of the holder.
    pub name: String,
    /// The ID of a token or an invitation.
    pub id: Option<String>,
    /// Who issued it, if that is recorded.
    pub issuer: Option<String>,
}

/// A recorded credential of any kind.
struct Held {
    what: CredentialName,
    holder: NodeId,
    is_valid: bool,
    /// Whether the holder could issue credentials to others with it.
    may_issue: bool,
}

fn recorded(control: &Control) -> Vec<Held> {
    let certificates = control.certificates();
    let of_names = certificates.list().into_iter().map(|status| Held {
        is_valid: !status.is_revoked,
        may_issue: status.passport.and_then(|it| it.rights).is_some_and(|it| it.right() == Admin),
        what: CredentialName {
            kind: "certificate".to_owned(),
            name: status.name.to_string(),
            id: None,
            issuer: status.issuer,
        },
        holder: status.name,
    });
    let others = certificates.credentials().into_iter().map(|status| Held {
        is_valid: status.state == CredentialState::Valid,
        may_issue: status.is_join_token
            || !status.is_invitation && status.permissions.as_ref().is_some_and(|it| it.right() == Admin),
        what: CredentialName {
            kind: kind(&status).to_owned(),
            name: status.name.to_string(),
            id: Some(status.id),
            issuer: Some(status.issuer),
        },
        holder: status.name,
    });
    of_names.chain(others).collect()
}

/// Returns the valid credentials that `names` have issued, and those that their admins have issued in turn.
fn issued_by(control: &Control, names: &[NodeId]) -> Vec<Held> {
    let (mut rest, mut found) = (recorded(control), Vec::new());
    let mut issuers: SortedSet<_> = names.iter().map(ToString::to_string).collect();
    while !issuers.is_empty() {
        let is_issued = |held: &Held| held.what.issuer.as_ref().is_some_and(|it| issuers.contains(it));
        let (next, others): (Vec<_>, Vec<_>) = rest.into_iter().partition(is_issued);
        issuers = next.iter().filter(|held| held.may_issue).map(|held| held.what.name.clone()).collect();
        found.extend(next.into_iter().filter(|held| held.is_valid));
        rest = others;
    }
    found
}

/// Returns a warning if there are valid certificates that [`issued_by`] cannot attribute to an issuer.
fn unknown_issuers(all: &[Held]) -> Option<String> {
    let unknown: Vec<_> = all.iter().filter(|held| held.is_valid && held.what.issuer.is_none()).collect();
    let admins: Vec<_> = unknown.iter().filter(|held| held.may_issue).map(|it| it.holder.as_str()).collect();
    let admins = if admins.is_empty() { "none".to_owned() } else { admins.join(", ") };
    (!unknown.is_empty()).then(|| {
        format!(
            "certificates from version 0.1.12 or older have no recorded issuer, so --issued did not revoke them \
             ({} in all; with the admin role: {admins}): check `phalanx certificates`, and revoke them by name",
            unknown.len()
        )
    })
}

impl ApiOperation for RevokeAccess {
    const SPEC: Spec = Spec::post("revoke_access", "certificate/revoke", Admin).audited_as("revoke");
    type Response = RevokedName;

    fn subject(&self) -> String {
        format!("{}{}", self.name, if self.issued { " --issued" } else { "" })
    }

    async fn run(self, cx: &Context) -> Result<RevokedName, ApiError> {
        let (credentials, remaining) = if cx.is_in_node() || self.issued {
            self.revoke(cx.control()?).await?
        } else {
            cx.client().await?.revoke(self.name.0.clone()).await?;
            cx.warn("this control node cannot check the name: compare it with `phalanx certificates`");
            Default::default()
        };
        if self.issued
            && let Some(warning) = unknown_issuers(&recorded(cx.control()?))
        {
            cx.warn(warning);
        }
        let work = match cx.control().ok().and_then(|control| self.owners(control)) {
            Some(owners) => active_work(cx, &owners).await,
            None => Vec::new(),
        };
        Ok(RevokedName { name: self.name.to_string(), revoked: true, credentials, remaining, work })
    }
}

impl RevokeAccess {
    /// Returns the names under which the revoked logins can own work, or `None` for a worker's certificate.
    fn owners(&self, control: &Control) -> Option<Vec<String>> {
        let (name, certificates) = (self.name.as_str(), control.certificates());
        let mut owners: Vec<_> = certificates.logins_of(name).iter().map(ToString::to_string).collect();
        let is_worker = owners.is_empty()
            && certificates
                .list()
                .into_iter()
                .any(|it| it.name == *self.name && it.passport.is_some_and(|it| it.rights.is_none()));
        owners.extend([name.to_owned(), certificates.user_of(name)]);
        owners.dedup();
        (!is_worker).then_some(owners)
    }

    /// Fails if revoking the name would have no known effect.
    fn check_name(&self, control: &Control, all: &[Held]) -> Result<(), ApiError> {
        let name = &self.name.0;
        // An operator may have the name of a control node.
        let is_in_use =
            |it: &Held| it.holder == *name && it.is_valid || it.what.issuer.as_deref() == Some(name.as_str());
        if all.iter().any(is_in_use) {
            return Ok(());
        }
        if control.cluster().borrow().members.iter().any(|member| member.boot.node == *name) {
            return Err(ApiError::usage(format!(
                "{name} is a control node, which authenticates with the cluster secret, so nothing was revoked: \
                 stop it and run `phalanx remove {name}`, and rotate the secret if it is exposed"
            )));
        }
        let is_known = all.iter().any(|it| it.holder == *name)
            || control.location_of(name).is_some()
            || control.missing_worker(name).is_some();
        if !is_known {
            let message = format!(
                "no operator or worker is named {name}, so nothing was revoked: see `phalanx certificates` and \
                 `phalanx token ls`, or pass --force if it has only unrecorded credentials or the shared worker key"
            );
            return Err(ApiError::new(Code::NotFound, message));
        }
        Ok(())
    }

    /// Returns the credentials that were revoked, and the issued ones that remain valid.
    async fn revoke(
        &self,
        control: &Control,
    ) -> Result<(Vec<CredentialName>, Vec<CredentialName>), ApiError> {
        let (name, certificates) = (&self.name.0, control.certificates());
        let all = recorded(control);
        let mut names = certificates.logins_of(name.as_str());
        if !self.force && names.is_empty() {
            self.check_name(control, &all)?;
        }
        names.push(name.clone());
        let own = all.into_iter().filter(|held| names.contains(&held.holder) && held.is_valid);
        let mut revoked: Vec<_> = own.map(|held| held.what).collect();
        for name in &names {
            certificates.revoke(name).await?;
        }
        // Repeat, because a holder can issue more until it is revoked.
        loop {
            let issued = issued_by(control, &names);
            if !self.issued || issued.is_empty() {
                return Ok((revoked, issued.into_iter().map(|held| held.what).collect()));
            }
            for Held { what, holder, .. } in issued {
                let result = match &what.id {
                    Some(id) => certificates.revoke_credential(id).await.map(drop),
                    None => certificates.revoke(&holder).await,
                };
                let context = format!("revoked {name}, but not all that it issued, so try again");
                result.map_err(|error| ApiError::caused(context, error))?;
                revoked.push(what);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_names_the_valid_admins_without_a_recorded_issuer() {
        let held = |name: &str, issuer: Option<&str>, is_valid, may_issue| {
            let (kind, issuer) = ("certificate".to_owned(), issuer.map(str::to_owned));
            let what = CredentialName { kind, name: name.to_owned(), id: None, issuer };
            Held { what, holder: NodeId::new(name).unwrap(), is_valid, may_issue }
        };
        let all = [
            held("anna", None, false, true),
            held("ben", Some("anna"), true, true),
            held("camera", None, true, false),
            held("dora", None, true, true),
        ];
        assert_eq!(unknown_issuers(&all[..2]), None);
        assert!(unknown_issuers(&all).unwrap().contains("(2 in all; with the admin role: dora)"));
    }
}
