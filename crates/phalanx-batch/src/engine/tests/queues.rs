//! Tests of the cancellation of single items, and of the latency of a queue with a lease.

use std::ops::Range;

use phalanx_jobs::items::{BatchId, Cause};

use super::world::{World, fail, ms, succeed};
use crate::engine::ranges::{Ranges, single};
use crate::engine::runner::Mode;
use crate::model::entry::Retried;

/// Returns the items that are recorded as cancelled before they started.
fn unstarted(world: &World, id: BatchId) -> Ranges {
    let results = world.batches[&id].results.iter();
    results.filter(|result| result.attempt == 0).map(|result| single(result.index)).collect()
}

/// Cancels items, and returns the time until the outcome was recorded, in milliseconds.
fn cancel(world: &mut World, id: BatchId, items: Range<u64>, kills: bool) -> u64 {
    let items = std::iter::once(items).collect();
    let is_decided = |_: &u64| {
        world.cancel(id, &items, kills) || {
            world.run_for(ms(1));
            false
        }
    };
    (0..20_000).find(is_decided).expect("a cancellation is decided")
}

#[test]
fn an_item_that_is_cancelled_as_unstarted_never_runs_whatever_fails() {
    let mut cancelled = 0;
    for seed in 0..40 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut world = World::new(seed, 3, 2.0, move |_, _| match random.u8(..30) {
            0 => fail(random.u64(..50), Cause::Exit(1)),
            1 => succeed(random.u64(..900)),
            _ => succeed(random.u64(..20)),
        });
        world.fault_rate = 0.02;
        let id = world.submit("ann", 600, |spec| (spec.retries, spec.lost_after) = (1, ms(1_000)));
        for _ in 0..60 {
            let (worker, pause) = (world.random.usize(..3), world.random.u64(..200));
            let next = world.starts.last().map_or(0, |start| start.index);
            let items = (0..6).map(|_| single((next + world.random.u64(..40)).min(599))).collect();
            let kills = world.random.u8(..8) == 0;
            world.cancel(id, &items, kills);
            match world.random.u8(..40) {
                kind @ 0..2 => world.take_over(kind == 0),
                2 => world.restart(worker),
                3 | 4 => world.workers[worker].is_cut ^= true,
                5 => world.with_worker(worker, |core, _| core.handle_mode(Mode::Stopped)),
                6..12 => world.with_worker(worker, |core, _| core.handle_mode(Mode::Ready)),
                _ => {}
            }
            world.run_for(ms(pause));
        }
        for worker in 0..3 {
            world.workers[worker].is_cut = false;
            world.with_worker(worker, |core, _| core.handle_mode(Mode::Ready));
        }
        world.finish();
        let unstarted = unstarted(&world, id);
        assert!(!world.starts.iter().any(|start| unstarted.contains(start.index)), "seed {seed}");
        cancelled += unstarted.len();
    }
    assert!(cancelled > 400, "{cancelled}");
}

/// Returns a world whose only worker has just started item 200, which takes `millis`, and has queued the next ones.
fn blocked_worker(items: u64, millis: u64) -> (World, BatchId) {
    let mut world =
        World::new(0, 1, 1.0, move |_, start| succeed(if start.index == 200 { millis } else { 1 }));
    let id = world.submit("ann", items, |_| {});
    while world.starts.len() <= 200 {
        world.run_for(ms(1));
    }
    world.run_for(ms(100));
    (world, id)
}

#[test]
fn a_queued_item_is_withdrawn_and_a_running_one_needs_a_kill() {
    let (mut world, id) = blocked_worker(220, 60_000);
    assert!(cancel(&mut world, id, 199..210, false) < 30);
    assert!(unstarted(&world, id).iter().flatten().eq(201..210));
    assert!(cancel(&mut world, id, 200..201, true) < 30);
    assert!(world.finish() < ms(500));
    assert_eq!((world.starts.len(), world.batches[&id].progress.totals.failed), (211, 10));
}

#[test]
fn a_cancellation_does_not_wait_for_an_unreachable_worker_to_be_lost() {
    let (mut world, id) = blocked_worker(202, 600);
    world.workers[0].is_cut = true;
    assert!(cancel(&mut world, id, 201..202, false) < 7_000);
    world.workers[0].is_cut = false;
    world.finish();
    assert_eq!(world.batches[&id].progress.totals.failed, 0);
}

