//! Shared fixtures for the multicast and registry tests: clusters that use real signatures, and their nodes.

use std::sync::Arc;
use std::time::Duration;

use phalanx_base::{Boot, ClusterSeal, Generation, SEAL_BYTES};
use phalanx_discovery::{Announcement, ClusterScope, DiscoverContext, DynDiscover, StrategyAddress};
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};

/// How long a test waits for an expected event.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

/// A cluster's signing key. A worker has only the public half.
struct Seal {
    pair: Option<Ed25519KeyPair>,
    public: Vec<u8>,
}

impl ClusterSeal for Seal {
    fn seal(&self, message: &[u8]) -> Option<[u8; SEAL_BYTES]> {
        let signature = self.pair.as_ref()?.sign(message);
        signature.as_ref().try_into().ok()
    }

    fn is_sealed(&self, message: &[u8], seal: &[u8]) -> bool {
        UnparsedPublicKey::new(&ED25519, &self.public).verify(message, seal).is_ok()
    }
}

/// A test cluster, defined by its ID and the seed of its key.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Cluster {
    pub(crate) id: &'static str,
    pub(crate) seed: u8,
}

/// The cluster that most tests use.
pub(crate) const OURS: Cluster = Cluster { id: "ours", seed: 1 };

impl Cluster {
    /// Returns the discovery context of a node that has this cluster's secret, or only a worker's credential.
    pub(crate) fn context(self, is_worker: bool) -> DiscoverContext {
        let pair = Ed25519KeyPair::from_seed_unchecked(&[self.seed; 32]).expect("any 32 bytes are a seed");
        let public = pair.public_key().as_ref().to_vec();
        let pair = (!is_worker).then_some(pair);
        let scope = ClusterScope { id: self.id.to_owned(), seal: Arc::new(Seal { pair, public }) };
        DiscoverContext::system().with_cluster(scope)
    }
}

/// Returns the announcement of generation 1 of `node`.
pub(crate) fn announcement(node: &str, addresses: &str) -> Announcement {
    let boot = Boot { node: node.parse().unwrap(), generation: Generation::from_u64(1) };
    Announcement { boot, addresses: addresses.parse().unwrap() }
}

/// Builds a strategy from its address.
pub(crate) fn strategy(text: &str) -> DynDiscover {
    text.parse::<StrategyAddress>().and_then(StrategyAddress::strategy).expect(text)
}
