//! Takes a free name: chooses a worker, records the task in the cluster state, and then starts it.

use phalanx_base::release::{Feature, Release};
use phalanx_consensus::StateError;
use phalanx_jobs::internal::{NameRecords, NamedStart, RecordedStart};
use phalanx_jobs::wire::ClassId;
use phalanx_jobs::{CallError, EncodedTask, JobClass, Reason, TaskHandle, WorkerHandle};
use phalanx_node_core::internal::{FeatureError, RecordError, Write};
use phalanx_placement::Preferences;

use super::records::{NameKey, NamedTask, Names};
use super::{Backoff, Found, Named, NamedError};
use crate::workforce::{limited, requiring};

const NAMED_TASKS: Feature = Feature::new("named tasks", Release::V0_1_16);

/// How often a write is repeated while its outcome is unknown. Each repetition follows the loss of a leader.
const REPEATS_MAX: u32 = 3;

/// The result of an attempt to start a task under a name.
enum Attempt<C: JobClass> {
    Started(TaskHandle<C>),
    /// Another caller has changed the name's record.
    Conflict,
    /// The worker has not started the task, so another one may.
    Refused(NamedError<C::Error>),
}

impl<C: JobClass> Named<C> {
    /// Returns the task that has this name, and starts one with the input `task` if there is none. Concurrent callers get
    /// the same task. If the task is stopping, this waits for its end and starts a new one.
    ///
    /// If the future is dropped, the task may still start.
    ///
    /// # Errors
    /// Returns a [`NamedError`]. Starting a task needs a quorum, and finding a running one does not.
    pub async fn get_or_start(&self, task: C::Task) -> Result<TaskHandle<C>, NamedError<C::Error>> {
        self.check_name()?;
        let input = EncodedTask::new(&task)
            .map_err(|error| NamedError::Call(CallError::NotExecuted(error.into())))?;
        drop(task);

        let mut backoff = Backoff::default();
        loop {
            let replaced = match self.find(&mut backoff).await? {
                Found::Running(task) => return Ok(task),
                Found::Free(revision) => revision,
                Found::Stopping(_) => {
                    backoff.wait(&self.control).await?;
                    continue;
                }
            };

            self.enable_feature(&mut backoff).await?;
            match self.start(&input, replaced).await? {
                Attempt::Started(task) => return Ok(task),
                Attempt::Conflict => backoff.wait(&self.control).await?,
                Attempt::Refused(error) => return Err(error),
            }
        }
    }

    async fn enable_feature(&self, backoff: &mut Backoff) -> Result<(), NamedError<C::Error>> {
        loop {
            match self.control.node.control().releases.enable(&NAMED_TASKS).await {
                Err(error @ FeatureError::Joining { .. }) => {
                    backoff.wait::<C::Error>(&self.control).await.map_err(|_| error)?;
                }
                result => return Ok(result?),
            }
        }
    }

    /// Tries the worker that the name is assigned to, and then the other eligible ones.
    async fn start(
        &self,
        input: &EncodedTask<C>,
        replaced: Option<u64>,
    ) -> Result<Attempt<C>, NamedError<C::Error>> {
        let (class, requirements) = requiring::<C>(self.requirements.as_deref().cloned().unwrap_or_default());
        let mut refusal = None;
        let mut assigned = None;

        if let Some(worker) = self.control.assign(&requirements, self.key.name().as_bytes()).await {
            assigned = Some(worker.id().clone());
            match self.start_on(limited(worker, &requirements), &class, input, replaced).await? {
                Attempt::Refused(error) => refusal = Some(error),
                attempt => return Ok(attempt),
            }
        }

        let preferences = Preferences::default().ranked(Preferences::RANKED_MAX);
        let ranked = self.control.rank(&class, &requirements, &preferences).await;
        let ranked = ranked.map_err(NamedError::NeverPlaceable)?;
        for worker in ranked.workers.iter().filter(|worker| Some(*worker) != assigned.as_ref()) {
            // A refused start has deleted the record that it replaced.
            let replaced = if self.names().holder(&self.key).is_some() { replaced } else { None };
            let worker = ranked.prepare(self.control.worker(worker), &requirements).await;
            match self.start_on(worker, &class, input, replaced).await? {
                Attempt::Refused(error) => refusal = Some(error),
                attempt => return Ok(attempt),
            }
        }
        Ok(refusal.map_or(Attempt::Conflict, Attempt::Refused))
    }

