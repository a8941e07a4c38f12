//! Limits MQTT connections to the process's open-file limit, minus a reserve for the rest of the node.
//! Unauthenticated clients have separate slots, so they cannot displace authenticated ones.

use std::collections::VecDeque;
use std::sync::{Arc, LazyLock, Mutex, PoisonError};

use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Duration, Instant, sleep};

use crate::topics::seldom::Seldom;

/// The number of file descriptors reserved for the store, links and jobs.
const SPARE_FILES: usize = 256;

/// The maximum number of concurrent handshakes.
const INTRODUCING_MAX: usize = 1_024;

/// How long a handshake is protected from eviction, however many clients are waiting. After an outage all
/// clients reconnect at once, and a busy machine must not abort the handshakes that it has started.
const GRACE: Duration = Duration::from_secs(3);

/// The interval at which a new client checks for a free handshake slot.
const LOOK_PAUSE: Duration = Duration::from_millis(20);

/// The process-wide slots. All nodes and listeners in a process share its open-file limit.
static PLACES: LazyLock<Arc<Places>> = LazyLock::new(|| Arc::new(Places::new(open_files_max())));

/// The slots that limit the number of MQTT connections.
#[derive(Debug)]
pub(super) struct Places {
    introduced: Arc<Semaphore>,
    /// The occupied handshake slots, oldest first.
    introducing: Mutex<VecDeque<(Instant, oneshot::Sender<()>)>>,
    introducing_max: usize,
    refused: Mutex<Seldom>,
}

/// A handshake slot. It resolves when a newer client evicts its holder.
pub(super) type Introducing = oneshot::Receiver<()>;

impl Places {
    pub(super) fn of_process() -> Arc<Self> {
        PLACES.clone()
    }

    /// Creates the slots for an open-file limit of `files`.
    pub(super) fn new(files: usize) -> Self {
        let connections = files.saturating_sub(SPARE_FILES).max(files / 2);
        let introducing_max = (connections / 4).clamp(1, INTRODUCING_MAX);
        let introduced = connections.saturating_sub(introducing_max).min(Semaphore::MAX_PERMITS);
        Self {
            introduced: Arc::new(Semaphore::new(introduced)),
            introducing: Mutex::default(),
            introducing_max,
            refused: Mutex::default(),
        }
    }

    /// Waits for a handshake slot. If none is free, evicts the oldest handshake once it has had [`GRACE`].
    pub(super) async fn introduce(&self) -> Introducing {
        loop {
            match self.try_introduce(Instant::now()) {
                Some(place) => return place,
                None => sleep(LOOK_PAUSE).await,
            }
        }
    }

    fn try_introduce(&self, now: Instant) -> Option<Introducing> {
        let mut introducing = self.introducing.lock().unwrap_or_else(PoisonError::into_inner);
        if introducing.len() >= self.introducing_max {
            introducing.retain(|(_, other)| !other.is_closed());
        }
        if introducing.len() >= self.introducing_max {
            introducing.pop_front_if(|(since, _)| *since + GRACE <= now)?;
        }
        let (taken, place) = oneshot::channel();
        introducing.push_back((now, taken));
        Some(place)
    }

    /// Takes a slot for an authenticated client, to hold until its connection closes. Returns `None` if none
    /// is free.
    pub(super) fn let_in(&self) -> Option<OwnedSemaphorePermit> {
        let place = self.introduced.clone().try_acquire_owned().ok();
        if place.is_none()
            && let Some(count) = self.refused.lock().unwrap_or_else(PoisonError::into_inner).again()
        {
            tracing::warn!(
                count,
                "refusing MQTT clients because the open-file limit is reached; raise it (systemd's \
                 LimitNOFILE, or ulimit -n), or add a control node"
            );
        }
        place
    }
}

#[cfg(unix)]
fn open_files_max() -> usize {
    use rustix::process::{Resource, getrlimit};
    let files = getrlimit(Resource::Nofile).current;
    files.and_then(|files| usize::try_from(files).ok()).unwrap_or(usize::MAX)
}

#[cfg(not(unix))]
fn open_files_max() -> usize {
    usize::MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_left_for_the_rest_of_the_node() {
        for (files, connections) in [(65_536, 65_280), (1_024, 768), (256, 128), (4, 2)] {
            let places = Places::new(files);
            assert_eq!(places.introduced.available_permits() + places.introducing_max, connections);
        }
        assert_eq!(Places::new(usize::MAX).introducing_max, INTRODUCING_MAX);
    }

    #[tokio::test]
    async fn silent_clients_keep_no_other_one_out() {
        // Two handshake slots and six connection slots.
        let places = Places::new(16);
        let start = Instant::now();
        let mut silent: Vec<Introducing> = (0..2).filter_map(|_| places.try_introduce(start)).collect();
        assert!(
            places.try_introduce(start + GRACE / 2).is_none(),
            "a handshake must not be evicted during its grace period"
        );
        let is_over = |place: &mut Introducing| place.try_recv() == Err(oneshot::error::TryRecvError::Closed);
        let mut next = places.try_introduce(start + GRACE).unwrap();
        assert_eq!(silent.iter_mut().map(is_over).collect::<Vec<_>>(), [true, false]);
        // A finished handshake frees its slot immediately.
        silent.clear();
        assert!(places.try_introduce(start + GRACE).is_some() && !is_over(&mut next));

        let mut clients: Vec<_> = (0..6).map_while(|_| places.let_in()).collect();
        assert!(clients.len() == 6 && places.let_in().is_none());
        clients.pop();
        assert!(places.let_in().is_some());
    }
}
