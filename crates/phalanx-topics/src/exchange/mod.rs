//! The message router of one control node: local subscriptions, the routes of other control nodes, and the
//! messages queued for them.

mod gaps;
mod hold;
mod retain;
mod status;
mod stored_groups;

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use phalanx_base::sorted::{SharedSort, SortedMap};
use phalanx_base::{Boot, NodeId, planted};

use crate::filter::Filter;
use crate::fingerprint::{Hasher, Levels};
use crate::gaps::{Doubt, GapReport, TopicLog};
use crate::message::{Delivery, MESSAGE_BYTES_MAX, Message, Qos, SubscriberId, Subscription};
use crate::now::Now;
use crate::outbox::Outbox;
use crate::peer::{Peer, Received};
use crate::retained::{Retained, RetainedError, RetainedPlace};
use crate::route_sync::RouteLog;
use crate::routes::{PeerIndex, Routes};
use crate::share::{Shared, Shares};
use crate::subscriptions::{RouteChecksum, Subscriptions};
use crate::topic::TopicName;
use crate::wire::{self, RouteUpdate, SyncResponse};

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
    /// Messages published after the receipt is settled reach the subscriber. `None` if there is nothing to
    /// wait for.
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
    /// A QoS 1 or QoS 2 message has the retain flag, but cannot be stored.
    #[error(transparent)]
    NotRetained(RetainedError),
    /// A durable MQTT session needs the message, but this node cannot write to the cluster state.
    #[error("cannot store the message for persistent MQTT sessions: retry, and see `phalanx state`")]
    NotDurable,
    /// A durable MQTT session needs the message, but the stored messages have reached their size limit.
    #[error(
        "the queues of persistent MQTT sessions are full: see `phalanx mqtt ls`, or raise the state quota"
    )]
    LogFull,
    /// A QoS 1 or QoS 2 message has the retain flag, but the only live control node cannot write to its disk.
    #[error("cannot retain the message, because the control node cannot write to disk: see `phalanx status`")]
    StoreFailing,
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

/// The state of a receipt that is not settled yet.
#[derive(Debug, Default)]
struct Pending {
    /// The number of confirmations that the receipt waits for.
    waits: usize,
    is_withdrawn: bool,
}

/// The state that is kept of a removed peer, in case it returns without having restarted.
#[derive(Debug)]
struct RemovedPeer {
    boot: Boot,
    /// The sequence numbers already received, to detect duplicates.
    received: Received,
    /// Since when the peer may lack routes of this node.
    unrouted_since: Instant,
}

/// A state machine that routes published messages to local subscribers and to other control nodes.
///
/// After each call, drain [`poll_question`](Self::poll_question) and [`poll_settled`](Self::poll_settled).
/// Then use [`poll_timeout`](Self::poll_timeout) to schedule the next call to
/// [`handle_timeout`](Self::handle_timeout). No method blocks.
#[derive(Debug)]
pub struct Exchange {
    me: Boot,
    started_at: Instant,
    subscriptions: Subscriptions,
    log: RouteLog,
    routes: Routes,
    retained: Retained,
    /// The shared subscriptions (`$share/...`).
    shares: Shares,
    peers: SortedMap<NodeId, Peer>,
    /// The node ID for each peer index used in `routes`.
    nodes_by_index: SortedMap<PeerIndex, NodeId>,
    /// The receipts of published messages that are not settled yet.
    publishers: SortedMap<Receipt, Pending>,
    /// Pending subscribe receipts, oldest first, each with the route log position that peers must reach and the
    /// time of the subscription.
    subscribers: VecDeque<(u64, Receipt, Instant)>,
    /// The receipts of retained messages, oldest first, each with the version that peers must confirm.
    unconfirmed: VecDeque<(u64, Receipt)>,
    settled: VecDeque<Receipt>,
    not_retained: Option<(TopicName, RetainedError)>,
    receipts: u64,
    /// The epoch number that was most recently assigned to a peer. Each added peer gets the next number.
    last_epoch: u64,
    removed_peers: VecDeque<RemovedPeer>,
    topic_log: TopicLog,
    /// The fields of each [`Missed`](crate::Missed) that has not been polled.
    missed: SortedMap<(SubscriberId, Option<Instant>), Instant>,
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
            peers: SortedMap::new(),
            nodes_by_index: SortedMap::new(),
            publishers: SortedMap::new(),
            subscribers: VecDeque::new(),
            unconfirmed: VecDeque::new(),
            settled: VecDeque::new(),
            not_retained: None,
            receipts: 0,
            last_epoch: 0,
            removed_peers: VecDeque::new(),
            topic_log: TopicLog::default(),
            missed: SortedMap::new(),
            started_at: now.at,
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
            .all(|peer| peer.subscribed_until() >= Some(end));
        if is_known {
            self.note_unrouted(end, now.at);
            return Subscribed { is_new, waiting: None };
        }

