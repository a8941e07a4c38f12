//! A client's side of shared subscriptions: the messages assigned to it and its capacity for more.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::BytesMut;
use phalanx_topics::{Exchange, Filter, Message, Now, Shared, SubscriberId};

use super::client::{Access, Client};
use super::{Clients, ClientsStatus};
use crate::access::Readable;

/// The share group state of one client.
#[derive(Debug, Default)]
pub(super) struct Sharing {
    /// The assigned messages that have not been sent yet.
    queue: VecDeque<Shared>,
    /// The share group of each unacknowledged message, by packet ID.
    sent: BTreeMap<u16, Filter>,
    /// Whether the client is in `Clients::members`, waiting for its capacity to be reported.
    is_noted: bool,
    /// The version of the access rules that was last applied to the client's groups.
    version: Option<u64>,
    /// The groups whose topics the client may no longer read in full.
    barred: BTreeSet<Filter>,
}

impl Clients {
    /// Reports the members' capacities to the exchange, and queues the messages that it assigns to them.
    pub(super) fn share(&mut self, now: Now, exchange: &mut Exchange) {
        loop {
            let mut back = Vec::new();
            while let Some(shared) = exchange.poll_shared() {
                if let Err(shared) = self.accept_shared(now, exchange, shared) {
                    back.push((shared.group, shared.delivery.message));
                }
            }
            if !back.is_empty() {
                exchange.give_back(now, back);
                continue;
            }
            let Some(who) = self.members.pop() else { return };
            let Some(client) = self.shelf.get_mut(who) else { continue };
            client.follow(&self.access);
            client.bar(now, exchange, &self.access, &mut self.barred);
            if let Some(sharing) = &mut client.sharing {
                sharing.is_noted = false;
                exchange.set_room(now, who, client.room());
            }
        }
    }

    /// Returns a disconnected client's unacknowledged messages to their share groups, so that other members
    /// receive them.
    pub(super) fn leave_groups(&mut self, now: Now, exchange: &mut Exchange, who: SubscriberId) {
        if self.shelf.get(who).is_none_or(|client| client.sharing.is_none()) {
            return;
        }
        // Collect pending assignments first, or they would be requeued ahead of older messages.
        self.share(now, exchange);
        exchange.set_room(now, who, None);
        if let Some(client) = self.shelf.get_mut(who) {
            exchange.give_back(now, client.give_up_shared());
        }
    }

    /// Queues an assigned message for its member. Returns the message as an error if the member's window has
    /// filled up or the rules have changed since the assignment.
    fn accept_shared(&mut self, now: Now, exchange: &mut Exchange, shared: Shared) -> Result<(), Shared> {
        let who = shared.delivery.to;
        if let Some(client) = self.shelf.get_mut(who) {
            client.follow(&self.access);
            client.bar(now, exchange, &self.access, &mut self.barred);
            let room = client.room();
            if let Some(sharing) = &mut client.sharing
                && room > Some(0)
                && !sharing.barred.contains(&shared.group)
            {
                sharing.queue.push_back(shared);
                client.wake(&mut self.ready);
                return Ok(());
            }
            exchange.set_room(now, who, room);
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
    pub(super) fn note(&mut self, members: &mut Vec<SubscriberId>) {
        if let Some(sharing) = &mut self.sharing
            && !std::mem::replace(&mut sharing.is_noted, true)
        {
            members.push(self.who);
        }
    }

    /// Returns how many more shared messages the client can accept, or `None` if it is offline. Messages that
    /// are already queued count against its window.
    fn room(&self) -> Option<usize> {
        let waiting = self.sharing.as_ref().map_or(0, |sharing| sharing.queue.len());
        let held = self.window.len() + self.mailbox.len() + waiting;
        Some(self.connection.as_ref()?.window.saturating_sub(held))
    }

    /// Applies changed access rules to the client's groups. A client that may not read all of a group's
    /// topics stays a member but receives nothing.
    fn bar(&mut self, now: Now, exchange: &mut Exchange, access: &Access, barred: &mut Vec<SubscriberId>) {
        let Some(sharing) = self.sharing.as_mut().filter(|sharing| sharing.version != Some(access.version))
        else {
            return;
        };
        sharing.version = Some(access.version);
        let groups = exchange.subscriptions(self.who).map(|(filter, _)| filter);
        let groups = groups.filter_map(|filter| Some((filter.clone(), filter.shared()?)));
        for (group, topics) in groups.collect::<Vec<_>>() {
            let is_barred = self.permit.reads(&topics) != Readable::Whole;
            exchange.bar(now, self.who, &group, is_barred);
            if is_barred {
                sharing.barred.insert(group)
            } else {
                sharing.barred.remove(&group)
            };
        }
        if !sharing.barred.is_empty() {
            barred.push(self.who);
        }
    }

    /// Sets up the share group state after the client has made a shared subscription.
    pub(super) fn share(&mut self, members: &mut Vec<SubscriberId>) {
        self.sharing.get_or_insert_default();
        self.note(members);
    }

    /// Rechecks group access and capacity after a reconnection, which may have a different identity.
    pub(super) fn come_back(&mut self, members: &mut Vec<SubscriberId>) {
        if let Some(sharing) = &mut self.sharing {
            sharing.version = None;
            self.note(members);
        }
    }

    /// Returns whether a message from a share group is queued for the client.
    pub(super) fn has_shared(&self) -> bool {
        self.sharing.as_ref().is_some_and(|sharing| !sharing.queue.is_empty())
    }

    /// Encodes the next message from a share group, or drops it if it has expired. Returns `false` if there
    /// is none or it does not fit.
    pub(super) fn put_shared(&mut self, now: Now, out: &mut BytesMut, counted: &mut ClientsStatus) -> bool {
        let Some(next) = self.sharing.as_ref().and_then(|sharing| sharing.queue.front()) else {
            return false;
        };
        let is_over = next.delivery.message.expires_at.is_some_and(|at| at <= now.at);
        if !is_over && !self.can_take(out, &next.delivery) {
            return false;
        }
        let Some(Shared { group, delivery, .. }) =
            self.sharing.as_mut().and_then(|sharing| sharing.queue.pop_front())
        else {
            return false;
        };
        if is_over {
            counted.expired += 1;
            return true;
        }
        let (id, before) = (self.window.next_id(), self.window.len());
        self.put(now, out, delivery, counted);
        if self.window.len() > before
            && let Some(sharing) = &mut self.sharing
        {
            sharing.sent.insert(id, group);
        }
        true
    }

    /// Stops tracking a shared message after its PUBACK or PUBREC, so that it is never reassigned.
    pub(super) fn keep_shared(&mut self, id: u16) {
        if let Some(sharing) = &mut self.sharing {
            sharing.sent.remove(&id);
        }
    }

    /// Removes and returns a disconnected client's unacknowledged shared messages, in delivery order.
    pub(super) fn give_up_shared(&mut self) -> Vec<(Filter, Arc<Message>)> {
        let Some(sharing) = &mut self.sharing else { return Vec::new() };
        let mut sent = std::mem::take(&mut sharing.sent);
        let mut back = Vec::new();
        for (id, delivery) in self.window.take(|id| sent.contains_key(&id)) {
            back.extend(sent.remove(&id).map(|group| (group, delivery.message)));
        }
        back.extend(sharing.queue.drain(..).map(|shared| (shared.group, shared.delivery.message)));
        back
    }
}
