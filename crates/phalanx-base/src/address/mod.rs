//! Node addresses, such as `phalanx://host:port;transport=quic`.
//!
//! Users, configuration and the wire protocol share one text format, so an address from the network is
//! validated like one that a user typed. Unknown parameters are rejected instead of ignored, because dropping
//! a parameter would change the meaning of the address.

mod parse;

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

pub use self::parse::AddressError;
use crate::{Host, TransportKind};

/// The network address of a node.
///
/// The text format is `phalanx://host`, optionally followed by `:port` and `;transport=quic`. The scheme is
/// optional when parsing (`10.0.0.5:7000`) and is always printed. Printing and parsing round-trip, so an
/// omitted port stays omitted: `a` and `a:7000` name the same endpoint but are not equal.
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
            let bytes = postcard::to_stdvec(&address).unwrap();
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
            let bytes = postcard::to_stdvec(&text).unwrap();
            prop_assert_eq!(postcard::from_bytes::<Address>(&bytes).ok(), text.parse().ok());
        }
    }
}
