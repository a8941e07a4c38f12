//! Session migration: a client that connects to this node gets its session from the control node that holds
//! it.
//!
//! The new node sends a claim to all others (`claims`). The node that holds the session closes the old
//! connection and sends the session in pages (`outbound`, `pages`). To avoid losing or duplicating messages,
//! each control node puts a *mark* in its message streams to both nodes. The old node forwards the messages
//! before the mark, and the new node delivers those after it.

mod backup;
mod claims;
mod inbound;
mod outbound;
mod pages;
mod transfer;
mod wire;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use phalanx_base::fields::{Codec, recode};
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_base::{Boot, NodeId};
use phalanx_topics::{Answer, Exchange, Now, SubscriberId};

use super::Clients;
use super::client::Client;
use super::settings::ABANDONED_AFTER;
use backup::Backups;
pub(super) use inbound::{Gate, PendingConnection};
use inbound::{InboundMigration, PendingRequest, Step};
pub(super) use outbound::OutboundMigration;
use wire::{MigrationId, Reply, Request};

/// The messages that move sessions between nodes, for fuzzing.
pub const CODECS: &[Codec] = &[recode::<wire::Request>, recode::<wire::Reply>];

/// The maximum number of dead nodes that are remembered, because requests that name them may still arrive.
const GONE_MAX: usize = 256;

/// How long to wait, after a node dies, for other nodes to report that they have taken over its MQTT
/// sessions.
const HOLDER_REPORT_TIMEOUT: Duration = Duration::from_secs(1);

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
pub(super) struct Migrations {
    me: Option<Boot>,
    /// This node's name and generation, and whether it had a majority, as of the last membership update.
    seen: Option<(Boot, bool)>,
    /// The other live control nodes, and whether each supports migration. Versions before 0.1.5 do not.
    peers: SortedMap<Boot, bool>,
    /// The nodes that are no longer alive, each with the time at which that was noticed.
    gone: SortedMap<Boot, Instant>,
    arrivals: SortedMap<u64, InboundMigration>,
    by_client: SortedMap<String, u64>,
    outbound: SortedMap<MigrationId, SubscriberId>,
    /// The outbound migrations for which a mark (a cut-over point in a node's message stream) has arrived.
    marked: SortedSet<MigrationId>,
    /// The inbound migrations that can advance to their next step.
    ready: SortedSet<u64>,
    last_id: u64,
    pub(super) backups: Backups,
    in_flight: SortedMap<u64, PendingRequest>,
    requests: VecDeque<ClientQuestion>,
    pub(super) replies: VecDeque<(u64, Bytes)>,
    /// The node whose messages are being delivered, or `None` for this node.
    pub(super) sender: Option<NodeId>,
    /// The logical time of this node's latest retained message. Replies carry it, so that whatever a client publishes
    /// on its next node is ordered after its will and after its messages that are not replicated yet.
    pub(super) retained_time: Option<(u64, u32)>,
}

impl Migrations {
    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn reply(&mut self, request: u64, reply: &Reply) {
        self.replies.push_back((request, wire::encode_reply(reply, self.retained_time)));
    }

    /// Returns the other live nodes that support migration.
    fn capable_peers(&self) -> impl Iterator<Item = &NodeId> {
        self.peers.iter().filter(|(_, is_supported)| **is_supported).map(|(boot, _)| &boot.node)
    }

    /// Returns whether a connected client has probably moved to another node while this one was frozen. Its
    /// unread messages are then outdated.
    pub(super) fn has_abandoned(&self, now: Now, client: &Client) -> bool {
        client.due().is_some_and(|at| at + ABANDONED_AFTER <= now.at) && self.has_had_peers()
    }

    pub(super) fn lacks_majority(&self) -> bool {
        matches!(self.seen, Some((_, false)))
    }

    pub(super) fn has_had_peers(&self) -> bool {
        !(self.peers.is_empty() && self.gone.is_empty())
    }

    /// Returns the backup node for a client of this node.
    pub(super) fn backup_for(&self, client: &str) -> Option<&NodeId> {
        backup::choose_backup(client, self.capable_peers())
    }

    /// Returns all live nodes, including this one.
    fn live_nodes(&self) -> impl Iterator<Item = &NodeId> {
        self.peers.keys().chain(&self.me).map(|boot| &boot.node)
    }

