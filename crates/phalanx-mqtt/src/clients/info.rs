//! Client information and statistics for operators.

use std::net::SocketAddr;

use super::Clients;
use super::client::Client;
use crate::codec::Version;

/// A summary of a connected or offline MQTT client.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientInfo {
    /// The client ID.
    pub id: String,
    /// The client's user name, if it has one.
    pub user: Option<String>,
    /// The client's address and protocol version, or `None` while it is offline.
    pub connection: Option<(SocketAddr, Version)>,
    /// When the current connection was established, in milliseconds since the Unix epoch.
    pub connected_unix_ms: Option<u64>,
    /// The Session Expiry Interval: how many seconds the session outlives a connection.
    pub session_expiry: u32,
    /// The number of subscriptions in the session.
    pub subscriptions: usize,
    /// The number of messages queued for the client.
    pub queued: usize,
    /// The total size of the queued messages in bytes.
    pub queued_bytes: usize,
    /// The number of messages sent to the client and not yet acknowledged.
    pub in_flight: usize,
    /// The number of messages dropped because the client's queue was full.
    pub dropped: u64,
    /// Whether the session is stored in the cluster state, and so survives the loss of its control node.
    pub is_durable: bool,
    /// Whether messages for this connected, durable session are refused, because its queue has outgrown its share of the log.
    pub is_held: bool,
}

/// Statistics for the MQTT clients of a node. The counters start at zero when the node starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct ClientsStatus {
    /// The number of connected clients.
    pub connected: usize,
    /// The number of sessions, whether their clients are connected or offline.
    pub clients: usize,
    /// The number of connections closed because a newer one had the same client ID.
    pub taken_over: u64,
    /// The number of connections closed because of a malformed packet.
    pub malformed: u64,
    /// The number of sessions that migrated here from other control nodes.
    pub moved: u64,
    /// The number of session migrations to this node that timed out.
    pub incomplete: u64,
    /// The number of sessions restored from this node's mirrors after their control node failed, including
    /// those restored only to publish a will.
    pub reopened: u64,
    /// The number of messages received from clients.
    pub received: u64,
    /// The number of messages sent to clients.
    pub sent: u64,
    /// The number of messages dropped because a client's queue was full.
    pub overflowed: u64,
    /// The number of QoS 0 messages dropped because their client was offline.
    pub away: u64,
    /// The number of messages that expired before they could be sent.
    pub expired: u64,
    /// The number of messages dropped because they exceeded a client's Maximum Packet Size.
    pub oversized: u64,
    /// The number of messages and subscriptions denied by access rules.
    pub denied: u64,
    /// The number of messages from clients that the cluster rejected as too large or because a queue was
    /// full.
    pub refused: u64,
    /// The number of durable sessions in the whole cluster.
    pub durable_sessions: usize,
    /// The size in bytes of the messages that the cluster stores for durable sessions.
    pub log_bytes: usize,
    /// The limit on `log_bytes`.
    pub log_capacity: usize,
    /// Whether this node refuses messages for durable sessions, because that limit is reached, its disk has
    /// failed, or it has been unable to write to the cluster state for eight seconds.
    pub cannot_persist: bool,
}

impl Clients {
    /// Returns up to `max` clients in client ID order, starting after the ID `after`.
    #[must_use]
    pub fn list(&self, after: Option<&str>, max: usize) -> Vec<ClientInfo> {
        let mut page = self.registry.after(after).take(max).map(info).collect();
        self.list_durable(after, max, &mut page);
        page
    }

    /// Returns the client with this client ID, if this node has its session.
    #[must_use]
    pub fn find(&self, id: &str) -> Option<ClientInfo> {
        self.find_durable(id, self.registry.find(id).and_then(|it| self.registry.get(it)).map(info))
    }

    /// Returns the statistics for all clients of this node.
    #[must_use]
    pub fn status(&self) -> ClientsStatus {
        ClientsStatus { connected: self.registry.connected(), clients: self.registry.len(), ..self.counters }
    }
}

fn info(client: &Client) -> ClientInfo {
    ClientInfo {
        id: client.id.to_string(),
        user: client.identity.user.clone(),
        connection: client.connection.as_ref().map(|link| (link.address, link.version)),
        connected_unix_ms: client.connection.as_ref().map(|link| link.since_unix_ms),
        session_expiry: client.session_expiry,
        subscriptions: client.subscriptions,
        queued: client.mailbox.len(),
        queued_bytes: client.mailbox.bytes(),
        in_flight: client.window.len(),
        dropped: client.mailbox.dropped(),
        is_durable: false,
        is_held: false,
    }
}
