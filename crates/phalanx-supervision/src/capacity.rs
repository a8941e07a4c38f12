//! Estimates a worker's task count and task limit.
//!
//! A worker reports its task count a few seconds late, and never reports its limit. The supervisor therefore
//! counts its own starts and ends until reports reflect them, and learns the limit from a refused start. All
//! jobs share the estimate.

use std::time::{Duration, Instant};

use phalanx_base::sorted::SortedMap;
use phalanx_placement::Class;

/// How long the estimated task count includes a task start or end that the worker's reports do not show yet.
/// This exceeds a worker's longest delay in reporting a changed task count.
const UNSEEN_MAX: Duration = Duration::from_secs(7);

/// How long to wait before trying to start another task on a worker that was full. A retry can succeed
/// because the worker may be running tasks of other job classes by then.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// The delay between trial starts on a worker that was considered full but accepted the last trial tasks. At
/// most `PROBES_MAX` tasks are tried at once.
const RAMP_UP_INTERVAL: Duration = Duration::from_secs(2);
const PROBES_MAX: u32 = 8;

/// The estimated task count and task limits of one worker process.
#[derive(Debug, Default)]
pub(crate) struct Capacity {
    reported: u32,
    /// The number of task starts minus the number of task ends that the worker's reports do not reflect yet.
    /// `unseen` covers the current time window, and `unseen_before` covers the previous one.
    unseen: i64,
    unseen_before: i64,
    window_start: Option<Instant>,
    /// The worker's task limit for each job class, as learned when the worker refused to start a task of that
    /// class.
    full: SortedMap<Class, Limit>,
}

/// A worker's task limit for one job class, learned from a refused start.
#[derive(Debug)]
struct Limit {
    /// The number of tasks, of all job classes together, that the worker had when it refused a task of this
    /// job class.
    at: u32,
    /// How many task starts may be tried now beyond the learned limit, to probe whether the limit still
    /// holds. `since` is when this number was set, and `next` is the number to allow the next time.
    probes: u32,
    since: Instant,
    next: u32,
}

impl Capacity {
    /// Returns the worker's estimated task count.
    pub(crate) fn tasks(&self) -> u32 {
        let tasks = i64::from(self.reported) + self.unseen + self.unseen_before;
        u32::try_from(tasks.max(0)).unwrap_or(u32::MAX)
    }

    /// Records the task count that the worker reported. Reports lag, so the supervisor also counts task
    /// starts and ends itself. A change in the reported count is assumed to include those starts and ends.
    pub(crate) fn handle_report(&mut self, now: Instant, tasks: u32) {
        let mut shown = i64::from(tasks) - i64::from(self.reported);
        for unseen in [&mut self.unseen_before, &mut self.unseen] {
            let seen = if *unseen < 0 { shown.clamp(*unseen, 0) } else { shown.clamp(0, *unseen) };
            (*unseen, shown) = (*unseen - seen, shown - seen);
        }
        if self.window_start.is_none_or(|at| now >= at + UNSEEN_MAX) {
            (self.unseen_before, self.unseen, self.window_start) = (self.unseen, 0, Some(now));
        }
        self.reported = tasks;
        let estimated = self.tasks();
        self.full.values_mut().for_each(|full| full.handle_report(now, tasks, estimated));
    }

    /// Returns whether a repetition of the last report would change nothing, however late it came.
    pub(crate) fn is_settled(&self) -> bool {
        let is_reached = |full: &Limit| self.tasks() >= full.at.saturating_add(full.probes);
        (self.unseen, self.unseen_before) == (0, 0) && !self.full.values().any(is_reached)
    }

    /// Counts a task that was sent to the worker.
    pub(crate) fn count_start(&mut self) {
        self.unseen += 1;
    }

    /// Counts a task that has ended on the worker.
    pub(crate) fn count_end(&mut self) {
        self.unseen -= 1;
    }

    /// Undoes the local count of a refused start. If a report has already cleared that count, there is nothing
    /// to undo: the report showed another supervisor's task.
    pub(crate) fn undo_start(&mut self) {
        if let Some(unseen) =
            [&mut self.unseen, &mut self.unseen_before].into_iter().find(|unseen| **unseen > 0)
        {
            *unseen -= 1;
        }
    }

    /// Records that the worker refused a task of job class `class` because the worker is at capacity.
    pub(crate) fn refuse(&mut self, now: Instant, class: &Class) {
        self.undo_start();
        self.full.insert(class.clone(), Limit { at: self.tasks(), probes: 0, since: now, next: 1 });
    }

    /// Returns the worker's task limit for `class` if the worker has reached it. Returns `None` if it is time
    /// to test whether the limit still applies, by trying to start more tasks.
    pub(crate) fn full_at(&self, class: &Class) -> Option<u32> {
        let full = self.full.get(class)?;
        (self.tasks() >= full.at.saturating_add(full.probes)).then_some(full.at)
    }

    /// Returns whether the worker has refused a task of the job class `class`, and still has at least as many
    /// tasks as it had at that refusal.
    pub(crate) fn has_refused(&self, class: &Class) -> bool {
        self.full.get(class).is_some_and(|full| self.tasks() >= full.at)
    }

