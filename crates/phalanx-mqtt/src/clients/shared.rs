//! A client's side of shared subscriptions: the messages assigned to it and its capacity for more.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::BytesMut;
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_topics::{Exchange, Filter, Message, Now, Qos, Shared, SubscriberId};

use super::client::{Access, Client};
use super::{Clients, ClientsStatus};
use crate::access::Readable;

/// One client's state as a member of MQTT shared subscriptions.
#[derive(Debug, Default)]
pub(super) struct ShareState {
    /// The assigned messages that have not been sent yet.
    queue: VecDeque<Shared>,
    /// The shared subscription through which each unacknowledged QoS 1 message was delivered, by packet ID.
    sent: SortedMap<u16, Filter>,
    /// The QoS 2 messages in the chunk of output that is being built for a durable session.
    handovers: Vec<Handover>,
    /// Whether the client is queued in `Clients::members`, because its capacity for share group messages may
    /// have changed and has yet to be reported.
    is_dirty: bool,
    /// The version of the access rules against which the client's shared subscriptions were last checked.
    version: Option<u64>,
    /// The shared subscriptions for which the access rules no longer let the client read every matching
    /// topic.
    denied: SortedSet<Filter>,
}

/// A QoS 2 message that passes from its share group to a durable session. One transaction stores it in the session's
/// record and reports it as consumed, so that a crash neither loses it nor gives it to a second member.
#[derive(Debug)]
pub(super) struct Handover {
    pub(super) group: Filter,
    /// The group's own reference to the message. A stored group counts the message as consumed once it is dropped.
    pub(super) message: Arc<Message>,
}

impl Clients {
    /// Reports to the message router how many more messages each share group member can take, and queues the
    /// messages that the router assigns to the members.
    pub(super) fn dispatch_shared(&mut self, now: Now, exchange: &mut Exchange) {
        loop {
            let mut returned = Vec::new();
            while let Some(shared) = exchange.poll_shared() {
                if let Err(shared) = self.accept_shared(now, exchange, shared) {
                    returned.push((shared.group, shared.delivery.message));
                }
            }
            if !returned.is_empty() {
                self.give_back(now, exchange, returned);
                continue;
            }
            let Some(subscriber) = self.members.pop() else { return };
            let Some(client) = self.registry.get_mut(subscriber) else { continue };
            client.refresh_permissions(&self.access);
            client.refresh_group_access(now, exchange, &self.access, &mut self.denied_members);
            if let Some(sharing) = &mut client.sharing {
                sharing.is_dirty = false;
                exchange.set_room(now, subscriber, client.capacity());
                self.durable.iter_mut().for_each(|it| it.review_groups(exchange.groups_of(subscriber)));
            }
        }
    }

    /// Returns a disconnected client's unacknowledged messages to their share groups, so that other members
    /// receive them.
    pub(super) fn requeue_shared(&mut self, now: Now, exchange: &mut Exchange, subscriber: SubscriberId) {
        if self.registry.get(subscriber).is_none_or(|client| client.sharing.is_none()) {
            return;
        }
        // Collect pending assignments first, or they would be requeued ahead of older messages.
        self.dispatch_shared(now, exchange);
        exchange.set_room(now, subscriber, None);
        self.durable.iter_mut().for_each(|it| it.review_groups(exchange.groups_of(subscriber)));
        let unacked = self.registry.get_mut(subscriber).map(Client::take_unacked_shared);
        self.give_back(now, exchange, unacked.unwrap_or_default());
    }

    /// Returns messages to the queues that they came from, which are stored or in memory.
    fn give_back(&mut self, now: Now, exchange: &mut Exchange, mut messages: Vec<(Filter, Arc<Message>)>) {
        if let Some(durable) = &mut self.durable {
            messages.retain(|(group, message)| !durable.take_back(group, message));
        }
        exchange.give_back(now, messages);
    }

    /// Queues a message of a shared subscription for the client that it was assigned to. Returns the message
    /// as an error if, since the assignment, the client has run out of capacity or the access rules have
    /// changed to deny it.
    fn accept_shared(&mut self, now: Now, exchange: &mut Exchange, shared: Shared) -> Result<(), Shared> {
        let subscriber = shared.delivery.to;
        if let Some(client) = self.registry.get_mut(subscriber) {
            client.refresh_permissions(&self.access);
            client.refresh_group_access(now, exchange, &self.access, &mut self.denied_members);
            let capacity = client.capacity();
            if let Some(sharing) = &mut client.sharing
                && capacity > Some(0)
                && !sharing.denied.contains(&shared.group)
            {
                sharing.queue.push_back(shared);
                client.wake(&mut self.ready);
                return Ok(());
            }
            exchange.set_room(now, subscriber, capacity);
        }
        Err(shared)
    }
}

impl Client {
    /// Returns which of a filter's topics the client may read. For a shared subscription it is all or none,
    /// because delivery must not depend on which member is picked.
    pub(super) fn reads(&self, filter: &Filter) -> Readable {
        let Some(topics) = filter.shared() else { return self.permit.reads(filter) };
        let readable = self.permit.reads(&topics);
        if readable == Readable::Whole { readable } else { Readable::Nothing }
    }

    /// Adds the client to `members` if it has shared subscriptions, so that its capacity is reported again.
    pub(super) fn mark_capacity_changed(&mut self, members: &mut Vec<SubscriberId>) {
        if let Some(sharing) = &mut self.sharing
            && !std::mem::replace(&mut sharing.is_dirty, true)
        {
            members.push(self.subscriber);
        }
    }

