//! The calls with which a control node starts named tasks, renews their leases, and ends them as lost.

use std::sync::Arc;
use std::time::Duration;

use phalanx_base::Boot;

use super::control::ControlService;
use super::encoded_task::EncodedTask;
use super::name_records::NameRecords;
use super::operation_error::{OperationError, UNEXPECTED};
use super::shard::Input;
use super::task_handle::TaskHandle;
use super::task_queries::is_unsupported;
use super::worker_handle::WorkerHandle;
use crate::attempt_lease::{FencingToken, LEASE_SLACK, WorkerTime};
use crate::class::JobClass;
use crate::named::{Progress, RecordedStart, TaskName};
use crate::outcome::{CallError, Reason};
use crate::task_queries::{TaskAnswer, TaskQuestion, TaskQuestions};
use crate::wire::{ClassId, OnDisconnect, TaskId};

/// The maximum number of starts in one [`TaskQuestion::CheckNamed`].
const STARTS_MAX: usize = 4_096;

/// The name, the record, the fencing token and the lease with which a named task is started.
#[derive(Debug)]
pub struct NamedStart {
    /// The task's name.
    pub name: String,
    /// The start as the cluster state has it.
    pub recorded: RecordedStart,
    /// The task's fencing token.
    pub token: u64,
    /// The length of each lease, which is at least [`LEASE_SLACK`].
    pub lease: Duration,
}

impl ControlService {
    /// Sets the records from which event handlers get names, and in which their tasks' ends are recorded.
    #[doc(hidden)]
    pub fn set_name_records(&self, records: Arc<dyn NameRecords>) {
        self.0.surroundings.names.get_or_init(|| records);
    }

    /// Returns the ID for a start that is recorded before it is sent.
    #[doc(hidden)]
    #[must_use]
    pub fn new_task_id(&self) -> TaskId {
        TaskId(self.new_id())
    }

    /// Passes the end `Lost` of named tasks to their handlers, unless this node is already ending them.
    #[doc(hidden)]
    pub async fn end_as_lost(&self, worker: Boot, tasks: Vec<(TaskId, ClassId)>) {
        // After this node has stopped, another one finds the records.
        let _ = self.0.local.shard(&worker.node).send(Input::EndAsLost(worker, tasks)).await;
    }
}

impl WorkerHandle {
    /// Returns the worker's time and the progress of `starts`, or `None` if the worker is older than 0.1.16. Grants the
    /// running tasks a lease that counts from `from`, if given. Idempotent.
    ///
    /// # Errors
    ///
    /// Same as [`info`](Self::info).
    #[doc(hidden)]
    pub async fn check_named(
        &self,
        from: Option<WorkerTime>,
        mut starts: &[RecordedStart],
    ) -> Result<Option<(WorkerTime, Vec<Progress>)>, OperationError> {
        let mut all = Vec::with_capacity(starts.len());
        loop {
            let (page, rest) = starts.split_at(starts.len().min(STARTS_MAX));
            let query = TaskQuestion::CheckNamed { from, starts: page.to_vec() };
            let (time, progress) = match self.request::<TaskQuestions>(query).await {
                Ok(TaskAnswer::Named { time, progress }) if progress.len() == page.len() => (time, progress),
                Ok(_) => return Err(UNEXPECTED),
                Err(error) if is_unsupported(&error) => return Ok(None),
                Err(error) => return Err(error),
            };

            all.extend(progress);
            starts = rest;
            if starts.is_empty() {
                return Ok(Some((time, all)));
            }
        }
    }

    /// Starts a named task under its recorded ID. The handle must have been created on a control node.
    ///
    /// # Errors
    ///
    /// Same as [`start`](Self::start).
    #[doc(hidden)]
    pub async fn start_named<C: JobClass>(
        self,
        start: NamedStart,
        input: &EncodedTask<C>,
    ) -> Result<TaskHandle<C>, CallError<C::Error>> {
        let NamedStart { name, recorded: RecordedStart { task, leased_from }, token, lease } = start;
        let milliseconds = u64::try_from(lease.saturating_sub(LEASE_SLACK).as_millis()).unwrap_or(u64::MAX);
        let mut worker = self.on_disconnect(OnDisconnect::StopAfter { milliseconds });

        worker.start_id = Some(Box::new(task.0));
        worker.extensions = (worker.extensions.with(&TaskName(name)))
            .and_then(|list| list.with(&FencingToken(token)))
            .and_then(|list| list.with(&leased_from))
            .map_err(|_| CallError::NotExecuted(Reason::Malformed))?;

        let (handle, started) = worker.start_in(leased_from.generation(), input).await;
        started.map(|()| handle)
    }
}
