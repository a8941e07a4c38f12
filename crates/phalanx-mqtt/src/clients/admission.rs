//! Handling of CONNECT: accepts or refuses a client and resumes its session.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use phalanx_base::sorted::SortedMap;
use phalanx_topics::{Exchange, Now, SubscriberId};

use super::client::{Client, Connection};
use super::cut_off::NO_QUORUM;
use super::id_conflict::{TakeoverStreak, Takeovers};
use super::migration::PendingConnection;
use super::replies::Replies;
use super::settings::{KEEP_ALIVE_MAX, TOPIC_ALIASES_MAX};
use super::{Clients, ConnectionId, Output, Peer};
use crate::WorkerClient;
use crate::access::Identity;
use crate::codec::{ConnAck, Connect, PACKET_BYTES_MAX, Reason, Version, connack, refusal};

/// The reason why the listener refuses a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Refused {
    /// The user name or password is wrong.
    BadCredentials,
    /// The client is not authorized to connect.
    NotAuthorized,
    /// This node is not accepting clients at the moment.
    Unavailable,
    /// This node has too many clients.
    Busy,
}

impl Clients {
    /// Encodes the CONNACK for a client that the listener refuses. Close the connection after writing it.
    #[must_use]
    pub fn refusal(connect: &Connect, why: Refused) -> Bytes {
        refuse(
            connect,
            match why {
                Refused::BadCredentials => Reason::BAD_CREDENTIALS,
                Refused::NotAuthorized => Reason::NOT_AUTHORIZED,
                Refused::Unavailable => Reason::SERVER_UNAVAILABLE,
                Refused::Busy => Reason::SERVER_BUSY,
            },
        )
    }

    /// Handles the CONNECT of an authenticated client.
    pub fn connect(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        connection: ConnectionId,
        from: Peer,
        mut connect: Connect,
    ) {
        if let Some(reason) = self.check_connect(now, &connect, &from) {
            self.closing.push_back(Output::Close(connection, refuse(&connect, reason)));
            return;
        }
        let mut ack = ConnAck::default();
        if connect.client_id.is_empty() {
            connect.client_id = self.new_id(&from.identity);
            ack.assigned_id = Some(connect.client_id.clone());
        }
        let pending = PendingConnection { connection, from, connect };
        let id = &pending.connect.client_id;
        let here = self.registry.find(id).and_then(|subscriber| self.registry.get(subscriber));
        let is_here = here.is_some_and(|client| client.outbound.is_none() && client.gate.is_none());
        if is_here || ack.assigned_id.is_some() {
            self.serve(now, exchange, pending, ack, None);
        } else if let Some(pending) = self.claim_session(now, pending) {
            let id = &pending.connect.client_id;
            if self.registry.find(id).is_none() {
                // There is no other node to ask, so use this node's mirror of the session if it has one.
                self.restore_mirror(now, exchange, id);
            }
            self.serve(now, exchange, pending, ack, None);
        }
    }

    /// Answers the CONNECT of a client that has closed its connection already, and changes no session. The
    /// packet may have waited while this node was paused, and the client may be connected elsewhere by now.
    #[doc(hidden)]
    pub fn dismiss(&mut self, now: Now, connection: ConnectionId, from: &Peer, connect: &Connect) {
        let response = match self.check_connect(now, connect, from) {
            Some(reason) => refuse(connect, reason),
            None if connect.session_expiry > 0 => Bytes::new(),
            // A health check may have closed only its sending side.
            None => {
                let mut out = BytesMut::new();
                connack(&mut out, connect.version, &self.with_limits(&connect.client_id, ConnAck::default()));
                out.freeze()
            }
        };
        self.closing.push_back(Output::Close(connection, response));
    }

    /// Dismisses a connection that the client `id` has given up, if it still waits for its session.
    #[doc(hidden)]
    pub fn cancel_connect(&mut self, now: Now, connection: ConnectionId, id: &str) {
        let claiming = self.detach_from_claim(connection, id);
        if let Some(pending) = claiming.or_else(|| self.durable.as_mut()?.cancel_takeover(connection, id)) {
            self.dismiss(now, connection, &pending.from, &pending.connect);
        }
    }

    /// Accepts a pending connection once the migration of its session has finished.
    pub(super) fn admit(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        pending: PendingConnection,
        takeovers: Option<Takeovers>,
    ) {
        // Check again, because the state may have changed during the migration.
        if let Some(reason) = self.check_connect(now, &pending.connect, &pending.from) {
            self.closing.push_back(Output::Close(pending.connection, refuse(&pending.connect, reason)));
            return;
        }
        self.serve(now, exchange, pending, ConnAck::default(), takeovers);
    }

