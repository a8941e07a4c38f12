//! The service's MQTT broker: drives the clients' core, and writes its output to their sockets.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use phalanx_base::{Boot, NodeId};
use phalanx_mqtt::{
    ClientInfo, ClientQuestion, ClientSettings, Clients, ClientsStatus, Connect, ConnectionId, Contested,
    Malformed, Output, Packet, Peer, Rules,
};
use phalanx_topics::{Answer, Delivery, Exchange, Message, Now, Receipt};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::writers::{Writer, Writers, Written};

/// An input to the MQTT broker.
pub(in crate::topics) enum Input {
    /// A client has authenticated. Its read half closes when `alive` is dropped.
    Opened {
        connection: ConnectionId,
        from: Peer,
        connect: Box<Connect>,
        writer: Writer,
        /// Signalled once the client's packets may be read. Its session may first have to be fetched from
        /// another node.
        admitted: oneshot::Sender<()>,
        alive: oneshot::Sender<()>,
    },
    Packets(ConnectionId, Vec<Packet>),
    Malformed(ConnectionId, Malformed),
    Lost(ConnectionId),
    /// The access rules have changed.
    Rules(Arc<Rules>),
    /// Lists up to `max` clients, sorted by ID and starting after `after`.
    List {
        after: Option<String>,
        max: usize,
        reply: oneshot::Sender<Vec<ClientInfo>>,
    },
    Find(String, oneshot::Sender<Option<ClientInfo>>),
    /// Disconnects a client and discards its session.
    Kick(String, oneshot::Sender<bool>),
    /// A request about clients from another control node. The reply is `None` if the request cannot be
    /// decoded.
    Question(Bytes, oneshot::Sender<Option<Bytes>>),
    /// Disconnects all clients because the node is stopping. Replies once they have been notified and other
    /// nodes have their wills.
    Stop(oneshot::Sender<()>),
}

impl Input {
    /// Returns the number of packets in this input, or 1 for other input.
    pub(in crate::topics) fn packets(&self) -> usize {
        match self {
            Self::Packets(_, packets) => packets.len().max(1),
            _ => 1,
        }
    }
}

/// The maximum number of outputs handled per turn, before publishers and other nodes are served.
const PIECES_MAX: usize = 1_000;

/// A function that sends a request about clients to another control node.
pub(in crate::topics) type Ask = Box<dyn Fn(NodeId, Bytes) -> BoxFuture<'static, Answer> + Send>;

/// The completion of I/O that the broker started. It does not arrive through the inbox.
pub(in crate::topics) enum News {
    /// A write to a client has finished.
    Written(ConnectionId, Written),
    /// Another control node has responded to a request.
    Answer(u64, Answer),
}

pub(in crate::topics) struct Door {
    clients: Clients,
    writers: Writers,
    /// The connections whose clients are waiting for their sessions.
    waiting: BTreeMap<ConnectionId, oneshot::Sender<()>>,
    ask: Ask,
    asked: FuturesUnordered<BoxFuture<'static, (u64, Answer)>>,
    /// The reply channels of other control nodes' pending requests.
    asking: BTreeMap<u64, oneshot::Sender<Option<Bytes>>>,
    questions: u64,
    alive: BTreeMap<ConnectionId, oneshot::Sender<()>>,
    stopping: Option<oneshot::Sender<()>>,
}

impl Door {
    pub(in crate::topics) fn new(seed: u64, ask: Ask) -> Self {
        Self {
            clients: Clients::new(ClientSettings::default(), seed),
            writers: Writers::default(),
            waiting: BTreeMap::new(),
            ask,
            asked: FuturesUnordered::new(),
            asking: BTreeMap::new(),
            questions: 0,
            alive: BTreeMap::new(),
            stopping: None,
        }
    }

    /// Returns statistics about all clients.
    pub(in crate::topics) fn status(&self) -> ClientsStatus {
        self.clients.status()
    }

