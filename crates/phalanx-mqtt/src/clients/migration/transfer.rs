//! The receiving side of a session migration: fetches the session page by page, then accepts the client.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use phalanx_base::{NodeId, planted};
use phalanx_topics::{Exchange, Filter, Message, Now, Receipt, RetainedPlace, SubscriberId, Subscription};

use super::claims::MIGRATION_TIMEOUT;
use super::inbound::Step;
use super::wire::{Item, Reply, Request};
use crate::access::{Identity, Readable};
use crate::clients::client::{Client, Received};
use crate::clients::retained::Cursor;
use crate::clients::{Clients, ConnectionId};
use crate::codec::Will;

impl Clients {
    /// Starts to fetch the session from the next holder, or finishes if none is left. There are several
    /// holders only after a network partition.
    pub(super) fn fetch_next_holder(&mut self, now: Now, exchange: &mut Exchange, number: u64) {
        let Some(arrival) = self.migrations.arrivals.get_mut(&number) else { return };
        let Some((_, former)) = arrival.holders.last().cloned() else {
            return self.finish_inbound(now, exchange, number);
        };
        (arrival.step, arrival.page) = (Step::Fetching, 0);
        let request = Request::Page { migration: arrival.claim.migration.clone(), page: 0, marks: None };
        self.migrations.send_request(former, request);
    }

    pub(super) fn handle_page(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        number: u64,
        from: NodeId,
        reply: Option<Reply>,
    ) {
        let Some(Reply::Page { items, is_last }) = reply else {
            return self.handle_holder_lost(now, exchange, number, reply.is_none());
        };
        let Some(arrival) = self.migrations.arrivals.get_mut(&number) else { return };
        arrival.page += 1;
        arrival.ends_at = now.at + MIGRATION_TIMEOUT;
        let (has_marks, is_drained) = (!arrival.marks.is_empty() || arrival.is_merged, items.is_empty());
        let scope = if has_marks { Scope::Messages } else { Scope::All };
        let is_merged = arrival.is_merged;
        let (subscriber, id, is_new) =
            (arrival.subscriber, arrival.claim.client.clone(), arrival.subscriber.is_none());
        let merged_from = subscriber.and_then(|it| self.registry.get(it)).map(|client| client.mailbox.end());
        let (subscriber, known) = self.restore_items(now, exchange, subscriber, &id, scope, items);
        if is_merged && let Some((subscriber, position)) = subscriber.zip(merged_from) {
            self.correct_merged(now, exchange, subscriber, position);
        }
        if is_new && let Some(client) = subscriber.and_then(|subscriber| self.registry.get_mut(subscriber)) {
            client.gate = Some(Box::default());
        }
        let Some(arrival) = self.migrations.arrivals.get_mut(&number) else { return };
        arrival.subscriber = subscriber;
        arrival.routes_receipt = known.or(arrival.routes_receipt);
        let migration = arrival.claim.migration.clone();
        if is_last || arrival.step == Step::Fetching && is_drained && has_marks {
            return self.finish_fetch(number);
        }
        if arrival.step == Step::Fetching && is_drained {
            return match arrival.routes_receipt {
                Some(_) => arrival.step = Step::Announcing,
                None => self.request_marks(now, exchange, number),
            };
        }
        let marks = (arrival.step == Step::Finishing).then(|| arrival.marks.clone());
        let request = Request::Page { migration, page: arrival.page, marks };
        self.migrations.send_request(from, request);
    }

    /// Finishes a migration after the whole session has been fetched. First the backup node mirrors the
    /// session, and then the node that held it before deletes its copy. Both steps happen before the client
    /// is accepted. If this node fails right afterwards, no subscriptions are lost and no messages are
    /// delivered twice.
    fn finish_fetch(&mut self, number: u64) {
        let Some(arrival) = self.migrations.arrivals.get_mut(&number) else { return };
        arrival.step = Step::Mirroring;
        let Some(client) = arrival.subscriber.and_then(|subscriber| self.registry.get_mut(subscriber)) else {
            self.migrations.ready.insert(number);
            return;
        };
        if let Some(gate) = &mut client.gate {
            gate.is_complete = true;
        }
        let subscriber = client.subscriber;
        self.schedule_mirror(subscriber);
    }

