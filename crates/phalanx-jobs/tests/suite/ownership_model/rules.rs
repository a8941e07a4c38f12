//! The configuration of one checker run: the fault budget and the mutant, if any.

use crate::ownership_model::world::Node;

/// The number of faults of each kind that may still occur. All other actions are those of a healthy cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct Budget {
    /// The number of link cuts that may still occur. A cut drops all frames in flight, and each end detects
    /// it independently.
    pub(crate) cuts: u8,
    /// The number of messages between control nodes that may be lost.
    pub(crate) losses: u8,
    /// The number of messages between control nodes that the model is allowed to duplicate.
    pub(crate) duplicates: u8,
    /// How many frames of a session may still be duplicated or reordered. A real stream never does either.
    pub(crate) reorderings: u8,
    /// Control node crashes. The node loses all state and may or may not restart.
    pub(crate) crashes: u8,
    /// Worker restarts, in which the worker loses all state.
    pub(crate) restarts: u8,
    /// False suspicions, in which a control node considers the other one down although it is alive.
    pub(crate) suspicions: u8,
    /// The number of times that the hash ring may change so that the worker's partition goes to the other
    /// control node.
    pub(crate) ring_changes: u8,
    /// The number of times that a timeout may fire early, while the awaited message is still in flight.
    pub(crate) early_timers: u8,
    /// The maximum number of commands that control nodes send to the worker. Commands are not faults, but the
    /// model limits them in the same way.
    pub(crate) commands: u8,
}

/// A bug that is injected into the model's code around the protocol state machines, to prove that the model
/// checker would find it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mutant {
    /// The worker checks a handover token's fencing token and receiver, but not whether the token matches its
    /// acknowledged event positions.
    CursorsIgnored,
    /// The owner offers the worker to another control node while a handler is still processing the worker's
    /// events.
    QuietNotAwaited,
    /// The next owner declines a duplicate of a handover offer that it has already accepted. The old owner
    /// then resumes hosting the worker before it learns that it was replaced.
    TakenOfferDeclined,
    /// The owner resumes serving the worker while its handover offer is still valid.
    MarginIgnored,
    /// The worker does not tell its former owner that it has moved. The former owner therefore resumes
    /// hosting the worker when its handover offer times out.
    StandDownNotSent,
    /// The worker runs commands from a former owner.
    FormerOwnerObeyed,
    /// When the worker loses its owner, it forgets which fencing tokens it has issued.
    FencesForgotten,
    /// A control node accepts a worker's grant of ownership even though its fencing token equals the last
    /// token that the node knows.
    EqualFenceAccepted,
    /// The worker accepts acknowledgements that carry an outdated fencing token.
    LateAcknowledgementsTaken,
    /// A control node does not retry a refused claim.
    ClaimNotRepeated,
}

/// The parameters of one run of the model checker.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rules {
    pub(crate) budget: Budget,
    /// The initial owner of the worker's partition.
    pub(crate) owner: Node,
    /// The number of events that the worker emits in each of its incarnations.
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
