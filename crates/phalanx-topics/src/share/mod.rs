//! Shared subscriptions: each message goes to one member of each matching share group, on any node.
//!
//! A message is assigned by the node on which it is published. That node knows the groups of all nodes and
//! which nodes have ready members. It picks a node and forwards the message, and the receiver either delivers
//! it to its least recently served member or refuses it. If no member is ready, the message is queued on the
//! publishing node until a node reports a ready member. Messages that a member leaves unacknowledged when it
//! disconnects are treated as if they had been published on the member's node.

mod group;
mod peer;
mod protocol;
mod queue;
mod replay_buffer;
mod wire;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_base::{Boot, NodeId};
use slab::Slab;

use self::group::{Group, GroupStatus, Target};
use self::peer::{Assignment, Peer, Received};
use self::replay_buffer::ReplayBuffer;
use crate::exchange::Receipt;
use crate::filter::Filter;
use crate::fingerprint::{Hasher, Levels};
use crate::message::{Delivery, Message, Qos, SubscriberId, Subscription};
use crate::now::Now;
use crate::subscriptions::Subscriptions;

/// The maximum number of share groups in a cluster.
const GROUPS_MAX: usize = 64 << 10;

/// The maximum number of filter shapes in shared subscriptions. A shape is a filter's number of levels and
/// the positions of its wildcards. Each shape adds a lookup for every message on every node. At the limit, a
/// shared subscription is rejected if its filter has a new shape that contains `+`.
const SHAPES_MAX: usize = 64;

/// The longest time that a new member of a share group waits for the other nodes to learn of the group.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(2);

/// The maximum number of ready members whose capacities are added up for a status report.
const CAPACITY_SAMPLE_MAX: usize = 64;

/// A message that is assigned to a member of a share group.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Shared {
    /// The shared subscription's full filter, such as `$share/workers/plant/#`.
    pub group: Filter,
    /// The delivery to the group member that was chosen. If that member disconnects without acknowledging the
    /// message, pass the message to [`Exchange::give_back`](crate::Exchange::give_back).
    pub delivery: Delivery,
}

/// This node's view of all shared subscriptions in the cluster.
#[derive(Debug)]
pub(crate) struct Shares {
    me: Boot,
    groups: Slab<Group>,
    by_name: SortedMap<Filter, usize>,
    /// An index that finds the shared subscriptions that match a topic. It uses the keys of `groups` as its
    /// subscriber IDs.
    index: Subscriptions,
    members: SortedMap<SubscriberId, Member>,
    peers: SortedMap<NodeId, Peer>,
    /// The epoch number that was given to the most recently added peer. Each added peer gets the next number.
    last_epoch: u64,
    /// The sequence numbers already received from peers that have since been removed. They are kept to detect
    /// duplicates if such a peer returns without having restarted.
    removed_peers: VecDeque<(Boot, Received)>,
    /// The version of the last group status report that this node sent.
    version: u64,
    /// Whether some live peer has not reported all its share groups yet.
    awaits_groups: bool,
    replay: ReplayBuffer,
    /// Messages assigned to local members, waiting to be polled.
    out: VecDeque<Shared>,
    /// The receipts of published messages that can now be acknowledged, because the message has reached a
    /// group member's node or the share group's queue.
    settled_publishes: VecDeque<Receipt>,
    /// The receipts of subscriptions that can now be acknowledged, because all nodes know about the share
    /// group or the wait for that timed out.
    settled_subscribes: VecDeque<Receipt>,
    deadlines: VecDeque<(Instant, Receipt, Filter)>,
    lost: u64,
}

impl Shares {
    pub(crate) fn new(me: Boot, hasher: Hasher) -> Self {
        Self {
            me,
            groups: Slab::new(),
            by_name: SortedMap::new(),
            index: Subscriptions::new(hasher),
            members: SortedMap::new(),
            peers: SortedMap::new(),
            last_epoch: 0,
            removed_peers: VecDeque::new(),
            version: 0,
            awaits_groups: false,
            replay: ReplayBuffer::default(),
            out: VecDeque::new(),
            settled_publishes: VecDeque::new(),
            settled_subscribes: VecDeque::new(),
            deadlines: VecDeque::new(),
            lost: 0,
        }
    }

