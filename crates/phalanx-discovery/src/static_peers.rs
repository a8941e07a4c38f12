//! The simplest strategy: a fixed list of addresses.

use std::net::IpAddr;
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::StreamExt;
use phalanx_base::{Address, AddressError, Host};
use tracing::{debug, info, warn};

use crate::{
    Attempt, Candidate, Candidates, Discover, DiscoverContext, DiscoverError, Refresh, ResolveError, Resolver,
};

/// The maximum number of concurrent name lookups: enough that one dead name delays few others, but not enough
/// for a long list to flood a name server.
const LOOKUPS_MAX: usize = 16;

/// A strategy that finds control nodes at a fixed list of addresses.
///
/// A host name may resolve to many control nodes and may change, so it is resolved at each lookup. A name
/// that fails does not affect the others, and is logged as a warning when it starts failing.
#[derive(Debug, Default)]
pub struct StaticPeers {
    peers: Vec<Peer>,
    refresh: Refresh,
}

#[derive(Debug)]
struct Peer {
    address: Address,
    /// Whether the peer's last lookup failed, so that retries do not repeat the warning.
    failing: AtomicBool,
}

/// An error from parsing a list of peer addresses.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeersError {
    /// The list has more than [`StaticPeers::PEERS_MAX`] addresses.
    #[error(
        "more than {} peers: give fewer, or use a DNS name that resolves to many",
        StaticPeers::PEERS_MAX
    )]
    TooMany,
    /// An address in the list is invalid.
    #[error("peer {number}, {text:?}: {reason}")]
    Address {
        /// The address's position in the list, starting at 1.
        number: usize,
        /// The text of the invalid address.
        text: String,
        /// The parse error. Its positions are byte offsets into `text`.
        reason: AddressError,
    },
}

impl StaticPeers {
    /// The maximum number of peers, equal to the maximum number of candidates.
    pub const PEERS_MAX: usize = Candidates::LENGTH_MAX;

    /// Creates a strategy that dials `addresses` in order. Addresses beyond [`StaticPeers::PEERS_MAX`] are
    /// ignored with a warning.
    #[must_use]
    pub fn new(addresses: impl IntoIterator<Item = impl Into<Address>>) -> Self {
        let mut addresses = addresses.into_iter().map(Into::into);
        let peer = |address| Peer { address, failing: AtomicBool::new(false) };
        let peers = addresses.by_ref().take(Self::PEERS_MAX).map(peer).collect();
        if addresses.next().is_some() {
            warn!(peers_max = Self::PEERS_MAX, "too many static peers; ignoring those beyond the limit");
        }
        Self { peers, refresh: Refresh::default() }
    }

    /// Parses a list of addresses separated by commas or white space. An empty string gives an empty list.
    ///
    /// # Errors
    /// Returns [`PeersError`] if an address is invalid or there are too many.
    pub fn parse(text: &str) -> Result<Self, PeersError> {
        let mut addresses = Vec::new();
        let texts = text.split(|c: char| c == ',' || c.is_whitespace()).filter(|text| !text.is_empty());
        for (number, text) in (1..).zip(texts) {
            if number > Self::PEERS_MAX {
                return Err(PeersError::TooMany);
            }
            let invalid = |reason| PeersError::Address { number, text: text.to_owned(), reason };
            addresses.push(text.parse::<Address>().map_err(invalid)?);
        }
        Ok(Self::new(addresses))
    }

    /// Sets how often the peers' names are resolved. Defaults to every 5 s.
    #[must_use]
    pub fn refresh(self, refresh: Refresh) -> Self {
        Self { refresh, ..self }
    }

    /// Iterates over the peers' addresses, before name resolution.
    pub fn addresses(&self) -> impl ExactSizeIterator<Item = &Address> {
        self.peers.iter().map(|peer| &peer.address)
    }
}

impl Peer {
    /// Resolves this peer into candidates, and also returns the journal entries for its DNS queries.
    async fn find(&self, resolver: &dyn Resolver) -> (Result<Vec<Candidate>, ResolveError>, Vec<Attempt>) {
        let name = match self.address.host() {
            Host::Ip(ip) => return (Ok(vec![self.candidate(*ip)]), Vec::new()),
            Host::Name(name) => name,
        };
        let answers = resolver.addresses(name).await;
        let attempts = answers.attempts(name).into();
        let ips = answers.joined(name);
        match &ips {
            Err(error) => self.log_failure(error),
            Ok(_) if self.failing.swap(false, Ordering::Relaxed) => {
                info!(address = %self.address, "a peer's name resolves again");
            }
            Ok(_) => {}
        }
        (ips.map(|ips| ips.into_iter().map(|ip| self.candidate(ip)).collect()), attempts)
    }

    fn candidate(&self, ip: IpAddr) -> Candidate {
        Candidate { address: self.address.clone(), socket: (ip, self.address.port()).into() }
    }

    fn log_failure(&self, error: &ResolveError) {
        if self.failing.swap(true, Ordering::Relaxed) {
            debug!(address = %self.address, %error, "a peer's name still cannot be resolved");
        } else {
            warn!(address = %self.address, %error, "cannot resolve a peer's name; retrying");
        }
    }
}

impl Discover for StaticPeers {
    async fn find(&self, context: &DiscoverContext) -> Result<Candidates, DiscoverError> {
        // Process results in the order of the peers, not in completion order, so that a simulation run is
        // reproducible.
        let lookups: Vec<_> = self.peers.iter().map(|peer| peer.find(context.resolver.as_ref())).collect();
        let mut answers = futures_util::stream::iter(lookups).buffered(LOOKUPS_MAX);
        let mut found = Candidates::default();
        let (mut first, mut failed) = (None, 0);
        while let Some((answer, attempts)) = answers.next().await {
            for attempt in attempts {
                context.tried(|| attempt);
            }
            match answer {
                Ok(candidates) => found.extend(candidates),
                Err(error) => {
                    failed += 1;
                    first.get_or_insert(error);
                }
            }
        }
        match first {
            Some(first) if found.is_empty() => Err(DiscoverError::Unresolved { first, failed }),
            _ => Ok(found),
        }
    }

    fn refresh(&self) -> Refresh {
        self.refresh
    }
}

impl FromStr for StaticPeers {
    type Err = PeersError;
    fn from_str(text: &str) -> Result<Self, PeersError> {
        Self::parse(text)
    }
}
