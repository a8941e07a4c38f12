//! Handles workers' responses to start requests, and withholds queued starts when replacement is no longer
//! allowed.

use std::time::{Duration, Instant};

use phalanx_base::NodeId;

use super::Supervisor;
use crate::action::Action;
use crate::end::{StartFailure, StartFailureKind};
use crate::name::Tag;
use crate::record::{InstanceRecord, TaskName};

/// The minimum backoff of an instance that a full worker refused.
const FULL_WORKER_BACKOFF: Duration = Duration::from_secs(1);

impl Supervisor {
    /// Reports a worker's response to a start request: its name for the task, a refusal, or an unknown
    /// outcome.
    ///
    /// The response may be late: another control node may have supervised the job in the meantime, and
    /// started the same attempt on another worker.
    pub fn handle_start_answered(
        &mut self,
        now: Instant,
        tag: &Tag,
        node: &NodeId,
        answer: Result<TaskName, StartFailure>,
    ) {
        let answer = answer.and_then(|task| {
            let is_short = task.0.len() <= InstanceRecord::TASK_NAME_BYTES_MAX;
            let reason = "the task name is too long to store".to_owned();
            if is_short { Ok(task) } else { Err(StartFailure { kind: StartFailureKind::InDoubt, reason }) }
        });
        self.with_job(now, &tag.job, |job, nodes, context| {
            job.handle_started(tag, node, answer, nodes, context);
        });
    }

    /// Like [`handle_start_answered`](Self::handle_start_answered), but assumes that the response came from
    /// the worker in the attempt's record.
    #[deprecated(since = "0.1.11", note = "use `handle_start_answered`, which takes the responding worker")]
    pub fn handle_started(&mut self, now: Instant, tag: &Tag, answer: Result<TaskName, StartFailure>) {
        let instance = self.jobs.get(&tag.job).and_then(|job| job.instances.get(&tag.instance));
        let node = instance.and_then(|instance| instance.record.node_of(tag.attempt)).cloned();
        if let Some(node) = node {
            self.handle_start_answered(now, tag, &node, answer);
        }
    }

    /// Reports that a worker refused to start this task because it is full. Call it before
    /// [`handle_start_answered`](Self::handle_start_answered). Other instances and jobs then avoid the worker
    /// until it has fewer tasks.
    ///
    /// A late refusal does not affect the worker that the task has since been placed on.
    pub fn handle_full_worker(&mut self, now: Instant, tag: &Tag, node: &NodeId) {
        self.now = now;
        let Some(job) = self.jobs.get_mut(&tag.job) else { return };
        self.nodes.refuse(now, node, &job.spec.class);
        let instance = job.instances.get_mut(&tag.instance).filter(|one| one.record.attempt == tag.attempt);
        if let Some(instance) = instance.filter(|one| one.node() == Some(node)) {
            instance.capacity_retry_from = Some(now + FULL_WORKER_BACKOFF);
        }
    }

    /// Like [`handle_full_worker`](Self::handle_full_worker), but assumes that the refusal came from the
    /// worker in the attempt's record.
    #[deprecated(since = "0.1.12", note = "use `handle_full_worker`, which takes the refusing worker")]
    pub fn handle_full(&mut self, now: Instant, tag: &Tag) {
        let instance = self.jobs.get(&tag.job).and_then(|job| job.instances.get(&tag.instance));
        let current = instance.filter(|one| one.record.attempt == tag.attempt);
        if let Some(node) = current.and_then(|one| one.node()).cloned() {
            self.handle_full_worker(now, tag, &node);
        }
    }

    /// Withdraws a queued start of a replacement attempt if replacement is no longer allowed. Returns whether
    /// it did.
    pub(super) fn withhold_start(&mut self, action: &Action) -> bool {
        let Action::Start { tag, .. } = action else { return false };
        let job = self.jobs.get_mut(&tag.job).filter(|_| !self.may_replace);
        let Some(instance) = job.and_then(|job| job.instances.get_mut(&tag.instance)) else { return false };
        let withhold_start = instance.record.attempt == tag.attempt && instance.record.replaces_lost;
        if withhold_start {
            (instance.is_start_sent, instance.start_sent_at) = (false, None);
            self.dirty.insert(tag.job.clone());
        }
        withhold_start
    }
}
