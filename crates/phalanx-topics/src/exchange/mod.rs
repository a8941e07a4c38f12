//! The message router of one control node: local subscriptions, the routes of other control nodes, and the
//! messages queued for them.

mod marks;
mod peers;
mod shared_subscriptions;
mod status;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use phalanx_base::{Boot, NodeId, planted};

use crate::filter::Filter;
use crate::fingerprint::Hasher;
use crate::message::{Delivery, MESSAGE_BYTES_MAX, Message, Qos, SubscriberId, Subscription};
use crate::now::Now;
use crate::peer::{Peer, Received};
use crate::retained::{Retained, RetainedError, RetainedPlace};
use crate::route_sync::RouteLog;
use crate::routes::{PeerIndex, Routes};
use crate::share::Shares;
use crate::subscriptions::Subscriptions;
use crate::topic::TopicName;

pub use status::ExchangeStatus;

/// The longest that a new subscription waits for other nodes to learn of it.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(2);

/// A handle for a message or subscription that other nodes have yet to acknowledge.
/// [`Exchange::poll_settled`] returns it when the wait is over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Receipt(pub u64);

/// The result of [`Exchange::subscribe`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Subscribed {
    /// Whether the subscriber had no subscription to this filter before.
    pub is_new: bool,
    /// A receipt that is settled once all live control nodes know of the subscription, or after two seconds.
    /// Messages published after that reach the subscriber. `None` if there is nothing to wait for.
    pub waiting: Option<Receipt>,
}

/// The reason why a message was not published. No subscriber receives the message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PublishError {
    /// The message is larger than [`MESSAGE_BYTES_MAX`].
    #[error(
        "the message has {bytes} bytes, but the limit is {MESSAGE_BYTES_MAX}: send larger data as a transfer"
    )]
    TooLarge {
        /// The size of the message, including its topic and properties.
        bytes: usize,
    },
    /// The outbound queue to a control node with matching subscribers is full.
    #[error("the 64 MiB message queue for control node {node} is full: retry in a moment")]
    Full {
        /// The control node whose queue is full.
        node: NodeId,
    },
}

/// A request to send to another control node. Pass its outcome to [`Exchange::handle_answer`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Question {
    /// The control node to send the request to.
    pub to: NodeId,
    /// The encoded request, for the receiver's [`Exchange::handle_question`].
    pub body: Bytes,
}

/// The outcome of a request ([`Question`]) to another control node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The node sent this response.
    Reply(Bytes),
    /// The node runs a version that does not support topics.
    NotSupported,
    /// No response arrived. The node may still have processed the request, so the contents are resent and the
    /// node discards duplicates.
    Failed,
}

/// A state machine that routes published messages to local subscribers and to other control nodes.
///
/// After each call, drain [`poll_question`](Self::poll_question) and [`poll_settled`](Self::poll_settled).
/// Then use [`poll_timeout`](Self::poll_timeout) to schedule the next call to
/// [`handle_timeout`](Self::handle_timeout). No method blocks.
#[derive(Debug)]
pub struct Exchange {
    me: Boot,
    subscriptions: Subscriptions,
    log: RouteLog,
    routes: Routes,
    retained: Retained,
    /// The shared subscriptions (`$share/...`).
    shares: Shares,
    peers: BTreeMap<NodeId, Peer>,
    /// The node ID for each peer index used in `routes`.
    nodes_by_index: BTreeMap<PeerIndex, NodeId>,
    /// Pending publish receipts, each with the number of nodes that have yet to acknowledge the message.
    publishers: BTreeMap<Receipt, usize>,
    /// Pending subscribe receipts, oldest first, each with the route log position that peers must reach and a
    /// deadline.
    subscribers: VecDeque<(u64, Receipt, Instant)>,
    settled: VecDeque<Receipt>,
    not_retained: Option<(TopicName, RetainedError)>,
    receipts: u64,
    /// The last epoch assigned to a peer. Incremented whenever a peer is added.
    last_epoch: u64,
    /// The sequence numbers received from removed peers, kept to detect duplicates if the same boot returns.
    removed_peers: VecDeque<(Boot, Received)>,
    last_sender: Option<NodeId>,
    counters: status::Counters,
}

impl Exchange {
    /// Creates the exchange of a control node. `key` must be the same on all control nodes of the cluster and
    /// must be kept secret: a client that knows it can craft filters whose fingerprints collide.
    #[must_use]
    pub fn new(now: Now, me: Boot, key: [u8; 16], seed: u64) -> Self {
        let hasher = Hasher::new(key);
        Self {
            subscriptions: Subscriptions::new(hasher.clone()),
            shares: Shares::new(me.clone(), hasher.clone()),
            log: RouteLog::default(),
            routes: Routes::new(hasher),
            retained: Retained::new(now, me.clone(), seed),
            peers: BTreeMap::new(),
            nodes_by_index: BTreeMap::new(),
            publishers: BTreeMap::new(),
            subscribers: VecDeque::new(),
            settled: VecDeque::new(),
            not_retained: None,
            receipts: 0,
            last_epoch: 0,
            removed_peers: VecDeque::new(),
            last_sender: None,
            counters: status::Counters::default(),
            me,
        }
    }

