//! Strategy addresses: `phalanx://HOST[:PORT][,HOST[:PORT]…][/PATH][;discover=KIND][;name=value]…`.
//!
//! One address, from a configuration file or the command line, describes one strategy. It is parsed once,
//! here. Each strategy then removes the parameters that it supports, and any that remain are rejected by
//! name.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use phalanx_base::{Address, Host, HostError};

use crate::Refresh;

/// The maximum length of a strategy address: enough for several hosts, a path and every parameter.
const TEXT_BYTES_MAX: usize = 2_048;

/// The maximum number of hosts in a strategy address: enough for a large etcd cluster or for all control
/// nodes.
const HOSTS_MAX: usize = 128;

/// The type of a discovery strategy, as selected by `discover=` in its address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StrategyKind {
    /// Chooses per host: an IP address is used directly, a name with a port or transport is resolved with A
    /// and AAAA, and any other name is looked up as by [`StrategyKind::Naptr`].
    Auto,
    /// DNS A and AAAA records.
    Dns,
    /// DNS SRV records, then the A and AAAA records of their targets.
    Srv,
    /// DNS NAPTR records, then SRV, then A and AAAA.
    Naptr,
    /// Multicast beacons on the local network.
    Multicast,
    /// A directory in which the nodes of this machine register.
    Registry,
    /// A list of addresses in a file.
    File,
    /// The Kubernetes API.
    Kubernetes,
    /// The DNS records of a Kubernetes headless service.
    KubernetesDns,
    /// Node records in etcd v3.
    Etcd,
}

impl StrategyKind {
    /// All strategy kinds.
    pub const ALL: [Self; 10] = [
        Self::Auto,
        Self::Dns,
        Self::Srv,
        Self::Naptr,
        Self::Multicast,
        Self::Registry,
        Self::File,
        Self::Kubernetes,
        Self::KubernetesDns,
        Self::Etcd,
    ];

    /// Returns the value of `discover=` that selects this strategy.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Dns => "dns",
            Self::Srv => "srv",
            Self::Naptr => "naptr",
            Self::Multicast => "multicast",
            Self::Registry => "registry",
            Self::File => "file",
            Self::Kubernetes => "kubernetes",
            Self::KubernetesDns => "kubernetes-dns",
            Self::Etcd => "etcd",
        }
    }
}

impl fmt::Display for StrategyKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// An error from parsing a strategy address or building its strategy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StrategyError {
    /// The address is longer than 2,048 bytes.
    #[error("the discovery address is too long: {bytes} bytes, but the limit is {TEXT_BYTES_MAX}")]
    TooLong {
        /// The address's length in bytes.
        bytes: usize,
    },
    /// The address has a scheme other than `phalanx://`.
    #[error("{text:?}: unknown scheme; use {}://host:port", Address::SCHEME)]
    Scheme {
        /// The strategy address, without its parameters.
        text: String,
    },
    /// The address has more than 128 hosts.
    #[error("{text:?}: more than {HOSTS_MAX} hosts; give fewer, or use a DNS name that resolves to many")]
    TooManyHosts {
        /// The strategy address, without its parameters.
        text: String,
    },
    /// A host in the address is invalid.
    #[error("{text:?}: invalid host: {reason}")]
    Host {
        /// The strategy address, without its parameters.
        text: String,
        /// The reason why the host is invalid.
        reason: HostError,
    },
    /// The text after a host's colon is not a valid port.
    #[error("{text:?}: {found:?} is not a port: expected a number from 1 to 65535")]
    Port {
        /// The strategy address, without its parameters.
        text: String,
        /// The text that was given as the port.
        found: String,
    },
    /// A parameter does not have the form `name=value`, or is given twice.
    #[error("{text:?}: parameter {found:?} is malformed or given twice: give each once, as name=value")]
    Parameter {
        /// The strategy address, without its parameters.
        text: String,
        /// The name of the malformed or repeated parameter.
        found: String,
    },
    /// The value of `discover=` is not a known strategy.
    #[error("{text:?}: unknown strategy {found:?}; expected one of {}", kinds())]
    Kind {
        /// The strategy address, without its parameters.
        text: String,
        /// The unknown value of `discover=`.
        found: String,
    },
    /// The address has a parameter that its strategy does not support.
    #[error("{text:?}: unknown parameter {name:?} for {kind} discovery")]
    UnknownParameter {
        /// The strategy address, without its parameters.
        text: String,
        /// The strategy that the address selects.
        kind: StrategyKind,
        /// The name of the unsupported parameter.
        name: String,
    },
    /// A parameter has an invalid value, or the address has a missing or superfluous part.
    #[error("{text:?}: {reason}")]
    Value {
        /// The strategy address, without its parameters.
        text: String,
        /// A description of the problem and how to fix it.
        reason: String,
    },
    /// This build does not include the strategy, because its feature is disabled or the platform does not
    /// support it.
    #[error(
        "{text:?}: this build does not include {kind} discovery; enable its feature in \
         phalanx-discovery (multicast requires Linux)"
    )]
    NotBuilt {
        /// The strategy address, without its parameters.
        text: String,
        /// The strategy that is missing from this build.
        kind: StrategyKind,
    },
}

