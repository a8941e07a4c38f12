//! A share group: its local and remote members, and the round-robin selection among them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use phalanx_base::NodeId;

use super::queue::Queue;
use crate::exchange::Receipt;
use crate::filter::Filter;
use crate::message::{Delivery, Message, SubscriberId, Subscription};

/// The status of a group's members on one node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Standing {
    /// The number of connected members, or `None` if the group has no members on that node.
    pub(super) present: Option<u32>,
    /// The number of members that can accept a message now.
    pub(super) ready: u32,
    /// A lower bound on the number of messages that the ready members can accept.
    pub(super) room: u32,
}

/// The subscribers of one shared subscription, and the messages queued for them.
#[derive(Debug)]
pub(super) struct Group {
    /// The full filter including the share name, such as `$share/workers/plant/#`.
    pub(super) name: Filter,
    pub(super) topics: Filter,
    /// The members on this node.
    members: BTreeMap<SubscriberId, Member>,
    present: u32,
    /// The local members that can accept a message, least recently served first.
    ready: BTreeSet<(u64, SubscriberId)>,
    turns: u64,
    /// The other nodes that have members.
    places: BTreeMap<NodeId, Place>,
    /// This node's credit in the weighted round robin: how far it is behind its share of messages.
    credit: i64,
    pub(super) queue: Queue,
    /// The nodes whose last report said that no local member is ready. They are notified when one becomes
    /// ready.
    pub(super) told_full: BTreeSet<NodeId>,
    /// The nodes that have acknowledged a status report for this group.
    pub(super) known_at: BTreeSet<NodeId>,
    /// The receipts of new members that wait until all nodes know the group.
    pub(super) subscribers: Vec<Receipt>,
    /// The replay buffer position at which this node learned of the group. Earlier messages missed it.
    pub(super) known_since: u64,
}

#[derive(Debug)]
struct Member {
    how: Subscription,
    /// Whether the member has lost read access to the group's topics.
    is_barred: bool,
    is_present: bool,
    is_ready: bool,
    /// The value of the group's turn counter when the member last received a message.
    turn: u64,
}

/// This node's view of a group's members on another node.
#[derive(Debug, Default)]
struct Place {
    standing: Standing,
    /// The version of the report that `status` came from.
    version: u64,
    /// The number of this group's messages in flight to the node.
    held: u32,
    credit: i64,
    /// Whether the node is resending its full group list and has not listed this group yet.
    is_doubted: bool,
}

/// The node that a group's next message is assigned to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Drawn {
    Here,
    There(NodeId),
}

impl Group {
    pub(super) fn new(name: Filter, topics: Filter, known_since: u64) -> Self {
        Self {
            name,
            topics,
            members: BTreeMap::new(),
            present: 0,
            ready: BTreeSet::new(),
            turns: 0,
            places: BTreeMap::new(),
            credit: 0,
            queue: Queue::default(),
            told_full: BTreeSet::new(),
            known_at: BTreeSet::new(),
            subscribers: Vec::new(),
            known_since,
        }
    }

    /// Adds a member as disconnected, or updates its subscription options. Returns whether the member is new.
    pub(super) fn join(&mut self, who: SubscriberId, how: Subscription) -> bool {
        if let Some(member) = self.members.get_mut(&who) {
            member.how = how;
            return false;
        }
        let member = Member { how, is_barred: false, is_present: false, is_ready: false, turn: 0 };
        self.members.insert(who, member);
        true
    }

    pub(super) fn leave(&mut self, who: SubscriberId) {
        self.follow(who, None);
        self.members.remove(&who);
    }

    pub(super) fn bar(&mut self, who: SubscriberId, is_barred: bool) {
        if let Some(member) = self.members.get_mut(&who) {
            member.is_barred = is_barred;
        }
    }

    /// Returns a member's subscription options.
    pub(super) fn how(&self, who: SubscriberId) -> Option<&Subscription> {
        Some(&self.members.get(&who)?.how)
    }

