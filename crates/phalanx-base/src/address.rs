//! Node addresses, such as `phalanx://host:port;transport=quic`.
//!
//! Users, configuration and the wire protocol share one text format, so an address from the network is
//! validated like one that a user typed. Unknown parameters are rejected instead of ignored, because dropping
//! a parameter would change the meaning of the address.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::{Host, HostError, TransportKind};

/// The network address of a node.
///
/// The text format is `phalanx://host`, optionally followed by `:port` and `;transport=quic`. The scheme is
/// optional when parsing (`10.0.0.5:7000`) and is always printed. Printing and parsing round-trip, so an
/// omitted port stays omitted: `a` and `a:7000` name the same endpoint but are not equal.
///
/// # Examples
///
/// ```
/// use phalanx_base::Address;
///
/// let address: Address = "control.example.com:7100".parse()?;
/// assert_eq!(address.port(), 7100);
/// assert_eq!(address.to_string(), "phalanx://control.example.com:7100");
///
/// // The port defaults to 7000.
/// let address: Address = "phalanx://10.0.0.5".parse()?;
/// assert_eq!(address.socket_addr(), Some("10.0.0.5:7000".parse()?));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Address {
    host: Host,
    port: Option<u16>,
    transport: Option<TransportKind>,
}

impl Address {
    /// The URL scheme of an address, which precedes `://`.
    pub const SCHEME: &'static str = "phalanx";
    /// The port used when an address does not specify one.
    pub const DEFAULT_PORT: u16 = 7000;
    /// The maximum length of an address in bytes. It fits the longest host name with every parameter and
    /// little more, because addresses arrive from the network and are quoted in errors.
    pub const LENGTH_MAX: usize = 320;

    /// Creates an address from a host and a port, allowing any transport.
    ///
    /// Port 0 means *any* port: it is valid for listening but not for dialing.
    #[must_use]
    pub fn new(host: Host, port: u16) -> Self {
        Self { host, port: Some(port), transport: None }
    }

    /// Returns this address restricted to the given transport.
    #[must_use]
    pub fn with_transport(self, transport: TransportKind) -> Self {
        Self { transport: Some(transport), ..self }
    }

    /// Returns the host: an IP address or a DNS name.
    #[must_use]
    pub fn host(&self) -> &Host {
        &self.host
    }

    /// Returns the port, or [`Address::DEFAULT_PORT`] if the address does not specify one.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port.unwrap_or(Self::DEFAULT_PORT)
    }

    /// Returns the port if the address specifies one.
    #[must_use]
    pub fn explicit_port(&self) -> Option<u16> {
        self.port
    }

    /// Returns the required transport, or `None` if the dialer may choose.
    #[must_use]
    pub fn transport(&self) -> Option<TransportKind> {
        self.transport
    }

    /// Returns the socket address if the host is an IP address, or `None` if it needs a DNS lookup.
    #[must_use]
    pub fn socket_addr(&self) -> Option<SocketAddr> {
        self.host.ip().map(|ip| SocketAddr::new(ip, self.port()))
    }
}

impl From<SocketAddr> for Address {
    /// Drops the flow label and scope ID of an IPv6 socket address, which are meaningless on another machine.
    fn from(socket: SocketAddr) -> Self {
        Self::new(Host::Ip(socket.ip()), socket.port())
    }
}

impl From<(IpAddr, u16)> for Address {
    fn from((ip, port): (IpAddr, u16)) -> Self {
        Self::new(Host::Ip(ip), port)
    }
}

impl FromStr for Address {
    type Err = AddressError;
    fn from_str(text: &str) -> Result<Self, AddressError> {
        Self::parse_at(text, 0)
    }
}

impl TryFrom<&str> for Address {
    type Error = AddressError;
    fn try_from(text: &str) -> Result<Self, AddressError> {
        Self::parse_at(text, 0)
    }
}

impl TryFrom<String> for Address {
    type Error = AddressError;
    fn try_from(text: String) -> Result<Self, AddressError> {
        Self::parse_at(&text, 0)
    }
}

