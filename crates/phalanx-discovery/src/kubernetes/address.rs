//! Builds the Kubernetes strategy from a strategy address.

use phalanx_base::Host;

use super::{Kubernetes, KubernetesError};
use crate::{DynDiscover, StrategyAddress, StrategyError};

/// Builds a Kubernetes strategy from a strategy address.
pub(crate) fn from_address(address: &mut StrategyAddress) -> Result<DynDiscover, StrategyError> {
    strategy(address).map(DynDiscover::new)
}

fn strategy(address: &mut StrategyAddress) -> Result<Kubernetes, StrategyError> {
    if address.path().is_some() {
        return Err(
            address.invalid("Kubernetes discovery takes no path: use SERVICE.NAMESPACE and parameters")
        );
    }
    let (service, mut namespace, host_port) = host(address)?;
    let given = address.take("namespace");
    if given.is_some() && namespace.is_some() {
        return Err(address.invalid("the namespace is given twice: after the service name and in namespace="));
    }
    namespace = namespace.or(given);
    let selector = address.take("selector");
    let kubernetes = match (service, selector) {
        (Some(service), None) => Kubernetes::service(&service),
        (None, Some(selector)) => Kubernetes::pods(&selector),
        _ => {
            return Err(
                address.invalid("expected either a service (SERVICE.NAMESPACE) or selector=LABEL=VALUE")
            );
        }
    };
    let invalid = |address: &StrategyAddress, error: KubernetesError| address.invalid(error.to_string());
    let mut kubernetes = kubernetes.map_err(|error| invalid(address, error))?;
    if let Some(namespace) = namespace {
        kubernetes = kubernetes.namespace(&namespace).map_err(|error| invalid(address, error))?;
    }
    if let Some(server) = address.take("api") {
        kubernetes = kubernetes.server(&server).map_err(|error| invalid(address, error))?;
    }
    if let Some(path) = address.take("token-file") {
        kubernetes = kubernetes.token_file(path);
    }
    if let Some(path) = address.take("ca-file") {
        kubernetes = kubernetes.ca_file(path);
    }
    kubernetes = port(address, kubernetes, host_port)?;
    kubernetes = kubernetes.not_ready(address.take_parsed("not-ready")?.unwrap_or_default());
    kubernetes = kubernetes.family(address.take_parsed("family")?.unwrap_or_default());
    Ok(kubernetes.refresh(address.take_refresh()?))
}

/// The service, namespace and port in the host part of an address. Each is optional.
type ServiceAddress = (Option<String>, Option<String>, Option<u16>);

fn host(address: &StrategyAddress) -> Result<ServiceAddress, StrategyError> {
    let (name, port) = match address.hosts() {
        [] => return Ok((None, None, None)),
        [(Host::Name(name), port)] => (name.as_str(), *port),
        _ => {
            return Err(address
                .invalid("expected one service (SERVICE.NAMESPACE), not several hosts or an IP address"));
        }
    };
    let mut labels = name.split('.').map(str::to_owned);
    let (service, namespace) = (labels.next(), labels.next());
    if labels.next().is_some() {
        let hint = "expected SERVICE.NAMESPACE; for a fully qualified DNS name, use discover=kubernetes-dns";
        return Err(address.invalid(hint));
    }
    Ok((service, namespace, port))
}

