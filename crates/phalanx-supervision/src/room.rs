//! Estimates a worker's task count and task limit.
//!
//! A worker reports its task count a few seconds late, and never reports its limit. The supervisor therefore
//! counts its own starts and ends until reports reflect them, and learns the limit from a refused start. All
//! jobs share the estimate.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use phalanx_placement::Class;

/// How long a start or an end is counted while no report reflects it. This exceeds a worker's longest delay
/// in reporting a changed task count.
const UNSEEN_MAX: Duration = Duration::from_secs(7);

/// The delay before another task is tried on a full worker, whose tasks may belong to other classes by then.
const TRY_PAUSE: Duration = Duration::from_secs(10);

/// The delay before further tasks are tried after a full worker accepted the last ones, and the maximum
/// number tried at once.
const MORE_PAUSE: Duration = Duration::from_secs(2);
const MORE_MAX: u32 = 8;

/// The estimated task count and limits of one boot of a worker.
#[derive(Debug, Default)]
pub(crate) struct Room {
    reported: u32,
    /// Starts minus ends that no report has reflected yet, in the current time window and in the previous
    /// one.
    unseen: i64,
    unseen_before: i64,
    turned_at: Option<Instant>,
    /// The learned limit for each job class that the worker has refused.
    full: BTreeMap<Class, Full>,
}

/// A worker's task limit for one job class, learned from a refused start.
#[derive(Debug)]
struct Full {
    /// The total task count, across all classes, at which the worker refused this class.
    at: u32,
    /// The number of extra tasks that may be tried now, when that was set, and the number to try next.
    tried: u32,
    since: Instant,
    next: u32,
}

impl Room {
    /// Returns the worker's estimated task count.
    pub(crate) fn tasks(&self) -> u32 {
        let tasks = i64::from(self.reported) + self.unseen + self.unseen_before;
        u32::try_from(tasks.max(0)).unwrap_or(u32::MAX)
    }

    /// Records a reported task count. A change in the count is assumed to reflect the starts and ends that
    /// were counted locally.
    pub(crate) fn handle_report(&mut self, now: Instant, tasks: u32) {
        let mut shown = i64::from(tasks) - i64::from(self.reported);
        for unseen in [&mut self.unseen_before, &mut self.unseen] {
            let seen = if *unseen < 0 { shown.clamp(*unseen, 0) } else { shown.clamp(0, *unseen) };
            (*unseen, shown) = (*unseen - seen, shown - seen);
        }
        if self.turned_at.is_none_or(|at| now >= at + UNSEEN_MAX) {
            (self.unseen_before, self.unseen, self.turned_at) = (self.unseen, 0, Some(now));
        }
        self.reported = tasks;
        let has = self.tasks();
        self.full.values_mut().for_each(|full| full.handle_report(now, tasks, has));
    }

    /// Counts a task that was sent to the worker.
    pub(crate) fn count_start(&mut self) {
        self.unseen += 1;
    }

    /// Counts a task that has ended on the worker.
    pub(crate) fn count_end(&mut self) {
        self.unseen -= 1;
    }

    /// Records that the worker refused a task of `class` because it is full.
    pub(crate) fn refuse(&mut self, now: Instant, class: &Class) {
        // If a report has already cancelled this start's count, that report reflected another supervisor's
        // task.
        if let Some(unseen) =
            [&mut self.unseen, &mut self.unseen_before].into_iter().find(|unseen| **unseen > 0)
        {
            *unseen -= 1;
        }
        self.full.insert(class.clone(), Full { at: self.tasks(), tried: 0, since: now, next: 1 });
    }

    /// Returns the worker's task limit for `class`, if the worker has reached it and no probe is due.
    pub(crate) fn full_at(&self, class: &Class) -> Option<u32> {
        let full = self.full.get(class)?;
        (self.tasks() >= full.at.saturating_add(full.tried)).then_some(full.at)
    }

    /// Returns whether the worker has refused a task of `class` and has at least as many tasks now as it had
    /// then.
    pub(crate) fn has_refused(&self, class: &Class) -> bool {
        self.full.get(class).is_some_and(|full| self.tasks() >= full.at)
    }

    /// Returns whether the worker has refused a task of `class` and has reported fewer tasks since. A locally
    /// counted end is not enough, because a report may already have reflected it.
    pub(crate) fn has_fewer(&self, class: &Class) -> bool {
        self.full.get(class).is_some_and(|full| self.reported.max(self.tasks()) < full.at)
    }
}