    /// Updates the set of live control nodes.
    pub(in crate::topics) fn handle_peers(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        me: &Boot,
        live: &[Boot],
        has_majority: bool,
    ) {
        self.clients.handle_peers(now, exchange, me, live, has_majority);
    }

    pub(in crate::topics) fn handle(&mut self, now: Now, exchange: &mut Exchange, input: Input) {
        match input {
            Input::Opened { connection, from, connect, writer, admitted, alive } => {
                self.writers.add(connection, writer);
                self.waiting.insert(connection, admitted);
                self.alive.insert(connection, alive);
                self.clients.connect(now, exchange, connection, from, *connect);
            }
            // Part of a packet has arrived, which shows that the client is alive.
            Input::Packets(connection, packets) if packets.is_empty() => self.clients.heard(now, connection),
            Input::Packets(connection, packets) => {
                for packet in packets {
                    self.clients.handle(now, exchange, connection, packet);
                }
            }
            Input::Malformed(connection, malformed) => {
                self.clients.malformed(now, exchange, connection, &malformed);
            }
            Input::Lost(connection) => self.lost(now, exchange, connection),
            Input::Rules(rules) => self.clients.set_rules(rules),
            // The caller may have stopped waiting.
            Input::List { after, max, reply } => {
                let _ = reply.send(self.clients.list(after.as_deref(), max));
            }
            Input::Find(id, reply) => {
                let _ = reply.send(self.clients.find(&id));
            }
            Input::Kick(id, reply) => {
                let _ = reply.send(self.clients.kick(now, exchange, &id));
            }
            Input::Question(question, reply) => {
                self.questions += 1;
                if self.clients.handle_question(now, exchange, self.questions, &question) {
                    self.asking.insert(self.questions, reply);
                } else {
                    let _ = reply.send(None);
                }
            }
            Input::Stop(gone) => {
                self.clients.stop(now, exchange);
                self.stopping = Some(gone);
            }
        }
    }

    /// Removes the deliveries for MQTT clients from `deliveries` and queues them.
    pub(in crate::topics) fn deliver(&mut self, now: Now, deliveries: &mut Vec<Delivery>) {
        self.clients.deliver(now, deliveries);
    }

    /// Like [`deliver`](Self::deliver), for messages from the control node `sender`.
    pub(in crate::topics) fn deliver_from(
        &mut self,
        now: Now,
        sender: &NodeId,
        deliveries: &mut Vec<Delivery>,
    ) {
        self.clients.deliver_from(now, sender, deliveries);
    }

    /// Handles a message that another node has retained.
    pub(in crate::topics) fn hear_retained(&mut self, now: Now, exchange: &Exchange, message: &Arc<Message>) {
        self.clients.hear_retained(now, exchange, message);
    }

    /// Returns the next message that an MQTT client published for an application's subscriber.
    pub(in crate::topics) fn poll_delivery(&mut self) -> Option<Delivery> {
        self.clients.poll_delivery()
    }

    /// Returns the next client ID that several clients are competing for.
    pub(in crate::topics) fn poll_contested(&mut self) -> Option<Contested> {
        self.clients.poll_contested()
    }

    pub(in crate::topics) fn settled(&mut self, now: Now, receipt: Receipt) {
        self.clients.settled(now, receipt);
    }

