//! The identity of an operator, and the authorization of each request and call.

use std::sync::Arc;

use bytes::Bytes;
use phalanx::{Control, JobName, NodeId, Passport, PassportKind, Right, Rights};
use phalanx_jobs::{Ended, GatewayGuard, GatewayUse, TaskUse};

use crate::audit::{AuditLog, Deed};
use crate::channel::Channel;
use crate::denied::Denied;
use crate::needs::{Asked, Needs, is_optional, of_use, passed_on};
use crate::{Failure, FailureKind, Operated, Reply, Request, Visitor};

/// The audit name of every operator who authenticated with the cluster's secret.
const SECRET: &str = "secret";

/// The authenticated operator behind a request.
#[derive(Debug, Clone)]
pub(crate) struct Caller {
    who: String,
    from: String,
    passport: Option<Arc<Passport>>,
    /// The operator's permissions, or `None` if they are unrestricted.
    rights: Option<Rights>,
}

impl Caller {
    pub(crate) fn of(channel: &Channel) -> Self {
        match channel {
            Channel::Socket(framed) => {
                let user = framed.get_ref().peer_cred().map(|user| user.uid().to_string());
                let who = format!("uid:{}", user.as_deref().unwrap_or("unknown"));
                Self { who, from: "socket".to_owned(), passport: None, rights: None }
            }
            Channel::Network(stream) => {
                let passport = stream.passport().cloned();
                let who = passport.as_ref().map_or(SECRET, |passport| passport.name.as_str()).to_owned();
                let from = stream.remote().map_or_else(String::new, |remote| remote.to_string());
                let rights = passport.as_ref().and_then(|passport| passport.rights.clone());
                Self { who, from, passport, rights }
            }
        }
    }

    /// Returns the caller for a user that the embedding application has authenticated.
    pub(crate) fn visitor(user: &Visitor) -> Self {
        let Visitor { name, rights, from } = user.clone();
        Self { who: name, from, passport: None, rights: Some(rights) }
    }

    /// Returns the certificate or invitation that the caller authenticated with, if any.
    pub(crate) fn passport(&self) -> Option<&Passport> {
        self.passport.as_deref()
    }

    /// Returns the caller's name as it appears in the audit log.
    pub(crate) fn who(&self) -> &str {
        &self.who
    }

    /// Returns the caller's permissions, or `None` for an unrestricted caller, who used the secret or the
    /// local socket.
    pub(crate) fn rights(&self) -> Option<&Rights> {
        self.rights.as_ref()
    }

    pub(crate) fn deed(&self, action: &'static str, object: String, is_call: bool) -> Deed {
        Deed { who: self.who.clone(), from: self.from.clone(), action, object, is_call }
    }

    fn may_run(&self, class: &str) -> Result<(), Failure> {
        match self.rights() {
            Some(rights) if !rights.may_run(class) => Err(self.denied(Right::Run, Some(class))),
            _ => Ok(()),
        }
    }

    fn denied(&self, needs: Right, class: Option<&str>) -> Failure {
        Failure::new(FailureKind::Refused, Denied::new(&self.who, needs, class).to_string())
    }

    /// Checks that the caller meets `required`, except for checks that need to look up a job's class.
    fn check(&self, needs: &Needs) -> Result<(), Failure> {
        let is_invited = self.passport().is_some_and(|passport| passport.kind != PassportKind::Passport);
        match needs {
            Needs::Invitation if is_invited => Ok(()),
            Needs::Invitation => {
                let words =
                    "cannot log in without an invitation: create one with `phalanx invite operator NAME`";
                Err(Failure::new(FailureKind::Refused, words))
            }
            _ if is_invited => {
                let words =
                    "an invitation can only be exchanged for a certificate: pass its file to `phalanx login`";
                Err(Failure::new(FailureKind::Refused, words))
            }
            Needs::Right(right) => match self.rights() {
                Some(rights) if rights.right() < *right => Err(self.denied(*right, None)),
                _ => Ok(()),
            },
            Needs::Class(class) | Needs::JobOf(_, class) => self.may_run(class),
            Needs::Job(_) => self.check(&Needs::Right(Right::Run)),
        }
    }

