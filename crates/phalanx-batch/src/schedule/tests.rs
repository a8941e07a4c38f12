//! Tests of the decisions about one schedule, without a cluster.

use std::collections::BTreeSet;

use phalanx_jobs::items::BatchId;

use super::record::{HISTORY_MAX, Observed, Owner, Record};
use crate::model::backend::Identity;
use crate::model::error::BatchError;
use crate::model::schedule::RunOutcome::{self, Cancelled, Failed, Missed, Running, Skipped, Succeeded};
use crate::model::schedule::{MissedPolicy, OverlapPolicy, Schedule, ScheduleProblemKind as Kind};
use crate::model::timetable::{Timetable, milliseconds};

/// The start of 2026.
const START: i64 = 1_767_225_600;
const HOUR: i64 = 3_600;
const DAY: i64 = 24 * HOUR;

/// Returns the encoded record of a schedule that has this run.
pub(crate) fn record_with_run(run: BatchId) -> bytes::Bytes {
    let mut record = Subject::new(Schedule::new("monthly", "0 0 1 * *")).record;
    record.start_manual(0, run, "run".to_owned(), 0);
    record.encode()
}

struct Subject {
    record: Record,
    timetable: Timetable,
    fired: BTreeSet<i64>,
}

impl Subject {
    fn new(schedule: Schedule) -> Self {
        let timetable = schedule.check().unwrap();
        let owner = Owner { name: "ann".to_owned(), identity: Identity::Cluster, classes: Vec::new() };
        let record = Record::new(schedule, BatchId(0), owner, timetable.position(START));
        Self { record, timetable, fired: BTreeSet::new() }
    }

    /// Does what the driver does at `START + time`, and returns the tick that it has fired.
    fn at(&mut self, time: i64) -> Option<i64> {
        let (now, mut fired) = (START + time, None);
        self.record.rewind(&self.timetable, now);
        while self.record.deadline(&self.timetable).is_some_and(|deadline| deadline <= now) {
            if let Some(tick) = self.record.take_due(&self.timetable, now) {
                assert!(self.fired.insert(tick.at) && tick.at <= now, "{tick:?} has fired twice, or early");
                self.record.start(tick, BatchId(tick.at as u64), "run".to_owned(), milliseconds(now));
                fired = Some(tick.at - START);
            }
        }
        fired
    }

    /// Ends the unfinished runs, and deletes the surplus ones.
    fn finish(&mut self, time: i64, outcome: RunOutcome) {
        let running: Vec<_> = self.record.running().map(|(_, id)| id).collect();
        let (surplus, changed_ms) = (self.record.surplus(), milliseconds(START + time));
        self.record.observe(|id| match running.contains(&id) {
            true => Observed::Exists { outcome, reason: None, changed_ms },
            false if surplus.contains(&id) => Observed::Gone,
            false => Observed::Unreadable,
        });
    }

    fn history(&self) -> Vec<(RunOutcome, u64)> {
        self.record.history.iter().map(|(run, _)| (run.outcome, run.ticks)).collect()
    }

    fn problems(&self, time: i64) -> Vec<Kind> {
        self.record
            .problems(Ok(&self.timetable), START + time, true)
            .iter()
            .map(|problem| problem.kind)
            .collect()
    }
}

fn hourly() -> Schedule {
    Schedule::new("s", "@hourly")
}

#[test]
fn year_of_downtime_is_one_entry_and_at_most_one_run() {
    let mut once = Subject::new(Schedule::new("s", "* * * * *").time_zone("Europe/Berlin"));
    assert_eq!(once.problems(365 * DAY), [Kind::Stalled]);
    assert_eq!(once.at(365 * DAY + 5), Some(365 * DAY));
    assert_eq!(once.history(), [(Missed, 525_599), (Running, 1)]);
    once.finish(365 * DAY + 9, Succeeded);
    assert_eq!(once.problems(365 * DAY + 10), [Kind::Missed]);

    let mut skip = Subject::new(hourly().missed(MissedPolicy::Skip));
    assert_eq!((skip.at(3 * HOUR + 301), skip.at(4 * HOUR + 300)), (None, Some(4 * HOUR)));
    assert_eq!(skip.history(), [(Missed, 3), (Running, 1)]);
    skip.finish(4 * HOUR + 400, Succeeded);
    assert_eq!(skip.problems(4 * HOUR + 400), []);
}

#[test]
fn overlap_policies_account_for_every_tick() {
    let run = |overlap| {
        let mut subject = Subject::new(hourly().overlap(overlap).missed(MissedPolicy::Skip));
        (1..=20).for_each(|hour| _ = subject.at(hour * HOUR));
        let problems = subject.problems(20 * HOUR);
        subject.finish(20 * HOUR + 900, Succeeded);
        subject.at(20 * HOUR + 900);
        assert_eq!(problems, [Kind::Stalled]);
        subject.history()
    };
    assert_eq!(run(OverlapPolicy::Skip), [(Succeeded, 1), (Skipped, 19)]);
    assert_eq!(run(OverlapPolicy::Wait), [(Succeeded, 1), (Skipped, 18), (Running, 1)]);
    assert_eq!(run(OverlapPolicy::Allow)[15..], [(Succeeded, 1), (Skipped, 4)]);
}

