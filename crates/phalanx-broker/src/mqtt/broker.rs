//! The service's MQTT broker: drives the clients' core, and writes its output to their sockets.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, OptionFuture, join_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use phalanx_base::sorted::SortedMap;
use phalanx_base::{Boot, NodeId};
use phalanx_mqtt::{
    ClientInfo, ClientQuestion, ClientSettings, Clients, ClientsStatus, Connect, ConnectionId, Contested,
    Malformed, Output, Packet, Peer, Refusal, Rules,
};
use phalanx_topics::{Answer, Correction, Delivery, Exchange, Message, Missed, Now, PublishError, Receipt};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::session_store::{LEASE, Reply, SessionStore, Update};
use super::writers::{WriteOutcome, Writer, Writers};

/// An input to the MQTT broker.
pub(crate) enum Input {
    /// A client has authenticated. Its read half closes when `alive` is dropped.
    Opened {
        connection: ConnectionId,
        from: Peer,
        connect: Box<Connect>,
        /// Whether the client has closed the connection already, without publishing.
        is_abandoned: bool,
        writer: Writer,
        /// Signalled once the client's packets may be read. Before that, the client's session may have to be
        /// fetched from another node.
        admitted: oneshot::Sender<()>,
        alive: oneshot::Sender<()>,
    },
    /// The client with this ID has closed its connection before its admission, without publishing.
    Abandoned(ConnectionId, String),
    Packets(ConnectionId, Vec<Packet>),
    Malformed(ConnectionId, Malformed),
    Lost(ConnectionId),
    /// A listener has refused a client.
    Refused {
        reason: &'static str,
        client: String,
        detail: String,
    },
    /// The access rules have changed.
    Rules(Arc<Rules>),
    /// Lists up to `max` clients, sorted by ID and starting after `after`.
    List {
        after: Option<String>,
        max: usize,
        reply: oneshot::Sender<Vec<ClientInfo>>,
    },
    Find(String, oneshot::Sender<Option<ClientInfo>>),
    /// Asks whether the node accepts new clients.
    IsServing(oneshot::Sender<bool>),
    /// Disconnects a client and discards its session.
    Kick(String, oneshot::Sender<bool>),
    /// A request about clients from another control node. The reply is `None` if the request cannot be
    /// decoded.
    PeerRequest(Bytes, oneshot::Sender<Option<Bytes>>),
    /// Disconnects all clients because the node is stopping. Replies once they have been notified and other
    /// nodes have their wills.
    Stop(oneshot::Sender<()>),
}

impl Input {
    /// Returns the number of packets in this input, or 1 for other input.
    pub(crate) fn packets(&self) -> usize {
        match self {
            Self::Packets(_, packets) => packets.len().max(1),
            _ => 1,
        }
    }
}

/// The maximum number of outputs handled per iteration of the service's loop, so that publishers and other
/// nodes are served in between.
const OUTPUTS_MAX: usize = 1_000;

/// A function that sends a request about clients to another control node.
pub(crate) type SendRequest = Box<dyn Fn(NodeId, Bytes) -> BoxFuture<'static, Answer> + Send>;

/// The completion of I/O that the broker started. It does not arrive through the inbox.
pub(crate) enum Completion {
    /// A write to a client has finished.
    Written(ConnectionId, WriteOutcome),
    /// Another control node has responded to a request.
    Response(u64, Answer),
    /// The durable sessions have changed, or a transaction has ended.
    Stored(Update),
    /// The other live nodes have applied this revision of the cluster state, or have timed out.
    Replicated(u64),
}

fn confirm_applied(replies: Vec<Reply>) {
    // A node that has stopped waiting needs no reply.
    replies.into_iter().for_each(|reply| _ = reply.send(Some(Bytes::new())));
}

pub(crate) struct Broker {
    clients: Clients,
    writers: Writers,
    /// The connections whose clients are waiting for their sessions.
    waiting: SortedMap<ConnectionId, oneshot::Sender<()>>,
    send_request: SendRequest,
    outgoing: FuturesUnordered<BoxFuture<'static, Completion>>,
    /// The other live control nodes.
    peers: Vec<NodeId>,
    store: Option<SessionStore>,
    /// The requests to apply a revision whose replies wait until this node's retained messages are replicated.
    applied: SortedMap<Receipt, Vec<Reply>>,
    /// Whether the log has reported that messages for durable sessions are refused.
    cannot_persist: bool,
    /// The kicked clients whose durable sessions are being deleted, each with its reply channel.
    kicked: Vec<(String, oneshot::Sender<bool>)>,
    /// The reply channels of other control nodes' pending requests.
    incoming: SortedMap<u64, oneshot::Sender<Option<Bytes>>>,
    request_count: u64,
    alive: SortedMap<ConnectionId, oneshot::Sender<()>>,
    stopping: Option<oneshot::Sender<()>>,
}