fn kinds() -> String {
    StrategyKind::ALL.map(StrategyKind::as_str).join(", ")
}

/// The parsed address of a discovery strategy, such as `phalanx://example.org;discover=srv`.
#[derive(Debug, Clone)]
pub struct StrategyAddress {
    text: String,
    kind: StrategyKind,
    hosts: Vec<(Host, Option<u16>)>,
    path: Option<String>,
    parameters: BTreeMap<String, String>,
}

#[allow(dead_code, reason = "unused if no strategy feature is enabled")]
impl StrategyAddress {
    /// Returns the kind of strategy that the address selects.
    #[must_use]
    pub fn kind(&self) -> StrategyKind {
        self.kind
    }

    /// Returns the hosts, each with its port if one was given. The list may be empty, as in
    /// `phalanx://;discover=registry`.
    #[must_use]
    pub fn hosts(&self) -> &[(Host, Option<u16>)] {
        &self.hosts
    }

    /// Returns the path that follows the hosts, including its leading `/`.
    #[must_use]
    pub fn path(&self) -> Option<&str> {
        self.path.as_deref()
    }

    /// Returns the address for use in messages: as it was given, but without its parameters.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Removes the parameter `name` and returns its value.
    pub(crate) fn take(&mut self, name: &str) -> Option<String> {
        self.parameters.remove(name)
    }

    /// Removes the parameter `name` and parses its value.
    pub(crate) fn take_parsed<T>(&mut self, name: &str) -> Result<Option<T>, StrategyError>
    where
        T: FromStr<Err: fmt::Display>,
    {
        let Some(value) = self.take(name) else { return Ok(None) };
        let invalid = |error| self.invalid(format!("{name}={value}: {error}"));
        value.parse().map(Some).map_err(invalid)
    }

    /// Removes and parses the `refresh` parameter, or returns the default interval.
    pub(crate) fn take_refresh(&mut self) -> Result<Refresh, StrategyError> {
        Ok(self.take_parsed("refresh")?.unwrap_or_default())
    }

    /// Creates a [`StrategyError::Value`] for this address.
    pub(crate) fn invalid(&self, reason: impl Into<String>) -> StrategyError {
        StrategyError::Value { text: self.text.clone(), reason: reason.into() }
    }

    /// Fails if any parameter remains that the strategy has not removed.
    pub(crate) fn finish(self) -> Result<(), StrategyError> {
        match self.parameters.into_keys().next() {
            None => Ok(()),
            Some(name) => Err(StrategyError::UnknownParameter { text: self.text, kind: self.kind, name }),
        }
    }
}

impl FromStr for StrategyAddress {
    type Err = StrategyError;

    fn from_str(text: &str) -> Result<Self, StrategyError> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(StrategyError::TooLong { bytes: text.len() });
        }
        let owned = || redacted(text);
        let rest = match text.split_once("://") {
            None => text,
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case(Address::SCHEME) => rest,
            Some(_) => return Err(StrategyError::Scheme { text: owned() }),
        };
        let (location, parameters) = rest.split_once(';').unwrap_or((rest, ""));
        let (hosts, path) = match location.find('/') {
            Some(at) => (&location[..at], Some(location[at..].to_owned())),
            None => (location, None),
        };
        let hosts: Vec<_> = hosts.split(',').filter(|host| !host.is_empty()).collect();
        if hosts.len() > HOSTS_MAX {
            return Err(StrategyError::TooManyHosts { text: owned() });
        }
        let hosts = hosts.into_iter().map(|host| parse_host(host, text)).collect::<Result<_, _>>()?;
        let mut parameters = parse_parameters(parameters, text)?;
        let kind = match parameters.remove("discover") {
            None => StrategyKind::Auto,
            Some(name) => StrategyKind::ALL
                .into_iter()
                .find(|kind| kind.as_str() == name)
                .ok_or_else(|| StrategyError::Kind { text: owned(), found: name })?,
        };
        Ok(Self { text: redacted(text), kind, hosts, path, parameters })
    }
}

