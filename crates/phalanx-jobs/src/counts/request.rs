//! Performs all metric updates for one request in a single step, so that `benches/cores` can compare their
//! cost with that of the request.

use std::borrow::Cow;
use std::time::Instant;

use super::{ByClass, CallTally, Durations};
use crate::outcome::Outcome;
use crate::wire::{ClassId, Verb};

/// The request metrics of one control node and one worker, for benchmarks.
#[derive(Debug, Default)]
pub struct RequestCounts {
    calls: CallTally,
    handlers: ByClass<Durations>,
}

impl RequestCounts {
    /// Records a request's start and end on both the control node and the worker, as the I/O drivers do.
    pub fn count(&mut self, begin: Instant, end: Instant, verb: &Verb, outcome: &Outcome) {
        let timer = self.calls.begin(begin, verb);
        if let Verb::Request { class: ClassId { name: Cow::Borrowed(name), .. }, .. } = verb {
            let index = self.handlers.index_of_static(name);
            if let Some(durations) = self.handlers.at(index) {
                durations.note(end.saturating_duration_since(begin));
            }
        }
        self.calls.end(end, timer, outcome);
    }
}
