//! Tests of scheduling with broken workers, and with items and workers of different sizes.

use phalanx_base::Resources;
use phalanx_jobs::items::{BatchId, Cause};

use super::world::{World, fail, ms, succeed};

fn submit(world: &mut World, owner: &str, items: u64, cores: f64) -> BatchId {
    world.submit(owner, items, |spec| (spec.needs, spec.retries) = (Resources::new().cores(cores), 1))
}

#[test]
fn a_broken_worker_is_named_and_fails_no_item() {
    let behaviour = |worker, _: &_| if worker == 0 { fail(5, Cause::Exit(127)) } else { succeed(40_000) };
    let mut world = World::new(0, 3, 2.0, behaviour);
    let id = submit(&mut world, "ann", 40, 1.0);
    world.run_for(ms(30_000));
    let reasons = world.waiting(id);
    assert!(reasons.contains("Suspect workers") && reasons.contains("(w0)"), "{reasons}");
    assert!(world.starts.len() < 20);
    world.take_over(true);
    world.finish();
    assert_eq!(world.batches[&id].progress.totals.failed, 0);
}

#[test]
fn items_that_fail_everywhere_fail_at_full_speed() {
    for success_rate in [0.0, 0.1, 0.5] {
        let mut random = fastrand::Rng::with_seed(0);
        let mut world = World::new(0, 3, 4.0, move |_, _| match random.f64() < success_rate {
            true => succeed(200),
            false => fail(200, Cause::Exit(1)),
        });
        world.submit("ann", 1_200, |_| {});
        let time = world.finish();
        assert!(time < ms(22_000), "{success_rate}: {time:?}");
    }
}

#[test]
fn a_long_trial_item_clears_a_suspect_worker() {
    let mut failures = 0..9;
    let mut world = World::new(0, 2, 8.0, move |worker, _| match worker == 0 && failures.next().is_some() {
        true => fail(50, Cause::Exit(1)),
        false => succeed(3_600_000),
    });
    world.submit("ann", 100, |_| {});
    world.run_for(ms(10_000));
    assert_eq!(world.running(), 16);
}

#[test]
fn a_retry_does_not_wait_for_a_worker_that_is_full_of_tasks() {
    let mut world = World::new(0, 2, 1.0, |_, _| fail(10, Cause::Exit(1)));
    let _task = world.workers[1].ledger.reserve(&Resources::new().cores(1.0));
    submit(&mut world, "ann", 1, 1.0);
    assert!(world.finish() < ms(6_000));
}

#[test]
fn one_wide_item_reserves_one_worker() {
    let mut world =
        World::new(0, 3, 4.0, |_, start| succeed(if start.batch.0 == 0 { 300_000 } else { 1_000 }));
    submit(&mut world, "ann", 3, 3.0);
    world.run_for(ms(1_000));
    submit(&mut world, "ann", 1, 4.0);
    let small = submit(&mut world, "ann", 60, 1.0);
    world.run_for(ms(31_000));
    assert!(world.batches[&small].is_complete());
}

#[test]
fn a_wide_item_passes_a_stream_although_its_user_runs_a_long_one() {
    for (seed, workers, cores) in [(0, 1, 3.0), (0, 2, 4.0), (1, 2, 4.0), (2, 2, 4.0), (3, 2, 4.0)] {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut world = World::new(0, workers, 4.0, move |_, start| {
            succeed(if start.batch.0 == 0 { 600_000 } else { random.u64(500..1_000) })
        });
        submit(&mut world, "ann", 1, 1.0);
        world.run_for(ms(1_000));
        submit(&mut world, "bob", 100_000, 1.0);
        world.run_for(ms(3_000));
        let wide = submit(&mut world, "ann", 1, cores);
        world.run_for(ms(20_000));
        assert!(world.batches[&wide].is_complete(), "seed {seed}, {workers} workers");
    }
}

#[test]
fn waiting_batches_start_from_the_oldest() {
    let mut world = World::new(0, 1, 1.0, |_, _| succeed(200));
    submit(&mut world, "ann", 1, 1.0);
    world.run_for(ms(100));
    for number in 1..30 {
        world.created_ms = 100 - number;
        submit(&mut world, "ann", 1, 1.0);
    }
    world.finish();
    assert!(world.starts[1..].iter().map(|start| start.batch.0).eq((1..30).rev()));
}

/// Runs five users' endless batches on workers of 4 to 32 cores, of which every twentieth is broken, and submits a small
/// batch every five minutes. The durations follow a Pareto distribution from 30 s to 30 min.
fn run_uneven_cluster(seed: u64, workers: usize, minutes: u64) {
    const WIDTHS: [f64; 5] = [1.0, 2.0, 4.0, 8.0, 16.0];
    let is_broken = |worker: usize| worker % 20 == 7;
    let mut random = fastrand::Rng::with_seed(seed);
    let mut world = World::new(seed, workers, 0.0, move |worker, _| match is_broken(worker) {
        true => fail(20, Cause::Exit(127)),
        false => succeed((30_000.0 / random.f64().powf(1.0 / 1.5)).min(1_800_000.0) as u64),
    });
    for worker in 0..workers {
        world.workers[worker].cores = [4.0, 6.0, 8.0, 16.0, 24.0, 32.0][world.random.usize(..6)];
        world.restart(worker);
    }
    for (user, cores) in WIDTHS.into_iter().enumerate() {
        submit(&mut world, &format!("user{user}"), 1_000_000, cores);
        world.run_for(ms(10_000));
    }
    let (mut busy, mut total, mut small) = ([0.0; 6], 0.0, Vec::new());
    for step in 0..minutes * 6 {
        if step % 30 == 0 && step < minutes * 3 {
            let (user, width) = (world.random.usize(..5), world.random.usize(..5));
            small.push((submit(&mut world, &format!("user{user}"), 3, WIDTHS[width]), world.now));
        }
        world.run_for(ms(10_000));
        for (_, worker) in world.workers.iter().enumerate().filter(|(number, _)| !is_broken(*number)) {
            total += worker.cores;
            worker.running.values().for_each(|(batch, cores)| busy[batch.0.min(5) as usize] += cores);
        }
    }
    let wait = |(id, at): &(BatchId, _)| {
        let mut starts = world.starts.iter().filter(|it| it.batch == *id && !is_broken(it.worker));
        starts.nth(2).map(|last| last.at.duration_since(*at).as_secs())
    };
    let (shares, waits) = (busy.map(|cores| cores / total), small.iter().map(wait).collect::<Vec<_>>());
    let busy: f64 = shares.iter().sum();
    println!("seed {seed}: busy {busy:.3}, by batch {shares:.3?}, waits of small batches {waits:?}");
    assert!(world.batches.values().all(|batch| batch.progress.totals.failed == 0));
    assert!(busy >= 0.9 && shares[..5].iter().all(|share| *share > 0.05) && !waits.contains(&None));
}

#[test]
fn an_uneven_cluster_stays_busy_and_starves_nothing() {
    run_uneven_cluster(0, 20, 30);
}

#[test]
#[ignore = "slow: takes minutes without optimization"]
fn two_hundred_uneven_workers_stay_busy_and_starve_nothing() {
    run_uneven_cluster(0, 200, 60);
}
