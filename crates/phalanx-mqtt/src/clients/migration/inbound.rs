//! The state of a session that is migrating to this node.

use std::collections::BTreeSet;
use std::time::Instant;

use phalanx_base::NodeId;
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
    /// The nodes whose marks (cut-over points in their message streams) have not arrived yet. The old node
    /// still forwards their messages. `None` before marks are requested, while the old node forwards all
    /// messages.
    closed_for: Option<BTreeSet<NodeId>>,
    /// Whether the old node's subscriptions and queued messages have all arrived.
    pub(super) is_complete: bool,
    /// The messages received after their sender's mark, to be delivered after the migrated ones.
    pub(super) after_mark: Mailbox,
}

impl Gate {
    /// Sets the nodes whose marks are awaited.
    pub(super) fn close_for(&mut self, nodes: BTreeSet<NodeId>) {
        self.closed_for = Some(nodes);
    }

    pub(super) fn open_for(&mut self, sender: &NodeId) {
        if let Some(closed_for) = &mut self.closed_for {
            closed_for.remove(sender);
        }
    }

    /// Stops waiting for the marks of nodes that are not in `live`.
    pub(super) fn keep_closed_for(&mut self, live: &BTreeSet<NodeId>) {
        if let Some(closed_for) = &mut self.closed_for {
            closed_for.retain(|node| live.contains(node));
        }
    }

    /// Returns whether any mark is still awaited.
    pub(super) fn is_closed(&self) -> bool {
        self.closed_for.as_ref().is_some_and(|closed_for| !closed_for.is_empty())
    }

    /// Buffers a message if its sender's mark has arrived, and otherwise discards it because the old node
    /// forwards it. Returns the number of buffered messages dropped to make space.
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
    /// Waiting until other nodes know this node's routes for the session's subscriptions.
    Announcing,
    /// Asking all nodes to send a mark: the point in their message streams from which this node delivers
    /// their messages.
    Marking,
    /// Fetching the messages that the old node received before the marks.
    Finishing,
    /// Waiting for the backup node to mirror the complete session.
    Mirroring,
    /// Waiting for the old node to delete the session.
    Releasing,
    /// Waiting for the remaining marks to reach this node.
    AwaitingMarks,
}

/// The migration of a session to this node.
#[derive(Debug)]
pub(super) struct InboundMigration {
    pub(super) claim: Claim,
    /// The connection that waits for the session, or `None` if the session migrates without its client.
    pub(super) pending: Option<PendingConnection>,
    pub(super) step: Step,
    /// The number of outstanding responses in the current step.
    pub(super) outstanding: usize,
    /// The nodes that hold a session for the client, sorted by when the client last connected to them.
    pub(super) holders: Vec<(u64, NodeId)>,
    /// The takeover count, if the claim closed another connection.
    pub(super) takeovers: Option<Takeovers>,
    /// A backup node that has a mirror of the session, and the node that it names as the holder.
    pub(super) backup: Option<(NodeId, NodeId)>,
    /// The nodes that did not respond.
    pub(super) unreachable: BTreeSet<NodeId>,
    /// The nodes that have sent a mark.
    pub(super) marks: Vec<NodeId>,
    pub(super) page: u64,
    /// The number of times that the claim has been restarted.
    pub(super) rounds: u32,
    /// The local session, once it exists.
    pub(super) subscriber: Option<SubscriberId>,
    /// Whether the session already existed here, so that only the other node's queued messages are merged
    /// into it.
    pub(super) is_merged: bool,
    /// The receipt that is settled once other nodes know the session's subscriptions.
    pub(super) routes_receipt: Option<Receipt>,
    /// Whether a newer connection with the same client ID has reached another node.
    pub(super) is_superseded: bool,
    /// Newer claims from other nodes, with their request numbers. They are handled when this migration ends.
    pub(super) newer_claims: Vec<(u64, Claim)>,
    pub(super) began_at: Instant,
    pub(super) ends_at: Instant,
}

/// A request that is awaiting its response.
#[derive(Debug)]
pub(super) struct PendingRequest {
    pub(super) to: NodeId,
    pub(super) request: Request,
    /// The number of times that the request has failed.
    pub(super) failures: u32,
}
