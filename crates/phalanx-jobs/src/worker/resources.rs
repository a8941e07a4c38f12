//! How a worker reserves resources for its tasks, and counts batch items as tasks.

use std::sync::Arc;
use std::time::{Duration, Instant};

use phalanx_base::Resources;
use phalanx_base::sorted::SortedMap;

use super::WorkerCore;
use crate::admission::Admission;
use crate::compat::refusals::HOLDING;
use crate::extensions::Extensions;
use crate::ledger::{Ledger, Needs, Reservation, TasksMax};
use crate::outcome::Reason;
use crate::wire::{Call, ClassId, Instance, TaskId, Verb};

/// How long after a refused start batch items leave its needs free. Callers that wait retry sooner.
const HOLD: Duration = Duration::from_secs(10);

/// How long after its backoff the next attempt of an instance may take to arrive. This outlasts a failover.
const SUCCESSOR_WAIT: Duration = Duration::from_secs(30);

/// The reservation of a job's task that has ended. Only another attempt of the same instance can use it.
#[derive(Debug)]
struct Retained {
    instance: Instance,
    reservation: Reservation,
    until: Instant,
}

fn is_same_instance(one: &Instance, other: Option<&Instance>) -> bool {
    other.is_some_and(|other| (one.job(), one.name()) == (other.job(), other.name()))
}

#[derive(Debug, Default)]
pub(super) struct Accounts {
    pub(super) ledger: Ledger,
    reservations: SortedMap<TaskId, (Reservation, Option<Instance>)>,
    retained: Vec<Retained>,
    admissions: Vec<(ClassId, Arc<dyn Admission>)>,
    hold_until: Option<Instant>,
    /// When a stopping worker stops waiting for its batch items. Their results may never be recorded.
    items_until: Option<Instant>,
    ignores_items: bool,
}

impl Accounts {
    /// Frees a task's resources, or retains them if the task belongs to a job and has no successor here yet.
    pub(super) fn release(&mut self, now: Instant, task: &TaskId) {
        for (_, admission) in &self.admissions {
            admission.release(task);
        }
        if let Some((reservation, Some(instance))) = self.reservations.remove(task)
            && !self.reservations.values().any(|(_, other)| is_same_instance(&instance, other.as_ref()))
        {
            self.retained.push(Retained { instance, reservation, until: now + SUCCESSOR_WAIT });
        }
    }

    /// Reserves a task's needs, starting with the resources that are retained for its instance.
    fn reserve(
        &mut self,
        now: Instant,
        needs: &Resources,
        instance: Option<&Instance>,
    ) -> Result<Reservation, Reason> {
        let Self { ledger, retained, hold_until, .. } = self;
        let mut own = retained.iter_mut().find(|own| is_same_instance(&own.instance, instance));
        let shortfall = own.as_ref().map_or_else(|| needs.clone(), |own| own.reservation.shortfall(needs));

        if let Some(reservation) =
            ledger.reserve_for_task(needs, own.as_mut().map(|own| &mut own.reservation))
        {
            if ledger.holds(&shortfall) && hold_until.take().is_some() {
                ledger.end_hold();
            }
            return Ok(reservation);
        }

        // If tasks are in the way, a renewal could make two instances wait for each other forever.
        if let Some(own) = own
            && ledger.fits_without_items(&shortfall)
        {
            own.until = own.until.max(now + SUCCESSOR_WAIT);
        }

        let mut holding = "";
        if ledger.hold(&shortfall) {
            *hold_until = Some(now + HOLD);
            holding = HOLDING;
        }
        Err(Reason::no_capacity(&format!("the worker does not have {needs} free{holding}")))
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.retained.iter().map(|own| own.until).chain(self.hold_until).chain(self.items_until).min()
    }

    pub(super) fn handle_timeout(&mut self, now: Instant) {
        self.retained.retain(|own| now < own.until);
        if self.hold_until.take_if(|until| *until <= now).is_some() {
            self.ledger.end_hold();
        }
        self.ignores_items |= self.items_until.take_if(|until| *until <= now).is_some();
    }

    pub(super) fn handle_stop(&mut self, deadline: Instant) {
        self.items_until = Some(self.items_until.map_or(deadline, |until| until.min(deadline)));
        self.ledger.set_stop_deadline(self.items_until);
    }

    pub(super) fn handle_stopped(&mut self) {
        self.items_until = None;
        self.ignores_items = true;
    }

    pub(super) fn handle_ready(&mut self) {
        self.items_until = None;
        self.ignores_items = false;
        self.ledger.set_stop_deadline(None);
    }

    pub(super) fn items(&self) -> usize {
        if self.ignores_items { 0 } else { self.ledger.items().0 }
    }
}

impl WorkerCore {
    pub(crate) fn set_ledger(&mut self, ledger: Ledger) {
        self.accounts.ledger = ledger;
    }

    pub(crate) fn add_admission(&mut self, class: ClassId, admission: Arc<dyn Admission>) {
        self.accounts.admissions.push((class, admission));
    }

    pub(crate) fn ledger(&self) -> &Ledger {
        &self.accounts.ledger
    }

