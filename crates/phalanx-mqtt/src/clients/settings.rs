//! Limits for the MQTT clients of one node.

use std::time::Duration;

use phalanx_topics::LEVELS_MAX;

use crate::WorkerClient;
use crate::codec::PACKET_BYTES_MAX;

/// The size in bytes of the queue of a worker's subscriber, unless MQTT clients have a smaller one.
const WORKER_QUEUE_BYTES_MAX: usize = 4 << 20;

/// The maximum size in bytes of a chunk of small packets. A single message may be larger.
pub(super) const CHUNK_BYTES_MAX: usize = 64 << 10;

/// The maximum size in bytes of the control packets buffered for a client that does not read. Above it, the
/// connection is closed.
pub(super) const REPLIES_BYTES_MAX: usize = 1 << 20;

/// The maximum number of filters in a client's pending SUBACKs. Above it, the connection is closed.
pub(super) const FILTERS_WAITING_MAX: usize = 10_000;

/// The number of retained topics examined before yielding to other work. This takes a few hundred
/// microseconds.
pub(super) const SCAN_BUDGET: usize = 1_000;

/// The grace period after a client's deadline. It is needed because, after the machine was paused, packets
/// that the client sent in time can still be unread.
pub(super) const TIMEOUT_GRACE: Duration = Duration::from_millis(500);

/// How long after its Keep Alive timeout a client is assumed to have moved to another node. Only a node that
/// was frozen still has the connection then.
pub(super) const ABANDONED_AFTER: Duration = Duration::from_secs(5);

/// The maximum number of Topic Aliases per connection, in each direction.
pub(super) const TOPIC_ALIASES_MAX: u16 = 128;

/// The maximum Keep Alive of an MQTT 5 client in seconds. A client that asks for more, or for none, gets this
/// as its Server Keep Alive.
pub(super) const KEEP_ALIVE_MAX: u16 = 3_600;

/// Limits for the MQTT clients of one node.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientSettings {
    /// The maximum number of sessions, whether their clients are connected or offline.
    pub clients_max: usize,
    /// The maximum number of QoS 1 and 2 messages in flight per client, in each direction.
    pub window: u16,
    /// The maximum number of messages queued for an offline client. A connected client is limited only by
    /// `queue_bytes_max`.
    pub queue_messages_max: usize,
    /// The maximum total size in bytes of the messages queued for a client.
    pub queue_bytes_max: usize,
    /// The maximum number of subscriptions per client.
    pub subscriptions_max: usize,
    /// The maximum number of new filter shapes that one client may introduce. A shape is new if no existing
    /// filter has `+` at the same positions. Each shape adds a lookup for every message on the node.
    pub shapes_max: usize,
    /// The maximum time that the session of an offline client is kept.
    pub session_expiry_max: Duration,
    /// The maximum size in bytes of a packet from an accepted client. The default, 1,020 KiB, cannot be
    /// raised.
    pub packet_bytes_max: usize,
    /// The maximum number of levels in a client's topics and filters. The default, 32, cannot be raised.
    pub levels_max: usize,
}

impl ClientSettings {
    /// Returns the maximum total size in bytes of the messages queued for the client with this ID.
    pub(super) fn queue_bytes_for(&self, id: &str) -> usize {
        let limit = if WorkerClient::is_reserved(id) { WORKER_QUEUE_BYTES_MAX } else { usize::MAX };
        self.queue_bytes_max.min(limit)
    }
}

impl Default for ClientSettings {
    fn default() -> Self {
        Self {
            clients_max: 1_000_000,
            window: 32,
            queue_messages_max: 1_000,
            queue_bytes_max: 64 << 20,
            subscriptions_max: 50_000,
            shapes_max: 32,
            session_expiry_max: Duration::from_secs(7 * 24 * 60 * 60),
            packet_bytes_max: PACKET_BYTES_MAX,
            levels_max: LEVELS_MAX,
        }
    }
}
