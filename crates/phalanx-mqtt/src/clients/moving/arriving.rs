//! The first step of a session migration: asking the other nodes whether they hold a connecting client's
//! session.

use std::collections::BTreeSet;
use std::time::Duration;

use phalanx_base::NodeId;
use phalanx_topics::{Exchange, Now, SubscriberId};

use super::arrival::{Arrival, Asked, Step, Visitor};
use super::wire::{self, Claim, MoveId, Question, Reply};
use super::{ClientQuestion, Moving};
use crate::clients::Clients;

/// How long an inbound migration may go without progress. The client then gets whatever has arrived.
pub(super) const ARRIVED_WITHIN: Duration = Duration::from_secs(8);

/// How long a claim is retried on a node that does not respond.
const CLAIMED_WITHIN: Duration = Duration::from_secs(3);

/// The maximum number of retries of a request to a live node.
const FAILURES_MAX: u32 = 50;

/// The maximum number of times that a claim is restarted for one client.
const ROUNDS_MAX: u32 = 5;

impl Moving {
    pub(super) fn ask(&mut self, to: NodeId, question: Question) {
        self.ask_again(Asked { to, question, failures: 0 });
    }

    fn ask_again(&mut self, asked: Asked) {
        let (number, to, body) = (self.number(), asked.to.clone(), wire::encode(&asked.question));
        self.questions.push_back(ClientQuestion { number, to, body });
        self.asked.insert(number, asked);
    }
}

impl Clients {
    pub(super) fn arrival_mut(&mut self, client: &str) -> Option<&mut Arrival> {
        let number = self.moving.by_client.get(client)?;
        self.moving.arrivals.get_mut(number)
    }

    /// Starts a migration for a connecting client whose session is not available on this node. Returns the
    /// connection if there is no other node to ask.
    pub(in crate::clients) fn arrive(&mut self, now: Now, visitor: Visitor) -> Option<Visitor> {
        let id = visitor.connect.client_id.clone();
        if let Some(arrival) = self.arrival_mut(&id) {
            // Of two pending connections with the same client ID, the older one is refused.
            let former = arrival.visitor.replace(visitor);
            former.into_iter().for_each(|former| self.outdone(&former));
            return None;
        }
        let others: BTreeSet<NodeId> = self.moving.able().cloned().collect();
        let Some(me) = self.moving.me.clone().filter(|_| !others.is_empty()) else { return Some(visitor) };
        let claim = Claim {
            of: MoveId { to: me, number: self.moving.number() },
            unix_ms: now.unix_ms,
            client: id,
            user: visitor.from.identity.user.clone(),
            is_clean: visitor.connect.clean_start,
            is_lost: false,
        };
        self.begin(now, claim, others, Some(visitor), None);
        None
    }

    /// Migrates a client's session from the node `from`. If the session also exists here, only the queued
    /// messages are merged.
    pub(super) fn fetch(&mut self, now: Now, id: &str, from: NodeId) {
        // A node that is shutting down takes no sessions, or two such nodes would pass them back and forth.
        let Some(me) = self.moving.me.clone().filter(|_| self.stopping.is_none()) else { return };
        let who = self.shelf.find(id);
        let client = who.and_then(|who| self.shelf.get(who));
        let user = client.and_then(|client| client.identity.user.clone());
        let is_busy = client.is_some_and(|client| client.leaving.is_some() || client.gate.is_some());
        if is_busy || self.arrival_mut(id).is_some() {
            return;
        }
        let claim = Claim {
            of: MoveId { to: me, number: self.moving.number() },
            // No client triggered this claim, so any claim by a connecting client must be newer.
            unix_ms: 0,
            client: id.to_owned(),
            user,
            is_clean: false,
            is_lost: false,
        };
        self.begin(now, claim, BTreeSet::from([from]), None, who);
    }

    /// Restarts a migration whose source failed or withdrew the session before it was complete. Another node
    /// may hold the session by now.
    pub(super) fn ask_anew(&mut self, now: Now, exchange: &mut Exchange, number: u64) {
        let Some(before) = self.moving.arrivals.remove(&number) else { return };
        if let Some(who) = before.who {
            self.forget(now, exchange, who);
        }
        let able = self.moving.able().filter(|node| !before.silent.contains(node));
        let others: BTreeSet<NodeId> = able.filter(|_| before.rounds < ROUNDS_MAX).cloned().collect();
        // Use a new migration ID, because marks for the previous attempt may still arrive.
        let number = self.moving.number();
        let of = MoveId { number, ..before.claim.of.clone() };
        let is_alone = others.is_empty();
        self.begin(now, Claim { of, ..before.claim }, others, before.visitor, None);
        if let Some(arrival) = self.moving.arrivals.get_mut(&number) {
            arrival.silent = before.silent;
            (arrival.takeovers, arrival.is_outdone) = (before.takeovers, before.is_outdone);
            (arrival.later, arrival.rounds) = (before.later, before.rounds + 1);
        }
        if is_alone {
            self.all_answered(now, exchange, number);
        }
    }

