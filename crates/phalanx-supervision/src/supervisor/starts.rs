//! What becomes of starts: the answers of workers to them, and leave that is withdrawn before they are sent.

use std::time::{Duration, Instant};

use phalanx_base::NodeId;

use super::Supervisor;
use crate::action::Action;
use crate::end::{StartFailure, StartFailureKind};
use crate::name::Tag;
use crate::record::{InstanceRecord, TaskName};

/// How long an instance rests at least that has found a worker full.
const ROOM_PAUSE: Duration = Duration::from_secs(1);

impl Supervisor {
    /// A worker has answered a start: so it calls the task, or it did not take it, or neither is certain.
    ///
    /// The answer may be late. The job has been at another control node since then, and the same attempt was started at another worker.
    pub fn handle_start_answered(
        &mut self,
        now: Instant,
        tag: &Tag,
        node: &NodeId,
        answer: Result<TaskName, StartFailure>,
    ) {
        let answer = answer.and_then(|task| {
            let is_short = task.0.len() <= InstanceRecord::TASK_NAME_BYTES_MAX;
            let reason = "the name of the task is too long to be kept".to_owned();
            if is_short { Ok(task) } else { Err(StartFailure { kind: StartFailureKind::InDoubt, reason }) }
        });
        self.with_job(now, &tag.job, |job, nodes, moment| {
            job.handle_started(tag, node, answer, nodes, moment);
        });
    }

    /// The same for a caller that does not say where: the attempt is taken to be where the record has it.
    #[deprecated(since = "0.1.11", note = "say by `handle_start_answered` which worker has answered")]
    pub fn handle_started(&mut self, now: Instant, tag: &Tag, answer: Result<TaskName, StartFailure>) {
        let instance = self.jobs.get(&tag.job).and_then(|job| job.instances.get(&tag.instance));
        let node = instance.and_then(|instance| instance.record.node_of(tag.attempt)).cloned();
        if let Some(node) = node {
            self.handle_start_answered(now, tag, &node, answer);
        }
    }

    /// A worker has refused to start this task because it has as many as it takes. Said before
    /// [`handle_start_answered`](Self::handle_start_answered) it spares other instances and jobs the way there until the worker has fewer.
    ///
    /// The refusal may be late, as an answer may be: then it says nothing of the worker where the task is now.
    pub fn handle_full_worker(&mut self, now: Instant, tag: &Tag, node: &NodeId) {
        self.now = now;
        let Some(job) = self.jobs.get_mut(&tag.job) else { return };
        self.nodes.refuse(now, node, &job.spec.class);
        let instance = job.instances.get_mut(&tag.instance).filter(|one| one.record.attempt == tag.attempt);
        if let Some(instance) = instance.filter(|one| one.node() == Some(node)) {
            instance.room_from = Some(now + ROOM_PAUSE);
        }
    }

    /// The same for a caller that does not say which worker: it is taken to be the one where the record has the task.
    #[deprecated(since = "0.1.12", note = "say by `handle_full_worker` which worker has refused")]
    pub fn handle_full(&mut self, now: Instant, tag: &Tag) {
        let instance = self.jobs.get(&tag.job).and_then(|job| job.instances.get(&tag.instance));
        let present = instance.filter(|one| one.record.attempt == tag.attempt);
        if let Some(node) = present.and_then(|one| one.node()).cloned() {
            self.handle_full_worker(now, tag, &node);
        }
    }

    /// Takes back a start for which the leave was withdrawn while it waited for the driver.
    pub(super) fn is_withheld(&mut self, action: &Action) -> bool {
        let Action::Start { tag, .. } = action else { return false };
        let job = self.jobs.get_mut(&tag.job).filter(|_| !self.may_replace);
        let Some(instance) = job.and_then(|job| job.instances.get_mut(&tag.instance)) else { return false };
        let is_withheld = instance.record.attempt == tag.attempt && instance.record.replaces_lost;
        if is_withheld {
            (instance.is_start_sent, instance.start_sent_at) = (false, None);
            self.to_do.insert(tag.job.clone());
        }
        is_withheld
    }
}
