//! Picks local addresses in advance, for nodes that must know each other's addresses before they start.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;

use phalanx_core::Entropy;

/// The range to pick ports from. It is below the default ephemeral ranges of Linux, macOS and Windows, so a
/// picked port is still free when its node starts.
const PORTS: Range<u16> = 10_000..32_768;

/// The number of random ports to try per requested address.
const ATTEMPTS_MAX: usize = 100;

/// Returns `count` distinct loopback addresses whose ports are free for both UDP and TCP.
///
/// # Errors
/// Fails if other programs use nearly all ports in the range.
pub(super) fn free_addresses(count: usize, entropy: &impl Entropy) -> std::io::Result<Vec<String>> {
    let mut found = Vec::new();
    // Keep each port bound until all are found, so that none is picked twice.
    let mut held = Vec::new();
    for _ in 0..count.saturating_mul(ATTEMPTS_MAX) {
        if found.len() == count {
            break;
        }
        let port = PORTS.start + (entropy.bits64() % u64::from(PORTS.end - PORTS.start)) as u16;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        if let (Ok(udp), Ok(tcp)) = (UdpSocket::bind(address), TcpListener::bind(address)) {
            held.push((udp, tcp));
            found.push(address.to_string());
        }
    }
    if found.len() < count {
        let message = format!(
            "too few free ports between {} and {}: stop other programs that use them",
            PORTS.start, PORTS.end
        );
        return Err(std::io::Error::new(std::io::ErrorKind::AddrInUse, message));
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use phalanx_core::SystemEntropy;

    use super::*;

    /// A fake source of randomness that makes the port picker choose each port three times before it moves to
    /// the next port.
    struct RepeatingEntropy(std::sync::atomic::AtomicU64);

    impl Entropy for RepeatingEntropy {
        fn fill(&self, bytes: &mut [u8]) {
            let drawn = self.0.fetch_add(1, std::sync::atomic::Ordering::Relaxed) / 3;
            bytes.copy_from_slice(&drawn.to_le_bytes());
        }
    }

    #[test]
    fn addresses_are_distinct_and_not_ephemeral() {
        let found = free_addresses(50, &SystemEntropy::new()).unwrap();
        let ports: BTreeSet<u16> =
            found.iter().map(|address| address.parse::<SocketAddr>().unwrap().port()).collect();
        assert_eq!(ports.len(), 50);
        assert!(ports.iter().all(|port| PORTS.contains(port)), "{ports:?}");
        // The ports have been released, although another program may have taken some since.
        assert!(found.iter().any(|address| UdpSocket::bind(address).is_ok()));
    }

    #[test]
    fn port_in_use_is_skipped() {
        let draws = || RepeatingEntropy(std::sync::atomic::AtomicU64::new(3 * 4_321));
        let first = free_addresses(1, &draws()).unwrap();
        // If this fails, another program has taken the port, which serves the test equally well.
        let _taken = TcpListener::bind(&first[0]);
        let others = free_addresses(2, &draws()).unwrap();
        assert!(!others.contains(&first[0]), "{first:?} {others:?}");
    }
}
