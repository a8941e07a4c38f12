//! Briefly advertises a shared address again, for a peer that has missed the conflict.
//!
//! Two nodes behind different NAT routers can have the same private address. Each drops the address when it sees that
//! the other advertises it. If one node drops it before the other has looked, the other would keep it forever.

use std::net::SocketAddr;
use std::time::Duration;

use phalanx_base::sorted::SortedMap;
use tokio::time::Instant;

/// How long a peer may keep a shared address before the echo. An echo is shorter, so it never causes another.
const DELAY: Duration = Duration::from_secs(10);

/// The length of an echo. It spans at least one check of the addresses.
const LENGTH: Duration = Duration::from_secs(4);

/// The addresses that this node has dropped but a peer still advertises, and since when.
#[derive(Debug, Default)]
pub(super) struct Echoes(SortedMap<SocketAddr, Instant>);

impl Echoes {
    /// Replaces the list of such addresses, and returns those to advertise now.
    pub(super) fn update(
        &mut self,
        now: Instant,
        contested: impl IntoIterator<Item = SocketAddr>,
    ) -> Vec<SocketAddr> {
        self.0 = contested.into_iter().map(|it| (it, self.0.get(&it).copied().unwrap_or(now))).collect();
        let due = self.0.iter().filter(|(_, since)| (DELAY..DELAY + LENGTH).contains(&(now - **since)));
        due.map(|(address, _)| *address).collect()
    }
}