#[test]
fn an_item_that_a_restore_has_discarded_gives_no_result_to_its_successor() {
    // The discarded item has either finished or still runs when the new scheduler reaches its worker.
    for (millis, items_at_claim) in [(1_500, 1), (1_500, 2), (60_000, 1), (60_000, 2)] {
        let mut outcomes = [succeed(1), succeed(millis), fail(1, Cause::Exit(1))].into_iter();
        let mut world = World::new(0, 1, 2.0, move |_, _| outcomes.next().unwrap());
        let id = world.submit("ann", 2, |_| {});
        world.run_for(ms(1_000));
        world.workers[0].is_cut = true;
        world.change(id, |header| header.items = items_at_claim);
        world.batches.get_mut(&id).unwrap().offset = 100;
        world.take_over(true);
        world.change(id, |header| header.items = 2);
        world.run_for(ms(1_000));
        world.workers[0].is_cut = false;
        world.finish();
        assert_eq!((world.starts.len(), world.running()), (3, 0));
        assert_eq!(world.batches[&id].progress.totals.failed, 1);
    }
}

#[test]
fn a_round_trip_under_a_lease_waits_for_no_timer() {
    let mut world = World::new(0, 2, 1.0, |_, start| succeed(if start.index == 0 { 60_000 } else { 0 }));
    let id = world.submit("ann", 1, |spec| spec.lease = Some(ms(60_000)));
    world.run_for(ms(2_000));
    for count in 1..100 {
        world.change(id, |header| header.items += 1);
        // Six messages take 1 ms each, and up to two commits take 3 ms each.
        world.run_for(ms(15));
        assert_eq!(world.batches[&id].results.len(), count);
    }
}

#[test]
fn a_retry_of_one_item_leaves_other_failures_and_running_attempts_alone() {
    for pause in [0, 5, 500] {
        let mut world = World::new(0, 1, 4.0, |_, start| match (start.index, start.ticket.round) {
            (2, _) => fail(5_000, Cause::Exit(2)),
            (_, 0) => fail(1, Cause::Exit(1)),
            _ => succeed(1),
        });
        let id = world.submit("ann", 3, |_| {});
        world.run_for(ms(2_000));
        let retried = Retried { base: 0, items: [(1, (1, Cause::Exit(1)))].into() };
        world.change(id, |header| (header.round, header.retried) = (1, Some(retried)));
        world.run_for(ms(pause));
        world.take_over(true);
        world.finish();
        let totals = &world.batches[&id].progress.totals;
        assert_eq!((world.starts.len(), totals.succeeded, totals.failed), (4, 1, 2));
        assert_eq!((totals.failures[0].count, &totals.failures[0].examples[..]), (1, &[0][..]));
    }
}

#[test]
fn the_totals_name_a_worker_only_if_failures_concentrate_on_it() {
    for (broken, suspects) in [(1, &["w0"][..]), (3, &[])] {
        let mut world =
            World::new(
                0,
                3,
                4.0,
                move |worker, _| if worker < broken { fail(1, Cause::Exit(1)) } else { succeed(100) },
            );
        let id = world.submit("ann", 60, |spec| spec.retries = 1);
        world.finish();
        let named: Vec<_> =
            world.batches[&id].progress.totals.suspect_workers().map(|it| it.0.to_string()).collect();
        assert_eq!(named, suspects);
    }
}

#[test]
fn workers_see_few_of_many_single_commands_and_start_them_in_order() {
    let mut world = World::new(0, 1, 1.0, |_, _| succeed(1_000));
    let mut submit = |_| {
        world.created_ms += 1;
        world.submit("ann", 1, |_| {})
    };
    let ids = Vec::from_iter((0..60).map(&mut submit));

    world.run_for(ms(500));
    assert_eq!(world.workers[0].core.end_batches(&[]).len(), 17);
    assert_eq!(world.waiting(ids[59]), world.waiting(ids[16]));

    world.take_over(true);
    world.finish();
    // The first start goes to whichever batch reaches the worker first.
    assert!(world.starts[1..].is_sorted_by_key(|start| ids.iter().position(|id| *id == start.batch)));
    assert_eq!(world.starts.len(), 60);
}
