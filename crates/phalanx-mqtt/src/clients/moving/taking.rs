//! The receiving side of a session migration: fetches the session page by page, then accepts the client.

use std::collections::BTreeSet;

use phalanx_base::{NodeId, planted};
use phalanx_topics::{Exchange, Now, Receipt};

use super::arrival::Step;
use super::arriving::ARRIVED_WITHIN;
use super::unpacking::Scope;
use super::wire::{Question, Reply};
use crate::clients::Clients;

impl Clients {
    /// Starts to fetch the session from the next holder, or finishes if none is left. There are several
    /// holders only after a network partition.
    pub(super) fn take_next(&mut self, now: Now, exchange: &mut Exchange, number: u64) {
        let Some(arrival) = self.moving.arrivals.get_mut(&number) else { return };
        let Some((_, former)) = arrival.kept.last().cloned() else {
            return self.arrived(now, exchange, number);
        };
        (arrival.step, arrival.page) = (Step::Taking, 0);
        let question = Question::Part { of: arrival.claim.of.clone(), page: 0, marks: None };
        self.moving.ask(former, question);
    }

    pub(super) fn part_came(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        number: u64,
        from: NodeId,
        reply: Option<Reply>,
    ) {
        let Some(Reply::Part { items, is_last }) = reply else {
            return self.former_lost(now, exchange, number, reply.is_none());
        };
        let Some(arrival) = self.moving.arrivals.get_mut(&number) else { return };
        arrival.page += 1;
        arrival.ends_at = now.at + ARRIVED_WITHIN;
        let (has_marks, is_all) = (!arrival.marks.is_empty() || arrival.is_merged, items.is_empty());
        let scope = if has_marks { Scope::Messages } else { Scope::Whole };
        let (who, id, is_new) = (arrival.who, arrival.claim.client.clone(), arrival.who.is_none());
        let (who, known) = self.unpack(now, exchange, who, &id, scope, items);
        if is_new && let Some(client) = who.and_then(|who| self.shelf.get_mut(who)) {
            client.gate = Some(Box::default());
        }
        let Some(arrival) = self.moving.arrivals.get_mut(&number) else { return };
        arrival.who = who;
        arrival.known = known.or(arrival.known);
        let of = arrival.claim.of.clone();
        if is_last || arrival.step == Step::Taking && is_all && has_marks {
            return self.taken(number);
        }
        if arrival.step == Step::Taking && is_all {
            return match arrival.known {
                Some(_) => arrival.step = Step::Announcing,
                None => self.ask_for_marks(now, exchange, number),
            };
        }
        let marks = (arrival.step == Step::Finishing).then(|| arrival.marks.clone());
        let question = Question::Part { of, page: arrival.page, marks };
        self.moving.ask(from, question);
    }

    /// Handles a completely fetched session. This node may fail as soon as the client is accepted, and that
    /// must neither lose subscriptions nor redeliver messages. So the backup node mirrors the session first,
    /// and then the old node deletes it.
    fn taken(&mut self, number: u64) {
        let Some(arrival) = self.moving.arrivals.get_mut(&number) else { return };
        arrival.step = Step::Guarding;
        let Some(client) = arrival.who.and_then(|who| self.shelf.get_mut(who)) else {
            self.moving.ready.insert(number);
            return;
        };
        if let Some(gate) = &mut client.gate {
            gate.is_whole = true;
        }
        let who = client.who;
        self.tell_guard(who);
    }

    /// Tells the old node to delete the session, now that the backup node has mirrored it.
    fn part_with_former(&mut self, number: u64) {
        let Some(arrival) = self.moving.arrivals.get_mut(&number) else { return };
        arrival.step = Step::Parting;
        if let Some((_, former)) = arrival.kept.last().cloned() {
            let question = Question::Done(arrival.claim.of.clone());
            self.moving.ask(former, question);
        }
    }

