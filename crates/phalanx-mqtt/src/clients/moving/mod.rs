//! Session migration: a client that connects to this node gets its session from the control node that holds
//! it.
//!
//! The new node sends a claim to all others (`claims`). The node that holds the session closes the old
//! connection and sends the session in pages (`outbound`, `pages`). To avoid losing or duplicating messages,
//! each control node puts a *mark* in its message streams to both nodes. The old node forwards the messages
//! before the mark, and the new node delivers those after it.

mod arrival;
mod arriving;
mod guarding;
mod leaving;
mod parts;
mod taking;
mod telling;
mod unpacking;
mod wire;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use phalanx_base::{Boot, NodeId};
use phalanx_topics::{Answer, Exchange, Now, SubscriberId};

use super::Clients;
use arrival::{Arrival, Asked, Step};
pub(super) use arrival::{Gate, Visitor};
use guarding::Guarding;
pub(super) use leaving::Leaving;
use wire::{MoveId, Question, Reply};

/// The maximum number of dead nodes that are remembered, because requests that name them may still arrive.
const GONE_MAX: usize = 256;

/// How long after a node's death other nodes get to report that they now hold its sessions.
const TOLD_WITHIN: Duration = Duration::from_secs(1);

/// A request about client sessions to send to another control node. Pass its outcome to
/// [`Clients::handle_answer`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientQuestion {
    /// The ID that identifies this request in [`Clients::handle_answer`].
    pub number: u64,
    /// The control node to send the request to.
    pub to: NodeId,
    /// The encoded request, for the receiver's [`Clients::handle_question`].
    pub body: Bytes,
}

/// The state of session migrations to and from this node, and of session backups.
#[derive(Debug, Default)]
pub(super) struct Moving {
    me: Option<Boot>,
    /// This node's boot and whether it had a majority, as of the last membership update.
    seen: Option<(Boot, bool)>,
    /// The other live control nodes, and whether each supports migration. Versions before 0.1.5 do not.
    peers: BTreeMap<Boot, bool>,
    /// The nodes that are no longer alive, each with the time at which that was noticed.
    gone: BTreeMap<Boot, Instant>,
    arrivals: BTreeMap<u64, Arrival>,
    by_client: BTreeMap<String, u64>,
    leaving: BTreeMap<MoveId, SubscriberId>,
    /// The outbound migrations for which a mark has arrived.
    marked: BTreeSet<MoveId>,
    /// The inbound migrations that can advance to their next step.
    ready: BTreeSet<u64>,
    numbers: u64,
    pub(super) guarding: Guarding,
    asked: BTreeMap<u64, Asked>,
    questions: VecDeque<ClientQuestion>,
    replies: VecDeque<(u64, Bytes)>,
    /// The node whose messages are being delivered, or `None` for this node.
    pub(super) sender: Option<NodeId>,
}

impl Moving {
    fn number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    fn reply(&mut self, question: u64, reply: &Reply) {
        self.replies.push_back((question, wire::encode(reply)));
    }

    /// Returns the other live nodes that support migration.
    fn able(&self) -> impl Iterator<Item = &NodeId> {
        self.peers.iter().filter(|(_, is_able)| **is_able).map(|(boot, _)| &boot.node)
    }

    /// Returns the backup node for a client of this node.
    pub(super) fn guard_of(&self, client: &str) -> Option<&NodeId> {
        guarding::guard_of(client, self.able())
    }

    /// Returns all live nodes, including this one.
    fn here(&self) -> impl Iterator<Item = &NodeId> {
        self.peers.keys().chain(&self.me).map(|boot| &boot.node)
    }

    fn remember_gone(&mut self, now: Now, before: &BTreeMap<Boot, bool>) {
        for boot in before.keys().filter(|boot| !self.peers.contains_key(boot)) {
            self.gone.insert(boot.clone(), now.at);
        }
        self.gone.retain(|boot, _| !self.peers.contains_key(boot));
        while self.gone.len() > GONE_MAX {
            self.gone.pop_first();
        }
    }

    /// Returns whether a node has been dead long enough for other nodes to have reported any sessions that
    /// they took from it.
    fn is_lost(&self, now: Now, boot: &Boot) -> bool {
        !self.peers.contains_key(boot) && self.gone.get(boot).is_none_or(|at| *at + TOLD_WITHIN <= now.at)
    }

    /// Resumes the inbound migration of `client` if it is waiting for the backup node's acknowledgement.
    fn guard_knows(&mut self, client: &str) {
        let Some(number) = self.by_client.get(client) else { return };
        if self.arrivals.get(number).is_some_and(|arrival| arrival.step == Step::Guarding) {
            self.ready.insert(*number);
        }
    }

    fn is_live(&self, node: &NodeId) -> bool {
        self.peers.keys().any(|boot| boot.node == *node)
    }

    /// Returns the node whose messages are being delivered.
    pub(super) fn sender(&self) -> Option<&NodeId> {
        self.sender.as_ref().or(self.me.as_ref().map(|me| &me.node))
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        let arrivals = self.arrivals.values().map(|arrival| arrival.ends_at).min();
        arrivals.into_iter().chain(self.guarding.poll_timeout()).min()
    }
}

