//! Finds advertised addresses at which the other control nodes cannot reach a node.

use std::collections::{BTreeMap, BTreeSet};

use phalanx_base::{Address, AddressList, Host, NodeId};

/// The maximum number of node names in one message.
const NAMES_MAX: usize = 8;

/// The option that fixes an address problem, as quoted in messages.
const ADVICE: &str = "--advertise HOST:PORT (\"advertise\" in a configuration file or builder)";

/// The addresses that a live control node advertises, and where it is relative to this node.
#[derive(Debug, Clone)]
pub(super) struct Told {
    pub(super) node: NodeId,
    pub(super) addresses: AddressList,
    pub(super) place: Place,
}

/// Where a control node is relative to this one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    /// The control node is this node.
    Here,
    /// The control node is on this machine, as far as is known.
    SameMachine,
    /// The control node is on another machine, or is alive but has no link to this node.
    Away,
}

/// A problem with an advertised address. It is identified by its cause, so it stays the same problem if more
/// nodes come to share it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Mistake {
    /// The node advertises only loopback addresses, although a peer is on another machine.
    Loopback(NodeId),
    /// Several nodes advertise this address, and at least one of them has no unique address.
    Shared(Host, u16),
}

/// Returns the problems with the addresses of `members`, each with a message for operators.
pub(super) fn find(members: &[Told]) -> BTreeMap<Mistake, String> {
    let mut found = BTreeMap::new();
    for told in members {
        if let (Some(first), Some(hearer)) = (told.addresses.iter().next(), hearer(told, members))
            && told.addresses.iter().all(is_loopback)
        {
            let node = &told.node;
            let words = format!(
                "{node} advertises the loopback address {first}, which {hearer} cannot reach from its \
                 machine: start {node} with {ADVICE}"
            );
            found.insert(Mistake::Loopback(node.clone()), words);
        }
    }
    found.extend(shared(members));
    found
}

/// Returns a node that is known to be on another machine than the advertising one.
fn hearer<'a>(told: &Told, members: &'a [Told]) -> Option<&'a NodeId> {
    let is_hearer = |other: &&Told| match told.place {
        Place::Here => other.place == Place::Away,
        Place::SameMachine => false,
        Place::Away => other.place == Place::Here,
    };
    members.iter().find(is_hearer).map(|hearer| &hearer.node)
}

/// Finds the addresses that several nodes advertise, where one of those nodes has no unique address.
fn shared(members: &[Told]) -> BTreeMap<Mistake, String> {
    let mut tellers: BTreeMap<(&Host, u16), BTreeSet<&NodeId>> = BTreeMap::new();
    for told in members {
        for address in told.addresses.iter().filter(|address| !is_loopback(address)) {
            tellers.entry((address.host(), address.port())).or_default().insert(&told.node);
        }
    }
    let mut found = BTreeMap::new();
    for told in members {
        let places = || told.addresses.iter().map(|address| (address.host(), address.port()));
        let Some((host, port)) = places().next() else { continue };
        // Loopback addresses are not in `advertisers`, so they never count as shared.
        if places().all(|place| tellers.get(&place).is_some_and(|tellers| tellers.len() > 1)) {
            let address = Address::new(host.clone(), port);
            let nodes = listed(&tellers[&(host, port)]);
            let words = format!(
                "{nodes} advertise the same address {address}, which can reach at most one of them: \
                 start each with its own {ADVICE}"
            );
            found.insert(Mistake::Shared(host.clone(), port), words);
        }
    }
    found
}

fn listed(nodes: &BTreeSet<&NodeId>) -> String {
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

    fn told(node: &str, addresses: &str, place: Place) -> Told {
        Told { node: NodeId::new(node).unwrap(), addresses: addresses.parse().unwrap(), place }
    }

    fn words(members: &[Told]) -> Vec<String> {
        find(members).into_values().collect()
    }

    #[test]
    fn a_loopback_address_is_wrong_for_another_machine_only() {
        let me = told("a", "10.0.0.1", Place::Here);
        let look = |addresses, place| words(&[me.clone(), told("b", addresses, place)]);
        for address in ["127.0.0.1:7000", "[::1]:7000", "localhost:7000,127.0.0.1"] {
            let [words] = &look(address, Place::Away)[..] else { panic!("{address}") };
            let says = words.starts_with("b advertises the loopback address phalanx://")
                && words.contains("which a cannot reach");
            assert!(says && words.contains("--advertise"), "{words}");
        }
        assert_eq!(look("127.0.0.1:7000", Place::SameMachine), [""; 0]);
        assert_eq!(look("127.0.0.1:7000,10.0.0.2:7000", Place::Away), [""; 0]);
        let mine = |place| words(&[told("a", "127.0.0.1", Place::Here), told("b", "10.0.0.2", place)]);
        assert!(mine(Place::Away)[0].contains("which b cannot reach"));
        assert_eq!(mine(Place::SameMachine), [""; 0]);
    }

    #[test]
    fn one_address_of_two_nodes_is_wrong_unless_each_has_another_one() {
        let look = |addresses: &[&str]| {
            let node = |(number, addresses): (usize, &&str)| {
                told(&format!("n{number}"), addresses, if number == 0 { Place::Here } else { Place::Away })
            };
            words(&addresses.iter().enumerate().map(node).collect::<Vec<_>>())
        };
        let [words] = &look(&["10.0.2.15", "10.0.2.15:7000", "10.0.0.3"])[..] else {
            panic!("expected exactly one problem")
        };
        assert!(
            words.starts_with("n0 and n1 advertise the same address phalanx://10.0.2.15:7000,"),
            "{words}"
        );
        assert_eq!(look(&["1.2.3.4,10.0.2.15", "10.0.2.15"]).len(), 1);
        assert_eq!(look(&["1.2.3.4,10.0.2.15", "1.2.3.5,10.0.2.15"]), [""; 0]);
        assert_eq!(look(&["10.0.0.1:7000", "10.0.0.1:7001", ""]), [""; 0]);
        let many = look(&["lb.example"; 12]);
        assert!(many[0].contains("n0, n1, n10, n11, n2, n3, n4, n5 and 4 more advertise"), "{many:?}");
    }
}
