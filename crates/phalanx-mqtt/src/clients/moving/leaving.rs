//! The sending side of a session migration, on the node that holds the session.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use phalanx_base::NodeId;
use phalanx_topics::{Delivery, Exchange, Now, SubscriberId};

use super::wire::{Claim, MoveId, Reply};
use crate::clients::Clients;
use crate::clients::mailbox::Mailbox;

/// How long an outbound migration may go without a request before it is cancelled. The new node normally
/// sends requests back to back. The session then stays here, in case the client returns.
const ABANDONED_AFTER: Duration = Duration::from_secs(10);

/// The migration of a session to another node. Nothing is deleted here until all of it has arrived there.
#[derive(Debug)]
pub(in crate::clients) struct Leaving {
    claim: Claim,
    asked_at: Instant,
    /// The number of the last page sent. `begin` and `end` are its item positions.
    page: u64,
    begin: u64,
    end: u64,
    /// The nodes whose marks have arrived.
    marks: BTreeSet<NodeId>,
    /// The messages received after their sender's mark. The new node gets them too, so they are used only if
    /// the migration is cancelled.
    behind: Mailbox,
    /// The page request that is waiting for marks, and the nodes whose marks it needs.
    held: Option<(u64, Vec<NodeId>)>,
    /// Newer claims from other nodes, with their request numbers. They are redirected to the new node when
    /// the migration ends.
    later: Vec<(u64, Claim)>,
}

impl Leaving {
    pub(super) fn marked(&mut self, sender: NodeId) {
        self.marks.insert(sender);
    }

    pub(in crate::clients) fn has_mark(&self, sender: &NodeId) -> bool {
        self.marks.contains(sender)
    }

    /// Buffers a message that arrived after its sender's mark. Returns the number of buffered messages
    /// dropped to make space.
    pub(in crate::clients) fn keep(&mut self, delivery: Delivery, caps: (usize, usize)) -> u64 {
        self.behind.push(delivery, caps.0, caps.1)
    }

    pub(super) fn of(&self) -> &MoveId {
        &self.claim.of
    }

    pub(in crate::clients) fn due(&self) -> Instant {
        self.asked_at + ABANDONED_AFTER
    }
}

impl Clients {
    pub(super) fn leaving_mut(&mut self, of: &MoveId) -> Option<&mut Leaving> {
        let who = *self.moving.leaving.get(of)?;
        self.shelf.get_mut(who)?.leaving.as_deref_mut()
    }

    /// Handles another node's claim for the session of a client.
    pub(super) fn claimed(&mut self, now: Now, exchange: &mut Exchange, question: u64, claim: Claim) {
        if self.moving.gone.contains_key(&claim.of.to) {
            // The claimant is dead, so it would never fetch the session.
            return self.moving.reply(question, &Reply::Nothing);
        }
        if let Some(arrival) = self.arrival_mut(&claim.client) {
            // Only newer claims wait for older ones, which rules out a deadlock.
            if claim.is_after(&arrival.claim) {
                arrival.later.push((question, claim));
            } else {
                self.moving.reply(question, &Reply::Later);
            }
            return;
        }
        if self.shelf.find(&claim.client).is_none()
            && let Some(holder) = self.moving.guarding.holder(&claim.client).cloned()
        {
            if !claim.is_lost && !self.moving.is_lost(now, &holder) {
                return self.moving.reply(question, &Reply::Guarded { holder });
            }
            self.open_ward(now, exchange, &claim.client);
        }
        let Some(who) = self.shelf.find(&claim.client) else {
            return self.moving.reply(question, &Reply::Nothing);
        };
        let kept = self.shelf.get(who).map_or(0, |client| client.since_unix_ms);
        if let Some(leaving) = self.shelf.get_mut(who).and_then(|client| client.leaving.as_mut()) {
            if claim.of == leaving.claim.of {
                self.moving.reply(question, &Reply::Kept { unix_ms: kept, takeovers: None });
            } else if claim.is_after(&leaving.claim) {
                leaving.later.push((question, claim));
            } else {
                self.moving.reply(question, &Reply::Later);
            }
            return;
        }
        self.part_for(now, exchange, question, claim, who);
    }

    /// Closes the client's connection on this node, and prepares its session for migration to the claimant.
    fn part_for(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        question: u64,
        claim: Claim,
        who: SubscriberId,
    ) {
        let takeovers = self.take_over(now, exchange, who);
        let nothing = takeovers.map_or(Reply::Nothing, Reply::Ended);
        // A session with no expiry interval has ended with its connection.
        let Some(client) = self.shelf.get_mut(who) else {
            return self.moving.reply(question, &nothing);
        };
        // A node that takes over this node's sessions during shutdown does not know their users.
        let is_for_all = self.stopping.is_some() && claim.user.is_none();
        if claim.is_clean || client.identity.user != claim.user && !is_for_all {
            self.end(now, exchange, who);
            return self.moving.reply(question, &nothing);
        }
        let unix_ms = client.since_unix_ms;
        self.moving.leaving.insert(claim.of.clone(), who);
        client.leaving = Some(Box::new(Leaving {
            claim,
            asked_at: now.at,
            page: 0,
            begin: 0,
            end: 0,
            marks: BTreeSet::new(),
            behind: Mailbox::default(),
            held: None,
            later: Vec::new(),
        }));
        self.arm(who);
        self.moving.reply(question, &Reply::Kept { unix_ms, takeovers });
    }

