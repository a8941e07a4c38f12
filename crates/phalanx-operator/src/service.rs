//! One operator's access to a node: authorizes and audits every request, operation and call.

use std::fmt::Display;
use std::sync::Arc;

use phalanx::{Control, JobSpec, NodeId, Permissions, TaskId};
use phalanx_jobs::internal::TaskOrigin;
use phalanx_jobs::{Ended, GatewayGuard, GatewayUse, TaskUse};
use tokio_util::sync::CancellationToken;

use crate::Operated;
use crate::audit::{AuditLog, AuditResult, PendingEntry};
use crate::caller::Caller;
use crate::compat::not_owner;
use crate::error::{ApiError, Code};
use crate::job_environment::hide_environment;
use crate::message::RequestV2;
use crate::mqtt::MqttRequest;
use crate::permissions::{
    ADMIN, DataRemoval, READ, Requirement, changed_task, forwarded_request, gateway_requirement, is_optional,
};
use crate::quorum::RecordAccess;

/// A node, and the operator on whose behalf it acts. The module `handler` adds a method for each request, which
/// starts with [`read`](Self::read), [`admit`](Self::admit) or [`change`](Self::change).
#[derive(Clone)]
pub(crate) struct Service {
    pub(crate) node: Operated,
    pub(crate) audit: AuditLog,
    /// The token to cancel when an operator asks the node to leave, or `None` if operators are not allowed to
    /// ask for that.
    pub(crate) leave: Option<CancellationToken>,
    pub(crate) caller: Arc<Caller>,
}

/// The result of authorizing a request.
pub(crate) struct Admission {
    /// The audit log entry, if the request makes a change.
    pub(crate) entry: Option<PendingEntry>,
    /// Whether the request reads records that the node could not bring up to date.
    #[cfg_attr(not(feature = "json"), expect(dead_code, reason = "only an operation can report it"))]
    pub(crate) is_stale: bool,
}

impl Service {
    /// Returns the control node, without checking any permission.
    pub(crate) fn control(&self) -> Result<&Control, ApiError> {
        let Operated::Control(control) = &self.node else {
            let message =
                format!("{} is a worker: connect to a control node for this request", self.node.boot().node);
            return Err(ApiError::new(Code::ControlOnly, message));
        };
        Ok(control)
    }

    /// Authorizes a read that every role may make, and that never waits for consensus.
    pub(crate) async fn read(&self, name: &'static str) -> Result<&Self, ApiError> {
        self.admit(name, None, &READ, RecordAccess::None).await.and(Ok(self))
    }

    /// Authorizes a request, and brings the records up to date if it has `access` to them. If it changes an
    /// `object`, records the `action` in the audit log first. A read is recorded only if it is denied.
    pub(crate) async fn admit(
        &self,
        action: &'static str,
        object: Option<String>,
        required: &Requirement,
        access: RecordAccess,
    ) -> Result<Admission, ApiError> {
        let caller = &self.caller;
        let followed = if object.is_some() { caller.check_history(action) } else { Ok(()) };
        // An operation refreshes the records once for all of its reads, or deliberately not at all.
        let is_inner_read = caller.is_internal && access == RecordAccess::Read;
        // This precedes `authorize`, which looks up a job's class.
        let synced = match caller.check(required) {
            Ok(()) if !is_inner_read && followed.is_ok() => self.node.sync_records(access).await,
            _ => Ok(false),
        };
        let event = object.map(|object| caller.audit_event(action, object, false));
        if let Err(error) = self.authorize(required).and(followed) {
            self.audit
                .record_denied(&event.unwrap_or_else(|| caller.audit_event("ask", action.to_owned(), false)));
            return Err(error);
        }
        let entry = event.filter(|_| !caller.is_recorded).map(|event| self.audit.begin(event));
        let entry = entry.transpose().map_err(ApiError::failed)?;
        match synced {
            Ok(is_stale) => Ok(Admission { entry, is_stale }),
            Err(error) => self.finish(entry, Err(error)),
        }
    }

    fn authorize(&self, required: &Requirement) -> Result<(), ApiError> {
        self.caller.check(required)?;
        let (Requirement::Job(name) | Requirement::JobAndClass(name, _), Operated::Control(control)) =
            (required, &self.node)
        else {
            return Ok(());
        };
        control.jobs().current_spec(name).map_or(Ok(()), |current| self.check_job_change(&current))
    }

    /// Checks the permission to change an existing job. That stops its tasks, so it needs their class and secrets.
    pub(crate) fn check_job_change(&self, current: &JobSpec) -> Result<(), ApiError> {
        self.caller.check_job(current)?;
        let change =
            format!("change job {}: use another name, or have its owner set shared = true", current.name);
        self.check_owner(exclusive_owner(current), &change)
    }

    /// Refuses a change to another user's work, if the cluster enforces ownership. Work without an owner is shared.
    pub(crate) fn check_owner(&self, owner: Option<String>, change: &str) -> Result<(), ApiError> {
        match owner.filter(|owner| !self.caller.is_owner(owner) && self.is_limited_to_own_work()) {
            Some(owner) => Err(not_owner(&self.caller, &owner, change)),
            None => Ok(()),
        }
    }

