//! Follows each running task to its end, and keeps its worker informed of the job's stop grace.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{AbortHandle, abortable};
use phalanx_base::{Generation, NodeId};
use phalanx_jobs::wire::TaskId;
use phalanx_supervision::Tag;

use super::{Completion, SupervisorDriver};
use crate::jobs::task_calls;

/// Cancels one of the supervisor's operations when dropped.
pub(super) struct CancelOnDrop(AbortHandle);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The operations in flight for one running task. Dropping this cancels them.
pub(super) struct Follower {
    task: TaskId,
    generation: Generation,
    _outcome: CancelOnDrop,
    /// The stop grace that was sent last, and the operation that sends it.
    grace: (Duration, CancelOnDrop),
}

impl SupervisorDriver {
    pub(super) fn start_cancellable(
        &self,
        work: impl Future<Output = Completion> + Send + 'static,
    ) -> CancelOnDrop {
        let (work, abort) = abortable(work);
        self.work.push(Box::pin(work.map(|done| done.unwrap_or(Completion::Nothing))));
        CancelOnDrop(abort)
    }

    /// Follows a task. It replaces the follower of another task with this tag, such as one from an earlier boot of the worker.
    pub(super) fn follow(&mut self, tag: Tag, node: NodeId, generation: Generation, task: TaskId) {
        let key = (tag.clone(), node.clone());
        let is_followed =
            self.followed.get(&key).is_some_and(|own| (&own.task, own.generation) == (&task, generation));
        let Some(grace) = self.stop_grace(&tag).filter(|_| !is_followed) else { return };
        let grace = self.send_stop_grace(&node, &task, grace);
        let outcome = task_calls::follow(self.service.worker(node.clone()), task.clone(), generation);
        let _outcome = self.start_cancellable(outcome.map(|end| Completion::Ended(tag, node, end)));
        self.followed.insert(key, Follower { task, generation, _outcome, grace });
    }

    /// Sends the stop grace again for the tasks of each job where it has changed.
    pub(super) fn send_stop_graces(&mut self) {
        let mut followed = std::mem::take(&mut self.followed);
        for ((tag, node), follower) in &mut followed {
            if let Some(grace) = self.stop_grace(tag).filter(|grace| *grace != follower.grace.0) {
                follower.grace = self.send_stop_grace(node, &follower.task, grace);
            }
        }
        self.followed = followed;
    }

    /// Returns `None` if the job is not supervised here.
    fn stop_grace(&self, tag: &Tag) -> Option<Duration> {
        self.core.job(&tag.job).map(|job| job.spec().stop_grace)
    }

    fn send_stop_grace(&self, node: &NodeId, task: &TaskId, grace: Duration) -> (Duration, CancelOnDrop) {
        let sending = task_calls::send_stop_grace(self.service.worker(node.clone()), task.clone(), grace);
        (grace, self.start_cancellable(sending.map(|()| Completion::Nothing)))
    }
}
