//! DNS discovery: address records (A, AAAA), service records (SRV), NAPTR chains that lead to service records
//! as in SIP (RFC 3263), and Kubernetes headless services.
//!
//! A failed query is different from a negative answer, but the search continues with the next query after
//! either. Failures are returned only if no candidate is found.

mod host_spec;
mod kubernetes;
mod naptr;
mod partial_failure;
mod peers;
mod queries;
mod random;
mod search;
mod srv;

use phalanx_base::{Host, TransportKind};

use crate::{DynDiscover, StrategyAddress, StrategyError, StrategyKind};

use host_spec::{HostSpec, LookupMode};
pub use kubernetes::KubernetesDnsPeers;
pub use peers::DnsPeers;

/// Builds a DNS strategy from a strategy address.
pub(crate) fn from_address(address: &mut StrategyAddress) -> Result<DynDiscover, StrategyError> {
    if address.hosts().is_empty() {
        return Err(address.invalid("missing name: use an address such as phalanx://control.example.org"));
    }
    if address.path().is_some_and(|path| path != "/") {
        return Err(address.invalid("DNS discovery takes no path: remove it"));
    }
    if address.kind() == StrategyKind::KubernetesDns {
        return kubernetes::from_address(address).map(DynDiscover::new);
    }
    let refresh = address.take_refresh()?;
    let transport = match address.kind() {
        StrategyKind::Auto | StrategyKind::Dns => take_transport(address)?,
        _ => None,
    };
    let specs = address.hosts().iter().map(|(host, port)| host_spec(address, host, *port, transport));
    Ok(DynDiscover::new(DnsPeers::from_specs(specs.collect::<Result<Vec<_>, _>>()?).refresh(refresh)))
}

fn take_transport(address: &mut StrategyAddress) -> Result<Option<TransportKind>, StrategyError> {
    let Some(name) = address.take("transport") else { return Ok(None) };
    let known = TransportKind::ALL.into_iter().find(|kind| kind.as_str() == name);
    let expected = TransportKind::ALL.map(TransportKind::as_str).join(", ");
    known
        .map(Some)
        .ok_or_else(|| address.invalid(format!("unknown transport {name:?}; expected one of {expected}")))
}

/// Decides how to look up one host of a strategy address.
fn host_spec(
    address: &StrategyAddress,
    host: &Host,
    port: Option<u16>,
    transport: Option<TransportKind>,
) -> Result<HostSpec, StrategyError> {
    let mode = match address.kind() {
        StrategyKind::Srv => LookupMode::Services,
        StrategyKind::Naptr => LookupMode::Chain,
        StrategyKind::Auto if port.is_none() && transport.is_none() => LookupMode::Auto,
        _ => LookupMode::Addresses,
    };
    if matches!(mode, LookupMode::Services | LookupMode::Chain) {
        if port.is_some() {
            return Err(
                address.invalid("SRV and NAPTR discovery take the port from DNS records: leave the port out")
            );
        }
        if host.ip().is_some() {
            return Err(address.invalid("an IP address has no SRV or NAPTR records: use a DNS name"));
        }
    }
    Ok(HostSpec { host: host.clone(), port, transport, mode })
}

#[cfg(test)]
mod tests {
    use crate::{Discover, StrategyAddress};

    #[test]
    fn dns_addresses_are_validated() {
        for text in [
            "phalanx://example.org",
            "phalanx://example.org/",
            "phalanx://10.0.0.1,[::1]:7001,example.org:7002;transport=tls;refresh=1s",
            "phalanx://a,b;discover=dns;transport=quic",
            "phalanx://example.org;discover=srv;refresh=infinity",
            "phalanx://example.org;discover=naptr",
            "phalanx://control.media;discover=kubernetes-dns;domain=k8s.local;port-name=mesh;refresh=2s",
            "phalanx://control:7001;discover=kubernetes-dns;namespace=media",
        ] {
            let strategy = text.parse::<StrategyAddress>().unwrap().strategy();
            strategy.unwrap_or_else(|error| panic!("{error}"));
        }
        for (text, expected) in [
            ("phalanx://;discover=dns", "missing name"),
            ("phalanx://a/b", "no path"),
            ("phalanx://a;transport=udp", "quic, tls, wss"),
            ("phalanx://a;discover=srv;transport=tls", "unknown parameter"),
            ("phalanx://a:7000;discover=srv", "leave the port out"),
            ("phalanx://10.0.0.1;discover=naptr", "use a DNS name"),
            ("phalanx://a;refresh=now", "refresh"),
            ("phalanx://a,b;discover=kubernetes-dns", "one service"),
            ("phalanx://10.0.0.1;discover=kubernetes-dns", "use SERVICE"),
            ("phalanx://a;discover=kubernetes-dns;port-name=a*b", "port-name"),
            ("phalanx://a;discover=kubernetes-dns;domain=a*b", "domain"),
            ("phalanx://a;discover=kubernetes-dns;namespace=a.b", "namespace"),
            ("phalanx://a.b;discover=kubernetes-dns;namespace=c", "namespace"),
        ] {
            let error = text.parse::<StrategyAddress>().unwrap().strategy().unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn refresh_is_taken_from_the_address() {
        for kind in ["auto", "dns", "srv", "naptr", "kubernetes-dns"] {
            let text = format!("phalanx://a;discover={kind};refresh=2s");
            let strategy = text.parse::<StrategyAddress>().unwrap().strategy().unwrap();
            assert_eq!(strategy.refresh().to_string(), "2s", "{kind}");
        }
    }
}