    /// Returns whether the filter `topics` has `+` wildcards at a combination of positions that no existing
    /// share group uses.
    pub(crate) fn is_new_shape(&self, topics: &Filter) -> bool {
        self.index.is_new_shape(topics)
    }

    /// Returns whether the group `name` already exists or the limits allow creating it.
    pub(crate) fn allows_group(&self, name: &Filter, topics: &Filter) -> bool {
        let exceeds_shapes = || self.index.is_new_shape(topics) && self.index.shapes().len() >= SHAPES_MAX;
        self.by_name.contains_key(name) || self.groups.len() < GROUPS_MAX && !exceeds_shapes()
    }

    /// Assigns a message to one member of each matching share group. Returns the number of acknowledgements
    /// from other nodes that are needed to complete `receipt`.
    pub(crate) fn publish(
        &mut self,
        now: Now,
        levels: &Levels,
        message: &Arc<Message>,
        receipt: Receipt,
        skips_stored: bool,
    ) -> usize {
        if self.awaits_groups {
            self.replay.push(now, message);
        }
        if self.groups.is_empty() {
            return 0;
        }
        let mut found = Vec::new();
        self.index.deliver_at(levels, None, message, &mut found);
        found.retain(|group| !(skips_stored && self.groups[group.to.0 as usize].is_stored));
        let receipt = (message.qos > Qos::AtMostOnce).then_some(receipt);
        let mut nodes = 0;
        for group in found {
            nodes += usize::from(self.offer(now, group.to.0 as usize, message, receipt));
        }
        nodes
    }

    pub(crate) fn set_stored(&mut self, name: &Filter, is_stored: bool) {
        if let Some(&at) = self.by_name.get(name) {
            self.groups[at].is_stored = is_stored;
        }
    }

    /// Returns the stored groups that match a message.
    pub(crate) fn stored(&self, message: &Message) -> Vec<Filter> {
        let mut found = Vec::new();
        if !self.groups.is_empty() {
            self.index.deliver(None, &Arc::new(message.clone()), &mut found);
        }
        let groups = found.iter().map(|group| &self.groups[group.to.0 as usize]);
        groups.filter(|group| group.is_stored).map(|group| group.name.clone()).collect()
    }

    pub(crate) fn local_members(&self, name: &Filter) -> (u32, u32) {
        let status = self.local_status(name);
        (status.connected.unwrap_or(0), status.capacity)
    }

    pub(crate) fn assign_locally(&mut self, name: &Filter, message: Arc<Message>) -> bool {
        let ready = self.by_name.get(name).copied().filter(|at| self.groups[*at].ready().len() > 0);
        ready.map(|at| self.deliver_locally(at, message)).is_some()
    }

    /// Delays the confirmation of the subscription `receipt` until all live peers know the share group
    /// `name`. Returns `false` if they already do.
    pub(crate) fn wait_until_known(&mut self, now: Now, name: &Filter, receipt: Receipt) -> bool {
        let Some(&at) = self.by_name.get(name) else { return false };
        self.groups[at].subscribers.push(receipt);
        self.settle_subscribers(at);
        // A receipt that settles immediately is not reported.
        let is_known = self.settled_subscribes.pop_back_if(|known| *known == receipt).is_some();
        if !is_known {
            self.deadlines.push_back((now.at + PROPAGATION_TIMEOUT, receipt, name.clone()));
        }
        !is_known
    }

    /// Returns the receipt of the next published message that can be acknowledged, because it has reached
    /// another node or its share group's queue.
    pub(crate) fn poll_settled_publish(&mut self) -> Option<Receipt> {
        self.settled_publishes.pop_front()
    }

    /// Returns the receipt of the next shared subscription that has finished waiting for the other nodes to
    /// learn of its share group.
    pub(crate) fn poll_settled_subscribe(&mut self) -> Option<Receipt> {
        self.settled_subscribes.pop_front()
    }