    /// Refuses a pending connection because a newer one has the same client ID.
    pub(super) fn refuse_superseded(&mut self, pending: &PendingConnection) {
        self.counters.taken_over += 1;
        let mut out = BytesMut::new();
        // CONNACK has no reason code for a takeover.
        let text = "a newer connection has this client ID: give each client a unique ID";
        refusal(&mut out, pending.connect.version, Reason::SERVER_BUSY, Some(text));
        if pending.connect.maximum_packet_size.is_some_and(|bytes_max| out.len() > bytes_max as usize) {
            out.clear();
            refusal(&mut out, pending.connect.version, Reason::SERVER_BUSY, None);
        }
        self.closing.push_back(Output::Close(pending.connection, out.freeze()));
    }

    /// Resumes or creates the client's session on this node, and attaches the connection to it.
    pub(super) fn serve(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        pending: PendingConnection,
        mut ack: ConnAck,
        takeovers: Option<Takeovers>,
    ) {
        let PendingConnection { connection, from, connect } = pending;
        let here = self.registry.find(&connect.client_id);
        let takeovers = here.and_then(|subscriber| self.take_over(now, exchange, subscriber)).or(takeovers);
        let streak = takeovers
            .and_then(|takeovers| self.record_takeover(now, &connect.client_id, from.address, takeovers));
        // A different user with the same client ID must not inherit the session.
        if let Some(subscriber) = self.registry.find(&connect.client_id)
            && self
                .registry
                .get(subscriber)
                .is_some_and(|client| connect.clean_start || client.identity.user != from.identity.user)
        {
            self.end_session(now, exchange, subscriber);
        }
        if self.needs_record(&connect) {
            return self.begin_takeover(now, PendingConnection { connection, from, connect }, ack, streak);
        }
        let subscriber = match self.registry.find(&connect.client_id) {
            Some(subscriber) => {
                ack.session_present = true;
                subscriber
            }
            None => {
                let (id, identity) = (Arc::from(connect.client_id.as_str()), from.identity.clone());
                self.registry.insert(|subscriber| Client::new(subscriber, id, identity, &self.access))
            }
        };
        if let Some(client) = self.registry.get_mut(subscriber) {
            client.takeover_streak = streak;
        }
        for (filter, _) in exchange.subscriptions(subscriber) {
            self.sys.subscribe(now, subscriber, filter);
        }
        self.attach(now, connection, subscriber, from, connect, ack);
    }

    /// Closes a client's connection because a new one takes over its session. Returns the updated takeover
    /// count, or `None` if the client was not connected.
    pub(super) fn take_over(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        subscriber: SubscriberId,
    ) -> Option<Takeovers> {
        let client = self.registry.get(subscriber)?;
        let takeovers =
            TakeoverStreak::next(client.takeover_streak, now, client.connection.as_ref()?.address);
        self.counters.taken_over += 1;
        self.close(now, exchange, subscriber, Reason::SESSION_TAKEN_OVER);
        Some(takeovers)
    }

    /// Disconnects the clients that the [rules](Self::set_rules) have revoked, and discards their sessions.
    /// Their wills are not published.
    pub fn evict_revoked(&mut self, now: Now, exchange: &mut Exchange) {
        if !self.access.rules.has_revoked() {
            return;
        }
        self.end_revoked_durable();
        let rules = &self.access.rules;
        let revoked = self.registry.after(None).filter(|it| rules.is_revoked(&it.id, &it.identity));
        for subscriber in revoked.map(|client| client.subscriber).collect::<Vec<_>>() {
            self.close(now, exchange, subscriber, Reason::NOT_AUTHORIZED);
            self.end_session(now, exchange, subscriber);
        }
    }

    /// Returns the reason code with which a CONNECT must be refused, if any, and reports the refusal.
    fn check_connect(&mut self, now: Now, connect: &Connect, from: &Peer) -> Option<Reason> {
        let (reason, text) = self.refusal_reason(connect, from)?;
        let detail = match &connect.will {
            Some(will) => format!("{}, will topic {}", from.address, will.topic),
            None => from.address.to_string(),
        };
        self.refusals.record(now, text, &connect.client_id, &detail);
        Some(reason)
    }

    fn refusal_reason(&self, connect: &Connect, from: &Peer) -> Option<(Reason, &'static str)> {
        if self.access.rules.is_revoked(&connect.client_id, &from.identity) {
            return Some((Reason::NOT_AUTHORIZED, "refused a client that has been revoked"));
        }
        if self.shutdown.is_some() {
            return Some((Reason::SERVER_SHUTTING_DOWN, "refused a client because this node is stopping"));
        }
        if self.has_lost_quorum() && !WorkerClient::is_reserved(&connect.client_id) {
            return Some((Reason::SERVER_UNAVAILABLE, NO_QUORUM));
        }
        if connect.authentication_method.is_some() {
            return Some((Reason::BAD_AUTHENTICATION_METHOD, "refused a client that needs AUTH packets"));
        }
        if connect.client_id.is_empty() && connect.version == Version::V311 && !connect.clean_start {
            return Some((Reason::CLIENT_ID_NOT_VALID, "refused a persistent session without a client ID"));
        }
        if self.registry.len() >= self.settings.clients_max
            && self.registry.find(&connect.client_id).is_none()
        {
            return Some((Reason::SERVER_BUSY, "refused a client because this node has too many sessions"));
        }
        let will = connect.will.as_ref()?;
        let permit = self.access.rules.permit(&connect.client_id, &from.identity);
        let text = "refused a client whose will the access rules do not allow; see `phalanx topic rules`";
        (!permit.may_publish(&will.topic)).then_some((Reason::NOT_AUTHORIZED, text))
    }

