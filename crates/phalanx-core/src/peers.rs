//! The conversions through which the `peers` method of both builders accepts addresses of control nodes.

use std::net::SocketAddr;

use phalanx_base::{Address, AddressList, AddressListError};
use phalanx_discovery::StaticPeers;
use phalanx_node_core::internal::Setup;

/// Addresses of control nodes: a socket address, an [`Address`], a string such as
/// `"10.0.0.1:7000, control-2"`, or a list of any of these.
///
/// In a string, addresses are separated by commas or whitespace, and the port defaults to 7000. An empty
/// string, an empty list and `None` are valid, because the first control node of a cluster has no peers.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be used as addresses of control nodes",
    note = "pass a socket address such as `control.local_addr()`, a string such as \"10.0.0.1:7000, \
         10.0.0.2\", or a list of these"
)]
pub trait IntoPeers {
    /// Appends the addresses to `peers`.
    #[doc(hidden)]
    fn add_to(self, peers: &mut Vec<Address>) -> Result<(), AddressListError>;
}

impl IntoPeers for Address {
    fn add_to(self, peers: &mut Vec<Address>) -> Result<(), AddressListError> {
        peers.push(self);
        Ok(())
    }
}

impl IntoPeers for SocketAddr {
    fn add_to(self, peers: &mut Vec<Address>) -> Result<(), AddressListError> {
        Address::from(self).add_to(peers)
    }
}

impl IntoPeers for &str {
    fn add_to(self, peers: &mut Vec<Address>) -> Result<(), AddressListError> {
        let mut at = 0;
        for piece in self.split(|c: char| c == ',' || c.is_whitespace()) {
            if !piece.is_empty() {
                let wrong = |reason| AddressListError::Address { number: peers.len() + 1, reason };
                let address = Address::parse_at(piece, at).map_err(wrong)?;
                peers.push(address);
            }
            // The separator may be a multi-byte character.
            at += piece.len();
            at += self[at..].chars().next().map_or(0, char::len_utf8);
        }
        Ok(())
    }
}

impl IntoPeers for String {
    fn add_to(self, peers: &mut Vec<Address>) -> Result<(), AddressListError> {
        self.as_str().add_to(peers)
    }
}

impl IntoPeers for &String {
    fn add_to(self, peers: &mut Vec<Address>) -> Result<(), AddressListError> {
        self.as_str().add_to(peers)
    }
}

/// Appends the addresses of each item to `peers`.
fn add_each(
    each: impl IntoIterator<Item = impl IntoPeers>,
    peers: &mut Vec<Address>,
) -> Result<(), AddressListError> {
    each.into_iter().try_for_each(|one| one.add_to(peers))
}

impl IntoPeers for AddressList {
    fn add_to(self, peers: &mut Vec<Address>) -> Result<(), AddressListError> {
        add_each(self, peers)
    }
}

impl<T: IntoPeers> IntoPeers for Option<T> {
    fn add_to(self, peers: &mut Vec<Address>) -> Result<(), AddressListError> {
        add_each(self, peers)
    }
}

impl<T: IntoPeers> IntoPeers for Vec<T> {
    fn add_to(self, peers: &mut Vec<Address>) -> Result<(), AddressListError> {
        add_each(self, peers)
    }
}

impl<T: IntoPeers, const N: usize> IntoPeers for [T; N] {
    fn add_to(self, peers: &mut Vec<Address>) -> Result<(), AddressListError> {
        add_each(self, peers)
    }
}

impl<T: IntoPeers + Clone> IntoPeers for &[T] {
    fn add_to(self, peers: &mut Vec<Address>) -> Result<(), AddressListError> {
        add_each(self.iter().cloned(), peers)
    }
}

impl<T: IntoPeers + Clone> IntoPeers for &Vec<T> {
    fn add_to(self, peers: &mut Vec<Address>) -> Result<(), AddressListError> {
        self.as_slice().add_to(peers)
    }
}

/// Adds static discovery of these addresses. An invalid address is reported when the node starts.
pub(crate) fn discover(setup: &mut Setup, peers: impl IntoPeers) {
    let mut addresses = Vec::new();
    match peers.add_to(&mut addresses) {
        Ok(()) if addresses.is_empty() => {}
        Ok(()) => {
            setup.peer_hosts.extend(addresses.iter().map(|address| address.host().clone()));
            setup.discover(StaticPeers::new(addresses));
        }
        Err(error) => setup.record_error(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn given(peers: impl IntoPeers) -> Result<String, String> {
        let mut addresses = Vec::new();
        peers.add_to(&mut addresses).map_err(|error| error.to_string())?;
        Ok(addresses
            .iter()
            .map(|address| format!("{}:{}", address.host(), address.port()))
            .collect::<Vec<_>>()
            .join(" "))
    }

    #[test]
    fn all_input_types_yield_the_same_addresses() {
        let socket = |last: u8| SocketAddr::from(([10, 0, 0, last], 7000));
        let both = Ok("10.0.0.1:7000 10.0.0.2:7000".to_owned());
        let sockets = vec![socket(1), socket(2)];
        assert_eq!(given("10.0.0.1:7000, 10.0.0.2"), both);
        assert_eq!(given(" 10.0.0.1\n\n\u{a0}10.0.0.2,".to_owned()), both);
        assert_eq!(given([socket(1), socket(2)]), both);
        assert_eq!(given(&sockets), both);
        assert_eq!(given(sockets.as_slice()), both);
        assert_eq!(given(sockets), both);
        assert_eq!(given(vec!["10.0.0.1", "phalanx://10.0.0.2"]), both);
        assert_eq!(given("10.0.0.1,10.0.0.2".parse::<AddressList>().unwrap()), both);
        assert_eq!(given(socket(1)), given(Some("10.0.0.1")));
        for empty in [given(""), given(" , "), given(None::<SocketAddr>), given([""; 2])] {
            assert_eq!(empty, Ok(String::new()));
        }
    }

    #[test]
    fn error_gives_the_position_of_the_invalid_address() {
        let error_of = |text: &str| given(text).unwrap_err();
        assert_eq!(
            error_of("10.0.0.1,\u{a0}10.0.0.2:x"),
            "address 2 of the list: \"x\" at byte 20 is not a port: write a number up to 65535"
        );
        assert!(error_of("http://10.0.0.1").contains("unknown scheme \"http\" at byte 0"));
        assert!(
            given(["10.0.0.1", "::1"]).unwrap_err().starts_with("address 2 of the list: bad host at byte 0")
        );
    }
}
