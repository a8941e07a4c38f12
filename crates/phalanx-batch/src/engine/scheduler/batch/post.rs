//! The scheduler's record of each worker of a batch.

use std::collections::VecDeque;

use phalanx_base::Generation;
use phalanx_base::sorted::SortedMap;
use tokio::time::Instant;

use super::health::Outcomes;
use super::tickets::Verdict;
use super::unfit::Unfitness;
use crate::engine::protocol::{
    Cached, Condition, EarlierWork, MemoryCapacity, OutdatedNeeds, PoolCheck, RaisedMemory, Report,
    RunnerClock, Ticket,
};
use crate::engine::ranges::Ranges;
use crate::entry::Header;
use crate::model::{Items, Spec};

/// The scheduler's view of one worker's part in the batch.
#[derive(Default)]
pub(super) struct Post {
    /// Whether the worker matches the selector.
    pub(super) is_eligible: bool,
    /// Whether the worker is known only from a checkpoint, which may predate the batch's current settings.
    pub(super) is_unmatched: bool,
    /// Whether the worker's eligibility or the owner's quota has changed since it confirmed an order.
    pub(super) needs_spec: bool,
    /// The worker's [`MemoryCapacity`].
    pub(super) memory: Option<u64>,
    pub(super) outdated: OutdatedNeeds,
    /// Whether a recorded checkpoint lists the worker.
    pub(super) is_enlisted: bool,
    pub(super) is_silent: bool,
    pub(super) has_left: bool,
    /// The run of the worker that has reported, if any.
    pub(super) generation: Option<Generation>,
    pub(super) refusal: Option<String>,
    pub(super) unfitness: Option<Unfitness>,
    pub(super) condition: Option<Condition>,
    /// The time of the last report on both clocks, if the batch has [`Permits`].
    pub(super) clock: Option<(RunnerClock, Instant)>,
    pub(super) cached: Cached,
    pub(super) has_earlier_work: bool,
    /// Until when the worker is offered nothing, so that it gives its free slot to an earlier step.
    pub(super) yields_until: Option<Instant>,
    pub(super) pool_check: Option<PoolCheck>,
    pub(super) outcomes: Outcomes,
    pub(super) held: Ranges,
    /// The items that were queued or running at the last report.
    pub(super) active: Ranges,
    pub(super) running: Ranges,
    /// When each running item was first reported.
    pub(super) running_since: SortedMap<u64, Instant>,
    /// The tickets that the worker has or is about to get, by their MACs.
    pub(super) tickets: SortedMap<[u8; 16], (Ticket, Verdict)>,
    /// The items of void tickets. Orders stop items by index, so the worker gets no grant while it has any.
    pub(super) discarded: Ranges,
    pub(super) has_unsent: bool,
    pub(super) wanted: u64,
    pub(super) has_demand: bool,
    /// Whether the worker knew of waiting items at its last report, so that `wanted` reflects its resources.
    pub(super) has_seen_demand: bool,
    pub(super) received: u64,
    pub(super) recorded: u64,
    /// The grants for the next order, and their size.
    pub(super) grants: Vec<(Ticket, Items)>,
    pub(super) grant_bytes: usize,
    pub(super) raised: RaisedMemory,
    /// The grants that no report covers yet, each with the sequence number of its exchange.
    pub(super) unconfirmed: VecDeque<(u64, Ticket)>,
    /// The first exchange that carried the current order, or `None` if it has not been sent.
    pub(super) sent_in: Option<u64>,
    /// The number of consecutive attempts that could not start or store their files, and the last error.
    pub(super) faults: u32,
    pub(super) fault: String,
    pub(super) backoff_until: Option<Instant>,
    /// Since when every attempt has ended in a shortage.
    pub(super) short_since: Option<Instant>,
}

impl Post {
    pub(super) fn is_usable(&self) -> bool {
        self.is_eligible && !self.is_silent && !self.has_left && self.refusal.is_none()
    }

    pub(super) fn is_fit(&self) -> bool {
        self.is_usable() && self.unfitness.is_none()
    }

    /// Returns the post of a worker that a checkpoint lists.
    pub(super) fn enlisted(was_eligible: bool, spec: &Spec) -> Self {
        let is_unmatched = spec.revision() > 0;
        Self {
            is_eligible: was_eligible && !is_unmatched,
            is_unmatched,
            is_enlisted: true,
            ..Self::default()
        }
    }

    /// Returns the spec and the owner, if the worker may lack them. A worker that gets no items gets no added fields:
    /// it may run 0.1.13, and must still report the attempts that began before the settings changed.
    pub(super) fn introduction(&self, Header { spec, owner, .. }: &Header) -> Option<(Spec, String)> {
        (self.generation.is_none() || self.needs_spec).then(|| {
            let fields = if self.is_eligible { spec.fields.clone() } else { Default::default() };
            (Spec { fields, ..spec.clone() }, owner.clone())
        })
    }

    pub(super) fn read_fields(&mut self, now: Instant, Report { fields, .. }: &Report) {
        self.clock = fields.get().ok().flatten().map(|clock| (clock, now));
        self.pool_check = fields.get().ok().flatten();
        self.condition = fields.get().ok().flatten();
        self.cached = fields.get().ok().flatten().unwrap_or(std::mem::take(&mut self.cached));
        self.has_earlier_work = matches!(fields.get(), Ok(Some(EarlierWork)));
        self.outdated = fields.get().ok().flatten().unwrap_or_default();
        self.memory = fields.get().ok().flatten().map(|MemoryCapacity(bytes)| bytes);
    }

    pub(super) fn in_flight(&self) -> impl Iterator<Item = &Ticket> {
        self.unconfirmed.iter().map(|(_, ticket)| ticket).chain(self.grants.iter().map(|(ticket, _)| ticket))
    }
}
