//! The task that follows all schedules, and acts on those that this node owns.
//!
//! It has one timer, and none without schedules. The timer is set to the next tick, and to a review once a minute,
//! which notices a changed clock, a revoked owner, and a finished run that was retried or removed.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use phalanx_base::Spawn;
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_consensus::StateError;
use phalanx_consensus::internal::KeyChanges;
use phalanx_node::internal::{Authority, until};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::cursor::SKEW;
use super::record::{Observed, Record};
use super::{Loaded, PREFIX, ScheduleService};
use crate::model::schedule::RunOutcome;
use crate::model::timetable::{milliseconds, seconds};

const REVIEW: Duration = Duration::from_secs(60);

/// How long nothing fires after the clock has jumped, so that the other control nodes can outvote it.
const SETTLE: Duration = Duration::from_secs(30);

/// The delay before a step that has failed is repeated.
const BACKOFF: Duration = Duration::from_secs(1);

/// The least interval between two steps of a schedule, and between two checks for finished runs.
const PACE: Duration = Duration::from_millis(100);

/// The number of steps in flight.
const STEPS_MAX: usize = 32;

struct Driver {
    service: ScheduleService,
    changes: KeyChanges,
    /// Whether any schedule may have changed.
    needs_all: bool,
    /// The schedules that the next scan reviews.
    changed: SortedSet<String>,
    /// The schedules that wait for a step.
    wanted: VecDeque<String>,
    /// The time before which a schedule takes no step, or `None` while one waits or is in flight.
    held: SortedMap<String, Option<Instant>>,
    /// The last reading of both clocks.
    clock: (Instant, u64),
    /// Whether there were schedules at that time.
    was_used: bool,
    settled_at: Instant,
    review_at: Instant,
}

pub(super) async fn run(service: ScheduleService, changes: KeyChanges, spawn: Arc<dyn Spawn>) {
    let (mut owned, mut batches) = (service.0.owned.clone(), service.0.catalog.entries());
    let (start, (done, mut finished), mut in_flight) = (Instant::now(), mpsc::channel(STEPS_MAX), 0);
    let mut driver = Driver {
        clock: (start, service.now_ms()),
        service: service.clone(),
        changes,
        needs_all: true,
        changed: SortedSet::new(),
        wanted: VecDeque::new(),
        held: SortedMap::new(),
        was_used: false,
        settled_at: start,
        review_at: start,
    };
    // The time of the next check for finished runs, if a batch has changed since the last one.
    let mut check_at = None::<Instant>;
    loop {
        if let Err(error) = driver.load().await {
            tracing::debug!(%error, "cannot read the schedules");
            driver.needs_all = true;
        }
        let is_used = !service.0.loaded.borrow().is_empty();
        let wake = driver.scan(check_at.take_if(|at| *at <= Instant::now()).is_some());
        while in_flight < STEPS_MAX
            && let Some(name) = driver.wanted.pop_front()
        {
            let (service, clock, done) = (service.clone(), driver.clock, done.clone());
            in_flight += 1;
            spawn.spawn(Box::pin(async move {
                let delay = step(&service, &name, clock).await;
                let _ = done.send((name, delay)).await;
            }));
        }
        let wake = is_used.then(|| check_at.map_or(wake, |at| wake.min(at)));
        tokio::select! {
            biased;
            Some((name, delay)) = finished.recv() => {
                in_flight -= 1;
                driver.held.insert(name, Some(Instant::now() + delay));
            }
            () = driver.changes.changed() => {}
            () = until(wake) => {}
            Ok(()) = batches.changed(), if is_used && check_at.is_none() => check_at = Some(Instant::now() + PACE),
            change = owned.changed(), if is_used => match change {
                Some(_) => check_at = check_at.or(Some(Instant::now() + PACE)),
                None => return,
            },
        }
    }
}

/// Takes one step, and returns the delay before the schedule's next one.
async fn step(service: &ScheduleService, name: &str, (read_at, ms): (Instant, u64)) -> Duration {
    // The wall clock is not read again, because a jump must pass the driver's check first.
    let now_ms = || ms.saturating_add(read_at.elapsed().as_millis().try_into().unwrap_or(u64::MAX));
    match Box::pin(service.step(name, now_ms)).await {
        // Two owners whose clocks differ must not undo each other's writes in a loop.
        Ok(true) => BACKOFF,
        Ok(false) => PACE,
        Err(error) => {
            tracing::debug!(schedule = name, %error, "cannot update a schedule; retrying");
            BACKOFF
        }
    }
}

