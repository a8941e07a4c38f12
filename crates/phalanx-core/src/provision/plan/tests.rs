//! Tests the provisioning plan against a simulated cloud whose machines start, die and fail to stop.

#![allow(clippy::disallowed_methods, reason = "any instant will do")]

use std::collections::BTreeSet;

use super::*;

const MINUTE: Duration = Duration::from_secs(60);
const SURVEY: Duration = Duration::from_secs(5);

/// The number of items of the batch `sweep` that each worker takes. No worker can run other batches.
const ITEMS_PER_WORKER: u64 = 8;

/// A simulated cloud and cluster that run in virtual time.
struct World {
    plan: Plan,
    now: Instant,
    snapshot: Snapshot,
    machines: BTreeSet<NodeId>,
    started: usize,
    stops: usize,
    /// Whether new workers connect. `takes_work` is whether they take waiting job instances, and `has_data`
    /// is whether they store replicas.
    connects: bool,
    takes_work: bool,
    has_data: bool,
    /// Whether drains finish immediately. The next field, `stop_works`, says whether stopping a machine
    /// succeeds.
    drains_end: bool,
    stop_works: bool,
}

impl World {
    fn new(min: usize, max: usize) -> Self {
        Self {
            plan: Plan::new(Limits { min, max, idle: 10 * MINUTE }, Traits::default()),
            now: Instant::now(),
            snapshot: Snapshot::default(),
            machines: BTreeSet::new(),
            started: 0,
            stops: 0,
            connects: true,
            takes_work: true,
            has_data: false,
            drains_end: true,
            stop_works: true,
        }
    }

    /// Returns a provider of temporary workers with a queue, in which `items` of the batch `sweep` wait.
    fn with_queue(max: usize, items: u64) -> Self {
        let mut world = Self { connects: false, ..Self::new(0, max) };
        world.plan.traits = Traits { has_status: true, is_temporary: true };
        world.snapshot.batches.insert("sweep".to_owned(), items);
        world.snapshot.slots.insert("sweep".to_owned(), ITEMS_PER_WORKER);
        world
    }

    /// Reports the same status for all machines during one survey.
    fn report(&mut self, status: &Status) {
        self.snapshot.status = self.machines.iter().map(|it| (it.clone(), status.clone())).collect();
        self.run(SURVEY);
        self.snapshot.status.clear();
    }

    fn survey(&mut self) -> Vec<Order> {
        self.plan.handle_snapshot(self.now, &self.snapshot, || {
            self.started += 1;
            worker(self.started)
        })
    }

    fn run(&mut self, time: Duration) {
        for _ in 0..time.as_secs() / SURVEY.as_secs() {
            self.now += SURVEY;
            for order in self.survey() {
                self.execute(order);
                assert!(self.machines.len() <= self.plan.limits.max, "{:?}", self.machines);
            }
            for worker in self.snapshot.workers.values_mut() {
                if self.takes_work
                    && worker.is_idle
                    && !worker.is_drained
                    && !worker.is_cordoned
                    && self.snapshot.waiting > 0
                {
                    (worker.is_idle, self.snapshot.waiting) = (false, self.snapshot.waiting - 1);
                }
                let items = self.snapshot.batches.get_mut("sweep").filter(|items| **items > 0);
                if let Some(items) = items.filter(|_| worker.is_idle && !worker.is_drained) {
                    (worker.is_idle, *items) = (false, items.saturating_sub(ITEMS_PER_WORKER));
                }
            }
            self.snapshot.batches.retain(|_, items| *items > 0);
        }
    }

    fn execute(&mut self, order: Order) {
        match order {
            Order::Start(worker) => {
                self.machines.insert(worker.clone());
                self.snapshot.recorded.insert(worker.clone());
                let seen = WorkerSnapshot {
                    is_idle: true,
                    is_cordoned: false,
                    is_drained: false,
                    has_data: self.has_data,
                };
                self.snapshot.workers.extend(self.connects.then_some((worker, seen)));
            }
            Order::Drain(worker) => {
                self.snapshot.workers.get_mut(&worker).unwrap().is_drained = true;
                if self.drains_end {
                    self.stop(&worker);
                }
            }
            Order::Resume(worker) => self.snapshot.workers.get_mut(&worker).unwrap().is_drained = false,
            Order::StopDrained(worker) | Order::StopLost(worker) | Order::StopHeld(worker) => {
                self.stop(&worker)
            }
            Order::Forget(worker) => drop(self.snapshot.missing.remove(&worker)),
        }
    }

