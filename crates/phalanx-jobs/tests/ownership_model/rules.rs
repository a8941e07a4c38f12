//! The configuration of one checker run: the fault budget and the mutant, if any.

use crate::world::Node;

/// The number of faults of each kind that may still occur. All other actions are those of a healthy cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct Budget {
    /// Link cuts, which drop all frames in flight. Each end detects the cut independently.
    pub(crate) cuts: u8,
    /// Lost messages between control nodes.
    pub(crate) losses: u8,
    /// Duplicated messages between control nodes.
    pub(crate) duplicates: u8,
    /// Duplicated or reordered frames of a session. A real stream never does this.
    pub(crate) reorderings: u8,
    /// Control node crashes. The node loses all state and may or may not restart.
    pub(crate) crashes: u8,
    /// Worker restarts, in which the worker loses all state.
    pub(crate) restarts: u8,
    /// False suspicions, in which a control node considers the other one down although it is alive.
    pub(crate) suspicions: u8,
    /// Ring changes that assign the worker's partition to the other control node.
    pub(crate) ring_changes: u8,
    /// Timers that fire while the message that they wait for is still in flight.
    pub(crate) early_timers: u8,
    /// Commands from a control node to the worker. Not faults, but bounded in the same way.
    pub(crate) commands: u8,
}

/// A bug injected into the code around the cores, to prove that the checker would find it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mutant {
    /// The worker checks the token's fence and receiver, but not its cursors.
    CursorsIgnored,
    /// The owner makes an offer while a handler is still processing events.
    QuietNotAwaited,
    /// The receiver declines a duplicate of an offer that it accepted, so the old owner resumes before it
    /// learns that it was replaced.
    TakenOfferDeclined,
    /// The owner resumes while its offer is still valid.
    MarginIgnored,
    /// The worker sends no stand-down to the former owner, which therefore resumes when its offer times out.
    StandDownNotSent,
    /// The worker runs commands from a former owner.
    FormerOwnerObeyed,
    /// The worker forgets which fences it has issued when it loses its owner.
    FencesForgotten,
    /// A control node accepts a grant whose fence equals the last fence that it knows.
    EqualFenceAccepted,
    /// The worker accepts acknowledgements under an outdated fence.
    LateAcknowledgementsTaken,
    /// A control node does not retry a refused claim.
    ClaimNotRepeated,
}

/// One configuration of the model.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rules {
    pub(crate) budget: Budget,
    /// The initial owner of the worker's partition.
    pub(crate) owner: Node,
    /// The number of events that each boot of the worker emits.
    pub(crate) events: u8,
    pub(crate) mutant: Option<Mutant>,
}

impl Rules {
    pub(crate) fn new(budget: Budget) -> Self {
        Self { budget, owner: Node::A, events: 2, mutant: None }
    }

    pub(crate) fn has(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }
}