#[test]
fn run_is_reported_from_its_first_skipped_tick_until_it_ends() {
    let mut subject = Subject::new(hourly());
    let reported = |subject: &Subject, time| subject.record.clone().status(START + time, 0, false).problems;
    subject.at(HOUR);
    assert!(reported(&subject, 2 * HOUR - 1).is_empty());
    subject.at(2 * HOUR);
    assert_eq!(reported(&subject, 2 * HOUR)[0].message, "run run has not finished, so 1 tick was skipped");
    assert_eq!(subject.problems(2 * HOUR), [], "one tick raises no alert");
    subject.finish(2 * HOUR + 9, Succeeded);
    assert!(reported(&subject, 2 * HOUR + 9).is_empty());
}

#[test]
fn failure_lasts_until_a_later_success_and_keeps_its_batch() {
    let mut subject = Subject::new(hourly());
    let tick = subject.record.take_due(&subject.timetable, START + HOUR).unwrap();
    subject.record.fail(tick, &BatchError::invalid("no space"));
    assert_eq!(subject.problems(HOUR), [Kind::Failed]);
    for hour in 2..100 {
        subject.at(hour * HOUR);
        subject.finish(hour * HOUR, if hour == 3 { Failed } else { Succeeded });
        assert_eq!(subject.problems(hour * HOUR).is_empty(), hour != 3);
    }
    assert_eq!((subject.history().len(), subject.history()[0]), (HISTORY_MAX + 1, (Failed, 1)));
    let kept = subject.record.history.iter().filter(|(run, _)| run.is_kept).count();
    assert_eq!(kept - subject.record.surplus().len(), 4);
}

#[test]
fn three_replaced_runs_in_a_row_are_a_failure() {
    let mut subject = Subject::new(hourly().overlap(OverlapPolicy::Replace));
    let outcomes = [Cancelled, Cancelled, Succeeded, Cancelled, Cancelled, Cancelled, Cancelled, Succeeded];
    for (hour, outcome) in (1..).zip(outcomes) {
        subject.at(hour * HOUR);
        subject.finish(hour * HOUR, outcome);
        assert_eq!(subject.problems(hour * HOUR) == [Kind::Failed], hour == 6 || hour == 7, "{hour}");
    }
}

#[test]
fn clock_that_was_ahead_costs_only_the_ticks_that_it_fired() {
    let mut subject = Subject::new(hourly().overlap(OverlapPolicy::Allow));
    assert_eq!(subject.at(100 * 365 * DAY), Some(100 * 365 * DAY));
    assert_eq!((subject.at(10), subject.at(5 * HOUR), subject.at(20)), (None, Some(5 * HOUR), None));
    assert_eq!((subject.history(), subject.problems(20)), (vec![(Running, 1); 2], vec![]));
    for hour in 1..=6 {
        assert_eq!(subject.at(hour * HOUR), (hour != 5).then_some(hour * HOUR));
        assert_eq!(subject.problems(hour * HOUR) == [Kind::Stalled], hour == 4);
    }
}

#[test]
fn no_clock_fires_a_tick_twice_or_silences_a_schedule_unnoticed() {
    for seed in 0..100 {
        let mut random = fastrand::Rng::with_seed(seed);
        let every = ["@hourly", "30 2 * * *", "7m", "*/20 1-3 * * *"][random.usize(..4)];
        let mut subject = Subject::new(Schedule::new("s", every).time_zone("Europe/Berlin"));
        let (mut time, mut error) = (0, 0);
        for _ in 0..100 {
            time += random.i64(0..2 * HOUR);
            if random.u8(..8) == 0 {
                error = random.i64(-1..=1) * random.i64(0..[HOUR, DAY, 400 * DAY][seed as usize % 3]);
            }
            subject.at(time + error);
            subject.finish(time + error, Succeeded);
        }
        subject.at(time);
        let next = subject.timetable.after(subject.timetable.position(START + time + 60)).unwrap().at;
        let is_on_time = subject.record.deadline(&subject.timetable).is_some_and(|deadline| deadline <= next);
        assert!(is_on_time || subject.problems(time).contains(&Kind::Stalled), "seed {seed}");
        assert!(subject.record.encode().len() < 4_096, "seed {seed}");
    }
}

#[test]
fn advice_runs_each_missed_tick_until_none_is_left() {
    let mut subject = Subject::new(Schedule::new("s", "1h"));
    let now = 4 * 3_600;
    let latest = subject.at(now).unwrap();
    subject.finish(now, RunOutcome::Succeeded);

    for tick in [1, 2, 3].map(|hours| milliseconds(START + latest - hours * 3_600)) {
        let problems = subject.record.problems(Ok(&subject.timetable), START + now, false);
        assert!(
            problems[0].advice.contains(&format!("--tick {}`", subject.timetable.format(tick))),
            "{problems:?}"
        );

        let check =
            |tick| subject.record.check_past_tick(&subject.timetable, tick, milliseconds(START + now));
        assert!(check(tick).is_ok() && check(tick + 1_000).is_err() && check(tick + 5 * 3_600_000).is_err());

        subject.record.start_manual(tick, BatchId(tick), "run".to_owned(), milliseconds(START + now));
        subject.finish(now, RunOutcome::Succeeded);
        subject.record.settle_missed();
    }
    assert_eq!(subject.problems(now), []);
}
