//! The task that owns a control node's topic state. It receives all input through its inbox and dispatches
//! the resulting output.

use std::collections::VecDeque;
use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_base::{Boot, ClusterSeal, NodeId};
use phalanx_consensus::internal::Consensus;
use phalanx_jobs::ControlService;
use phalanx_membership::ClusterView;
use phalanx_mqtt::{ClientSettings, Contested};
use phalanx_node::internal::{Alarm, EventSink, NodeSpawn, Records, StoreWriter, control_nodes};
use phalanx_node::{Environment, Formation, WallClock};
use phalanx_topics::{
    Delivery, Exchange, Filter, Message, Now, PublishError, Qos, Receipt, Subscription, TopicName,
};
use tokio::sync::{mpsc, watch};
use tokio::task::yield_now;
use tokio::time::{Duration, Instant};

use super::batch::Batch;
use super::error::TopicPublishError;
use super::input::{Done, Input, TopicsStatus};
use super::log_throttle::LogThrottle;
use super::mqtt::{self, Broker, SessionStore};
use super::peer_client::{ClientClass, PeerClient, request_peer};
use super::readers::Readers;
use super::retained_store::RetainedStore;

/// The name of the event that reports clients competing for one client ID.
const CONTESTED: &str = "phalanx.mqtt.contested";

/// How long a publisher waits for a live control node that does not respond. It is longer than failure
/// detection takes.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);

/// How long an application's message waits while the node cannot store it. A node notices only at its next attempt
/// that its disk or its quorum is back, so an immediate refusal could report a fault that has ended.
const DEFER_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of such messages. Further ones are refused at once.
const DEFERRED_MAX: usize = 64;

/// The control node's components that the topics service uses.
#[derive(Clone)]
pub(crate) struct ServiceContext {
    pub(crate) boot: Boot,
    /// Signs data on behalf of the cluster. Only control nodes can do this.
    pub(crate) seal: Arc<dyn ClusterSeal>,
    pub(crate) environment: Environment,
    pub(crate) control: ControlService,
    /// The durable tables, which include the access rules.
    pub(crate) records: Records,
    /// The cluster state, which holds the durable MQTT sessions.
    pub(crate) state: Consensus,
    pub(crate) rule_changes: watch::Receiver<()>,
    pub(crate) mqtt_accounts: Arc<mqtt::Accounts>,
    pub(crate) mqtt_limits: ClientSettings,
    /// Whether the node accepts MQTT clients.
    pub(crate) has_listener: watch::Sender<bool>,
    /// Whether the broker refuses clients because the node has no quorum in its strict cluster.
    pub(crate) has_lost_quorum: watch::Sender<bool>,
    pub(crate) started_at: Instant,
    pub(crate) view: watch::Receiver<Arc<ClusterView>>,
    /// The control nodes that take no part in topics.
    pub(crate) without_services: watch::Receiver<SortedSet<NodeId>>,
    pub(crate) formation: watch::Receiver<Formation>,
    pub(crate) spawn: Arc<NodeSpawn>,
    pub(crate) store_writer: StoreWriter,
    pub(crate) events: EventSink,
}

impl ServiceContext {
    /// Derives the key for filter fingerprints. Only this cluster's control nodes can compute the key, and it
    /// is never sent. It stays the same when the secret is rotated, so that nodes keep recognizing each
    /// other's filters.
    fn key(&self) -> [u8; 16] {
        let seal = self.seal.lasting(b"phalanx topics 1").expect("a control node has the key of its cluster");
        let mut key = [0; 16];
        key.copy_from_slice(&blake3::derive_key("phalanx 2026 fingerprints of filters", &seal)[..16]);
        key
    }

