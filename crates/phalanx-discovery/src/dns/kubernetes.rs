//! Discovers control nodes behind a Kubernetes headless service through the cluster's DNS.
//!
//! A headless service has an A or AAAA record for each ready pod, and an SRV record for each such pod and
//! named port. Unlike the Kubernetes API, DNS needs no permissions.

use std::fs::File;
use std::io::Read;
use std::path::PathBuf;

use phalanx_base::{DnsName, Host};

use super::host_spec::{HostSpec, LookupMode};
use super::partial_failure::PartialFailureLog;
use super::search::search;
use crate::{Candidates, Discover, DiscoverContext, DiscoverError, Refresh, StrategyAddress, StrategyError};

/// The file in which Kubernetes stores a pod's namespace.
const NAMESPACE_FILE: &str = "/var/run/secrets/kubernetes.io/serviceaccount/namespace";

/// The default DNS domain of a Kubernetes cluster.
const DOMAIN: &str = "cluster.local";

/// The default port name to look for in the service's list of ports.
const PORT_NAME: &str = "phalanx";

/// A strategy that finds control nodes behind a Kubernetes headless service through DNS.
///
/// First queries the SRV records of `_phalanx._udp.SERVICE.NAMESPACE.svc.cluster.local` (QUIC), which exist
/// if the service has a UDP port named `phalanx`. If that finds no node, uses the service's A and AAAA
/// records with the configured port. Pods that are not ready are found only if the service sets
/// `publishNotReadyAddresses: true`, which a cluster needs in order to start. The default refresh interval is
/// 5 s.
///
/// Address syntax:
/// `phalanx://SERVICE[.NAMESPACE[.svc.cluster.local]][:PORT];discover=kubernetes-dns[;namespace=NAMESPACE]` `[;domain=cluster.local][;port-name=phalanx][;refresh=5s]`, for example `phalanx://control.media;discover=kubernetes-dns`.
/// A name with three or more labels is used unchanged. The namespace defaults to this pod's, which is read
/// from `/var/run/secrets/kubernetes.io/serviceaccount/namespace` at each lookup.
///
/// ```
/// use phalanx_discovery::KubernetesDnsPeers;
///
/// let peers = KubernetesDnsPeers::new("control".parse()?).namespaced("media".parse()?);
/// # Ok::<(), phalanx_base::HostError>(())
/// ```
#[derive(Debug)]
pub struct KubernetesDnsPeers {
    service: DnsName,
    port: Option<u16>,
    namespace: Option<DnsName>,
    namespace_file: PathBuf,
    domain: DnsName,
    port_name: String,
    refresh: Refresh,
    failure_log: PartialFailureLog,
}

impl KubernetesDnsPeers {
    /// Creates a strategy for the pods behind `service`, given as `SERVICE`, `SERVICE.NAMESPACE` or a fully
    /// qualified DNS name.
    #[must_use]
    pub fn new(service: DnsName) -> Self {
        Self {
            service,
            port: None,
            namespace: None,
            namespace_file: NAMESPACE_FILE.into(),
            domain: DOMAIN.parse().expect("the default domain is a valid DNS name"),
            port_name: PORT_NAME.to_owned(),
            refresh: Refresh::default(),
            failure_log: PartialFailureLog::default(),
        }
    }

    /// Sets the namespace to use if the service name has none. Defaults to this pod's namespace.
    #[must_use]
    pub fn namespaced(self, namespace: DnsName) -> Self {
        Self { namespace: Some(namespace), ..self }
    }

    /// Sets the Kubernetes cluster's DNS domain. Defaults to `cluster.local`.
    #[must_use]
    pub fn with_domain(self, domain: DnsName) -> Self {
        Self { domain, ..self }
    }

    /// Sets the name of the service's UDP port for QUIC. Defaults to `phalanx`.
    #[must_use]
    pub fn with_port_name(self, name: &DnsName) -> Self {
        Self { port_name: name.to_string(), ..self }
    }

    /// Sets the port to use if no SRV record provides one. Defaults to 7000.
    #[must_use]
    pub fn with_port(self, port: u16) -> Self {
        Self { port: Some(port), ..self }
    }

    /// Sets how often the DNS lookup is repeated.
    #[must_use]
    pub fn refresh(self, refresh: Refresh) -> Self {
        Self { refresh, ..self }
    }

    /// Returns the service's fully qualified name. The trailing dot bypasses the pod's long DNS search list.
    fn name(&self) -> Result<DnsName, DiscoverError> {
        let service = self.service.as_str().trim_end_matches('.');
        let domain = self.domain.as_str().trim_end_matches('.');
        let name = match service.split('.').count() {
            1 => format!("{service}.{}.svc.{domain}.", self.own_namespace()?),
            2 => format!("{service}.svc.{domain}."),
            _ => format!("{service}."),
        };
        DnsName::new(&name).map_err(DiscoverError::other)
    }

