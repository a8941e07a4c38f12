//! Parses the proxy environment variables the way `curl` and browsers do. No I/O.

use std::net::{IpAddr, SocketAddr};

use phalanx_base::Host;
use zeroize::Zeroizing;

/// The default port of a proxy whose URL has none.
const DEFAULT_PORT: u16 = 80;

/// The configured proxy and the destinations that bypass it.
#[derive(Default)]
pub(crate) struct Settings {
    proxy: Option<ProxyUrl>,
    exceptions: Vec<Exception>,
}

/// A parsed proxy URL.
#[derive(Clone)]
pub(crate) struct ProxyUrl {
    pub(crate) host: Host,
    pub(crate) port: u16,
    /// The user name and password for the proxy.
    pub(crate) user: Option<(String, Zeroizing<String>)>,
}

/// An entry of `NO_PROXY`: a destination that is reached without the proxy.
#[derive(Debug, PartialEq, Eq)]
struct Exception {
    hosts: HostPattern,
    /// The port to which this proxy exception applies, or `None` for all ports.
    port: Option<u16>,
}

#[derive(Debug, PartialEq, Eq)]
enum HostPattern {
    All,
    /// A domain and all its subdomains.
    Domain(String),
    /// An IP network, given as an address and a prefix length.
    Network(IpAddr, u8),
}

impl Settings {
    /// Reads `HTTPS_PROXY` and `NO_PROXY`. The lower-case variants take precedence.
    ///
    /// # Errors
    /// Returns a message if the proxy URL is invalid. The message never contains the password.
    pub(crate) fn read(env: impl Fn(&str) -> Option<String>) -> Result<Self, String> {
        let lookup = |lowercase: &str| {
            let value = env(lowercase).or_else(|| env(&lowercase.to_ascii_uppercase()));
            value.map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
        };
        let Some(proxy) = lookup("https_proxy").map(Zeroizing::new) else { return Ok(Self::default()) };
        let exceptions = lookup("no_proxy").unwrap_or_default();
        let exceptions = exceptions.split([',', ' ']).filter_map(Exception::read).collect();
        Ok(Self { proxy: Some(ProxyUrl::read(&proxy)?), exceptions })
    }

    /// Returns the proxy to use for `address`, whose host name is `name` if known. The local machine is
    /// always reached directly.
    pub(crate) fn proxy_for(&self, name: Option<&str>, address: SocketAddr) -> Option<&ProxyUrl> {
        let is_local = match name {
            Some(name) => name == "localhost" || name.ends_with(".localhost"),
            None => address.ip().is_loopback(),
        };
        let is_exempt = self.exceptions.iter().any(|exception| exception.covers(name, address));
        if is_local || is_exempt { None } else { self.proxy.as_ref() }
    }
}

impl ProxyUrl {
    /// Parses `[http://][USER[:PASSWORD]@]HOST[:PORT][/]`.
    fn read(text: &str) -> Result<Self, String> {
        let rest = match text.split_once("://") {
            None => text,
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => rest,
            Some((scheme, _)) => {
                return Err(format!(
                    "HTTPS_PROXY uses the unsupported scheme {scheme}; use http://HOST:PORT"
                ));
            }
        };

        let rest = rest.split_once('/').map_or(rest, |(authority, _)| authority);
        let (user, host_port) = match rest.rsplit_once('@') {
            None => (None, rest),
            Some((user, host_port)) => {
                let (user, password) = user.split_once(':').unwrap_or((user, ""));
                (Some((percent_decode(user), Zeroizing::new(percent_decode(password)))), host_port)
            }
        };

        // An IPv6 address has colons of its own, within brackets.
        let after_host = host_port.rfind(']').map_or(0, |bracket| bracket + 1);
        let (host, port) = match host_port[after_host..].split_once(':') {
            None => (host_port, Some(DEFAULT_PORT)),
            Some((rest, port)) => (&host_port[..after_host + rest.len()], port.parse().ok()),
        };

        let invalid = || "HTTPS_PROXY has an invalid host or port; use http://HOST:PORT".to_owned();
        Ok(Self { host: host.parse().map_err(|_| invalid())?, port: port.ok_or_else(invalid)?, user })
    }
}