impl Clients {
    /// Updates the membership: this control node, the live ones, and whether they form a majority. Before the
    /// first call, clients only get sessions held by this node.
    pub fn handle_peers(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        me: &Boot,
        live: &[Boot],
        has_majority: bool,
    ) {
        let others = live.iter().filter(|boot| boot.node != me.node);
        let known = &self.moving.peers;
        let peers = others.map(|boot| (boot.clone(), known.get(boot).copied().unwrap_or(true))).collect();
        // Return early if nothing relevant changed, because the update visits every client.
        let seen = Some((me.clone(), has_majority));
        if self.moving.seen == seen && self.moving.peers == peers {
            return;
        }
        self.moving.seen = seen;
        self.moving.me = Some(me.clone());
        let before = std::mem::replace(&mut self.moving.peers, peers);
        self.moving.remember_gone(now, &before);
        let lost = self.moving.leaving.keys().filter(|of| !self.moving.peers.contains_key(&of.to));
        for of in lost.cloned().collect::<Vec<_>>() {
            self.stay(now, exchange, &of);
        }
        self.forget_senders();
        self.choose_guards(now, &before, has_majority);
    }

    /// Returns the next request to send to another node. Any number can be in flight.
    pub fn poll_question(&mut self) -> Option<ClientQuestion> {
        self.moving.questions.pop_front()
    }

    /// Handles the outcome of the request with this number.
    pub fn handle_answer(&mut self, now: Now, exchange: &mut Exchange, number: u64, answer: &Answer) {
        let Some(asked) = self.moving.asked.remove(&number) else { return };
        let reply = match answer {
            Answer::Reply(bytes) => wire::decode::<Reply>(bytes),
            Answer::Failed => None,
            Answer::NotSupported => {
                let old = self.moving.peers.iter_mut().find(|(boot, _)| boot.node == asked.to);
                old.into_iter().for_each(|(_, is_able)| *is_able = false);
                Some(Reply::Nothing)
            }
        };
        self.handle_reply(now, exchange, asked, reply);
    }

    /// Handles a request from another control node. [`poll_reply`](Self::poll_reply) returns the response,
    /// possibly later. Returns `false` if the request is malformed or in a newer format.
    #[must_use]
    pub fn handle_question(&mut self, now: Now, exchange: &mut Exchange, number: u64, body: &[u8]) -> bool {
        let Some(question) = wire::decode::<Question>(body) else { return false };
        match question {
            Question::Claim(claim) => self.claimed(now, exchange, number, claim),
            Question::Part { of, page, marks } => self.give(now, exchange, number, &of, page, marks),
            Question::Done(of) => {
                self.gone(now, exchange, &of);
                self.moving.reply(number, &Reply::Done(true));
            }
            Question::Mark { of, former } => {
                let is_put = self.mark(now, exchange, &of, &former);
                self.moving.reply(number, &Reply::Done(is_put));
            }
            Question::Guard { holder, wards, gone } => {
                let elsewhere = self.guard(now, &holder, wards, &gone);
                self.moving.reply(number, &Reply::Known { elsewhere });
            }
            Question::Fetch { holder, clients } => {
                clients.iter().for_each(|client| self.fetch(now, client, holder.node.clone()));
                self.moving.reply(number, &Reply::Done(true));
            }
        }
        true
    }

    /// Returns the next response to send, with the number of the request that it belongs to.
    pub fn poll_reply(&mut self) -> Option<(u64, Bytes)> {
        self.moving.replies.pop_front()
    }

    /// Puts a mark in this node's message streams to a migration's old and new node. Returns `false` if
    /// either is unreachable.
    fn mark(&mut self, now: Now, exchange: &mut Exchange, of: &MoveId, former: &NodeId) -> bool {
        let mut deliveries = Vec::new();
        let is_put = exchange.mark(wire::encode(of), &[former.clone(), of.to.node.clone()], &mut deliveries);
        self.deliver(now, &mut deliveries);
        is_put
    }

    /// Handles a mark: the sender's later messages are delivered by the migration's new node.
    pub(super) fn marked(&mut self, mark: &[u8]) {
        let Some(of) = wire::decode::<MoveId>(mark) else { return };
        let Some(sender) = self.moving.sender().cloned() else { return };
        if self.moving.me.as_ref() == Some(&of.to) {
            let who = self.moving.arrivals.get(&of.number).and_then(|arrival| arrival.who);
            if let Some(gate) = who.and_then(|who| self.shelf.get_mut(who)).and_then(|it| it.gate.as_mut()) {
                gate.open_for(&sender);
                self.moving.ready.insert(of.number);
            }
        } else if let Some(leaving) = self.leaving_mut(&of) {
            leaving.marked(sender);
            self.moving.marked.insert(of);
        }
    }

    /// Advances the migrations that are no longer blocked, and sends pending updates to backup nodes.
    pub(super) fn follow_moves(&mut self, now: Now, exchange: &mut Exchange) {
        while let Some(of) = self.moving.marked.pop_first() {
            self.give_held(now, exchange, &of);
        }
        while let Some(number) = self.moving.ready.pop_first() {
            self.go_on(now, exchange, number);
        }
        self.tell_guards(now, exchange);
    }
}
