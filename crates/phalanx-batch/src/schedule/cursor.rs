//! The position of a schedule in its timetable: which ticks are used, and which are still to come.
//!
//! A clock that is ahead makes future ticks look missed. So the cursor remembers the latest spans of missed ticks, and
//! reopens those that lie in the future again. It never reopens a tick that has run or was skipped, so no clock can
//! make a tick fire twice.

use serde::{Deserialize, Serialize};

use crate::model::timetable::{Tick, Timetable};

/// The number of missed spans that can be reopened.
const MISSED_MAX: usize = 8;

/// The number of reopened spans at which no more are reopened.
const REOPENED_MAX: usize = 32;

/// The difference between clocks, in seconds, that does not count as a jump.
pub(super) const SKEW: i64 = 60;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Cursor {
    /// The next tick follows this position, unless that is beyond the reopened span.
    position: Tick,
    /// The spans of missed ticks behind the position, oldest first: the position before each, and its end.
    missed: Vec<(Tick, i64)>,
    /// The reopened spans, with the current one last: the end of each, and the position that follows it.
    reopened: Vec<(i64, Tick)>,
}

/// Consecutive ticks that are due.
#[derive(Debug, Clone, Copy)]
pub(super) struct Span {
    pub(super) first: Tick,
    pub(super) last: Tick,
    pub(super) count: u64,
}

impl Span {
    pub(super) fn of(tick: Tick) -> Self {
        Self { first: tick, last: tick, count: 1 }
    }
}

impl Cursor {
    pub(super) fn new(position: Tick) -> Self {
        Self { position, missed: Vec::new(), reopened: Vec::new() }
    }

    /// Returns the next tick, and leaves each reopened span that has no more.
    pub(super) fn next(&mut self, timetable: &Timetable) -> Option<Tick> {
        loop {
            let tick = timetable.after(self.position)?;
            match self.reopened.pop_if(|(end, _)| tick.at > *end) {
                Some((_, position)) => self.position = position,
                None => return Some(tick),
            }
        }
    }

    /// Returns the times of all ticks that are still to come.
    pub(super) fn upcoming(&self, timetable: &Timetable) -> impl Iterator<Item = i64> {
        let mut cursor = self.clone();
        std::iter::from_fn(move || {
            cursor.position = cursor.next(timetable)?;
            Some(cursor.position.at)
        })
    }

    /// Returns the next ticks up to `until`. More may follow them.
    pub(super) fn due(&mut self, timetable: &Timetable, until: i64) -> Option<Span> {
        let first = self.next(timetable).filter(|first| first.at <= until)?;
        let (count, last) =
            timetable.advance(first, self.reopened.last().map_or(until, |it| it.0.min(until)));
        Some(Span { first, last, count: count + 1 })
    }

    /// Uses all ticks up to `last`.
    pub(super) fn pass(&mut self, last: Tick) {
        self.position = last;
    }

    /// Passes all ticks up to `last`, such that they can be reopened.
    pub(super) fn miss(&mut self, last: Tick) {
        match self.missed.last_mut() {
            Some((_, end)) if *end == self.position.at => *end = last.at,
            _ => self.missed.push((self.position, last.at)),
        }
        self.missed.drain(..self.missed.len().saturating_sub(MISSED_MAX));
        self.position = last;
    }

    pub(super) fn can_rewind(&self, now: i64) -> bool {
        self.missed.last().is_some_and(|(_, end)| *end > now + SKEW) && self.reopened.len() < REOPENED_MAX
    }

    /// Reopens the missed ticks after `now`, and returns whether there were any.
    pub(super) fn rewind(&mut self, timetable: &Timetable, now: i64) -> bool {
        if !self.can_rewind(now) {
            return false;
        }
        while let Some((start, end)) = self.missed.pop_if(|(_, end)| *end > now) {
            self.reopened.push((end, std::mem::replace(&mut self.position, start)));
        }
        if self.position.at < now {
            self.miss(timetable.position(now));
        }
        true
    }

    /// Continues in another timetable, with its first tick after `now`.
    pub(super) fn switch(&mut self, timetable: &Timetable, now: i64) {
        self.position = timetable.position(self.position.at.max(now));
        let others =
            self.missed.iter_mut().map(|it| &mut it.0).chain(self.reopened.iter_mut().map(|it| &mut it.1));
        others.for_each(|position| *position = timetable.position(position.at));
    }
}
