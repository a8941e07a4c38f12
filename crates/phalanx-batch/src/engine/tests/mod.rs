//! Tests of the scheduler and runner cores together.

mod allocations;
mod large_clusters;
mod locality;
mod queues;
mod quotas;
mod retries;
mod transfers;
mod uneven;
mod vectors;
mod world;

use phalanx_base::Resources;
use phalanx_base::fields::UnknownField;
use phalanx_jobs::items::{Cause, Content, ItemEnd};

use self::world::{Outcome, World, fail, ms, succeed};
use super::Call;
use super::protocol::{Finished, failure};
use super::runner::Mode;
use crate::model::entry::Phase;

#[test]
fn every_item_gets_one_result_whatever_fails() {
    for seed in 0..30 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut world = World::new(seed, 3, 2.0, move |_, _| match random.u8(..20) {
            0 => fail(random.u64(..50), Cause::Exit(1)),
            1 => succeed(random.u64(..4_000)),
            _ => succeed(random.u64(..20)),
        });
        world.fault_rate = 0.03;
        let first = world.submit("ann", 200, |spec| (spec.retries, spec.lost_after) = (1, ms(2_000)));
        world.submit("bob", 40, |spec| spec.max_running = Some(2));
        for _ in 0..16 {
            let (worker, pause) = (world.random.usize(..3), world.random.u64(..2_500));
            match world.random.u8(..8) {
                kind @ 0..2 => world.take_over(kind == 0),
                2 => world.restart(worker),
                3 | 4 => world.workers[worker].is_cut ^= true,
                5 => world.has_quorum ^= true,
                6 => world.change(first, |header| header.items += 30),
                _ => world.change(first, |header| header.round += 1),
            }
            world.run_for(ms(pause));
        }
        world.has_quorum = true;
        world.workers.iter_mut().for_each(|worker| worker.is_cut = false);
        world.finish();
        world.fault_rate = 0.0;
        world.run_for(ms(15_000));
        assert!(
            world.workers.iter().all(|worker| worker.core.items() == 0),
            "seed {seed}: the runners are empty"
        );
    }
}

#[test]
fn the_first_result_waits_for_no_timer() {
    let mut world = World::new(0, 2, 1.0, |_, _| succeed(1));
    world.run_for(ms(100));
    let id = world.submit("ann", 1_000_000_000, |_| {});
    world.run_for(ms(15));
    assert!(!world.batches[&id].results.is_empty());
}

#[test]
fn takeovers_run_no_item_twice() {
    for seed in 0..20 {
        let mut world = World::new(seed, 3, 2.0, |_, start| succeed(start.index % 7 * 5));
        world.fault_rate = 0.02;
        world.submit("ann", 500, |spec| spec.lost_after = ms(600_000));
        for _ in 0..8 {
            let (pause, is_dead) = (world.random.u64(..700), world.random.bool());
            world.run_for(ms(pause));
            world.take_over(is_dead);
        }
        world.finish();
        assert_eq!(world.starts.len(), 500, "seed {seed}");
    }
}

#[test]
fn results_flow_after_a_takeover_although_a_worker_is_silent() {
    let mut world = World::new(0, 3, 2.0, |_, _| succeed(50));
    let id = world.submit("ann", 2_000, |_| {});
    world.run_for(ms(1_000));
    world.workers[0].is_cut = true;
    world.take_over(true);
    world.run_for(ms(1_000));
    let before = world.batches[&id].progress.totals.succeeded;
    world.run_for(ms(7_000));
    assert!(world.batches[&id].progress.totals.succeeded > before + 500);
    assert!(
        world.waiting(id).contains("unreachable workers run again after 30s (w0)"),
        "{}",
        world.waiting(id)
    );
    world.workers[0].is_cut = false;
    world.finish();
    assert_eq!(world.starts.len(), 2_000);
}