    /// Checks that the caller is permitted to make `request`.
    ///
    /// # Errors
    /// Returns a [`Failure`] if not. If a permission is missing, its message is that of [`Denied`].
    pub(crate) async fn admit(&self, node: &Operated, asked: &Asked) -> Result<(), Failure> {
        let needs = asked.needs();
        self.check(&needs)?;
        let (Needs::Job(name) | Needs::JobOf(name, _), Operated::Control(control)) = (&needs, node) else {
            return Ok(());
        };
        match self.rights().and_then(Rights::classes) {
            // Changing a job stops its current tasks, so the caller also needs the job's current class.
            Some(_) => class_of_job(control, name).await.map_or(Ok(()), |class| self.may_run(&class)),
            None => Ok(()),
        }
    }

    /// Removes a job's body from `reply` unless the caller may run the job's class. A body may contain
    /// passwords.
    pub(crate) fn hide(&self, mut reply: Reply) -> Reply {
        if let Reply::Job(job) = &mut reply
            && self.rights().is_some_and(|rights| !rights.may_run(&job.spec.class.name))
        {
            job.spec.body = Bytes::new();
        }
        reply
    }
}

async fn class_of_job(control: &Control, name: &JobName) -> Option<String> {
    control.jobs().job(name).await.map(|job| job.spec.class.name)
}

impl Asked {
    /// Returns the action and object for the audit log. Returns `None` for a read-only request, and for
    /// `Calls`, whose calls are audited individually.
    pub(crate) fn deed(&self) -> Option<(&'static str, String)> {
        match self {
            Self::First(request) => {
                let action = request.changes()?;
                let object = match request {
                    Request::Join(addresses) => {
                        addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
                    }
                    Request::Remove(node) | Request::Forget(node) | Request::SetLabels { node, .. } => {
                        node.to_string()
                    }
                    Request::Publish { name, .. } => name.clone(),
                    Request::ApplyJob(spec) => spec.name.to_string(),
                    Request::RemoveJob(name) => name.to_string(),
                    _ => String::new(),
                };
                Some((action, object))
            }
            Self::Later(request) => request.changes(),
        }
    }
}

/// Authorizes and audits each call that an operator makes through the gateway.
pub(crate) struct CallGuard {
    pub(crate) caller: Caller,
    pub(crate) audit: AuditLog,
}

impl GatewayGuard for CallGuard {
    fn wants_classes(&self) -> bool {
        self.caller.rights().and_then(Rights::classes).is_some()
    }

    fn begin(&self, worker: &NodeId, asked: &GatewayUse<'_>) -> Result<Ended, String> {
        let needs = of_use(asked);
        let admitted = self.caller.check(&needs);
        if let (Err(failure), true) = (&admitted, is_optional(asked)) {
            return Err(failure.message.clone());
        }
        let passed_on = passed_on(asked).map(|question| question.deed());
        // Read-only calls are not audited.
        let only_shows = needs == Needs::Right(Right::Read) || passed_on == Some(None) || is_optional(asked);
        if admitted.is_ok() && only_shows {
            return Ok(Box::new(|_| {}));
        }
        let (action, object) = passed_on.flatten().unwrap_or_else(|| told(worker, asked));
        let deed = self.caller.deed(action, object, true);
        if let Err(failure) = admitted {
            self.audit.note_denied(&deed);
            return Err(failure.message);
        }
        let begun = self.audit.begin(deed)?;
        Ok(Box::new(|is_done| begun.end(is_done)))
    }
}

/// Returns the action and object of a call for the audit log.
fn told(worker: &NodeId, asked: &GatewayUse<'_>) -> (&'static str, String) {
    match asked {
        GatewayUse::Request { class, .. } => ("call", format!("{worker} {class}")),
        GatewayUse::Start { class, .. } => ("start_task", format!("{worker} {class}")),
        GatewayUse::Task { task, how, .. } => {
            let action = match how {
                TaskUse::Command => "command_task",
                TaskUse::Output => "await_task",
                TaskUse::Stop => "stop_task",
                TaskUse::Kill => "kill_task",
                TaskUse::Send => "send_to_task",
                TaskUse::Fetch => "fetch_from_task",
                _ => "use_task",
            };
            (action, format!("{worker} {task}"))
        }
        _ => ("call", worker.to_string()),
    }
}
