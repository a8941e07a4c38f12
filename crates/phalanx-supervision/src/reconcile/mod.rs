//! From what is to what is asked for: one look at a job, after whatever came.
//!
//! Each step looks at all instances and changes what it must; the next step sees it. No step waits for anything: what has to
//! be durable or answered first is a state, and the next look goes on from there. So a new supervisor, which finds the states
//! and nothing else, does the same.

mod losses;
mod starting;
mod stopping;
mod wanted;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::action::Action;
use crate::event::{Events, JobEvent, JobStatus};
use crate::health::{self, HealthQuestions};
use crate::instance::Moment;
use crate::job::Job;
use crate::job_state::JobState;
use crate::name::{Attempt, InstanceName};
use crate::nodes::Nodes;
use crate::state::InstanceState;
use crate::{moves, rollout};

/// How many actions wait for the driver at most; what more there is to do is found by the next look.
pub const ACTIONS_MAX: usize = 256;

/// How many instances of one job are being started at one time: a worker that is chosen counts from then on, and later ones are
/// chosen by fresher reports.
pub const STARTS_IN_FLIGHT_MAX: usize = 64;

/// How long after its grace a task that is told to stop is told again.
pub const STOP_REPEAT: Duration = Duration::from_secs(15);

/// How much longer than the worker supervision waits with [`LostPolicy::StopAfter`](crate::LostPolicy::StopAfter): a worker
/// notices the loss up to 15 s later, and ends the task with a grace.
pub const STOP_AFTER_MARGIN: Duration = Duration::from_secs(45);

/// How long a new supervisor waits for a worker of which it has not been told yet, before it counts as lost: its own view of
/// the workers may come later than the jobs.
pub const UNSEEN_GRACE: Duration = Duration::from_secs(30);

/// How many instances there are in all: each known worker has one of some job.
pub(crate) const INSTANCES_MAX: usize = 200_000;

/// Everything that a look at a job reads and writes besides the job.
pub(crate) struct Turn<'a> {
    pub(crate) now: Instant,
    pub(crate) seed: u64,
    pub(crate) may_replace: bool,
    /// How many more instances there may be.
    pub(crate) room: usize,
    /// The greatest revision of an instance that is gone.
    pub(crate) last_revision: &'a mut u64,
    pub(crate) nodes: &'a mut Nodes,
    pub(crate) actions: &'a mut VecDeque<Action>,
    pub(crate) questions: &'a mut HealthQuestions,
    pub(crate) events: &'a mut Events,
    pub(crate) wake_at: Option<Instant>,
    /// There was more to do than fits.
    pub(crate) is_unfinished: bool,
}

impl Turn<'_> {
    /// The job wants to be looked at then.
    pub(crate) fn wake(&mut self, at: Instant) {
        self.wake_at = Some(self.wake_at.map_or(at, |own| own.min(at)));
    }

    pub(crate) fn moment(&mut self) -> Moment<'_> {
        Moment { now: self.now, seed: self.seed, events: self.events }
    }

    /// Gives the driver something to do, unless it has enough.
    pub(crate) fn act(&mut self, action: impl FnOnce() -> Action) -> bool {
        let has_room = self.actions.len() < ACTIONS_MAX;
        if has_room {
            self.actions.push_back(action());
        }
        self.is_unfinished |= !has_room;
        has_room
    }
}

/// Looks at a job once.
pub(crate) fn reconcile(job: &mut Job, turn: &mut Turn<'_>) {
    losses::judge(job, turn);
    wanted::dismiss(job, turn);
    wanted::create(job, turn);
    rollout::begin(job, turn);
    wanted::succeed(job, turn);
    // Instances that are down start first, so that the update counts them before it stops others.
    starting::place(job, turn);
    rollout::advance(job, turn);
    if moves::advance(job, turn) {
        starting::place(job, turn);
    }
    record(job, turn);
    starting::send(job, turn);
    stopping::send(job, turn);
    health::ask(job, turn);
    report_status(job, turn);
    job.wake_at = turn.wake_at;
}

/// Hands changed records to the driver. A numbered instance that has never had a worker needs none: the count implies it.
fn record(job: &mut Job, turn: &mut Turn<'_>) {
    for instance in job.instances.values_mut() {
        let record = &instance.record;
        let is_blank = instance.sent == 0
            && matches!(record.instance, InstanceName::Index(_))
            && (record.attempt, record.state) == (Attempt::FIRST, InstanceState::Pending)
            && record.ended.is_empty();
        if instance.sent < record.revision && !is_blank {
            if !turn.act(|| Action::Record(Box::new(record.clone()))) {
                return;
            }
            instance.sent = record.revision;
        }
    }
}

fn report_status(job: &mut Job, turn: &mut Turn<'_>) {
    let mut records = job.instances.values().map(|instance| &instance.record);
    let status = match job.is_removed {
        true if records.any(|record| record.state.is_live()) => job.status,
        true => JobStatus::Stopped,
        false => JobState::of(&job.spec, records, None).into(),
    };
    if status != job.status {
        job.status = status;
        turn.events.push(JobEvent::JobChanged { job: job.spec.name.clone(), status });
    }
}