/// The world panics if a scheduler serves a transfer.
#[test]
fn worker_without_a_grant_gets_no_transfer() {
    let mut world = World::new(0, 2, 1.0, |_, _| succeed(5_000));
    let (id, mut stolen) = (world.submit("ann", 3, |spec| spec.max_running = Some(1)), Vec::new());
    world.with_worker(1, |core, _| core.handle_mode(Mode::Draining));
    world.tamper = Box::new(move |worker, reply| {
        reply.transfers.extend((worker == 1).then_some(id));
        for report in &mut reply.reports {
            match worker {
                0 => stolen.clone_from(&report.holdings),
                _ => report.holdings.clone_from(&stolen),
            }
        }
    });
    world.run_for(ms(1_000));
    world.take_over(true);
    world.finish();
}

#[test]
fn results_need_a_ticket_of_their_own_worker() {
    let mut world = World::new(0, 2, 1.0, |_, _| succeed(100));
    let mut stolen = Vec::new();
    world.tamper = Box::new(move |worker, reply| {
        for report in &mut reply.reports {
            if worker == 1 {
                stolen.clone_from(&report.holdings);
                continue;
            }
            let mut widened = report.holdings.clone();
            widened.iter_mut().for_each(|holding| holding.ticket.indexes = 0..u64::MAX);
            let own = std::mem::replace(&mut report.holdings, widened).len();
            report.holdings.extend(stolen.clone());
            let indexes = report.holdings[own..].iter().map(|holding| holding.ticket.indexes.start);
            let forged = indexes.zip(own..).chain([(19, 0), (u64::MAX, 0), (3, 99)]);
            let (serial, end) = (reply.version * 100, ItemEnd::default());
            let finished = |((index, holding), serial)| Finished {
                serial,
                holding,
                index,
                age_ms: 0,
                duration_us: 0,
                end: end.clone(),
            };
            report.results = forged.zip(serial..).map(finished).collect();
            report.wanted = report.wanted.min(u32::from(reply.version < 10));
        }
    });
    let id = world.submit("ann", 20, |_| {});
    world.run_for(ms(1_000));
    let results = &world.batches[&id].results;
    assert!(!results.is_empty() && results.iter().all(|result| result.worker.as_str() == "w1"));
}

#[test]
fn an_item_that_kills_its_worker_fails_alone() {
    for (case, (workers, delay)) in
        [(1, 0), (1, 30), (3, 0), (3, 30), (1, 0), (1, 30)].into_iter().enumerate()
    {
        let mut world = World::new(0, workers, 4.0, move |_, start| match start.index {
            5 => Outcome::Crash(ms(delay)),
            _ => succeed(200),
        });
        world.is_single_node = case >= 4;
        let id = world.submit("ann", 30, |_| {});
        world.finish();
        let failures = &world.batches[&id].progress.totals.failures;
        assert_eq!(
            (failures.len(), failures[0].cause, &failures[0].examples),
            (1, Cause::WorkerLost, &vec![5])
        );
    }
}

#[test]
fn a_retry_waits_and_moves_to_another_worker() {
    let mut world = World::new(0, 2, 1.0, |_, _| fail(10, Cause::Exit(3)));
    let id = world.submit("ann", 1, |spec| spec.retries = 2);
    world.finish();
    let attempts = world.batches[&id].results.iter().map(|result| (result.attempt, result.is_final));
    assert!(attempts.eq([(1, false), (2, false), (3, true)]));
    assert!(
        world
            .starts
            .windows(2)
            .all(|pair| pair[0].worker != pair[1].worker && pair[1].at - pair[0].at > ms(250))
    );
    world.change(id, |header| header.round += 1);
    world.finish();
    assert_eq!((world.starts.len(), world.batches[&id].progress.totals.failed), (6, 1));
}

