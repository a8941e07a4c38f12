//! Property tests: the invariants hold for any sequence of events, and the job converges to the desired
//! count.

use std::time::Duration;

use bytes::Bytes;
use phalanx_base::{NodeId, NodeStatus};
use phalanx_supervision::{
    Count, EndKind, InstanceState, LostPolicy, ROUND_MIN, RestartPolicy, RestartWhen, UpdatePolicy,
};
use proptest::prelude::*;
use proptest::test_runner::FileFailurePersistence;

use crate::common::{Outcome, World, id, seconds, spec};

const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];

#[derive(Debug, Clone, Copy)]
enum Step {
    Come(usize),
    Lose(usize),
    Back(usize),
    Reboot(usize),
    /// The worker's process restarts, and its tasks keep running.
    Restart(usize),
    /// The worker leaves gracefully. The flag is whether the ends of its tasks are reported.
    Leave(usize, bool),
    Drain(usize),
    Ready(usize),
    Remove(usize),
    Status(usize, NodeStatus),
    Fit(usize, bool),
    End(usize, EndKind),
    /// A task ends on a disconnected worker.
    EndUnheard(usize),
    NextStart(Outcome),
    Scale(u32),
    Version(u8),
    Stopped(bool),
    MayReplace(bool),
    Listings(bool),
    Stops(bool),
    Records(bool),
    TakeOver,
    Rival,
    Advance(u64),
}

fn step() -> impl Strategy<Value = Step> {
    let name = || 0..NAMES.len();
    let status = prop_oneof![
        3 => Just(NodeStatus::Ready),
        1 => Just(NodeStatus::Standby),
        1 => Just(NodeStatus::Stopping),
    ];
    let kind = prop_oneof![
        1 => Just(EndKind::Succeeded),
        3 => Just(EndKind::Failed),
        1 => Just(EndKind::Killed),
        1 => Just(EndKind::Lost)
    ];
    let outcome = prop_oneof![
        Just(Outcome::Runs),
        Just(Outcome::Refused),
        Just(Outcome::RunsUnheard),
        Just(Outcome::Vanishes)
    ];
    prop_oneof![
        2 => name().prop_map(Step::Come),
        3 => name().prop_map(Step::Lose),
        3 => name().prop_map(Step::Back),
        2 => name().prop_map(Step::Reboot),
        1 => name().prop_map(Step::Restart),
        2 => (name(), any::<bool>()).prop_map(|(name, is_heard)| Step::Leave(name, is_heard)),
        2 => name().prop_map(Step::Drain),
        1 => name().prop_map(Step::Ready),
        1 => name().prop_map(Step::Remove),
        2 => (name(), status).prop_map(|(name, status)| Step::Status(name, status)),
        2 => (name(), any::<bool>()).prop_map(|(name, is_fit)| Step::Fit(name, is_fit)),
        4 => (0..8_usize, kind).prop_map(|(task, kind)| Step::End(task, kind)),
        1 => (0..8_usize).prop_map(Step::EndUnheard),
        4 => outcome.prop_map(Step::NextStart),
        2 => (0..6_u32).prop_map(Step::Scale),
        2 => (0..4_u8).prop_map(Step::Version),
        1 => any::<bool>().prop_map(Step::Stopped),
        2 => any::<bool>().prop_map(Step::MayReplace),
        1 => any::<bool>().prop_map(Step::Listings),
        1 => any::<bool>().prop_map(Step::Stops),
        2 => any::<bool>().prop_map(Step::Records),
        2 => Just(Step::TakeOver),
        2 => Just(Step::Rival),
        6 => (0..40_u64).prop_map(Step::Advance),
    ]
}

fn policies() -> impl Strategy<Value = (LostPolicy, UpdatePolicy, RestartPolicy)> {
    let lost = prop_oneof![
        Just(LostPolicy::Keep),
        Just(LostPolicy::StopAfter(seconds(10))),
        Just(LostPolicy::Replace { lost_after: seconds(5) }),
        Just(LostPolicy::Replace { lost_after: Duration::ZERO }),
    ];
    (lost, 1..3_u32).prop_map(|(lost, max_parallel)| {
        let update = UpdatePolicy { max_parallel, healthy_after: seconds(3), progress_deadline: seconds(60) };
        let restart = RestartPolicy {
            when: RestartWhen::Always,
            pause_max: seconds(20),
            window: seconds(120),
            ..RestartPolicy::default()
        };
        (lost, update, restart)
    })
}

