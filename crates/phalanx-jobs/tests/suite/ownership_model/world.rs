//! One state of the model: two control nodes, a worker, the messages in flight, and the history.
//!
//! Two states must be equal exactly if they have the same possible futures. Therefore numbers restart at one
//! when a node restarts, the history keeps only what a property needs, and the cores get their instants from
//! one discrete clock (see `transition`).

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::sync::LazyLock;

use phalanx_base::{Boot, Fence, Generation, NodeId};
use phalanx_jobs::{Arbiter, Cursor, Handover};

use crate::ownership_model::network::{Link, PeerMessage, Session};
use crate::ownership_model::properties::History;
use crate::ownership_model::rules::{Budget, Rules};

/// The two control nodes. They sort in the same order as their node IDs in the cores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Node {
    A,
    B,
}

impl Node {
    pub(crate) const ALL: [Node; 2] = [Node::A, Node::B];

    pub(crate) fn other(self) -> Node {
        match self {
            Node::A => Node::B,
            Node::B => Node::A,
        }
    }

    pub(crate) fn id(self) -> &'static NodeId {
        static IDS: LazyLock<[NodeId; 2]> = LazyLock::new(|| {
            ["a", "b"].map(|name| NodeId::new(name).expect("a letter should be a valid node ID"))
        });
        &IDS[self as usize]
    }

    pub(crate) fn of(id: &NodeId) -> Node {
        if id == Node::A.id() { Node::A } else { Node::B }
    }

    pub(crate) fn boot(self, number: u8) -> Boot {
        Boot { node: self.id().clone(), generation: Generation::from_u64(number.into()) }
    }
}

/// A handover token, which proves to the worker that its owner offered it to the claimant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Token {
    pub(crate) generation: u8,
    pub(crate) fence: u8,
    pub(crate) receiver: Node,
    /// The highest acknowledged sequence number in the worker's event log. A real token holds a digest of
    /// several logs' cursors. The model needs only one log, because two digests are equal exactly if all
    /// their cursors are.
    pub(crate) cursor: u8,
}

/// A handover offer, reduced to the fields that the protocol reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Offer {
    pub(crate) number: u8,
    pub(crate) token: Token,
}

/// A control node's request to become the worker's owner. The worker remembers a request that it has refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct AttachRequest {
    pub(crate) roster: u8,
    pub(crate) last_fence: u8,
    pub(crate) sees_down: Option<Node>,
    pub(crate) token: Option<Token>,
}

/// The state of a control node's claim to own the worker. The variants match the states of the real proxy.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Claim {
    None,
    Redirected,
    Attaching { refused: bool },
    Active(u8),
    HandingOver(u8, Handover),
}

/// A control node's progress in the worker's event log. Wraps the production `Cursor`, which does not
/// implement `Hash`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct EventProgress {
    pub(crate) cursor: Cursor,
    /// The last sequence number of the batch that the handler is processing, if it is busy.
    pub(crate) handling: Option<u8>,
}

impl Hash for EventProgress {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.cursor.received(), self.cursor.handled(), self.handling).hash(state);
    }
}

/// The state of a control node.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Control {
    pub(crate) up: bool,
    pub(crate) boot: u8,
    /// Whether the node has learned that the hash ring changed. Learning this also increases the node's
    /// roster version.
    pub(crate) knows_change: bool,
    pub(crate) sees_other_down: bool,
    pub(crate) link: Option<u8>,
    pub(crate) session: Session,
    pub(crate) claim: Claim,
    /// The generation of the worker process whose events this control node tracks. It is 0 before the node's
    /// first link to the worker.
    pub(crate) generation: u8,
    pub(crate) last_fence: u8,
    pub(crate) refused_for: Option<Node>,
    pub(crate) offer: Option<Offer>,
    /// The last declined handover offer, as (worker generation, fencing token, offer number). `taken` holds
    /// the last accepted offer in the same form.
    pub(crate) declined: Option<(u8, u8, u8)>,
    pub(crate) taken: Option<(u8, u8, u8)>,
    pub(crate) is_wanted: bool,
    pub(crate) offers: u8,
    pub(crate) is_backing_off: bool,
    pub(crate) progress: EventProgress,
}

impl Control {
    pub(crate) fn started(boot: u8, knows_change: bool) -> Self {
        Self {
            up: true,
            boot,
            knows_change,
            sees_other_down: false,
            link: None,
            session: Session::default(),
            claim: Claim::None,
            generation: 0,
            last_fence: 0,
            refused_for: None,
            offer: None,
            declined: None,
            taken: None,
            is_wanted: false,
            offers: 0,
            is_backing_off: false,
            progress: EventProgress::default(),
        }
    }