impl Broker {
    pub(crate) fn new(
        limits: ClientSettings,
        started_at: Instant,
        seed: u64,
        send_request: SendRequest,
    ) -> Self {
        let mut clients = Clients::new(limits, seed);
        clients.set_start(started_at.into_std());
        Self {
            clients,
            writers: Writers::default(),
            waiting: SortedMap::new(),
            send_request,
            outgoing: FuturesUnordered::new(),
            peers: Vec::new(),
            store: None,
            applied: SortedMap::new(),
            cannot_persist: false,
            kicked: Vec::new(),
            incoming: SortedMap::new(),
            request_count: 0,
            alive: SortedMap::new(),
            stopping: None,
        }
    }

    /// Enables durable sessions. `key` is the key of the exchange.
    pub(crate) fn set_store(&mut self, now: Now, me: Boot, key: [u8; 16], store: SessionStore) {
        self.clients.enable_storage(now, me, key);
        self.store = Some(store);
    }

    pub(crate) fn set_store_failing(&mut self, is_failing: bool) {
        self.clients.set_store_failing(is_failing);
    }

    pub(crate) fn has_lost_quorum(&self) -> bool {
        self.clients.has_lost_quorum()
    }

    /// Returns statistics about all clients.
    pub(crate) fn status(&self, now: Now) -> ClientsStatus {
        self.clients.status_with_storage(now)
    }

    /// Publishes an application's message, and stores it if a durable session needs it.
    pub(crate) fn publish(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        message: Message,
        deliveries: &mut Vec<Delivery>,
    ) -> Result<Option<Receipt>, PublishError> {
        self.clients.publish_durably(now, exchange, message, deliveries)
    }

    /// Updates the set of live control nodes.
    pub(crate) fn handle_peers(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        me: &Boot,
        live: &[Boot],
        has_majority: bool,
    ) {
        self.peers = live.iter().map(|boot| boot.node.clone()).filter(|node| *node != me.node).collect();
        self.clients.handle_peers(now, exchange, me, live, has_majority);
    }

    pub(crate) fn handle(&mut self, now: Now, exchange: &mut Exchange, input: Input) {
        match input {
            Input::Opened { connection, from, connect, is_abandoned, writer, admitted, alive } => {
                self.writers.add(connection, writer);
                self.waiting.insert(connection, admitted);
                self.alive.insert(connection, alive);
                if is_abandoned {
                    self.clients.dismiss(now, connection, &from, &connect);
                } else {
                    self.clients.connect(now, exchange, connection, from, *connect);
                }
            }
            Input::Abandoned(connection, id) => self.clients.cancel_connect(now, connection, &id),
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
            Input::Refused { reason, client, detail } => {
                self.clients.record_refusal(now, reason, &client, &detail)
            }
            Input::Rules(rules) => {
                self.clients.set_rules(rules);
                self.clients.evict_revoked(now, exchange);
            }
            // The caller may have stopped waiting.
            Input::List { after, max, reply } => {
                let _ = reply.send(self.clients.list(after.as_deref(), max));
            }
            Input::Find(id, reply) => {
                let _ = reply.send(self.clients.find(&id));
            }
            Input::IsServing(reply) => {
                let _ = reply.send(self.clients.is_serving());
            }
            Input::Kick(id, reply) => {
                if self.clients.kick(now, exchange, &id) {
                    self.kicked.push((id, reply));
                } else {
                    let _ = reply.send(false);
                }
            }
            Input::PeerRequest(request, reply) => self.handle_peer_request(now, exchange, &request, reply),
            Input::Stop(gone) => {
                self.clients.stop(now, exchange);
                self.stopping = Some(gone);
            }
        }
    }

    fn handle_peer_request(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        request: &Bytes,
        reply: oneshot::Sender<Option<Bytes>>,
    ) {
        let reply = match &self.store {
            Some(store) => store.handle_request(request, reply),
            None => Some(reply),
        };
        let Some(reply) = reply else { return };
        self.request_count += 1;
        if self.clients.handle_question(now, exchange, self.request_count, request) {
            self.incoming.insert(self.request_count, reply);
        } else {
            let _ = reply.send(None);
        }
    }

    /// Removes the deliveries for MQTT clients from `deliveries` and queues them.
    pub(crate) fn deliver(&mut self, now: Now, deliveries: &mut Vec<Delivery>) {
        self.clients.deliver(now, deliveries);
    }

