//! Tests of batches that share a quota.

use phalanx_base::Resources;

use super::world::{World, ms, succeed};
use crate::engine::quota_monitor::Allowance;
use crate::model::quota::{Amount, Quota};
use crate::model::revision::Revision;

fn cores(cores: u32) -> Allowance {
    Allowance { quota: Quota { cores: Some(cores), ..Quota::default() }, ..Allowance::default() }
}

/// Runs for a while, and returns the most cores that ann's attempts had at a time.
fn peak(world: &mut World, millis: u64) -> f64 {
    let step = |_| {
        world.run_for(ms(5));
        let running = world.workers.iter().flat_map(|worker| worker.running.values());
        running.filter(|(id, _)| world.batches[id].header.owner == "ann").map(|it| it.1).sum()
    };
    (0..millis / 5).map(step).fold(0.0, f64::max)
}

#[test]
fn batches_take_turns_within_the_quota_and_other_users_get_the_rest() {
    for millis in [20, 700] {
        let mut world = World::new(0, 3, 4.0, move |_, _| succeed(millis));
        world.limit("ann", Allowance { jobs: Amount { cores: 1_000, gpus: 0 }, ..cores(5) });
        let first = world.submit("ann", 100_000, |_| {});
        assert_eq!(peak(&mut world, 1_500), 4.0);
        assert!(world.waiting(first).contains("quota of ann, which is 5 cores"), "{}", world.waiting(first));
        let wide = world.submit("ann", 3, |spec| spec.needs = Resources::new().cores(4.0));
        let (narrow, other) = (world.submit("ann", 6, |_| {}), world.submit("bob", 30, |_| {}));
        assert_eq!(peak(&mut world, 2_000 + 20 * millis), 4.0);
        assert_eq!([wide, narrow, other].map(|id| world.batches[&id].is_complete()), [true; 3]);
    }
}

#[test]
fn takeover_and_smaller_needs_do_not_free_the_quota_of_running_items() {
    let mut world = World::new(0, 3, 4.0, |_, _| succeed(8_000));
    world.limit("ann", cores(4));
    let id = world.submit("ann", 10, |spec| spec.needs = Resources::new().cores(2.0));
    assert_eq!(peak(&mut world, 2_000), 4.0);
    world.submit("ann", 2, |_| {});
    world.take_over(true);
    assert_eq!(peak(&mut world, 2_000), 4.0);
    world.change(id, |header| {
        let submitted = header.spec.attempt_settings(&header.spec.needs);
        header.spec.fields.set(&Revision { number: 1, uploads_revision: 0, submitted }).unwrap();
        header.spec.needs = Resources::new().cores(0.5);
    });
    assert_eq!(peak(&mut world, 10_000), 4.0);
    world.finish();
}

#[test]
fn batch_that_no_worker_takes_does_not_keep_the_quota() {
    let mut world = World::new(0, 1, 2.0, |_, _| succeed(20));
    world.limit("ann", cores(1));
    let _task = world.workers[0].ledger.reserve(&Resources::new().memory(4));
    world.submit("ann", 1, |spec| (spec.priority, spec.needs) = (1, Resources::new().cores(1.0).memory(1)));
    let id = world.submit("ann", 100, |_| {});
    world.run_for(ms(6_000));
    assert!(world.batches[&id].is_complete(), "{}", world.waiting(id));
}

#[test]
fn later_quota_stalls_a_batch_with_a_reason_and_lowers_its_settings() {
    let mut world = World::new(0, 1, 2.0, |_, start| {
        let expected = if start.index == 0 { (9, None) } else { (1, Some(ms(60_000))) };
        assert_eq!((start.spec.priority, start.spec.timeout), expected);
        succeed(3_000)
    });
    let id = world.submit("ann", 3, |spec| (spec.priority, spec.needs) = (9, Resources::new().cores(2.0)));
    world.run_for(ms(2_000));
    let full = Allowance { excess: Some("it is full".to_owned()), ..cores(2) };
    for (allowance, reason) in [(cores(1), "An item needs 2 cores"), (full, "it is full")] {
        world.limit("ann", allowance);
        world.run_for(ms(4_000));
        assert!(world.starts.len() == 1 && world.waiting(id).contains(reason), "{}", world.waiting(id));
    }
    let quota = Quota { priority: Some(1), timeout: Some(ms(60_000)), ..Quota::default() };
    world.limit("ann", Allowance { quota, ..Allowance::default() });
    world.finish();
}