    /// Returns whether the worker has refused a task of the job class `class`, and has since reported fewer
    /// tasks than it had then. A task end that was only counted locally is not enough, because the worker's
    /// last report may already include that end.
    pub(crate) fn is_below_limit(&self, class: &Class) -> bool {
        self.full.get(class).is_some_and(|full| self.reported.max(self.tasks()) < full.at)
    }
}

impl Limit {
    fn handle_report(&mut self, now: Instant, reported: u32, estimated: u32) {
        if reported > self.at {
            // The limit is at least the number of tasks that the worker runs.
            (self.at, self.probes) = (reported, 0);
        }
        let interval = if self.next == 1 { PROBE_INTERVAL } else { RAMP_UP_INTERVAL };
        if estimated >= self.at.saturating_add(self.probes) && now >= self.since + interval {
            (self.probes, self.since, self.next) = (self.next, now, (self.next * 2).min(PROBES_MAX));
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
    fn start_time() -> Instant {
        Instant::now()
    }

    #[test]
    fn start_is_counted_until_a_report_reflects_it() {
        let (mut capacity, now) = (Capacity::default(), start_time());
        capacity.handle_report(now, 3);
        for _ in 0..4 {
            capacity.count_start();
        }
        assert_eq!(capacity.tasks(), 7);
        // This report was sent before the tasks arrived.
        capacity.handle_report(now + Duration::from_secs(1), 3);
        assert_eq!(capacity.tasks(), 7);
        capacity.handle_report(now + Duration::from_secs(2), 5);
        assert_eq!(capacity.tasks(), 7);
        capacity.count_end();
        assert_eq!(capacity.tasks(), 6);
        // A start that no report ever reflects is assumed to have ended.
        for second in 3..20 {
            capacity.handle_report(now + Duration::from_secs(second), 5);
        }
        assert_eq!(capacity.tasks(), 5);
    }

    #[test]
    fn refused_worker_stays_full_until_it_has_fewer_tasks_or_a_probe_is_due() {
        let (mut capacity, now) = (Capacity::default(), start_time());
        let at = |second| now + Duration::from_secs(second);
        capacity.handle_report(now, 64);
        assert_eq!(capacity.full_at(&class()), None);
        capacity.refuse(now, &class());
        for second in 1..10 {
            capacity.handle_report(at(second), 64);
            assert_eq!(capacity.full_at(&class()), Some(64));
        }
        assert_eq!(capacity.full_at(&Class { version: 2, ..class() }), None, "each class has its own limit");
        capacity.handle_report(at(9), 63);
        assert_eq!(capacity.full_at(&class()), None);
        capacity.count_start();
        assert_eq!(capacity.full_at(&class()), Some(64));
        capacity.handle_report(at(10), 64);
        assert_eq!(
            capacity.full_at(&class()),
            None,
            "a probe is due, since the tasks may be of another class by now"
        );
        capacity.count_start();
        assert_eq!(capacity.full_at(&class()), Some(64), "only one probe is allowed");
        capacity.refuse(at(10), &class());
        assert_eq!(capacity.full_at(&class()), Some(64));
        // The worker accepts the next task that is tried beyond its limit, so more are tried.
        capacity.handle_report(at(20), 64);
        capacity.count_start();
        capacity.handle_report(at(21), 65);
        assert_eq!(capacity.full_at(&class()), Some(65));
        capacity.handle_report(at(22), 65);
        capacity.count_start();
        assert_eq!(capacity.full_at(&class()), None);
        capacity.count_start();
        assert_eq!(capacity.full_at(&class()), Some(65));
    }

    /// Two task starts are in flight when the worker reports two more tasks, which another supervisor has
    /// started. The worker then refuses both starts. It must still count as full afterwards.
    #[test]
    fn refused_starts_do_not_free_capacity() {
        let (mut capacity, now) = (Capacity::default(), start_time());
        capacity.handle_report(now, 62);
        capacity.count_start();
        capacity.count_start();
        capacity.handle_report(now, 64);
        for second in 0..9 {
            capacity.refuse(now, &class());
            capacity.handle_report(now + Duration::from_secs(second), 64);
            assert_eq!((capacity.tasks(), capacity.full_at(&class())), (64, Some(64)));
            assert!(!capacity.is_below_limit(&class()));
        }
        capacity.handle_report(now + Duration::from_secs(9), 63);
        assert!(capacity.is_below_limit(&class()));
    }

    proptest! {
        /// After any sequence of task starts, task ends and worker reports, the estimated task count must
        /// converge to the count that the worker reports. The locally counted starts and ends eventually
        /// expire.
        #[test]
        fn estimate_converges_to_the_reported_count(steps in prop::collection::vec((0..3_u8, 0..9_u32), 0..60), last in 0..9_u32) {
            let (mut capacity, mut now) = (Capacity::default(), start_time());
            for (step, tasks) in steps {
                match step {
                    0 => capacity.count_start(),
                    1 => capacity.count_end(),
                    _ => capacity.handle_report(now, tasks),
                }
                now += Duration::from_millis(700);
            }
            for _ in 0..3 {
                now += UNSEEN_MAX;
                capacity.handle_report(now, last);
            }
            prop_assert_eq!(capacity.tasks(), last);
        }
    }
}