    fn own_namespace(&self) -> Result<DnsName, DiscoverError> {
        if let Some(namespace) = &self.namespace {
            return Ok(namespace.clone());
        }
        let mut text = String::new();
        let limit =
            u64::try_from(DnsName::LABEL_LENGTH_MAX + 2).expect("the maximum label length fits in a u64");
        // Kubernetes mounts this file from memory, so a blocking read is fine.
        let read =
            File::open(&self.namespace_file).and_then(|file| file.take(limit).read_to_string(&mut text));
        let path = self.namespace_file.display();
        let hint = format!(
            "cannot read this pod's namespace from {path} (give the service as SERVICE.NAMESPACE \
             instead)"
        );
        read.map_err(|error| DiscoverError::other(format!("{hint}: {error}")))?;
        let namespace = DnsName::new(text.trim()).ok().filter(|name| !name.as_str().contains(['.', '_']));
        namespace.ok_or_else(|| {
            DiscoverError::other(format!("{hint}: the file does not contain a valid namespace"))
        })
    }
}

impl Discover for KubernetesDnsPeers {
    async fn find(&self, context: &DiscoverContext) -> Result<Candidates, DiscoverError> {
        let mode = LookupMode::NamedPort(format!("_{}._udp", self.port_name));
        let spec = HostSpec { host: self.name()?.into(), port: self.port, transport: None, mode };
        search(&[spec], &self.failure_log, context).await
    }

    fn refresh(&self) -> Refresh {
        self.refresh
    }
}

/// Builds a Kubernetes DNS strategy from a strategy address.
pub(super) fn from_address(address: &mut StrategyAddress) -> Result<KubernetesDnsPeers, StrategyError> {
    let [(host, port)] = address.hosts() else {
        return Err(address.invalid("expected exactly one service: phalanx://SERVICE"));
    };
    let (host, port) = (host.clone(), *port);
    let Host::Name(service) = host else {
        return Err(address.invalid("an IP address is not a service name: use SERVICE or SERVICE.NAMESPACE"));
    };
    let has_namespace = service.as_str().trim_end_matches('.').contains('.');
    let mut peers = KubernetesDnsPeers::new(service);
    peers.port = port;
    peers.refresh = address.take_refresh()?;
    if let Some(domain) = address.take_parsed("domain")? {
        peers.domain = domain;
    }
    if let Some(name) = take_label(address, "port-name")? {
        peers.port_name = name.to_string();
    }
    peers.namespace = take_label(address, "namespace")?;
    if has_namespace && peers.namespace.is_some() {
        return Err(address.invalid("the service name already includes a namespace: remove namespace="));
    }
    Ok(peers)
}

/// Removes the parameter `name` from the address and parses it as a single DNS label.
fn take_label(address: &mut StrategyAddress, name: &str) -> Result<Option<DnsName>, StrategyError> {
    let label: Option<DnsName> = address.take_parsed(name)?;
    match &label {
        Some(label) if label.as_str().contains(['.', '_']) => {
            Err(address.invalid(format!("{name}={label}: the value must not contain dots or underscores")))
        }
        _ => Ok(label),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peers(service: &str) -> KubernetesDnsPeers {
        KubernetesDnsPeers::new(service.parse().unwrap())
    }

    #[test]
    fn service_names_are_fully_qualified() {
        let name = |peers: KubernetesDnsPeers| peers.name().unwrap().to_string();
        assert_eq!(name(peers("control.media")), "control.media.svc.cluster.local.");
        assert_eq!(name(peers("control.media.svc.k8s.local.")), "control.media.svc.k8s.local.");
        let given =
            peers("control").namespaced("media".parse().unwrap()).with_domain("k8s.".parse().unwrap());
        assert_eq!(name(given), "control.media.svc.k8s.");
    }

    #[test]
    fn namespace_is_read_from_service_account_file() {
        let directory = tempfile::tempdir().unwrap();
        let namespace_file = directory.path().join("namespace");
        let read =
            || KubernetesDnsPeers { namespace_file: namespace_file.clone(), ..peers("control") }.name();
        assert!(read().unwrap_err().to_string().contains("SERVICE.NAMESPACE"));
        std::fs::write(&namespace_file, "media\n").unwrap();
        assert_eq!(read().unwrap().as_str(), "control.media.svc.cluster.local.");
        for invalid in ["", "a.b", "a*b", &"a".repeat(1_000)] {
            std::fs::write(&namespace_file, invalid).unwrap();
            assert!(read().is_err(), "{invalid}");
        }
    }
}