    /// Sets how many messages a member can accept now. `None` means that it is disconnected.
    pub(super) fn follow(&mut self, who: SubscriberId, room: Option<u32>) {
        let Some(member) = self.members.get_mut(&who) else { return };
        let room = room.filter(|_| !member.is_barred);
        if room.is_some() != member.is_present {
            member.is_present = room.is_some();
            self.present = if member.is_present { self.present + 1 } else { self.present - 1 };
        }
        let is_ready = room > Some(0);
        if is_ready && !member.is_ready {
            self.ready.insert((member.turn, who));
        } else if !is_ready && member.is_ready {
            self.ready.remove(&(member.turn, who));
        }
        member.is_ready = is_ready;
    }

    /// Returns a delivery of `message` to the least recently served ready member.
    pub(super) fn take_turn(&mut self, message: Arc<Message>) -> Option<Delivery> {
        let (_, who) = self.ready.pop_first()?;
        let member = self.members.get_mut(&who)?;
        self.turns += 1;
        member.turn = self.turns;
        self.ready.insert((member.turn, who));
        let Subscription { qos, id, retain_as_published, .. } = member.how;
        let (qos, retain) = (qos.min(message.qos), retain_as_published && message.retain);
        Some(Delivery { to: who, message, qos, ids: id.into_iter().collect(), retain })
    }

    /// Returns the number of members on this node.
    pub(super) fn members(&self) -> usize {
        self.members.len()
    }

    /// Returns the local members that can accept a message, least recently served first.
    pub(super) fn ready(&self) -> impl ExactSizeIterator<Item = SubscriberId> {
        self.ready.iter().map(|(_, who)| *who)
    }

    /// Returns the status of the local members. The caller fills in `capacity`.
    pub(super) fn standing(&self) -> Standing {
        let present = (!self.members.is_empty()).then_some(self.present);
        Standing { present, ready: u32::try_from(self.ready.len()).unwrap_or(u32::MAX), room: 0 }
    }

    /// Returns whether the group has no members on any node.
    pub(super) fn is_over(&self) -> bool {
        self.members.is_empty() && self.places.is_empty()
    }

    /// Returns whether a member is connected to this node or to a live peer.
    pub(super) fn is_present(&self, lives: impl Fn(&NodeId) -> bool) -> bool {
        let mut places = self.places.iter();
        self.present > 0 || places.any(|(node, place)| place.standing.present > Some(0) && lives(node))
    }

    /// Records the group's status on another node, unless a newer report has already been applied.
    pub(super) fn hear(&mut self, node: &NodeId, version: u64, standing: Standing) {
        if self.places.get(node).is_some_and(|place| place.version > version) {
            return;
        }
        if standing.present.is_none() {
            self.places.remove(node);
            return;
        }
        let place = self.places.entry(node.clone()).or_default();
        (place.version, place.standing, place.is_doubted) = (version, standing, false);
    }

    /// Marks a node's entry as stale when the node starts to resend its full group list.
    pub(super) fn doubt(&mut self, node: &NodeId) {
        if let Some(place) = self.places.get_mut(node) {
            place.is_doubted = true;
        }
    }

    /// Removes a node's entry if its completed group list did not include this group. Returns whether the
    /// entry was removed.
    pub(super) fn drop_doubted(&mut self, node: &NodeId) -> bool {
        let is_doubted = self.places.get(node).is_some_and(|place| place.is_doubted);
        if is_doubted {
            self.places.remove(node);
        }
        is_doubted
    }

    /// Removes all state for a node that has left the cluster or restarted.
    pub(super) fn forget(&mut self, node: &NodeId) {
        self.places.remove(node);
        self.told_full.remove(node);
        self.known_at.remove(node);
    }

    /// Counts one more message as in flight to `node`.
    pub(super) fn hold(&mut self, node: &NodeId) {
        if let Some(place) = self.places.get_mut(node) {
            place.held += 1;
        }
    }

    /// Subtracts `messages` from the number of messages in flight to `node`.
    pub(super) fn release(&mut self, node: &NodeId, messages: usize) {
        if let Some(place) = self.places.get_mut(node) {
            place.held = place.held.saturating_sub(u32::try_from(messages).unwrap_or(u32::MAX));
        }
    }