    /// Returns when [`handle_timeout`](Self::handle_timeout) must next be called. Any other call may change
    /// the result.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        let peers = self.peers.values().filter_map(Peer::poll_timeout);
        peers.chain(self.deadlines.front().map(|(deadline, ..)| *deadline)).min()
    }

    /// Ends expired retry backoffs and settles the subscribe receipts that have timed out.
    pub(crate) fn handle_timeout(&mut self, now: Now) {
        for peer in self.peers.values_mut() {
            peer.retry_at = peer.retry_at.filter(|until| *until > now.at);
        }
        while let Some((_, receipt, name)) = self.deadlines.pop_front_if(|(deadline, ..)| *deadline <= now.at)
        {
            let group = self.by_name.get(&name).map(|at| &mut self.groups[*at]);
            let waits = group.and_then(|group| {
                let at = group.subscribers.iter().position(|waits| *waits == receipt)?;
                Some(group.subscribers.swap_remove(at))
            });
            self.settled_subscribes.extend(waits);
        }
    }

    /// Returns the next message to deliver to a local member.
    pub(crate) fn poll_shared(&mut self) -> Option<Shared> {
        self.out.pop_front()
    }

    /// Requeues messages that disconnected members left unacknowledged. `messages` must be in delivery order.
    pub(crate) fn requeue(&mut self, now: Now, messages: Vec<(Filter, Arc<Message>)>) {
        let mut groups = SortedMap::<usize, Vec<_>>::new();
        for (name, message) in messages {
            if let Some(&at) = self.by_name.get(&name) {
                groups.entry(at).or_default().push(message);
            }
        }
        for (at, messages) in groups {
            self.lost += self.groups[at].queue.put_back(messages);
            self.drain_queue(now, at);
        }
    }

    /// Returns the number of QoS 1 and 2 messages dropped because a group's queue overflowed.
    pub(crate) fn lost(&self) -> u64 {
        self.lost
    }

    /// Returns whether no message is in flight to another node or queued for a group with a connected member.
    pub(crate) fn has_delivered(&self) -> bool {
        let lives = |node: &NodeId| self.peers.get(node).is_some_and(Peer::can_receive);
        let waits = |group: &Group| group.queue.len() > 0 && group.has_connected_member(lives);
        self.peers.values().filter(|peer| peer.can_receive()).all(Peer::is_idle)
            && !self.groups.iter().any(|(_, group)| waits(group))
    }

    /// Assigns a message to a member of the share group at index `at`, or queues the message. Returns whether
    /// the publisher must wait for another node's acknowledgement.
    fn offer(&mut self, now: Now, at: usize, message: &Arc<Message>, receipt: Option<Receipt>) -> bool {
        if self.groups[at].queue.is_empty(now)
            && let Some(target) = self.pick_target(at)
        {
            let is_remote = target != Target::Local;
            self.dispatch(at, target, message.clone(), receipt);
            return is_remote && receipt.is_some();
        }
        let has_connected =
            self.groups[at].has_connected_member(|node| self.peers.get(node).is_some_and(Peer::can_receive));
        if has_connected || message.qos > Qos::AtMostOnce {
            self.lost += self.groups[at].queue.push(message.clone(), has_connected);
        }
        false
    }

    /// Assigns the queued messages of the share group at index `at` to its members, for as long as some
    /// member can accept one.
    fn drain_queue(&mut self, now: Now, at: usize) {
        while self.dispatch_one(now, at) {}
    }

    fn dispatch_one(&mut self, now: Now, at: usize) -> bool {
        if self.groups.get_mut(at).is_none_or(|group| group.queue.is_empty(now)) {
            return false;
        }
        let Some(target) = self.pick_target(at) else { return false };
        let Some(message) = self.groups[at].queue.pop() else { return false };
        self.dispatch(at, target, message, None);
        true
    }

    fn pick_target(&mut self, at: usize) -> Option<Target> {
        let peers = &self.peers;
        self.groups[at].pick_target(|node| peers.get(node).is_some_and(Peer::has_capacity))
    }

    fn dispatch(&mut self, at: usize, target: Target, message: Arc<Message>, receipt: Option<Receipt>) {
        let group = &mut self.groups[at];
        match target {
            Target::Local => self.deliver_locally(at, message),
            Target::Remote(node) => {
                group.add_in_flight(&node);
                let assignment = Assignment { index: 0, group: group.name.clone(), message, receipt };
                if let Some(peer) = self.peers.get_mut(&node) {
                    peer.push(assignment);
                }
            }
        }
    }

    /// Delivers a message to one of the share group's members on this node. Among the ready members, picks
    /// the one that has gone longest without a message. The caller must ensure that a member is ready.
    fn deliver_locally(&mut self, at: usize, message: Arc<Message>) {
        let group = &mut self.groups[at];
        let Some(delivery) = group.take_turn(message) else { return };
        let subscriber = delivery.to;
        self.out.push_back(Shared { group: group.name.clone(), delivery });
        let Some(member) = self.members.get_mut(&subscriber) else { return };
        member.capacity = member.capacity.map(|capacity| capacity.saturating_sub(1));
        if member.capacity == Some(0) {
            for at in &member.groups {
                self.groups[*at].set_capacity(subscriber, Some(0));
            }
        }
    }

    /// Returns the status of a group's members on this node.
    fn local_status(&self, name: &Filter) -> GroupStatus {
        let Some(group) = self.by_name.get(name).map(|at| &self.groups[*at]) else {
            return GroupStatus::default();
        };
        let capacities = group
            .ready()
            .take(CAPACITY_SAMPLE_MAX)
            .filter_map(|subscriber| self.members.get(&subscriber)?.capacity);
        GroupStatus { capacity: capacities.fold(0, u32::saturating_add), ..group.status() }
    }

    /// Returns the key of the group `name`, creating the group if necessary. Returns `None` if `name` is not
    /// a shared subscription.
    fn get_or_create_group(&mut self, name: &Filter) -> Option<usize> {
        if let Some(at) = self.by_name.get(name) {
            return Some(*at);
        }
        let topics = name.shared()?;
        let group = Group::new(name.clone(), topics.clone(), self.replay.end());
        let at = self.groups.insert(group);
        self.by_name.insert(name.clone(), at);
        self.index.insert(SubscriberId(at as u64), &topics, Subscription::default());
        // The routes of this index are never announced, so discard their changes.
        self.index.take_changes();
        Some(at)
    }

    /// Removes a group and its queued messages if it has no members on any node.
    fn remove_if_unused(&mut self, at: usize) {
        if !self.groups[at].is_unused() {
            return;
        }
        let group = self.groups.remove(at);
        self.by_name.remove(&group.name);
        self.index.remove(SubscriberId(at as u64), &group.topics);
        self.index.take_changes();
        self.settled_subscribes.extend(group.subscribers);
    }
}

