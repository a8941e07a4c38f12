//! The messages in flight: frames on the lanes of a link, which are ordered within a lane, and messages
//! between control nodes, which are unordered.

use crate::ownership_model::world::{AttachRequest, Node, Offer};

/// The state of one end of a session: its stage, and the highest fencing token that it has held.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct Session {
    pub(crate) stage: Stage,
    /// The highest fencing token that this session has held.
    pub(crate) held: u8,
}

/// The stage of a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) enum Stage {
    #[default]
    Opening,
    Granted(u8),
    Retired,
}

/// The result of checking a frame that is valid only with the current fencing token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admitted {
    Yes,
    Late,
    /// A correct peer never sends this frame, so the link is closed.
    Violation,
}

impl Session {
    pub(crate) fn admit(self, fence: u8) -> Admitted {
        match self.stage {
            Stage::Granted(present) if present == fence => Admitted::Yes,
            Stage::Opening if fence > self.held => Admitted::Violation,
            Stage::Opening | Stage::Granted(_) | Stage::Retired => Admitted::Late,
        }
    }

    pub(crate) fn grant(&mut self, fence: u8) {
        self.stage = Stage::Granted(fence);
        self.held = self.held.max(fence);
    }

    pub(crate) fn retire(&mut self) {
        if let Stage::Granted(_) = self.stage {
            self.stage = Stage::Retired;
        }
    }
}

/// A frame to the worker, on the control lane.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum ToWorker {
    Attach(AttachRequest),
    Redirect(Node),
    Heartbeat { fence: u8, roster: u8 },
    Ack { fence: u8, through: u8 },
}

/// A frame that the worker sends to a control node on the control lane. The model's worker has a single event
/// log. The snapshot of that log is folded into `Attached`, because the two are sent together on one lane.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum ToControl {
    Attached { fence: u8, acked: u8 },
    Nack { present: Node, fence: u8 },
    StandDown { fence: u8 },
}

/// A command in flight to the worker, on the request lane.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Command {
    pub(crate) generation: u8,
    pub(crate) fence: u8,
    /// The incarnation of the control node that sent the command. The real frame has no such field. It exists
    /// only for the model's property checks.
    pub(crate) boot: u8,
}

/// An event in flight to a control node, on the event lane.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Event {
    pub(crate) fence: u8,
    pub(crate) sequence: u8,
}

/// The lanes of a link on which frames can be queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Lane {
    ToWorker,
    ToControl,
    Commands,
    Events,
}

impl Lane {
    pub(crate) const ALL: [Lane; 4] = [Lane::ToWorker, Lane::ToControl, Lane::Commands, Lane::Events];
}

/// A link between the worker and a control node. It exists until both ends have detected its loss.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Link {
    pub(crate) number: u8,
    pub(crate) control: Node,
    /// The incarnation of the control node that the link connects to.
    pub(crate) boot: u8,
    /// Whether the link still delivers frames.
    pub(crate) is_alive: bool,
    /// The worker's session; `None` once the worker knows that the link is lost.
    pub(crate) session: Option<Session>,
    pub(crate) to_worker: Vec<ToWorker>,
    pub(crate) to_control: Vec<ToControl>,
    pub(crate) commands: Vec<Command>,
    pub(crate) events: Vec<Event>,
}

impl Link {
    pub(crate) fn new(number: u8, control: Node, boot: u8) -> Self {
        Self {
            number,
            control,
            boot,
            is_alive: true,
            session: Some(Session::default()),
            to_worker: Vec::new(),
            to_control: Vec::new(),
            commands: Vec::new(),
            events: Vec::new(),
        }
    }

    pub(crate) fn waiting(&self, lane: Lane) -> usize {
        match lane {
            Lane::ToWorker => self.to_worker.len(),
            Lane::ToControl => self.to_control.len(),
            Lane::Commands => self.commands.len(),
            Lane::Events => self.events.len(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        Lane::ALL.iter().all(|lane| self.waiting(*lane) == 0)
    }

    /// Breaks the link and drops all frames in flight.
    pub(crate) fn cut(&mut self) {
        self.is_alive = false;
        self.to_worker.clear();
        self.to_control.clear();
        self.commands.clear();
        self.events.clear();
    }
}

/// A handover message between the control nodes. The model merges two identical messages in flight into one,
/// which is equivalent to losing the second.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum PeerMessage {
    Wanted { to: Node, generation: u8 },
    Offer { to: Node, offer: Offer },
    Declined { to: Node, fence: u8, number: u8 },
}

impl PeerMessage {
    pub(crate) fn to(self) -> Node {
        match self {
            PeerMessage::Wanted { to, .. }
            | PeerMessage::Offer { to, .. }
            | PeerMessage::Declined { to, .. } => to,
        }
    }
}
