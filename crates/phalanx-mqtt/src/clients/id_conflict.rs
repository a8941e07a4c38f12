//! Detection of clients that share a client ID. Each reconnects immediately, so they take over the session
//! from each other in a loop.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use phalanx_topics::Now;
use serde::{Deserialize, Serialize};

use super::Clients;

/// The number of session takeovers within `CONFLICT_WINDOW` at which a client ID conflict is reported.
const CONFLICT_TAKEOVERS: u32 = 5;
const CONFLICT_WINDOW: Duration = Duration::from_secs(10);

/// The maximum number of unpolled conflicts. More are dropped, because a conflict that persists is reported
/// again.
const PENDING_MAX: usize = 100;

/// A report that several clients keep taking over the same client ID. Each client needs a unique ID.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Contested {
    /// The client ID in conflict.
    pub client: String,
    /// The addresses of the last two connections that used the ID.
    pub addresses: [SocketAddr; 2],
}

/// The recent consecutive takeovers of a client ID, in the form that is sent between nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Takeovers {
    count: u32,
    /// The time in milliseconds since the first session takeover of this series.
    for_ms: u64,
    /// The address of the last connection that was closed because another connection used the same client ID.
    address: SocketAddr,
}

/// The recent consecutive takeovers of a client ID, timed by the local clock.
#[derive(Debug, Clone, Copy)]
pub(super) struct TakeoverStreak {
    count: u32,
    since: Instant,
}

impl TakeoverStreak {
    /// Counts one more takeover of a session. `address` belongs to the connection that was taken over. Starts
    /// a new count if the previous count, `before`, began too long ago.
    pub(super) fn next(before: Option<Self>, now: Now, address: SocketAddr) -> Takeovers {
        let streak = before.filter(|streak| now.at.saturating_duration_since(streak.since) < CONFLICT_WINDOW);
        let since = streak.map_or(now.at, |streak| streak.since);
        let for_ms = u64::try_from(now.at.saturating_duration_since(since).as_millis()).unwrap_or(u64::MAX);
        Takeovers { count: streak.map_or(0, |streak| streak.count) + 1, for_ms, address }
    }
}

impl Clients {
    /// Records that a new connection took over a client ID, and returns the streak of takeovers to store in
    /// the session. If the streak has reached `CONFLICT_TAKEOVERS`, reports an ID conflict and returns `None`
    /// instead.
    pub(super) fn record_takeover(
        &mut self,
        now: Now,
        client: &str,
        from: SocketAddr,
        takeovers: Takeovers,
    ) -> Option<TakeoverStreak> {
        if takeovers.count >= CONFLICT_TAKEOVERS {
            if self.id_conflicts.len() < PENDING_MAX {
                let addresses = [takeovers.address, from];
                self.id_conflicts.push_back(Contested { client: client.to_owned(), addresses });
            }
            return None;
        }
        let since = now.at.checked_sub(Duration::from_millis(takeovers.for_ms))?;
        Some(TakeoverStreak { count: takeovers.count, since })
    }

    /// Returns the next detected client ID conflict.
    pub fn poll_contested(&mut self) -> Option<Contested> {
        self.id_conflicts.pop_front()
    }
}
