//! Local members of share groups: their memberships and their capacity.

use std::collections::{BTreeSet, VecDeque};

use super::Shares;
use super::group::Group;
use crate::filter::Filter;
use crate::message::{SubscriberId, Subscription};
use crate::now::Now;

/// A local subscriber that has shared subscriptions.
#[derive(Debug, Default)]
pub(super) struct Member {
    /// The number of messages that the subscriber can accept now, or `None` while it is disconnected.
    pub(super) capacity: Option<u32>,
    pub(super) groups: BTreeSet<usize>,
    /// The group that last delivered to this member. When several groups have a backlog, the one after it
    /// goes first.
    last_served: usize,
}

impl Shares {
    /// Adds a member to a group, or updates its subscription options. Returns whether the member is new.
    pub(crate) fn join(
        &mut self,
        now: Now,
        subscriber: SubscriberId,
        name: &Filter,
        options: Subscription,
    ) -> bool {
        let Some(at) = self.get_or_create_group(name) else { return false };
        if !self.groups[at].join(subscriber, options) {
            return false;
        }
        let member = self.members.entry(subscriber).or_default();
        member.groups.insert(at);
        let capacity = member.capacity;
        self.change(at, |group| group.set_capacity(subscriber, capacity));
        self.report_to_all(at);
        self.drain_queue(now, at);
        true
    }

    /// Removes a member from a group. Returns whether it was a member.
    pub(crate) fn leave(&mut self, subscriber: SubscriberId, name: &Filter) -> bool {
        let Some(&at) = self.by_name.get(name) else { return false };
        let Some(member) = self.members.get_mut(&subscriber) else { return false };
        if !member.groups.remove(&at) {
            return false;
        }
        if member.groups.is_empty() {
            self.members.remove(&subscriber);
        }
        self.change(at, |group| group.leave(subscriber));
        self.report_to_all(at);
        self.remove_if_unused(at);
        true
    }

    /// Removes a subscriber from all its groups.
    pub(crate) fn remove(&mut self, subscriber: SubscriberId) {
        let Some(member) = self.members.get(&subscriber) else { return };
        for at in member.groups.clone() {
            let name = self.groups[at].name.clone();
            self.leave(subscriber, &name);
        }
    }

    /// Returns a subscriber's options in the group `name`, if it is a member.
    pub(crate) fn get(&self, subscriber: SubscriberId, name: &Filter) -> Option<&Subscription> {
        self.groups[*self.by_name.get(name)?].options(subscriber)
    }

    /// Returns a subscriber's shared subscriptions and their options.
    pub(crate) fn subscriptions_of(
        &self,
        subscriber: SubscriberId,
    ) -> impl Iterator<Item = (&Filter, &Subscription)> {
        let groups = self.members.get(&subscriber).into_iter().flat_map(|member| &member.groups);
        groups.filter_map(move |at| Some((&self.groups[*at].name, self.groups[*at].options(subscriber)?)))
    }

    /// Returns the groups that have local members, each with its number of local members.
    pub(crate) fn sizes(&self) -> impl Iterator<Item = (Filter, usize)> {
        let groups = self.groups.iter().map(|(_, group)| (group.name.clone(), group.members()));
        groups.filter(|(_, members)| *members > 0)
    }

    /// Sets how many messages a member can accept now, and assigns queued messages to it. `None` means that
    /// it is disconnected.
    pub(crate) fn set_capacity(&mut self, now: Now, subscriber: SubscriberId, capacity: Option<u32>) {
        let Some(member) = self.members.get_mut(&subscriber) else { return };
        let before = std::mem::replace(&mut member.capacity, capacity);
        let (is_ready, is_connected) = (capacity > Some(0), capacity.is_some());
        if is_ready == (before > Some(0)) && is_connected == before.is_some() {
            return;
        }
        let (first, served) = (member.groups.clone(), member.last_served);
        for &at in &first {
            self.change(at, |group| group.set_capacity(subscriber, capacity));
            if is_connected != before.is_some() {
                self.report_to_all(at);
            }
        }
        // Take one message from each group in turn, so that no group uses up the member's capacity.
        let mut waiting: VecDeque<usize> =
            first.range(served + 1..).chain(first.range(..=served)).copied().collect();
        while let Some(at) = waiting.pop_front()
            && self.members.get(&subscriber).is_some_and(|member| member.capacity > Some(0))
        {
            if self.dispatch_one(now, at) {
                waiting.push_back(at);
                if let Some(member) = self.members.get_mut(&subscriber) {
                    member.last_served = at;
                }
            }
        }
    }

    /// Sets whether a member is denied read access to a group's topics.
    pub(crate) fn set_denied(&mut self, now: Now, subscriber: SubscriberId, name: &Filter, is_denied: bool) {
        let (Some(&at), Some(member)) = (self.by_name.get(name), self.members.get(&subscriber)) else {
            return;
        };
        let capacity = member.capacity;
        self.change(at, |group| {
            group.set_denied(subscriber, is_denied);
            group.set_capacity(subscriber, capacity);
        });
        self.report_to_all(at);
        self.drain_queue(now, at);
    }

    /// Applies `change` to a group's local members. If a member is then ready, notifies the nodes that last
    /// saw the group as full.
    fn change(&mut self, at: usize, change: impl FnOnce(&mut Group)) {
        let group = &mut self.groups[at];
        change(group);
        if group.ready().len() > 0 {
            for node in std::mem::take(&mut group.reported_full) {
                if let Some(peer) = self.peers.get_mut(&node) {
                    peer.schedule_report(&group.name);
                }
            }
        }
    }

    fn report_to_all(&mut self, at: usize) {
        for peer in self.peers.values_mut().filter(|peer| peer.is_supported) {
            peer.schedule_report(&self.groups[at].name);
        }
    }
}
