//! A share group: its local and remote members, and the round-robin selection among them.

use std::collections::BTreeSet;
use std::sync::Arc;

use phalanx_base::NodeId;
use phalanx_base::sorted::{SortedMap, SortedSet};

use super::queue::Queue;
use crate::exchange::Receipt;
use crate::filter::Filter;
use crate::message::{Delivery, Message, SubscriberId, Subscription};

/// The status of a group's members on one node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct GroupStatus {
    /// The number of connected members, or `None` if the group has no members on that node.
    pub(super) connected: Option<u32>,
    /// The number of members that can accept a message now.
    pub(super) ready: u32,
    /// A lower bound on the number of messages that the ready members can accept.
    pub(super) capacity: u32,
}

/// The subscribers of one shared subscription, and the messages queued for them.
#[derive(Debug)]
pub(super) struct Group {
    /// The full filter including the share name, such as `$share/workers/plant/#`.
    pub(super) name: Filter,
    pub(super) topics: Filter,
    /// The members on this node.
    members: SortedMap<SubscriberId, Member>,
    connected: u32,
    /// The local members that can accept a message, least recently served first.
    ready: SortedSet<(u64, SubscriberId)>,
    turns: u64,
    /// The other nodes that have members.
    remotes: SortedMap<NodeId, RemoteMembers>,
    /// This node's credit in the weighted round robin: how far it is behind its share of messages.
    credit: i64,
    pub(super) queue: Queue,
    /// Whether the group's QoS 1 and 2 messages are queued in the cluster state instead.
    pub(super) is_stored: bool,
    /// The nodes whose latest report from this node said that no local member of the share group is ready.
    /// They are notified when a member becomes ready.
    pub(super) reported_full: BTreeSet<NodeId>,
    /// The nodes that have acknowledged a status report for this group.
    pub(super) known_at: BTreeSet<NodeId>,
    /// The pending subscribe acknowledgements of new members. They are held back until all nodes know about
    /// the share group.
    pub(super) subscribers: Vec<Receipt>,
    /// The position that the replay buffer had reached when this node learned of the share group. Messages
    /// before this position were not offered to the group.
    pub(super) known_since: u64,
}

#[derive(Debug)]
struct Member {
    options: Subscription,
    /// Whether the member has lost read access to the group's topics.
    is_denied: bool,
    is_connected: bool,
    is_ready: bool,
    /// The value of `Group::turns` when the member last received a message. The member with the lowest value
    /// is served next.
    turn: u64,
}

/// This node's view of a group's members on another node.
#[derive(Debug, Default)]
struct RemoteMembers {
    status: GroupStatus,
    /// The version of the report that `status` came from.
    version: u64,
    /// The number of this group's messages in flight to the node.
    in_flight: u32,
    credit: i64,
    /// Whether the node is resending its full group list and has not listed this group yet.
    is_stale: bool,
}

/// The node that a group's next message is assigned to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Target {
    Local,
    Remote(NodeId),
}

impl Group {
    pub(super) fn new(name: Filter, topics: Filter, known_since: u64) -> Self {
        Self {
            name,
            topics,
            members: SortedMap::new(),
            connected: 0,
            ready: SortedSet::new(),
            turns: 0,
            remotes: SortedMap::new(),
            credit: 0,
            queue: Queue::default(),
            is_stored: false,
            reported_full: BTreeSet::new(),
            known_at: BTreeSet::new(),
            subscribers: Vec::new(),
            known_since,
        }
    }

    /// Adds a member as disconnected, or updates its subscription options. Returns whether the member is new.
    pub(super) fn join(&mut self, subscriber: SubscriberId, options: Subscription) -> bool {
        if let Some(member) = self.members.get_mut(&subscriber) {
            member.options = options;
            return false;
        }
        let member = Member { options, is_denied: false, is_connected: false, is_ready: false, turn: 0 };
        self.members.insert(subscriber, member);
        true
    }

    pub(super) fn leave(&mut self, subscriber: SubscriberId) {
        self.set_capacity(subscriber, None);
        self.members.remove(&subscriber);
    }

    pub(super) fn set_denied(&mut self, subscriber: SubscriberId, is_denied: bool) {
        if let Some(member) = self.members.get_mut(&subscriber) {
            member.is_denied = is_denied;
        }
    }

    /// Returns a member's subscription options.
    pub(super) fn options(&self, subscriber: SubscriberId) -> Option<&Subscription> {
        Some(&self.members.get(&subscriber)?.options)
    }

