//! The sending side of a session migration, on the node that holds the session.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use phalanx_base::NodeId;
use phalanx_topics::{Delivery, Exchange, Now, SubscriberId};

use super::wire::{Claim, MigrationId, Reply};
use crate::clients::Clients;
use crate::clients::mailbox::Mailbox;

/// A session's migration to another node is cancelled if that node sends no request for this long. Normally
/// it sends requests back to back. After a cancellation the session stays on this node, in case the client
/// reconnects here.
const ABANDONED_AFTER: Duration = Duration::from_secs(10);

/// The migration of a session to another node. Nothing is deleted here until all of it has arrived there.
#[derive(Debug)]
pub(in crate::clients) struct OutboundMigration {
    claim: Claim,
    last_request_at: Instant,
    /// The number of the last page of the session that was sent to the other node. `begin` and `end` give the
    /// range of the session's items in that page.
    page: u64,
    begin: u64,
    end: u64,
    /// The control nodes whose mark has arrived. A mark is the point in a node's message stream from which
    /// the session's new node delivers the messages.
    marks: BTreeSet<NodeId>,
    /// The messages that arrived after their sender's mark (the cut-over point in its message stream). The
    /// node that takes over the session receives them too, so this copy is used only if the migration is
    /// cancelled.
    after_mark: Mailbox,
    /// The new node's request for a page of the session, if it is being held back. It waits for a mark (a
    /// cut-over point in the message stream) from each of the listed nodes.
    held: Option<(u64, Vec<NodeId>)>,
    /// Newer requests from other nodes to take over this session, each with its request number. When the
    /// current migration ends, they are redirected to the node that then holds the session.
    newer_claims: Vec<(u64, Claim)>,
}

impl OutboundMigration {
    pub(super) fn add_mark(&mut self, sender: NodeId) {
        self.marks.insert(sender);
    }

    /// Stops holding back a page for the marks of nodes that are not in `live`.
    pub(super) fn await_marks_of(&mut self, live: &BTreeSet<NodeId>) {
        if let Some((_, marks)) = &mut self.held {
            marks.retain(|node| live.contains(node));
        }
    }

    pub(in crate::clients) fn has_mark(&self, sender: &NodeId) -> bool {
        self.marks.contains(sender)
    }

    /// Buffers a message that arrived after its sender's mark, which is the point from which the session's
    /// new node delivers that sender's messages. Returns the number of buffered messages that were dropped to
    /// make space.
    pub(in crate::clients) fn buffer(&mut self, delivery: Delivery, caps: (usize, usize)) -> u64 {
        self.after_mark.push(delivery, caps.0, caps.1)
    }

    pub(super) fn id(&self) -> &MigrationId {
        &self.claim.migration
    }

    pub(in crate::clients) fn due(&self) -> Instant {
        self.last_request_at + ABANDONED_AFTER
    }
}

impl Clients {
    pub(super) fn outbound_mut(&mut self, migration: &MigrationId) -> Option<&mut OutboundMigration> {
        let subscriber = *self.migrations.outbound.get(migration)?;
        self.registry.get_mut(subscriber)?.outbound.as_deref_mut()
    }

    /// Handles another node's claim for the session of a client.
    pub(super) fn handle_claim(&mut self, now: Now, exchange: &mut Exchange, request: u64, claim: Claim) {
        if self.migrations.gone.contains_key(&claim.migration.to) {
            // The claimant is dead, so it would never fetch the session.
            return self.migrations.reply(request, &Reply::Nothing);
        }
        if let Some(arrival) = self.arrival_mut(&claim.client) {
            // Only newer claims wait for older ones, which rules out a deadlock.
            if claim.is_after(&arrival.claim) {
                arrival.newer_claims.push((request, claim));
            } else {
                self.migrations.reply(request, &Reply::Superseded);
            }
            return;
        }
        if self.registry.find(&claim.client).is_none()
            && let Some(holder) = self.migrations.backups.holder(&claim.client).cloned()
        {
            if !claim.is_lost && !self.migrations.is_lost(now, &holder) {
                return self.migrations.reply(request, &Reply::MirrorOnly { holder });
            }
            self.restore_mirror(now, exchange, &claim.client);
        }
        let Some(subscriber) = self.registry.find(&claim.client) else {
            return self.migrations.reply(request, &Reply::Nothing);
        };
        let connected_unix_ms = self.registry.get(subscriber).map_or(0, |client| client.since_unix_ms);
        if let Some(outbound) = self.registry.get_mut(subscriber).and_then(|client| client.outbound.as_mut())
        {
            if claim.migration == outbound.claim.migration {
                self.migrations.reply(request, &Reply::Held { unix_ms: connected_unix_ms, takeovers: None });
            } else if claim.is_after(&outbound.claim) {
                outbound.newer_claims.push((request, claim));
            } else {
                self.migrations.reply(request, &Reply::Superseded);
            }
            return;
        }
        self.start_outbound(now, exchange, request, claim, subscriber);
    }