impl Driver {
    /// Reads the schedules that have changed.
    async fn load(&mut self) -> Result<(), StateError> {
        let mut keys = SortedSet::new();
        self.needs_all |=
            !self.changes.drain(|key| keys.extend(key.starts_with(PREFIX).then(|| key.to_owned())));
        let (state, mut entries) = (&self.service.0.state, Vec::new());
        if self.needs_all {
            entries = state.local_entries(PREFIX.to_owned()).await?;
        } else if keys.is_empty() {
            return Ok(());
        } else {
            for key in &keys {
                entries.extend(state.local_entry(key.clone()).await?);
            }
        }
        self.service.0.loaded.send_modify(|loaded| {
            if std::mem::take(&mut self.needs_all) {
                loaded.clear();
            }
            keys.iter().for_each(|key| drop(loaded.remove(&key[PREFIX.len()..])));
            for entry in entries {
                let name = &entry.key[PREFIX.len()..];
                let schedule = Record::decode(name, &entry.value).map(|record| {
                    let timetable = record.timetable();
                    let deadline = timetable.as_ref().ok().and_then(|timetable| record.deadline(timetable));
                    Loaded { record, timetable, deadline }
                });
                self.changed.insert(name.to_owned());
                loaded.insert(name.to_owned(), schedule);
            }
        });
        Ok(())
    }

    /// Reads the clocks, and returns the Unix time in milliseconds.
    fn read_clock(&mut self, is_used: bool) -> u64 {
        let (now, ms) = (Instant::now(), self.service.now_ms());
        let expected = seconds(self.clock.1) + (now - self.clock.0).as_secs().cast_signed();
        let jump = seconds(ms) - expected;
        if self.was_used && jump.abs() > SKEW {
            tracing::warn!(seconds = jump, "the clock has jumped, so schedules wait for 30 seconds");
            (self.settled_at, self.review_at) = (now + SETTLE, now + SETTLE);
        }
        (self.clock, self.was_used) = ((now, ms), is_used);
        ms
    }

    /// Finds the schedules that need a step, and returns the time of the next scan.
    fn scan(&mut self, checks_runs: bool) -> Instant {
        let service = self.service.clone();
        let loaded = service.0.loaded.borrow();
        let (ms, now) = (self.read_clock(!loaded.is_empty()), Instant::now());
        if now < self.settled_at {
            self.wanted.drain(..).for_each(|name| _ = self.held.remove(&name));
            return self.settled_at;
        }
        let is_review = now >= self.review_at;
        if is_review {
            self.review_at = now + REVIEW;
        }
        self.held.retain(|_, until| until.is_none_or(|until| until > now));
        let mut postponed = SortedSet::new();
        let (mut next, may_act) = (i64::MAX, service.0.owned.authority() == Authority::Serving);
        for (name, schedule) in loaded.iter().filter(|_| may_act) {
            let Ok(Loaded { record, timetable: Ok(timetable), deadline }) = schedule else { continue };
            let is_due = deadline.is_some_and(|deadline| deadline <= seconds(ms));
            next = next.min(deadline.filter(|_| !is_due).unwrap_or(i64::MAX));
            // The schedule may have just come from a node whose clock was ahead.
            let is_ahead = checks_runs && record.cursor.can_rewind(seconds(ms));
            let is_reviewed = is_review || is_ahead || self.changed.contains(name);
            let may_have_finished = checks_runs && record.running().next().is_some();
            if !(is_due || is_reviewed || may_have_finished) {
                continue;
            }
            if self.held.contains_key(name) {
                postponed.insert(name.clone());
                continue;
            }
            let is_finished = |(_, id)| {
                !matches!(service.observe(id), Observed::Exists { outcome: RunOutcome::Running, .. })
            };
            let is_outdated = || {
                let mut current = record.clone();
                service.refresh(&mut current);
                current.rewind(timetable, seconds(ms))
                    || current != *record
                    || !record.surplus().is_empty()
                    || service.0.catalog.is_released(record.template)
            };
            if service.0.owned.is_assigned(name)
                && (is_due || record.running().any(is_finished) || (is_reviewed && is_outdated()))
            {
                self.wanted.push_back(name.clone());
                self.held.insert(name.clone(), None);
            }
        }
        self.changed = postponed;
        let tick = Duration::from_millis(milliseconds(next.min(seconds(ms) + 3_600)).saturating_sub(ms));
        self.held.values().flatten().fold(self.review_at.min(now + tick.max(PACE / 100)), |a, b| a.min(*b))
    }
}
