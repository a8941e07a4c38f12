//! Tests of changed settings, retry delays and raised memory. The workers have 4, 6, 8, … bytes of memory.

use phalanx_base::Resources;
use phalanx_jobs::items::{BatchId, Cause};

use super::world::{World, fail, ms, succeed};
use crate::engine::ranges::single;
use crate::model::Spec;
use crate::model::revision::{RetryPolicy, Revision, memory_of};

fn revise(world: &mut World, id: BatchId, change: impl FnOnce(&mut Spec)) {
    world.change(id, |header| {
        let spec = &mut header.spec;
        let (number, submitted) = (spec.revision() + 1, spec.attempt_settings(&spec.needs));
        spec.fields.set(&Revision { number, uploads_revision: 0, submitted }).unwrap();
        change(spec);
    });
}

fn raising(max_memory: u64) -> impl FnOnce(&mut Spec) {
    move |spec| {
        spec.needs = Resources::new().cores(1.0).memory(1);
        spec.set_retry_policy(RetryPolicy { max_memory, ..RetryPolicy::default() }).unwrap();
    }
}

#[test]
fn memory_doubles_up_to_the_limit_or_what_a_worker_has() {
    for (max, held_by_task, expected) in
        [(3, 0, &[1, 2, 3][..]), (99, 0, &[1, 2, 4, 6]), (99, 1, &[1, 2, 4, 5])]
    {
        let mut world = World::new(0, 2, 2.0, |_, _| fail(10, Cause::OutOfMemory));
        let _task = world.workers[1].ledger.reserve(&Resources::new().memory(held_by_task));
        let id = world.submit("ann", 1, raising(max));
        world.finish();
        let had = world.batches[&id].results.iter().map(|it| memory_of(&it.settings().unwrap().needs));
        assert_eq!(had.collect::<Vec<_>>(), expected);
    }
}

#[test]
fn raised_item_does_not_wait_for_a_worker_that_is_gone() {
    let mut world = World::new(0, 2, 2.0, |_, _| fail(10, Cause::OutOfMemory));
    world.submit("ann", 1, raising(99));
    world.run_for(ms(100));
    world.workers[1].is_cut = true;
    world.finish();
}

#[test]
fn raised_items_succeed_despite_takeovers_and_message_faults() {
    for seed in 0..20 {
        let mut world =
            World::new(seed, 2, 3.0, |_, start| match memory_of(&start.needs) > start.index % 4 {
                true => succeed(start.index * 40),
                false => fail(100, Cause::OutOfMemory),
            });
        world.fault_rate = 0.02;
        let id = world.submit("ann", 40, raising(5));
        for _ in 0..5 {
            let pause = world.random.u64(..3_000);
            world.run_for(ms(pause));
            world.take_over(pause.is_multiple_of(2));
        }
        world.finish();
        assert_eq!(world.batches[&id].progress.totals.failed, 0, "seed {seed}");
    }
}

#[test]
fn raised_item_is_not_starved_by_long_small_ones() {
    let mut world = World::new(0, 1, 4.0, |_, start| match start.index > 0 || memory_of(&start.needs) == 4 {
        true => succeed(20_000 + start.index % 7 * 1_000),
        false => fail(100, Cause::OutOfMemory),
    });
    let id = world.submit("ann", 1_000, raising(4));
    world.run_for(ms(300_000));
    assert!(world.batches[&id].results.iter().any(|it| it.index == 0 && it.end.failure.is_none()));
}

#[test]
fn takeover_does_not_shorten_the_retry_delay() {
    let mut world = World::new(0, 1, 1.0, |_, _| fail(10, Cause::Exit(1)));
    world.submit("ann", 1, |spec| {
        spec.retries = 2;
        spec.set_retry_policy(RetryPolicy { delay: ms(60_000), max_memory: 0 }).unwrap();
    });
    world.run_for(ms(5_000));
    world.take_over(true);
    world.finish();
    let gaps = world.starts.windows(2).map(|pair| (pair[1].at - pair[0].at).as_secs());
    assert_eq!(gaps.collect::<Vec<_>>(), [65, 60]);
}

#[test]
fn changes_apply_to_later_attempts_and_repeat_none() {
    let mut world = World::new(0, 2, 4.0, |_, _| succeed(10_000));
    let id = world.submit("ann", 12, |spec| spec.max_running = Some(1));
    world.run_for(ms(2_000));
    revise(&mut world, id, |spec| (spec.max_running, spec.needs) = (None, Resources::new().cores(2.0)));
    world.run_for(ms(2_000));
    assert_eq!(world.running(), 4);
    // The next scheduler has only the checkpoint, which lists both workers as eligible.
    world.run_for(ms(7_100));
    let started = world.starts.len();
    world.take_over(true);
    revise(&mut world, id, |spec| (spec.selector, spec.needs) = ("gpu".into(), Resources::new().cores(0.0)));
    world.run_for(ms(20_000));
    assert_eq!((world.starts.len(), world.batches[&id].results.len()), (started, started));
    revise(&mut world, id, |spec| spec.selector.clear());
    world.finish();
    assert_eq!(world.starts.len(), 12);
}

#[test]
fn retry_waits_for_the_cancelled_attempt_to_exit() {
    for is_whole_batch in [false, true] {
        let mut world = World::new(0, 2, 2.0, |_, _| succeed(60_000));
        world.stop_time = ms(10_000);
        let id = world.submit("ann", 1, |_| {});
        world.run_for(ms(1_000));
        if is_whole_batch {
            (0..2).for_each(|at| world.with_worker(at, |core, _| drop(core.end_batches(&[(id, 1)]))));
        } else {
            world.cancel(id, &[single(0)].into_iter().collect(), true);
        }
        world.run_for(ms(1_000));
        world.change(id, |header| header.round += 1);
        world.finish();
        assert_eq!((world.starts[1].at - world.starts[0].at + ms(100)).as_secs(), 11);
    }
}

#[test]
fn item_with_lost_files_runs_again_although_its_worker_repeats_the_old_success() {
    let mut world = World::new(0, 1, 3.0, |_, start| succeed(if start.index == 2 { 5_000 } else { 1_000 }));
    let id = world.submit("ann", 3, |_| {});
    world.run_for(ms(500));

    // Two successes are recorded while the worker is cut off, so it gets no receipt and keeps them.
    world.has_quorum = false;
    world.run_for(ms(1_000));
    world.workers[0].is_cut = true;
    world.has_quorum = true;
    world.run_for(ms(400));
    assert_eq!(world.batches[&id].progress.totals.succeeded, 2);

    world.workers[0].is_cut = false;
    world.change(id, |header| {
        header.round = 1;
        header.reruns.push(1, &[0].into());
    });
    world.finish();

    // Item 2 was not reopened, so its success counts although its ticket is of the earlier round.
    let started = Vec::from_iter(world.starts.iter().map(|start| start.index));
    assert_eq!(started, [0, 1, 2, 0]);
}
