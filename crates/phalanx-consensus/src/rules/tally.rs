//! Detects a leader that was reverted together with its memory, as by a snapshot of a virtual machine.
//!
//! Such a leader keeps its term and its epoch, so its members would mistake its new entries for those that it has
//! forgotten. Each append therefore counts the acknowledgements that its channel has received. A channel awaits one
//! response at a time. If its count decreases, either the append was delayed and nothing awaits the response, or the
//! sender was reverted. A leader that receives the refusal can therefore be certain.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

/// The number of channels that a member remembers. A leader uses two at a time.
const CHANNELS_MAX: usize = 64;

/// The number of appends that a member has acknowledged on one of a leader's channels.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tally {
    pub(crate) channel: u64,
    pub(crate) count: u64,
}

/// The greatest tallies that a member has received, newest channel first.
#[derive(Default)]
pub(crate) struct Tallies(VecDeque<Tally>);

impl Tallies {
    /// Records the tally of an append. Returns false if it has decreased.
    pub(crate) fn record(&mut self, tally: Tally) -> bool {
        match self.0.iter_mut().find(|known| known.channel == tally.channel) {
            Some(known) if known.count > tally.count => return false,
            Some(known) => *known = tally,
            None => self.0.push_front(tally),
        }
        self.0.truncate(CHANNELS_MAX);
        true
    }
}
