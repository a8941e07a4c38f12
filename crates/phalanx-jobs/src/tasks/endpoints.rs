//! The endpoints that a worker publishes for its tasks, and the delay between a withdrawal and the stop signal.
//!
//! The worker enforces this order itself, so it holds for every cause of a graceful stop, and survives a change
//! of the job's supervisor.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::{RunningTask, TaskTable};
use crate::wire::{Instance, TaskId};

/// The default time between the withdrawal of a task's endpoint and its stop signal.
pub const SHUTDOWN_DELAY: Duration = Duration::from_secs(5);

/// A job's task that has named ports, is healthy, and has not been asked to stop.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskEndpoint {
    /// The job, instance and attempt of the task.
    pub instance: Instance,
    /// The name and the host port of each port.
    pub ports: Vec<(String, u16)>,
}

#[derive(Debug, Default)]
pub(super) struct Exposure {
    ports: Vec<(String, u16)>,
    /// The job's `shutdown-delay`, once the job's supervisor has sent it.
    delay: Option<Duration>,
    /// Whether clients may have learned of the endpoint.
    pub(super) was_published: bool,
    /// When the delayed stop signal is due.
    pub(super) signal_at: Option<Instant>,
}

impl RunningTask {
    pub(super) fn is_published(&self) -> bool {
        !self.exposure.ports.is_empty()
            && self.metadata.instance.is_some()
            && self.is_healthy == Some(true)
            && !self.is_stopping
    }
}

impl TaskTable {
    /// Records a task's ports. Without a health check, the task counts as healthy from now on.
    pub(crate) fn note_ports(&mut self, task: &TaskId, ports: Vec<(String, u16)>, is_checked: bool) {
        self.change(task, |running| {
            if !is_checked && !ports.is_empty() {
                running.is_healthy = Some(true);
            }
            running.exposure.ports = ports;
        });
    }

    pub(crate) fn set_shutdown_delay(&mut self, task: &TaskId, delay: Duration) {
        self.change(task, |running| running.exposure.delay = Some(delay));
    }

    /// Returns the published endpoints if they have changed since the last call.
    pub(crate) fn poll_endpoints(&mut self) -> Option<Vec<TaskEndpoint>> {
        let endpoint = |running: &RunningTask| {
            if !running.is_published() {
                return None;
            }
            let instance = running.metadata.instance.clone()?;
            Some(TaskEndpoint { instance, ports: running.exposure.ports.clone() })
        };
        std::mem::take(&mut self.have_endpoints_changed)
            .then(|| self.running.values().filter_map(endpoint).collect())
    }

    /// Withdraws a task's endpoint, and postpones its stop signal and the deadline `at` by the time that is
    /// returned. Returns `None`, and changes nothing, if the signal must be sent at once.
    pub(crate) fn delay_stop(&mut self, now: Instant, task: &TaskId, at: Instant) -> Option<Duration> {
        let RunningTask { exposure, is_stopping, .. } = self.running.get(task)?;
        let delay = exposure.delay.unwrap_or(SHUTDOWN_DELAY);
        let first = (exposure.was_published && !is_stopping).then(|| now + delay);
        let signal_at = exposure.signal_at.or(first).filter(|signal_at| now < *signal_at)?;
        self.stop(task, at + (signal_at - now));
        self.change(task, |running| running.exposure.signal_at = Some(signal_at));
        Some(signal_at - now)
    }

    /// Returns the tasks whose delayed stop signal is due, each with its deadline.
    pub(crate) fn delayed_stops(&self, now: Instant) -> Vec<(TaskId, Instant)> {
        let due = self.due_by(now, |running| running.exposure.signal_at).into_iter();
        due.filter_map(|task| Some((task.clone(), self.running.get(&task)?.stop_at?))).collect()
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "any instant will do")]
mod tests {
    use phalanx_base::{Boot, Generation, NodeId};

    use super::*;
    use crate::outcome::TaskEnd;
    use crate::tasks::TaskStart;
    use crate::wire::{CallId, ClassId, OnDisconnect};

    fn started(now: Instant, is_checked: bool) -> (TaskTable, TaskId) {
        let caller = Boot { node: NodeId::new("c").unwrap(), generation: Generation::from_u64(1) };
        let mut table = TaskTable::default();
        let task = TaskId(CallId { caller, sequence: 1 });
        let class = ClassId { name: "c".into(), version: 1 };
        let instance = Instance::new("web", "#0", 1).ok();
        let start = TaskStart { class, instance, on_disconnect: OnDisconnect::Keep, waits: false };
        table.start(now, task.clone(), start);
        table.note_ports(&task, vec![("http".to_owned(), 20_000)], is_checked);
        (table, task)
    }

    fn published(table: &mut TaskTable) -> Option<usize> {
        table.poll_endpoints().map(|endpoints| endpoints.len())
    }

    #[test]
    fn endpoint_is_published_only_while_its_task_is_healthy() {
        let now = Instant::now();
        let (mut table, task) = started(now, true);
        assert_eq!((published(&mut table), table.delay_stop(now, &task, now)), (None, None));
        for (is_healthy, expected) in [(true, Some(1)), (true, None), (false, Some(0)), (true, Some(1))] {
            table.note_health(&task, is_healthy);
            assert_eq!(published(&mut table), expected);
        }
        table.end(now, &task, TaskEnd::Killed);
        assert_eq!(published(&mut table), Some(0));
    }

    #[test]
    fn stop_signal_follows_the_withdrawal_and_a_repeated_stop_does_not_postpone_it() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let (mut table, task) = started(start, false);
        assert_eq!(published(&mut table), Some(1));
        assert_eq!(table.delay_stop(at(0), &task, at(30)), Some(SHUTDOWN_DELAY));
        assert_eq!(published(&mut table), Some(0));
        table.note_health(&task, true);
        assert_eq!(table.delay_stop(at(2), &task, at(32)), Some(Duration::from_secs(3)));
        assert_eq!((published(&mut table), table.poll_timeout()), (None, Some(at(5))));
        assert_eq!(table.delayed_stops(at(4)), []);
        assert_eq!(table.delayed_stops(at(5)), [(task.clone(), at(35))]);
        table.stop(&task, at(35));
        assert_eq!((table.poll_timeout(), table.delay_stop(at(6), &task, at(36))), (Some(at(35)), None));
    }
}