impl Full {
    fn handle_report(&mut self, now: Instant, reported: u32, has: u32) {
        if reported > self.at {
            // The limit is at least the number of tasks that the worker runs.
            (self.at, self.tried) = (reported, 0);
        }
        let pause = if self.next == 1 { TRY_PAUSE } else { MORE_PAUSE };
        if has >= self.at.saturating_add(self.tried) && now >= self.since + pause {
            (self.tried, self.since, self.next) = (self.next, now, (self.next * 2).min(MORE_MAX));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn class() -> Class {
        Class { name: "shop.web".into(), version: 1 }
    }

    #[allow(clippy::disallowed_methods, reason = "a test may start at any time")]
    fn begin() -> Instant {
        Instant::now()
    }

    #[test]
    fn what_was_sent_counts_until_a_report_shows_it() {
        let (mut room, now) = (Room::default(), begin());
        room.handle_report(now, 3);
        for _ in 0..4 {
            room.count_start();
        }
        assert_eq!(room.tasks(), 7);
        // This report was sent before the tasks arrived.
        room.handle_report(now + Duration::from_secs(1), 3);
        assert_eq!(room.tasks(), 7);
        room.handle_report(now + Duration::from_secs(2), 5);
        assert_eq!(room.tasks(), 7);
        room.count_end();
        assert_eq!(room.tasks(), 6);
        // A start that no report ever reflects is assumed to have ended.
        for second in 3..20 {
            room.handle_report(now + Duration::from_secs(second), 5);
        }
        assert_eq!(room.tasks(), 5);
    }

    #[test]
    fn a_refusal_holds_until_there_are_fewer_and_one_is_tried_now_and_then() {
        let (mut room, now) = (Room::default(), begin());
        let at = |second| now + Duration::from_secs(second);
        room.handle_report(now, 64);
        assert_eq!(room.full_at(&class()), None);
        room.refuse(now, &class());
        for second in 1..10 {
            room.handle_report(at(second), 64);
            assert_eq!(room.full_at(&class()), Some(64));
        }
        assert_eq!(room.full_at(&Class { version: 2, ..class() }), None, "each class has its own limit");
        room.handle_report(at(9), 63);
        assert_eq!(room.full_at(&class()), None);
        room.count_start();
        assert_eq!(room.full_at(&class()), Some(64));
        room.handle_report(at(10), 64);
        assert_eq!(
            room.full_at(&class()),
            None,
            "a probe is due, since the tasks may be of another class by now"
        );
        room.count_start();
        assert_eq!(room.full_at(&class()), Some(64), "only one probe is allowed");
        room.refuse(at(10), &class());
        assert_eq!(room.full_at(&class()), Some(64));
        // The worker accepts the next probe, so more follow.
        room.handle_report(at(20), 64);
        room.count_start();
        room.handle_report(at(21), 65);
        assert_eq!(room.full_at(&class()), Some(65));
        room.handle_report(at(22), 65);
        room.count_start();
        assert_eq!(room.full_at(&class()), None);
        room.count_start();
        assert_eq!(room.full_at(&class()), Some(65));
    }

    /// Two starts are in flight when a report shows the tasks that another supervisor has started.
    #[test]
    fn what_was_refused_makes_no_room() {
        let (mut room, now) = (Room::default(), begin());
        room.handle_report(now, 62);
        room.count_start();
        room.count_start();
        room.handle_report(now, 64);
        for second in 0..9 {
            room.refuse(now, &class());
            room.handle_report(now + Duration::from_secs(second), 64);
            assert_eq!((room.tasks(), room.full_at(&class())), (64, Some(64)));
            assert!(!room.has_fewer(&class()));
        }
        room.handle_report(now + Duration::from_secs(9), 63);
        assert!(room.has_fewer(&class()));
    }

    proptest! {
        /// For any sequence of starts, ends and reports, the local adjustments eventually expire.
        #[test]
        fn reports_have_the_last_word(steps in prop::collection::vec((0..3_u8, 0..9_u32), 0..60), last in 0..9_u32) {
            let (mut room, mut now) = (Room::default(), begin());
            for (step, tasks) in steps {
                match step {
                    0 => room.count_start(),
                    1 => room.count_end(),
                    _ => room.handle_report(now, tasks),
                }
                now += Duration::from_millis(700);
            }
            for _ in 0..3 {
                now += UNSEEN_MAX;
                room.handle_report(now, last);
            }
            prop_assert_eq!(room.tasks(), last);
        }
    }
}