    fn broker(&self, key: [u8; 16]) -> Broker {
        let control = self.control.clone();
        let send_request = move |to: NodeId, body: Bytes| {
            let control = control.clone();
            async move { request_peer::<ClientClass>(&control, &to, body).await }.boxed()
        };
        let (seed, has_disk) = (self.environment.entropy.bits64(), self.environment.store.is_durable());
        let mut broker = Broker::new(self.mqtt_limits.clone(), self.started_at, seed, Box::new(send_request));
        let store = SessionStore::start(
            &*self.spawn,
            &self.boot,
            self.state.clone(),
            self.records.status(),
            self.has_listener.subscribe(),
            has_disk,
        );
        broker.set_store(now(&*self.environment.wall_clock), self.boot.clone(), key, store);
        broker
    }
}

/// The topics service of a control node.
pub(super) struct Service {
    exchange: Exchange,
    readers: Readers,
    broker: Broker,
    has_lost_quorum: watch::Sender<bool>,
    boot: Boot,
    events: EventSink,
    input: mpsc::Receiver<Input>,
    view: watch::Receiver<Arc<ClusterView>>,
    without_services: watch::Receiver<SortedSet<NodeId>>,
    wall_clock: Arc<dyn WallClock>,
    retained_store: RetainedStore,
    peer_client: PeerClient,
    /// The application requests that are waiting for other control nodes to confirm them, each with its
    /// deadline. The keys are issued in increasing order, so the first entry expires first.
    waiting: SortedMap<Receipt, (Done, Instant)>,
    /// The unpublished messages that wait until the node can store them, in order, each with its deadline.
    deferred: VecDeque<(Message, Done, Instant)>,
    deliveries: Vec<Delivery>,
    /// The requests that are waiting for other nodes' retained messages.
    early: Vec<Input>,
    /// Throttles warnings about messages that could not be retained.
    not_retained: LogThrottle,
    is_stopped: bool,
}

impl Service {
    pub(super) fn new(context: ServiceContext, input: mpsc::Receiver<Input>) -> Self {
        let key = context.key();
        let broker = context.broker(key);
        let has_lost_quorum = context.has_lost_quorum.clone();
        let ServiceContext {
            boot, environment, control, view, without_services, store_writer, events, ..
        } = context;
        let wall_clock = environment.wall_clock.clone();
        let now = now(&*wall_clock);
        let mut exchange = Exchange::new(now, boot.clone(), key, environment.entropy.bits64());
        let retained_store =
            RetainedStore::restore(now, &mut exchange, environment.store.as_ref(), store_writer);
        Self {
            exchange,
            readers: Readers::default(),
            broker,
            has_lost_quorum,
            boot,
            events,
            input,
            view,
            without_services,
            wall_clock,
            retained_store,
            peer_client: PeerClient::new(control),
            waiting: SortedMap::new(),
            deferred: VecDeque::new(),
            deliveries: Vec::new(),
            early: Vec::new(),
            not_retained: LogThrottle::default(),
            is_stopped: false,
        }
    }

    /// Runs the service until the node stops.
    pub(super) async fn run(mut self) {
        self.handle_view();
        // The first completion has the stored sessions, which any CONNECT may need.
        let stored = self.broker.next_completion().await;
        self.broker.handle_completion(self.now(), &mut self.exchange, stored);
        let (mut batch, mut alarm) = (Batch::default(), Alarm::default());
        let mut now = self.now();
        while !self.is_stopped {
            let next = self.dispatch_output(now);
            let has_more = !batch.is_empty() || next.is_some_and(|at| at.into_std() <= now.at);
            if has_more || batch.is_turn_over() {
                batch.begin_turn();
                // Let the socket readers run, and let the runtime poll which sockets are writable.
                yield_now().await;
            }
            tokio::select! {
                biased;
                changed = self.view.changed() => match changed {
                    Ok(()) => self.handle_view(),
                    // The node has left its cluster.
                    Err(_) => {
                        let now = self.now();
                        return self.retained_store.store(now, &self.exchange);
                    }
                },
                Ok(()) = self.without_services.changed() => self.handle_view(),
                Some(response) = self.peer_client.next() => response.apply(self.now(), &mut self.exchange),
                // Handle completed writes before new input. Otherwise a client with a pending write would
                // starve while other clients publish.
                completion = self.broker.next_completion() => {
                    self.broker.handle_completion(self.now(), &mut self.exchange, completion);
                    if batch.is_empty() {
                        // Take new input too, so that fast readers cannot starve it.
                        let _ = batch.fill(&mut self.input).now_or_never();
                    }
                }
                is_open = batch.fill(&mut self.input), if batch.is_empty() => {
                    if !is_open {
                        return;
                    }
                }
                () = ready(()), if has_more => {}
                () = alarm.wait(next) => {}
            }
            now = self.now();
            self.broker.tick(now, &mut self.exchange);
            self.broker.set_store_failing(self.retained_store.is_failing());
            while !self.is_stopped
                && let Some(input) = batch.next()
            {
                self.handle(now, input);
            }
        }
    }