fn port(
    address: &mut StrategyAddress,
    kubernetes: Kubernetes,
    host_port: Option<u16>,
) -> Result<Kubernetes, StrategyError> {
    let number = address.take_parsed::<std::num::NonZeroU16>("port")?.map(u16::from);
    match (host_port, number, address.take("port-name")) {
        (None, None, None) => Ok(kubernetes),
        (Some(port), None, None) | (None, Some(port), None) => Ok(kubernetes.port(port)),
        (None, None, Some(name)) if !name.is_empty() => Ok(kubernetes.port_name(name)),
        _ => Err(address
            .invalid("the port is given twice or is empty: give only one of :PORT, port and port-name")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubernetes::endpoint::{EndpointFilter, IpFamily, NotReady, PortSelector};
    use crate::kubernetes::objects::Resource;

    fn parse(text: &str) -> Result<Kubernetes, String> {
        let mut address: StrategyAddress = text.parse().map_err(|error: StrategyError| error.to_string())?;
        strategy(&mut address).map_err(|error| error.to_string())
    }

    #[test]
    fn addresses_are_parsed() {
        let kubernetes =
            parse("phalanx://media.prod:7100;discover=kubernetes;family=ipv6;not-ready=exclude;refresh=1s");
        let kubernetes = kubernetes.unwrap();
        assert_eq!(
            (kubernetes.resource, kubernetes.namespace.as_deref()),
            (Resource::EndpointSlices, Some("prod"))
        );
        assert_eq!(kubernetes.selector, "kubernetes.io/service-name=media");
        let port = PortSelector::Number(7100);
        let filter = EndpointFilter { port, family: IpFamily::Ipv6, not_ready: NotReady::Exclude };
        assert_eq!((kubernetes.filter, kubernetes.refresh.to_string()), (filter, "1s".to_owned()));
        assert_eq!((&kubernetes.token_file, &kubernetes.ca_file), (&None, &None));

        let kubernetes = parse(
            "phalanx://;discover=kubernetes;selector=app=phalanx,tier in (a,b);port-name=link;namespace=x;\
             api=https://[::1]:6443;token-file=/t;ca-file=/c",
        );
        let kubernetes = kubernetes.unwrap();
        assert_eq!(
            (kubernetes.resource, kubernetes.selector.as_str()),
            (Resource::Pods, "app=phalanx,tier in (a,b)")
        );
        assert_eq!(kubernetes.server.as_deref(), Some("https://[::1]:6443"));
        assert_eq!(kubernetes.filter.port, PortSelector::Name("link".to_owned()));
        assert_eq!((kubernetes.token_file, kubernetes.namespace.as_deref()), (Some("/t".into()), Some("x")));
        assert_eq!(kubernetes.ca_file, Some("/c".into()));
    }

    #[test]
    fn invalid_addresses_are_rejected_with_a_reason() {
        for (text, expected) in [
            ("phalanx://;discover=kubernetes", "either"),
            ("phalanx://a;discover=kubernetes;selector=b=c", "either"),
            ("phalanx://;discover=kubernetes;selector=", "selector"),
            ("phalanx://a,b;discover=kubernetes", "one service"),
            ("phalanx://10.0.0.1;discover=kubernetes", "an IP address"),
            ("phalanx://a.b.svc;discover=kubernetes", "kubernetes-dns"),
            ("phalanx://a/b;discover=kubernetes", "path"),
            ("phalanx://a.b;discover=kubernetes;namespace=c", "twice"),
            ("phalanx://a;discover=kubernetes;namespace=..", "namespace"),
            ("phalanx://a:1;discover=kubernetes;port=2", "port"),
            ("phalanx://a;discover=kubernetes;port=2;port-name=b", "port"),
            ("phalanx://a;discover=kubernetes;port=0", "port"),
            ("phalanx://a;discover=kubernetes;port-name=", "port"),
            ("phalanx://a;discover=kubernetes;api=http://a", "https"),
            ("phalanx://a;discover=kubernetes;not-ready=maybe", "include or exclude"),
            ("phalanx://a;discover=kubernetes;family=4", "ipv4"),
            ("phalanx://a;discover=kubernetes;refresh=never", "infinity"),
        ] {
            let error = parse(text).map(|_| ()).expect_err(text);
            assert!(error.contains(expected), "{text}: {error}");
        }
        let address: StrategyAddress = "phalanx://a;discover=kubernetes;insecure=yes".parse().unwrap();
        assert!(address.strategy().unwrap_err().to_string().contains("insecure"));
    }
}
