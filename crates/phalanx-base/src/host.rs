//! The host of an address: an IP address or a DNS name.
//!
//! Names are fully validated here, so a [`DnsName`] can be passed to a resolver or to TLS without further
//! checks. A name that looks numeric but is not an IPv4 address (`10.0.0.256`, `1.2.3`) is rejected instead
//! of looked up, because some resolvers would turn it into an address that the user did not intend.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The host of an [`Address`](crate::Address).
///
/// An IPv6 address is written in brackets: `[::1]`. Zone IDs (`fe80::1%eth0`) are rejected because they are
/// local to one machine, and addresses are sent to other nodes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Host {
    /// An IP address.
    Ip(IpAddr),
    /// A DNS name.
    Name(DnsName),
}

/// An RFC 1123 host name, stored in lower case: dot-separated labels of letters, digits and inner hyphens.
/// Underscores are allowed after a label's first character, because Docker uses them in service names
/// (`stack_control`).
///
/// A trailing dot, which stops a resolver from trying its search list, is allowed and preserved.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct DnsName(String);

/// An error from parsing a [`Host`] or a [`DnsName`]. Positions are byte offsets into the host.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HostError {
    /// The host is empty.
    #[error("the host is empty: give an IPv4 address, an [IPv6] address or a name")]
    Empty,
    /// The name is longer than [`DnsName::LENGTH_MAX`], excluding a trailing dot.
    #[error("the host name is {length} bytes long; the limit is {}", DnsName::LENGTH_MAX)]
    TooLong {
        /// The length of the name in bytes.
        length: usize,
    },
    /// The name starts with a dot or contains two consecutive dots.
    #[error("empty label before the dot at byte {at} of the host")]
    EmptyLabel {
        /// The byte offset of the empty label.
        at: usize,
    },
    /// A dot-separated label is longer than [`DnsName::LABEL_LENGTH_MAX`].
    #[error(
        "the label at byte {at} of the host is {length} bytes long; the limit is {}",
        DnsName::LABEL_LENGTH_MAX
    )]
    LabelTooLong {
        /// The byte offset of the label.
        at: usize,
        /// The length of the label in bytes.
        length: usize,
    },
    /// A dot-separated label starts or ends with a hyphen.
    #[error("invalid hyphen at byte {at} of the host: a label cannot start or end with one")]
    EdgeHyphen {
        /// The byte offset of the hyphen.
        at: usize,
    },
    /// The host contains a character that is not allowed.
    #[error("{found:?} at byte {at} of the host: only a-z, 0-9, '-', '.' and an inner '_' are allowed")]
    Forbidden {
        /// The invalid character.
        found: char,
        /// The byte offset of the invalid character.
        at: usize,
    },
    /// The last label is numeric, but the host is not a valid IPv4 address.
    #[error("the host ends in a number but is not an IPv4 address: write four numbers up to 255, or a name")]
    NotIpv4,
    /// The text in brackets is not an IPv6 address.
    #[error("the text in brackets is not an IPv6 address (zone IDs are not allowed)")]
    NotIpv6,
    /// An IPv6 address is missing its brackets.
    #[error("an IPv6 address needs brackets: write [::1], not ::1")]
    Ipv6WithoutBrackets,
}

impl Host {
    fn parse(text: &str) -> Result<Self, HostError> {
        if let Some(inner) = text.strip_prefix('[') {
            let inner = inner.strip_suffix(']').ok_or(HostError::NotIpv6)?;
            return inner.parse::<Ipv6Addr>().map(Self::from).map_err(|_| HostError::NotIpv6);
        }
        if let Ok(ip) = text.parse::<Ipv4Addr>() {
            return Ok(Self::from(ip));
        }
        if text.parse::<Ipv6Addr>().is_ok() {
            return Err(HostError::Ipv6WithoutBrackets);
        }
        DnsName::new(text).map(Self::Name)
    }

    /// Returns the IP address, or `None` if the host is a DNS name.
    #[must_use]
    pub fn ip(&self) -> Option<IpAddr> {
        match self {
            Self::Ip(ip) => Some(*ip),
            Self::Name(_) => None,
        }
    }
}

impl DnsName {
    /// The maximum length of a name in bytes, excluding a trailing dot (RFC 1035 allows 255 bytes in wire
    /// format).
    pub const LENGTH_MAX: usize = 253;
    /// The maximum length of a dot-separated label in bytes (RFC 1035).
    pub const LABEL_LENGTH_MAX: usize = 63;

    /// Validates a host name and converts it to lower case.
    ///
    /// # Errors
    /// Returns a [`HostError`] with the cause and position if the name is invalid.
    pub fn new(name: &str) -> Result<Self, HostError> {
        let relative = name.strip_suffix('.').unwrap_or(name);
        if name.is_empty() {
            return Err(HostError::Empty);
        }
        if relative.len() > Self::LENGTH_MAX {
            return Err(HostError::TooLong { length: relative.len() });
        }
        let mut at = 0;
        let mut last = "";
        for label in relative.split('.') {
            check_label(label, at)?;
            at += label.len() + 1;
            last = label;
        }
        if last.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(HostError::NotIpv4);
        }
        Ok(Self(name.to_ascii_lowercase()))
    }

    /// Returns the name in lower case.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Validates one dot-separated label, which starts at byte `at` of the name.
fn check_label(label: &str, at: usize) -> Result<(), HostError> {
    // A leading underscore denotes a service name such as `_phalanx._udp`, which has no address.
    let allowed = |at: usize, c: char| c.is_ascii_alphanumeric() || c == '-' || (c == '_' && at > 0);
    if let Some((inside, found)) = label.char_indices().find(|(at, c)| !allowed(*at, *c)) {
        return Err(HostError::Forbidden { found, at: at + inside });
    }
    if label.is_empty() {
        return Err(HostError::EmptyLabel { at });
    }
    if label.len() > DnsName::LABEL_LENGTH_MAX {
        return Err(HostError::LabelTooLong { at, length: label.len() });
    }
    if label.starts_with('-') {
        return Err(HostError::EdgeHyphen { at });
    }
    if label.ends_with('-') {
        return Err(HostError::EdgeHyphen { at: at + label.len() - 1 });
    }
    Ok(())
}

