//! Health queries for running instances. They are sent only for jobs with health checks, and only while a
//! rolling update or a move waits for the result.

use std::collections::VecDeque;
use std::time::Instant;

use phalanx_base::NodeId;

use crate::check_history::HEALTH_PAUSE;
use crate::instance::Instance;
use crate::job::Job;
use crate::name::{InstanceName, JobName, Tag};
use crate::reconcile::Turn;
use crate::record::TaskName;
use crate::spec::JobSpec;
use crate::state::InstanceState;

/// The maximum number of health queries in flight.
pub const HEALTH_IN_FLIGHT_MAX: usize = 64;

/// A request to query a worker for the health of one task. The driver responds once with
/// [`handle_health`](crate::Supervisor::handle_health).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct HealthQuestion {
    /// The job, instance and attempt of the task.
    pub tag: Tag,
    /// The worker that runs the task.
    pub node: NodeId,
    /// The worker's name for the task.
    pub task: TaskName,
}

impl Instance {
    /// Returns when the instance will have been healthy for `healthy_after`, or `None` if it is not running
    /// or not healthy.
    pub(crate) fn healthy_at(&self, spec: &JobSpec) -> Option<Instant> {
        let since = if spec.requirements.is_checked() { self.health.since } else { self.running_since };
        since
            .filter(|_| self.state() == InstanceState::Running)
            .map(|since| since + spec.update.healthy_after)
    }
}

impl Job {
    /// Whether an update or a move waits for the instance to pass its health check.
    fn awaits_check(&self, instance: &Instance) -> bool {
        let is_updating = self.rollout.is_some() && instance.holds_update_slot(&self.spec);
        instance.state() == InstanceState::Running
            && (is_updating || instance.change.is_some() || instance.record.set_aside().is_some())
            && self.spec_of(instance).requirements.is_checked()
    }
}

/// The health queries that the driver has yet to send, and the number in flight.
#[derive(Debug, Default)]
pub(crate) struct HealthQuestions {
    waiting: VecDeque<HealthQuestion>,
    in_flight: usize,
}

impl HealthQuestions {
    pub(crate) fn poll(&mut self) -> Option<HealthQuestion> {
        let question = self.waiting.pop_front()?;
        self.in_flight += 1;
        Some(question)
    }

    pub(crate) fn note_answer(&mut self) {
        self.in_flight = self.in_flight.saturating_sub(1);
    }

    pub(crate) fn release(&mut self, job: &JobName) {
        self.waiting.retain(|question| question.tag.job != *job);
    }

    fn is_full(&self) -> bool {
        self.waiting.len() + self.in_flight >= HEALTH_IN_FLIGHT_MAX
    }
}

/// Queues health queries for the instances that an update or a move waits for.
pub(crate) fn ask(job: &mut Job, turn: &mut Turn<'_>) {
    let awaited = job.instances.values().filter(|one| !one.health.is_asked && job.awaits_check(one));
    let names: Vec<InstanceName> = awaited.map(|one| one.record.instance.clone()).collect();
    for name in names {
        let Some(instance) = job.instances.get_mut(&name) else { continue };
        let at = instance.health.ask_at.unwrap_or(turn.now);
        if at > turn.now || turn.questions.is_full() {
            turn.wake(at.max(turn.now + HEALTH_PAUSE / 10));
            continue;
        }
        let place = instance.record.place.clone();
        let Some((node, task)) = place.and_then(|place| Some((place.node, place.task?))) else { continue };
        instance.health.is_asked = true;
        turn.questions.waiting.push_back(HealthQuestion { tag: instance.record.tag(), node, task });
    }
}
