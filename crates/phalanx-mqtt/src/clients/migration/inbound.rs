//! The state of a session that is migrating to this node.

use std::collections::BTreeSet;
use std::time::Instant;

use phalanx_base::{Boot, NodeId};
use phalanx_topics::{Delivery, Receipt, SubscriberId};

use super::wire::{Claim, Request};
use crate::clients::id_conflict::Takeovers;
use crate::clients::mailbox::Mailbox;
use crate::clients::{ConnectionId, Peer};
use crate::codec::Connect;

/// A connection whose CONNACK waits for the client's session to be found or migrated.
#[derive(Debug)]
pub(in crate::clients) struct PendingConnection {
    pub(in crate::clients) connection: ConnectionId,
    pub(in crate::clients) from: Peer,
    pub(in crate::clients) connect: Connect,
}

/// Holds back or discards the live messages for a session that is migrating to this node.
#[derive(Debug, Default)]
pub(in crate::clients) struct Gate {
    /// The nodes whose marks have not arrived yet. A mark is the cut-over point in a node's message stream:
    /// until it arrives, the session's old node still forwards that node's messages. `None` before marks are
    /// requested, while the old node forwards all messages.
    closed_for: Option<BTreeSet<NodeId>>,
    /// Whether the old node's subscriptions and queued messages have all arrived.
    pub(super) is_complete: bool,
    /// The messages that arrived after their sender's mark (the cut-over point in its message stream). They
    /// are delivered after the messages that migrate with the session.
    pub(super) after_mark: Mailbox,
}

impl Gate {
    /// Discards live messages from each of `nodes` until its mark arrives. A mark is the point in a node's
    /// message stream at which delivery switches from the session's old node to this one.
    pub(super) fn close_for(&mut self, nodes: BTreeSet<NodeId>) {
        self.closed_for = Some(nodes);
    }

    pub(super) fn open_for(&mut self, sender: &NodeId) {
        if let Some(closed_for) = &mut self.closed_for {
            closed_for.remove(sender);
        }
    }

    /// Stops waiting for ordering marks from the nodes that are not in `live`. A mark is the cut-over point
    /// in a node's message stream during a session migration.
    pub(super) fn keep_closed_for(&mut self, live: &BTreeSet<NodeId>) {
        if let Some(closed_for) = &mut self.closed_for {
            closed_for.retain(|node| live.contains(node));
        }
    }

    /// Returns whether this node is still waiting for any node's mark: the point in that node's message
    /// stream at which delivery switches to the session's new node.
    pub(super) fn is_closed(&self) -> bool {
        self.closed_for.as_ref().is_some_and(|closed_for| !closed_for.is_empty())
    }

    /// Buffers a message for a migrating session if the sender's ordering mark (its cut-over point) has
    /// already arrived. Otherwise discards the message, because the session's old node forwards it. Returns
    /// the number of buffered messages that were dropped to make space.
    pub(in crate::clients) fn buffer(
        &mut self,
        sender: &NodeId,
        delivery: Delivery,
        caps: (usize, usize),
    ) -> u64 {
        if self.closed_for.as_ref().is_some_and(|closed_for| !closed_for.contains(sender)) {
            return self.after_mark.push(delivery, caps.0, caps.1);
        }
        0
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// Asking all nodes whether they hold the session.
    Claiming,
    /// Fetching the session from the old node, page by page.
    Fetching,
    /// The migration is waiting until the other nodes know that this node needs the messages for the
    /// session's subscriptions.
    Announcing,
    /// This node is asking all nodes to send a mark. A mark is the point in a node's message stream from
    /// which this node delivers that node's messages to the session.
    Marking,
    /// This node is fetching the messages that the session's old node received before the marks (the cut-over
    /// points in the other nodes' message streams).
    Finishing,
    /// Waiting for the backup node to mirror the complete session.
    Mirroring,
    /// Waiting for the node that previously held the session to delete it.
    Releasing,
    /// The migration is waiting for the remaining control nodes' marks. A mark is the point in a node's
    /// message stream from which this node delivers the session's messages.
    AwaitingMarks,
}

/// The migration of a session to this node.
#[derive(Debug)]
pub(super) struct InboundMigration {
    pub(super) claim: Claim,
    /// The client's new connection, which waits for the session to arrive. `None` if the session migrates
    /// while its client is not connecting here.
    pub(super) pending: Option<PendingConnection>,
    pub(super) step: Step,
    /// The number of outstanding responses in the current step.
    pub(super) outstanding: usize,
    /// The nodes that hold a session for the client, sorted by when the client last connected to them.
    pub(super) holders: Vec<(u64, NodeId)>,
    /// The count of recent connection takeovers for this client ID. Set if claiming the session closed
    /// another connection with the same client ID.
    pub(super) takeovers: Option<Takeovers>,
    /// A backup node that has a copy of the session, and the node that holds the session itself according to
    /// that backup node.
    pub(super) backup: Option<(NodeId, Boot)>,
    /// The nodes that did not respond.
    pub(super) unreachable: BTreeSet<NodeId>,
    /// The nodes that have sent their mark, which is the point in their message stream from which this node
    /// delivers the session's messages.
    pub(super) marks: Vec<NodeId>,
    pub(super) page: u64,
    /// The number of times that this node has started over asking the other nodes for the client's session.
    pub(super) rounds: u32,
    /// The local session, once it exists.
    pub(super) subscriber: Option<SubscriberId>,
    /// Whether the session already existed here, so that only the other node's queued messages are merged
    /// into it.
    pub(super) is_merged: bool,
    /// The handle for waiting until the other nodes have acknowledged the session's subscriptions.
    pub(super) routes_receipt: Option<Receipt>,
    /// Whether a newer connection with the same client ID has reached another node.
    pub(super) is_superseded: bool,
    /// Whether a node has responded that the session has just moved to a third node.
    pub(super) is_redirected: bool,
    /// The newer requests from other nodes to take over this client's session, each with its request number.
    /// They are handled when this migration ends.
    pub(super) newer_claims: Vec<(u64, Claim)>,
    pub(super) began_at: Instant,
    pub(super) ends_at: Instant,
}

/// A request that is awaiting its response.
#[derive(Debug)]
pub(super) struct PendingRequest {
    pub(super) to: NodeId,
    /// The process that ran on `to` when the request was sent, if the node was known to be alive.
    pub(super) boot: Option<Boot>,
    pub(super) request: Request,
    /// The number of times that the request has failed.
    pub(super) failures: u32,
}
