//! Runs the actions of the supervisor core: starts and stops tasks, records the state of instances, and emits
//! job events.

use std::time::Duration;

use futures_util::future::BoxFuture;
use phalanx_metadata::Key;
use phalanx_supervision::{Action, HealthQuestion, InstanceRecord, JobEvent, JobRecord, JobSpec};
use tokio::time::sleep;

use super::{Completion, SupervisorDriver};
use crate::data::ObjectLocation;
use crate::event::events::ClusterEvent;
use crate::jobs::records::{self, StoredJob};
use crate::jobs::task_calls::{self, Start};

/// The delay before a failed metadata write is retried.
const WRITE_RETRY: Duration = Duration::from_secs(2);

impl SupervisorDriver {
    /// Starts all actions that the core has queued, and emits its events.
    pub(super) fn act(&mut self) {
        while let Some(action) = self.core.poll_action() {
            match action {
                Action::Record(record) => self.record(*record),
                Action::Forget(record) => {
                    let key = records::instance_key(&record.job, &record.instance);
                    self.remove(key);
                }
                Action::Start { tag, node, generation, class, body, stop_after } => {
                    let worker = self.service.worker(node.clone());
                    let object = self.core.job(&tag.job).and_then(|job| job.spec().requirements.object());
                    let (object, data) = (object.map(str::to_owned), self.data.clone());
                    self.work.push(Box::pin(async move {
                        let near = match object {
                            Some(object) => Some(ObjectLocation::locate(&data, &object).await),
                            None => None,
                        };
                        let start = Start { tag: tag.clone(), generation, class, body, stop_after, near };
                        let answer = task_calls::start(worker, start).await;
                        Completion::Started(tag, node, generation, answer)
                    }));
                }
                Action::Stop { tag: _, node, task, grace } => {
                    let Some(task) = task_calls::task_of(&task) else { continue };
                    let worker = self.service.worker(node);
                    self.work.push(Box::pin(async move {
                        // The core repeats the stop if it has no effect.
                        if let Err(error) = worker.stop_task(&task, grace).await {
                            tracing::debug!(%task, %error, "cannot send a stop request for a task");
                        }
                        Completion::Nothing
                    }));
                }
                Action::List { node, listing, known } => {
                    let unanswered = self.core.unanswered_starts(&node);
                    let work = task_calls::list(self.service.worker(node.clone()), known, unanswered);
                    self.work.push(Box::pin(async move { Completion::Listed(node, listing, work.await) }));
                }
            }
        }
        while let Some(record) = self.core.poll_job_record() {
            self.store_job_record(&record);
        }
        while let Some(HealthQuestion { tag, node, task, .. }) = self.core.poll_health() {
            let worker = self.service.worker(node.clone());
            self.work.push(Box::pin(async move {
                Completion::Health(tag, node, task_calls::health(worker, &task).await)
            }));
        }
        self.emit_events();
    }

    /// Emits the core's events. Call this after each input, so that the end of a task cancels that task's
    /// follower and not its successor's.
    pub(super) fn emit_events(&mut self) {
        while let Some(event) = self.core.poll_event() {
            tracing::debug!(?event, "job event");
            match &event {
                JobEvent::JobRemoved { job } => {
                    self.remove(records::job_record_key(job));
                    self.remove(records::job_key(job));
                }
                // If the worker returns with the task, a listing finds it again.
                JobEvent::InstanceChanged { tag, to, node: Some(node), .. } if to.is_terminal() => {
                    self.followed.remove(&(tag.clone(), node.clone()));
                }
                _ => {}
            }
            self.log.push(ClusterEvent::Job(event));
        }
    }

    /// Writes the rebased spec of a job that an operator changed from an outdated version. The write triggers
    /// another read.
    pub(super) fn write_job(&self, spec: JobSpec) -> BoxFuture<'static, Completion> {
        let metadata = self.metadata.clone();
        Box::pin(async move {
            let (key, name) = (records::job_key(&spec.name), spec.name.clone());
            if let Err(error) = metadata.set(key, StoredJob::Job(spec).encode()).await {
                tracing::warn!(job = %name, %error, "cannot store a change to a job, so it will not take effect; apply it again");
            }
            Completion::Nothing
        })
    }

    /// Writes an instance record, and retries until that succeeds. The instance's next step waits for it.
    fn record(&mut self, record: InstanceRecord) {
        let metadata = self.metadata.clone();
        self.work.push(Box::pin(async move {
            let InstanceRecord { job, instance, revision, .. } = record.clone();
            let (key, value) = (records::instance_key(&job, &instance), records::encode(&record));
            while let Err(error) = metadata.set(key.clone(), value.clone()).await {
                tracing::warn!(%job, %error, "cannot store the record of a job's instance; retrying");
                sleep(WRITE_RETRY).await;
            }
            Completion::Recorded(job, instance, revision)
        }));
    }

    /// Stores a job record, and retries if that fails. A newer record of the job cancels the retries.
    fn store_job_record(&mut self, record: &JobRecord) {
        let (metadata, job) = (self.metadata.clone(), record.job().clone());
        let (key, value) = (records::job_record_key(&job), records::encode_job_record(record));
        let write = self.start_cancellable(async move {
            while let Err(error) = metadata.set(key.clone(), value.clone()).await {
                tracing::warn!(%job, %error, "cannot store the state of a job's update; retrying");
                sleep(WRITE_RETRY).await;
            }
            Completion::Nothing
        });
        self.job_record_writes.insert(record.job().clone(), write);
    }

    fn remove(&mut self, key: Key) {
        let metadata = self.metadata.clone();
        self.work.push(Box::pin(async move {
            if let Err(error) = metadata.remove(key).await {
                tracing::warn!(%error, "cannot delete an obsolete job record");
            }
            Completion::Nothing
        }));
    }
}