    /// Sets how many messages a member can accept now. `None` means that it is disconnected.
    pub(super) fn set_capacity(&mut self, subscriber: SubscriberId, capacity: Option<u32>) {
        let Some(member) = self.members.get_mut(&subscriber) else { return };
        let capacity = capacity.filter(|_| !member.is_denied);
        if capacity.is_some() != member.is_connected {
            member.is_connected = capacity.is_some();
            self.connected = if member.is_connected { self.connected + 1 } else { self.connected - 1 };
        }
        let is_ready = capacity > Some(0);
        if is_ready && !member.is_ready {
            self.ready.insert((member.turn, subscriber));
        } else if !is_ready && member.is_ready {
            self.ready.remove(&(member.turn, subscriber));
        }
        member.is_ready = is_ready;
    }

    /// Picks the ready group member that has gone longest without a message, and returns a delivery of
    /// `message` to it.
    pub(super) fn take_turn(&mut self, message: Arc<Message>) -> Option<Delivery> {
        let (_, subscriber) = self.ready.pop_first()?;
        let member = self.members.get_mut(&subscriber)?;
        self.turns += 1;
        member.turn = self.turns;
        self.ready.insert((member.turn, subscriber));
        let Subscription { qos, id, retain_as_published, .. } = member.options;
        let (qos, retain) = (qos.min(message.qos), retain_as_published && message.retain);
        Some(Delivery { to: subscriber, message, qos, ids: id.into_iter().collect(), retain })
    }

    /// Returns the number of members on this node.
    pub(super) fn members(&self) -> usize {
        self.members.len()
    }

    /// Returns this node's subscribers in the shared subscription that can accept a message, starting with
    /// the one that was served least recently.
    pub(super) fn ready(&self) -> impl ExactSizeIterator<Item = SubscriberId> {
        self.ready.iter().map(|(_, subscriber)| *subscriber)
    }

    /// Returns the status of the group's members on this node. `capacity` is left at 0 for the caller to fill
    /// in.
    pub(super) fn status(&self) -> GroupStatus {
        let connected = (!self.members.is_empty()).then_some(self.connected);
        GroupStatus { connected, ready: u32::try_from(self.ready.len()).unwrap_or(u32::MAX), capacity: 0 }
    }

    /// Returns whether the group has no members on any node.
    pub(super) fn is_unused(&self) -> bool {
        self.members.is_empty() && self.remotes.is_empty()
    }

    /// Returns whether a member is connected to this node or to a live peer.
    pub(super) fn has_connected_member(&self, is_live: impl Fn(&NodeId) -> bool) -> bool {
        let mut remotes = self.remotes.iter();
        self.connected > 0 || remotes.any(|(node, remote)| remote.status.connected > Some(0) && is_live(node))
    }

    /// Records the group's status on another node, unless a newer report has already been applied.
    pub(super) fn apply_report(&mut self, node: &NodeId, version: u64, status: GroupStatus) {
        if self.remotes.get(node).is_some_and(|remote| remote.version > version) {
            return;
        }
        if status.connected.is_none() {
            self.remotes.remove(node);
            return;
        }
        let remote = self.remotes.entry(node.clone()).or_default();
        (remote.version, remote.status, remote.is_stale) = (version, status, false);
    }

    /// Marks this share group's information about `node` as stale. Called when that node starts to resend its
    /// full list of groups.
    pub(super) fn mark_stale(&mut self, node: &NodeId) {
        if let Some(remote) = self.remotes.get_mut(node) {
            remote.is_stale = true;
        }
    }

    /// Removes `node` from this shared subscription if the node's latest complete list of shared
    /// subscriptions did not include it. Returns whether the node was removed.
    pub(super) fn remove_stale(&mut self, node: &NodeId) -> bool {
        let is_stale = self.remotes.get(node).is_some_and(|remote| remote.is_stale);
        if is_stale {
            self.remotes.remove(node);
        }
        is_stale
    }

    /// Removes all state for a node that has left the cluster or restarted.
    pub(super) fn remove_node(&mut self, node: &NodeId) {
        self.remotes.remove(node);
        self.reported_full.remove(node);
        self.known_at.remove(node);
    }

    /// Counts one more message as in flight to `node`.
    pub(super) fn add_in_flight(&mut self, node: &NodeId) {
        if let Some(remote) = self.remotes.get_mut(node) {
            remote.in_flight += 1;
        }
    }