    /// Like [`deliver`](Self::deliver), for messages from the control node `sender`.
    pub(crate) fn deliver_from(&mut self, now: Now, sender: &NodeId, deliveries: &mut Vec<Delivery>) {
        self.clients.deliver_from(now, sender, deliveries);
    }

    /// Handles a message that another node has retained.
    pub(crate) fn handle_retained(&mut self, now: Now, exchange: &Exchange, message: &Arc<Message>) {
        self.clients.hear_retained(now, exchange, message);
    }

    pub(crate) fn backfill(&mut self, now: Now, exchange: &Exchange, correction: &Correction) {
        self.clients.backfill(now, exchange, correction);
    }

    pub(crate) fn handle_missed(&mut self, now: Now, exchange: &mut Exchange, missed: Missed) {
        self.clients.handle_missed(now, exchange, missed);
    }

    /// Detects whether the node was frozen. Call it before the exchange handles news from other nodes.
    pub(crate) fn tick(&mut self, now: Now, exchange: &mut Exchange) {
        self.clients.tick(now, exchange);
    }

    /// Returns the next message that an MQTT client published for an application's subscriber.
    pub(crate) fn poll_delivery(&mut self) -> Option<Delivery> {
        self.clients.poll_delivery()
    }

    /// Returns the next client ID that several clients are competing for.
    pub(crate) fn poll_contested(&mut self) -> Option<Contested> {
        self.clients.poll_contested()
    }

    pub(crate) fn settled(&mut self, now: Now, receipt: Receipt) {
        confirm_applied(self.applied.remove(&receipt).unwrap_or_default());
        self.clients.settled(now, receipt);
    }

    /// Writes pending output, up to `OUTPUTS_MAX` items. Returns the next deadline, which is `now` if output
    /// remains.
    pub(crate) fn flush(&mut self, now: Now, exchange: &mut Exchange) -> Option<Instant> {
        self.clients.tick(now, exchange);
        if self.clients.poll_timeout().is_some_and(|at| at <= now.at) {
            self.clients.handle_timeout(now, exchange);
        }
        for _ in 0..OUTPUTS_MAX {
            let Some(output) = self.clients.poll_output(now, exchange) else {
                std::iter::from_fn(|| self.clients.poll_refusal()).for_each(log_refusal);
                self.flush_peers();
                if self.flush_store(now, exchange) {
                    break;
                }
                self.finish_stop(exchange);
                return self
                    .clients
                    .tick(now, exchange)
                    .into_iter()
                    .chain(self.clients.poll_timeout())
                    .min()
                    .map(Instant::from_std);
            };
            match output {
                Output::Admit(connection) => {
                    // The connection may have been lost in the meantime.
                    let _ = self.waiting.remove(&connection).map(|admitted| admitted.send(()));
                }
                Output::Send(connection, bytes) => match self.writers.write(connection, bytes) {
                    WriteOutcome::Complete => self.clients.written(connection),
                    WriteOutcome::Pending => {}
                    WriteOutcome::Lost => self.lost(now, exchange, connection),
                },
                // Skip the final packet if the connection was already lost.
                Output::Close(connection, final_packet) => {
                    self.waiting.remove(&connection);
                    if self.alive.remove(&connection).is_some() {
                        self.writers.close(connection, final_packet);
                    }
                }
            }
        }
        Some(Instant::from_std(now.at))
    }

    /// Starts the next transaction for durable sessions if one is due. Returns whether there may be output.
    fn flush_store(&mut self, now: Now, exchange: &mut Exchange) -> bool {
        let is_done = |(id, reply): &mut (String, oneshot::Sender<bool>)| {
            reply.is_closed() || !self.clients.is_ending(id)
        };
        self.kicked.extract_if(.., is_done).for_each(|(_, reply)| _ = reply.send(true));
        let cannot_persist = self.clients.cannot_persist(now);
        match (std::mem::replace(&mut self.cannot_persist, cannot_persist), cannot_persist) {
            (false, true) => tracing::warn!(
                "MQTT: this node cannot store messages for persistent sessions, and refuses them; see \
                 `phalanx state` for a lost quorum, a failing disk or a full quota, and `phalanx mqtt ls` \
                 for long queues"
            ),
            (true, false) => tracing::info!("MQTT: this node stores messages for persistent sessions again"),
            _ => {}
        }
        let Some(store) = self.store.as_ref().filter(|_| self.clients.wants_write(now)) else { return false };
        self.clients.poll_write(now, exchange).into_iter().for_each(|write| store.write(write));
        true
    }