    pub(crate) fn reservation(&self, task: &TaskId) -> Option<&Reservation> {
        self.accounts.reservations.get(task).map(|(own, _)| own)
    }

    /// Reserves what a kept task had reserved before the worker restarted.
    pub(crate) fn restore_reservation(&mut self, task: &TaskId, instance: Option<Instance>, encoded: &[u8]) {
        if let Some(reservation) = self.accounts.ledger.restore(encoded) {
            self.accounts.reservations.insert(task.clone(), (reservation, instance));
        }
    }

    /// Retains the resources of an ended attempt for a successor that starts after `backoff`, or frees them.
    pub(crate) fn handle_successor(&mut self, now: Instant, ended: &Instance, backoff: Option<Duration>) {
        let retained = &mut self.accounts.retained;
        let Some(index) = retained.iter().position(|own| own.instance == *ended) else { return };
        match backoff {
            Some(backoff) => retained[index].until = now + backoff + SUCCESSOR_WAIT,
            None => drop(retained.swap_remove(index)),
        }
    }

    /// Handles a change of the number of batch items from or to zero.
    pub(crate) fn handle_items(&mut self) {
        self.update_stopped_status();
    }

    /// Returns the worker's classes, followed by the entries that advertise its resources.
    pub(super) fn advertised_classes(&self) -> Vec<ClassId> {
        let total = self.accounts.ledger.total();
        let resources = total.class_names().map(|name| ClassId { name: name.into(), version: 1 });
        self.identity.classes.iter().cloned().chain(resources).collect()
    }

    /// Enforces a start's task limit and reserves its needs. The task must be started if this succeeds.
    pub(super) fn admit(&mut self, now: Instant, call: &Call, list: &Extensions) -> Result<(), Reason> {
        let Verb::Start { class, body, instance, .. } = &call.verb else { return Ok(()) };
        let reservation = self.reserve_needs(now, instance.as_ref(), list)?;
        let Accounts { admissions, reservations, retained, .. } = &mut self.accounts;
        let task = TaskId(call.id.clone());
        let own = retained.iter().position(|own| is_same_instance(&own.instance, instance.as_ref()));
        let own = own.map(|index| retained.swap_remove(index));
        if let Some((_, admission)) = admissions.iter().find(|(known, _)| known == class)
            && let Err(lack) = admission.admit(&task, body, list)
        {
            retained.extend(own.zip(reservation).map(|(own, reservation)| Retained { reservation, ..own }));
            return Err(Reason::no_capacity(&lack));
        }
        reservations.extend(reservation.map(|reservation| (task, (reservation, instance.clone()))));
        Ok(())
    }

    fn reserve_needs(
        &mut self,
        now: Instant,
        instance: Option<&Instance>,
        list: &Extensions,
    ) -> Result<Option<Reservation>, Reason> {
        let running = self.tasks.running();
        if let Some(TasksMax(max)) = list.get().map_err(|_| Reason::Malformed)?
            && running as u64 >= u64::from(max)
        {
            let tasks = if running == 1 { "task" } else { "tasks" };
            return Err(Reason::no_capacity(&format!("the worker runs {running} {tasks} (limit {max})")));
        }
        let Some(Needs(needs)) = list.get().map_err(|_| Reason::Malformed)? else { return Ok(None) };
        needs.check().map_err(|_| Reason::Malformed)?;
        self.accounts.reserve(now, &needs, instance).map(Some)
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "any instant will do")]
mod tests {
    use phalanx_base::{Lane, NodeStatus};

    use super::super::tests::{attached, call, sent, start};
    use super::*;
    use crate::config::Config;
    use crate::extensions::Extension;
    use crate::outcome::{Outcome, TaskEnd};
    use crate::session::LinkNumber;
    use crate::wire::Message;

    fn cores(count: f64) -> Resources {
        Resources::new().cores(count)
    }

    fn worker(now: Instant) -> (WorkerCore, Ledger) {
        let mut worker = attached(now, Config { silence_max: Duration::from_secs(999), ..Config::default() });
        let ledger = Ledger::new(cores(2.0));
        worker.set_ledger(ledger.clone());
        worker.support_extensions(worker.classes()[0].clone(), vec![Needs::TAG]);
        (worker, ledger)
    }

    /// Sends a start, and returns the worker's refusal.
    fn refusal(worker: &mut WorkerCore, now: Instant, id: u64, with: &impl Extension) -> Option<String> {
        send(worker, now, id, start(), with)
    }

    fn attempt(name: &str, number: u64) -> Instance {
        let (job, name) = name.split_once('/').unwrap();
        Instance::new(job, name, number).unwrap()
    }

    /// Returns whether the worker accepts attempt `id` of the instance `JOB/NAME`.
    fn accepts(worker: &mut WorkerCore, now: Instant, name: &str, id: u64, count: f64) -> bool {
        let mut verb = start();
        if let Verb::Start { instance, .. } = &mut verb {
            *instance = Some(attempt(name, id));
        }
        send(worker, now, id, verb, &Needs(cores(count))).is_none()
    }

