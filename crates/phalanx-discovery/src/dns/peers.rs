//! The strategy that finds control nodes in DNS.

use phalanx_base::{Address, DnsName};
use tracing::warn;

use super::host_spec::{HostSpec, LookupMode};
use super::partial_failure::PartialFailureLog;
use super::search::search;
use crate::{Candidates, Discover, DiscoverContext, DiscoverError, Refresh};

/// A strategy that finds control nodes in DNS. It uses [`addresses`](Self::addresses) (A and AAAA),
/// [`services`](Self::services) (SRV) or a [`chain`](Self::chain) (NAPTR), or chooses per address with
/// [`auto`](Self::auto).
///
/// Every lookup resolves the names again and takes at most 12 s. Answers are cached for the TTL of their
/// records. A and AAAA are queried concurrently. IPv4 addresses come first, and each family is shuffled to
/// spread the load. Until the cluster has formed, the lookup is repeated every 5 s, or as set with
/// [`refresh`](Self::refresh).
///
/// A name without any records is an error, like a failed query, because the name may be misspelled. An SRV
/// record with the target `.` declares that the service is unavailable; it yields no candidates and no error.
///
/// Address syntax:
/// `phalanx://HOST[:PORT][,HOST[:PORT]…][;discover=auto|dns|srv|naptr][;transport=quic|tls|wss][;refresh=5s]`, for example `phalanx://control.example.org;discover=srv`. `srv` and `naptr` take no port, because the records provide it. `transport` applies only to `auto` and `dns`.
///
/// ```
/// use phalanx_discovery::{DnsPeers, Refresh};
///
/// let peers = DnsPeers::chain(["example.org".parse()?]).refresh(Refresh::Every(std::time::Duration::from_secs(2)));
/// # Ok::<(), phalanx_base::HostError>(())
/// ```
#[derive(Debug)]
pub struct DnsPeers {
    specs: Vec<HostSpec>,
    refresh: Refresh,
    failure_log: PartialFailureLog,
}

impl DnsPeers {
    /// The maximum number of DNS names, equal to the number of control nodes in the largest cluster. Further
    /// names are ignored with a warning.
    pub const NAMES_MAX: usize = 128;

    /// Creates a strategy that queries the A and AAAA records of each name. Candidates keep the port (7000 by
    /// default) and transport of their address. IP addresses are used unchanged.
    #[must_use]
    pub fn addresses(addresses: impl IntoIterator<Item = Address>) -> Self {
        Self::from_specs(addresses.into_iter().map(|address| HostSpec::new(&address, LookupMode::Addresses)))
    }

    /// Creates a strategy that queries the SRV records of `_phx._udp.NAME` (QUIC) and `_phx._tcp.NAME` (TLS
    /// over TCP), and then the A and AAAA records of their targets. QUIC comes first. For each transport,
    /// targets are sorted by priority, and by weighted random selection within a priority (RFC 2782).
    #[must_use]
    pub fn services(names: impl IntoIterator<Item = DnsName>) -> Self {
        Self::from_specs(names.into_iter().map(|name| spec_for_name(name, LookupMode::Services)))
    }

    /// Creates a strategy that queries the NAPTR records of each name (RFC 3403, used as in RFC 3263). It
    /// follows the services `phx+d2q` (QUIC), `phx+d2t` (TLS over TCP) and `phx+d2w` (WebSocket over TLS),
    /// sorted by order and then preference. With the flag `s`, the replacement is any name that has SRV
    /// records. With the flag `a`, it is a host name, and the port is 7000.
    ///
    /// If this finds no node, the strategy falls back to [`services`](Self::services), and then to the name's
    /// A and AAAA records with port 7000 and any transport.
    #[must_use]
    pub fn chain(names: impl IntoIterator<Item = DnsName>) -> Self {
        Self::from_specs(names.into_iter().map(|name| spec_for_name(name, LookupMode::Chain)))
    }

    /// Creates a strategy that chooses the lookup for each address. An IP address is used unchanged. A name
    /// that has a port or transport, or that is in this machine's hosts file, is resolved with A and AAAA.
    /// Any other name is looked up as by [`chain`](Self::chain).
    #[must_use]
    pub fn auto(addresses: impl IntoIterator<Item = Address>) -> Self {
        Self::from_specs(addresses.into_iter().map(|address| {
            let bare = address.explicit_port().is_none() && address.transport().is_none();
            HostSpec::new(&address, if bare { LookupMode::Auto } else { LookupMode::Addresses })
        }))
    }

    /// Sets how often the DNS lookup is repeated.
    #[must_use]
    pub fn refresh(self, refresh: Refresh) -> Self {
        Self { refresh, ..self }
    }

    pub(super) fn from_specs(specs: impl IntoIterator<Item = HostSpec>) -> Self {
        let mut specs = specs.into_iter();
        let taken = specs.by_ref().take(Self::NAMES_MAX).collect();
        if specs.next().is_some() {
            warn!(names_max = Self::NAMES_MAX, "too many DNS names; ignoring those beyond the limit");
        }
        Self { specs: taken, refresh: Refresh::default(), failure_log: PartialFailureLog::default() }
    }
}

fn spec_for_name(name: DnsName, mode: LookupMode) -> HostSpec {
    HostSpec { host: name.into(), port: None, transport: None, mode }
}

impl Discover for DnsPeers {
    async fn find(&self, context: &DiscoverContext) -> Result<Candidates, DiscoverError> {
        search(&self.specs, &self.failure_log, context).await
    }

    fn refresh(&self) -> Refresh {
        self.refresh
    }
}