    /// Tells the old node to delete the session, now that the backup node has mirrored it.
    fn release_old_node(&mut self, number: u64) {
        let Some(arrival) = self.migrations.arrivals.get_mut(&number) else { return };
        arrival.step = Step::Releasing;
        if let Some((_, former)) = arrival.holders.last().cloned() {
            let request = Request::Done(arrival.claim.migration.clone());
            self.migrations.send_request(former, request);
        }
    }

    /// Continues a session's migration to this node, after the node that held the session (`former`) has
    /// deleted its copy or has died.
    pub(super) fn handle_released(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        number: u64,
        former: &NodeId,
    ) {
        let Some(arrival) = self.migrations.arrivals.get_mut(&number) else { return };
        if arrival.step == Step::Releasing && arrival.holders.pop_if(|(_, node)| node == former).is_some() {
            self.fetch_next_holder(now, exchange, number);
        }
    }

    /// Handles the case that the node from which a session is being fetched has failed or no longer has the
    /// session. The state fetched so far is kept only if it includes all subscriptions. Otherwise the search
    /// for the session starts again.
    fn handle_holder_lost(&mut self, now: Now, exchange: &mut Exchange, number: u64, is_unreachable: bool) {
        let Some(arrival) = self.migrations.arrivals.get_mut(&number) else { return };
        let Some((_, former)) = arrival.holders.pop() else { return };
        let gate = arrival
            .subscriber
            .and_then(|subscriber| self.registry.get(subscriber))
            .and_then(|client| client.gate.as_ref());
        let is_complete = arrival.is_merged || gate.is_some_and(|gate| gate.is_complete);
        if is_complete || is_unreachable && arrival.step == Step::Finishing {
            // The old node may still be alive. Tell it to delete the session so that its messages are not
            // delivered again.
            let request = Request::Done(arrival.claim.migration.clone());
            self.migrations.send_request(former, request);
            self.fetch_next_holder(now, exchange, number);
        } else {
            arrival.unreachable.extend(is_unreachable.then_some(former));
            self.restart_claim(now, exchange, number);
        }
    }

    /// Resumes the session migrations that were waiting for `receipt`. The receipt confirms that the other
    /// nodes now know the subscriptions of those sessions.
    pub(in crate::clients) fn handle_routes_announced(&mut self, receipt: Receipt) {
        for (number, arrival) in &mut self.migrations.arrivals {
            if arrival.routes_receipt.take_if(|known| *known == receipt).is_some()
                && arrival.step == Step::Announcing
            {
                self.migrations.ready.insert(*number);
            }
        }
    }

    /// Advances an incoming session migration that was waiting for something other than a response, such as
    /// its backup being stored.
    pub(super) fn advance_inbound(&mut self, now: Now, exchange: &mut Exchange, number: u64) {
        match self.migrations.arrivals.get(&number).map(|arrival| arrival.step) {
            Some(Step::Announcing) => self.request_marks(now, exchange, number),
            Some(Step::Mirroring) => self.release_old_node(number),
            Some(Step::AwaitingMarks) => self.finish_inbound(now, exchange, number),
            _ => {}
        }
    }