    fn remember_gone(&mut self, now: Now, before: &SortedMap<Boot, bool>) {
        for boot in before.keys().filter(|boot| !self.peers.contains_key(boot)) {
            self.gone.insert(boot.clone(), now.at);
        }
        self.gone.retain(|boot, _| !self.peers.contains_key(boot));
        while self.gone.len() > GONE_MAX {
            self.gone.pop_first();
        }
    }

    /// Returns whether the node process `boot` has been dead for so long that every node that took over one
    /// of its sessions would have reported that by now.
    fn is_lost(&self, now: Now, boot: &Boot) -> bool {
        !self.peers.contains_key(boot)
            && self.gone.get(boot).is_none_or(|at| *at + HOLDER_REPORT_TIMEOUT <= now.at)
    }

    /// Resumes moving the session of `client` to this node, if the move was waiting for the backup node to
    /// acknowledge its copy of the session.
    fn resume_after_mirror(&mut self, client: &str) {
        let Some(number) = self.by_client.get(client) else { return };
        if self.arrivals.get(number).is_some_and(|arrival| arrival.step == Step::Mirroring) {
            self.ready.insert(*number);
        }
    }

    /// Returns the current process of another node, if the node is alive.
    fn boot_of(&self, node: &NodeId) -> Option<&Boot> {
        self.peers.keys().find(|boot| boot.node == *node)
    }

    /// Returns whether the node has restarted since it ran as `boot`.
    fn is_superseded(&self, boot: &Boot) -> bool {
        self.peers
            .keys()
            .chain(&self.me)
            .any(|live| live.node == boot.node && live.generation > boot.generation)
    }

    /// Returns the node that sent the messages that are currently being delivered to clients. This can be the
    /// local node.
    pub(super) fn sender(&self) -> Option<&NodeId> {
        self.sender.as_ref().or(self.me.as_ref().map(|me| &me.node))
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        let arrivals = self.arrivals.values().map(|arrival| arrival.ends_at).min();
        arrivals.into_iter().chain(self.backups.poll_timeout()).min()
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
        let known = &self.migrations.peers;
        let peers = others.map(|boot| (boot.clone(), known.get(boot).copied().unwrap_or(true))).collect();
        // Return early if nothing relevant changed, because the update visits every client.
        let seen = Some((me.clone(), has_majority));
        if self.migrations.seen == seen && self.migrations.peers == peers {
            return;
        }

        if !has_majority || self.migrations.lacks_majority() {
            exchange.note_outage(now);
        }
        self.migrations.seen = seen;
        self.quarantine.note_majority(now, has_majority);
        self.update_durable_peers(now, live, has_majority);
        self.migrations.me = Some(me.clone());
        let before = std::mem::replace(&mut self.migrations.peers, peers);
        self.migrations.remember_gone(now, &before);
        let lost = self
            .migrations
            .outbound
            .keys()
            .filter(|migration| !self.migrations.peers.contains_key(&migration.to));
        for migration in lost.cloned().collect::<Vec<_>>() {
            self.cancel_outbound(now, exchange, &migration);
        }
        let restarted = before.keys().filter(|boot| self.migrations.is_superseded(boot));
        let restarted: Vec<&NodeId> = restarted.map(|boot| &boot.node).collect();
        self.drop_dead_mark_senders(&restarted);
        self.reassign_backups(now, &before, has_majority);
        self.review_cut_off(now, exchange);
    }

    /// Returns the next request to send to another node. Any number can be in flight.
    pub fn poll_question(&mut self) -> Option<ClientQuestion> {
        self.migrations.requests.pop_front()
    }

    /// Handles the outcome of the request with this number.
    pub fn handle_answer(&mut self, now: Now, exchange: &mut Exchange, number: u64, answer: &Answer) {
        let Some(pending) = self.migrations.in_flight.remove(&number) else { return };
        let reply = match answer {
            Answer::Reply(bytes) => wire::decode_reply(bytes).map(|(reply, retained_time)| {
                retained_time.into_iter().for_each(|time| exchange.observe_retained_time(now, time));
                reply
            }),
            Answer::Failed => None,
            Answer::NotSupported => {
                let old = pending.boot.as_ref().and_then(|boot| self.migrations.peers.get_mut(boot));
                old.into_iter().for_each(|is_supported| *is_supported = false);
                Some(Reply::Nothing)
            }
        };
        self.handle_reply(now, exchange, pending, reply);
    }

