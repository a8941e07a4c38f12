//! The part of the worker's driver that hands new and kept tasks to their handlers, together with their stop
//! grace.

use super::driver::Driver;
use super::tasks::NewTask;
use crate::driver::kept_tasks::collect_kept_tasks;
use crate::driver::now;
use crate::driver::task_queries::{PendingQuery, answer};
use crate::task_queries::TaskQuestion;
use crate::tasks::TaskStart;

impl Driver {
    /// Resumes the tasks that survived earlier boots. Runs before any call is served, so callers always find
    /// them.
    pub(super) async fn resume_kept_tasks(&mut self) {
        let kept = collect_kept_tasks(&self.jobs, self.spawn.as_ref()).await;
        self.tasks.keep_only(kept.iter().map(|kept| kept.id.clone()).collect()).await;
        for kept in kept {
            let (task, class) = (kept.id, kept.class.name.clone());
            let start = TaskStart {
                class: kept.class,
                instance: kept.instance.clone(),
                on_disconnect: kept.on_disconnect,
                waits: false,
            };
            if self.core.handle_kept(now(), task.clone(), start) {
                tracing::info!(worker = %self.boot.node, %task, %class, "resuming a task kept from an earlier boot");
                self.run_task(&class, NewTask { task, instance: kept.instance, body: kept.body, kept: true });
            } else {
                tracing::error!(worker = %self.boot.node, %task, %class, "cannot resume a kept task: it was reported twice or exceeds the task limit");
            }
        }
    }

    pub(super) fn run_task(&mut self, class: &str, new: NewTask) {
        let Some((_, job)) = self.jobs.class(class) else { return };
        let task = new.task.clone();
        let on_disconnect = self.core.on_disconnect(&task).unwrap_or_default();
        let scope = self.tasks.spans.begin(&mut self.core, &task.0, "start", Some(class));
        self.tasks.begin(job, on_disconnect, scope, new);
        // The grace may have arrived while the task waited for an earlier attempt to end.
        self.tasks.set_stop_grace(&task, self.core.stop_grace(&task));
    }

    /// Answers a query about tasks, and passes a new stop grace on to the task's handler.
    pub(super) fn answer_query(&mut self, query: PendingQuery) {
        let changed = match &query {
            PendingQuery::Task(TaskQuestion::SetStopGrace { task, .. }, _) => Some(task.clone()),
            _ => None,
        };
        answer(&mut self.core, query);
        if let Some(task) = changed {
            self.tasks.set_stop_grace(&task, self.core.stop_grace(&task));
        }
    }
}