    fn end_all(worker: &mut WorkerCore, now: Instant) {
        for info in worker.tasks().collect::<Vec<_>>() {
            worker.handle_task_end(now, &info.task, TaskEnd::Stopped);
        }
    }

    fn send(
        worker: &mut WorkerCore,
        now: Instant,
        id: u64,
        verb: Verb,
        with: &impl Extension,
    ) -> Option<String> {
        let frame = call(id, 1, verb).append(Extensions::default().with(with).unwrap().as_bytes());
        worker.handle_frame(now, LinkNumber(1), Lane::Request, &frame).unwrap();
        sent(worker).into_iter().find_map(|message| match message {
            Message::Outcome(reply) => match reply.outcome {
                Outcome::NotExecuted(reason) => Some(reason.to_string()),
                _ => None,
            },
            _ => None,
        })
    }

    #[test]
    fn a_task_reserves_once_and_until_it_ends() {
        let now = Instant::now();
        let (mut worker, ledger) = worker(now);
        for _duplicate in 0..2 {
            assert_eq!(refusal(&mut worker, now, 1, &Needs(cores(1.5))), None);
        }
        let refused = refusal(&mut worker, now, 2, &Needs(cores(1.0)));
        assert_eq!(refused.unwrap(), "the worker does not have cores=1 free");
        assert_eq!(refusal(&mut worker, now, 3, &TasksMax(1)).unwrap(), "the worker runs 1 task (limit 1)");
        let task = worker.tasks().next().unwrap().task;
        worker.handle_task_end(now, &task, TaskEnd::Killed);
        assert_eq!(ledger.free(), cores(2.0));
    }

    #[test]
    fn a_refused_start_holds_resources_until_it_is_retried_or_the_hold_expires() {
        let now = Instant::now();
        let (mut worker, ledger) = worker(now);
        let item = ledger.reserve(&cores(2.0));
        assert!(refusal(&mut worker, now, 1, &Needs(cores(1.0))).is_some());
        drop(item);
        assert!(ledger.reserve(&cores(2.0)).is_none());
        worker.handle_timeout(now + HOLD);
        let item = ledger.reserve(&cores(2.0)).unwrap();
        assert!(refusal(&mut worker, now + HOLD, 2, &Needs(cores(1.0))).is_some());
        drop(item);
        assert_eq!(refusal(&mut worker, now + HOLD, 3, &Needs(cores(1.0))), None);
        assert!(ledger.reserve(&cores(1.0)).is_some());
    }

    #[test]
    fn each_instance_retains_its_resources_until_its_successor_starts_or_cannot_come() {
        let now = Instant::now();
        let (mut worker, ledger) = worker(now);
        for (id, name) in (1..).zip(["a/0", "a/1", "b/0", "c/0"]) {
            assert!(accepts(&mut worker, now, name, id, 0.5));
        }
        end_all(&mut worker, now);
        assert!(ledger.reserve(&cores(0.5)).is_none() && !accepts(&mut worker, now, "a/2", 5, 0.5));
        assert!(accepts(&mut worker, now, "a/1", 6, 0.25));
        worker.handle_successor(now, &attempt("a/0", 1), Some(HOLD));
        worker.handle_successor(now, &attempt("b/0", 3), None);
        worker.handle_successor(now, &attempt("c/0", 3), None);
        for (elapsed, free) in [(HOLD, 0.75), (SUCCESSOR_WAIT, 1.25), (SUCCESSOR_WAIT + HOLD, 1.75)] {
            worker.handle_timeout(now + elapsed);
            assert_eq!(ledger.free(), cores(free));
        }
    }

    #[test]
    fn a_larger_successor_keeps_its_resources_while_it_waits_for_items() {
        let mut now = Instant::now();
        let (mut worker, ledger) = worker(now);
        assert!(accepts(&mut worker, now, "a/0", 1, 1.0));
        let item = ledger.reserve(&cores(1.0));
        end_all(&mut worker, now);
        for id in 2..20 {
            now += HOLD / 2;
            worker.handle_timeout(now);
            assert!(ledger.reserve(&cores(0.5)).is_none() && !accepts(&mut worker, now, "a/0", id, 1.5));
        }
        drop(item);
        assert!(ledger.reserve(&cores(1.0)).is_none() && accepts(&mut worker, now, "a/0", 20, 1.5));
        assert!(ledger.reserve(&cores(0.5)).is_some());
    }

    #[test]
    fn a_stopping_worker_waits_for_items_until_its_deadline() {
        let now = Instant::now();
        for items_end in [true, false] {
            let (mut worker, ledger) = worker(now);
            ledger.set_items(3);
            worker.handle_stop(now, now + HOLD);
            assert_eq!((worker.status(), worker.stop_progress(now).tasks), (NodeStatus::Stopping, 3));
            if items_end {
                ledger.set_items(0);
                worker.handle_items();
            } else {
                worker.handle_timeout(now + HOLD);
            }
            assert_eq!((worker.status(), worker.running_tasks()), (NodeStatus::Stopped, 0));
        }
    }
}