    /// Generates an unused client ID that cannot be guessed from other IDs.
    fn new_id(&mut self, identity: &Identity) -> String {
        // Add the user name as a prefix. The listener adds it to the ID of each client of a user.
        let owner = identity.user.as_ref().filter(|_| !identity.is_open);
        let prefix = owner.map_or_else(|| "auto-".to_owned(), |user| format!("{user}:"));
        loop {
            self.assigned_ids += 1;
            let half = |index: u8| {
                let mut hasher = DefaultHasher::new();
                (self.seed, self.assigned_ids, index).hash(&mut hasher);
                hasher.finish()
            };
            let id = format!("{prefix}{:016x}{:016x}", half(0), half(1));
            if self.registry.find(&id).is_none() {
                return id;
            }
        }
    }

    /// Adds the server's limits to a CONNACK.
    fn with_limits(&self, id: &str, ack: ConnAck) -> ConnAck {
        let packet_bytes_max =
            if WorkerClient::is_reserved(id) { usize::MAX } else { self.settings.packet_bytes_max };
        ConnAck {
            receive_maximum: self.settings.window,
            maximum_packet_size: packet_bytes_max.min(PACKET_BYTES_MAX) as u32,
            topic_alias_maximum: TOPIC_ALIASES_MAX,
            ..ack
        }
    }

    /// Attaches a connection to a session and queues the CONNACK.
    pub(super) fn attach(
        &mut self,
        now: Now,
        connection: ConnectionId,
        subscriber: SubscriberId,
        from: Peer,
        connect: Connect,
        ack: ConnAck,
    ) {
        let mut ack = self.with_limits(&connect.client_id, ack);
        let Some(client) = self.registry.get_mut(subscriber) else { return };
        client.since_unix_ms = now.unix_ms;
        client.identify(from.identity, &self.access);
        let expiry_max = u32::try_from(self.settings.session_expiry_max.as_secs()).unwrap_or(u32::MAX);
        client.session_expiry = connect.session_expiry.min(expiry_max);
        ack.session_expiry =
            (client.session_expiry < connect.session_expiry).then_some(client.session_expiry);
        let mut keep_alive = connect.keep_alive;
        if connect.version == Version::V5 && !(1..=KEEP_ALIVE_MAX).contains(&keep_alive) {
            keep_alive = KEEP_ALIVE_MAX;
            ack.keep_alive = Some(keep_alive);
        }
        let has_own_topics = !connect.client_id.contains(['+', '#', '/']);
        ack.response_information = (connect.wants_response_information && has_own_topics)
            .then(|| format!("clients/{}/", connect.client_id));
        let mut out = BytesMut::new();
        connack(&mut out, connect.version, &ack);
        client.will = connect.will;
        self.wills.handle_connect(client);
        (client.will_at, client.ends_at, client.grace_until) = (None, None, None);
        client.connection = Some(Connection {
            id: connection,
            address: from.address,
            version: connect.version,
            out,
            tail: None,
            is_writing: false,
            is_held: true,
            idle_timeout: (keep_alive > 0).then(|| Duration::from_millis(u64::from(keep_alive) * 1_500)),
            since_unix_ms: now.unix_ms,
            opened_at: now.at,
            in_doubt_until: now.at,
            last_received_at: now.at,
            window: usize::from(connect.receive_maximum.min(self.settings.window)),
            packet_bytes_max: connect.maximum_packet_size.map_or(usize::MAX, |bytes| bytes as usize),
            aliases: SortedMap::new(),
            outbound_aliases: SortedMap::new(),
            outbound_aliases_max: connect.topic_alias_maximum.min(TOPIC_ALIASES_MAX),
            receiving: 0,
            acks: Replies::default(),
            subacks: Replies::default(),
            mirrored_subscribes: 0,
            pending_filters: 0,
        });
        client.resume_sharing(&mut self.members);
        let id = client.id.clone();
        self.registry.add_connection(connection, subscriber);
        self.arm(subscriber);
        self.remove_mirror(&id);
        self.schedule_mirror(subscriber);
    }
}

/// Encodes a CONNACK that refuses the connection.
fn refuse(connect: &Connect, reason: Reason) -> Bytes {
    let mut out = BytesMut::new();
    refusal(&mut out, connect.version, reason, None);
    out.freeze()
}
