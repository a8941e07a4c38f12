//! Metrics for the calls that a shard forwards to its workers: counts, outcomes and durations.

use std::borrow::Cow;
use std::time::Instant;

use super::told::CallCounts;
use super::{ByClass, ControlCounts};
use crate::outcome::Outcome;
use crate::wire::Verb;

/// The metric labels of the call kinds, in the order of [`Verb`]. Only the first two have a class. The others
/// address a task.
const KINDS: [&str; 6] = ["request", "start", "command", "output", "stop", "kill"];

/// The call metrics of one shard, by kind and class.
#[derive(Debug)]
pub(crate) struct CallTally([ByClass<CallCounts>; KINDS.len()]);

/// An in-flight call's start time and the counter that it will be added to.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Timed {
    kind: u32,
    place: u32,
    since: Instant,
}

impl Default for CallTally {
    /// Creates the classless counters up front, so that monitoring sees the first call as an increase.
    fn default() -> Self {
        let mut kinds: [ByClass<CallCounts>; KINDS.len()] = Default::default();
        for kind in &mut kinds[2..] {
            kind.place("");
        }
        Self(kinds)
    }
}

impl CallTally {
    /// Starts timing a call.
    pub(crate) fn begin(&mut self, now: Instant, verb: &Verb) -> Timed {
        const NO_CLASS: &Cow<'static, str> = &Cow::Borrowed("");
        let (kind, class) = match verb {
            Verb::Request { class, .. } => (0, &class.name),
            Verb::Start { class, .. } => (1, &class.name),
            Verb::Command { .. } => (2, NO_CLASS),
            Verb::Output { .. } => (3, NO_CLASS),
            Verb::Stop { .. } => (4, NO_CLASS),
            Verb::Kill { .. } => (5, NO_CLASS),
        };
        let classes = &mut self.0[kind as usize];
        let place = match class {
            Cow::Borrowed(name) => classes.place_static(name),
            Cow::Owned(name) => classes.place(name),
        };
        Timed { kind, place: place as u32, since: now }
    }

    /// Records a finished call's outcome and duration.
    pub(crate) fn end(&mut self, now: Instant, call: Timed, outcome: &Outcome) {
        let Some(counts) = self.0[call.kind as usize].at(call.place as usize) else { return };
        match outcome {
            Outcome::Done(_) => counts.done += 1,
            Outcome::Failed(_) => counts.failed += 1,
            Outcome::Aborted(_) => counts.aborted += 1,
            Outcome::NotExecuted(_) => counts.not_executed += 1,
            Outcome::Unknown(_) => counts.unknown += 1,
        }
        counts.durations.note(now.saturating_duration_since(call.since));
    }

    /// Adds this shard's call metrics to `counts`.
    pub(crate) fn tell(&self, counts: &mut ControlCounts) {
        for (kind, classes) in KINDS.into_iter().zip(&self.0) {
            for (class, calls) in classes.iter() {
                counts.calls.entry((kind, class.to_owned())).or_default().add(calls);
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;

    use super::*;
    use crate::outcome::Reason;
    use crate::wire::ClassId;

    #[test]
    fn calls_count_by_class_and_end() {
        let (mut tally, now) = (CallTally::default(), Instant::now());
        let request = |name: &'static str| {
            let class = ClassId { name: name.into(), version: 1 };
            Verb::Request { class, body: Bytes::new() }
        };
        for (class, outcome) in [
            ("a", Outcome::Done(Bytes::new())),
            ("b", Outcome::Unknown(Reason::LinkLost)),
            ("a", Outcome::Done(Bytes::new())),
        ] {
            let call = tally.begin(now, &request(class));
            tally.end(now + Duration::from_millis(3), call, &outcome);
        }
        let mut told = ControlCounts::default();
        tally.tell(&mut told);
        let kinds: Vec<&str> = told.calls.keys().map(|(kind, _)| *kind).collect();
        assert_eq!(
            kinds,
            ["command", "kill", "output", "request", "request", "stop"],
            "classless kinds are present before their first call"
        );
        let of = |class: &str| &told.calls[&("request", class.to_owned())];
        assert_eq!((of("a").done, of("a").unknown, of("b").done, of("b").unknown), (2, 0, 0, 1));
        assert_eq!(of("a").durations.sum(), Duration::from_millis(6));
    }
}