impl From<Address> for String {
    fn from(address: Address) -> Self {
        let mut text = format!("{}://{}", Address::SCHEME, address.host);
        if let Some(port) = address.port {
            text.push_str(&format!(":{port}"));
        }
        if let Some(transport) = address.transport {
            text.push_str(";transport=");
            text.push_str(transport.as_str());
        }
        text
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&String::from(self.clone()))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::HostError;
    use proptest::prelude::*;

    /// Returns a strategy that generates addresses with every combination of host kind, port and transport.
    pub(crate) fn any_address() -> impl Strategy<Value = Address> {
        let name = "[a-z0-9]([a-z0-9_-]{0,6}[a-z0-9_])?(\\.[a-z]([a-z0-9-]{0,6}[a-z0-9])?){1,3}\\.?";
        let host =
            prop_oneof![any::<IpAddr>().prop_map(Host::from), name.prop_map(|name| name.parse().unwrap())];
        (host, any::<Option<u16>>(), proptest::option::of(proptest::sample::select(&TransportKind::ALL[..])))
            .prop_map(|(host, port, transport)| Address { host, port, transport })
    }

    fn address(text: &str) -> Address {
        text.parse().expect(text)
    }

    fn parse_error(text: &str) -> AddressError {
        text.parse::<Address>().expect_err(text)
    }

    #[test]
    fn scheme_is_optional_and_always_printed() {
        assert_eq!(address("10.0.0.5:7000").to_string(), "phalanx://10.0.0.5:7000");
        assert_eq!(address("PHALANX://Control-1"), address("control-1"));
        assert_eq!(address("[::1]").to_string(), "phalanx://[::1]");
        assert_eq!(address("stack_control:7000").to_string(), "phalanx://stack_control:7000");
        let full = "phalanx://10.0.0.5:7000;transport=quic";
        assert_eq!(address(full).to_string(), full);
        assert_eq!(format!("{:>20}|", address("a:1")), "       phalanx://a:1|");
    }

    #[test]
    fn omitted_port_and_transport_have_defaults() {
        let short = address("control-1");
        assert_eq!((short.port(), short.explicit_port(), short.transport()), (7000, None, None));
        assert_eq!(short.socket_addr(), None);
        let long = address("[fe80::1]:9;transport=quic");
        assert_eq!(long.socket_addr(), "[fe80::1]:9".parse().ok());
        assert_eq!(long.transport(), Some(TransportKind::Quic));
        assert_eq!(address("10.0.0.5").socket_addr(), "10.0.0.5:7000".parse().ok());
    }

    #[test]
    fn errors_report_position_and_cause() {
        let text = str::to_owned;
        assert_eq!(parse_error(""), AddressError::Empty { at: 0 });
        assert_eq!(parse_error("http://a"), AddressError::Scheme { found: text("http"), at: 0 });
        assert_eq!(parse_error("phalanx://"), AddressError::Host { at: 10, reason: HostError::Empty });
        assert_eq!(parse_error("::1"), AddressError::Host { at: 0, reason: HostError::Ipv6WithoutBrackets });
        assert_eq!(parse_error("[::1]x:1"), AddressError::Host { at: 0, reason: HostError::NotIpv6 });
        assert_eq!(parse_error("a:"), AddressError::Port { found: text(""), at: 2 });
        assert_eq!(parse_error("a:65536"), AddressError::Port { found: text("65536"), at: 2 });
        assert_eq!(parse_error("a:+7"), AddressError::Port { found: text("+7"), at: 2 });
        assert_eq!(parse_error("a:1/"), AddressError::Port { found: text("1/"), at: 2 });
        assert_eq!(parse_error("a:1;"), AddressError::Parameter { found: text(""), at: 4 });
        assert_eq!(parse_error("a;b=c"), AddressError::UnknownParameter { name: text("b"), at: 2 });
        assert_eq!(
            parse_error("a;transport=quic;transport=quic"),
            AddressError::RepeatedParameter { name: text("transport"), at: 17 }
        );
        assert_eq!(
            parse_error("a;transport=tcp"),
            AddressError::UnknownTransport { found: text("tcp"), at: 12 }
        );
        let length = Address::LENGTH_MAX + 1;
        assert_eq!(parse_error(&"a".repeat(length)), AddressError::TooLong { at: 0, length });
        assert_eq!(
            parse_error("a;b=c").to_string(),
            "unknown parameter \"b\" at byte 2: this version supports only \"transport\""
        );
    }