    /// Handles a request for a page of a migrating session.
    pub(super) fn give(
        &mut self,
        now: Now,
        exchange: &Exchange,
        question: u64,
        of: &MoveId,
        page: u64,
        marks: Option<Vec<NodeId>>,
    ) {
        // Do not wait for marks from dead nodes.
        let marks = marks.map(|mut marks| {
            marks.retain(|node| self.moving.here().any(|here| here == node));
            marks
        });
        let Some(leaving) = self.leaving_mut(of) else {
            return self.moving.reply(question, &Reply::Nothing);
        };
        leaving.asked_at = now.at;
        if page > leaving.page {
            (leaving.page, leaving.begin) = (page, leaving.end);
        }
        // This request replaces any that is still held, whose response would be lost anyway.
        leaving.held = None;
        let has_all =
            marks.as_ref().is_some_and(|marks| marks.iter().all(|node| leaving.marks.contains(node)));
        let Some(who) = self.moving.leaving.get(of).copied() else { return };
        let Some(client) = self.shelf.get_mut(who) else { return };
        let Some(begin) = client.leaving.as_ref().map(|leaving| leaving.begin) else { return };
        let (items, end) = client.items(now, exchange, begin);
        let is_end = client.is_end(end);
        if let Some(leaving) = &mut client.leaving {
            leaving.end = end;
            if let Some(marks) = marks.filter(|_| items.is_empty() && !has_all) {
                leaving.held = Some((question, marks));
                return self.arm(who);
            }
        }
        self.moving.reply(question, &Reply::Part { items, is_last: is_end && has_all });
        self.arm(who);
    }

    /// Retries the page request that is waiting for marks, if there is one.
    pub(super) fn give_held(&mut self, now: Now, exchange: &Exchange, of: &MoveId) {
        let Some(leaving) = self.leaving_mut(of) else { return };
        let page = leaving.page;
        if let Some((question, marks)) = leaving.held.take() {
            self.give(now, exchange, question, of, page, Some(marks));
        }
    }

    /// Deletes a session that has fully arrived at its new node, and redirects newer claims there.
    pub(super) fn gone(&mut self, now: Now, exchange: &mut Exchange, of: &MoveId) {
        let Some(who) = self.moving.leaving.get(of).copied() else { return };
        let leaving = self.shelf.get_mut(who).and_then(|client| client.leaving.as_mut());
        for (question, _) in leaving.map(|leaving| std::mem::take(&mut leaving.later)).unwrap_or_default() {
            self.moving.reply(question, &Reply::Moved(of.to.node.clone()));
        }
        self.forget(now, exchange, who);
    }

    /// Deletes a session without publishing its will, because the session continues elsewhere.
    pub(super) fn forget(&mut self, now: Now, exchange: &mut Exchange, who: SubscriberId) {
        if let Some(client) = self.shelf.get_mut(who) {
            client.will = None;
        }
        self.end(now, exchange, who);
    }

    /// Cancels an outbound migration whose new node has died or stopped sending requests. The session stays
    /// on this node.
    pub(in crate::clients) fn stay(&mut self, now: Now, exchange: &mut Exchange, of: &MoveId) {
        let Some(who) = self.moving.leaving.get(of).copied() else { return };
        let mut leaving = self.shelf.get_mut(who).and_then(|client| client.leaving.take());
        while let Some(delivery) = leaving.as_mut().and_then(|leaving| leaving.behind.pop()) {
            self.accept(now, delivery);
        }
        self.let_go(now, exchange, leaving);
        self.arm(who);
        // The other node may already have registered as the holder with the backup node.
        self.tell_guard(who);
    }

    /// Cancels a client's outbound migration after it has timed out.
    pub(in crate::clients) fn abandoned(&mut self, now: Now, exchange: &mut Exchange, who: SubscriberId) {
        let leaving = self.shelf.get(who).and_then(|client| client.leaving.as_ref());
        if let Some(of) = leaving.map(|leaving| leaving.claim.of.clone()) {
            self.stay(now, exchange, &of);
        }
    }

    /// Removes an outbound migration and handles the requests that were waiting for it.
    pub(in crate::clients) fn let_go(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        leaving: Option<Box<Leaving>>,
    ) {
        let Some(leaving) = leaving else { return };
        self.moving.leaving.remove(&leaving.claim.of);
        if let Some((question, _)) = leaving.held {
            self.moving.reply(question, &Reply::Nothing);
        }
        for (question, claim) in leaving.later {
            self.claimed(now, exchange, question, claim);
        }
    }
}
