//! Configurable settings and fixed timing constants of the job layer.

use std::time::Duration;

/// Session timing and worker limits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The interval at which each side of a worker session sends a heartbeat.
    pub beat_interval: Duration,
    /// How long a session can go without receiving anything from the peer before it is considered lost.
    pub silence_max: Duration,
    /// The maximum number of concurrent requests on a worker. Further requests are rejected as busy.
    pub running_requests_max: usize,
    /// The maximum number of concurrent tasks on a worker. Further tasks are rejected as busy.
    pub tasks_max: usize,
    /// The maximum total size in bytes of a worker's unacknowledged events. Beyond this size, the oldest
    /// events of the largest log are dropped, and the event handler gets a notice of lost events.
    pub outbox_bytes_max: usize,
    /// How long the cluster must be stable before a control node hands over workers to rebalance. The delay
    /// does not apply to a node that is leaving or to a worker without an owner.
    pub settle: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            beat_interval: Duration::from_secs(5),
            silence_max: Duration::from_secs(15),
            running_requests_max: 1_024,
            tasks_max: 4_096,
            outbox_bytes_max: 16 << 20,
            settle: Duration::from_secs(10),
        }
    }
}

/// How long a replaced or released session stays open to deliver outstanding replies.
pub const LINGER: Duration = Duration::from_secs(10);

/// The grace period of a task that is stopped because its worker has had no owner for too long.
pub const DISCONNECT_GRACE: Duration = Duration::from_secs(10);

/// How long a control node keeps the state of a worker whose link is lost.
pub const LOST_PROXY_KEPT: Duration = Duration::from_secs(120);

/// The minimum time that a worker stays with its owner when a rival control node claims it only on the
/// grounds that the owner seems to be down. This gives gossip time to converge.
pub const OWNER_HELD_MIN: Duration = Duration::from_secs(10);

/// The delay before a control node retries a claim that was refused or got no response.
pub const CLAIM_RETRY: Duration = Duration::from_secs(2);

/// How long a control node waits before it claims a worker again, if it has a valid handover offer for that
/// worker.
///
/// The delay is short because such a claim usually just arrived too early. The old owner's last
/// acknowledgements travel to the worker over a different link, and are still in flight.
pub const OFFER_RETRY: Duration = Duration::from_millis(100);

/// The safety margin between the expiry of a handover offer and the moment at which the old owner resumes
/// hosting the worker. The margin exceeds the time that an offer can be in flight.
pub const OFFER_MARGIN: Duration = Duration::from_secs(15);

/// The minimum interval between scans of in-flight calls for expired deadlines. A scan of a full table takes
/// tens of microseconds.
pub(crate) const DEADLINE_SCAN_INTERVAL: Duration = Duration::from_millis(1);
