//! Shared subscriptions: each message goes to one member of each matching share group, on any node.
//!
//! The node on which a message is published assigns it. That node knows the groups of all nodes and where
//! members are ready. It picks a node and forwards the message, and the receiver either delivers it to its
//! next member in turn or refuses it. If no member is ready, the message is queued on the publishing node
//! until a node reports a ready member. Messages that a member leaves unacknowledged when it disconnects are
//! treated as if they had been published on its node.

mod early;
mod group;
mod members;
mod peer;
mod peers;
mod queue;
mod talking;
mod wire;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use phalanx_base::{Boot, NodeId};
use slab::Slab;

use early::Early;
use group::{Drawn, Group, Standing};
use members::Member;
use peer::{Bound, Heard, Peer};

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
const KNOWN_DEADLINE: Duration = Duration::from_secs(2);

/// The maximum number of ready members whose capacities are added up for a status report.
const ROOMS_MAX: usize = 64;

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
    meetings: u64,
    /// The sequence numbers received from removed peers, kept to detect duplicates if the same boot returns.
    former: VecDeque<(Boot, Heard)>,
    /// The version of the last group status report that this node sent.
    version: u64,
    /// Whether some live peer has not reported all its groups yet.
    is_early: bool,
    early: Early,
    /// Messages assigned to local members, waiting to be polled.
    out: VecDeque<Shared>,
    /// Settled publish receipts: the message has reached a member's node or the group's queue.
    taken: VecDeque<Receipt>,
    /// Settled subscribe receipts: all nodes know the group, or the wait timed out.
    known: VecDeque<Receipt>,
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
            meetings: 0,
            former: VecDeque::new(),
            version: 0,
            is_early: false,
            early: Early::default(),
            out: VecDeque::new(),
            taken: VecDeque::new(),
            known: VecDeque::new(),
            deadlines: VecDeque::new(),
            lost: 0,
        }
    }

    /// Returns whether `topics` has `+` wildcards in a pattern that no existing group uses.
    pub(crate) fn is_new_shape(&self, topics: &Filter) -> bool {
        self.index.is_new_shape(topics)
    }

    /// Returns whether the group `name` already exists or the limits allow creating it.
    pub(crate) fn has_room(&self, name: &Filter, topics: &Filter) -> bool {
        let is_dear = || self.index.is_new_shape(topics) && self.index.shapes().len() >= SHAPES_MAX;
        self.by_name.contains_key(name) || self.groups.len() < GROUPS_MAX && !is_dear()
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
        if self.is_early {
            self.early.push(now, message);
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
        let is_known = self.known.pop_back_if(|known| *known == receipt).is_some();
        if !is_known {
            self.deadlines.push_back((now.at + KNOWN_DEADLINE, receipt, name.clone()));
        }
        !is_known
    }

    /// Returns the next publish receipt whose message has reached another node or its group's queue.
    pub(crate) fn poll_taken(&mut self) -> Option<Receipt> {
        self.taken.pop_front()
    }

    /// Returns the next subscribe receipt that no longer waits for peers to learn of its group.
    pub(crate) fn poll_known(&mut self) -> Option<Receipt> {
        self.known.pop_front()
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
            peer.rests_until = peer.rests_until.filter(|until| *until > now.at);
        }
        while let Some((_, receipt, name)) = self.deadlines.pop_front_if(|(deadline, ..)| *deadline <= now.at)
        {
            let group = self.by_name.get(&name).map(|at| &mut self.groups[*at]);
            let waits = group.and_then(|group| {
                let at = group.subscribers.iter().position(|waits| *waits == receipt)?;
                Some(group.subscribers.swap_remove(at))
            });
            self.known.extend(waits);
        }
    }

    /// Returns the next message to deliver to a local member.
    pub(crate) fn poll_shared(&mut self) -> Option<Shared> {
        self.out.pop_front()
    }

    /// Requeues messages that disconnected members left unacknowledged. `messages` must be in delivery order.
    pub(crate) fn give_back(&mut self, now: Now, messages: Vec<(Filter, Arc<Message>)>) {
        let mut groups = BTreeMap::<usize, Vec<_>>::new();
        for (name, message) in messages {
            if let Some(&at) = self.by_name.get(&name) {
                groups.entry(at).or_default().push(message);
            }
        }
        for (at, messages) in groups {
            self.lost += self.groups[at].queue.put_back(messages);
            self.serve(now, at);
        }
    }

    /// Returns the number of QoS 1 and 2 messages dropped because a group's queue overflowed.
    pub(crate) fn lost(&self) -> u64 {
        self.lost
    }

    /// Returns whether no message is in flight to another node or queued for a group with a connected member.
    pub(crate) fn has_delivered(&self) -> bool {
        let lives = |node: &NodeId| self.peers.get(node).is_some_and(Peer::takes);
        let waits = |group: &Group| group.queue.len() > 0 && group.is_present(lives);
        self.peers.values().filter(|peer| peer.takes()).all(Peer::is_idle)
            && !self.groups.iter().any(|(_, group)| waits(group))
    }

    /// Assigns a message to a member of the group `at`, or queues it. Returns whether the publisher must wait
    /// for another node's acknowledgement.
    fn offer(&mut self, now: Now, at: usize, message: &Arc<Message>, receipt: Option<Receipt>) -> bool {
        if self.groups[at].queue.is_empty(now)
            && let Some(drawn) = self.draw(at)
        {
            let is_elsewhere = drawn != Drawn::Here;
            self.hand_over(at, drawn, message.clone(), receipt);
            return is_elsewhere && receipt.is_some();
        }
        let is_present = self.groups[at].is_present(|node| self.peers.get(node).is_some_and(Peer::takes));
        if is_present || message.qos > Qos::AtMostOnce {
            self.lost += self.groups[at].queue.push(message.clone(), is_present);
        }
        false
    }

    /// Assigns the queued messages of the group `at` for as long as a member is ready.
    fn serve(&mut self, now: Now, at: usize) {
        while self.serve_one(now, at) {}
    }

    fn serve_one(&mut self, now: Now, at: usize) -> bool {
        if self.groups.get_mut(at).is_none_or(|group| group.queue.is_empty(now)) {
            return false;
        }
        let Some(drawn) = self.draw(at) else { return false };
        let Some(message) = self.groups[at].queue.pop() else { return false };
        self.hand_over(at, drawn, message, None);
        true
    }

    fn draw(&mut self, at: usize) -> Option<Drawn> {
        let peers = &self.peers;
        self.groups[at].draw(|node| peers.get(node).is_some_and(Peer::has_room))
    }

    fn hand_over(&mut self, at: usize, drawn: Drawn, message: Arc<Message>, receipt: Option<Receipt>) {
        let group = &mut self.groups[at];
        match drawn {
            Drawn::Here => self.give(at, message),
            Drawn::There(node) => {
                group.hold(&node);
                let bound = Bound { at: 0, group: group.name.clone(), message, receipt };
                if let Some(peer) = self.peers.get_mut(&node) {
                    peer.push(bound);
                }
            }
        }
    }

    /// Delivers a message to the local member whose turn it is. The caller ensures that one is ready.
    fn give(&mut self, at: usize, message: Arc<Message>) {
        let group = &mut self.groups[at];
        let Some(delivery) = group.take_turn(message) else { return };
        let who = delivery.to;
        self.out.push_back(Shared { group: group.name.clone(), delivery });
        let Some(member) = self.members.get_mut(&who) else { return };
        member.room = member.room.map(|room| room.saturating_sub(1));
        if member.room == Some(0) {
            for at in &member.groups {
                self.groups[*at].follow(who, Some(0));
            }
        }
    }

    /// Returns the status of a group's members on this node.
    fn standing(&self, name: &Filter) -> Standing {
        let Some(group) = self.by_name.get(name).map(|at| &self.groups[*at]) else {
            return Standing::default();
        };
        let rooms = group.ready().take(ROOMS_MAX).filter_map(|who| self.members.get(&who)?.room);
        Standing { room: rooms.fold(0, u32::saturating_add), ..group.standing() }
    }

    /// Returns the key of the group `name`, creating the group if necessary. Returns `None` if `name` is not
    /// a shared subscription.
    fn open(&mut self, name: &Filter) -> Option<usize> {
        if let Some(at) = self.by_name.get(name) {
            return Some(*at);
        }
        let topics = name.shared()?;
        let group = Group::new(name.clone(), topics.clone(), self.early.end());
        let at = self.groups.insert(group);
        self.by_name.insert(name.clone(), at);
        self.index.insert(SubscriberId(at as u64), &topics, Subscription::default());
        // The routes of this index are never announced, so discard their changes.
        self.index.take_changes();
        Some(at)
    }

    /// Removes a group and its queued messages if it has no members on any node.
    fn close_unused(&mut self, at: usize) {
        if !self.groups[at].is_over() {
            return;
        }
        let group = self.groups.remove(at);
        self.by_name.remove(&group.name);
        self.index.remove(SubscriberId(at as u64), &group.topics);
        self.index.take_changes();
        self.known.extend(group.subscribers);
    }
}