    /// Continues a migration after the old node has deleted the session or has died.
    pub(super) fn former_parted(&mut self, now: Now, exchange: &mut Exchange, number: u64, former: &NodeId) {
        let Some(arrival) = self.moving.arrivals.get_mut(&number) else { return };
        if arrival.step == Step::Parting && arrival.kept.pop_if(|(_, node)| node == former).is_some() {
            self.take_next(now, exchange, number);
        }
    }

    /// Handles a holder that failed or no longer has the session. The fetched state is kept only if it
    /// includes all subscriptions; otherwise the claim restarts.
    fn former_lost(&mut self, now: Now, exchange: &mut Exchange, number: u64, is_silent: bool) {
        let Some(arrival) = self.moving.arrivals.get_mut(&number) else { return };
        let Some((_, former)) = arrival.kept.pop() else { return };
        let gate = arrival.who.and_then(|who| self.shelf.get(who)).and_then(|client| client.gate.as_ref());
        let is_whole = arrival.is_merged || gate.is_some_and(|gate| gate.is_whole);
        if is_whole || is_silent && arrival.step == Step::Finishing {
            // The old node may still be alive. Tell it to delete the session so that its messages are not
            // delivered again.
            let question = Question::Done(arrival.claim.of.clone());
            self.moving.ask(former, question);
            self.take_next(now, exchange, number);
        } else {
            arrival.silent.extend(is_silent.then_some(former));
            self.ask_anew(now, exchange, number);
        }
    }

    /// Resumes the migrations that waited for `receipt`, now that other nodes know their subscriptions.
    pub(in crate::clients) fn announced(&mut self, receipt: Receipt) {
        for (number, arrival) in &mut self.moving.arrivals {
            if arrival.known.take_if(|known| *known == receipt).is_some() && arrival.step == Step::Announcing
            {
                self.moving.ready.insert(*number);
            }
        }
    }

    /// Advances a migration that was unblocked by something other than a response.
    pub(super) fn go_on(&mut self, now: Now, exchange: &mut Exchange, number: u64) {
        match self.moving.arrivals.get(&number).map(|arrival| arrival.step) {
            Some(Step::Announcing) => self.ask_for_marks(now, exchange, number),
            Some(Step::Guarding) => self.part_with_former(number),
            Some(Step::Opening) => self.arrived(now, exchange, number),
            _ => {}
        }
    }

    /// Asks all nodes to put a mark in their message streams to the old node and to this one.
    fn ask_for_marks(&mut self, now: Now, exchange: &mut Exchange, number: u64) {
        let Some(me) = self.moving.me.as_ref().map(|me| me.node.clone()) else { return };
        let able: BTreeSet<NodeId> = self.moving.able().cloned().collect();
        let Some(arrival) = self.moving.arrivals.get_mut(&number) else { return };
        let Some((_, former)) = arrival.kept.last().cloned() else { return };
        let of = arrival.claim.of.clone();
        (arrival.step, arrival.left) = (Step::Marking, able.len());
        if let Some(gate) =
            arrival.who.and_then(|who| self.shelf.get_mut(who)).and_then(|it| it.gate.as_mut())
        {
            let closed_for = able.iter().cloned().chain([me.clone()]).collect();
            gate.close_for(if planted!("no-marks") { BTreeSet::new() } else { closed_for });
        }
        for node in able {
            self.moving.ask(node, Question::Mark { of: of.clone(), former: former.clone() });
        }
        let is_put = self.mark(now, exchange, &of, &former);
        self.mark_put(number, me, is_put);
    }

    pub(super) fn mark_answered(&mut self, number: u64, from: NodeId, is_put: bool) {
        let Some(arrival) = self.moving.arrivals.get_mut(&number) else { return };
        arrival.left -= 1;
        self.mark_put(number, from, is_put);
    }