    /// Picks the node for the next message by round robin, weighted by each node's number of ready members.
    /// Returns `None` if no member is ready.
    pub(super) fn draw(&mut self, takes: impl Fn(&NodeId) -> bool) -> Option<Drawn> {
        let here = self.ready.len() as i64;
        if self.places.is_empty() {
            return (here > 0).then_some(Drawn::Here);
        }
        let mut total = here;
        let mut best = (here > 0).then(|| {
            self.credit += here;
            (self.credit, None)
        });
        for (node, place) in &mut self.places {
            let weight = i64::from(place.standing.ready);
            if weight == 0 || place.standing.room <= place.held || !takes(node) {
                continue;
            }
            total += weight;
            place.credit += weight;
            if best.is_none_or(|(credit, _)| credit < place.credit) {
                best = Some((place.credit, Some(node)));
            }
        }
        let Some(node) = best?.1.cloned() else {
            self.credit -= total;
            return Some(Drawn::Here);
        };
        self.places.get_mut(&node)?.credit -= total;
        Some(Drawn::There(node))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topic::TopicName;

    fn group() -> Group {
        let name = Filter::new("$share/g/a").unwrap();
        let topics = name.shared().unwrap();
        Group::new(name, topics, 0)
    }

    fn ready(present: u32, room: u32) -> Standing {
        Standing { present: Some(present), ready: present, room }
    }

    #[test]
    fn members_take_turns_and_one_without_room_is_left_out() {
        let mut group = group();
        let message = Arc::new(Message::new(TopicName::new("a").unwrap(), ""));
        for who in [1, 2, 3].map(SubscriberId) {
            assert!(group.join(who, Subscription::default()));
            group.follow(who, Some(9));
        }
        let next = |group: &mut Group| group.take_turn(message.clone()).map(|delivery| delivery.to.0);
        assert_eq!([(); 4].map(|()| next(&mut group)), [Some(1), Some(2), Some(3), Some(1)]);
        group.follow(SubscriberId(2), Some(0));
        assert_eq!([(); 3].map(|()| next(&mut group)), [Some(3), Some(1), Some(3)]);
        group.bar(SubscriberId(3), true);
        group.follow(SubscriberId(3), Some(9));
        group.leave(SubscriberId(1));
        assert_eq!(next(&mut group), None);
        assert_eq!(group.standing(), Standing { present: Some(1), ready: 0, room: 0 });
    }

    #[test]
    fn nodes_have_as_many_turns_as_ready_members() {
        let mut group = group();
        let [one, two] = ["c1", "c2"].map(|name| NodeId::new(name).unwrap());
        group.join(SubscriberId(1), Subscription::default());
        group.follow(SubscriberId(1), Some(9));
        group.hear(&one, 1, ready(3, 1_000));
        group.hear(&two, 1, ready(2, 1_000));
        let mut turns = BTreeMap::new();
        for _ in 0..60 {
            let node = match group.draw(|_| true) {
                Some(Drawn::There(node)) => node.to_string(),
                drawn => format!("{drawn:?}"),
            };
            *turns.entry(node).or_insert(0) += 1;
        }
        assert_eq!(turns.into_values().collect::<Vec<_>>(), [10, 30, 20]);
    }

    #[test]
    fn a_node_gets_no_more_than_it_has_room_for_and_its_latest_word_counts() {
        let mut group = group();
        let node = NodeId::new("c1").unwrap();
        group.hear(&node, 2, ready(1, 2));
        group.hear(&node, 1, ready(1, 9));
        group.hold(&node);
        group.hold(&node);
        assert_eq!(group.draw(|_| true), None);
        group.release(&node, 1);
        assert_eq!(group.draw(|_| false), None);
        assert_eq!(group.draw(|_| true), Some(Drawn::There(node.clone())));
        assert!(group.is_present(|_| true) && !group.is_present(|_| false) && !group.is_over());
        group.hear(&node, 3, Standing::default());
        assert!(group.is_over());
    }
}
