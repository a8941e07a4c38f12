//! Limits MQTT connections to the process's open-file limit, minus a reserve for the rest of the node.
//! Unauthenticated clients have separate slots, so they cannot displace authenticated ones.

use std::collections::VecDeque;
use std::sync::{Arc, LazyLock, Mutex, PoisonError};

use phalanx_node::internal::open_files_max;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Duration, Instant, sleep};

use crate::log_throttle::LogThrottle;

/// The number of file descriptors reserved for the store, links and jobs.
const SPARE_FILES: usize = 256;

/// The maximum number of concurrent handshakes.
const HANDSHAKES_MAX: usize = 1_024;

/// How long a new handshake cannot be aborted to make space for waiting clients, however many there are.
/// Without this protection, a busy machine would keep aborting handshakes when all clients reconnect at once
/// after an outage.
const GRACE: Duration = Duration::from_secs(3);

/// The interval at which a new client checks for a free handshake slot.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The process-wide slots. All nodes and listeners in a process share its open-file limit.
static SLOTS: LazyLock<Arc<ConnectionSlots>> =
    LazyLock::new(|| Arc::new(ConnectionSlots::new(open_files_max().try_into().unwrap_or(usize::MAX))));

/// The slots that limit the number of MQTT connections.
#[derive(Debug)]
pub(super) struct ConnectionSlots {
    connected: Arc<Semaphore>,
    /// The occupied handshake slots, oldest first.
    handshakes: Mutex<VecDeque<(Instant, oneshot::Sender<()>)>>,
    handshakes_max: usize,
    refused: Mutex<LogThrottle>,
}

/// A handshake slot. It resolves when a newer client evicts its holder.
pub(super) type HandshakeSlot = oneshot::Receiver<()>;

impl ConnectionSlots {
    pub(super) fn global() -> Arc<Self> {
        SLOTS.clone()
    }

    /// Creates the slots for an open-file limit of `files`.
    pub(super) fn new(files: usize) -> Self {
        let connections = files.saturating_sub(SPARE_FILES).max(files / 2);
        let handshakes_max = (connections / 4).clamp(1, HANDSHAKES_MAX);
        let connected = connections.saturating_sub(handshakes_max).min(Semaphore::MAX_PERMITS);
        Self {
            connected: Arc::new(Semaphore::new(connected)),
            handshakes: Mutex::default(),
            handshakes_max,
            refused: Mutex::default(),
        }
    }

    /// Waits for a handshake slot. If none is free, evicts the oldest handshake once it has had [`GRACE`].
    pub(super) async fn begin_handshake(&self) -> HandshakeSlot {
        loop {
            match self.try_begin_handshake(Instant::now()) {
                Some(slot) => return slot,
                None => sleep(POLL_INTERVAL).await,
            }
        }
    }

    fn try_begin_handshake(&self, now: Instant) -> Option<HandshakeSlot> {
        let mut handshakes = self.handshakes.lock().unwrap_or_else(PoisonError::into_inner);
        if handshakes.len() >= self.handshakes_max {
            handshakes.retain(|(_, other)| !other.is_closed());
        }
        if handshakes.len() >= self.handshakes_max {
            handshakes.pop_front_if(|(since, _)| *since + GRACE <= now)?;
        }
        let (taken, slot) = oneshot::channel();
        handshakes.push_back((now, taken));
        Some(slot)
    }

    /// Takes a slot for an authenticated client, to hold until its connection closes. Returns `None` if none
    /// is free.
    pub(super) fn try_admit(&self) -> Option<OwnedSemaphorePermit> {
        let slot = self.connected.clone().try_acquire_owned().ok();
        if slot.is_none()
            && let Some(count) = self.refused.lock().unwrap_or_else(PoisonError::into_inner).record()
        {
            tracing::warn!(
                count,
                "refusing MQTT clients because the open-file limit is reached; raise it (systemd's \
                 LimitNOFILE, or ulimit -n), or add a control node"
            );
        }
        slot
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_descriptors_are_reserved_for_the_rest_of_the_node() {
        for (files, connections) in [(65_536, 65_280), (1_024, 768), (256, 128), (4, 2)] {
            let slots = ConnectionSlots::new(files);
            assert_eq!(slots.connected.available_permits() + slots.handshakes_max, connections);
        }
        assert_eq!(ConnectionSlots::new(usize::MAX).handshakes_max, HANDSHAKES_MAX);
    }

    #[tokio::test]
    async fn stalled_handshakes_do_not_block_other_clients() {
        // Two handshake slots and six connection slots.
        let slots = ConnectionSlots::new(16);
        let start = Instant::now();
        let mut stalled: Vec<HandshakeSlot> =
            (0..2).filter_map(|_| slots.try_begin_handshake(start)).collect();
        assert!(
            slots.try_begin_handshake(start + GRACE / 2).is_none(),
            "a handshake must not be evicted during its grace period"
        );
        let is_evicted =
            |slot: &mut HandshakeSlot| slot.try_recv() == Err(oneshot::error::TryRecvError::Closed);
        let mut next = slots.try_begin_handshake(start + GRACE).unwrap();
        assert_eq!(stalled.iter_mut().map(is_evicted).collect::<Vec<_>>(), [true, false]);
        // A finished handshake frees its slot immediately.
        stalled.clear();
        assert!(slots.try_begin_handshake(start + GRACE).is_some() && !is_evicted(&mut next));

        let mut clients: Vec<_> = (0..6).map_while(|_| slots.try_admit()).collect();
        assert!(clients.len() == 6 && slots.try_admit().is_none());
        clients.pop();
        assert!(slots.try_admit().is_some());
    }
}
