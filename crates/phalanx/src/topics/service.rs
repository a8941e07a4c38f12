//! The task that owns a control node's topic state. It receives all input through its inbox and dispatches
//! the resulting output.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use phalanx_base::{Boot, ClusterSeal, Entropy, NodeId};
use phalanx_jobs::{ClientQuestions, ControlService};
use phalanx_membership::ClusterView;
use phalanx_mqtt::Contested;
use phalanx_topics::{Delivery, Exchange, Message, Now, Qos, Receipt, SubscriberId, Subscription};
use tokio::sync::{mpsc, watch};
use tokio::task::yield_now;
use tokio::time::{Duration, Instant};

use super::asking::{Asking, ask};
use super::batch::Batch;
use super::error::TopicPublishError;
use super::input::{Done, Input, TopicsStatus};
use super::keeping::Keeping;
use super::mqtt::{self, Door};
use super::page::page;
use super::readers::Readers;
use super::seldom::Seldom;
use crate::event::event_log::EventLog;
use crate::event::events::ClusterEvent;
use crate::runtime::environment::{Environment, WallClock};
use crate::runtime::spawn::NodeSpawn;
use crate::runtime::storing::Storing;
use crate::runtime::timer::Alarm;
use crate::shared::cluster::control_nodes;
use crate::shared::metadata::MetadataHandle;

/// The name of the event that reports clients competing for one client ID.
const CONTESTED: &str = "phalanx.mqtt.contested";

/// How long a publisher waits for a live control node that does not respond. It is longer than failure
/// detection takes.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(10);

/// The control node's components that the topics service uses.
#[derive(Clone)]
pub(crate) struct Parts {
    pub(crate) boot: Boot,
    /// The cluster's signer, which only its control nodes have.
    pub(crate) seal: Arc<dyn ClusterSeal>,
    pub(crate) environment: Environment,
    pub(crate) control: ControlService,
    /// The cluster metadata, which includes the access rules.
    pub(crate) metadata: MetadataHandle,
    pub(crate) view: watch::Receiver<Arc<ClusterView>>,
    pub(crate) spawn: Arc<NodeSpawn>,
    pub(crate) storing: Storing,
    pub(crate) log: EventLog,
}

impl Parts {
    /// Derives the key for filter fingerprints, which only this cluster's control nodes can compute. It is
    /// never sent, and survives secret rotation so that nodes keep recognizing each other's filters.
    fn key(&self) -> [u8; 16] {
        let seal = self.seal.lasting(b"phalanx topics 1").expect("a control node has the key of its cluster");
        let mut key = [0; 16];
        key.copy_from_slice(&blake3::derive_key("phalanx 2026 fingerprints of filters", &seal)[..16]);
        key
    }
}

/// The topics service of a control node.
pub(super) struct Service {
    exchange: Exchange,
    readers: Readers,
    /// The MQTT broker, created when the first client connects here or on another node.
    door: Option<Door>,
    boot: Boot,
    control: ControlService,
    log: EventLog,
    input: mpsc::Receiver<Input>,
    view: watch::Receiver<Arc<ClusterView>>,
    wall_clock: Arc<dyn WallClock>,
    entropy: Arc<dyn Entropy>,
    keeping: Keeping,
    asking: Asking,
    /// The applications waiting for other control nodes' confirmation, with their deadlines. Receipts
    /// increase over time, so the first entry expires first.
    waiting: BTreeMap<Receipt, (Done, Instant)>,
    deliveries: Vec<Delivery>,
    /// The subscribers that are waiting for other nodes' retained messages.
    early: Vec<SubscriberId>,
    /// Throttles warnings about MQTT clients' messages that could not be retained.
    not_retained: Seldom,
    is_over: bool,
}

impl Service {
    pub(super) fn new(parts: Parts, input: mpsc::Receiver<Input>) -> Self {
        let key = parts.key();
        let Parts { boot, environment, control, view, storing, log, .. } = parts;
        let wall_clock = environment.wall_clock.clone();
        let now = now(&*wall_clock);
        let mut exchange = Exchange::new(now, boot.clone(), key, environment.entropy.bits64());
        let keeping = Keeping::restore(now, &mut exchange, environment.store.as_ref(), storing);
        Self {
            exchange,
            readers: Readers::default(),
            door: None,
            boot,
            control: control.clone(),
            log,
            input,
            view,
            wall_clock,
            entropy: environment.entropy,
            keeping,
            asking: Asking::new(control),
            waiting: BTreeMap::new(),
            deliveries: Vec::new(),
            early: Vec::new(),
            not_retained: Seldom::default(),
            is_over: false,
        }
    }