fn apply(world: &mut World, step: Step) {
    let known = |world: &World, name: usize| world.workers.contains_key(&id(NAMES[name]));
    match step {
        Step::Come(name) => world.come(NAMES[name]),
        Step::Lose(name) if known(world, name) => world.lose(NAMES[name]),
        Step::Back(name) if known(world, name) => world.back(NAMES[name]),
        Step::Reboot(name) if known(world, name) => world.reboot(NAMES[name]),
        Step::Restart(name) if known(world, name) => world.restart(NAMES[name]),
        Step::Leave(name, is_heard) if known(world, name) => world.leave(NAMES[name], is_heard),
        Step::Drain(name) if known(world, name) => world.drain(NAMES[name]),
        Step::Ready(name) if known(world, name) => world.ready(NAMES[name]),
        Step::Remove(name) if known(world, name) => world.remove(NAMES[name]),
        Step::Status(name, status) if known(world, name) => {
            world.worker(NAMES[name]).status = status;
            world.report(&id(NAMES[name]));
        }
        Step::Fit(name, is_fit) if known(world, name) => {
            world.worker(NAMES[name]).labels = if is_fit { "fit".into() } else { String::new() };
            world.report(&id(NAMES[name]));
        }
        Step::End(place, kind) => {
            if let Some((tag, node)) = world.running(true).get(place).cloned() {
                world.end(&tag, &node, kind);
            }
        }
        Step::EndUnheard(place) => {
            let lost = world.running(false).into_iter().filter(|(_, node)| !world.workers[node].is_connected);
            if let Some((tag, node)) = lost.collect::<Vec<_>>().get(place).cloned() {
                world.end(&tag, &node, EndKind::Succeeded);
            }
        }
        Step::NextStart(outcome) => world.outcomes.push_back(outcome),
        Step::Scale(count) if matches!(world.spec.count, Count::Exactly(_)) => {
            world.change(|spec| spec.count = Count::Exactly(count));
        }
        Step::Version(body) => world.change(|spec| spec.body = Bytes::from(vec![body])),
        Step::Stopped(stopped) => world.change(|spec| spec.stopped = stopped),
        Step::MayReplace(may_replace) => world.set_may_replace(may_replace),
        Step::Listings(answers) => world.set_answers_listings(answers),
        Step::Stops(obeys) => world.set_obeys_stops(obeys),
        Step::Records(holds) => world.set_holds_records(holds),
        Step::TakeOver => world.take_over(),
        Step::Rival => world.rival(),
        Step::Advance(time) => world.advance(seconds(time)),
        _ => {}
    }
}

/// Clears all faults, and applies a working version of the job.
fn mend(world: &mut World) {
    world.outcomes.clear();
    world.set_answers_listings(true);
    world.set_holds_records(false);
    world.set_obeys_stops(true);
    world.set_may_replace(true);
    for name in NAMES {
        world.come(name);
        let worker = world.worker(name);
        (worker.status, worker.labels, worker.is_connected) = (NodeStatus::Ready, "fit".into(), true);
        world.report(&id(name));
    }
    world.change(|spec| (spec.stopped, spec.body) = (false, Bytes::from_static(b"works")));
    world.advance(seconds(300));
}

fn holds(count: Count, policies: (LostPolicy, UpdatePolicy, RestartPolicy), steps: Vec<Step>) {
    let mut job = spec(count);
    (job.on_lost, job.update, job.restart) = policies;
    let mut world = World::new(&NAMES[..3], job);
    for step in steps {
        apply(&mut world, step);
    }
    mend(&mut world);
    let running = world.running(false);
    let wanted = match world.spec.count {
        Count::Exactly(count) => count as usize,
        Count::PerNode => NAMES.len(),
    };
    assert_eq!(running.len(), wanted, "{running:?}\n{:#?}", world.records);
    let version = world.spec.task_version;
    assert!(world.records.values().all(|record| record.task_version == version), "{:#?}", world.records);
    if world.spec.count == Count::PerNode {
        let nodes: Vec<NodeId> = running.into_iter().map(|(_, node)| node).collect();
        assert_eq!(nodes, NAMES.map(id));
    }
    // The supervisor is then idle, except for one listing of each worker per round.
    world.advance(seconds(100));
    let (actions, events, listings) = (world.actions, world.events.len(), world.listings);
    world.advance(ROUND_MIN * 30);
    assert_eq!((world.actions, world.events.len()), (actions, events), "{:?}", world.events.last());
    let asked = world.listings - listings;
    assert!(asked <= 31 * world.workers.len(), "{asked} listings in 30 rounds");
}

