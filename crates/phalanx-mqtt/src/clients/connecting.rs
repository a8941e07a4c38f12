//! Handling of CONNECT: accepts or refuses a client and resumes its session.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use phalanx_topics::{Exchange, Now, SubscriberId};

use super::client::{Client, Connection};
use super::contest::{Run, Takeovers};
use super::moving::Visitor;
use super::replies::Replies;
use super::settings::{KEEP_ALIVE_MAX, TOPIC_ALIASES_MAX};
use super::{Clients, ConnectionId, Output, Peer};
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
        if let Some(reason) = self.objection(&connect, &from) {
            self.closing.push_back(Output::Close(connection, refuse(&connect, reason)));
            return;
        }
        let mut says = ConnAck::default();
        if connect.client_id.is_empty() {
            connect.client_id = self.new_id(&from.identity);
            says.assigned_id = Some(connect.client_id.clone());
        }
        let visitor = Visitor { connection, from, connect };
        let id = &visitor.connect.client_id;
        let here = self.shelf.find(id).and_then(|who| self.shelf.get(who));
        let is_here = here.is_some_and(|client| client.leaving.is_none() && client.gate.is_none());
        if is_here || says.assigned_id.is_some() {
            self.serve(now, exchange, visitor, says, None);
        } else if let Some(visitor) = self.arrive(now, visitor) {
            let id = &visitor.connect.client_id;
            if self.shelf.find(id).is_none() {
                // There is no other node to ask, so use this node's mirror of the session if it has one.
                self.open_ward(now, exchange, id);
            }
            self.serve(now, exchange, visitor, says, None);
        }
    }

    /// Accepts a pending connection once the migration of its session has finished.
    pub(super) fn admit(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        visitor: Visitor,
        takeovers: Option<Takeovers>,
    ) {
        // Check again, because the state may have changed during the migration.
        if let Some(reason) = self.objection(&visitor.connect, &visitor.from) {
            self.closing.push_back(Output::Close(visitor.connection, refuse(&visitor.connect, reason)));
            return;
        }
        self.serve(now, exchange, visitor, ConnAck::default(), takeovers);
    }

    /// Refuses a pending connection because a newer one has the same client ID.
    pub(super) fn outdone(&mut self, visitor: &Visitor) {
        self.counted.taken_over += 1;
        let mut out = BytesMut::new();
        // CONNACK has no reason code for a takeover.
        let text = "a newer connection has this client ID: give each client a unique ID";
        refusal(&mut out, visitor.connect.version, Reason::SERVER_BUSY, Some(text));
        self.closing.push_back(Output::Close(visitor.connection, out.freeze()));
    }

    /// Resumes or creates the client's session on this node, and attaches the connection to it.
    fn serve(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        visitor: Visitor,
        mut says: ConnAck,
        takeovers: Option<Takeovers>,
    ) {
        let Visitor { connection, from, connect } = visitor;
        let here = self.shelf.find(&connect.client_id);
        let takeovers = here.and_then(|who| self.take_over(now, exchange, who)).or(takeovers);
        let run = takeovers.and_then(|takeovers| self.note(now, &connect.client_id, from.address, takeovers));
        // A different user with the same client ID must not inherit the session.
        if let Some(who) = self.shelf.find(&connect.client_id)
            && self
                .shelf
                .get(who)
                .is_some_and(|client| connect.clean_start || client.identity.user != from.identity.user)
        {
            self.end(now, exchange, who);
        }
        let who = match self.shelf.find(&connect.client_id) {
            Some(who) => {
                says.session_present = true;
                who
            }
            None => {
                let (id, identity) = (Arc::from(connect.client_id.as_str()), from.identity.clone());
                self.shelf.insert(|who| Client::new(who, id, identity, &self.access))
            }
        };
        if let Some(client) = self.shelf.get_mut(who) {
            client.run = run;
        }
        self.join(now, connection, who, from, connect, says);
    }

    /// Closes a client's connection because a new one takes over its session. Returns the updated takeover
    /// count, or `None` if the client was not connected.
    pub(super) fn take_over(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        who: SubscriberId,
    ) -> Option<Takeovers> {
        let client = self.shelf.get(who)?;
        let takeovers = Run::next(client.run, now, client.connection.as_ref()?.address);
        self.counted.taken_over += 1;
        self.close(now, exchange, who, Reason::SESSION_TAKEN_OVER);
        Some(takeovers)
    }

    /// Returns the reason code with which a CONNECT must be refused, if any.
    fn objection(&self, connect: &Connect, from: &Peer) -> Option<Reason> {
        if self.stopping.is_some() {
            return Some(Reason::SERVER_SHUTTING_DOWN);
        }
        if connect.authentication_method.is_some() {
            return Some(Reason::BAD_AUTHENTICATION_METHOD);
        }
        if connect.client_id.is_empty() && connect.version == Version::V311 && !connect.clean_start {
            return Some(Reason::CLIENT_ID_NOT_VALID);
        }
        if self.shelf.len() >= self.settings.clients_max && self.shelf.find(&connect.client_id).is_none() {
            return Some(Reason::SERVER_BUSY);
        }
        let will = connect.will.as_ref()?;
        let permit = self.access.rules.permit(&connect.client_id, &from.identity);
        (!permit.may_publish(&will.topic)).then_some(Reason::NOT_AUTHORIZED)
    }

    /// Generates an unused client ID that cannot be guessed from other IDs.
    fn new_id(&mut self, identity: &Identity) -> String {
        // Add the user name as a prefix, because a client that authenticated only as a user can reconnect
        // only with such an ID.
        let owner = identity.user.as_ref().filter(|_| !identity.is_open);
        let begin = owner.map_or_else(|| "auto-".to_owned(), |user| format!("{user}:"));
        loop {
            self.ids_given += 1;
            let half = |part: u8| {
                let mut hasher = DefaultHasher::new();
                (self.seed, self.ids_given, part).hash(&mut hasher);
                hasher.finish()
            };
            let id = format!("{begin}{:016x}{:016x}", half(0), half(1));
            if self.shelf.find(&id).is_none() {
                return id;
            }
        }
    }

    /// Adds the server's limits to a CONNACK.
    fn greeting(&self, says: ConnAck) -> ConnAck {
        ConnAck {
            receive_maximum: self.settings.window,
            maximum_packet_size: PACKET_BYTES_MAX as u32,
            topic_alias_maximum: TOPIC_ALIASES_MAX,
            ..says
        }
    }

    /// Attaches a connection to a session and queues the CONNACK.
    fn join(
        &mut self,
        now: Now,
        connection: ConnectionId,
        who: SubscriberId,
        from: Peer,
        connect: Connect,
        says: ConnAck,
    ) {
        let mut says = self.greeting(says);
        let Some(client) = self.shelf.get_mut(who) else { return };
        client.since_unix_ms = now.unix_ms;
        client.identify(from.identity, &self.access);
        let expiry_max = u32::try_from(self.settings.session_expiry_max.as_secs()).unwrap_or(u32::MAX);
        client.session_expiry = connect.session_expiry.min(expiry_max);
        says.session_expiry =
            (client.session_expiry < connect.session_expiry).then_some(client.session_expiry);
        let mut keep_alive = connect.keep_alive;
        if connect.version == Version::V5 && !(1..=KEEP_ALIVE_MAX).contains(&keep_alive) {
            keep_alive = KEEP_ALIVE_MAX;
            says.keep_alive = Some(keep_alive);
        }
        let has_own_topics = !connect.client_id.contains(['+', '#', '/']);
        says.response_information = (connect.wants_response_information && has_own_topics)
            .then(|| format!("clients/{}/", connect.client_id));
        let mut out = BytesMut::new();
        connack(&mut out, connect.version, &says);
        client.will = connect.will;
        (client.will_at, client.ends_at, client.last_chance) = (None, None, None);
        client.connection = Some(Connection {
            id: connection,
            address: from.address,
            version: connect.version,
            out,
            tail: None,
            is_under_way: false,
            is_held: true,
            patience: (keep_alive > 0).then(|| Duration::from_millis(u64::from(keep_alive) * 1_500)),
            since_unix_ms: now.unix_ms,
            heard_at: now.at,
            window: usize::from(connect.receive_maximum.min(self.settings.window)),
            packet_bytes_max: connect.maximum_packet_size.map_or(usize::MAX, |bytes| bytes as usize),
            aliases: BTreeMap::new(),
            told: BTreeMap::new(),
            told_max: connect.topic_alias_maximum.min(TOPIC_ALIASES_MAX),
            receiving: 0,
            acks: Replies::default(),
            granted: Replies::default(),
            guarded: 0,
            granting: 0,
        });
        client.come_back(&mut self.members);
        let id = client.id.clone();
        self.shelf.join(connection, who);
        self.arm(who);
        self.forget_ward(&id);
        self.tell_guard(who);
    }
}

/// Encodes a CONNACK that refuses the connection.
fn refuse(connect: &Connect, reason: Reason) -> Bytes {
    let mut out = BytesMut::new();
    refusal(&mut out, connect.version, reason, None);
    out.freeze()
}