    /// Asks every node to send a mark to this node and to the session's old node. The mark is the cut-over
    /// point in the sender's message stream, from which this node delivers the session's messages.
    fn request_marks(&mut self, now: Now, exchange: &mut Exchange, number: u64) {
        let Some(me) = self.migrations.me.as_ref().map(|me| me.node.clone()) else { return };
        let peers: BTreeSet<NodeId> = self.migrations.capable_peers().cloned().collect();
        let Some(arrival) = self.migrations.arrivals.get_mut(&number) else { return };
        let Some((_, former)) = arrival.holders.last().cloned() else { return };
        let migration = arrival.claim.migration.clone();
        (arrival.step, arrival.outstanding) = (Step::Marking, peers.len());
        if let Some(gate) = arrival
            .subscriber
            .and_then(|subscriber| self.registry.get_mut(subscriber))
            .and_then(|it| it.gate.as_mut())
        {
            let closed_for = peers.iter().cloned().chain([me.clone()]).collect();
            gate.close_for(if planted!("no-marks") { BTreeSet::new() } else { closed_for });
        }
        for node in peers {
            self.migrations
                .send_request(node, Request::Mark { migration: migration.clone(), former: former.clone() });
        }
        let is_marked = self.mark(now, exchange, &migration, &former);
        self.record_mark(number, me, is_marked);
    }

    pub(super) fn handle_mark_reply(&mut self, number: u64, from: NodeId, is_marked: bool) {
        let Some(arrival) = self.migrations.arrivals.get_mut(&number) else { return };
        arrival.outstanding -= 1;
        self.record_mark(number, from, is_marked);
    }

    /// Records whether `node` has sent its mark: the point in its message stream at which delivery switches
    /// from the session's old node to this one.
    ///
    /// Without a mark, this node cannot tell which messages from `node` the old node forwards, so it stops
    /// discarding them.
    fn record_mark(&mut self, number: u64, node: NodeId, is_marked: bool) {
        let Some(arrival) = self.migrations.arrivals.get_mut(&number) else { return };
        if is_marked {
            arrival.marks.push(node);
        } else if let Some(gate) = arrival
            .subscriber
            .and_then(|subscriber| self.registry.get_mut(subscriber))
            .and_then(|client| client.gate.as_mut())
        {
            gate.open_for(&node);
        }
        if arrival.outstanding == 0
            && let Some((_, former)) = arrival.holders.last().cloned()
        {
            arrival.step = Step::Finishing;
            let marks = if planted!("no-marks") { Vec::new() } else { arrival.marks.clone() };
            let request = Request::Page {
                migration: arrival.claim.migration.clone(),
                page: arrival.page,
                marks: Some(marks),
            };
            self.migrations.send_request(former, request);
        }
    }

    /// Completes the migration of a session to this node, and accepts the client's waiting connection. This
    /// happens only after the other nodes' marks (cut-over points in their message streams) have arrived or
    /// timed out.
    fn finish_inbound(&mut self, now: Now, exchange: &mut Exchange, number: u64) {
        let Some(arrival) = self.migrations.arrivals.get_mut(&number) else { return };
        let gate = arrival
            .subscriber
            .and_then(|subscriber| self.registry.get_mut(subscriber))
            .and_then(|client| client.gate.as_mut());
        if let Some(gate) = gate
            && arrival.ends_at > now.at
            && gate.is_closed()
        {
            // Wait for the marks: the old node has already forwarded the messages that precede them.
            arrival.step = Step::AwaitingMarks;
            return;
        }
        let Some(arrival) = self.migrations.arrivals.remove(&number) else { return };
        self.migrations.by_client.remove(&arrival.claim.client);
        match arrival.subscriber {
            Some(subscriber) => {
                self.counters.moved += 1;
                let gate = self.registry.get_mut(subscriber).and_then(|client| client.gate.take());
                let mut after_mark = gate.map(|gate| gate.after_mark).unwrap_or_default();
                while let Some(delivery) = after_mark.pop() {
                    self.accept(now, delivery);
                }
            }
            // The session is migrating to the node of the newer connection.
            None if arrival.is_superseded => {}
            // If another node claimed the session from this one but did not fetch it, cancel that migration.
            None => {
                let here = self
                    .registry
                    .find(&arrival.claim.client)
                    .and_then(|subscriber| self.registry.get(subscriber));
                let migration =
                    here.and_then(|client| client.outbound.as_ref()).map(|outbound| outbound.id().clone());
                migration.into_iter().for_each(|migration| self.cancel_outbound(now, exchange, &migration));
            }
        }
        match arrival.pending {
            Some(pending) if arrival.is_superseded => self.refuse_superseded(&pending),
            Some(pending) => self.admit(now, exchange, pending, arrival.takeovers),
            None => {}
        }
        for (request, claim) in arrival.newer_claims {
            self.handle_claim(now, exchange, request, claim);
        }
    }