    /// Returns how many more messages from shared subscriptions the client can accept, or `None` if it is
    /// offline. Messages that are already queued count against its limit of unacknowledged messages.
    fn capacity(&self) -> Option<usize> {
        let waiting = self.sharing.as_ref().map_or(0, |sharing| sharing.queue.len());
        let held = self.window.len() + self.mailbox.len() + waiting;
        Some(self.connection.as_ref()?.window.saturating_sub(held))
    }

    /// Applies changed access rules to the client's groups. A client that may not read all of a group's
    /// topics stays a member but receives nothing.
    fn refresh_group_access(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        access: &Access,
        denied: &mut Vec<SubscriberId>,
    ) {
        let Some(sharing) = self.sharing.as_mut().filter(|sharing| sharing.version != Some(access.version))
        else {
            return;
        };
        sharing.version = Some(access.version);
        let groups = exchange.subscriptions(self.subscriber).map(|(filter, _)| filter);
        let groups = groups.filter_map(|filter| Some((filter.clone(), filter.shared()?)));
        for (group, topics) in groups.collect::<Vec<_>>() {
            let is_denied = self.permit.reads(&topics) != Readable::Whole;
            exchange.bar(now, self.subscriber, &group, is_denied);
            if is_denied {
                sharing.denied.insert(group)
            } else {
                sharing.denied.remove(&group)
            };
        }
        if !sharing.denied.is_empty() {
            denied.push(self.subscriber);
        }
    }

    /// Sets up the share group state after the client has made a shared subscription.
    pub(super) fn enable_sharing(&mut self, members: &mut Vec<SubscriberId>) {
        self.sharing.get_or_insert_default();
        self.mark_capacity_changed(members);
    }

    /// Rechecks the client's access to its shared subscriptions, and its capacity for their messages, after
    /// it reconnects. The client might have authenticated as a different user this time.
    pub(super) fn resume_sharing(&mut self, members: &mut Vec<SubscriberId>) {
        if let Some(sharing) = &mut self.sharing {
            sharing.version = None;
            self.mark_capacity_changed(members);
        }
    }

    /// Returns whether a message from a share group is queued for the client.
    pub(super) fn has_shared(&self) -> bool {
        self.sharing.as_ref().is_some_and(|sharing| !sharing.queue.is_empty())
    }

    /// Encodes the next message from a share group, or drops it if it has expired. Returns `false` if there
    /// is none or it does not fit.
    pub(super) fn put_shared(&mut self, now: Now, out: &mut BytesMut, counters: &mut ClientsStatus) -> bool {
        let Some(next) = self.sharing.as_ref().and_then(|sharing| sharing.queue.front()) else {
            return false;
        };
        let is_expired = next.delivery.message.expires_at.is_some_and(|at| at <= now.at);
        let is_once = next.delivery.qos == Qos::ExactlyOnce;
        let fits = self.can_send(out, &next.delivery) && (!is_once || self.can_inline(&next.delivery));
        if !is_expired && !fits {
            return false;
        }

        let Some(Shared { group, mut delivery, .. }) =
            self.sharing.as_mut().and_then(|sharing| sharing.queue.pop_front())
        else {
            return false;
        };
        if is_expired {
            counters.expired += 1;
            return true;
        }

        // A QoS 2 message that a member may have received never goes to another [MQTT-4.8.2-4, MQTT-4.8.2-5].
        let handover = is_once.then(|| {
            let own = Arc::new(Message::clone(&delivery.message));
            std::mem::replace(&mut delivery.message, own)
        });

        let id = self.window.next_id();
        let before = self.window.len();
        self.put(now, out, delivery, counters);

        if self.window.len() > before
            && let Some(sharing) = &mut self.sharing
        {
            match handover {
                Some(message) if self.durable.is_some() => {
                    sharing.handovers.push(Handover { group, message })
                }
                Some(_) => {}
                None => _ = sharing.sent.insert(id, group),
            }
        }
        true
    }

    /// Returns whether the message in flight with this packet ID still belongs to a share group.
    pub(super) fn is_shared(&self, id: u16) -> bool {
        self.sharing.as_ref().is_some_and(|sharing| sharing.sent.contains_key(&id))
    }

    /// Takes the QoS 2 messages that a durable session has got from its share groups since the last call.
    pub(super) fn take_handovers(&mut self) -> Vec<Handover> {
        self.sharing.as_mut().map(|sharing| std::mem::take(&mut sharing.handovers)).unwrap_or_default()
    }

    /// Stops tracking a message of a shared subscription once the client has acknowledged it.
    pub(super) fn commit_shared(&mut self, id: u16) {
        if let Some(sharing) = &mut self.sharing {
            sharing.sent.remove(&id);
        }
    }

    /// Removes and returns a disconnected client's unacknowledged shared messages, in delivery order.
    pub(super) fn take_unacked_shared(&mut self) -> Vec<(Filter, Arc<Message>)> {
        let Some(sharing) = &mut self.sharing else { return Vec::new() };
        let mut sent = std::mem::take(&mut sharing.sent);
        let mut returned = Vec::new();
        for (id, delivery) in self.window.take(|id| sent.contains_key(&id)) {
            returned.extend(sent.remove(&id).map(|group| (group, delivery.message)));
        }
        returned.extend(sharing.queue.drain(..).map(|shared| (shared.group, shared.delivery.message)));
        returned
    }
}
