//! The task that owns a worker's MQTT clients, and relays applications' requests to the control node that
//! hosts the worker.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use phalanx_base::Spawn;
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::wire::{TopicsPiece, TopicsSays};
use phalanx_mqtt::{ClientEvent, GivenUp, WorkerClient};
use phalanx_node::internal::Alarm;
use phalanx_topics::{Filter, Message, SubscriberId};
use tokio::sync::{mpsc, oneshot};

use super::client::{Client, RECONNECT_DELAY, Stage, SubscribeReply, Subscriber};
use super::host::{Host, HostEvent};
use super::publishes::{PendingPublish, Publishes};
use super::stream::HostStream;
use super::{HOST_TIMEOUT, WorkerContext};
use crate::error::TopicSubscribeError;
use crate::queue::{Queue, QueuedMessage};

/// The maximum number of application requests handled before the control node's stream is polled again.
const BURST_MAX: usize = 32;

/// How long to wait for the control node that previously hosted the worker to confirm the messages in flight.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The number of the publishing client. All other clients are subscribers.
const PUBLISHER: u32 = 0;

pub(super) struct Service {
    context: WorkerContext,
    host: Host,
    input: mpsc::Receiver<Input>,
    clients: SortedMap<u32, Client>,
    /// The client number of each subscriber.
    numbers: SortedMap<SubscriberId, u32>,
    /// The clients that may have output.
    ready: VecDeque<u32>,
    publishes: Publishes,
    /// The time by which the control node that previously hosted the worker must confirm the messages in
    /// flight.
    leaving_until: Option<Instant>,
    /// The next timer deadline.
    due: Option<Instant>,
    /// The sender to notify when the service has stopped, once a stop is requested.
    stop_reply: Option<oneshot::Sender<()>>,
}

fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

impl Service {
    pub(super) fn new(context: WorkerContext, input: mpsc::Receiver<Input>) -> Self {
        Self {
            host: Host::new(&context),
            context,
            input,
            clients: SortedMap::new(),
            numbers: SortedMap::new(),
            ready: VecDeque::new(),
            publishes: Publishes::default(),
            leaving_until: None,
            due: None,
            stop_reply: None,
        }
    }

    /// Serves the worker's applications until the worker stops.
    pub(super) async fn run(mut self) {
        let mut alarm = Alarm::default();
        loop {
            self.handle_timeout(now());
            self.flush(now());
            tokio::select! {
                biased;
                event = self.host.next() => self.handle_host(now(), event),
                input = self.input.recv() => match input {
                    Some(input) => self.handle(now(), input),
                    None => return,
                },
                () = alarm.wait(self.due.map(Into::into)) => {}
            }
            for _ in 0..BURST_MAX {
                let Ok(input) = self.input.try_recv() else { break };
                self.handle(now(), input);
            }
            if let Some(stop_reply) = self.stop_reply.take() {
                if let Some(stream) = self.disconnect_all(now(), false) {
                    stream.finish().await;
                }
                // The worker may have timed out waiting.
                let _ = stop_reply.send(());
                return;
            }
        }
    }

    fn handle(&mut self, now: Instant, input: Input) {
        match input {
            Input::Subscribe { id, filter, queue, done } => {
                let subscribing = Some((done, now + HOST_TIMEOUT));
                let subscriber = Subscriber { id, queue, subscribing, is_dropped: false };
                self.subscribe(now, filter, subscriber);
            }
            Input::CatchUp(id) => {
                if let Some(number) = self.numbers.get(&id)
                    && let (Some(client), Some(stream)) = (self.clients.get_mut(number), self.host.stream())
                {
                    client.grant_credit(*number, stream);
                }
            }
            Input::Unsubscribe(id) => {
                if let Some(number) = self.numbers.remove(&id) {
                    self.unsubscribe(number);
                }
            }
            Input::Publish(message, publish) => {
                self.wake_at(publish.until);
                let number = self.publishes.add(publish);
                if let Some(host) = self.host.unsupported() {
                    return self.publishes.abandon(number, GivenUp::Unsent, Some(host));
                }
                if !self.clients.contains_key(&PUBLISHER) {
                    self.add(now, PUBLISHER, None);
                }
                if let Some(publisher) = self.clients.get_mut(&PUBLISHER) {
                    publisher.end.publish(number, message);
                }
                self.wake(PUBLISHER);
            }
            Input::End(ended) => self.stop_reply = Some(ended),
        }
    }

    fn subscribe(&mut self, now: Instant, filter: Filter, mut subscriber: Subscriber) {
        let free = (PUBLISHER + 1..).find(|number| !self.clients.contains_key(number)).unwrap_or(u32::MAX);
        if let Some(host) = self.host.unsupported() {
            return subscriber.reply(Err(TopicSubscribeError::NotSupported { host: host.clone() }));
        }
        if free as usize >= WorkerClient::COUNT_MAX {
            let reason = format!("a worker can have at most {} subscribers", WorkerClient::COUNT_MAX - 1);
            return subscriber.reply(Err(TopicSubscribeError::Refused { reason }));
        }
        self.wake_at(now + HOST_TIMEOUT);
        self.numbers.insert(subscriber.id, free);
        self.add(now, free, Some((filter, subscriber)));
    }