    fn now(&self) -> Now {
        now(&*self.wall_clock)
    }

    fn handle_view(&mut self) {
        let view = self.view.borrow_and_update().clone();
        let without_services = self.without_services.borrow_and_update().clone();
        let (mut known, mut live) = control_nodes(&view);
        known.retain(|boot| !without_services.contains(&boot.node));
        live.retain(|node| !without_services.contains(node));

        let now = self.now();
        self.broker.tick(now, &mut self.exchange);
        self.exchange.handle_peers(now, &known, &live);
        self.broker.handle_peers(
            now,
            &mut self.exchange,
            &self.boot,
            &live_boots(known, &live),
            view.majority,
        );
    }

    fn handle(&mut self, now: Now, input: Input) {
        match input {
            Input::Subscribe { id, filter, queue, done } => {
                // The highest QoS, so that messages are delivered with the QoS that they were published with.
                let options = Subscription { qos: Qos::ExactlyOnce, ..Subscription::default() };
                let waiting = self.exchange.subscribe(now, id, &filter, options).waiting;
                self.readers.add(now, id, filter, queue);
                self.wait_for(waiting, done);
            }
            Input::CatchUp(id) if self.exchange.knows_retained() => {
                // Deliver newly arrived retained messages before the catch-up, or the subscriber would
                // receive them twice.
                self.deliver_retained(now);
                self.readers.catch_up(now, &self.exchange, id);
            }
            Input::Unsubscribe(id) => {
                self.exchange.remove_subscriber(id);
                self.readers.remove(id);
            }
            Input::Publish(message, done) => self.publish(now, message, done),
            Input::PeerRequest(body, reply) => {
                let answer = self.exchange.handle_question(now, &body, &mut self.deliveries);
                // Deliver before replying, because the reply confirms that the subscribers have the messages.
                if let Some(sender) = self.exchange.last_sender() {
                    self.broker.deliver_from(now, sender, &mut self.deliveries);
                }
                self.readers.deliver(&mut self.deliveries);
                let _ = reply.send(answer);
            }
            Input::ShareRequest(body, reply) => {
                let _ = reply.send(self.exchange.handle_share_question(now, &body));
            }
            Input::Retained { filter, after, reply } if self.exchange.knows_retained() => {
                let _ = reply.send(page(now, &self.exchange, &filter, after));
            }
            Input::CatchUp(_) | Input::Retained { .. } => self.early.push(input),
            Input::Status { filters_max, reply } => {
                let filters = self.exchange.filters(filters_max).into_iter().collect();
                let (exchange, missed) = (self.exchange.status(), self.readers.missed());
                let clients = self.broker.status(now);
                let _ = reply.send(TopicsStatus { exchange, filters, missed, clients });
            }
            Input::Mqtt(input) => {
                self.broker.handle(now, &mut self.exchange, input);
                self.deliver_from_clients();
            }
            Input::Store(stored) => {
                self.retained_store.store(now, &self.exchange);
                let _ = stored.send(());
            }
            Input::End(stored) => {
                self.retained_store.store(now, &self.exchange);
                self.is_stopped = true;
                let _ = stored.send(());
            }
        }
    }