    fn handle_update(&mut self, now: Now, exchange: &mut Exchange, update: Update) {
        let Update { mode, entries, result, replies } = update;
        if let Some(revision) = self.clients.handle_stored(now, exchange, mode, entries, result) {
            let request =
                |peer: &NodeId| (self.send_request)(peer.clone(), SessionStore::apply_request(revision));
            let answers = join_all(self.peers.iter().map(request));
            // A node that does not confirm the write trusts its replica until its lease ends.
            let applied = timeout(LEASE, async {
                if answers.await.contains(&Answer::Failed) {
                    std::future::pending::<()>().await;
                }
            });
            self.outgoing.push(applied.map(move |_| Completion::Replicated(revision)).boxed());
        }
        // A new subscription gets this node's later messages from the log, and the earlier ones only as
        // retained messages.
        match (!replies.is_empty()).then(|| exchange.flush_retained()).flatten() {
            Some(receipt) => {
                self.applied.retain(|_, replies| !replies.iter().all(Reply::is_closed));
                self.applied.insert(receipt, replies);
            }
            None => confirm_applied(replies),
        }
    }

    /// Sends pending requests and replies to other control nodes.
    fn flush_peers(&mut self) {
        while let Some(ClientQuestion { number, to, body }) = self.clients.poll_question() {
            let response = (self.send_request)(to, body);
            self.outgoing.push(response.map(move |answer| Completion::Response(number, answer)).boxed());
        }
        while let Some((request, reply)) = self.clients.poll_reply() {
            // A node that has stopped waiting will retry.
            let _ = self.incoming.remove(&request).map(|sender| sender.send(Some(reply)));
        }
    }

    /// Finishes a requested shutdown once all clients are disconnected, and their wills and sessions have
    /// been handed over to other nodes.
    fn finish_stop(&mut self, exchange: &Exchange) {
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
    pub(crate) async fn next_completion(&mut self) -> Completion {
        tokio::select! {
            biased;
            Some(completion) = self.outgoing.next() => completion,
            Some(Some(update)) = OptionFuture::from(self.store.as_mut().map(SessionStore::next)) => {
                Completion::Stored(update)
            }
            (connection, written) = self.writers.next() => Completion::Written(connection, written),
        }
    }

    pub(crate) fn handle_completion(&mut self, now: Now, exchange: &mut Exchange, completion: Completion) {
        match completion {
            Completion::Response(number, answer) => {
                self.clients.handle_answer(now, exchange, number, &answer)
            }
            Completion::Stored(update) => self.handle_update(now, exchange, update),
            Completion::Replicated(revision) => self.clients.handle_replicated(now, exchange, revision),
            Completion::Written(connection, WriteOutcome::Complete)
                if self.alive.contains_key(&connection) =>
            {
                self.clients.written(connection);
            }
            // The read half was lost in the meantime.
            Completion::Written(connection, WriteOutcome::Complete | WriteOutcome::Pending) => {
                self.writers.remove(connection)
            }
            Completion::Written(connection, WriteOutcome::Lost) => self.lost(now, exchange, connection),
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

fn log_refusal(refusal: Refusal) {
    match refusal {
        Refusal::First { reason, client, detail } => {
            let (client, detail) = (client.escape_debug(), detail.escape_debug());
            tracing::warn!(%client, %detail, "MQTT: {reason}");
        }
        Refusal::Repeated { reason, count } => {
            tracing::warn!(count, "MQTT, repeated in the last minute: {reason}")
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use phalanx_base::{Boot, Generation, NodeId};
    use phalanx_mqtt::Decoder;

    use super::*;

    #[tokio::test]
    async fn connection_that_ends_twice_leaves_no_state() {
        let now = Now { at: Instant::now().into_std(), unix_ms: 1 };
        let boot = Boot { node: NodeId::new("c").unwrap(), generation: Generation::next(1, None, 1) };
        let (mut exchange, mut broker) = (
            Exchange::new(now, boot, [0; 16], 1),
            Broker::new(
                ClientSettings::default(),
                Instant::now(),
                1,
                Box::new(|_, _| std::future::pending().boxed()),
            ),
        );
        let malformed = || Decoder::new().decode(&mut BytesMut::from(&b"GET / HTTP/1.1"[..])).unwrap_err();
        for ends in [[true, false], [false, true], [false, false]] {
            for is_lost in ends {
                let connection = ConnectionId(1);
                let end =
                    if is_lost { Input::Lost(connection) } else { Input::Malformed(connection, malformed()) };
                broker.handle(now, &mut exchange, end);
                broker.flush(now, &mut exchange);
            }
            assert!(broker.writers.is_idle() && broker.alive.is_empty());
        }
    }
}