    /// Ends the inbound migrations that have timed out.
    pub(in crate::clients) fn expire_inbound(&mut self, now: Now, exchange: &mut Exchange) {
        let late = self.migrations.arrivals.iter().filter(|(_, arrival)| arrival.ends_at <= now.at);
        for number in late.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.counters.incomplete += 1;
            let Some(arrival) = self.migrations.arrivals.get_mut(&number) else { continue };
            if arrival.step == Step::Fetching {
                self.handle_holder_lost(now, exchange, number, true);
                continue;
            }
            // Keep what has arrived and delete the rest. Fetching the rest later would deliver everything
            // again.
            if !matches!(arrival.step, Step::Claiming | Step::Releasing)
                && let Some((_, former)) = arrival.holders.pop()
            {
                let request = Request::Done(arrival.claim.migration.clone());
                self.migrations.send_request(former, request);
            }
            self.finish_inbound(now, exchange, number);
        }
    }

    /// Stops waiting for marks from nodes that have died or `restarted`. During a session migration, each
    /// node sends a mark to show from which point in its message stream this node delivers its messages.
    pub(super) fn drop_dead_mark_senders(&mut self, restarted: &[&NodeId]) {
        let live = self.migrations.live_nodes().filter(|node| !restarted.contains(node));
        let live: BTreeSet<NodeId> = live.cloned().collect();
        for migration in self.migrations.outbound.keys().cloned().collect::<Vec<_>>() {
            self.outbound_mut(&migration).into_iter().for_each(|outbound| outbound.await_marks_of(&live));
        }
        for (number, arrival) in &mut self.migrations.arrivals {
            arrival.marks.retain(|node| !restarted.contains(&node));
            arrival.unreachable.retain(|node| !restarted.contains(&node));
            let client = arrival.subscriber.and_then(|subscriber| self.registry.get_mut(subscriber));
            if let Some(gate) = client.and_then(|client| client.gate.as_mut()) {
                gate.keep_closed_for(&live);
                self.migrations.ready.extend((arrival.step == Step::AwaitingMarks).then_some(*number));
            }
        }
        self.migrations.marked.extend(self.migrations.outbound.keys().cloned());
    }
}

// Rebuilds a local session from the items that another node has sent.

/// Selects which parts of an MQTT session that was received from another node are applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// Apply all received items of the session.
    All,
    /// Apply only the queued messages, because the rest of the session is already here.
    Messages,
}

