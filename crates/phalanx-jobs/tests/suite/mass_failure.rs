//! Tests that a node reports a mass failure when most workers are lost at once, but not when they shut down
//! gracefully or move.

use std::time::Duration;

use phalanx_base::NodeStatus;
use phalanx_jobs::{LOST_PROXY_KEPT, LossCounts, MASS_WINDOW, MassChange, MassFailure};

use crate::common::Fleet;

/// A fleet of workers with a mass-failure detector that watches its losses.
struct Watched {
    fleet: Fleet,
    mass: MassFailure,
}

impl Watched {
    fn new(workers: u64) -> Self {
        let mut watched = Self { fleet: Fleet::new(workers), mass: MassFailure::default() };
        assert_eq!(watched.check(), None);
        watched
    }

    fn check(&mut self) -> Option<MassChange> {
        self.fleet.events();
        self.mass.handle_counts(self.fleet.core.losses())
    }

    fn counts(&self) -> [usize; 3] {
        let LossCounts { hosted, recent, missing } = self.fleet.core.losses();
        [hosted, recent, missing]
    }
}

#[test]
fn losing_three_of_four_is_a_mass_failure_until_most_are_back() {
    let mut watched = Watched::new(4);
    for worker in 0..2 {
        watched.fleet.lose(worker, false);
        assert_eq!(watched.check(), None);
    }
    watched.fleet.lose(2, false);
    assert_eq!(watched.check(), Some(MassChange::Began { lost: 3, known: 4 }));
    watched.fleet.lose(3, false);
    assert_eq!(watched.check(), None, "the mass failure should be reported once");
    watched.fleet.advance(MASS_WINDOW);
    assert_eq!(
        (watched.counts(), watched.check()),
        ([0, 0, 4], None),
        "the mass failure should outlast the window"
    );
    for worker in 0..2 {
        watched.fleet.attach(worker);
        assert_eq!(watched.check(), None);
    }
    watched.fleet.attach(2);
    assert_eq!(watched.check(), Some(MassChange::Ended));
    assert_eq!(watched.counts(), [3, 0, 1]);
}

#[test]
fn mass_failure_ends_when_the_lost_workers_are_forgotten() {
    let mut watched = Watched::new(10);
    (0..10).for_each(|worker| watched.fleet.lose(worker, false));
    assert_eq!(watched.check(), Some(MassChange::Began { lost: 10, known: 10 }));
    watched.fleet.advance(LOST_PROXY_KEPT - Duration::from_millis(1));
    assert_eq!(watched.check(), None);
    watched.fleet.advance(Duration::from_millis(1));
    assert_eq!((watched.counts(), watched.check()), ([0, 0, 0], Some(MassChange::Ended)));
}

#[test]
fn losses_spread_over_time_are_not_a_mass_failure() {
    let mut watched = Watched::new(10);
    for worker in 0..10 {
        watched.fleet.lose(worker, false);
        assert_eq!(watched.check(), None, "worker {worker}");
        watched.fleet.advance_with_heartbeats(MASS_WINDOW);
    }
}

#[test]
fn workers_that_stop_or_move_are_not_lost() {
    let mut watched = Watched::new(30);
    (0..10).for_each(|worker| watched.fleet.lose(worker, true));
    for worker in 10..20 {
        watched.fleet.report(worker, [NodeStatus::Stopping, NodeStatus::Stopped][worker as usize % 2]);
        watched.fleet.lose(worker, false);
    }
    watched.fleet.set_view(|view| view.acting = Some("b"));
    for worker in 20..30 {
        watched.fleet.stand_down(worker);
        watched.fleet.lose(worker, false);
    }
    assert_eq!((watched.counts(), watched.check()), ([0, 0, 0], None));
}

#[test]
fn heartbeat_timeout_is_a_loss_but_a_new_link_is_not() {
    let mut watched = Watched::new(8);
    (0..8).for_each(|worker| watched.fleet.attach(worker));
    assert_eq!(
        (watched.counts(), watched.check()),
        ([8, 0, 0], None),
        "each worker only switched to a newer link"
    );
    // All heartbeats stop, which the next periodic check detects.
    watched.fleet.advance(Duration::from_millis(15_250));
    assert_eq!(
        (watched.counts(), watched.check()),
        ([0, 8, 8], Some(MassChange::Began { lost: 8, known: 8 }))
    );
    // Workers that reconnect count as alive, even though they are redirected to another owner.
    watched.fleet.set_view(|view| view.acting = Some("b"));
    (0..5).for_each(|worker| watched.fleet.attach(worker));
    assert_eq!((watched.counts(), watched.check()), ([0, 3, 3], Some(MassChange::Ended)));
}

#[test]
fn links_closed_by_a_leaving_node_are_not_losses() {
    let mut watched = Watched::new(8);
    watched.fleet.set_view(|view| (view.acting, view.leaving) = (None, true));
    (0..8).for_each(|worker| watched.fleet.lose(worker, false));
    assert_eq!((watched.counts(), watched.check()), ([0, 0, 0], None));
}