    fn stop(&mut self, worker: &NodeId) {
        self.stops += 1;
        if !self.stop_works {
            self.plan.handle_stop_failed(self.now, worker, "access denied");
        } else {
            self.machines.remove(worker);
            self.kill(worker);
            self.plan.handle_stopped(self.now, worker);
        }
        if !self.plan.may_exist(worker) {
            self.snapshot.recorded.remove(worker);
        }
    }

    fn kill(&mut self, worker: &NodeId) {
        self.snapshot
            .missing
            .extend(self.snapshot.workers.remove(worker).map(|seen| (worker.clone(), seen.has_data)));
    }

    fn forget(&mut self, worker: &NodeId) {
        self.snapshot.missing.remove(worker);
        self.plan.handle_forgotten(self.now, worker);
    }

    fn end_work(&mut self) {
        self.snapshot.waiting = 0;
        self.snapshot.batches.clear();
        self.snapshot.workers.values_mut().for_each(|worker| worker.is_idle = true);
    }

    fn problems(&self) -> String {
        self.plan.problems().unwrap_or_default()
    }
}

fn worker(number: usize) -> NodeId {
    NodeId::new(&format!("auto-{number}")).unwrap()
}

#[test]
fn workers_start_for_a_job_and_stop_after_ten_idle_minutes() {
    let mut world = World::new(0, 20);
    world.run(MINUTE);
    assert_eq!(world.started, 0);
    world.snapshot.waiting = 5;
    world.run(MINUTE);
    assert_eq!((world.machines.len(), world.snapshot.waiting), (5, 0));
    world.run(60 * MINUTE);
    assert_eq!((world.machines.len(), world.started), (5, 5), "busy workers are kept");
    world.end_work();
    world.run(9 * MINUTE);
    assert_eq!(world.machines.len(), 5);
    world.run(2 * MINUTE);
    assert_eq!((world.machines.len(), world.started), (0, 5));
    world.run(60 * MINUTE);
    assert_eq!(world.stops, 5);
    assert!(world.plan.machines.is_empty() && world.snapshot.missing.is_empty());
}

#[test]
fn machine_count_stays_between_min_and_max() {
    let mut world = World::new(2, 6);
    world.run(MINUTE);
    assert_eq!(world.machines.len(), 2);
    world.snapshot.waiting = 50;
    world.run(MINUTE);
    assert_eq!((world.machines.len(), world.snapshot.waiting), (6, 44));
    world.end_work();
    world.run(60 * MINUTE);
    assert_eq!(world.machines.len(), 2);
}

#[test]
fn unplaceable_instances_do_not_keep_starting_workers() {
    let mut world = World { takes_work: false, ..World::new(0, 100) };
    world.snapshot.waiting = 3;
    world.run(120 * MINUTE);
    assert_eq!((world.started, world.machines.len()), (3, 0));
    (world.snapshot.waiting, world.takes_work) = (5, true);
    world.run(MINUTE);
    assert_eq!(world.started, 5, "two additional instances start two more workers");
}

#[test]
fn batch_starts_at_most_twice_the_workers_that_it_fills() {
    for (items, started) in [(1, 1), (8, 1), (9, 2), (40, 8), (u64::MAX, 20)] {
        let mut world = World::new(0, 20);
        world.snapshot.batches.insert("sweep".to_owned(), items);
        world.run(60 * MINUTE);
        assert_eq!(
            (world.started, world.machines.len() as u64),
            (started, items.div_ceil(ITEMS_PER_WORKER).min(20))
        );
        world.end_work();
        world.run(11 * MINUTE);
        assert!(world.machines.is_empty());
    }
}

#[test]
fn unplaceable_batch_costs_one_machine_and_hides_no_other_demand() {
    let mut world = World::new(0, 100);
    world.snapshot.batches.insert("needs-gpus".to_owned(), 1_000_000);
    world.run(120 * MINUTE);
    assert_eq!((world.started, world.machines.len()), (1, 0));
    world.snapshot.batches.extend([("needs-gpus".to_owned(), 900_000), ("sweep".to_owned(), 8)]);
    world.snapshot.waiting = 1;
    world.run(MINUTE);
    assert_eq!((world.started, world.snapshot.waiting, world.snapshot.batches.len()), (3, 0, 1));
}