    #[test]
    fn longest_address_fits_length_limit() {
        let label = "a".repeat(63);
        let name = format!("{label}.{label}.{label}.{}.", "a".repeat(61));
        let longest = format!("phalanx://{name}:65535;transport=quic");
        assert!(longest.len() <= Address::LENGTH_MAX);
        assert_eq!(address(&longest).to_string(), longest);
    }

    proptest! {
        #[test]
        fn arbitrary_text_round_trips_or_is_rejected(
            text in "\\PC{0,40}|(phalanx://)?[a-zA-Z0-9.:\\[\\]-]{0,20}(:[0-9]{0,5})?(;transport=quic)?"
        ) {
            if let Ok(address) = text.parse::<Address>() {
                let printed = address.to_string();
                prop_assert_eq!(printed.parse::<Address>(), Ok(address.clone()));
                prop_assert_eq!(address.to_string(), printed);
            }
        }

        #[test]
        fn address_round_trips_through_text_and_serde(address in any_address()) {
            prop_assert_eq!(address.to_string().parse::<Address>(), Ok(address.clone()));
            let bytes = postcard::to_vec(&address).unwrap();
            prop_assert_eq!(postcard::from_bytes::<Address>(&bytes), Ok(address));
        }

        #[test]
        fn socket_address_converts_to_address(ip: IpAddr, port: u16) {
            let socket = SocketAddr::new(ip, port);
            prop_assert_eq!(Address::from(socket).socket_addr(), Some(socket));
            prop_assert_eq!(Address::from(socket), socket.to_string().parse::<Address>().unwrap());
        }

        #[test]
        fn serde_and_parser_reject_the_same_input(text in "\\PC{0,20}|[a-z0-9.:;=-]{0,20}") {
            let bytes = postcard::to_vec(&text).unwrap();
            prop_assert_eq!(postcard::from_bytes::<Address>(&bytes).ok(), text.parse().ok());
        }
    }
}

// The address parser and its errors.

/// An error from parsing an [`Address`]. Positions are byte offsets into the text, or into the whole list if
/// the address is part of one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// The address is empty.
    #[error("the address at byte {at} is empty: write phalanx://host:port")]
    Empty {
        /// The byte offset at which an address was expected.
        at: usize,
    },
    /// The text is longer than [`Address::LENGTH_MAX`].
    #[error("the address at byte {at} has {length} bytes, more than {}", Address::LENGTH_MAX)]
    TooLong {
        /// The byte offset of the address.
        at: usize,
        /// The length of the address in bytes.
        length: usize,
    },
    /// The scheme is not `phalanx`.
    #[error("unknown scheme {found:?} at byte {at}: write {}:// or leave it out", Address::SCHEME)]
    Scheme {
        /// The unknown scheme.
        found: String,
        /// The byte offset of the scheme.
        at: usize,
    },
    /// The host is invalid.
    #[error("bad host at byte {at}: {reason}")]
    Host {
        /// The byte offset of the host.
        at: usize,
        /// The reason why the host is invalid.
        reason: HostError,
    },
    /// The text after the colon is not a port number.
    #[error("{found:?} at byte {at} is not a port: write a number up to 65535")]
    Port {
        /// The text found in place of a port.
        found: String,
        /// The byte offset of the invalid port.
        at: usize,
    },
    /// A `;` is not followed by `key=value`.
    #[error("{found:?} at byte {at} is not a parameter: write key=value")]
    Parameter {
        /// The text found in place of `key=value`.
        found: String,
        /// The byte offset of the malformed parameter.
        at: usize,
    },
    /// The address has a parameter that this version does not support.
    #[error("unknown parameter {name:?} at byte {at}: this version supports only \"transport\"")]
    UnknownParameter {
        /// The name of the unknown parameter.
        name: String,
        /// The byte offset of the unknown parameter.
        at: usize,
    },
    /// A parameter appears more than once.
    #[error("duplicate parameter {name:?} at byte {at}: specify it only once")]
    RepeatedParameter {
        /// The name of the repeated parameter.
        name: String,
        /// The byte offset of the parameter's second occurrence.
        at: usize,
    },
    /// The address names a transport that this version does not support.
    #[error("unknown transport {found:?} at byte {at}: this version supports \"quic\", \"tls\" and \"wss\"")]
    UnknownTransport {
        /// The name of the unknown transport.
        found: String,
        /// The byte offset of the transport name.
        at: usize,
    },
}