    /// Writes pending output, up to one turn's limit. Returns the next deadline, which is `now` if output
    /// remains.
    pub(in crate::topics) fn hand_over(&mut self, now: Now, exchange: &mut Exchange) -> Option<Instant> {
        if self.clients.poll_timeout().is_some_and(|at| at <= now.at) {
            self.clients.handle_timeout(now, exchange);
        }
        for _ in 0..PIECES_MAX {
            let Some(output) = self.clients.poll_output(now, exchange) else {
                self.talk();
                self.tell_stopped(exchange);
                return self.clients.poll_timeout().map(Instant::from_std);
            };
            match output {
                Output::Admit(connection) => {
                    // The connection may have been lost in the meantime.
                    let _ = self.waiting.remove(&connection).map(|admitted| admitted.send(()));
                }
                Output::Send(connection, bytes) => match self.writers.write(connection, bytes) {
                    Written::Now => self.clients.written(connection),
                    Written::Later => {}
                    Written::Lost => self.lost(now, exchange, connection),
                },
                // Skip the final packet if the connection was already lost.
                Output::Close(connection, words) => {
                    self.waiting.remove(&connection);
                    if self.alive.remove(&connection).is_some() {
                        self.writers.close(connection, words);
                    }
                }
            }
        }
        Some(Instant::from_std(now.at))
    }

    /// Sends pending requests and replies to other control nodes.
    fn talk(&mut self) {
        while let Some(ClientQuestion { number, to, body }) = self.clients.poll_question() {
            self.asked.push((self.ask)(to, body).map(move |answer| (number, answer)).boxed());
        }
        while let Some((question, reply)) = self.clients.poll_reply() {
            // A node that has stopped waiting will retry.
            let _ = self.asking.remove(&question).map(|asking| asking.send(Some(reply)));
        }
    }

    /// Completes a pending stop once all clients are disconnected and their wills and sessions are handed
    /// over.
    fn tell_stopped(&mut self, exchange: &Exchange) {
        if self.stopping.is_some()
            && self.alive.is_empty()
            && self.writers.is_idle()
            && self.clients.has_parted(exchange)
            && let Some(gone) = self.stopping.take()
        {
            // The stopping node may have timed out.
            let _ = gone.send(());
        }
    }

    /// Waits for the next completed write or response. Cancellation safe.
    pub(in crate::topics) async fn next_news(&mut self) -> News {
        tokio::select! {
            biased;
            Some((number, answer)) = self.asked.next() => News::Answer(number, answer),
            (connection, written) = self.writers.next() => News::Written(connection, written),
        }
    }

    pub(in crate::topics) fn handle_news(&mut self, now: Now, exchange: &mut Exchange, news: News) {
        match news {
            News::Answer(number, answer) => self.clients.handle_answer(now, exchange, number, &answer),
            News::Written(connection, Written::Now) if self.alive.contains_key(&connection) => {
                self.clients.written(connection);
            }
            // The read half was lost in the meantime.
            News::Written(connection, Written::Now | Written::Later) => self.writers.remove(connection),
            News::Written(connection, Written::Lost) => self.lost(now, exchange, connection),
        }
    }

    fn lost(&mut self, now: Now, exchange: &mut Exchange, connection: ConnectionId) {
        self.writers.remove(connection);
        self.waiting.remove(&connection);
        if self.alive.remove(&connection).is_some() {
            self.clients.lost(now, exchange, connection);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use phalanx_base::{Boot, Generation, NodeId};
    use phalanx_mqtt::Decoder;

    use super::*;

    #[tokio::test]
    async fn nothing_is_left_of_a_connection_that_ends_twice() {
        let now = Now { at: Instant::now().into_std(), unix_ms: 1 };
        let boot = Boot { node: NodeId::new("c").unwrap(), generation: Generation::next(1, None, 1) };
        let (mut exchange, mut door) = (
            Exchange::new(now, boot, [0; 16], 1),
            Door::new(1, Box::new(|_, _| std::future::pending().boxed())),
        );
        let malformed = || Decoder::new().decode(&mut BytesMut::from(&b"GET / HTTP/1.1"[..])).unwrap_err();
        for ends in [[true, false], [false, true], [false, false]] {
            for is_lost in ends {
                let connection = ConnectionId(1);
                let end =
                    if is_lost { Input::Lost(connection) } else { Input::Malformed(connection, malformed()) };
                door.handle(now, &mut exchange, end);
                door.hand_over(now, &mut exchange);
            }
            assert!(door.writers.is_idle() && door.alive.is_empty());
        }
    }
}