    /// Runs the service until the node stops.
    pub(super) async fn run(mut self) {
        self.handle_view();
        let (mut batch, mut alarm) = (Batch::default(), Alarm::new());
        let mut now = self.now();
        while !self.is_over {
            let next = self.hand_over(now);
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
                        return self.keeping.store(now, &self.exchange);
                    }
                },
                Some(heard) = self.asking.next() => heard.tell(self.now(), &mut self.exchange),
                // Handle completions before new input, or a client whose write once had to wait would starve
                // while others publish.
                news = next_news(self.door.as_mut()) => {
                    let now = self.now();
                    if let Some(door) = &mut self.door {
                        door.handle_news(now, &mut self.exchange, news);
                    }
                    if batch.is_empty() {
                        // Take new input too, so that fast readers cannot starve it.
                        let _ = batch.fill(&mut self.input).now_or_never();
                    }
                }
                may_come = batch.fill(&mut self.input), if batch.is_empty() => {
                    if !may_come {
                        return;
                    }
                }
                () = ready(()), if has_more => {}
                () = alarm.rings(next) => {}
            }
            now = self.now();
            while !self.is_over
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
        let (known, live) = control_nodes(&view);
        let now = self.now();
        self.exchange.handle_peers(now, &known, &live);
        if let Some(door) = &mut self.door {
            door.handle_peers(now, &mut self.exchange, &self.boot, &live_boots(known, &live), view.majority);
        }
    }

    /// Returns the MQTT broker, creating it on first use.
    fn door(&mut self) -> &mut Door {
        self.door.get_or_insert_with(|| {
            let control = self.control.clone();
            let ask = move |to: NodeId, body: Bytes| {
                let control = control.clone();
                async move { ask::<ClientQuestions>(&control, &to, body).await }.boxed()
            };
            let mut door = Door::new(self.entropy.bits64(), Box::new(ask));
            let view = self.view.borrow().clone();
            let (known, live) = control_nodes(&view);
            let now = now(&*self.wall_clock);
            let live = live_boots(known, &live);
            door.handle_peers(now, &mut self.exchange, &self.boot, &live, view.majority);
            door
        })
    }

    fn handle(&mut self, now: Now, input: Input) {
        match input {
            Input::Subscribe { who, filter, queue, done } => {
                // The highest QoS, so that messages are delivered with the QoS that they were published with.
                let how = Subscription { qos: Qos::ExactlyOnce, ..Subscription::default() };
                let waiting = self.exchange.subscribe(now, who, &filter, how).waiting;
                self.readers.add(who, filter, queue);
                self.wait_for(waiting, done);
            }
            Input::CatchUp(who) if self.exchange.knows_retained() => {
                // Otherwise the subscriber would receive a just-arrived retained message twice.
                self.hear_retained(now);
                self.readers.catch_up(now, &self.exchange, who);
            }
            Input::CatchUp(who) => self.early.push(who),
            Input::Unsubscribe(who) => {
                self.exchange.remove_subscriber(who);
                self.readers.remove(who);
            }
            Input::Publish(message, done) => self.publish(now, message, done),
            Input::Question(body, reply) => {
                let answer = self.exchange.handle_question(now, &body, &mut self.deliveries);
                // Deliver before replying, because the reply confirms that the subscribers have the messages.
                if let (Some(door), Some(sender)) = (&mut self.door, self.exchange.last_sender()) {
                    door.deliver_from(now, sender, &mut self.deliveries);
                }
                self.readers.deliver(&mut self.deliveries);
                let _ = reply.send(answer);
            }
            Input::ShareQuestion(body, reply) => {
                let _ = reply.send(self.exchange.handle_share_question(now, &body));
            }
            Input::Retained { filter, after, reply } => {
                let _ = reply.send(page(now, &self.exchange, &filter, after));
            }
            Input::Status { filters_max, reply } => {
                let filters = self.exchange.filters(filters_max).into_iter().collect();
                let (exchange, missed) = (self.exchange.status(), self.readers.missed());
                let clients = self.door.as_ref().map(Door::status).unwrap_or_default();
                let _ = reply.send(TopicsStatus { exchange, filters, missed, clients });
            }
            Input::Mqtt(input) => {
                self.door();
                if let Some(door) = &mut self.door {
                    door.handle(now, &mut self.exchange, input);
                }
                self.deliver_from_clients();
            }
            Input::Store(stored) => {
                self.keeping.store(now, &self.exchange);
                let _ = stored.send(());
            }
            Input::End(stored) => {
                self.keeping.store(now, &self.exchange);
                self.is_over = true;
                let _ = stored.send(());
            }
        }
    }

    fn publish(&mut self, now: Now, message: Message, done: Option<Done>) {
        // Clear any error from an MQTT client's message first, so that it is not attributed to this
        // publisher.
        self.tell_not_retained();
        let published = self.exchange.publish(now, None, message, &mut self.deliveries);
        self.deliver(now);
        let published = match self.exchange.poll_not_retained() {
            Some((_, error)) => Err(TopicPublishError::NotRetained { reason: error.to_string() }),
            None => published.map_err(TopicPublishError::from),
        };
        match (published, done) {
            (Ok(waiting), Some(done)) => self.wait_for(waiting, done),
            (Err(error), Some(done)) => {
                let _ = done.send(Err(error));
            }
            (Ok(_), None) => {}
            (Err(error), None) => tracing::debug!(%error, "cannot publish a QoS 0 message"),
        }
    }

    /// Passes all pending deliveries to MQTT clients and applications.
    fn deliver(&mut self, now: Now) {
        if let Some(door) = &mut self.door {
            door.deliver(now, &mut self.deliveries);
        }
        self.readers.deliver(&mut self.deliveries);
    }

    /// Delivers the messages that MQTT clients have published to applications.
    fn deliver_from_clients(&mut self) {
        while let Some(delivery) = self.door.as_mut().and_then(Door::poll_delivery) {
            self.deliveries.push(delivery);
        }
        self.readers.deliver(&mut self.deliveries);
    }

    /// Notifies `done` once the other nodes have confirmed `receipt`, or immediately if there is none.
    fn wait_for(&mut self, receipt: Option<Receipt>, done: Done) {
        match receipt {
            Some(receipt) => {
                self.waiting.insert(receipt, (done, Instant::now() + CONFIRMED_WITHIN));
            }
            None => {
                let _ = done.send(Ok(()));
            }
        }
    }

    /// Delivers retained messages that have arrived from other nodes to recent subscribers.
    fn hear_retained(&mut self, now: Now) {
        while let Some(message) = self.exchange.poll_retained() {
            self.readers.hear_retained(now, &message);
            if let Some(door) = &mut self.door {
                door.hear_retained(now, &self.exchange, &message);
            }
        }
    }

    /// Logs a warning and emits an event for each client ID that several clients compete for.
    fn tell_contested(&mut self) {
        while let Some(Contested { client, addresses: [one, other], .. }) =
            self.door.as_mut().and_then(Door::poll_contested)
        {
            tracing::warn!(client = %client.escape_debug(), %one, %other, "several MQTT clients use the same client ID and keep disconnecting each other; give \
                 each its own ID");
            let payload = serde_json::json!({ "client": client, "addresses": [one, other] }).to_string();
            let (from, name) = (self.boot.node.clone(), CONTESTED.to_owned());
            self.log.push(ClusterEvent::User { from, name, payload: payload.into() });
        }
    }

    fn tell_not_retained(&mut self) {
        if let Some((topic, error)) = self.exchange.poll_not_retained()
            && let Some(count) = self.not_retained.again()
        {
            tracing::warn!(%topic, count, "messages from MQTT clients were delivered but not retained: {error}");
        }
    }

    /// Handles timers and dispatches all pending output. Returns the next deadline.
    fn hand_over(&mut self, now: Now) -> Option<Instant> {
        if self.exchange.poll_timeout().is_some_and(|at| at <= now.at) {
            self.exchange.handle_timeout(now);
        }
        self.hear_retained(now);
        if !self.early.is_empty() && self.exchange.knows_retained() {
            for who in std::mem::take(&mut self.early) {
                self.readers.catch_up(now, &self.exchange, who);
            }
        }
        while let Some(receipt) = self.exchange.poll_settled() {
            if let Some((done, _)) = self.waiting.remove(&receipt) {
                let _ = done.send(Ok(()));
            } else if let Some(door) = &mut self.door {
                door.settled(now, receipt);
            }
        }
        while let Some(first) = self.waiting.first_entry().filter(|first| first.get().1.into_std() <= now.at)
        {
            let _ = first.remove().0.send(Err(TopicPublishError::Unconfirmed));
        }
        // Flush the broker last, because it sends the results of the steps above. It can also produce more
        // work for the steps below.
        let clients = self.door.as_mut().and_then(|door| door.hand_over(now, &mut self.exchange));
        self.deliver_from_clients();
        self.tell_not_retained();
        self.tell_contested();
        self.asking.ask_all(now, &mut self.exchange);
        let timeout = self.exchange.poll_timeout().map(Instant::from_std);
        let silence = self.waiting.first_key_value().map(|(_, (_, until))| *until);
        let young = self.readers.age(now).map(Instant::from_std);
        let keeping = self.keeping.follow(now, &self.exchange);
        [timeout, silence, clients, young, keeping].into_iter().flatten().min()
    }
}

/// Returns the boots in `known` whose nodes are alive.
fn live_boots(known: Vec<Boot>, live: &[NodeId]) -> Vec<Boot> {
    known.into_iter().filter(|boot| live.contains(&boot.node)).collect()
}

/// Waits for the broker's next completed write or response, or forever if there is no broker. Cancellation
/// safe.
async fn next_news(door: Option<&mut Door>) -> mqtt::News {
    match door {
        Some(door) => door.next_news().await,
        None => std::future::pending().await,
    }
}

fn now(wall_clock: &dyn WallClock) -> Now {
    Now { at: Instant::now().into_std(), unix_ms: wall_clock.unix_ms() }
}