    /// Handles a request from another control node. [`poll_reply`](Self::poll_reply) returns the response,
    /// possibly later. Returns `false` if the request is malformed or in a newer format.
    #[must_use]
    pub fn handle_question(&mut self, now: Now, exchange: &mut Exchange, number: u64, body: &[u8]) -> bool {
        let Some(request) = wire::decode::<Request>(body) else { return false };
        self.migrations.retained_time = Some(exchange.retained_time()).filter(|time| *time != (0, 0));
        match request {
            Request::Claim(claim) => {
                let id = claim.client.clone();
                self.handle_claim(now, exchange, number, claim);
                self.delay_reply_for_will(now, number, &id);
            }
            Request::Page { migration, page, marks } => {
                self.send_page(now, exchange, number, &migration, page, marks)
            }
            Request::Done(migration) => {
                self.finish_outbound(now, exchange, &migration);
                self.migrations.reply(number, &Reply::Done(true));
            }
            Request::Mark { migration, former } => {
                let is_marked = self.mark(now, exchange, &migration, &former);
                self.migrations.reply(number, &Reply::Done(is_marked));
            }
            // A late request about a process that has ended must not affect the sessions of its successor.
            Request::Mirror { holder, .. } | Request::Fetch { holder, .. }
                if self.migrations.is_superseded(&holder) =>
            {
                self.migrations.reply(number, &Reply::Nothing);
            }
            Request::Mirror { holder, mirrors, gone } => {
                let elsewhere = self.apply_mirrors(now, &holder, mirrors, &gone);
                self.migrations.reply(number, &Reply::Mirrored { elsewhere });
            }
            Request::Fetch { holder, clients } => {
                clients.iter().for_each(|client| self.fetch(now, client, holder.node.clone()));
                self.migrations.reply(number, &Reply::Done(true));
            }
        }
        true
    }

    /// Returns the next response to send, with the number of the request that it belongs to.
    pub fn poll_reply(&mut self) -> Option<(u64, Bytes)> {
        self.migrations.replies.pop_front()
    }

    /// Sends an ordering mark (a cut-over point in this node's message stream) to both nodes of a session
    /// migration. The old node delivers the messages that come before the mark, and the new node delivers
    /// those after it. Returns `false` if either node is unreachable.
    fn mark(&mut self, now: Now, exchange: &mut Exchange, migration: &MigrationId, former: &NodeId) -> bool {
        let mut deliveries = Vec::new();
        let is_marked = exchange.mark(
            wire::encode(migration),
            &[former.clone(), migration.to.node.clone()],
            &mut deliveries,
        );
        self.deliver(now, &mut deliveries);
        is_marked
    }

    /// Handles a mark: the point in the sender's message stream after which a migrating session's new node,
    /// rather than its old one, delivers the messages.
    pub(super) fn handle_mark(&mut self, mark: &[u8]) {
        let Some(migration) = wire::decode::<MigrationId>(mark) else { return };
        let Some(sender) = self.migrations.sender().cloned() else { return };
        if self.migrations.me.as_ref() == Some(&migration.to) {
            let subscriber =
                self.migrations.arrivals.get(&migration.number).and_then(|arrival| arrival.subscriber);
            if let Some(gate) = subscriber
                .and_then(|subscriber| self.registry.get_mut(subscriber))
                .and_then(|it| it.gate.as_mut())
            {
                gate.open_for(&sender);
                self.migrations.ready.insert(migration.number);
            }
        } else if let Some(leaving) = self.outbound_mut(&migration) {
            leaving.add_mark(sender);
            self.migrations.marked.insert(migration);
        }
    }

    /// Advances the migrations that are no longer blocked, and sends pending updates to backup nodes.
    pub(super) fn advance_migrations(&mut self, now: Now, exchange: &mut Exchange) {
        while let Some(migration) = self.migrations.marked.pop_first() {
            self.retry_held_page(now, exchange, &migration);
        }
        while let Some(number) = self.migrations.ready.pop_first() {
            self.advance_inbound(now, exchange, number);
        }
        self.send_mirror_updates(now, exchange);
    }
}
