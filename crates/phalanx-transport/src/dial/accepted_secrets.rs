//! The order in which a dial tries several secrets. This module does no I/O and reads no clock.
//!
//! During a secret rotation, some nodes know only the older secret and reject the current one. The secret
//! that a peer accepted is tried first for a while, so that only one handshake is wasted.

use std::net::SocketAddr;
use std::time::Duration;

use phalanx_base::sorted::{SharedSort, SortedMap};
use tokio::time::Instant;

use crate::trust::{Credential, SecretId};

/// After a peer has accepted an older secret, dials to that peer try this secret first for this long. After
/// that they try the current secret first again, since the peer may have received it by then.
const PREFERENCE_TTL: Duration = Duration::from_secs(600);
/// The maximum number of peers remembered. When the map is full, the entry closest to expiry is evicted.
const PEERS_MAX: usize = 4096;

/// The peers that accepted an older secret, each with that secret's public key and the entry's expiry time.
#[derive(Debug, Default)]
pub(super) struct AcceptedSecrets(SortedMap<SocketAddr, (SecretId, Instant)>);

impl AcceptedSecrets {
    /// Sorts `secrets` into the order in which to try them for `address`.
    pub(super) fn order(&self, now: Instant, address: SocketAddr, secrets: &mut [Credential]) {
        if let Some((accepted, _)) = self.0.get(&address).filter(|(_, until)| now < *until) {
            // The sort is stable, so the other secrets keep their order.
            secrets.shared_sort_by_key(|secret| secret.present_public() != *accepted);
        }
    }

    /// Records that the peer at `address` accepted `secret`. Accepting the current secret clears the peer's
    /// entry.
    pub(super) fn record(&mut self, now: Instant, address: SocketAddr, secret: &SecretId, is_current: bool) {
        if is_current {
            self.0.remove(&address);
            return;
        }
        if self.0.len() >= PEERS_MAX && !self.0.contains_key(&address) {
            let next = self.0.iter().min_by_key(|(_, (_, until))| *until).map(|(address, _)| *address);
            next.and_then(|next| self.0.remove(&next));
        }
        // The expiry is not extended, so that the current secret is retried even if the peer is dialled
        // often.
        let entry = self.0.entry(address).or_insert((*secret, now + PREFERENCE_TTL));
        if entry.0 != *secret || entry.1 <= now {
            *entry = (*secret, now + PREFERENCE_TTL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Secret, Secrets};

    fn address(n: usize) -> SocketAddr {
        SocketAddr::from(([10, 0, (n >> 8) as u8, n as u8], 7000))
    }

    #[test]
    fn accepted_secret_is_preferred_until_expiry() {
        let both = Secrets::from(Secret::random()).with_new(Secret::random()).unwrap();
        let secrets = Credential::from(&both).split_by_secret();
        let [current, older] = [0, 1].map(|at: usize| secrets[at].present_public());
        let start = Instant::now();
        let mut accepted = AcceptedSecrets::default();
        let first = |accepted: &AcceptedSecrets, now, n| {
            let mut secrets = secrets.clone();
            accepted.order(now, address(n), &mut secrets);
            secrets[0].present_public()
        };
        accepted.record(start, address(1), &older, false);
        assert_eq!([1, 2].map(|n| first(&accepted, start, n)), [older, current]);
        accepted.record(start + PREFERENCE_TTL / 2, address(1), &older, false);
        assert_eq!(first(&accepted, start + PREFERENCE_TTL, 1), current, "the expiry is not extended");
        accepted.record(start + PREFERENCE_TTL, address(1), &older, false);
        assert_eq!(first(&accepted, start + PREFERENCE_TTL, 1), older);
        accepted.record(start + PREFERENCE_TTL, address(1), &current, true);
        assert_eq!(first(&accepted, start + PREFERENCE_TTL, 1), current);
    }

    #[test]
    fn oldest_entry_is_evicted_when_full() {
        let start = Instant::now();
        let mut accepted = AcceptedSecrets::default();
        for n in 0..PEERS_MAX + 10 {
            accepted.record(start + Duration::from_millis(n as u64), address(n), &[1; 32], false);
        }
        assert_eq!(accepted.0.len(), PEERS_MAX);
        assert!(!accepted.0.contains_key(&address(9)) && accepted.0.contains_key(&address(10)));
    }
}