#[test]
fn worker_that_was_idle_before_a_batch_does_not_make_it_unplaceable() {
    let mut world = World::new(1, 4);
    world.run(30 * MINUTE);
    world.snapshot.batches.insert("sweep".to_owned(), 1_000);
    world.run(MINUTE);
    assert_eq!(world.machines.len(), 4);
}

#[test]
fn failed_starts_back_off_and_are_reported_until_one_succeeds() {
    let mut world = World::new(1, 1);
    for _ in 0..60 * 60 / 5 {
        world.now += SURVEY;
        for order in world.survey() {
            let Order::Start(worker) = order else { panic!("expected a start order: {order:?}") };
            world.plan.handle_start_failed(world.now, &worker, "quota");
            world.plan.handle_removed(&worker);
        }
        assert!(world.problems().contains("quota"));
    }
    assert!((8..=13).contains(&world.started), "{}", world.started);
    world.run(11 * MINUTE);
    assert_eq!((world.machines.len(), world.plan.problems()), (1, None));
}

#[test]
fn a_worker_that_stays_connected_is_stopped_again() {
    let mut world = World::new(1, 1);
    world.run(MINUTE);
    world.plan.handle_stopped(world.now, &worker(1));
    assert_eq!(world.survey(), [], "it still counts towards max");
    world.now += STOP_MAX;
    assert_eq!(world.survey(), [Order::StopDrained(worker(1))]);
}

#[test]
fn a_machine_that_never_connects_is_stopped() {
    let mut world = World { connects: false, ..World::new(1, 1) };
    world.snapshot.has_sets = true;
    world.run(9 * MINUTE);
    assert_eq!((world.started, world.stops), (1, 0));
    world.run(2 * MINUTE);
    assert_eq!((world.started, world.stops), (2, 1));
    assert!(world.problems().contains("did not connect"));
}

#[test]
fn a_dead_machine_is_stopped_before_it_is_replaced_at_max() {
    for is_listed_as_missing in [true, false] {
        let mut world = World::new(1, 1);
        world.run(MINUTE);
        world.kill(&worker(1));
        world.snapshot.missing.retain(|_, _| is_listed_as_missing);
        world.run(4 * MINUTE);
        assert_eq!((world.started, world.stops), (1, 0), "it may be rebooting");
        world.run(60 * MINUTE);
        assert_eq!((world.machines, world.stops), ([worker(2)].into(), 1));
    }
}

#[test]
fn a_dead_machine_that_may_hold_replicas_waits_for_an_operator() {
    let mut world = World { has_data: true, ..World::new(1, 2) };
    world.snapshot.has_sets = true;
    world.run(MINUTE);
    world.kill(&worker(1));
    world.run(60 * MINUTE);
    assert_eq!((world.started, world.stops), (2, 0));
    assert!(world.problems().contains("node forget auto-1"));
    world.forget(&worker(1));
    world.run(SURVEY);
    assert_eq!((world.plan.problems(), world.machines), (None, [worker(2)].into()));
}

#[test]
fn a_failed_stop_is_retried_until_the_worker_is_forgotten() {
    let mut world = World { stop_works: false, ..World::new(1, 1) };
    world.run(MINUTE);
    world.kill(&worker(1));
    world.run(60 * MINUTE);
    assert!(world.started == 1 && (5..15).contains(&world.stops), "{}", world.stops);
    assert!(world.problems().contains("access denied"));
    world.machines.clear();
    world.forget(&worker(1));
    world.run(MINUTE);
    assert_eq!((world.started, world.plan.problems()), (2, None));
}

#[test]
fn drain_is_cancelled_by_new_work_failure_or_failover() {
    let interruptions: [fn(&mut World); 3] = [
        |world| world.snapshot.waiting = 1,
        |world| world.plan.handle_drain_failed(world.now, &worker(1)),
        |world| world.plan = Plan::new(world.plan.limits, Traits::default()),
    ];
    for interrupt in interruptions {
        let mut world = World { drains_end: false, ..World::new(0, 5) };
        world.snapshot.waiting = 1;
        world.run(MINUTE);
        world.end_work();
        world.run(11 * MINUTE);
        assert!(world.plan.is_draining(&worker(1)));
        interrupt(&mut world);
        world.run(MINUTE);
        assert!(!world.snapshot.workers[&worker(1)].is_drained);
        assert_eq!((world.started, world.stops, world.snapshot.waiting), (1, 0, 0));
    }
}

