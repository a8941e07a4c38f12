//! The order in which a dial tries several secrets. No I/O and no clock.
//!
//! During a secret rotation, some nodes know only the older secret and reject the current one. The secret
//! that a peer accepted is tried first for a while, so that only one handshake is wasted.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;

use crate::trust::{Credential, ProvedBy};

/// How long an older secret is preferred. After that the current secret is tried first again, since the peer
/// may have received it.
const KEPT: Duration = Duration::from_secs(600);
/// The maximum number of peers remembered. When the map is full, the entry closest to expiry is evicted.
const PROOFS_MAX: usize = 4096;

/// The peers that accepted an older secret, each with that secret's public key and the entry's expiry time.
#[derive(Debug, Default)]
pub(super) struct Proofs(BTreeMap<SocketAddr, (ProvedBy, Instant)>);

impl Proofs {
    /// Sorts `secrets` into the order in which to try them for `address`.
    pub(super) fn order(&self, now: Instant, address: SocketAddr, secrets: &mut [Credential]) {
        if let Some((taken, _)) = self.0.get(&address).filter(|(_, until)| now < *until) {
            // The sort is stable, so the other secrets keep their order.
            secrets.sort_by_key(|secret| secret.present_public() != *taken);
        }
    }

    /// Records that the peer at `address` accepted `secret`. Accepting the current secret clears the peer's
    /// entry.
    pub(super) fn taken(&mut self, now: Instant, address: SocketAddr, secret: &ProvedBy, is_present: bool) {
        if is_present {
            self.0.remove(&address);
            return;
        }
        if self.0.len() >= PROOFS_MAX && !self.0.contains_key(&address) {
            let next = self.0.iter().min_by_key(|(_, (_, until))| *until).map(|(address, _)| *address);
            next.and_then(|next| self.0.remove(&next));
        }
        // The expiry is not extended, so that the current secret is retried even if the peer is dialled
        // often.
        let taken = self.0.entry(address).or_insert((*secret, now + KEPT));
        if taken.0 != *secret || taken.1 <= now {
            *taken = (*secret, now + KEPT);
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
    fn what_a_peer_has_taken_comes_first_for_a_while() {
        let both = Secrets::from(Secret::random()).with_new(Secret::random()).unwrap();
        let secrets = Credential::from(&both).each();
        let [present, older] = [0, 1].map(|at: usize| secrets[at].present_public());
        let (start, mut proofs) = (Instant::now(), Proofs::default());
        let first = |proofs: &Proofs, now, n| {
            let mut secrets = secrets.clone();
            proofs.order(now, address(n), &mut secrets);
            secrets[0].present_public()
        };
        proofs.taken(start, address(1), &older, false);
        assert_eq!([1, 2].map(|n| first(&proofs, start, n)), [older, present]);
        proofs.taken(start + KEPT / 2, address(1), &older, false);
        assert_eq!(first(&proofs, start + KEPT, 1), present, "the expiry is not extended");
        proofs.taken(start + KEPT, address(1), &older, false);
        assert_eq!(first(&proofs, start + KEPT, 1), older);
        proofs.taken(start + KEPT, address(1), &present, true);
        assert_eq!(first(&proofs, start + KEPT, 1), present);
    }

    #[test]
    fn memory_is_bounded_and_the_oldest_goes() {
        let (start, mut proofs) = (Instant::now(), Proofs::default());
        for n in 0..PROOFS_MAX + 10 {
            proofs.taken(start + Duration::from_millis(n as u64), address(n), &[1; 32], false);
        }
        assert_eq!(proofs.0.len(), PROOFS_MAX);
        assert!(!proofs.0.contains_key(&address(9)) && proofs.0.contains_key(&address(10)));
    }
}
