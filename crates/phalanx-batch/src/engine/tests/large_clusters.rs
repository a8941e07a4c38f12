//! Tests of the load that many workers put on one scheduler.

use std::cell::Cell;
use std::rc::Rc;

use super::world::{World, ms, succeed};

#[test]
fn many_workers_are_contacted_gradually_and_polled_rarely() {
    const WORKERS: usize = 1_000;
    let (mut world, replies) = (World::new(1, WORKERS, 1.0, |_, _| succeed(35_000)), Rc::new(Cell::new(0)));
    let counter = replies.clone();
    world.tamper = Box::new(move |_, _| counter.set(counter.get() + 1));
    world.submit("ann", 2 * WORKERS as u64, |_| {});
    world.run_for(ms(1));
    assert_eq!(replies.get(), 256);
    world.run_for(ms(1_000));
    assert_eq!(world.running(), WORKERS);

    replies.set(0);
    world.run_for(ms(30_000));
    assert_eq!(replies.get(), 3 * WORKERS);
    assert!(world.finish() < ms(40_000), "a result does not wait for the end of a hold");
    assert_eq!(world.starts.len(), 2 * WORKERS);
}