    /// Adds a subscription to `filter`, or updates its options. A filter such as `$share/workers/plant/#`
    /// makes the subscriber a member of that share group; see [`set_room`](Self::set_room).
    pub fn subscribe(
        &mut self,
        now: Now,
        subscriber: SubscriberId,
        filter: &Filter,
        options: Subscription,
    ) -> Subscribed {
        if filter.shared().is_some() {
            return self.join_group(now, subscriber, filter, options);
        }
        let is_new = self.subscriptions.insert(subscriber, filter, options);
        self.take_changes();
        let end = self.log.end();
        let is_known = self
            .peers
            .values()
            .filter(|peer| peer.is_available())
            .all(|peer| peer.synced_until() >= Some(end));
        let waiting = (!is_known).then(|| {
            let receipt = self.next_receipt();
            self.subscribers.push_back((end, receipt, now.at + PROPAGATION_TIMEOUT));
            receipt
        });
        Subscribed { is_new, waiting }
    }

    /// Removes a subscription. Returns whether it existed.
    pub fn unsubscribe(&mut self, subscriber: SubscriberId, filter: &Filter) -> bool {
        self.subscriptions.remove(subscriber, filter) || self.shares.leave(subscriber, filter)
    }

    /// Removes all subscriptions of a subscriber.
    pub fn remove_subscriber(&mut self, subscriber: SubscriberId) {
        self.subscriptions.remove_all(subscriber);
        self.shares.remove(subscriber);
    }

    /// Returns a subscriber's filters and their options.
    pub fn subscriptions(&self, subscriber: SubscriberId) -> impl Iterator<Item = (&Filter, &Subscription)> {
        self.subscriptions.subscriptions_of(subscriber).chain(self.shares.subscriptions_of(subscriber))
    }

    /// Returns the options of a subscriber's subscription to `filter`, if it has one.
    #[must_use]
    pub fn subscription(&self, subscriber: SubscriberId, filter: &Filter) -> Option<&Subscription> {
        self.subscriptions.get(subscriber, filter).or_else(|| self.shares.get(subscriber, filter))
    }

    /// Returns whether subscribing to `filter` would add a lookup for every message on this node. That is the
    /// case if no other filter has the same number of levels with `+` at the same positions. Filters without
    /// `+` are cheap and never count as new.
    #[must_use]
    pub fn is_new_shape(&self, filter: &Filter) -> bool {
        match filter.shared() {
            Some(topics) => self.shares.is_new_shape(&topics),
            None => self.subscriptions.is_new_shape(filter),
        }
    }

    /// Returns up to `max` of this node's filters with the most subscribers, each with its subscriber count.
    #[must_use]
    pub fn filters(&self, max: usize) -> Vec<(Filter, usize)> {
        self.with_groups(self.subscriptions.largest(max), max)
    }

    /// Publishes a message: appends the deliveries for local subscribers to `deliveries`, and queues the
    /// message for control nodes with matching routes.
    ///
    /// The returned receipt is settled once every such node that is alive has the message. Acknowledge the
    /// publisher then, or immediately if there is no receipt.
    ///
    /// # Errors
    ///
    /// Returns [`PublishError`] if the message is too large or the queue to a control node is full.
    pub fn publish(
        &mut self,
        now: Now,
        from: Option<SubscriberId>,
        message: Message,
        deliveries: &mut Vec<Delivery>,
    ) -> Result<Option<Receipt>, PublishError> {
        let bytes = message.size();
        if bytes > MESSAGE_BYTES_MAX {
            return Err(PublishError::TooLarge { bytes });
        }
        let levels = self.subscriptions.levels(&message.topic);
        let wanted = self.routes.find_at(&levels);
        for index in wanted {
            let peer = self.nodes_by_index.get(&index).and_then(|node| self.peers.get(node));
            if let Some(peer) = peer
                && peer.is_available()
                && peer.outbox.is_full()
            {
                return Err(PublishError::Full { node: peer.boot.node.clone() });
            }
        }
        if message.retain
            && let Err(error) = self.retained.set(now, &message)
        {
            self.counters.not_retained += 1;
            self.not_retained = Some((message.topic.clone(), error));
        }
        self.counters.published += 1;
        let message = Arc::new(message);
        self.subscriptions.deliver_at(&levels, from, &message, deliveries);
        let receipt = self.send(&message, wanted);
        Ok(self.share(now, &levels, &message, receipt))
    }

    /// Returns the first retained message that matches `filter` and follows the topic `after` in topic order.
    /// The message has `retain` set.
    #[must_use]
    pub fn next_retained(
        &self,
        now: Now,
        filter: &Filter,
        after: Option<&TopicName>,
    ) -> Option<Arc<Message>> {
        self.retained.next(now, filter, after)
    }