    async fn start_on(
        &self,
        worker: Result<WorkerHandle, Reason>,
        class: &ClassId,
        input: &EncodedTask<C>,
        replaced: Option<u64>,
    ) -> Result<Attempt<C>, NamedError<C::Error>> {
        let refused = |reason| Ok(Attempt::Refused(NamedError::Call(CallError::NotExecuted(reason))));
        let worker = match worker {
            Ok(worker) => worker,
            Err(reason) => return refused(reason),
        };

        let leased_from = match worker.check_named(None, &[]).await {
            Ok(Some((time, _))) => time,
            Ok(None) => {
                let id = worker.id();
                let text =
                    format!("the worker {id} is too old for named tasks; upgrade it to 0.1.16 or later");
                return Ok(Attempt::Refused(NamedError::TooOld(text)));
            }
            Err(error) => return refused(error.reason().cloned().unwrap_or(Reason::Malformed)),
        };

        let task = NamedTask {
            class: class.clone(),
            name: self.key.name().to_owned(),
            start: RecordedStart { task: self.control.node.control().service.new_task_id(), leased_from },
            lease: self.lost_after,
            is_end_handled: false,
        };
        let start = Start { names: self.names().clone(), key: self.key.clone(), worker, task };

        // A task of the node finishes both steps, so that a caller who gives up does not block the name.
        let finished = self.control.spawn(start.run(input.clone(), replaced)).await;
        finished.unwrap_or(Err(NamedError::State(StateError::Stopped)))
    }
}

/// The recording and the start of one task.
struct Start {
    names: Names,
    key: NameKey,
    worker: WorkerHandle,
    task: NamedTask,
}

impl Start {
    async fn run<C: JobClass>(
        self,
        input: EncodedTask<C>,
        replaced: Option<u64>,
    ) -> Result<Attempt<C>, NamedError<C::Error>> {
        let claim = self.names.claim(self.worker.id(), &self.task, replaced);
        let Some(token) = self.commit(claim).await? else { return Ok(Attempt::Conflict) };

        let NamedTask { name, start: recorded, lease, .. } = self.task;
        let worker = self.worker.id().clone();
        let task = recorded.task.clone();
        match self.worker.start_named(NamedStart { name, recorded, token, lease }, &input).await {
            Ok(task) => Ok(Attempt::Started(task)),
            Err(error @ CallError::NotExecuted(_)) => {
                self.names.record_end(&worker, &task, false).await;
                Ok(Attempt::Refused(NamedError::Call(error)))
            }
            // The task may be running. The reconciler frees the name if it is not.
            Err(error) => Err(NamedError::Call(error)),
        }
    }

    /// Commits the claim, and returns the task's fencing token, or `None` after a conflict.
    async fn commit(&self, claim: Write) -> Result<Option<u64>, RecordError> {
        let mut repeats = 0;
        loop {
            match self.names.records.commit(claim.clone()).await {
                Ok(revision) => return Ok(Some(revision)),
                Err(error) if error.is_unknown() && repeats < REPEATS_MAX => repeats += 1,
                Err(RecordError::Conflict) => break,
                Err(error) => return Err(error),
            }
        }

        // A repetition conflicts with its own first try, if that has taken effect.
        self.names.records.catch_up().await?;
        let own = self.names.holder(&self.key).filter(|(holder, _)| holder.start == self.task.start);
        Ok(own.map(|(_, token)| token))
    }
}