impl Address {
    /// Parses one address that starts at byte `at` of a larger input. Error positions are relative to that
    /// input.
    ///
    /// # Errors
    /// Returns an [`AddressError`] with the cause and position if the address is invalid.
    pub fn parse_at(text: &str, at: usize) -> Result<Self, AddressError> {
        if text.is_empty() {
            return Err(AddressError::Empty { at });
        }
        if text.len() > Self::LENGTH_MAX {
            return Err(AddressError::TooLong { at, length: text.len() });
        }
        let rest = match text.split_once("://") {
            None => text,
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case(Self::SCHEME) => rest,
            Some((scheme, _)) => return Err(AddressError::Scheme { found: scheme.to_owned(), at }),
        };
        let at = at + text.len() - rest.len();
        let (authority, parameters) = match rest.split_once(';') {
            None => (rest, None),
            Some((authority, parameters)) => (authority, Some(parameters)),
        };
        let (host, port) = parse_authority(authority, at)?;
        let transport = match parameters {
            None => None,
            Some(parameters) => parse_parameters(parameters, at + authority.len() + 1)?,
        };
        Ok(Self { host, port, transport })
    }
}

/// Parses `host` or `host:port`.
fn parse_authority(authority: &str, at: usize) -> Result<(Host, Option<u16>), AddressError> {
    // Colons inside brackets belong to the host. Outside brackets, two colons indicate an unbracketed IPv6
    // address.
    let host_end = authority.rfind(']').map_or(0, |bracket| bracket + 1);
    let colon = authority[host_end..].find(':').map(|colon| host_end + colon);
    let (host, port) = match colon {
        Some(colon) => (&authority[..colon], Some(&authority[colon + 1..])),
        None => (authority, None),
    };
    let bad_host = |reason| AddressError::Host { at, reason };
    if port.is_some_and(|port| port.contains(':')) {
        return Err(bad_host(HostError::Ipv6WithoutBrackets));
    }
    let port = port.map(|port| parse_port(port, at + host.len() + 1));
    Ok((host.parse().map_err(bad_host)?, port.transpose()?))
}

/// Parses a port. Accepts only digits, because `u16::from_str` would also accept a plus sign.
fn parse_port(text: &str, at: usize) -> Result<u16, AddressError> {
    let digits = text.bytes().all(|byte| byte.is_ascii_digit());
    let port = if digits { text.parse().ok() } else { None };
    port.ok_or_else(|| AddressError::Port { found: text.to_owned(), at })
}

/// Parses `key=value;key=value`, which begins at byte `at`.
fn parse_parameters(text: &str, mut at: usize) -> Result<Option<TransportKind>, AddressError> {
    let mut transport = None;
    for parameter in text.split(';') {
        let Some((name, value)) = parameter.split_once('=') else {
            return Err(AddressError::Parameter { found: parameter.to_owned(), at });
        };
        if name != "transport" {
            return Err(AddressError::UnknownParameter { name: name.to_owned(), at });
        }
        if transport.is_some() {
            return Err(AddressError::RepeatedParameter { name: name.to_owned(), at });
        }
        let known = TransportKind::ALL.into_iter().find(|kind| kind.as_str() == value);
        let value_at = at + name.len() + 1;
        transport = Some(
            known.ok_or_else(|| AddressError::UnknownTransport { found: value.to_owned(), at: value_at })?,
        );
        at += parameter.len() + 1;
    }
    Ok(transport)
}