    /// Closes the client's connection on this node, and prepares to migrate its session to the node that sent
    /// `claim`.
    fn start_outbound(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        request: u64,
        claim: Claim,
        subscriber: SubscriberId,
    ) {
        let takeovers = self.take_over(now, exchange, subscriber);
        let nothing = takeovers.map_or(Reply::Nothing, Reply::Ended);
        // A session with no expiry interval has ended with its connection.
        let Some(client) = self.registry.get_mut(subscriber) else {
            return self.migrations.reply(request, &nothing);
        };
        // A node that takes over this node's sessions during shutdown does not know their users.
        let is_handover = self.shutdown.is_some() && claim.user.is_none();
        if claim.is_clean || client.identity.user != claim.user && !is_handover {
            self.end_session(now, exchange, subscriber);
            return self.migrations.reply(request, &nothing);
        }
        let unix_ms = client.since_unix_ms;
        self.migrations.outbound.insert(claim.migration.clone(), subscriber);
        client.outbound = Some(Box::new(OutboundMigration {
            claim,
            last_request_at: now.at,
            page: 0,
            begin: 0,
            end: 0,
            marks: BTreeSet::new(),
            after_mark: Mailbox::default(),
            held: None,
            newer_claims: Vec::new(),
        }));
        self.arm(subscriber);
        self.migrations.reply(request, &Reply::Held { unix_ms, takeovers });
    }

    /// Handles another node's request for the next page of state of an MQTT session that is migrating to that
    /// node.
    pub(super) fn send_page(
        &mut self,
        now: Now,
        exchange: &Exchange,
        request: u64,
        migration: &MigrationId,
        page: u64,
        marks: Option<Vec<NodeId>>,
    ) {
        // Do not wait for marks from dead nodes.
        let marks = marks.map(|mut marks| {
            marks.retain(|node| self.migrations.live_nodes().any(|live| live == node));
            marks
        });
        let Some(outbound) = self.outbound_mut(migration) else {
            return self.migrations.reply(request, &Reply::Nothing);
        };
        outbound.last_request_at = now.at;
        if page > outbound.page {
            (outbound.page, outbound.begin) = (page, outbound.end);
        }
        // This request replaces any that is still held, whose response would be lost anyway.
        outbound.held = None;
        let has_all =
            marks.as_ref().is_some_and(|marks| marks.iter().all(|node| outbound.marks.contains(node)));
        let Some(subscriber) = self.migrations.outbound.get(migration).copied() else { return };
        let Some(client) = self.registry.get_mut(subscriber) else { return };
        let Some(begin) = client.outbound.as_ref().map(|outbound| outbound.begin) else { return };
        let (items, end) = client.items(now, exchange, begin);
        let is_end = client.is_end(end);
        if let Some(outbound) = &mut client.outbound {
            outbound.end = end;
            if let Some(marks) = marks.filter(|_| items.is_empty() && !has_all) {
                outbound.held = Some((request, marks));
                return self.arm(subscriber);
            }
        }
        self.migrations.reply(request, &Reply::Page { items, is_last: is_end && has_all });
        self.arm(subscriber);
    }

    /// Retries the request for a page of a migrating session, if one was put on hold to wait for marks. A
    /// mark is the point in a node's message stream at which delivery switches to the session's new node.
    pub(super) fn retry_held_page(&mut self, now: Now, exchange: &Exchange, migration: &MigrationId) {
        let Some(outbound) = self.outbound_mut(migration) else { return };
        let page = outbound.page;
        if let Some((request, marks)) = outbound.held.take() {
            self.send_page(now, exchange, request, migration, page, Some(marks));
        }
    }

    /// Deletes a session that has been fully transferred to its new node. Nodes that have requested the
    /// session in the meantime are redirected to that node.
    pub(super) fn finish_outbound(&mut self, now: Now, exchange: &mut Exchange, migration: &MigrationId) {
        let Some(subscriber) = self.migrations.outbound.get(migration).copied() else { return };
        let outbound = self.registry.get_mut(subscriber).and_then(|client| client.outbound.as_mut());
        for (request, _) in
            outbound.map(|outbound| std::mem::take(&mut outbound.newer_claims)).unwrap_or_default()
        {
            self.migrations.reply(request, &Reply::Moved(migration.to.node.clone()));
        }
        self.discard_session(now, exchange, subscriber);
    }

    /// Deletes a session without publishing its will, because the session continues elsewhere.
    pub(super) fn discard_session(&mut self, now: Now, exchange: &mut Exchange, subscriber: SubscriberId) {
        if let Some(client) = self.registry.get_mut(subscriber) {
            client.will = None;
        }
        self.end_session(now, exchange, subscriber);
    }

    /// Cancels an outbound migration whose new node has died or stopped sending requests. The session stays
    /// on this node.
    pub(in crate::clients) fn cancel_outbound(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        migration: &MigrationId,
    ) {
        let Some(subscriber) = self.migrations.outbound.get(migration).copied() else { return };
        let mut outbound = self.registry.get_mut(subscriber).and_then(|client| client.outbound.take());
        while let Some(delivery) = outbound.as_mut().and_then(|outbound| outbound.after_mark.pop()) {
            self.accept(now, delivery);
        }
        self.release_outbound(now, exchange, outbound);
        self.arm(subscriber);
        // The other node may already have registered as the holder with the backup node.
        self.schedule_mirror(subscriber);
    }

    /// Cancels a client's outbound migration after it has timed out.
    pub(in crate::clients) fn abandon_outbound(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        subscriber: SubscriberId,
    ) {
        let outbound = self.registry.get(subscriber).and_then(|client| client.outbound.as_ref());
        if let Some(migration) = outbound.map(|outbound| outbound.claim.migration.clone()) {
            self.cancel_outbound(now, exchange, &migration);
        }
    }

    /// Removes an outbound migration and handles the requests that were waiting for it.
    pub(in crate::clients) fn release_outbound(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        outbound: Option<Box<OutboundMigration>>,
    ) {
        let Some(outbound) = outbound else { return };
        self.migrations.outbound.remove(&outbound.claim.migration);
        if let Some((request, _)) = outbound.held {
            self.migrations.reply(request, &Reply::Nothing);
        }
        for (request, claim) in outbound.newer_claims {
            self.handle_claim(now, exchange, request, claim);
        }
    }
}