/// Decodes percent-encoding, such as `%20` for a space.
fn percent_decode(text: &str) -> String {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((first, others)) = rest.split_first() {
        let digits = if *first == b'%' { others.first_chunk::<2>() } else { None };
        let digits = digits.and_then(|digits| std::str::from_utf8(digits).ok());
        let byte = digits.and_then(|digits| u8::from_str_radix(digits, 16).ok());
        rest = if byte.is_some() { &others[2..] } else { others };
        bytes.push(byte.unwrap_or(*first));
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

impl Exception {
    /// Parses a host name, IP address or network, with an optional port. Returns `None` for anything else.
    fn read(text: &str) -> Option<Self> {
        if text == "*" {
            return Some(Self { hosts: HostPattern::All, port: None });
        }
        if let Some(hosts) = network(text) {
            return Some(Self { hosts, port: None });
        }
        let (host, port) = match text.rsplit_once(':') {
            Some((host, port)) => (host, Some(port.parse().ok()?)),
            None => (text, None),
        };
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let domain = host.trim_start_matches("*.").trim_matches('.').to_ascii_lowercase();
        let hosts = network(host).or((!domain.is_empty()).then_some(HostPattern::Domain(domain)))?;
        Some(Self { hosts, port })
    }

    fn covers(&self, name: Option<&str>, address: SocketAddr) -> bool {
        let is_covered = match &self.hosts {
            HostPattern::All => true,
            HostPattern::Domain(domain) => name.is_some_and(|name| {
                name.strip_suffix(domain.as_str()).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
            }),
            HostPattern::Network(network, bits) => {
                shares_prefix(*network, address.ip().to_canonical(), *bits)
            }
        };
        is_covered && self.port.is_none_or(|port| port == address.port())
    }
}

/// Parses an IP address or a network, such as `10.0.0.1` or `10.0.0.0/8`.
fn network(text: &str) -> Option<HostPattern> {
    let (ip, bits) = text.split_once('/').map_or((text, None), |(ip, bits)| (ip, Some(bits)));
    let ip: IpAddr = ip.parse().ok()?;
    let bits_max = if ip.is_ipv4() { 32 } else { 128 };
    let bits = bits.map_or(Some(bits_max), |bits| bits.parse().ok().filter(|bits| *bits <= bits_max))?;
    Some(HostPattern::Network(ip, bits))
}

/// Returns whether two addresses are of the same family and share their first `bits` bits.
fn shares_prefix(one: IpAddr, other: IpAddr, bits: u8) -> bool {
    let common_bits = match (one, other) {
        (IpAddr::V4(one), IpAddr::V4(other)) => (u32::from(one) ^ u32::from(other)).leading_zeros(),
        (IpAddr::V6(one), IpAddr::V6(other)) => (u128::from(one) ^ u128::from(other)).leading_zeros(),
        _ => return false,
    };
    common_bits >= u32::from(bits)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn read(proxy: &str, exceptions: &str) -> Result<Settings, String> {
        Settings::read(|name| match name {
            "HTTPS_PROXY" => Some(proxy.to_owned()),
            "no_proxy" => Some(exceptions.to_owned()),
            _ => None,
        })
    }

    #[test]
    fn proxy_urls_are_parsed() {
        let shown = |text: &str| {
            let settings = read(text, "").unwrap();
            let ProxyUrl { host, port, user } = settings.proxy.unwrap();
            (format!("{host}:{port}"), user.map(|(user, password)| format!("{user} {}", *password)))
        };
        assert_eq!(shown("proxy.corp:3128"), ("proxy.corp:3128".to_owned(), None));
        let with_user = "HTTP://corp%5Cme:p%40ss:w%rd@[fd00::1]:8080/";
        assert_eq!(shown(with_user), ("[fd00::1]:8080".to_owned(), Some("corp\\me p@ss:w%rd".to_owned())));
        assert_eq!(shown("http://me@10.0.0.1"), ("10.0.0.1:80".to_owned(), Some("me ".to_owned())));
        for wrong in [
            "socks5://me:secret-1@a:1",
            "https://me:secret-1@a",
            "http://me:secret-1@a b:1",
            "a:x",
            "http://",
        ] {
            let error = read(wrong, "").map(|_| ()).unwrap_err();
            assert!(error.contains("HTTPS_PROXY") && !error.contains("secret-1"), "{error}");
        }
        assert!(Settings::read(|_| None).unwrap().proxy.is_none());
    }

    #[test]
    fn no_proxy_entries_and_localhost_bypass_the_proxy() {
        let exceptions = "localhost, .corp.example,*.lan,10.0.0.0/8,192.168.1.7,[fd00::7]:443,media.example:7000,1.2.3.4/33,fd11::/16";
        let settings = read("p:1", exceptions).unwrap();
        let goes_direct = |name, address: &str| settings.proxy_for(name, address.parse().unwrap()).is_none();
        for (name, address) in [
            (None, "127.0.0.1:443"),
            (Some("localhost"), "9.9.9.9:443"),
            (Some("corp.example"), "9.9.9.9:443"),
            (Some("a.corp.example"), "9.9.9.9:443"),
            (Some("nas.lan"), "9.9.9.9:443"),
            (Some("a.b"), "10.200.0.1:443"),
            (None, "[::ffff:10.0.0.1]:443"),
            (None, "192.168.1.7:1"),
            (None, "[fd00::7]:443"),
            (None, "[fd11:2::]:1"),
            (Some("media.example"), "9.9.9.9:7000"),
        ] {
            assert!(goes_direct(name, address), "{name:?} {address}");
        }
        for (name, address) in [
            (None, "9.9.9.9:443"),
            (Some("notcorp.example"), "9.9.9.9:443"),
            (Some("media.example"), "9.9.9.9:443"),
            (Some("control.test"), "127.0.0.1:443"),
            (None, "192.168.1.8:1"),
            (None, "[fd00::7]:444"),
            (None, "1.2.3.4:443"),
        ] {
            assert!(!goes_direct(name, address), "{name:?} {address}");
        }
        assert!(read("p:1", "*").unwrap().proxy_for(None, "9.9.9.9:1".parse().unwrap()).is_none());
    }

    proptest! {
        #[test]
        fn arbitrary_settings_do_not_panic(proxy in "\\PC{0,40}|[a-z:/@%0-9.\\[\\]]{0,30}", exceptions in "\\PC{0,40}|[a-z:/.,0-9*\\[\\]]{0,30}") {
            let _ = read(&proxy, &exceptions).map(|settings| {
                settings.proxy_for(Some("a.b"), "10.0.0.1:1".parse().unwrap()).is_some()
            });
        }
    }
}
