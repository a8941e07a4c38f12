//! Metrics for the calls that a shard forwards to its workers: counts, outcomes and durations.

use std::borrow::Cow;
use std::time::Instant;

use super::snapshot::CallCounts;
use super::{ByClass, ControlCounts};
use crate::outcome::Outcome;
use crate::wire::Verb;

/// The metric label for each kind of call, in the order of [`Verb`]. Only requests and task starts name a job
/// class, because the other kinds address an existing task.
const KINDS: [&str; 6] = ["request", "start", "command", "output", "stop", "kill"];

/// The call metrics of one shard, by kind of call and by job class.
#[derive(Debug)]
pub(crate) struct CallTally([ByClass<CallCounts>; KINDS.len()]);

/// An in-flight call's start time and the counter that it will be added to.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CallTimer {
    kind: u32,
    index: u32,
    since: Instant,
}

impl Default for CallTally {
    /// Creates zeroed counters in advance for the kinds of calls that have no job class, so that monitoring
    /// sees the first such call as an increase.
    fn default() -> Self {
        let mut kinds: [ByClass<CallCounts>; KINDS.len()] = Default::default();
        for kind in &mut kinds[2..] {
            kind.index_of("");
        }
        Self(kinds)
    }
}

impl CallTally {
    /// Starts timing a call.
    pub(crate) fn begin(&mut self, now: Instant, verb: &Verb) -> CallTimer {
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
        let index = match class {
            Cow::Borrowed(name) => classes.index_of_static(name),
            Cow::Owned(name) => classes.index_of(name),
        };
        CallTimer { kind, index: index as u32, since: now }
    }

    /// Records a finished call's outcome and duration.
    pub(crate) fn end(&mut self, now: Instant, call: CallTimer, outcome: &Outcome) {
        let Some(counts) = self.0[call.kind as usize].at(call.index as usize) else { return };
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
    pub(crate) fn collect(&self, counts: &mut ControlCounts) {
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
    fn calls_are_counted_by_class_and_outcome() {
        let mut tally = CallTally::default();
        let now = Instant::now();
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
        let mut counts = ControlCounts::default();
        tally.collect(&mut counts);
        let kinds: Vec<&str> = counts.calls.keys().map(|(kind, _)| *kind).collect();
        assert_eq!(
            kinds,
            ["command", "kill", "output", "request", "request", "stop"],
            "classless kinds are present before their first call"
        );
        let requests = |class: &str| &counts.calls[&("request", class.to_owned())];
        assert_eq!(
            (requests("a").done, requests("a").unknown, requests("b").done, requests("b").unknown),
            (2, 0, 0, 1)
        );
        assert_eq!(requests("a").durations.sum(), Duration::from_millis(6));
    }
}