impl Clients {
    /// Restores the serialized parts of an MQTT session into the session of `subscriber`. If `subscriber` is
    /// `None`, the leading `Session` item creates a new session.
    ///
    /// Returns the session's subscriber ID, and a receipt that completes once other nodes know the session's
    /// subscriptions.
    pub(super) fn restore_items(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        subscriber: Option<SubscriberId>,
        id: &str,
        scope: Scope,
        items: Vec<Item>,
    ) -> (Option<SubscriberId>, Option<Receipt>) {
        let (mut subscriber, mut receipt) = (subscriber, None);
        for item in items {
            if let (Item::Session { .. }, None) = (&item, subscriber) {
                subscriber = Some(self.restore_session(now, exchange, id, &item));
                continue;
            }
            let Some(client) = subscriber.and_then(|subscriber| self.registry.get_mut(subscriber)) else {
                continue;
            };
            match item {
                Item::Queued(encoded) => {
                    if let Some(delivery) = encoded.into_delivery(now, client.subscriber)
                        && client.permit.may_read(&delivery.message.topic)
                    {
                        let bytes_max = self.settings.queue_bytes_max;
                        self.counters.overflowed += client.mailbox.push(delivery, usize::MAX, bytes_max);
                    }
                }
                _ if scope == Scope::Messages => {}
                Item::Session { .. } => {}
                Item::Will { message, delay, expiry } => {
                    client.will =
                        Message::from_bytes(now, &message).map(|message| will(message, delay, expiry));
                    client.will_at = Some(now.at + Duration::from_secs(u64::from(delay)));
                }
                Item::Received(id) => {
                    let connection = ConnectionId(u64::MAX);
                    client.received.insert(id, Received { waiting: None, connection });
                }
                Item::InFlight { id, message } => {
                    let delivery = message.map(|encoded| encoded.into_delivery(now, client.subscriber));
                    if !matches!(delivery, Some(None)) {
                        client.window.restore(id, delivery.flatten());
                    }
                }
                Item::Subscription { filter, qos, id, no_local, retain_as_published, wants_retained } => {
                    let Ok(filter) = Filter::new(&filter) else { continue };
                    let options = Subscription { qos, id, no_local, retain_as_published };
                    receipt = client
                        .restore_subscription(now, exchange, filter, options, wants_retained)
                        .or(receipt);
                }
            }
        }
        if let Some(client) = subscriber.and_then(|subscriber| self.registry.get_mut(subscriber)) {
            client.wake(&mut self.ready);
            let subscriber = client.subscriber;
            self.arm(subscriber);
        }
        (subscriber, receipt)
    }

    /// Creates an offline session from a `Session` item.
    fn restore_session(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        id: &str,
        session: &Item,
    ) -> SubscriberId {
        // Discard any stale session with the same client ID.
        if let Some(stale) = self.registry.find(id) {
            self.discard_session(now, exchange, stale);
        }
        let mut identity = Identity::default();
        if let Item::Session { user, is_open, .. } = session {
            (identity.user, identity.is_open) = (user.clone(), *is_open);
        }
        let subscriber =
            self.registry.insert(|subscriber| Client::new(subscriber, Arc::from(id), identity, &self.access));
        if let Some(client) = self.registry.get_mut(subscriber)
            && let Item::Session { expiry, unix_ms, left, .. } = session
        {
            client.window.switch_id_block(now.unix_ms);
            let left = left.unwrap_or(*expiry);
            (client.session_expiry, client.since_unix_ms) = (*expiry, *unix_ms);
            client.ends_at = Some(now.at + Duration::from_secs(u64::from(left)));
        }
        subscriber
    }
}

fn will(message: Message, delay: u32, expiry: Option<u32>) -> Will {
    let Message { topic, payload, qos, retain, expires_at: _, properties } = message;
    Will { topic, payload, qos, retain, delay, expiry, properties }
}

impl Client {
    /// Restores a subscription from another node. Quotas are not checked again.
    fn restore_subscription(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        filter: Filter,
        options: Subscription,
        wants_retained: bool,
    ) -> Option<Receipt> {
        let readable = self.reads(&filter);
        if readable == Readable::Nothing {
            return None;
        }
        self.record_coverage(&readable);
        let subscribed = exchange.subscribe(now, self.subscriber, &filter, options);
        self.note_subscription(now.at);
        self.retained_read_at.get_or_insert(now.at);
        self.subscriptions += usize::from(subscribed.is_new);
        if filter.shared().is_some() {
            self.sharing.get_or_insert_default();
        }
        if wants_retained {
            let topics =
                if let Readable::Partly(allowed) = readable { allowed } else { vec![filter.clone()] };
            let cursor = Cursor { topics, qos: options.qos, id: options.id, place: RetainedPlace::default() };
            self.retained.insert(filter, cursor);
        }
        subscribed.waiting
    }
}