#[test]
fn a_machine_that_another_control_node_started_is_taken_over() {
    let mut world = World::new(1, 1);
    world.machines.insert(worker(9));
    world.snapshot.recorded.insert(worker(9));
    world.plan.handle_takeover();
    world.run(9 * MINUTE);
    assert_eq!((world.started, world.stops), (0, 0));
    world.run(2 * MINUTE);
    assert_eq!(world.machines, [worker(1)].into());
}

#[test]
fn a_takeover_drops_the_machines_that_another_control_node_stopped() {
    let mut world = World::new(1, 1);
    world.run(MINUTE);
    (world.machines, world.snapshot) = Default::default();
    world.plan.handle_takeover();
    world.run(10 * MINUTE);
    assert_eq!((world.started, world.stops), (2, 0));
}

#[test]
fn a_worker_that_an_operator_has_drained_does_not_count_as_capacity() {
    let mut world = World::new(0, 2);
    world.snapshot.waiting = 1;
    world.run(MINUTE);
    let drained = world.snapshot.workers.get_mut(&worker(1)).unwrap();
    (drained.is_idle, drained.is_cordoned, world.snapshot.waiting) = (true, true, 1);
    world.run(2 * MINUTE);
    assert_eq!((world.started, world.snapshot.waiting), (2, 0));
}

#[test]
fn four_machines_stay_pending_until_it_is_certain_that_nothing_waits() {
    let (mut world, pending) = (World::with_queue(20, 1_000), Status::Pending("Priority".to_owned()));
    world.snapshot.has_sets = true;
    world.run(60 * MINUTE);
    world.plan.handle_takeover();
    world.report(&pending);
    world.run(60 * MINUTE);
    assert!(world.plan.delay(world.now).is_some_and(|it| it.text.contains("Priority") && !it.is_stalled));
    world.end_work();
    world.snapshot.has_unknown_demand = true;
    world.run(60 * MINUTE);
    assert_eq!((world.started, world.stops), (4, 0));
    world.snapshot.has_unknown_demand = false;
    world.run(MINUTE);
    assert_eq!((world.machines.len(), world.plan.problems()), (0, None));
}

#[test]
fn known_size_limits_the_requests() {
    let mut world = World::with_queue(20, ITEMS_PER_WORKER + 1);
    world.run(MINUTE);
    assert_eq!(world.started, 2);
}

#[test]
fn time_to_connect_counts_from_the_end_of_the_queue() {
    let mut world = World::with_queue(1, 1);
    world.run(60 * MINUTE);
    world.report(&Status::Running);
    world.run(9 * MINUTE);
    assert_eq!(world.stops, 0);
    world.run(2 * MINUTE);
    assert!(world.stops == 1 && world.problems().contains("did not connect"));
}

#[test]
fn ended_machine_is_replaced_at_once_unless_its_worker_is_connected() {
    let mut world = World { connects: true, ..World::with_queue(1, 1_000) };
    world.run(MINUTE);
    world.report(&Status::Unlisted);
    assert_eq!(world.stops, 0);
    world.kill(&worker(1));
    world.report(&Status::Unlisted);
    world.run(SURVEY);
    assert_eq!((world.plan.problems(), world.machines), (None, [worker(2)].into()));
}

#[test]
fn early_end_backs_off_but_preemption_does_not() {
    for (status, starts) in [(Status::Ended("no disk".to_owned()), 8..=13), (Status::Preempted, 360..=360)] {
        let mut world = World::with_queue(1, 1);
        (0..60 * 60 / 5).for_each(|_| world.report(&status));
        assert!(starts.contains(&world.started), "{}", world.started);
        assert_eq!(world.problems().contains("no disk"), status != Status::Preempted);
    }
}

#[test]
fn unused_temporary_worker_is_replaced_and_the_batch_is_never_abandoned() {
    let mut world = World { connects: true, ..World::with_queue(1, 1) };
    world.run(MINUTE);
    world.end_work();
    world.snapshot.batches.insert("long".to_owned(), 1);
    world.run(2 * MINUTE);
    assert_eq!(world.machines, [worker(2)].into());
    world.run(MINUTE);
    assert_eq!((world.started, world.machines.len()), (2, 0));
    world.run(60 * MINUTE);
    assert_eq!((world.started, world.machines.len()), (7, 0));
    world.run(30 * MINUTE);
    assert_eq!(world.started, 8);
}

