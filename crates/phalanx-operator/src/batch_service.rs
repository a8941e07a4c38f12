//! The node's side of an operator's requests about batches and schedules.
//!
//! The operation [`OPEN`] switches a connection to these requests, which are binary and may be as large as a reply.

use std::io;
use std::time::Duration;

use futures_util::future::BoxFuture;
use phalanx::{BatchError, BatchErrorKind, OperatorRole, Schedule};
use phalanx_batch::internal::{
    ArtifactRequest, Backend, BackupRequest, Change, Identity, Notify, Pipe, Principal, Request, Response,
    ScheduleRequest, StorageRequest,
};
use tokio::time::timeout;

use crate::audit::AuditResult;
use crate::caller::Caller;
use crate::channel::Channel;
use crate::compat::batch_wire::{GREETING, Peer, VERSION};
use crate::limits::REPLY_BYTES_MAX;
use crate::message::ReplyV2;
use crate::permissions::{READ, Requirement};
use crate::service::Service;
use crate::{notice_sender, wire};

/// The name of the operation that switches a connection to requests about batches.
pub(crate) const OPEN: &str = "open_batches";

/// How long a connection may be idle before the node closes it.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

impl Principal for Caller {
    fn name(&self) -> &str {
        self.owner()
    }

    fn login(&self) -> &str {
        self.login_name()
    }

    fn is_admin(&self) -> bool {
        self.check(&Requirement::Role(OperatorRole::Admin)).is_ok()
    }

    fn may_run(&self, class: &str) -> Result<(), String> {
        self.check_class(class).map_err(|failure| failure.message)
    }

    fn may_read_output(&self, class: &str) -> Result<(), String> {
        self.check_output(class).map_err(|failure| failure.message)
    }

    fn identity(&self) -> Identity {
        match (self.permissions(), self.token()) {
            (None, _) => Identity::Cluster,
            (_, Some(token)) => Identity::Token(token.clone()),
            _ => Identity::Operator { issued_ms: self.certificate().map(|it| it.issued_unix_ms) },
        }
    }
}

/// Returns the action and object of a change for the audit log. A chunk or a renewal only serves an audited request.
fn audit_action(request: &Request) -> Option<(&'static str, String)> {
    let (action, id) = match request {
        Request::Create { id, spec, .. } => {
            // Changes of the whole pipeline name only its ID.
            let pipeline =
                spec.step.as_ref().map(|step| format!(" in {}", step.pipeline_id)).unwrap_or_default();
            return Some((
                "submit_batch",
                format!("{id} {:.200} {:.128}{pipeline}", spec.name, spec.class.name),
            ));
        }
        Request::Add { id, .. } | Request::Push { id, .. } => ("add_batch_items", id),
        Request::Change(id, Change::Start(_)) => ("start_batch", id),
        Request::Change(id, Change::Close) => ("close_batch", id),
        Request::Change(id, Change::Pause) => ("pause_batch", id),
        Request::Change(id, Change::Resume) => ("resume_batch", id),
        Request::Change(id, Change::Cancel) => ("cancel_batch", id),
        Request::Change(id, Change::Retry(_)) => ("retry_batch", id),
        Request::Change(id, Change::Remove) => ("remove_batch", id),
        Request::Amend(id, it) => (if it.retry.is_some() { "set_and_retry_batch" } else { "set_batch" }, id),
        Request::RetryItems { id, .. } => ("retry_batch_items", id),
        Request::CancelItems { id, .. } => ("cancel_batch_items", id),
        Request::Artifact { hash, request: ArtifactRequest::Begin, .. } => {
            return Some(("upload_artifact", phalanx_base::hex::encode(hash)));
        }
        Request::Storage(StorageRequest::Cache { is_for_all, clears }) => {
            return clears.then(|| ("clear_batch_cache", if *is_for_all { "all" } else { "own" }.to_owned()));
        }
        Request::Storage(StorageRequest::Abandon(id)) => ("remove_batch", id),
        Request::Storage(StorageRequest::Change(node, _)) => {
            return Some(("store_on_node", node.to_string()));
        }
        Request::Storage(StorageRequest::Backup(BackupRequest::Begin(hold))) => {
            return Some((if hold.is_restore { "restore_backup" } else { "save_backup" }, String::new()));
        }
        Request::SetQuota(user, quota) => {
            return Some((
                if quota.is_some() { "set_quota" } else { "remove_quota" },
                format!("{user:.128}"),
            ));
        }
        Request::Schedule(request) => return schedule_audit_action(request),
        // Every request is named, because one without an action needs only the role `read`.
        Request::Check(_)
        | Request::Artifact { .. }
        | Request::Link(..)
        | Request::Storage(
            StorageRequest::Audit(..)
            | StorageRequest::Backup(_)
            | StorageRequest::CurrentFindings(_)
            | StorageRequest::Describe(_)
            | StorageRequest::Findings
            | StorageRequest::Workers,
        )
        | Request::PutChunk(..)
        | Request::GetChunk(..)
        | Request::Route(_)
        | Request::Renew(_)
        | Request::Running(_)
        | Request::Expired(..)
        | Request::RunningItems(..)
        | Request::WorkerItems(_)
        | Request::Output { .. }
        | Request::Stopped(..)
        | Request::InputRequests(_)
        | Request::InputRoute(..)
        | Request::SharesFiles
        | Request::Usage(_)
        | Request::Quotas
        | Request::List(_)
        | Request::Find(_)
        | Request::Status { .. }
        | Request::Results { .. }
        | Request::Items(..) => return None,
    };
    Some((action, id.to_string()))
}