    fn publish(&mut self, now: Now, message: Message, done: Option<Done>) {
        let Some(done) = done else {
            if let Err(error) = self.try_publish(now, message) {
                tracing::debug!(%error, "cannot publish a QoS 0 message");
            }
            return;
        };
        let published = match self.deferred.iter().any(|(earlier, ..)| earlier.topic == message.topic) {
            true => Err(PublishError::NotDurable),
            false => self.try_publish(now, message.clone()),
        };
        match published {
            Ok(waiting) => self.wait_for(waiting, done),
            Err(PublishError::NotDurable) if self.deferred.len() < DEFERRED_MAX => {
                self.deferred.push_back((message, done, Instant::from_std(now.at) + DEFER_TIMEOUT));
            }
            Err(error) => drop(done.send(Err(error.into()))),
        }
    }

    /// Publishes the deferred messages that the node can store now, and refuses those whose deadline has passed.
    fn publish_deferred(&mut self, now: Now) {
        while let Some((message, done, until)) = self.deferred.pop_front() {
            match self.try_publish(now, message.clone()) {
                Ok(waiting) => self.wait_for(waiting, done),
                Err(PublishError::NotDurable) if now.at < until.into_std() => {
                    return self.deferred.push_front((message, done, until));
                }
                Err(error) => drop(done.send(Err(error.into()))),
            }
        }
    }

    fn try_publish(&mut self, now: Now, message: Message) -> Result<Option<Receipt>, PublishError> {
        let published = self.broker.publish(now, &mut self.exchange, message, &mut self.deliveries);
        self.deliver(now);
        published
    }

    /// Passes all pending deliveries to MQTT clients and applications.
    fn deliver(&mut self, now: Now) {
        self.broker.deliver(now, &mut self.deliveries);
        self.readers.deliver(&mut self.deliveries);
    }

    /// Delivers the messages that MQTT clients have published to applications.
    fn deliver_from_clients(&mut self) {
        while let Some(delivery) = self.broker.poll_delivery() {
            self.deliveries.push(delivery);
        }
        self.readers.deliver(&mut self.deliveries);
    }

    /// Notifies `done` once the other control nodes have acknowledged the operation that `receipt` stands
    /// for, or immediately if there is no receipt.
    fn wait_for(&mut self, receipt: Option<Receipt>, done: Done) {
        match receipt {
            Some(receipt) => {
                self.waiting.insert(receipt, (done, Instant::now() + CONFIRM_TIMEOUT));
            }
            None => {
                let _ = done.send(Ok(()));
            }
        }
    }

    /// Takes the retained messages that have arrived from other nodes, and delivers them to the clients that
    /// subscribed recently.
    fn deliver_retained(&mut self, now: Now) {
        while let Some(message) = self.exchange.poll_retained() {
            self.readers.handle_retained(now, &message);
            self.broker.handle_retained(now, &self.exchange, &message);
        }
        while let Some(correction) = self.exchange.poll_backfill(now) {
            self.readers.backfill(&correction);
            self.broker.backfill(now, &self.exchange, &correction);
        }
    }

    /// Notifies the subscribers that may have missed messages of other nodes.
    fn report_missed(&mut self, now: Now) {
        while let Some(missed) = self.exchange.poll_missed() {
            self.readers.handle_missed(missed);
            self.broker.handle_missed(now, &mut self.exchange, missed);
        }
    }

    /// Logs a warning and emits an event for each MQTT client ID that several clients use at once, so that
    /// they keep disconnecting each other.
    fn report_contested(&mut self) {
        while let Some(Contested { client, addresses: [one, other], .. }) = self.broker.poll_contested() {
            tracing::warn!(client = %client.escape_debug(), %one, %other, "several MQTT clients use the same client ID and keep disconnecting each other; give \
                 each its own ID");
            let payload = serde_json::json!({ "client": client, "addresses": [one, other] }).to_string();
            (self.events)(self.boot.node.clone(), CONTESTED.to_owned(), payload.into());
        }
    }