/// Returns the address without its parameters, for errors and logs. The parameters are omitted because a user
/// may have put a password in one by mistake.
fn redacted(text: &str) -> String {
    match text.split_once(';') {
        Some((location, _)) => format!("{location};…"),
        None => text.to_owned(),
    }
}

fn parse_host(host: &str, text: &str) -> Result<(Host, Option<u16>), StrategyError> {
    let name_end = host.rfind(']').map_or(0, |bracket| bracket + 1);
    let (name, port) = match host[name_end..].find(':').map(|colon| name_end + colon) {
        // Leave an IPv6 address without brackets to the host parser, whose error explains the problem.
        Some(colon) if !host[colon + 1..].contains(':') => (&host[..colon], Some(&host[colon + 1..])),
        _ => (host, None),
    };
    let reason = |reason| StrategyError::Host { text: redacted(text), reason };
    let name = name.parse().map_err(reason)?;
    let Some(port) = port else { return Ok((name, None)) };
    let invalid = || StrategyError::Port { text: redacted(text), found: port.to_owned() };
    let digits = port.bytes().all(|byte| byte.is_ascii_digit());
    let port: u16 = if digits { port.parse().map_err(|_| invalid())? } else { return Err(invalid()) };
    if port == 0 { Err(invalid()) } else { Ok((name, Some(port))) }
}

fn parse_parameters(parameters: &str, text: &str) -> Result<BTreeMap<String, String>, StrategyError> {
    let mut found = BTreeMap::new();
    for parameter in parameters.split(';').filter(|parameter| !parameter.is_empty()) {
        let found_name = parameter.split('=').next().unwrap_or_default();
        let invalid = || StrategyError::Parameter { text: redacted(text), found: found_name.to_owned() };
        let (name, value) = parameter.split_once('=').ok_or_else(invalid)?;
        if name.is_empty() || found.insert(name.to_owned(), value.to_owned()).is_some() {
            return Err(invalid());
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_is_parsed() {
        let text = "phalanx://10.0.0.1:2379,[::1]:2379,etcd-3/media;discover=etcd;refresh=2s;user=x";
        let mut address: StrategyAddress = text.parse().unwrap();
        assert_eq!((address.kind(), address.path()), (StrategyKind::Etcd, Some("/media")));
        let hosts: Vec<_> = address.hosts().iter().map(|(host, port)| format!("{host:?} {port:?}")).collect();
        assert_eq!(hosts.len(), 3);
        assert!(hosts[2].ends_with("None") && hosts[1].ends_with("Some(2379)"), "{hosts:?}");
        assert_eq!(address.take_refresh().unwrap().to_string(), "2s");
        assert_eq!(address.take("user").as_deref(), Some("x"));
        assert_eq!(address.take("user"), None);
        assert_eq!("phalanx://;discover=registry".parse::<StrategyAddress>().unwrap().hosts().len(), 0);
    }

    #[test]
    fn errors_do_not_quote_parameter_values() {
        for text in
            ["phalanx://a;discover=etcd;password=hush", "phalanx://a:0;password=hush", "http://a;hush=hush"]
        {
            let parsed = text.parse::<StrategyAddress>();
            let error = parsed.and_then(|address| address.strategy().map(drop)).unwrap_err().to_string();
            assert!(!error.contains("=hush"), "{error}");
        }
    }

    #[test]
    fn invalid_addresses_are_rejected_with_a_reason() {
        for (text, expected) in [
            ("http://a", "scheme"),
            ("phalanx://a:0", "port"),
            ("phalanx://a:+1", "port"),
            ("phalanx://::1", "brackets"),
            ("phalanx://a;b", "parameter"),
            ("phalanx://a;b=1;b=2", "twice"),
            ("phalanx://a;discover=carrier-pigeon", "kubernetes-dns"),
            ("phalanx://a*b", "invalid host"),
        ] {
            let error = text.parse::<StrategyAddress>().unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