fn schedule_audit_action(request: &ScheduleRequest) -> Option<(&'static str, String)> {
    Some(match request {
        ScheduleRequest::Apply { schedule, template } => {
            let Schedule { name, every, time_zone, .. } = &**schedule;
            ("apply_schedule", format!("{name:.128} {template} every {every:.128} {time_zone:.64}"))
        }
        ScheduleRequest::Run { name, id } => ("run_schedule", format!("{name:.128} {id}")),
        ScheduleRequest::RunTick { name, id, tick_ms } => {
            ("run_schedule", format!("{name:.128} {id} {}", crate::audit::entry::time(*tick_ms)))
        }
        ScheduleRequest::Pause(name) => ("pause_schedule", format!("{name:.128}")),
        ScheduleRequest::Resume(name) => ("resume_schedule", format!("{name:.128}")),
        ScheduleRequest::Remove(name) => ("remove_schedule", format!("{name:.128}")),
        ScheduleRequest::List(_) | ScheduleRequest::Find(_) => return None,
    })
}

/// Returns whether a request submits a batch with `--notify`.
fn wants_notice(request: &Request) -> bool {
    let (Request::Check(spec) | Request::Create { spec, .. }) = request else { return false };
    matches!(spec.fields.get(), Ok(Some(Notify(true))))
}

fn decode_request(bytes: &[u8]) -> Result<Request, BatchError> {
    wire::decode(VERSION, bytes, REPLY_BYTES_MAX).map_err(|error| {
        let message = format!("{error}: upgrade the node, which may be older than the client");
        BatchError::new(BatchErrorKind::Unsupported, message)
    })
}

impl Service {
    /// Confirms the switch, and answers requests until the operator disconnects or is idle for too long.
    pub(crate) async fn serve_batches(&self, mut channel: Channel, peer: Peer) -> io::Result<()> {
        channel.allow_large_requests();
        channel.deliver(ReplyV2::Output(GREETING.into()).encode()).await?;
        if peer.has_pipe {
            let respond = |bytes: bytes::Bytes| {
                let request = decode_request(&bytes);
                (
                    !matches!(
                        request,
                        Ok(Request::PutChunk(..)
                            | Request::Storage(StorageRequest::Backup(BackupRequest::Put(..))))
                    ),
                    async move {
                        let result = async { self.call(request?).await }.await;
                        let failed = |error| {
                            peer.encode_response(&Err(BatchError::new(BatchErrorKind::Invalid, error)))
                        };
                        peer.encode_response(&result).or_else(failed).unwrap_or_default()
                    },
                )
            };
            Box::pin(Pipe::serve(channel.into_frames(), respond)).await;
            return Ok(());
        }
        while let Some(bytes) = timeout(IDLE_TIMEOUT, channel.receive()).await.map_err(io::Error::other)?? {
            let result = tokio::select! {
                biased;
                result = async { self.call(decode_request(&bytes)?).await } => result,
                _ = channel.receive() => break,
            };
            channel.deliver(peer.encode_response(&result)).await?;
        }
        Ok(())
    }

    async fn forward(&self, request: Request, required: &Requirement) -> Result<Response, BatchError> {
        self.caller.check(required).map_err(|failure| BatchError::new(BatchErrorKind::Denied, failure))?;
        let control = self.control().map_err(|error| BatchError::new(BatchErrorKind::Unsupported, error))?;

        let wants_notice = wants_notice(&request);
        let mut response = control.batch_backend(self.caller.clone()).call(request).await?;
        if wants_notice && let Response::Warnings(warnings) = &mut response {
            warnings.extend(Box::pin(notice_sender::warning(control)).await);
        }
        Ok(response)
    }

    /// Makes an audited change. If its outcome is unknown, so is its audit entry.
    async fn change_batch(
        self,
        request: Request,
        action: &'static str,
        object: String,
    ) -> Result<Response, BatchError> {
        let entry = self.audit.begin(self.caller.audit_event(action, object, false));
        let entry = entry.map_err(|text| BatchError::new(BatchErrorKind::Storage, text))?;
        let result = match self.caller.check_history(action) {
            Ok(()) => self.forward(request, &Requirement::Role(OperatorRole::Run)).await,
            Err(failure) => Err(BatchError::new(BatchErrorKind::Denied, failure)),
        };
        match result.as_ref().map_err(BatchError::kind) {
            Err(BatchErrorKind::Unavailable) => {}
            Err(BatchErrorKind::Denied) => entry.record(AuditResult::Denied),
            outcome => entry.end(outcome.is_ok()),
        }
        self.node.operator_counts().note(action, result.is_ok());
        result
    }
}

impl Backend for Service {
    fn call(&self, request: Request) -> BoxFuture<'_, Result<Response, BatchError>> {
        Box::pin(async move {
            if let Some((action, object)) = audit_action(&request) {
                // The change completes even if the operator disconnects.
                let changed = tokio::spawn(self.clone().change_batch(request, action, object)).await;
                let interrupted = "the change was interrupted; its outcome is unknown";
                return changed.map_err(|_| BatchError::new(BatchErrorKind::Unavailable, interrupted))?;
            }
            let result = self.forward(request, &READ).await;
            if result.as_ref().is_err_and(|error| error.kind() == BatchErrorKind::Denied) {
                self.audit.record_denied(&self.caller.audit_event("ask", "batch".to_owned(), false));
            }
            result
        })
    }
}
