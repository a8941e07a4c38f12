//! Tests that programs run while files move.

use super::world::{Outcome, World, ms};

#[test]
fn slot_does_not_wait_for_inputs_or_outputs() {
    for run_ms in [200, 5_000] {
        let mut world = World::new(0, 1, 1.0, move |_, _| Outcome::Store(ms(run_ms), 100_000, ms(400)));
        world.fetch_time = Some(ms(300));
        world.submit("ann", 40, |_| {});

        // Only the first two inputs and the last output are awaited.
        let time = world.finish();
        assert!(time < ms(40 * run_ms + 1_500), "{time:?}");
    }
}

#[test]
fn waiting_outputs_are_bounded_and_have_no_result() {
    for (bytes, starts) in [(1 << 10, 5), (30 << 20, 3), (1 << 30, 1)] {
        let mut world = World::new(0, 1, 1.0, move |_, _| Outcome::Store(ms(10), bytes, ms(9_000)));
        let id = world.submit("ann", 20, |_| {});

        world.run_for(ms(8_000));
        assert_eq!(world.starts.len(), starts);
        assert!(world.batches[&id].results.is_empty());
    }
}

#[test]
fn item_that_was_fetched_ahead_does_not_wait_behind_a_long_one() {
    let mut world = World::new(0, 2, 1.0, |_, start| {
        Outcome::Store(ms(if start.index == 6 { 30_000 } else { 500 }), 100_000, ms(100))
    });
    world.fetch_time = Some(ms(100));
    let id = world.submit("ann", 20, |_| {});

    world.run_for(ms(15_000));
    assert_eq!(world.batches[&id].results.len(), 19);
}