// Local members of share groups: their memberships and their capacity.

/// A local subscriber that has shared subscriptions.
#[derive(Debug, Default)]
struct Member {
    /// The number of messages that the subscriber can accept now, or `None` while it is disconnected.
    capacity: Option<u32>,
    groups: SortedSet<usize>,
    /// The index of the share group that last delivered a message to this member. When several groups have a
    /// backlog, they take turns, starting with the next group.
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

    /// Applies `change` to this node's members of the share group at index `at`. If a member can then accept
    /// a message, notifies the nodes that were last told that the group is full.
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

// Peer membership for share groups, and the reassignment of messages when a peer fails.

/// The maximum number of removed peers for which this node remembers the sequence numbers that it has
/// received from them.
const REMOVED_PEERS_MAX: usize = 256;

impl Shares {
    /// Updates the membership. `known` lists all control nodes including this one, and `live` those that are
    /// alive.
    pub(crate) fn handle_peers(&mut self, now: Now, known: &[Boot], live: &[NodeId]) {
        let gone = self.peers.values().filter(|peer| !known.contains(&peer.boot));
        for node in gone.map(|peer| peer.boot.node.clone()).collect::<Vec<_>>() {
            self.remove_peer(now, &node);
        }
        for boot in known {
            if boot.node != self.me.node && !self.peers.contains_key(&boot.node) {
                self.add_peer(boot);
            }
        }
        let mut returned = Vec::new();
        for peer in self.peers.values_mut() {
            peer.is_live = live.contains(&peer.boot.node);
            if !peer.is_live {
                let node = peer.boot.node.clone();
                returned.push((node, peer.reclaim()));
                self.settled_publishes.extend(peer.take_receipts());
            }
        }
        for (node, messages) in returned {
            self.reassign(now, &node, messages);
        }
        self.handle_availability_change();
        self.drain_queues(now);
    }