    fn add(&mut self, now: Instant, number: u32, wanted: Option<(Filter, Subscriber)>) {
        let Some(id) = WorkerClient::new(self.context.me.as_str(), number) else { return };
        self.clients.insert(number, Client::new(now, id.id(), wanted));
        self.connect(now, number);
    }

    /// Connects a client if it is disconnected and the stream is open.
    fn connect(&mut self, now: Instant, number: u32) {
        if self.leaving_until.is_none()
            && let (Some(client), Some(stream)) = (self.clients.get_mut(&number), self.host.stream())
        {
            client.connect(now, stream.host());
            let due = client.end.poll_timeout();
            due.into_iter().for_each(|at| self.wake_at(at));
            self.wake(number);
        }
    }

    /// Closes the client of a subscriber that the application has dropped.
    fn unsubscribe(&mut self, number: u32) {
        let Some(client) = self.clients.get_mut(&number) else { return };
        if let Some(subscriber) = &mut client.subscriber {
            subscriber.is_dropped = true;
        }
        match client.stage {
            // No control node has a session for this client.
            Stage::Disconnected(_) if client.sessions.was_never_connected() => {
                drop(self.clients.remove(&number))
            }
            Stage::Disconnected(_) | Stage::Closing => {}
            Stage::Connected => {
                client.end.leave(false);
                if let Some(stream) = self.host.stream() {
                    client.grant_credit(number, stream);
                }
                self.wake(number);
            }
        }
    }

    fn wake(&mut self, number: u32) {
        if let Some(client) = self.clients.get_mut(&number)
            && !std::mem::replace(&mut client.is_ready, true)
        {
            self.ready.push_back(number);
        }
    }

    fn wake_at(&mut self, at: Instant) {
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }

    /// Sends the output of ready clients in turn, while the stream has capacity.
    fn flush(&mut self, now: Instant) {
        while self.host.stream().is_some_and(|stream| stream.has_capacity())
            && let Some(number) = self.ready.pop_front()
        {
            self.flush_client(now, number);
        }
        let is_idle = self.clients.get(&PUBLISHER).is_none_or(|publisher| publisher.end.is_at_rest());
        if self.leaving_until.is_some_and(|until| is_idle || until <= now) {
            self.leave(now);
        }
    }

    fn flush_client(&mut self, now: Instant, number: u32) {
        let Some(client) = self.clients.get_mut(&number) else { return };
        client.is_ready = false;
        let bytes = client.end.poll_transmit(now);
        self.handle_client_events(number);
        if let (Some(bytes), Some(stream)) = (bytes, self.host.stream()) {
            stream.send_bytes(number, bytes);
            self.wake(number);
        }
    }

    /// Disconnects the worker's MQTT clients from the control node that hosted the worker before. Their
    /// sessions are kept there, so that the worker's new control node can fetch them.
    fn leave(&mut self, now: Instant) {
        if let Some(stream) = self.disconnect_all(now, true) {
            self.context.spawn.spawn(Box::pin(stream.finish()));
        }
    }

    /// Disconnects all clients gracefully. Returns the stream, which the caller must still flush.
    fn disconnect_all(&mut self, now: Instant, keep_sessions: bool) -> Option<HostStream> {
        self.leaving_until = None;
        for (number, client) in &mut self.clients {
            if client.stage == Stage::Connected && !client.is_dropped() {
                client.end.leave(keep_sessions);
            }
            while let Some(bytes) = client.end.poll_transmit(now) {
                if let Some(stream) = self.host.stream() {
                    stream.send_bytes(*number, bytes);
                }
            }
            client.lost(now);
        }
        self.host.leave()
    }

    fn handle_host(&mut self, now: Instant, event: HostEvent) {
        match event {
            HostEvent::Written => {}
            HostEvent::Chunk(TopicsPiece { client, says: content }) => {
                self.handle_chunk(now, client, content)
            }
            HostEvent::Open => {
                let numbers: Vec<u32> = self.clients.keys().copied().collect();
                numbers.into_iter().for_each(|number| self.connect(now, number));
            }
            HostEvent::Lost => {
                self.leaving_until = None;
                for client in self.clients.values_mut() {
                    client.lost(now);
                    client.is_cut_off = true;
                }
            }
            HostEvent::Moved => {
                self.leaving_until = Some(now + LEAVE_TIMEOUT);
                self.wake_at(now + LEAVE_TIMEOUT);
                if let Some(publisher) = self.clients.get_mut(&PUBLISHER) {
                    publisher.end.rest();
                }
            }
            HostEvent::Unsupported => self.handle_unsupported(),
        }
    }