    /// Subtracts `messages` from the number of messages in flight to `node`.
    pub(super) fn release(&mut self, node: &NodeId, messages: usize) {
        if let Some(remote) = self.remotes.get_mut(node) {
            remote.in_flight = remote.in_flight.saturating_sub(u32::try_from(messages).unwrap_or(u32::MAX));
        }
    }

    /// Picks the node for the next message by round robin, weighted by each node's number of ready members.
    /// Returns `None` if no member is ready.
    pub(super) fn pick_target(&mut self, can_accept: impl Fn(&NodeId) -> bool) -> Option<Target> {
        let here = self.ready.len() as i64;
        if self.remotes.is_empty() {
            return (here > 0).then_some(Target::Local);
        }
        let mut total = here;
        let mut best = (here > 0).then(|| {
            self.credit += here;
            (self.credit, None)
        });
        for (node, remote) in &mut self.remotes {
            let weight = i64::from(remote.status.ready);
            if weight == 0 || remote.status.capacity <= remote.in_flight || !can_accept(node) {
                continue;
            }
            total += weight;
            remote.credit += weight;
            if best.is_none_or(|(credit, _)| credit < remote.credit) {
                best = Some((remote.credit, Some(node)));
            }
        }
        let Some(node) = best?.1.cloned() else {
            self.credit -= total;
            return Some(Target::Local);
        };
        self.remotes.get_mut(&node)?.credit -= total;
        Some(Target::Remote(node))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::topic::TopicName;

    fn group() -> Group {
        let name = Filter::new("$share/g/a").unwrap();
        let topics = name.shared().unwrap();
        Group::new(name, topics, 0)
    }

    fn ready(connected: u32, capacity: u32) -> GroupStatus {
        GroupStatus { connected: Some(connected), ready: connected, capacity }
    }

    #[test]
    fn members_take_turns_and_a_full_member_is_skipped() {
        let mut group = group();
        let message = Arc::new(Message::new(TopicName::new("a").unwrap(), ""));
        for subscriber in [1, 2, 3].map(SubscriberId) {
            assert!(group.join(subscriber, Subscription::default()));
            group.set_capacity(subscriber, Some(9));
        }
        let next = |group: &mut Group| group.take_turn(message.clone()).map(|delivery| delivery.to.0);
        assert_eq!([(); 4].map(|()| next(&mut group)), [Some(1), Some(2), Some(3), Some(1)]);
        group.set_capacity(SubscriberId(2), Some(0));
        assert_eq!([(); 3].map(|()| next(&mut group)), [Some(3), Some(1), Some(3)]);
        group.set_denied(SubscriberId(3), true);
        group.set_capacity(SubscriberId(3), Some(9));
        group.leave(SubscriberId(1));
        assert_eq!(next(&mut group), None);
        assert_eq!(group.status(), GroupStatus { connected: Some(1), ready: 0, capacity: 0 });
    }

    #[test]
    fn nodes_are_weighted_by_their_ready_members() {
        let mut group = group();
        let [one, two] = ["c1", "c2"].map(|name| NodeId::new(name).unwrap());
        group.join(SubscriberId(1), Subscription::default());
        group.set_capacity(SubscriberId(1), Some(9));
        group.apply_report(&one, 1, ready(3, 1_000));
        group.apply_report(&two, 1, ready(2, 1_000));
        let mut turns = BTreeMap::new();
        for _ in 0..60 {
            let node = match group.pick_target(|_| true) {
                Some(Target::Remote(node)) => node.to_string(),
                target => format!("{target:?}"),
            };
            *turns.entry(node).or_insert(0) += 1;
        }
        assert_eq!(turns.into_values().collect::<Vec<_>>(), [10, 30, 20]);
    }

    #[test]
    fn node_is_limited_to_the_capacity_in_its_latest_report() {
        let mut group = group();
        let node = NodeId::new("c1").unwrap();
        group.apply_report(&node, 2, ready(1, 2));
        group.apply_report(&node, 1, ready(1, 9));
        group.add_in_flight(&node);
        group.add_in_flight(&node);
        assert_eq!(group.pick_target(|_| true), None);
        group.release(&node, 1);
        assert_eq!(group.pick_target(|_| false), None);
        assert_eq!(group.pick_target(|_| true), Some(Target::Remote(node.clone())));
        assert!(
            group.has_connected_member(|_| true)
                && !group.has_connected_member(|_| false)
                && !group.is_unused()
        );
        group.apply_report(&node, 3, GroupStatus::default());
        assert!(group.is_unused());
    }
}