#[test]
fn a_faulty_worker_fails_no_item_while_others_work() {
    let behaviour = |worker, _: &_| if worker == 0 { fail(0, Cause::Storage) } else { succeed(100) };
    let mut world = World::new(0, 2, 2.0, behaviour);
    let id = world.submit("ann", 300, |_| {});
    world.finish();
    assert_eq!(world.batches[&id].progress.totals.failed, 0);
    assert!(world.starts.len() < 320);

    let mut world = World::new(0, 2, 2.0, |_, _| fail(0, Cause::NotStarted));
    world.submit("ann", 300, |_| {});
    assert!(world.finish() < ms(3_000), "a program that starts nowhere fails quickly");
}

fn shortage() -> Outcome {
    Outcome::End(ms(1), failure(Cause::Shortage, "the disk is full"))
}

#[test]
fn items_wait_for_the_end_of_a_shortage() {
    let mut faults = 0..12;
    let mut world = World::new(0, 1, 2.0, move |_, _| faults.next().map_or(succeed(10), |_| shortage()));
    let id = world.submit("ann", 8, |_| {});
    world.run_for(ms(10_000));
    assert!(world.waiting(id).contains("the disk is full (w0)"), "{}", world.waiting(id));
    world.finish();
    let results = &world.batches[&id].results;
    assert!(results.len() == 8 && results.iter().all(|one| one.attempt == 1 && one.end.failure.is_none()));
}

#[test]
fn slow_shortage_shows_without_a_break_until_an_item_gets_past_it() {
    let slow_shortage = || Outcome::End(ms(20_000), failure(Cause::Shortage, "the server is unavailable"));
    let mut faults = 0..6;
    let mut world =
        World::new(0, 1, 1.0, move |_, _| faults.next().map_or(succeed(600_000), |_| slow_shortage()));
    let id = world.submit("ann", 1, |_| {});

    world.run_for(ms(61_000));
    for second in 61..116 {
        assert!(world.activity(id).running.is_empty(), "after {second} s");
        assert!(world.waiting(id).contains("unavailable"), "after {second} s");
        world.run_for(ms(1_000));
    }

    world.run_for(ms(90_000));
    assert_eq!(world.activity(id).running.len(), 1);
}

#[test]
fn an_item_that_always_meets_a_shortage_fails_after_an_hour() {
    let mut world = World::new(0, 1, 1.0, |_, _| shortage());
    let id = world.submit("ann", 1, |_| {});
    world.run_for(ms(3_500_000));
    assert!(world.batches[&id].results.is_empty() && world.starts.len() < 400);
    world.finish();
    assert_eq!((world.batches[&id].results.len(), world.batches[&id].progress.totals.failed), (1, 1));
}

#[test]
fn a_dead_supervisor_counts_as_a_lost_worker() {
    let mut world = World::new(0, 1, 2.0, |_, start| match (start.index, start.ticket.attempt) {
        (0, 3) => succeed(10),
        _ => fail(10, Cause::WorkerLost),
    });
    let id = world.submit("ann", 2, |_| {});
    world.finish();
    let totals = &world.batches[&id].progress.totals;
    assert_eq!((world.starts.len(), totals.succeeded, totals.failed), (6, 1, 1));
}

#[test]
fn limits_and_pauses_hold_in_the_whole_cluster() {
    let mut world = World::new(0, 3, 4.0, |_, _| succeed(20));
    let id = world.submit("ann", 400, |spec| spec.max_running = Some(5));
    for step in 0..500 {
        world.run_for(ms(1));
        assert!(world.running() <= 5);
        if step == 250 {
            world.take_over(true);
        }
    }
    assert!(world.starts.len() > 75 && world.waiting(id).contains("max-running"));
    world.change(id, |header| header.phase = Phase::Paused);
    world.run_for(ms(100));
    assert_eq!((world.running(), world.waiting(id).as_str()), (0, "The batch is paused."));
    world.change(id, |header| header.phase = Phase::Active);
    world.finish();

    let mut world = World::new(0, 2, 1.0, |_, _| fail(200, Cause::Exit(1)));
    world.submit("ann", 100, |spec| spec.max_failures = Some(3));
    world.run_for(ms(5_000));
    assert!(world.starts.len() <= 4);
}