#[test]
fn doubtful_batch_starts_with_one_worker() {
    let mut world = World::with_queue(20, 1_000);
    world.snapshot.doubtful.insert("sweep".to_owned());
    world.run(MINUTE);
    assert_eq!(world.started, 1);
}

fn is_start(order: &Order) -> bool {
    matches!(order, Order::Start(_))
}

/// Returns a plan whose only machine has a busy worker, and the snapshot that shows it.
fn with_busy_worker(now: Instant, traits: Traits) -> (Plan, Snapshot, NodeId) {
    let mut plan = Plan::new(Limits { min: 0, max: 1, idle: MINUTE }, traits);
    let worker = NodeId::new("auto-1").unwrap();
    let mut seen = Snapshot { is_complete: true, ..Snapshot::default() };
    let busy = WorkerSnapshot { is_idle: false, is_cordoned: false, is_drained: false, has_data: false };
    seen.workers.insert(worker.clone(), busy);
    seen.batches.insert("sweep".to_owned(), 5);

    assert_eq!(plan.handle_snapshot(now, &seen, next_name), []);
    (plan, seen, worker)
}

fn next_name() -> NodeId {
    NodeId::new("auto-2").unwrap()
}

#[test]
fn worker_that_has_left_gracefully_makes_way_but_a_missing_one_may_return() {
    for is_missing in [false, true] {
        let start = Instant::now();
        let (mut plan, mut seen, worker) = with_busy_worker(start, Traits::default());
        seen.workers.clear();
        seen.missing.extend(is_missing.then(|| (worker.clone(), false)));

        assert_eq!(plan.handle_snapshot(start + SURVEY, &seen, next_name), []);
        let expected = Vec::from_iter((!is_missing).then_some(Order::StopLost(worker)));
        assert_eq!(plan.handle_snapshot(start + 3 * SURVEY, &seen, next_name), expected);
    }
}

#[test]
fn held_batch_releases_its_workers_and_gets_another_only_later() {
    let start = Instant::now();
    let (mut plan, mut seen, worker) =
        with_busy_worker(start, Traits { has_status: true, is_temporary: true });
    seen.batches.insert("sweep".to_owned(), 0);
    seen.held_batches.insert("sweep".to_owned());
    seen.held_workers.insert(worker.clone());

    assert_eq!(plan.handle_snapshot(start, &seen, next_name), []);
    assert_eq!(plan.handle_snapshot(start + MINUTE, &seen, next_name), [Order::StopHeld(worker.clone())]);
    plan.handle_stopped(start + MINUTE, &worker);

    let seen = Snapshot { batches: [("sweep".to_owned(), 5)].into(), ..Snapshot::default() };
    assert_eq!(plan.handle_snapshot(start + MINUTE + SURVEY, &seen, next_name), []);
    assert!(plan.handle_snapshot(start + 2 * MINUTE, &seen, next_name).iter().any(is_start));
}

#[test]
fn limit_of_the_provider_is_no_problem_and_causes_no_growing_backoff() {
    let mut plan = Plan::new(Limits { min: 0, max: 1, idle: MINUTE }, Traits::default());
    let seen = Snapshot { waiting: 1, ..Snapshot::default() };
    let mut now = Instant::now();
    for _ in 0..50 {
        assert_eq!(plan.handle_snapshot(now, &seen, next_name), [Order::Start(next_name())]);
        plan.handle_at_limit(now, &next_name(), "the quota is used up");
        assert!(plan.problems().is_none() && plan.is_exhausted(now));
        now += LIMIT_RETRY;
    }
}

#[test]
fn later_start_clears_only_an_error_of_the_provider() {
    let now = Instant::now();
    let (mut plan, ..) = with_busy_worker(now, Traits::default());

    plan.handle_provider_failed(now, &worker(7), "the socket timed out");
    plan.handle_started();
    assert_eq!(plan.problems(), None);

    plan.handle_start_failed(now, &worker(8), "it ended before it connected");
    plan.handle_started();
    assert!(plan.problems().is_some());
}
