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
    pub(super) room: Option<u32>,
    pub(super) groups: BTreeSet<usize>,
    /// The group that last delivered to this member. When several groups have a backlog, the one after it
    /// goes first.
    served: usize,
}

impl Shares {
    /// Adds a member to a group, or updates its subscription options. Returns whether the member is new.
    pub(crate) fn join(&mut self, now: Now, who: SubscriberId, name: &Filter, how: Subscription) -> bool {
        let Some(at) = self.open(name) else { return false };
        if !self.groups[at].join(who, how) {
            return false;
        }
        let member = self.members.entry(who).or_default();
        member.groups.insert(at);
        let room = member.room;
        self.change(at, |group| group.follow(who, room));
        self.tell_all(at);
        self.serve(now, at);
        true
    }

    /// Removes a member from a group. Returns whether it was a member.
    pub(crate) fn leave(&mut self, who: SubscriberId, name: &Filter) -> bool {
        let Some(&at) = self.by_name.get(name) else { return false };
        let Some(member) = self.members.get_mut(&who) else { return false };
        if !member.groups.remove(&at) {
            return false;
        }
        if member.groups.is_empty() {
            self.members.remove(&who);
        }
        self.change(at, |group| group.leave(who));
        self.tell_all(at);
        self.close_unused(at);
        true
    }

    /// Removes a subscriber from all its groups.
    pub(crate) fn remove(&mut self, who: SubscriberId) {
        let Some(member) = self.members.get(&who) else { return };
        for at in member.groups.clone() {
            let name = self.groups[at].name.clone();
            self.leave(who, &name);
        }
    }

    /// Returns a subscriber's options in the group `name`, if it is a member.
    pub(crate) fn get(&self, who: SubscriberId, name: &Filter) -> Option<&Subscription> {
        self.groups[*self.by_name.get(name)?].how(who)
    }

    /// Returns a subscriber's shared subscriptions and their options.
    pub(crate) fn of(&self, who: SubscriberId) -> impl Iterator<Item = (&Filter, &Subscription)> {
        let groups = self.members.get(&who).into_iter().flat_map(|member| &member.groups);
        groups.filter_map(move |at| Some((&self.groups[*at].name, self.groups[*at].how(who)?)))
    }

    /// Returns the groups that have local members, each with its number of local members.
    pub(crate) fn sizes(&self) -> impl Iterator<Item = (Filter, usize)> {
        let groups = self.groups.iter().map(|(_, group)| (group.name.clone(), group.members()));
        groups.filter(|(_, members)| *members > 0)
    }

    /// Sets how many messages a member can accept now, and assigns queued messages to it. `None` means that
    /// it is disconnected.
    pub(crate) fn set_room(&mut self, now: Now, who: SubscriberId, room: Option<u32>) {
        let Some(member) = self.members.get_mut(&who) else { return };
        let before = std::mem::replace(&mut member.room, room);
        let (is_ready, is_here) = (room > Some(0), room.is_some());
        if is_ready == (before > Some(0)) && is_here == before.is_some() {
            return;
        }
        let (first, served) = (member.groups.clone(), member.served);
        for &at in &first {
            self.change(at, |group| group.follow(who, room));
            if is_here != before.is_some() {
                self.tell_all(at);
            }
        }
        // Take one message from each group in turn, so that no group uses up the member's capacity.
        let mut waiting: VecDeque<usize> =
            first.range(served + 1..).chain(first.range(..=served)).copied().collect();
        while let Some(at) = waiting.pop_front()
            && self.members.get(&who).is_some_and(|member| member.room > Some(0))
        {
            if self.serve_one(now, at) {
                waiting.push_back(at);
                if let Some(member) = self.members.get_mut(&who) {
                    member.served = at;
                }
            }
        }
    }

    /// Sets whether a member is denied read access to a group's topics.
    pub(crate) fn bar(&mut self, now: Now, who: SubscriberId, name: &Filter, is_barred: bool) {
        let (Some(&at), Some(member)) = (self.by_name.get(name), self.members.get(&who)) else { return };
        let room = member.room;
        self.change(at, |group| {
            group.bar(who, is_barred);
            group.follow(who, room);
        });
        self.tell_all(at);
        self.serve(now, at);
    }

    /// Applies `change` to a group's local members. If a member is then ready, notifies the nodes that last
    /// saw the group as full.
    fn change(&mut self, at: usize, change: impl FnOnce(&mut Group)) {
        let group = &mut self.groups[at];
        change(group);
        if group.ready().len() > 0 {
            for node in std::mem::take(&mut group.told_full) {
                if let Some(peer) = self.peers.get_mut(&node) {
                    peer.tell(&group.name);
                }
            }
        }
    }

    fn tell_all(&mut self, at: usize) {
        for peer in self.peers.values_mut().filter(|peer| peer.is_able) {
            peer.tell(&self.groups[at].name);
        }
    }
}