    /// Fails the unsent messages and pending subscriptions, because the control node that hosts this worker
    /// does not support topics. Messages that were already sent are resumed when another control node hosts
    /// the worker.
    fn handle_unsupported(&mut self) {
        let Some(host) = self.host.unsupported().cloned() else { return };
        for number in self.publishes.numbers() {
            let publisher = self.clients.get_mut(&PUBLISHER);
            let how = publisher.map_or(GivenUp::Unsent, |publisher| publisher.end.give_up(number));
            if how == GivenUp::Unsent {
                self.publishes.abandon(number, how, Some(&host));
            }
        }
        for subscriber in self.clients.values_mut().filter_map(|client| client.subscriber.as_mut()) {
            subscriber.reply(Err(TopicSubscribeError::NotSupported { host: host.clone() }));
        }
    }

    fn handle_chunk(&mut self, now: Instant, number: u32, content: TopicsSays) {
        let (Some(client), Some(stream)) = (self.clients.get_mut(&number), self.host.stream()) else {
            return;
        };
        match content {
            TopicsSays::Bytes(bytes) => {
                if let Err(error) = client.end.handle(now, &bytes) {
                    tracing::warn!(host = %stream.host(), %error, "cannot decode data from the control node; reconnecting the client");
                    client.stage = Stage::Closing;
                    client.end.lost();
                    stream.send(number, TopicsSays::End);
                }
                self.handle_client_events(number);
                if let (Some(client), Some(stream)) = (self.clients.get_mut(&number), self.host.stream()) {
                    client.handle_received(number, bytes.len(), stream);
                }
                self.wake(number);
            }
            TopicsSays::End => {
                stream.send(number, TopicsSays::End);
                if client.is_dropped() {
                    self.clients.remove(&number);
                    return;
                }
                let until = now + std::mem::replace(&mut client.reconnect_delay, RECONNECT_DELAY);
                client.lost(until);
                self.wake_at(until);
            }
            // Only the worker grants credit.
            TopicsSays::Room(_) => {}
        }
    }

    /// Processes a client's events, and passes them on to the application.
    fn handle_client_events(&mut self, number: u32) {
        let Some(client) = self.clients.get_mut(&number) else { return };
        while let Some(event) = client.end.poll_event() {
            let subscriber = client.subscriber.as_mut();
            match event {
                ClientEvent::LetIn { session_present } => {
                    if let Some(stream) = self.host.stream() {
                        client.sessions.handle_accepted(stream.host(), session_present);
                    }
                }
                ClientEvent::Ended(reason) => {
                    tracing::debug!(
                        number,
                        ?reason,
                        "the control node closed one of this worker's topic connections"
                    );
                    client.stage = Stage::Closing;
                }
                ClientEvent::Subscribed => {
                    if let Some(subscriber) = subscriber {
                        subscriber.reply(Ok(()));
                    }
                }
                ClientEvent::NotSubscribed(reason) => client.denied(reason),
                ClientEvent::Message(message) => {
                    let is_retained = message.retain;
                    if let Some(subscriber) = subscriber {
                        // The queue reports dropped messages to the reader.
                        subscriber.queue.push(QueuedMessage { message: Arc::new(message), is_retained });
                    }
                }
                ClientEvent::Missed(count) => {
                    if let Some(subscriber) = subscriber {
                        subscriber.queue.add_missed(count);
                    }
                }
                ClientEvent::Published(message, answer) => self.publishes.handle_response(message, answer),
                ClientEvent::Unconfirmed(message) => {
                    self.publishes.abandon(message, GivenUp::Unconfirmed, None);
                }
            }
        }
    }

    /// Handles expired deadlines and schedules the next one.
    fn handle_timeout(&mut self, now: Instant) {
        if self.due.is_none_or(|due| due > now) {
            return;
        }
        while let Some(number) = self.publishes.overdue(now) {
            let publisher = self.clients.get_mut(&PUBLISHER);
            let how = publisher.map_or(GivenUp::Unsent, |publisher| publisher.end.give_up(number));
            self.publishes.abandon(number, how, None);
        }
        self.due = self.publishes.due().into_iter().chain(self.leaving_until).min();
        let numbers: Vec<u32> = self.clients.keys().copied().collect();
        for number in numbers {
            self.connect(now, number);
            let Some(client) = self.clients.get_mut(&number) else { continue };
            let due = client.handle_time(now);
            due.into_iter().for_each(|at| self.wake_at(at));
            self.wake(number);
        }
    }
}

// The requests that applications on a worker send to its topics service.

pub(super) enum Input {
    Subscribe {
        id: SubscriberId,
        filter: Filter,
        queue: Arc<Queue>,
        done: SubscribeReply,
    },
    /// A subscriber has emptied its queue.
    CatchUp(SubscriberId),
    Unsubscribe(SubscriberId),
    Publish(Message, PendingPublish),
    /// Stops the service, and makes the control node discard the worker's sessions.
    End(oneshot::Sender<()>),
}
