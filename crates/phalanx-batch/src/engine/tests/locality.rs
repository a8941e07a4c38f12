//! Tests of the preference for workers that have an item's input.

use phalanx_jobs::items::BatchId;

use super::world::{World, ms, succeed};
use crate::engine::protocol::{Cached, EarlierWork};
use crate::model::Step;

/// Runs items of one second on four workers. Returns the number that ran on `home(index)`, which has the input.
fn run(items: u8, home: fn(u8) -> usize, has_earlier_work: bool) -> usize {
    let mut world = World::new(0, 4, 1.0, |_, _| succeed(1_000));
    world.tamper = Box::new(move |worker, reply| {
        let cached = Cached::new((0..items).filter(|index| home(*index) == worker).map(|index| [index; 32]));
        reply.reports.iter_mut().for_each(|report| report.fields.set(&cached).unwrap());
        for report in reply.reports.iter_mut().filter(|_| has_earlier_work) {
            report.fields.set(&EarlierWork).unwrap();
        }
    });
    let step = Step {
        pipeline: "p".into(),
        pipeline_id: BatchId(9),
        name: "b".into(),
        position: 1,
        count: 2,
        each: Some("a".into()),
        after: Vec::new(),
        inputs: None,
    };
    world.submit("ann", items.into(), |spec| spec.step = Some(step));
    let time = world.finish();
    assert!(
        has_earlier_work || time < ms(u64::from(items.div_ceil(4)) * 1_050 + 300),
        "a slot was idle: {time:?}"
    );
    world.starts.iter().filter(|start| start.worker == home(start.index as u8)).count()
}

#[test]
fn items_run_where_their_inputs_are_unless_a_slot_would_be_idle() {
    assert_eq!(run(40, |index| usize::from(index / 2 % 4), false), 40);
    assert_eq!(run(2, |index| usize::from(3 - index), false), 2);
    assert_eq!(run(40, |_| 2, false), 10);
    assert_eq!(run(8, |_| 2, true), 8);
}
