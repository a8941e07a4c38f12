//! The client of schedules.

use phalanx_jobs::JobClass;
use phalanx_jobs::items::BatchId;

use super::{BatchBuilder, Batches, unexpected};
use crate::model::backend::{Request, Response};
use crate::model::error::{BatchError, BatchErrorKind};
use crate::model::schedule::{Schedule, ScheduleRequest, ScheduleRun, ScheduleStatus};

impl Batches {
    /// Returns a handle to the cluster's schedules.
    #[must_use]
    pub fn schedules(&self) -> Schedules {
        Schedules(self.clone())
    }
}

/// Validates a schedule before its template is uploaded, and returns the template's name.
pub(super) fn template_name(schedule: &Schedule, id: BatchId, is_queue: bool) -> Result<String, BatchError> {
    if is_queue {
        return Err(BatchError::invalid("a schedule cannot run a queue, because that would never finish"));
    }
    schedule.check().map(|_| format!("template-{id}"))
}

impl<C: JobClass> BatchBuilder<'_, C> {
    /// Creates a schedule that runs this batch, or updates the schedule with that name. An update keeps the history.
    ///
    /// The items are stored once, and each run gets all of them. Runs are named after the schedule and their tick.
    ///
    /// # Examples
    ///
    /// ```
    /// # use phalanx_batch::{BatchError, Batches, Schedule};
    /// # use phalanx_jobs::job_class;
    /// job_class! { struct Compact = "compact", version 1 { task: u32 => () } }
    ///
    /// # async fn example(batches: Batches) -> Result<(), BatchError> {
    /// let nightly = Schedule::new("compact", "30 2 * * *").time_zone("Europe/Berlin");
    /// batches.batch::<Compact>(0..64).retries(2).schedule(nightly).await?;
    ///
    /// for run in batches.schedules().describe("compact").await?.runs {
    ///     println!("{:?}: {}", run.batch, run.outcome.as_str());
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`BatchError`] if the schedule or the batch is refused.
    pub async fn schedule(self, schedule: Schedule) -> Result<ScheduleStatus, BatchError> {
        let Self { batches, id, mut spec, source, start, after, .. } = self;
        if !after.is_empty() {
            return Err(BatchError::invalid("only a step of a pipeline can run after another one"));
        }
        spec.name = template_name(&schedule, id, start.is_open)?;
        batches.submit_tasks(id, vec![(id, *spec, source)], None).await?;
        batches.schedules().adopt(schedule, id).await
    }
}

/// A handle to the schedules of a cluster, from [`Batches::schedules`]. Cheap to clone.
///
/// A schedule runs a batch or a pipeline at each tick of a cron expression or an interval. Each tick creates exactly
/// one batch, or is recorded as skipped or missed. [`BatchBuilder::schedule`] creates one. Calls retry like those of
/// [`Batches`].
#[derive(Debug, Clone)]
pub struct Schedules(Batches);

impl Schedules {
    /// Creates or updates a schedule whose template has been submitted, and not started.
    #[doc(hidden)]
    pub async fn apply(&self, schedule: Schedule, template: BatchId) -> Result<ScheduleStatus, BatchError> {
        self.call(ScheduleRequest::Apply { schedule: Box::new(schedule), template }).await
    }

    /// Like [`apply`](Self::apply), but deletes the template if the schedule is refused.
    #[doc(hidden)]
    pub async fn adopt(&self, schedule: Schedule, id: BatchId) -> Result<ScheduleStatus, BatchError> {
        let applied = self.apply(schedule, id).await;
        if applied.as_ref().is_err_and(|error| error.kind() != BatchErrorKind::Unavailable) {
            // If this fails too, the template expires.
            self.0.withdraw(id).await;
        }
        applied
    }

    /// Returns all schedules, sorted by name, with their latest runs.
    ///
    /// # Errors
    /// Returns [`BatchError`] if no control node is reachable.
    pub async fn list(&self) -> Result<Vec<ScheduleStatus>, BatchError> {
        let mut all: Vec<ScheduleStatus> = Vec::new();
        loop {
            let after = all.last().map(|last| last.schedule.name.clone()).unwrap_or_default();
            let page = self.list_after(after).await?;
            if page.is_empty() {
                return Ok(all);
            }
            all.extend(page);
        }
    }

    /// Returns some of the schedules whose names sort after `name`, or none at the end.
    #[doc(hidden)]
    pub async fn list_after(&self, name: String) -> Result<Vec<ScheduleStatus>, BatchError> {
        match self.0.call(Request::Schedule(ScheduleRequest::List(name))).await? {
            Response::Schedules(page) => Ok(page),
            _ => Err(unexpected()),
        }
    }

    /// Returns a schedule with its next five ticks and its recent runs.
    ///
    /// # Errors
    /// Returns [`NotFound`](crate::BatchErrorKind::NotFound) if there is no such schedule.
    pub async fn describe(&self, name: &str) -> Result<ScheduleStatus, BatchError> {
        self.call(ScheduleRequest::Find(name.to_owned())).await
    }

    /// Starts a run now, even if the schedule is paused. [`Batches::attach`] takes the name of its batch.
    ///
    /// # Errors
    /// Returns [`Conflict`](crate::BatchErrorKind::Conflict) if the overlap policy forbids another run.
    pub async fn run(&self, name: &str) -> Result<ScheduleRun, BatchError> {
        self.start(ScheduleRequest::Run { name: name.to_owned(), id: BatchId(self.0.entropy.bits64()) }).await
    }

    /// Like [`run`](Self::run), for a past tick, in Unix milliseconds. The run uses the schedule's current definition.
    ///
    /// # Errors
    /// Like [`run`](Self::run). Also fails if the time is not a past tick of the schedule.
    #[doc(hidden)]
    pub async fn run_tick(&self, name: &str, tick_ms: u64) -> Result<ScheduleRun, BatchError> {
        let id = BatchId(self.0.entropy.bits64());
        self.start(ScheduleRequest::RunTick { name: name.to_owned(), id, tick_ms }).await
    }

    async fn start(&self, request: ScheduleRequest) -> Result<ScheduleRun, BatchError> {
        match self.0.call(Request::Schedule(request)).await? {
            Response::ScheduleRun(run) => Ok(run),
            _ => Err(unexpected()),
        }
    }

    /// Skips all ticks until the schedule is resumed. Unfinished runs go on.
    ///
    /// # Errors
    /// Returns [`BatchError`] if there is no such schedule, or the caller may not change it.
    pub async fn pause(&self, name: &str) -> Result<ScheduleStatus, BatchError> {
        self.call(ScheduleRequest::Pause(name.to_owned())).await
    }

    /// Ends a pause, and acknowledges failed and missed runs.
    ///
    /// # Errors
    /// Like [`pause`](Self::pause). Also fails if the schedule's owner is revoked.
    pub async fn resume(&self, name: &str) -> Result<ScheduleStatus, BatchError> {
        self.call(ScheduleRequest::Resume(name.to_owned())).await
    }

    /// Deletes a schedule, if it exists. Its runs stay, and expire like other batches.
    ///
    /// # Errors
    /// Returns [`BatchError`] if the caller may not change the schedule.
    pub async fn remove(&self, name: &str) -> Result<(), BatchError> {
        self.0.call(Request::Schedule(ScheduleRequest::Remove(name.to_owned()))).await.map(drop)
    }

    async fn call(&self, request: ScheduleRequest) -> Result<ScheduleStatus, BatchError> {
        match self.0.call(Request::Schedule(request)).await? {
            Response::Schedule(status) => Ok(*status),
            _ => Err(unexpected()),
        }
    }
}
