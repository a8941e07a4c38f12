//! The search for a handover's receiver at discovered addresses, for a worker that cannot reach the addresses that
//! control nodes advertise.
//!
//! A load balancer passes each connection to a node of its own choice, so its address is dialled until the receiver
//! answers. The other nodes do no harm: the owner refuses a second link, and any other only repeats the redirect.

use std::collections::VecDeque;
use std::iter::repeat_n;

use phalanx_base::{Address, NodeId};

use super::target::Target;

/// The maximum number of dials to the address through which the worker has reached its owner. If that is a load
/// balancer that picks one of five nodes at random, all of them miss the receiver in one handover of 1,200.
pub(super) const INDIRECT_DIALS_MAX: usize = 32;

/// The maximum number of other discovered addresses that are dialled, once each.
const OTHER_ADDRESSES_MAX: usize = 8;

/// The remaining dials in search of one receiver, which run one at a time.
#[derive(Debug)]
pub(super) struct Fallback {
    receiver: NodeId,
    addresses: VecDeque<Address>,
    state: State,
}

#[derive(Debug)]
enum State {
    /// The search starts if the dial to the receiver's advertised addresses fails.
    Waiting,
    Due,
    Dialling(Target),
}

impl Fallback {
    /// Creates the search. With an `indirect` address it starts at once, because the advertised addresses are then
    /// probably out of reach, and a dial to them takes seconds to fail.
    pub(super) fn new<'a>(
        receiver: NodeId,
        indirect: Option<&'a Address>,
        discovered: impl Iterator<Item = &'a Address>,
    ) -> Self {
        let repeated = indirect.into_iter().flat_map(|address| repeat_n(address, INDIRECT_DIALS_MAX));
        let others = discovered.filter(|address| Some(*address) != indirect).take(OTHER_ADDRESSES_MAX);
        let addresses = repeated.chain(others).cloned().collect();

        let state = if indirect.is_some() { State::Due } else { State::Waiting };
        Self { receiver, addresses, state }
    }

    pub(super) fn is_for(&self, node: &NodeId) -> bool {
        self.receiver == *node
    }

    /// Records that a dial has not reached the receiver.
    pub(super) fn handle_missed(&mut self, target: &Target) {
        match &self.state {
            State::Dialling(dialling) if dialling != target => {}
            State::Waiting | State::Due | State::Dialling(_) => self.state = State::Due,
        }
    }

    /// Returns whether all dials have been made and have ended.
    pub(super) fn is_exhausted(&self) -> bool {
        self.addresses.is_empty() && !matches!(self.state, State::Dialling(_))
    }

    pub(super) fn poll_dial(&mut self) -> Option<Target> {
        if !matches!(self.state, State::Due) {
            return None;
        }

        let address = self.addresses.pop_front()?;
        let target = Target { node: Some(self.receiver.clone()), addresses: vec![address] };
        self.state = State::Dialling(target.clone());
        Some(target)
    }
}