    /// Returns the next retained message that matches `filter`, starting at the cursor `place`. Call
    /// [`RetainedPlace::pass`] after consuming the message.
    ///
    /// Each topic examined decrements `budget`, because a wildcard filter may scan most of the cluster's
    /// topics without a match. If `budget` reaches zero there may be more matches, and the search can resume
    /// from `place`.
    #[must_use]
    pub fn find_retained(
        &self,
        now: Now,
        filter: &Filter,
        place: &mut RetainedPlace,
        budget: &mut usize,
    ) -> Option<Arc<Message>> {
        self.retained.find(now, filter, place, budget)
    }

    /// Returns the next retained message that has been replicated from another node since the last call.
    ///
    /// Replication lags the publisher's acknowledgement by a few milliseconds. A client that subscribes in
    /// between gets the message neither live nor from [`next_retained`](Self::next_retained).
    pub fn poll_retained(&mut self) -> Option<Arc<Message>> {
        self.retained.poll_update()
    }

    /// Appends the deliveries of `message` to local subscribers to `deliveries`, without publishing it.
    pub fn find_subscribers(&self, message: &Arc<Message>, deliveries: &mut Vec<Delivery>) {
        self.subscriptions.deliver(None, message, deliveries);
    }

    /// Returns the topic and error of the latest message that could not be retained since the last call.
    /// Current subscribers received that message, but future ones will not.
    pub fn poll_not_retained(&mut self) -> Option<(TopicName, RetainedError)> {
        self.not_retained.take()
    }

    /// Returns whether all live control nodes have acknowledged the messages queued for them.
    #[must_use]
    pub fn has_delivered(&self) -> bool {
        let mut takers = self.peers.values().filter(|peer| peer.is_available());
        takers.all(|peer| peer.outbox.is_empty()) && self.shares.has_delivered()
    }

    /// Returns the next receipt that has been settled.
    pub fn poll_settled(&mut self) -> Option<Receipt> {
        self.settle_shares();
        self.settled.pop_front()
    }

    /// Returns when [`handle_timeout`](Self::handle_timeout) must next be called. Any other call may change
    /// the result.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        let peers = self.peers.values().filter_map(Peer::poll_timeout);
        let subscribers = self.subscribers.front().map(|(_, _, deadline)| *deadline);
        let others = [self.retained.poll_timeout(), self.shares.poll_timeout()].into_iter().flatten();
        peers.chain(subscribers).chain(others).min()
    }

    /// Runs the timers that are due at `now`.
    pub fn handle_timeout(&mut self, now: Now) {
        self.retained.handle_timeout(now);
        self.shares.handle_timeout(now);
        self.settle_subscribers(now);
    }

    /// Serializes the retained messages so that they can be persisted.
    #[must_use]
    pub fn snapshot(&self, now: Now) -> Bytes {
        self.retained.snapshot(now)
    }

    /// Restores the retained messages from a snapshot. Call this before any other method.
    ///
    /// # Errors
    ///
    /// Returns [`RestoreError`](phalanx_metadata::RestoreError) if the snapshot cannot be loaded. There are
    /// no retained messages in that case.
    pub fn restore(&mut self, now: Now, snapshot: &[u8]) -> Result<(), phalanx_metadata::RestoreError> {
        self.retained.restore(now, snapshot)
    }

    fn next_receipt(&mut self) -> Receipt {
        self.receipts += 1;
        Receipt(self.receipts)
    }

    fn take_changes(&mut self) {
        self.log.push(self.subscriptions.take_changes());
    }

    /// Queues a message for the nodes in `wanted`. An unreachable node gets QoS 1 and 2 messages when it
    /// returns, but the publisher does not wait for it.
    fn send(&mut self, message: &Arc<Message>, wanted: crate::routes::NodeSet) -> Option<Receipt> {
        let is_acknowledged = message.qos > Qos::AtMostOnce;
        let (mut receipt, mut nodes) = (None, 0);
        for index in wanted {
            let peer = self.nodes_by_index.get(&index).and_then(|node| self.peers.get_mut(node));
            let Some(peer) = peer.filter(|peer| peer.is_supported) else { continue };
            if peer.is_live {
                if is_acknowledged && receipt.is_none() && !planted!("ack-before-taken") {
                    self.receipts += 1;
                    receipt = Some(Receipt(self.receipts));
                }
                nodes += 1;
                peer.outbox.push(message.clone(), receipt);
            } else if is_acknowledged && peer.has_sent_request() {
                peer.outbox.drop_oldest();
                peer.outbox.push(message.clone(), None);
            }
        }
        self.counters.forwarded += nodes as u64;
        self.publishers.extend(receipt.map(|receipt| (receipt, nodes)));
        receipt
    }
}