    /// Re-evaluates everything that waits for peers, after a peer has become available or unavailable.
    fn handle_availability_change(&mut self) {
        self.update_awaits_groups();
        for at in self.all_groups() {
            self.settle_subscribers(at);
        }
    }

    fn all_groups(&self) -> Vec<usize> {
        self.groups.iter().map(|(at, _)| at).collect()
    }

    /// Assigns the queued messages of all groups for as long as members are ready.
    fn drain_queues(&mut self, now: Now) {
        for at in self.all_groups() {
            self.drain_queue(now, at);
        }
    }

    fn add_peer(&mut self, boot: &Boot) {
        self.last_epoch += 1;
        let former = self.removed_peers.iter().position(|(former, _)| former == boot);
        let received = former.and_then(|at| self.removed_peers.remove(at)).map(|(_, received)| received);
        let peer = Peer::new(boot.clone(), self.last_epoch, self.own_groups(), received.unwrap_or_default());
        self.peers.insert(boot.node.clone(), peer);
    }

    fn remove_peer(&mut self, now: Now, node: &NodeId) {
        let Some(mut peer) = self.peers.remove(node) else { return };
        self.reassign(now, node, peer.clear());
        for at in self.all_groups() {
            self.groups[at].remove_node(node);
            self.remove_if_unused(at);
        }
        if self.removed_peers.len() == REMOVED_PEERS_MAX {
            self.removed_peers.pop_front();
        }
        self.removed_peers.push_back((peer.boot, peer.received));
    }

    /// Returns the names of the groups that have local members.
    fn own_groups(&self) -> SortedSet<Filter> {
        self.sizes().map(|(name, _)| name).collect()
    }

    /// Puts the messages that were assigned to `node` back into the queues of their shared subscriptions.
    /// Their publish receipts are marked as settled.
    fn reassign(&mut self, now: Now, node: &NodeId, messages: Vec<Assignment>) {
        let mut groups = SortedMap::<Filter, Vec<_>>::new();
        for Assignment { group, message, receipt, .. } in messages {
            self.settled_publishes.extend(receipt);
            groups.entry(group).or_default().push(message);
        }
        for (name, messages) in groups {
            let Some(&at) = self.by_name.get(&name) else { continue };
            let group = &mut self.groups[at];
            group.release(node, messages.len());
            self.lost += group.queue.put_back(messages);
            self.drain_queue(now, at);
        }
    }

    /// Updates `awaits_groups`, which is true while a reachable peer has not reported all its share groups.
    /// Clears the replay buffer once every such peer has reported them.
    fn update_awaits_groups(&mut self) {
        self.awaits_groups = self.peers.values().any(|peer| peer.can_receive() && !peer.has_reported_all);
        if !self.awaits_groups {
            self.replay.clear();
        }
    }

    /// Confirms the pending subscriptions to a share group, provided that all available peers know about the
    /// group.
    fn settle_subscribers(&mut self, at: usize) {
        let group = &mut self.groups[at];
        let mut available = self.peers.values().filter(|peer| peer.can_receive());
        if !group.subscribers.is_empty() && available.all(|peer| group.known_at.contains(&peer.boot.node)) {
            self.settled_subscribes.extend(group.subscribers.drain(..));
        }
    }
}