        let receipt = self.next_receipt();
        self.subscribers.push_back((end, receipt, now.at));
        Subscribed { is_new, waiting: Some(receipt) }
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

    /// Returns whether subscribing to `filter` would cost one more index lookup for every message on this
    /// node. Filters share a lookup if they have the same number of levels and `+` at the same positions, so
    /// only the first such filter adds one. Filters without `+` are cheap, and always return `false`.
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
    /// The returned receipt is settled once every such node that is alive has the message. A retained QoS 1
    /// or QoS 2 message also waits until every live node has stored it. Acknowledge the publisher then, or
    /// immediately if there is no receipt.
    ///
    /// # Errors
    ///
    /// Returns [`PublishError`] if the message is too large or cannot be retained, or if the queue to a
    /// control node is full.
    pub fn publish(
        &mut self,
        now: Now,
        from: Option<SubscriberId>,
        message: Message,
        deliveries: &mut Vec<Delivery>,
    ) -> Result<Option<Receipt>, PublishError> {
        let bytes = message.size();
        if bytes > MESSAGE_BYTES_MAX {
            if message.retain {
                self.retained.discard(now, &message.topic);
            }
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
        if message.retain {
            self.retain(now, &message)?;
        }
        self.counters.published += 1;
        let message = Arc::new(message);
        self.subscriptions.deliver_at(&levels, from, &message, deliveries);

        let receipt = self.next_receipt();
        self.send(now, &message, wanted, receipt);
        if message.qos > Qos::AtMostOnce {
            self.topic_log.record(now.at, &message.topic);
            if message.retain {
                self.confirm_retained(receipt);
            }
        }
        self.share(now, &levels, &message, receipt);
        Ok(self.publishers.contains_key(&receipt).then_some(receipt))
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
    /// A QoS 0 message is replicated a few milliseconds after it was published. A client that
    /// subscribes in that interval gets the message neither live nor from
    /// [`next_retained`](Self::next_retained), so it must be delivered from here.
    pub fn poll_retained(&mut self) -> Option<Arc<Message>> {
        self.retained.poll_update()
    }

    /// Appends the deliveries of `message` to local subscribers to `deliveries`, without publishing it.
    pub fn find_subscribers(&self, message: &Arc<Message>, deliveries: &mut Vec<Delivery>) {
        self.subscriptions.deliver(None, message, deliveries);
    }

    /// If any message has failed to be retained since the last call, returns the topic and error of the
    /// latest one. Current subscribers received that message only if it had QoS 0.
    pub fn poll_not_retained(&mut self) -> Option<(TopicName, RetainedError)> {
        self.not_retained.take()
    }

    /// Returns whether all live control nodes have acknowledged the messages queued for them.
    #[must_use]
    pub fn has_delivered(&self) -> bool {
        let mut takers = self.peers.values().filter(|peer| peer.is_available());
        takers.all(|peer| peer.outbox.is_empty() && !peer.lacks_retained()) && self.shares.has_delivered()
    }

    /// Returns the next receipt whose message or subscription no longer waits for confirmation from other
    /// nodes.
    pub fn poll_settled(&mut self) -> Option<Receipt> {
        self.settle_shares();
        self.settled.pop_front()
    }

    /// Returns when [`handle_timeout`](Self::handle_timeout) must next be called. Any other call may change
    /// the result.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        let peers = self.peers.values().filter_map(Peer::poll_timeout);
        let subscribers = self.subscribers.front().map(|(_, _, since)| *since + PROPAGATION_TIMEOUT);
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

    /// Queues a message for the nodes in `wanted`. QoS 1 and 2 messages are also queued for an unreachable
    /// node, to be delivered when it returns, but the publisher does not wait for that delivery.
    fn send(&mut self, now: Now, message: &Arc<Message>, wanted: crate::routes::NodeSet, receipt: Receipt) {
        let is_acknowledged = message.qos > Qos::AtMostOnce;
        let is_awaited = is_acknowledged && !planted!("ack-before-taken");
        let mut nodes = 0;

        for index in wanted {
            let peer = self.nodes_by_index.get(&index).and_then(|node| self.peers.get_mut(node));
            let Some(peer) = peer.filter(|peer| peer.is_supported) else { continue };
            if peer.is_live {
                if message.retain {
                    // The peer's next subscriber must not read a value that is older than this message.
                    peer.retained_wanted = self.retained.version();
                }
                nodes += 1;
                peer.outbox.push(message.clone(), receipt, is_awaited);
            } else if is_acknowledged {
                peer.outbox.drop_oldest(now.at, &mut self.topic_log);
                peer.outbox.push(message.clone(), receipt, false);
            }
        }

        self.counters.forwarded += nodes as u64;
        if is_awaited && nodes > 0 {
            self.publishers.entry(receipt).or_default().waits += nodes;
        }
    }
}

// Ordering marks in the message stream from one node to others. Every message that arrives before a mark was
// published before it.
//
// Two nodes that receive the same mark can split the sender's messages at that point without gaps or
// duplicates.

/// The topic of ordering marks, the special messages that mark a cut-over point in the message stream between
/// nodes. Marks are not matched against subscribers' filters.
const TOPIC: &str = "$phalanx/mark";

impl Exchange {
    /// Queues a marker message for each of `nodes`. It arrives after every message that was published on this
    /// node so far. If this node is in `nodes`, its own marker is appended to `deliveries`. Returns `false`
    /// and queues nothing if any of the nodes is unreachable.
    pub fn mark(&mut self, mark: Bytes, nodes: &[NodeId], deliveries: &mut Vec<Delivery>) -> bool {
        let Ok(topic) = TopicName::new(TOPIC) else { return false };
        let message = Arc::new(Message::new(topic, mark));
        let can_get = |node: &NodeId| {
            *node == self.me.node || self.peers.get(node).is_some_and(crate::peer::Peer::is_available)
        };
        if !nodes.iter().all(can_get) {
            return false;
        }
        for node in nodes {
            match self.peers.get_mut(node) {
                Some(peer) => peer.outbox.push(message.clone(), Receipt(self.receipts), false),
                None => deliveries.push(delivery(message.clone())),
            }
        }
        true
    }

    /// Returns the node that sent the messages delivered by the last
    /// [`handle_question`](Self::handle_question).
    #[must_use]
    pub fn last_sender(&self) -> Option<&NodeId> {
        self.last_sender.as_ref()
    }
}

fn is_mark(message: &Message) -> bool {
    message.topic.as_str() == TOPIC
}

fn delivery(message: Arc<Message>) -> Delivery {
    Delivery { to: SubscriberId::MARKS, qos: message.qos, message, ids: Vec::new(), retain: false }
}

// Peer membership, and the requests and responses between control nodes.

/// The number of deliveries to subscribers after which this node stops processing a peer's request. The peer
/// then resends the remaining messages.
///
/// The limit is needed because one request can hold thousands of messages, each for thousands of subscribers.
/// A message is always processed completely, so the last one can exceed the limit.
const DELIVERIES_MAX: usize = 64 << 10;

/// The number of removed peers whose received sequence numbers are remembered.
const REMOVED_PEERS_MAX: usize = 256;

impl Exchange {
    /// Updates the membership. `known` lists all control nodes including this one, and `live` those that are
    /// alive. The routes of a node that is no longer in `known` are dropped.
    pub fn handle_peers(&mut self, now: Now, known: &[Boot], live: &[NodeId]) {
        self.retained.handle_peers(now, known, live);
        self.shares.handle_peers(now, known, live);
        let gone = self.peers.values().filter(|peer| !known.contains(&peer.boot));
        for node in gone.map(|peer| peer.boot.node.clone()).collect::<Vec<_>>() {
            self.remove_peer(now, &node);
        }
        for boot in known {
            self.add_peer(now, boot);
        }
        for peer in self.peers.values_mut() {
            peer.is_live = live.contains(&peer.boot.node);
            if !peer.is_live {
                let (publishers, settled) = (&mut self.publishers, &mut self.settled);
                peer.outbox.release_receipts(|receipt| settle(publishers, settled, receipt));
            }
        }
        self.settle_retained();
        self.settle_subscribers(now);
    }

    /// Returns the next request to send. At most one request per node is in flight.
    pub fn poll_question(&mut self, now: Now) -> Option<Question> {
        self.take_changes();
        let (me, log, subscriptions) = (&self.me, &self.log, &self.subscriptions);
        self.peers.values_mut().find_map(|peer| {
            peer.pull_retained(&mut self.retained);
            let body = peer.next_request(now, me, log, subscriptions)?;
            Some(Question { to: peer.boot.node.clone(), body })
        })
    }

    /// Handles the outcome of the request that was sent to `from`.
    pub fn handle_answer(&mut self, now: Now, from: &NodeId, answer: &Answer) {
        let Some(peer) = self.peers.get_mut(from) else { return };
        let (publishers, settled) = (&mut self.publishers, &mut self.settled);
        let resolved = peer
            .handle_answer(now, answer, &mut self.topic_log, |receipt| settle(publishers, settled, receipt));
        if let Some((doubt, report)) = resolved {
            self.resolve_doubt(now, doubt, &report);
        }

        self.settle_retained();
        self.settle_subscribers(now);
    }

    /// Handles a request from another control node and appends the deliveries for local subscribers to
    /// `deliveries`. Returns the response, which acknowledges the delivered messages, or `None` if the
    /// request is malformed or in a newer format.
    pub fn handle_question(
        &mut self,
        now: Now,
        body: &Bytes,
        deliveries: &mut Vec<Delivery>,
    ) -> Option<Bytes> {
        let (request, wants_report) = wire::decode_request(body)?;
        let boot = self.me.generation;
        // The sender may be unknown here, because one of the two nodes can have outdated membership.
        let peer = self.peers.get_mut(&request.from.node).filter(|peer| peer.boot == request.from);
        let is_known = request.to == boot && peer.is_some_and(|peer| peer.accept_request(now, &request));
        if !is_known {
            let response = SyncResponse { boot, is_known, routes_match: false, acked: 0 };
            return Some(wire::encode(&response));
        }

        let from = &request.from.node;
        if self.peers.get(from).is_some_and(|peer| peer.doubt.dropped_since.is_some()) {
            self.retained.note_outage(now);
        }
        for message in request.retained {
            self.retained.handle_message(now, from, message);
        }
        self.settle_subscribers(now);
        let routes_match = request.routes.as_ref().is_none_or(|update| self.apply_route_update(from, update));
        let peer = self.peers.get_mut(from)?;
        // A node that sends this request supports topics.
        peer.is_supported = true;
        let version = self.retained.version();
        if request.routes.is_some_and(|update| !update.added.is_empty()) {
            peer.retained_wanted = version;
        }
        for (at, sent) in (0..).zip(request.messages) {
            // The sender resends the remaining messages.
            if deliveries.len() > DELIVERIES_MAX {
                break;
            }
            let number = request.first.saturating_add(at);
            if !peer.accept_message(number) {
                continue;
            }
            let message = sent.message(now, body);
            match message.filter(|message| message.expires_at.is_none_or(|at| at > now.at)) {
                Some(message) if is_mark(&message) => {
                    deliveries.push(delivery(Arc::new(message)));
                }
                Some(message) => {
                    self.counters.received += 1;
                    self.retained.handle_forwarded(now, from, &message);
                    self.subscriptions.deliver(None, &Arc::new(message), deliveries);
                }
                None => {}
            }
        }
        let response = SyncResponse { boot, is_known, routes_match, acked: peer.last_received() };
        let response = (response, self.retained.replicated_version(&request.from), version);
        let response = if wants_report {
            wire::encode(&(response, self.topic_log.report(now.at, peer.outbox.complete_since())))
        } else {
            wire::encode(&response)
        };

        if self.last_sender.as_ref() != Some(&request.from.node) {
            self.last_sender = Some(request.from.node);
        }
        Some(response)
    }

    /// Ends the wait for each new subscription that all peers have learned of, or whose wait has timed out.
    /// Also removes from the log the route changes that all peers have received.
    fn settle_subscribers(&mut self, now: Now) {
        self.peers.values_mut().for_each(|peer| peer.pass_barriers(&self.retained));
        let available = self.peers.values().filter(|peer| peer.is_available());
        let known = available.map(|peer| peer.subscribed_until().unwrap_or(0)).min();
        let known = known.unwrap_or_else(|| self.log.end());
        self.log.truncate_before(known);

        while let Some((end, receipt, since)) = self
            .subscribers
            .pop_front_if(|(end, _, since)| *end <= known || *since + PROPAGATION_TIMEOUT <= now.at)
        {
            self.note_unrouted(end, since);
            self.settled.push_back(receipt);
        }
    }

    fn apply_route_update(&mut self, from: &NodeId, update: &RouteUpdate) -> bool {
        let Some(peer) = self.peers.get(from) else { return false };
        let index = peer.index;
        if planted!("stale-routes")
            && update.is_reset
            && self.routes.checksum(index) != RouteChecksum::default()
        {
            self.routes.set_forward_all(index, false);
            return true;
        }
        if update.is_reset {
            self.routes.remove(index);
        }
        let (added, removed) = (wire::unpack(&update.added), wire::unpack(&update.removed));
        self.routes.change(index, &added, &removed, &update.shapes);
        let is_in_sync =
            planted!("stale-routes") || !update.is_partial && self.routes.checksum(index) == update.checksum;
        // Forward every message to the peer until its routes are in sync.
        self.routes.set_forward_all(index, !is_in_sync);
        update.is_partial || is_in_sync
    }

    /// Adds the control node process `boot` as a peer, unless it is this node or is already a peer.
    fn add_peer(&mut self, now: Now, boot: &Boot) {
        if boot.node == self.me.node || self.peers.contains_key(&boot.node) {
            return;
        }
        let free = (0..=u8::MAX).map(PeerIndex).find(|index| !self.nodes_by_index.contains_key(index));
        // A cluster never has more control nodes than there are peer indexes.
        let Some(index) = free else { return };
        self.last_epoch += 1;
        self.nodes_by_index.insert(index, boot.node.clone());

        let outbox = Outbox::new(now.at, !self.topic_log.is_empty());
        let mut peer =
            Peer::new(boot.clone(), index, self.last_epoch, outbox, Received::nothing(self.started_at));
        peer.retained_wanted = self.unconfirmed.back().map_or(0, |(version, _)| *version);
        if let Some(at) = self.removed_peers.iter().position(|removed| removed.boot == *boot)
            && let Some(removed) = self.removed_peers.remove(at)
        {
            peer.received = removed.received;
            peer.doubt = Doubt::unrouted(removed.unrouted_since);
        }

        self.peers.insert(boot.node.clone(), peer);
        // The peer's routes are not known yet, so forward every message to it.
        self.routes.set_forward_all(index, true);
    }

    fn remove_peer(&mut self, now: Now, node: &NodeId) {
        let Some(mut peer) = self.peers.remove(node) else { return };
        self.nodes_by_index.remove(&peer.index);
        if !planted!("stale-routes") {
            self.routes.remove(peer.index);
        }

        let (publishers, settled) = (&mut self.publishers, &mut self.settled);
        peer.outbox.clear(now.at, &mut self.topic_log, |receipt| settle(publishers, settled, receipt));
        self.counters.lost += peer.lost();

        // A peer that lacks routes is usually dead, so that doubt matters only if the peer returns.
        let doubt = peer.remaining_doubt();
        if let Some(since) = doubt.dropped_since {
            self.resolve_doubt(now, Doubt::dropped(since), &GapReport::unknown());
        }

        if self.removed_peers.len() == REMOVED_PEERS_MAX {
            self.removed_peers.pop_front();
        }
        let unrouted_since = doubt.unrouted_since.unwrap_or(now.at);
        self.removed_peers.push_back(RemovedPeer {
            boot: peer.boot,
            received: peer.received,
            unrouted_since,
        });
    }

    /// Returns the route checksum of each live peer, for status reports.
    fn peer_checksums(&self) -> impl Iterator<Item = RouteChecksum> {
        self.peers.values().filter(|peer| peer.is_live).map(|peer| self.routes.checksum(peer.index))
    }
}

/// Decrements the number of confirmations that a publish receipt waits for, and settles the receipt at zero.
fn settle(publishers: &mut SortedMap<Receipt, Pending>, settled: &mut VecDeque<Receipt>, receipt: Receipt) {
    if let Some(pending) = publishers.get_mut(&receipt) {
        pending.waits -= 1;
        if pending.waits == 0 {
            publishers.remove(&receipt);
            settled.push_back(receipt);
        }
    }
}

// Shared subscriptions, such as `$share/workers/plant/#`.
impl Exchange {
    /// Returns whether the cluster's limits allow a subscription to `filter`. Only a shared subscription that
    /// creates a new group can exceed the limits.
    #[must_use]
    pub fn has_room_for(&self, filter: &Filter) -> bool {
        filter.shared().is_none_or(|topics| self.shares.allows_group(filter, &topics))
    }

    /// Sets how many more messages a subscriber can accept now from its shared subscriptions. `None`, the
    /// initial value, means that the subscriber is disconnected. Call this whenever that capacity changes.
    /// [`poll_shared`](Self::poll_shared) never hands out more messages than the last value allows.
    pub fn set_room(&mut self, now: Now, subscriber: SubscriberId, capacity: Option<usize>) {
        let capacity = capacity.map(|capacity| u32::try_from(capacity).unwrap_or(u32::MAX));
        self.shares.set_capacity(now, subscriber, capacity);
    }

    /// Sets whether a subscriber is denied read access to a share group's topics. A denied subscriber stays
    /// in the group but receives nothing.
    pub fn bar(&mut self, now: Now, subscriber: SubscriberId, group: &Filter, is_barred: bool) {
        self.shares.set_denied(now, subscriber, group, is_barred);
    }

    /// Returns the next message to deliver to a local member of a share group.
    pub fn poll_shared(&mut self) -> Option<Shared> {
        self.shares.poll_shared()
    }

    /// Requeues the messages that a share group member left unacknowledged when it disconnected, so that
    /// other members receive them. `messages` must be in delivery order.
    pub fn give_back(&mut self, now: Now, messages: Vec<(Filter, Arc<Message>)>) {
        self.shares.requeue(now, messages);
    }

    /// Returns the next request about share groups. These requests use a separate endpoint, which older
    /// versions lack.
    pub fn poll_share_question(&mut self, now: Now) -> Option<Question> {
        self.shares.poll_request(now)
    }

    /// Handles the outcome of the share group request that was sent to `from`.
    pub fn handle_share_answer(&mut self, now: Now, from: &NodeId, answer: &Answer) {
        self.shares.handle_response(now, from, answer);
    }

    /// Handles a share group request from another control node. Returns the response, or `None` if the
    /// request is malformed or in a newer format.
    pub fn handle_share_question(&mut self, now: Now, body: &Bytes) -> Option<Bytes> {
        self.shares.handle_request(now, body)
    }

    fn join_group(
        &mut self,
        now: Now,
        subscriber: SubscriberId,
        group: &Filter,
        options: Subscription,
    ) -> Subscribed {
        let is_new = self.shares.join(now, subscriber, group, options);
        let receipt = self.next_receipt();
        let waits = self.shares.wait_until_known(now, group, receipt);
        Subscribed { is_new, waiting: waits.then_some(receipt) }
    }

    /// Passes a message to the matching share groups, and makes `receipt` wait for the nodes that it is assigned to.
    fn share(&mut self, now: Now, levels: &Levels, message: &Arc<Message>, receipt: Receipt) {
        let nodes = self.shares.publish(now, levels, message, receipt, self.stores_for_groups(message));
        if nodes > 0 {
            self.publishers.entry(receipt).or_default().waits += nodes;
        }
    }

    /// Collects the receipts of publishes and subscribes that have finished waiting for confirmation from
    /// shared subscription groups.
    fn settle_shares(&mut self) {
        while let Some(receipt) = self.shares.poll_settled_publish() {
            settle(&mut self.publishers, &mut self.settled, receipt);
        }
        self.settled.extend(std::iter::from_fn(|| self.shares.poll_settled_subscribe()));
    }

    /// Adds the share groups to `filters` and keeps the `max` entries with the most subscribers.
    fn with_groups(&self, mut filters: Vec<(Filter, usize)>, max: usize) -> Vec<(Filter, usize)> {
        filters.extend(self.shares.sizes());
        if filters.len() > max {
            filters.shared_sort_by_key(|(_, subscribers)| Reverse(*subscribers));
            filters.truncate(max);
        }
        filters
    }
}
