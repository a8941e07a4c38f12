//! Tests of workers in allocations, and of `kill-when-lost`.

use phalanx_jobs::items::Cause;

use super::world::{World, ms, succeed};
use crate::engine::runner::Allocation;
use crate::model::Spec;
use crate::model::options::KillWhenLost;

/// Restarts the first worker in a new allocation.
fn allocate(world: &mut World, seconds: u64) {
    world.restart(0);
    let period = Some(world.now..world.now + ms(seconds * 1_000));
    world.workers[0].core.allocation = Allocation { result_delay: ms(1_000), period };
}

fn stop_after(world: &mut World, millis: u64) {
    world.run_for(ms(millis));
    world.with_worker(0, |core, now| core.leave(now));
    world.run_for(ms(2_000));
}

fn exclusive(spec: &mut Spec) {
    spec.lost_after = ms(10_000);
    spec.fields.set(&KillWhenLost).unwrap();
}

#[test]
fn stop_discards_the_results_of_the_last_second_whose_slots_were_reused() {
    let mut world = World::new(0, 1, 1.0, |_, _| succeed(400));
    allocate(&mut world, 3_600);
    let id = world.submit("ann", 9, |_| {});
    stop_after(&mut world, 2_100);
    assert_eq!((world.starts.len(), world.batches[&id].results.len()), (6, 2));
    allocate(&mut world, 3_600);
    world.finish();
    assert_eq!(world.batches[&id].results.len(), 9, "an interruption is no attempt");
}

#[test]
fn item_starts_only_if_its_timeout_fits() {
    let mut world = World::new(0, 1, 1.0, |_, _| succeed(20_000));
    allocate(&mut world, 100);
    let id = world.submit("ann", 3, |spec| spec.timeout = Some(ms(70_000)));
    world.run_for(ms(90_000));
    assert_eq!(world.starts.len(), 2);
    assert!(world.waiting(id).contains("time that the worker has left"), "{}", world.waiting(id));
}

#[test]
fn item_fails_after_two_whole_allocations_but_not_after_preemptions() {
    let mut world = World::new(0, 1, 1.0, |_, _| succeed(9_000_000));
    let id = world.submit("ann", 1, |spec| spec.retries = 5);
    for (seconds, results) in [(100, 0), (100, 0), (100, 0), (600, 1), (100, 1), (500, 2)] {
        allocate(&mut world, 600);
        stop_after(&mut world, seconds * 1_000);
        assert_eq!(world.batches[&id].results.len(), results);
    }
    let last = &world.batches[&id].results[1];
    assert!(last.is_final && last.end.failure.as_ref().unwrap().cause == Cause::Timeout);
}

#[test]
fn exclusive_attempts_do_not_overlap() {
    let faults: [fn(&mut World, usize); 3] = [
        |world, worker| world.workers[worker].is_cut = true,
        |world, worker| world.workers[worker].mute_from = 0,
        |world, worker| {
            world.workers[worker].mute_from = 1;
            world.take_over(false);
        },
    ];
    for (seed, fault) in (0..30).zip(faults.iter().cycle()) {
        let mut world = World::new(seed, 2, 1.0, |_, _| succeed(900_000));
        world.submit("ann", 1, exclusive);
        world.run_for(ms(5_000 + seed * 130));
        let worker = world.starts[0].worker;
        world.fault_rate = 0.02;
        fault(&mut world, worker);
        for _ in 0..600 {
            world.run_for(ms(100));
            assert!(world.running() <= 1, "seed {seed}");
        }
        assert!(world.starts.iter().any(|start| start.worker != worker), "seed {seed}");
    }
}

#[test]
fn exclusive_item_survives_a_takeover_and_a_short_outage() {
    let mut world = World::new(0, 2, 1.0, |_, _| succeed(60_000));
    world.submit("ann", 1, exclusive);
    world.run_for(ms(20_000));
    world.has_quorum = false;
    world.run_for(ms(4_000));
    world.has_quorum = true;
    world.take_over(true);
    world.finish();
    assert_eq!(world.starts.len(), 1);
}

#[test]
fn late_result_of_a_lost_worker_does_not_stop_the_next_exclusive_attempt() {
    let mut times = [5_000, 60_000].into_iter();
    let mut world = World::new(0, 2, 1.0, move |_, _| succeed(times.next().unwrap()));
    let id = world.submit("ann", 1, exclusive);
    world.run_for(ms(3_000));
    world.workers[world.starts[0].worker].is_cut = true;
    world.run_for(ms(30_000));
    world.workers[world.starts[0].worker].is_cut = false;
    world.finish();
    assert_eq!(world.batches[&id].results.last().unwrap().attempt, 2);
}
