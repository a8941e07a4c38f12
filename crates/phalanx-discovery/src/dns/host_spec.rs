//! A configured host, and the DNS records through which its nodes are found.

use phalanx_base::{Address, Host, TransportKind};

/// One host of a DNS strategy, with its port, transport and lookup mode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct HostSpec {
    pub(super) host: Host,
    /// The port to use with A and AAAA records. SRV records provide their own.
    pub(super) port: Option<u16>,
    /// The transport to use with A and AAAA records. SRV records imply their own.
    pub(super) transport: Option<TransportKind>,
    pub(super) mode: LookupMode,
}

/// The DNS records to query in order to find a host's nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum LookupMode {
    /// A and AAAA records only.
    Addresses,
    /// The SRV records of `_phx._udp` and `_phx._tcp` only.
    Services,
    /// NAPTR records, falling back to SRV and then to A and AAAA.
    Chain,
    /// Uses the `Addresses` mode for a name that is in the local hosts file, and the `Chain` mode for any
    /// other name.
    Auto,
    /// The SRV records of a Kubernetes service's named port, falling back to A and AAAA.
    NamedPort(String),
}

impl HostSpec {
    /// Creates a spec from the host, port and transport of `address`.
    pub(super) fn new(address: &Address, mode: LookupMode) -> Self {
        let (port, transport) = (address.explicit_port(), address.transport());
        Self { host: address.host().clone(), port, transport, mode }
    }

    /// Returns the host's own address, with the default port if none was configured.
    pub(super) fn address(&self) -> Address {
        let address = Address::new(self.host.clone(), self.port.unwrap_or(Address::DEFAULT_PORT));
        match self.transport {
            Some(transport) => address.with_transport(transport),
            None => address,
        }
    }
}
