//! Shared subscriptions: each message goes to one member of each matching share group, on any node.
//!
//! The node on which a message is published assigns it. That node knows the groups of all nodes and where
//! members are ready. It picks a node and forwards the message, and the receiver either delivers it to its
//! next member in turn or refuses it. If no member is ready, the message is queued on the publishing node
//! until a node reports a ready member. Messages that a member leaves unacknowledged when it disconnects are
//! treated as if they had been published on its node.

mod group;
mod members;
mod peer;
mod peers;
mod protocol;
mod queue;
mod replay_buffer;
mod wire;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use phalanx_base::{Boot, NodeId};
use slab::Slab;

use group::{Group, GroupStatus, Target};
use members::Member;
use peer::{Assignment, Peer, Received};
use replay_buffer::ReplayBuffer;

use crate::exchange::Receipt;
use crate::filter::Filter;
use crate::fingerprint::{Hasher, Levels};
use crate::message::{Delivery, Message, Qos, SubscriberId, Subscription};
use crate::now::Now;
use crate::subscriptions::Subscriptions;

/// The maximum number of share groups in a cluster.
const GROUPS_MAX: usize = 64 << 10;

/// The number of filter shapes at which groups with a new `+` shape are rejected. Each shape adds a lookup
/// for every message on every node.
const SHAPES_MAX: usize = 64;

/// The longest that a new member waits for other nodes to learn of its group.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(2);

/// The maximum number of ready members whose capacities are added up for a status report.
const CAPACITY_SAMPLE_MAX: usize = 64;

/// A message that is assigned to a member of a share group.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Shared {
    /// The shared subscription's full filter, such as `$share/workers/plant/#`.
    pub group: Filter,
    /// The delivery to the member. If the member disconnects without acknowledging it, pass the message to
    /// [`Exchange::give_back`](crate::Exchange::give_back).
    pub delivery: Delivery,
}

/// This node's view of all share groups in the cluster.
#[derive(Debug)]
pub(crate) struct Shares {
    me: Boot,
    groups: Slab<Group>,
    by_name: BTreeMap<Filter, usize>,
    /// An index from topics to groups. Each subscriber ID in it is a key of `groups`.
    index: Subscriptions,
    members: BTreeMap<SubscriberId, Member>,
    peers: BTreeMap<NodeId, Peer>,
    /// The last epoch assigned to a peer. Incremented whenever a peer is added.
    last_epoch: u64,
    /// The sequence numbers received from removed peers, kept to detect duplicates if the same boot returns.
    removed_peers: VecDeque<(Boot, Received)>,
    /// The version of the last group status report that this node sent.
    version: u64,
    /// Whether some live peer has not reported all its groups yet.
    awaits_groups: bool,
    replay: ReplayBuffer,
    /// Messages assigned to local members, waiting to be polled.
    out: VecDeque<Shared>,
    /// Settled publish receipts: the message has reached a member's node or the group's queue.
    settled_publishes: VecDeque<Receipt>,
    /// Settled subscribe receipts: all nodes know the group, or the wait timed out.
    settled_subscribes: VecDeque<Receipt>,
    deadlines: VecDeque<(Instant, Receipt, Filter)>,
    lost: u64,
}

impl Shares {
    pub(crate) fn new(me: Boot, hasher: Hasher) -> Self {
        Self {
            me,
            groups: Slab::new(),
            by_name: BTreeMap::new(),
            index: Subscriptions::new(hasher),
            members: BTreeMap::new(),
            peers: BTreeMap::new(),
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

    /// Returns whether `topics` has `+` wildcards in a pattern that no existing group uses.
    pub(crate) fn is_new_shape(&self, topics: &Filter) -> bool {
        self.index.is_new_shape(topics)
    }

    /// Returns whether the group `name` already exists or the limits allow creating it.
    pub(crate) fn allows_group(&self, name: &Filter, topics: &Filter) -> bool {
        let exceeds_shapes = || self.index.is_new_shape(topics) && self.index.shapes().len() >= SHAPES_MAX;
        self.by_name.contains_key(name) || self.groups.len() < GROUPS_MAX && !exceeds_shapes()
    }

    /// Assigns a message to one member of each matching group. Returns the number of remote acknowledgements
    /// that `receipt` must wait for.
    pub(crate) fn publish(
        &mut self,
        now: Now,
        levels: &Levels,
        message: &Arc<Message>,
        receipt: Receipt,
    ) -> usize {
        if self.awaits_groups {
            self.replay.push(now, message);
        }
        if self.groups.is_empty() {
            return 0;
        }
        let mut found = Vec::new();
        self.index.deliver_at(levels, None, message, &mut found);
        let receipt = (message.qos > Qos::AtMostOnce).then_some(receipt);
        let mut nodes = 0;
        for group in found {
            nodes += usize::from(self.offer(now, group.to.0 as usize, message, receipt));
        }
        nodes
    }

    /// Makes `receipt` wait until all live peers know the group `name`. Returns `false` if they already do.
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

    /// Returns the next publish receipt whose message has reached another node or its group's queue.
    pub(crate) fn poll_settled_publish(&mut self) -> Option<Receipt> {
        self.settled_publishes.pop_front()
    }

    /// Returns the next subscribe receipt that no longer waits for peers to learn of its group.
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
        let mut groups = BTreeMap::<usize, Vec<_>>::new();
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

    /// Assigns a message to a member of the group `at`, or queues it. Returns whether the publisher must wait
    /// for another node's acknowledgement.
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

    /// Assigns the queued messages of the group `at` for as long as a member is ready.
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

    /// Delivers a message to the local member whose turn it is. The caller ensures that one is ready.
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
