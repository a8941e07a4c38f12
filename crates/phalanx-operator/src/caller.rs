//! The identity of an operator, and the authorization of each request and call.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use phalanx::{Certificate, CertificateKind, JobSpec, OperatorRole, Permissions};
use phalanx_jobs::internal::SecretRef;
use phalanx_node::internal::{Claimant, Trust, permission_flags};

use crate::audit::AuditEvent;
use crate::channel::Channel;
use crate::compat::Denied;
use crate::error::{ApiError, Code};
use crate::permissions::{ADMIN, Requirement};
use crate::{JobDetails, Visitor};

/// The audit name of every operator who authenticated with the cluster's secret.
const SECRET: &str = "secret";

/// The changes that a login may make in another history: those that choose a history, and saving a snapshot.
const HISTORY_ACTIONS: [&str; 6] =
    ["recover_state", "restore_snapshot", "restore_backup", "keep_state", "merge_state", "save_snapshot"];

/// The authenticated operator behind a request.
#[derive(Debug, Clone)]
pub(crate) struct Caller {
    who: String,
    /// The user that the login was assigned to when it connected.
    pub(crate) user: Option<String>,
    /// For a token, the permissions of its name's login, which may exceed the token's.
    pub(crate) login_permissions: Option<Permissions>,
    /// The remaining time of the name's login, if that is meant to end.
    pub(crate) login_lifetime: Option<Duration>,
    from: String,
    certificate: Option<Arc<Certificate>>,
    token: Option<Box<phalanx::OperatorToken>>,
    /// The operator's permissions, or `None` if they are unrestricted.
    permissions: Option<Permissions>,
    trust: Trust,
    /// Whether the client is older than 0.1.15. A client on the local socket does not announce its release.
    pub(crate) predates_renewals: bool,
    /// Whether the node itself makes the requests, while it runs an operation for the operator.
    pub(crate) is_internal: bool,
    /// Whether that operation has an audit entry, which then covers all of its requests.
    pub(crate) is_recorded: bool,
}

impl Caller {
    fn new(who: String, from: String, permissions: Option<Permissions>) -> Self {
        Self {
            who,
            user: None,
            login_permissions: None,
            login_lifetime: None,
            from,
            certificate: None,
            token: None,
            permissions,
            trust: Trust::default(),
            predates_renewals: false,
            is_internal: false,
            is_recorded: false,
        }
    }

    /// Returns the caller of the requests that another control node has authorized, audited and forwarded.
    pub(crate) fn forwarding_node() -> Self {
        Self { is_recorded: true, ..Self::new(String::new(), String::new(), None) }
    }

    pub(crate) fn from_channel(channel: &Channel) -> Self {
        match channel {
            Channel::Socket(framed) => {
                let user = framed.get_ref().peer_cred().map(|user| user.uid().to_string());
                let who = format!("uid:{}", user.as_deref().unwrap_or("unknown"));
                Self::new(who, "socket".to_owned(), None)
            }
            Channel::Network(stream) => {
                let certificate = stream.passport().cloned();
                let who =
                    certificate.as_ref().map_or(SECRET, |certificate| certificate.name.as_str()).to_owned();
                let from = stream.remote().map_or_else(String::new, |remote| remote.to_string());
                let permissions = certificate.as_ref().and_then(|certificate| certificate.rights.clone());
                let predates_renewals = stream.release().is_none();
                Self {
                    certificate,
                    trust: stream.trust(),
                    predates_renewals,
                    ..Self::new(who, from, permissions)
                }
            }
        }
    }

    /// Returns the caller for a user that the embedding application has authenticated.
    pub(crate) fn from_user(user: &Visitor) -> Self {
        let Visitor { name, permissions, from, token } = user.clone();
        Self { token, ..Self::new(name, from, Some(permissions)) }
    }

    /// Returns the claims of the token that the caller authenticated with, if any.
    pub(crate) fn token(&self) -> Option<&phalanx::OperatorToken> {
        self.token.as_deref()
    }

    /// Returns the certificate or invitation that the caller authenticated with, if any.
    pub(crate) fn certificate(&self) -> Option<&Certificate> {
        self.certificate.as_deref()
    }

    /// Returns the caller's name as it appears in the audit log.
    pub(crate) fn who(&self) -> &str {
        &self.who
    }

    /// Returns the user who owns the caller's work.
    pub(crate) fn owner(&self) -> &str {
        self.user.as_deref().unwrap_or(self.login_name())
    }

    /// Returns whether work of `owner` is the caller's. A login keeps what it owned before it was assigned to a user.
    pub(crate) fn is_owner(&self, owner: &str) -> bool {
        owner == self.owner() || owner == self.login_name()
    }

    /// Returns the name of the caller's login. No certificate can have the name of the secret's holders.
    pub(crate) fn login_name(&self) -> &str {
        if self.who == SECRET && self.permissions.is_none() { "(secret)" } else { &self.who }
    }

    /// Returns the caller's permissions, or `None` for an unrestricted caller, who used the secret or the
    /// local socket.
    pub(crate) fn permissions(&self) -> Option<&Permissions> {
        self.permissions.as_ref()
    }

    /// Returns the caller's standing at a limit that all users share.
    pub(crate) fn claimant(&self) -> Claimant {
        if self.check(&ADMIN).is_ok() { Claimant::Admin } else { Claimant::User }
    }