    /// Refuses a call that can delete the files of another user's batch from a data set, if the cluster enforces ownership.
    pub(crate) fn check_data_removal(&self, removal: &DataRemoval) -> Result<(), ApiError> {
        let Some(set) = removal.affected_set() else { return Ok(()) };
        if !self.is_limited_to_own_work() {
            return Ok(());
        }

        let control = self.control()?;
        for (work, owner) in control.batches_in_data_set(set.as_str()).map_err(ApiError::failed)? {
            let owner =
                if self.caller.is_owner(&owner) { owner } else { control.certificates().user_of(&owner) };
            self.check_owner(Some(owner), &format!("{removal}, which has the files of {work}"))?;
        }
        Ok(())
    }

    /// Hides the values of the environment variables of a job that the caller may not change because it is a colleague's.
    pub(crate) fn hide_private_environment(&self, spec: &mut JobSpec) {
        if self.check_owner(exclusive_owner(spec), "read the job's environment").is_err() {
            hide_environment(spec);
        }
    }

    fn is_limited_to_own_work(&self) -> bool {
        self.caller.check(&ADMIN).is_err()
            && self.control().is_ok_and(|control| control.certificates().enforces_ownership())
    }

    /// Records the result of a change in its audit log entry and in the metrics, if it has an entry.
    pub(crate) fn finish<T>(
        &self,
        entry: Option<PendingEntry>,
        result: Result<T, ApiError>,
    ) -> Result<T, ApiError> {
        if let Some(entry) = entry {
            self.node.operator_counts().note(entry.event.action, result.is_ok());
            entry.record(
                result.as_ref().map_or_else(|error| error.code.audit_result(), |_| AuditResult::Done),
            );
        }
        result
    }

    /// Authorizes a change, runs `work`, and audits its result.
    pub(crate) async fn change<T>(
        &self,
        action: &'static str,
        object: impl Display,
        required: &Requirement,
        access: RecordAccess,
        work: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<T, ApiError> {
        let admission = self.admit(action, Some(object.to_string()), required, access).await?;
        self.finish(admission.entry, work.await)
    }
}

/// Returns a job's owner, unless the job is shared.
pub(crate) fn exclusive_owner(job: &JobSpec) -> Option<String> {
    job.owner().filter(|_| !job.is_shared())
}

impl GatewayGuard for Service {
    fn user(&self) -> Option<&str> {
        Some(self.caller.owner())
    }

    fn guarded_task(&self, call: &GatewayUse<'_>) -> Option<TaskId> {
        // A caller who lacks the role gets a permission error before any lookup.
        changed_task(call).filter(|_| {
            self.is_limited_to_own_work() && self.caller.check(&gateway_requirement(call)).is_ok()
        })
    }

    fn check_origin(
        &self,
        worker: &NodeId,
        call: &GatewayUse<'_>,
        origin: &TaskOrigin,
    ) -> Result<(), String> {
        let name = origin.instance.as_ref().and_then(|instance| instance.job().parse().ok());
        let checked = match name.and_then(|name| self.control().ok()?.jobs().current_spec(&name)) {
            Some(job) => {
                self.check_owner(exclusive_owner(&job), &format!("change a task of job {}", job.name))
            }
            None => self.check_owner(origin.user.clone(), "change this task"),
        };
        checked.map_err(|error| {
            let (action, object) = describe_call(worker, call);
            self.audit.record_denied(&self.caller.audit_event(action, object, true));
            error.message
        })
    }

    fn wants_classes(&self) -> bool {
        self.caller.permissions().and_then(Permissions::classes).is_some()
    }

    fn may_read_logs(&self, class: &str) -> bool {
        self.caller.check_output(class).is_ok()
    }

    fn begin(&self, worker: &NodeId, call: &GatewayUse<'_>) -> Result<Ended, String> {
        let required = gateway_requirement(call);
        let check_removal =
            |()| DataRemoval::of(call).map_or(Ok(()), |removal| self.check_data_removal(&removal));
        let authorized = self.caller.check(&required).and_then(check_removal);
        if let (Err(failure), true) = (&authorized, is_optional(call)) {
            return Err(failure.message.clone());
        }
        let forwarded_action = forwarded_request(call).map(|request| match request {
            RequestV2::Mqtt(MqttRequest::Kick(client)) => Some(("kick_client", client)),
            _ => None,
        });
        // Read-only calls are not audited.
        let is_read_only = required == READ || forwarded_action == Some(None) || is_optional(call);
        if authorized.is_ok() && (is_read_only || self.caller.is_recorded) {
            return Ok(Box::new(|_| {}));
        }
        let (action, object) = forwarded_action.flatten().unwrap_or_else(|| describe_call(worker, call));
        let event = self.caller.audit_event(action, object, true);
        if let Err(failure) = authorized.and_then(|()| self.caller.check_history(action)) {
            self.audit.record_denied(&event);
            return Err(failure.message);
        }
        let pending = self.audit.begin(event)?;
        Ok(Box::new(|is_success| pending.end(is_success)))
    }
}

/// Returns the action and object of a call for the audit log.
fn describe_call(worker: &NodeId, call: &GatewayUse<'_>) -> (&'static str, String) {
    match call {
        GatewayUse::Request { class, .. } if let Some(removal) = DataRemoval::of(call) => {
            ("call", format!("{worker} {class} {removal}"))
        }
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