    fn report_not_retained(&mut self) {
        if let Some((topic, error)) = self.exchange.poll_not_retained()
            && let Some(count) = self.not_retained.record()
        {
            tracing::warn!(%topic, count, "cannot retain a message, so the topic has no retained message now: {error}");
        }
    }

    /// Handles timers and dispatches all pending output. Returns the next deadline.
    fn dispatch_output(&mut self, now: Now) -> Option<Instant> {
        if self.exchange.poll_timeout().is_some_and(|at| at <= now.at) {
            self.exchange.handle_timeout(now);
        }
        self.publish_deferred(now);
        self.report_missed(now);
        self.deliver_retained(now);
        if !self.early.is_empty() && self.exchange.knows_retained() {
            for input in std::mem::take(&mut self.early) {
                self.handle(now, input);
            }
        }
        while let Some(receipt) = self.exchange.poll_settled() {
            if let Some((done, _)) = self.waiting.remove(&receipt) {
                let _ = done.send(Ok(()));
            } else {
                self.broker.settled(now, receipt);
            }
        }
        while let Some(first) = self.waiting.first_entry().filter(|first| first.get().1.into_std() <= now.at)
        {
            let (receipt, (done, _)) = first.remove_entry();
            self.exchange.withdraw(now, receipt);
            let _ = done.send(Err(TopicPublishError::Unconfirmed));
        }
        // Flush the broker after the steps above, because it sends their results. Flushing can in turn
        // produce work for the steps below.
        let clients = self.broker.flush(now, &mut self.exchange);
        if *self.has_lost_quorum.borrow() != self.broker.has_lost_quorum() {
            self.has_lost_quorum.send_replace(self.broker.has_lost_quorum());
        }
        self.deliver_from_clients();
        self.report_not_retained();
        self.report_contested();
        self.peer_client.send_all(now, &mut self.exchange);
        let timeout = self.exchange.poll_timeout().map(Instant::from_std);
        let confirmation = self.waiting.first_key_value().map(|(_, (_, until))| *until);
        let catch_up = self.readers.expire(now).map(Instant::from_std);
        let retained_store = self.retained_store.store_if_due(now, &self.exchange);
        let deferred = self.deferred.front().map(|(.., until)| *until);
        [timeout, confirmation, deferred, clients, catch_up, retained_store].into_iter().flatten().min()
    }
}

/// Returns the entries of `known` whose nodes are in `live`.
fn live_boots(known: Vec<Boot>, live: &[NodeId]) -> Vec<Boot> {
    known.into_iter().filter(|boot| live.contains(&boot.node)).collect()
}

fn now(wall_clock: &dyn WallClock) -> Now {
    Now { at: Instant::now().into_std(), unix_ms: wall_clock.unix_ms() }
}

/// The maximum size in bytes of a page of retained messages, unless its only message is larger.
const PAGE_BYTES_MAX: usize = 512 << 10;

/// The maximum number of retained messages per page.
const PAGE_MAX: usize = 1_000;

/// Returns the next page of retained messages that match `filter`, starting after the topic `after`.
pub(super) fn page(
    now: Now,
    exchange: &Exchange,
    filter: &Filter,
    mut after: Option<TopicName>,
) -> Vec<Arc<Message>> {
    let (mut page, mut bytes) = (Vec::new(), 0);
    while page.len() < PAGE_MAX
        && let Some(message) = exchange.next_retained(now, filter, after.as_ref())
        && (page.is_empty() || bytes + message.bytes() <= PAGE_BYTES_MAX)
    {
        bytes += message.bytes();
        after = Some(message.topic.clone());
        page.push(message);
    }
    page
}