impl From<IpAddr> for Host {
    fn from(ip: IpAddr) -> Self {
        Self::Ip(ip)
    }
}

impl From<Ipv4Addr> for Host {
    fn from(ip: Ipv4Addr) -> Self {
        Self::Ip(ip.into())
    }
}

impl From<Ipv6Addr> for Host {
    fn from(ip: Ipv6Addr) -> Self {
        Self::Ip(ip.into())
    }
}

impl From<DnsName> for Host {
    fn from(name: DnsName) -> Self {
        Self::Name(name)
    }
}

impl FromStr for Host {
    type Err = HostError;
    fn from_str(text: &str) -> Result<Self, HostError> {
        Self::parse(text)
    }
}

impl TryFrom<String> for Host {
    type Error = HostError;
    fn try_from(text: String) -> Result<Self, HostError> {
        Self::parse(&text)
    }
}

impl From<Host> for String {
    fn from(host: Host) -> Self {
        host.to_string()
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(IpAddr::V4(ip)) => ip.fmt(f),
            Self::Ip(IpAddr::V6(ip)) => f.pad(&format!("[{ip}]")),
            Self::Name(name) => name.fmt(f),
        }
    }
}

impl FromStr for DnsName {
    type Err = HostError;
    fn from_str(name: &str) -> Result<Self, HostError> {
        Self::new(name)
    }
}

impl TryFrom<String> for DnsName {
    type Error = HostError;
    fn try_from(name: String) -> Result<Self, HostError> {
        Self::new(&name)
    }
}

impl From<DnsName> for String {
    fn from(name: DnsName) -> Self {
        name.0
    }
}

impl AsRef<str> for DnsName {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for DnsName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl fmt::Debug for DnsName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn parse_error(text: &str) -> HostError {
        text.parse::<Host>().expect_err(text)
    }

    #[test]
    fn parses_each_kind_of_host() {
        assert_eq!("10.0.0.5".parse(), Ok(Host::from(Ipv4Addr::new(10, 0, 0, 5))));
        assert_eq!("[::1]".parse(), Ok(Host::from(Ipv6Addr::LOCALHOST)));
        assert_eq!("Control-1.Example.COM.".parse::<Host>().unwrap().to_string(), "control-1.example.com.");
        assert_eq!("Stack_control".parse::<Host>().unwrap().to_string(), "stack_control");
        assert_eq!("4u.example".parse::<Host>().unwrap().to_string(), "4u.example");
    }

    #[test]
    fn errors_report_position_and_cause() {
        assert_eq!(parse_error(""), HostError::Empty);
        assert_eq!(parse_error("."), HostError::EmptyLabel { at: 0 });
        assert_eq!(parse_error("a..b"), HostError::EmptyLabel { at: 2 });
        assert_eq!(parse_error("ab._tcp"), HostError::Forbidden { found: '_', at: 3 });
        assert_eq!(parse_error("ab.*"), HostError::Forbidden { found: '*', at: 3 });
        assert_eq!(parse_error("bücher.example"), HostError::Forbidden { found: 'ü', at: 1 });
        assert_eq!(parse_error("a.-b"), HostError::EdgeHyphen { at: 2 });
        assert_eq!(parse_error("a.b-.c"), HostError::EdgeHyphen { at: 3 });
        assert_eq!(parse_error("10.0.0.256"), HostError::NotIpv4);
        assert_eq!(parse_error("1.2.3"), HostError::NotIpv4);
        assert_eq!(parse_error("[10.0.0.1]"), HostError::NotIpv6);
        assert_eq!(parse_error("[fe80::1%eth0]"), HostError::NotIpv6);
        assert_eq!(parse_error("[::1"), HostError::NotIpv6);
        assert_eq!(parse_error("::1"), HostError::Ipv6WithoutBrackets);
    }

    #[test]
    fn length_limits_match_rfc_1035() {
        let label = "a".repeat(63);
        let longest = format!("{label}.{label}.{label}.{}", "a".repeat(61));
        assert_eq!(longest.len(), DnsName::LENGTH_MAX);
        assert!(DnsName::new(&longest).is_ok());
        assert!(DnsName::new(&format!("{longest}.")).is_ok());
        assert_eq!(DnsName::new(&format!("{longest}a")), Err(HostError::TooLong { length: 254 }));
        assert_eq!(DnsName::new(&format!("b.{label}a")), Err(HostError::LabelTooLong { at: 2, length: 64 }));
    }

    proptest! {
        #[test]
        fn arbitrary_text_round_trips_or_is_rejected(text in "\\PC{0,40}|[a-zA-Z0-9._:\\[\\]-]{0,40}") {
            if let Ok(host) = text.parse::<Host>() {
                prop_assert_eq!(host.to_string().parse::<Host>(), Ok(host));
            }
        }

        #[test]
        fn ip_host_round_trips_through_text(ip: IpAddr) {
            let host = Host::from(ip);
            prop_assert_eq!(host.to_string().parse::<Host>(), Ok(host));
        }

        #[test]
        fn serde_and_parser_reject_the_same_input(text in "[a-z0-9.:\\[\\]_-]{0,20}") {
            let bytes = postcard::to_vec(&text).unwrap();
            prop_assert_eq!(postcard::from_bytes::<Host>(&bytes).ok(), text.parse().ok());
        }
    }
}