#[test]
fn a_graceful_shutdown_costs_no_attempt() {
    let mut world = World::new(0, 2, 2.0, |_, _| succeed(1_000));
    let id = world.submit("ann", 12, |_| {});
    world.run_for(ms(1_500));
    world.with_worker(0, |core, _| core.handle_mode(Mode::Leaving));
    world.run_for(ms(100));
    assert!(world.workers[0].core.is_settled());
    world.workers[0].is_cut = true;
    world.take_over(true);
    assert!(world.finish() < ms(5_000), "the next scheduler does not wait for the worker");
    assert_eq!(world.batches[&id].results.len(), 12);
}

fn restart_only_node(world: &mut World) {
    world.with_worker(0, |core, _| core.handle_mode(Mode::Leaving));
    world.run_for(ms(300));
    world.restart(0);
    world.take_over(true);
}

#[test]
fn an_item_that_stops_its_node_does_not_block_the_others() {
    // A late stop cannot be distinguished from an operator's.
    for (delay, failed) in [(100, 1), (15_000, 0)] {
        let mut world = World::new(0, 1, 4.0, |_, _| succeed(20_000));
        let id = world.submit("ann", 16, |_| {});
        for _ in 0..600 {
            world.run_for(ms(1_000));
            if world.starts.iter().any(|it| it.index == 5 && it.at + ms(delay) <= world.now) {
                world.starts.clear();
                restart_only_node(&mut world);
            }
        }
        let totals = &world.batches[&id].progress.totals;
        assert_eq!((totals.succeeded, totals.failed), (15, failed));
    }
}

#[test]
fn repeated_graceful_restarts_fail_no_item() {
    let mut world = World::new(0, 1, 4.0, |_, _| succeed(60_000));
    let id = world.submit("ann", 4, |_| {});
    for _ in 0..40 {
        world.run_for(ms(20_000));
        restart_only_node(&mut world);
    }
    world.finish();
    assert_eq!(world.batches[&id].progress.totals.succeeded, 4);
}

#[test]
fn an_ended_batch_stops_and_ignores_its_old_scheduler() {
    let mut world = World::new(0, 1, 2.0, |_, _| succeed(60_000));
    let id = world.submit("ann", 9, |_| {});
    world.run_for(ms(100));
    world.with_worker(0, |core, _| assert_eq!(core.end_batches(&[(id, 0)]), [(id, 1)]));
    world.with_worker(0, |core, _| assert_eq!(core.end_batches(&[(id, 1)]), []));
    world.change(id, |header| header.phase = Phase::Cancelled);
    world.run_for(ms(100));
    assert!(world.workers[0].core.is_empty() && world.running() == 0);
}

#[test]
fn a_lost_worker_rejoins_whether_or_not_it_has_left_the_list() {
    for stays_listed in [false, true] {
        let mut world = World::new(0, 1, 1.0, |_, _| succeed(1_000));
        let id = world.submit("ann", 3, |spec| spec.lost_after = ms(5_000));
        world.run_for(ms(500));
        (world.lists_cut_workers, world.workers[0].is_cut) = (stays_listed, true);
        world.run_for(ms(60_000));
        world.workers[0].is_cut = false;
        world.finish();
        assert_eq!(world.batches[&id].progress.totals.succeeded, 3);
    }
}

#[test]
fn no_worker_is_lost_during_a_mass_failure() {
    let mut world = World::new(0, 5, 1.0, |_, _| succeed(1_000));
    world.submit("ann", 10, |spec| spec.lost_after = ms(5_000));
    world.run_for(ms(500));
    world.workers[..3].iter_mut().for_each(|worker| worker.is_cut = true);
    world.run_for(ms(60_000));
    world.workers.iter_mut().for_each(|worker| worker.is_cut = false);
    world.finish();
    assert_eq!(world.starts.len(), 10);
}