    fn begin(
        &mut self,
        now: Now,
        claim: Claim,
        others: BTreeSet<NodeId>,
        visitor: Option<Visitor>,
        who: Option<SubscriberId>,
    ) {
        let (number, left) = (claim.of.number, others.len());
        for node in others {
            self.moving.ask(node, Question::Claim(claim.clone()));
        }
        self.moving.by_client.insert(claim.client.clone(), number);
        let arrival = Arrival {
            claim,
            visitor,
            step: Step::Claiming,
            left,
            kept: Vec::new(),
            takeovers: None,
            guard: None,
            silent: BTreeSet::new(),
            marks: Vec::new(),
            page: 0,
            rounds: 0,
            who,
            is_merged: who.is_some(),
            known: None,
            is_outdone: false,
            later: Vec::new(),
            began_at: now.at,
            ends_at: now.at + ARRIVED_WITHIN,
        };
        self.moving.arrivals.insert(number, arrival);
    }

    /// Handles the response to a request, or its failure if `reply` is `None`.
    pub(super) fn handle_reply(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        asked: Asked,
        reply: Option<Reply>,
    ) {
        if reply.is_none() && self.moving.is_live(&asked.to) && self.may_repeat(now, &asked) {
            // Requests are idempotent, so a retry is safe.
            return self.moving.ask_again(Asked { failures: asked.failures + 1, ..asked });
        }
        let Asked { to, question, .. } = asked;
        match question {
            Question::Claim(claim) => self.claim_answered(now, exchange, claim.of.number, to, reply),
            Question::Part { of, .. } => self.part_came(now, exchange, of.number, to, reply),
            Question::Mark { of, .. } => self.mark_answered(of.number, to, reply == Some(Reply::Done(true))),
            Question::Guard { gone, .. } => self.guarded(now, &to, reply, gone),
            Question::Done(of) => self.former_parted(now, exchange, of.number, &to),
            Question::Fetch { .. } => {}
        }
    }

    /// Returns whether a failed request should be retried.
    fn may_repeat(&self, now: Now, asked: &Asked) -> bool {
        let of = match &asked.question {
            Question::Claim(claim) => &claim.of,
            Question::Part { of, .. } | Question::Mark { of, .. } => of,
            // Always retry, or the session would remain on the old node too.
            Question::Done(_) | Question::Fetch { .. } => return true,
            Question::Guard { .. } => return false,
        };
        let Some(arrival) = self.moving.arrivals.get(&of.number) else { return false };
        // The client is waiting, so do not wait for the failure detector to declare the node dead.
        let is_late = arrival.step == Step::Claiming && now.at >= arrival.began_at + CLAIMED_WITHIN;
        asked.failures < FAILURES_MAX && !is_late
    }

    fn claim_answered(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        number: u64,
        from: NodeId,
        reply: Option<Reply>,
    ) {
        let Some(arrival) = self.moving.arrivals.get_mut(&number) else { return };
        arrival.left -= 1;
        match reply {
            // A node can be asked twice if another node redirects to it, so holders are deduplicated.
            Some(Reply::Ended(takeovers)) => arrival.takeovers = Some(takeovers),
            Some(Reply::Kept { unix_ms, takeovers })
                if arrival.kept.iter().all(|(_, node)| *node != from) =>
            {
                arrival.kept.push((unix_ms, from));
                arrival.takeovers = takeovers.or(arrival.takeovers);
            }
            Some(Reply::Later) => arrival.is_outdone = true,
            Some(Reply::Moved(to)) if to != arrival.claim.of.to.node => {
                arrival.left += 1;
                let question = Question::Claim(arrival.claim.clone());
                return self.moving.ask(to, question);
            }
            Some(Reply::Guarded { holder }) => arrival.guard = Some((from, holder.node)),
            None => drop(arrival.silent.insert(from)),
            _ => {}
        }
        if arrival.left == 0 {
            self.all_answered(now, exchange, number);
        }
    }

    /// Continues a migration once all nodes have responded to its claim.
    fn all_answered(&mut self, now: Now, exchange: &mut Exchange, number: u64) {
        let Some(arrival) = self.moving.arrivals.get_mut(&number) else { return };
        arrival.kept.sort();
        let (client, guard) = (arrival.claim.client.clone(), arrival.guard.take());
        if arrival.kept.is_empty() && self.shelf.find(&client).is_none() {
            // If the holder is dead or unreachable, restore the session from its mirror on another node or on
            // this one.
            let silent = arrival.silent.clone();
            let is_lost = |node: &NodeId| silent.contains(node) || !self.moving.is_live(node);
            if let Some((guard, _)) = guard.filter(|(_, holder)| is_lost(holder)) {
                return self.ask_guard(number, guard);
            }
            if self.moving.guarding.holder(&client).is_some_and(|holder| is_lost(&holder.node)) {
                self.open_ward(now, exchange, &client);
            }
        }
        self.take_next(now, exchange, number);
    }

    fn ask_guard(&mut self, number: u64, guard: NodeId) {
        let Some(arrival) = self.moving.arrivals.get_mut(&number) else { return };
        arrival.left = 1;
        let question = Question::Claim(Claim { is_lost: true, ..arrival.claim.clone() });
        self.moving.ask(guard, question);
    }
}