    /// Returns the fencing token that this node believes it holds.
    pub(crate) fn fence(&self) -> Option<u8> {
        match self.claim {
            Claim::Active(fence) | Claim::HandingOver(fence, _) => Some(fence),
            Claim::None | Claim::Redirected | Claim::Attaching { .. } => None,
        }
    }

    pub(crate) fn roster(&self) -> u8 {
        1 + u8::from(self.knows_change)
    }
}

/// The state of the worker.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Worker {
    pub(crate) generation: u8,
    pub(crate) arbiter: Arbiter,
    /// The model's clock, counted in owner protection periods since the start. One period is the time for
    /// which a new owner is protected from competing claims.
    pub(crate) hold_periods: u8,
    /// Whether the current owner's protection period has passed. During that period, another control node
    /// cannot take the worker from its live owner without a handover.
    pub(crate) is_settled: bool,
    pub(crate) refused: BTreeMap<u8, AttachRequest>,
    /// The control node that the worker was redirected to and has not connected to yet.
    pub(crate) redirected: Option<Node>,
    pub(crate) is_flowing: bool,
    pub(crate) acked: u8,
    pub(crate) sent: u8,
}

impl Worker {
    pub(crate) fn started(generation: u8) -> Self {
        Self {
            generation,
            arbiter: Arbiter::default(),
            hold_periods: 0,
            is_settled: false,
            refused: BTreeMap::new(),
            redirected: None,
            is_flowing: false,
            acked: 0,
            sent: 0,
        }
    }

    /// Returns the control node that currently owns the worker, followed by that node's generation, link
    /// number and fencing token.
    pub(crate) fn current_owner(&self) -> Option<(Node, u8, u8, u8)> {
        self.arbiter.present().map(|current_owner| {
            let boot = to_u8(current_owner.control.generation.as_u64());
            (
                Node::of(&current_owner.control.node),
                boot,
                to_u8(current_owner.link.0),
                fence_number(current_owner.fence),
            )
        })
    }
}

/// One state of the model.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct World {
    pub(crate) controls: [Control; 2],
    pub(crate) worker: Worker,
    pub(crate) links: Vec<Link>,
    /// The number of links opened to each control node so far.
    pub(crate) links_opened: [u8; 2],
    /// The messages in flight between the control nodes. They may be delivered in any order.
    pub(crate) peer_messages: BTreeSet<PeerMessage>,
    pub(crate) budget: Budget,
    pub(crate) history: History,
}

impl World {
    /// Returns the initial state, in which the worker has no link.
    pub(crate) fn new(rules: &Rules) -> Self {
        Self {
            controls: Node::ALL.map(|_| Control::started(1, false)),
            worker: Worker::started(1),
            links: Vec::new(),
            links_opened: [0, 0],
            peer_messages: BTreeSet::new(),
            budget: rules.budget,
            history: History::new(),
        }
    }

    pub(crate) fn control(&self, node: Node) -> &Control {
        &self.controls[node as usize]
    }

    pub(crate) fn link(&self, number: u8) -> Option<&Link> {
        self.links.iter().find(|link| link.number == number)
    }

    /// Returns the control node that should host the worker, in the view of `node`. This is the worker's
    /// owner, or `node` itself if it considers the owner down.
    pub(crate) fn acting(&self, rules: &Rules, node: Node) -> Node {
        let control = self.control(node);
        let owner = if control.knows_change { rules.owner.other() } else { rules.owner };
        if owner != node && control.sees_other_down { node } else { owner }
    }

    /// Returns the control node that should host the worker according to the true state of the model, rather
    /// than one node's view. Returns `None` if both control nodes are down.
    pub(crate) fn actual_acting(&self, rules: &Rules) -> Option<Node> {
        let has_changed = self.controls.iter().any(|control| control.knows_change);
        let owner = if has_changed { rules.owner.other() } else { rules.owner };
        [owner, owner.other()].into_iter().find(|node| self.control(*node).up)
    }
}

/// Narrows a number from the cores to the model's `u8`. The fault budgets keep all numbers small.
pub(crate) fn to_u8(number: u64) -> u8 {
    u8::try_from(number).expect("the budgets should keep boots, links and fences below 256")
}

pub(crate) fn fence_number(fence: Fence) -> u8 {
    to_u8(fence.0)
}