/// An external event that the job did not request.
#[derive(Debug, Clone, Copy)]
enum Visit {
    /// A worker is drained until it is empty. It then optionally stops, and becomes ready again.
    Drain {
        worker: usize,
        stops: bool,
        is_heard: bool,
    },
    /// A worker is drained, and the supervisor fails over after `after` seconds.
    TakenOver {
        worker: usize,
        after: u64,
    },
    /// An operator stops a task.
    Stop(usize),
    Leave {
        worker: usize,
        is_heard: bool,
    },
    Advance(u64),
}

fn visit() -> impl Strategy<Value = Visit> {
    let worker = || 0..NAMES.len();
    prop_oneof![
        3 => (worker(), any::<bool>(), any::<bool>())
            .prop_map(|(worker, stops, is_heard)| Visit::Drain { worker, stops, is_heard }),
        2 => (worker(), 0..12_u64).prop_map(|(worker, after)| Visit::TakenOver { worker, after }),
        1 => (0..8_usize).prop_map(Visit::Stop),
        1 => (worker(), any::<bool>()).prop_map(|(worker, is_heard)| Visit::Leave { worker, is_heard }),
        2 => (0..20_u64).prop_map(Visit::Advance),
    ]
}

/// Applies a disruption. During a drain, at least `running_min` instances must be running at all times.
fn visited(world: &mut World, visit: Visit, fewest: usize) {
    let empty = |world: &mut World, name: &str| {
        world.advance(seconds(300));
        assert_eq!(world.count_at(name), 0, "{:#?}", world.records);
    };
    match visit {
        Visit::Drain { worker, stops, is_heard } => {
            world.fewest = fewest;
            let name = NAMES[worker];
            world.drain(name);
            empty(world, name);
            if stops {
                world.leave(name, is_heard);
                world.restart(name);
            }
            world.ready(name);
        }
        Visit::TakenOver { worker, after } => {
            world.fewest = fewest;
            world.drain(NAMES[worker]);
            world.advance(seconds(after));
            world.take_over();
            empty(world, NAMES[worker]);
            world.ready(NAMES[worker]);
        }
        Visit::Stop(place) => {
            world.fewest = 0;
            if let Some((tag, node)) = world.running(true).get(place).cloned() {
                world.end(&tag, &node, EndKind::Killed);
            }
        }
        Visit::Leave { worker, is_heard } => {
            world.fewest = 0;
            world.leave(NAMES[worker], is_heard);
            world.advance(seconds(3));
            world.restart(NAMES[worker]);
        }
        Visit::Advance(time) => world.advance(seconds(time)),
    }
    // Wait for the backoff after repeated stops to end.
    world.fewest = 0;
    world.advance(seconds(60));
}

fn stays(
    count: usize,
    policies: (LostPolicy, UpdatePolicy, RestartPolicy),
    stopped_as: EndKind,
    visits: Vec<Visit>,
) {
    let mut job = spec(Count::Exactly(count as u32));
    (job.on_lost, job.update, job.restart) = policies;
    let fewest = count.saturating_sub(job.update.max_parallel as usize);
    let may_overlap = !matches!(job.on_lost, LostPolicy::StopAfter(_));
    let mut world = World::new(&NAMES, job);
    world.stopped_as = stopped_as;
    for visit in visits {
        visited(&mut world, visit, if may_overlap { count } else { fewest });
        assert_eq!(world.running(false).len(), count, "{:#?}", world.records);
        assert!(
            world
                .records
                .values()
                .all(|record| record.state == InstanceState::Running && record.failures == 0)
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 400,
        max_shrink_iters: 20_000,
        failure_persistence: Some(Box::new(FileFailurePersistence::WithSource("regressions"))),
        ..ProptestConfig::default()
    })]

    #[test]
    fn so_many_as_were_asked_for(
        count in 0..5_u32, policies in policies(), steps in prop::collection::vec(step(), 0..60)
    ) {
        holds(Count::Exactly(count), policies, steps);
    }

    /// An external stop never costs the job an instance, and a drain never takes down more instances than the
    /// update policy allows.
    #[test]
    fn a_job_stays_whoever_stops_its_tasks(
        count in 1..6_usize,
        policies in policies(),
        is_final in any::<bool>(),
        stopped_as in prop_oneof![Just(EndKind::Killed), Just(EndKind::Succeeded)],
        visits in prop::collection::vec(visit(), 0..12),
    ) {
        let (lost, update, restart) = policies;
        // With `is_final`, a task that ended on its own would not be restarted.
        let (when, restarts_max) = if is_final { (RestartWhen::OnFailure, Some(0)) } else { (restart.when, None) };
        stays(count, (lost, update, RestartPolicy { when, restarts_max, ..restart }), stopped_as, visits);
    }

    #[test]
    fn one_on_each_node(policies in policies(), steps in prop::collection::vec(step(), 0..60)) {
        holds(Count::PerNode, policies, steps);
    }
}