    pub(crate) fn audit_event(&self, action: &'static str, object: String, is_call: bool) -> AuditEvent {
        AuditEvent { who: self.who.clone(), from: self.from.clone(), action, object, is_call }
    }

    pub(crate) fn check_class(&self, class: &str) -> Result<(), ApiError> {
        match self.permissions() {
            Some(permissions) if !permissions.may_run(class) => {
                Err(self.denied(OperatorRole::Run, Some(class)))
            }
            _ => Ok(()),
        }
    }

    /// Checks the permission to create or change a job with this spec: that for its class, and for each of its secrets.
    pub(crate) fn check_job(&self, spec: &JobSpec) -> Result<(), ApiError> {
        self.check_class(&spec.class.name)?;
        SecretRef::in_body(&spec.body).iter().try_for_each(|secret| self.check_class(&secret.permission()))
    }

    /// Checks the permission to read anything that a task of this job class has written.
    pub(crate) fn check_output(&self, class: &str) -> Result<(), ApiError> {
        match self.permissions() {
            Some(permissions) if permissions.right() == OperatorRole::Read => {
                Err(self.denied(OperatorRole::Logs, None))
            }
            Some(permissions) if !permissions.may_read_all_logs() => self.check_class(class),
            _ => Ok(()),
        }
    }

    /// Refuses a change if the caller's login has followed another history of the cluster state than this node's.
    pub(crate) fn check_history(&self, action: &str) -> Result<(), ApiError> {
        if self.trust.holds() || self.is_recorded || HISTORY_ACTIONS.contains(&action) {
            return Ok(());
        }
        let message = "nothing was changed: this control node has another history of the cluster state than your \
             login has seen; connect to another node, or, if this history is the right one, run `phalanx state \
             keep` or log in again";
        Err(ApiError::failed(message))
    }

    /// Returns the flags of an invitation that keeps the caller's permissions and the end of its login, and adds `role` and `class`.
    pub(crate) fn invitation_flags(&self, role: OperatorRole, class: Option<&str>) -> Option<String> {
        let current = self.login_permissions.as_ref().or(self.permissions())?;
        let lifetime =
            self.login_lifetime.map(|time| format!(" --lifetime {}m", time.as_secs().div_ceil(60).max(1)));
        Some(permission_flags(&current.extended(role, class)) + &lifetime.unwrap_or_default())
    }

    /// Returns the error for a missing permission. A new login replaces the old one, so the advised invitation also
    /// has every permission of that.
    fn denied(&self, required: OperatorRole, class: Option<&str>) -> ApiError {
        let mut denied = Denied::new(&self.who, required, class);
        if let Some(flags) = self.invitation_flags(required, class) {
            denied = denied.with_invitation_flags(flags);
        }

        let login_suffices =
            self.login_permissions.as_ref().is_some_and(|it| it.extended(required, class) == *it);
        let next_step = match (&self.token, login_suffices) {
            (None, _) => "",
            (Some(_), false) => ", and you then need a new token",
            (Some(_), true) => {
                ", but your login has it already, so create a token without --role and --classes instead"
            }
        };
        ApiError::new(Code::Denied, format!("{denied}{next_step}"))
    }

    /// Checks that the caller has the permission `required`. Skips any check for which a job's class would
    /// have to be looked up.
    pub(crate) fn check(&self, required: &Requirement) -> Result<(), ApiError> {
        let is_invited =
            self.certificate().is_some_and(|certificate| certificate.kind != CertificateKind::Passport);
        match required {
            Requirement::Invitation if is_invited => Ok(()),
            Requirement::Invitation => {
                let message = "cannot log in without an invitation: create one with `phalanx invite operator NAME \
                     --role ROLE --out FILE`";
                Err(ApiError::new(Code::Denied, message))
            }
            _ if is_invited => {
                let message =
                    "an invitation can only be exchanged for a certificate: pass its file to `phalanx login`";
                Err(ApiError::failed(message))
            }
            Requirement::Role(role) => match self.permissions() {
                Some(permissions) if permissions.right() < *role => Err(self.denied(*role, None)),
                _ => Ok(()),
            },
            Requirement::Class(class) | Requirement::JobAndClass(_, class) => self.check_class(class),
            Requirement::Output(class) => self.check_output(class),
            Requirement::Job(_) => self.check(&Requirement::Role(OperatorRole::Run)),
        }
    }

    /// Applies [`redact_spec`](Self::redact_spec) to a job, and removes the output that the caller may not read.
    pub(crate) fn redact(&self, job: &mut JobDetails) {
        self.redact_spec(&mut job.spec);
        // An attempt of an earlier task version may have run another class.
        let (version, may_read) = (job.spec.task_version, self.check_output(&job.spec.class.name).is_ok());
        if self.permissions().is_some_and(|permissions| !permissions.may_read_all_logs()) {
            let attempts = job.instances.iter_mut().flat_map(|record| &mut record.ended);
            let hidden = attempts.filter(|ended| !may_read || ended.task_version != version);
            hidden.for_each(|ended| ended.last_lines.clear());
        }
    }

    /// Removes a job's body unless the caller may run the job's class. A body may contain passwords.
    pub(crate) fn redact_spec(&self, spec: &mut JobSpec) {
        if self.check_class(&spec.class.name).is_err() {
            spec.body = Bytes::new();
        }
    }
}