    /// Records whether `node` has sent its mark. Without a mark, it is unknown which of its messages the old
    /// node forwards, so the gate opens for it.
    fn mark_put(&mut self, number: u64, node: NodeId, is_put: bool) {
        let Some(arrival) = self.moving.arrivals.get_mut(&number) else { return };
        if is_put {
            arrival.marks.push(node);
        } else if let Some(gate) =
            arrival.who.and_then(|who| self.shelf.get_mut(who)).and_then(|client| client.gate.as_mut())
        {
            gate.open_for(&node);
        }
        if arrival.left == 0
            && let Some((_, former)) = arrival.kept.last().cloned()
        {
            arrival.step = Step::Finishing;
            let marks = if planted!("no-marks") { Vec::new() } else { arrival.marks.clone() };
            let question =
                Question::Part { of: arrival.claim.of.clone(), page: arrival.page, marks: Some(marks) };
            self.moving.ask(former, question);
        }
    }

    /// Completes an inbound migration once the remaining marks have arrived or timed out, and accepts the
    /// waiting connection.
    fn arrived(&mut self, now: Now, exchange: &mut Exchange, number: u64) {
        let Some(arrival) = self.moving.arrivals.get_mut(&number) else { return };
        let gate =
            arrival.who.and_then(|who| self.shelf.get_mut(who)).and_then(|client| client.gate.as_mut());
        if let Some(gate) = gate
            && arrival.ends_at > now.at
            && gate.is_closed()
        {
            // Wait for the marks: the old node has already forwarded the messages that precede them.
            arrival.step = Step::Opening;
            return;
        }
        let Some(arrival) = self.moving.arrivals.remove(&number) else { return };
        self.moving.by_client.remove(&arrival.claim.client);
        match arrival.who {
            Some(who) => {
                self.counted.moved += 1;
                let gate = self.shelf.get_mut(who).and_then(|client| client.gate.take());
                let mut behind = gate.map(|gate| gate.behind).unwrap_or_default();
                while let Some(delivery) = behind.pop() {
                    self.accept(now, delivery);
                }
            }
            // The session is migrating to the node of the newer connection.
            None if arrival.is_outdone => {}
            // The node that claimed this node's session did not fetch it.
            None => {
                let here = self.shelf.find(&arrival.claim.client).and_then(|who| self.shelf.get(who));
                let of = here.and_then(|client| client.leaving.as_ref()).map(|leaving| leaving.of().clone());
                of.into_iter().for_each(|of| self.stay(now, exchange, &of));
            }
        }
        match arrival.visitor {
            Some(visitor) if arrival.is_outdone => self.outdone(&visitor),
            Some(visitor) => self.admit(now, exchange, visitor, arrival.takeovers),
            None => {}
        }
        for (question, claim) in arrival.later {
            self.claimed(now, exchange, question, claim);
        }
    }

    /// Ends the inbound migrations that have timed out.
    pub(in crate::clients) fn end_arrivals(&mut self, now: Now, exchange: &mut Exchange) {
        let late = self.moving.arrivals.iter().filter(|(_, arrival)| arrival.ends_at <= now.at);
        for number in late.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.counted.incomplete += 1;
            let Some(arrival) = self.moving.arrivals.get_mut(&number) else { continue };
            if arrival.step == Step::Taking {
                self.former_lost(now, exchange, number, true);
                continue;
            }
            // Keep what has arrived and delete the rest. Fetching the rest later would deliver everything
            // again.
            if !matches!(arrival.step, Step::Claiming | Step::Parting)
                && let Some((_, former)) = arrival.kept.pop()
            {
                let question = Question::Done(arrival.claim.of.clone());
                self.moving.ask(former, question);
            }
            self.arrived(now, exchange, number);
        }
    }

    /// Stops waiting for marks from nodes that have died.
    pub(super) fn forget_senders(&mut self) {
        let live: BTreeSet<NodeId> = self.moving.here().cloned().collect();
        for (number, arrival) in &self.moving.arrivals {
            let client = arrival.who.and_then(|who| self.shelf.get_mut(who));
            if let Some(gate) = client.and_then(|client| client.gate.as_mut()) {
                gate.keep_closed_for(&live);
                self.moving.ready.extend((arrival.step == Step::Opening).then_some(*number));
            }
        }
        self.moving.marked.extend(self.moving.leaving.keys().cloned());
    }
}
