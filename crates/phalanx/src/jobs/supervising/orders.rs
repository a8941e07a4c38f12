//! Does what the core decides of jobs: it starts and stops tasks, writes down what becomes of them, and tells of it.

use std::time::Duration;

use futures_util::future::BoxFuture;
use phalanx_metadata::Key;
use phalanx_supervision::{Action, HealthQuestion, InstanceRecord, JobEvent, JobRecord, JobSpec};
use tokio::time::sleep;

use super::{Done, Supervising};
use crate::data::Near;
use crate::event::events::ClusterEvent;
use crate::jobs::acting::{self, Start};
use crate::jobs::records::{self, Stored};

/// How long a record that was not written waits to be written again.
const WRITE_RETRY: Duration = Duration::from_secs(2);

impl Supervising {
    /// Does what the core decides, and tells what has happened.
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
                            Some(object) => Some(Near::look(&data, &object).await),
                            None => None,
                        };
                        let start = Start { tag: tag.clone(), generation, class, body, stop_after, near };
                        let answer = acting::start(worker, start).await;
                        Done::Started(tag, node, generation, answer)
                    }));
                }
                Action::Stop { tag: _, node, task, grace } => {
                    let Some(task) = acting::task_of(&task) else { continue };
                    let worker = self.service.worker(node);
                    self.work.push(Box::pin(async move {
                        // Repeated by the core where nothing comes of it.
                        if let Err(error) = worker.stop_task(&task, grace).await {
                            tracing::debug!(%task, %error, "a task was not told to stop");
                        }
                        Done::Nothing
                    }));
                }
                Action::List { node, listing, known } => {
                    let unanswered = self.core.unanswered_starts(&node);
                    let work = acting::list(self.service.worker(node.clone()), known, unanswered);
                    self.work.push(Box::pin(async move { Done::Listed(node, listing, work.await) }));
                }
            }
        }
        while let Some(record) = self.core.poll_job_record() {
            self.store_job_record(&record);
        }
        while let Some(HealthQuestion { tag, node, task, .. }) = self.core.poll_health() {
            let worker = self.service.worker(node.clone());
            self.work
                .push(Box::pin(async move { Done::Health(tag, node, acting::health(worker, &task).await) }));
        }
        self.tell();
    }

    /// Tells what has happened, each time before more happens: an end lets go the follower of its task, and not of the next one.
    pub(super) fn tell(&mut self) {
        while let Some(event) = self.core.poll_event() {
            tracing::debug!(?event, "a job");
            match &event {
                JobEvent::JobRemoved { job } => {
                    self.remove(records::job_record_key(job));
                    self.remove(records::job_key(job));
                }
                // Should its worker come back with it, a listing finds it again.
                JobEvent::InstanceChanged { tag, to, node: Some(node), .. } if to.is_terminal() => {
                    self.followed.remove(&(tag.clone(), node.clone()));
                }
                _ => {}
            }
            self.log.push(ClusterEvent::Job(event));
        }
    }

    /// Writes a job down that an operator has changed without its last version. It is read again then.
    pub(super) fn write_job(&self, spec: JobSpec) -> BoxFuture<'static, Done> {
        let metadata = self.metadata.clone();
        Box::pin(async move {
            let (key, name) = (records::job_key(&spec.name), spec.name.clone());
            if let Err(error) = metadata.set(key, Stored::Job(spec).encode()).await {
                tracing::warn!(job = %name, %error, "a change of a job is not followed: apply it again");
            }
            Done::Nothing
        })
    }

    /// Writes a record down, and again where that fails: what follows waits for it.
    fn record(&mut self, record: InstanceRecord) {
        let metadata = self.metadata.clone();
        self.work.push(Box::pin(async move {
            let InstanceRecord { job, instance, revision, .. } = record.clone();
            let (key, value) = (records::instance_key(&job, &instance), records::encode(&record));
            while let Err(error) = metadata.set(key.clone(), value.clone()).await {
                tracing::warn!(%job, %error, "what became of a job cannot be written down: it is tried again");
                sleep(WRITE_RETRY).await;
            }
            Done::Recorded(job, instance, revision)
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
            Done::Nothing
        });
        self.job_record_writes.insert(record.job().clone(), write);
    }

    fn remove(&mut self, key: Key) {
        let metadata = self.metadata.clone();
        self.work.push(Box::pin(async move {
            if let Err(error) = metadata.remove(key).await {
                tracing::warn!(%error, "what is over stays written down");
            }
            Done::Nothing
        }));
    }
}