#[test]
fn large_results_wait_at_the_runners_without_a_quorum() {
    let end = ItemEnd { output: Content::Inline(vec![0; 100 << 10].into()), ..ItemEnd::default() };
    let mut world = World::new(0, 8, 8.0, move |_, _| Outcome::End(ms(5), end.clone()));
    let id = world.submit("ann", 1_000, |_| {});
    world.run_for(ms(50));
    world.has_quorum = false;
    world.run_for(ms(5_000));
    assert!(world.waiting(id).contains("no quorum") && world.starts.len() < 1_000);
    world.has_quorum = true;
    world.finish();
    assert_eq!(world.starts.len(), 1_000);
}

#[test]
fn short_items_are_prefetched_and_long_ones_are_not_hoarded() {
    let mut world = World::new(0, 2, 1.0, |_, _| succeed(1));
    let id = world.submit("ann", 5_000, |_| {});
    assert!(world.finish() <= ms(2_700));
    assert!(world.batches[&id].progress.pages < 80);

    let mut world = World::new(0, 4, 1.0, |_, start| succeed(if start.index < 1_000 { 1 } else { 10_000 }));
    world.submit("ann", 1_008, |_| {});
    assert!(world.finish() < ms(22_000));
}

#[test]
fn priority_comes_first_and_large_items_do_not_starve() {
    let mut world = World::new(0, 1, 4.0, |_, start| succeed(700 + start.index % 5 * 130));
    world.submit("ann", 100, |_| {});
    world.run_for(ms(3_000));
    let large = world.submit("bob", 1, |spec| spec.needs = Resources::new().cores(4.0));
    world.run_for(ms(2_200));
    assert!(world.batches[&large].is_complete());
    let urgent = world.submit("ann", 8, |spec| spec.priority = 1);
    world.run_for(ms(10));
    world.finish();
    let order: Vec<_> =
        world.starts.iter().map(|start| start.batch).skip_while(|batch| *batch != urgent).collect();
    assert_eq!(order[..8], [urgent; 8]);
}

/// Checks that slots stay busy with items of about a second, and that a late item gets the next free slot.
fn share_slots(workers: usize, batches: usize, busy_min: f64) {
    let mut world =
        World::new(0, workers, 2.0, |worker, start| succeed(800 + (start.index * 37 + worker as u64) % 400));
    for number in 0..batches {
        world.submit(&format!("user{}", number % 10), 100_000, |_| {});
    }
    world.run_for(ms(2_000));
    let mut busy = 0;
    for _ in 0..1_000 {
        world.run_for(ms(3));
        busy += world.running();
    }
    assert!(busy as f64 >= busy_min * 2_000.0 * workers as f64, "{busy}");
    let late = world.submit("late", 1, |_| {});
    let known_at = world.now + ms(5);
    world.run_for(ms(1_500));
    let start = world.starts.iter().find(|start| start.batch == late).unwrap();
    assert_eq!(start.index, 0);
    let is_overtaking = |other: &&world::Started| other.at > known_at && other.at < start.at;
    assert_eq!(world.starts.iter().filter(is_overtaking).count(), 0);
}

#[test]
fn users_share_busy_slots() {
    share_slots(20, 12, 0.97);
}

#[test]
#[ignore = "slow: takes about a minute without optimization"]
fn a_thousand_workers_stay_busy_with_two_hundred_batches() {
    share_slots(1_000, 200, 0.95);
}

#[test]
fn messages_match_the_released_vectors() {
    test_kit::check_vectors!("scheduler": Call);
}

#[test]
fn old_runners_get_batches_with_optional_fields_but_not_with_critical_ones() {
    let mut world = World::new(0, 2, 1.0, |_, _| succeed(1));
    world.has_old_workers = true;
    let critical = world.submit("ann", 5, |spec| spec.fields.set(&UnknownField::<true>).unwrap());
    let optional = world.submit("ann", 5, |spec| spec.fields.set(&UnknownField::<false>).unwrap());
    world.run_for(ms(3_000));
    assert!(world.batches[&optional].is_complete());
    assert!(world.starts.iter().all(|start| start.batch == optional));
    assert!(world.waiting(critical).contains("supports the batch's options"));
}
