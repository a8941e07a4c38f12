//! Finds advertised addresses at which the other control nodes cannot reach a node.

use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_base::{Address, AddressList, Host, NodeId};

/// The maximum number of node names in one message.
const NAMES_MAX: usize = 8;

/// The option that fixes an address problem, as quoted in messages.
const ADVICE: &str = "--advertise HOST:PORT (\"advertise\" in a configuration file or builder)";

/// The addresses that a live control node advertises, and where it is relative to this node.
#[derive(Debug, Clone)]
pub(super) struct Advertisement {
    pub(super) node: NodeId,
    pub(super) addresses: AddressList,
    pub(super) locality: Locality,
}

/// The location of a control node: this node itself, the same machine, or another machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Locality {
    /// The control node is this node.
    Here,
    /// The control node is on this machine, as far as is known.
    SameMachine,
    /// The control node is on another machine, or is alive but has no link to this node.
    Remote,
}

/// A problem with an advertised address. A problem is identified by its cause, so a shared address remains
/// one problem when more nodes start to advertise it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum AddressProblem {
    /// The node advertises only loopback addresses, although a peer is on another machine.
    Loopback(NodeId),
    /// Several nodes advertise this address, and at least one of them has no unique address.
    Shared(Host, u16),
}

/// Returns the problems with the addresses of `members`, each with a message for operators.
pub(super) fn find(members: &[Advertisement]) -> SortedMap<AddressProblem, String> {
    let mut found = SortedMap::new();
    for advertisement in members {
        if let (Some(first), Some(remote)) =
            (advertisement.addresses.iter().next(), remote_peer(advertisement, members))
            && advertisement.addresses.iter().all(is_loopback)
        {
            let node = &advertisement.node;
            let message = format!(
                "{node} advertises the loopback address {first}, which {remote} cannot reach from its \
                 machine: start {node} with {ADVICE}"
            );
            found.insert(AddressProblem::Loopback(node.clone()), message);
        }
    }
    found.extend(shared(members));
    found
}

/// Returns one of `members` that is known to be on a different machine from the node that made
/// `advertisement`.
fn remote_peer<'a>(advertisement: &Advertisement, members: &'a [Advertisement]) -> Option<&'a NodeId> {
    let is_remote = |other: &&Advertisement| match advertisement.locality {
        Locality::Here => other.locality == Locality::Remote,
        Locality::SameMachine => false,
        Locality::Remote => other.locality == Locality::Here,
    };
    members.iter().find(is_remote).map(|remote| &remote.node)
}

/// Finds the nodes that advertise only addresses that other nodes advertise too. Returns a problem and its
/// message for the first address of each such node.
fn shared(members: &[Advertisement]) -> SortedMap<AddressProblem, String> {
    let mut advertisers: SortedMap<(&Host, u16), SortedSet<&NodeId>> = SortedMap::new();
    for advertisement in members {
        for address in advertisement.addresses.iter().filter(|address| !is_loopback(address)) {
            advertisers.entry((address.host(), address.port())).or_default().insert(&advertisement.node);
        }
    }
    let mut found = SortedMap::new();
    for advertisement in members {
        let endpoints = || advertisement.addresses.iter().map(|address| (address.host(), address.port()));
        let Some((host, port)) = endpoints().next() else { continue };
        // Loopback addresses are not in `advertisers`, so they never count as shared.
        if endpoints()
            .all(|endpoint| advertisers.get(&endpoint).is_some_and(|advertisers| advertisers.len() > 1))
        {
            let address = Address::new(host.clone(), port);
            let nodes = listed(&advertisers[&(host, port)]);
            let message = format!(
                "{nodes} advertise the same address {address}, which can reach at most one of them: \
                 start each with its own {ADVICE}"
            );
            found.insert(AddressProblem::Shared(host.clone(), port), message);
        }
    }
    found
}

fn listed(nodes: &SortedSet<&NodeId>) -> String {
    let mut names: Vec<String> = nodes.iter().take(NAMES_MAX).map(ToString::to_string).collect();
    if let Some(more @ 1..) = nodes.len().checked_sub(NAMES_MAX) {
        names.push(format!("{more} more"));
    }
    let last = names.pop().unwrap_or_default();
    format!("{} and {last}", names.join(", "))
}

fn is_loopback(address: &Address) -> bool {
    match address.host() {
        Host::Ip(ip) => ip.to_canonical().is_loopback(),
        Host::Name(name) => name.as_str().trim_end_matches('.') == "localhost",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn advertised(node: &str, addresses: &str, locality: Locality) -> Advertisement {
        Advertisement { node: NodeId::new(node).unwrap(), addresses: addresses.parse().unwrap(), locality }
    }

    fn messages(members: &[Advertisement]) -> Vec<String> {
        find(members).into_values().collect()
    }

    #[test]
    fn loopback_address_is_a_problem_only_across_machines() {
        let me = advertised("a", "10.0.0.1", Locality::Here);
        let check = |addresses, locality| messages(&[me.clone(), advertised("b", addresses, locality)]);
        for address in ["127.0.0.1:7000", "[::1]:7000", "localhost:7000,127.0.0.1"] {
            let [message] = &check(address, Locality::Remote)[..] else { panic!("{address}") };
            let is_expected = message.starts_with("b advertises the loopback address phalanx://")
                && message.contains("which a cannot reach");
            assert!(is_expected && message.contains("--advertise"), "{message}");
        }
        assert_eq!(check("127.0.0.1:7000", Locality::SameMachine), [""; 0]);
        assert_eq!(check("127.0.0.1:7000,10.0.0.2:7000", Locality::Remote), [""; 0]);
        let mine = |locality| {
            messages(&[advertised("a", "127.0.0.1", Locality::Here), advertised("b", "10.0.0.2", locality)])
        };
        assert!(mine(Locality::Remote)[0].contains("which b cannot reach"));
        assert_eq!(mine(Locality::SameMachine), [""; 0]);
    }

    #[test]
    fn shared_address_is_a_problem_unless_each_node_has_a_unique_one() {
        let check = |addresses: &[&str]| {
            let node = |(number, addresses): (usize, &&str)| {
                advertised(
                    &format!("n{number}"),
                    addresses,
                    if number == 0 { Locality::Here } else { Locality::Remote },
                )
            };
            messages(&addresses.iter().enumerate().map(node).collect::<Vec<_>>())
        };
        let [message] = &check(&["10.0.2.15", "10.0.2.15:7000", "10.0.0.3"])[..] else {
            panic!("expected exactly one problem")
        };
        assert!(
            message.starts_with("n0 and n1 advertise the same address phalanx://10.0.2.15:7000,"),
            "{message}"
        );
        assert_eq!(check(&["1.2.3.4,10.0.2.15", "10.0.2.15"]).len(), 1);
        assert_eq!(check(&["1.2.3.4,10.0.2.15", "1.2.3.5,10.0.2.15"]), [""; 0]);
        assert_eq!(check(&["10.0.0.1:7000", "10.0.0.1:7001", ""]), [""; 0]);
        let many = check(&["lb.example"; 12]);
        assert!(many[0].contains("n0, n1, n10, n11, n2, n3, n4, n5 and 4 more advertise"), "{many:?}");
    }
}
