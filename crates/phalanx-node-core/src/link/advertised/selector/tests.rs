//! Tests of which addresses a node advertises, given its machine, links and workers.

use proptest::prelude::*;

use super::*;
use crate::link::advertised::observation::Seen;

const PORT: u16 = 7000;

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn machine(own: &[&str]) -> Machine {
    let own = || own.iter().map(|own| ip(own)).filter(is_advertisable);
    Machine::new(own(), own().take(1))
}

/// An address selector with a simulated machine and peers.
struct Fixture {
    selector: AddressSelector,
    machine: Machine,
    observations: SortedMap<NodeId, Observation>,
    others: SortedSet<SocketAddr>,
    links: u64,
}

impl Fixture {
    fn new(own: &[&str]) -> Self {
        let machine = machine(own);
        let selector = AddressSelector::new(PORT, &machine);
        Self { selector, machine, observations: SortedMap::new(), others: SortedSet::new(), links: 0 }
    }

    /// Adds a link to `peer`. `source` is the local IP address from which the machine sends to that peer.
    fn link(mut self, peer: &str, source: &str, seen_at: Option<Seen>) -> Self {
        self.links += 1;
        let link = self.links;
        let observation = Observation { link, source: Some(ip(source)), seen_at };
        self.observations.insert(NodeId::new(peer).unwrap(), observation);
        self
    }

    fn other(mut self, address: &str) -> Self {
        self.others.insert(address.parse().unwrap());
        self
    }

    /// Sets the workers that are linked to this node. Each entry describes a group of workers: the address
    /// that they dialled, their source address, and how many there are.
    fn workers(&mut self, linked: &[(&str, &str, usize)]) {
        let routes = linked.iter().flat_map(|(at, from, count)| {
            let route = WorkerRoute { at: ip(at), from: ip(from) };
            std::iter::repeat_n(route, *count)
        });
        self.selector.note_workers(&self.machine, routes);
    }

    fn select(&mut self) -> String {
        self.selector.update(&self.machine, self.observations.clone(), &self.others, |_| true);
        let again = self.selector.update(&self.machine, self.observations.clone(), &self.others, |_| true);
        assert!(!again, "the selection must be stable for unchanged input");
        self.selector.addresses().to_string().replace("phalanx://", "")
    }
}

fn reached(at: &str) -> Option<Seen> {
    Some(Seen::Reached(at.parse().unwrap()))
}

fn from(at: &str) -> Option<Seen> {
    Some(Seen::From(ip(at)))
}

#[test]
fn node_without_links_advertises_its_machines_addresses() {
    assert_eq!(Fixture::new(&[]).select(), "127.0.0.1:7000");
    let mut fixture = Fixture::new(&["10.0.0.1"]);
    assert_eq!(fixture.select(), "10.0.0.1:7000");
    fixture.machine = machine(&[]);
    assert_eq!(fixture.select(), "10.0.0.1:7000", "the addresses stay while the network is down");
    fixture.machine = machine(&["10.0.0.2", "10.0.0.1"]);
    assert_eq!(fixture.select(), "10.0.0.1:7000,10.0.0.2:7000", "the first address keeps its rank");
    fixture.machine = machine(&["10.0.0.2"]);
    assert_eq!(fixture.select(), "10.0.0.2:7000");
}

#[test]
fn interface_that_leads_to_peers_comes_first() {
    // A peer of an older version does not report where it sees the node.
    let fixture = Fixture::new(&["192.168.0.5", "10.0.0.1"]).link("b", "10.0.0.1", None);
    let mut fixture = fixture.link("c", "10.0.0.1", reached("10.0.0.1:7000"));
    assert_eq!(fixture.select(), "10.0.0.1:7000,192.168.0.5:7000");
    fixture.observations.clear();
    assert_eq!(
        fixture.select(),
        "10.0.0.1:7000,192.168.0.5:7000",
        "observations from lost links still count"
    );
}

#[test]
fn interface_that_workers_use_comes_before_that_of_peers() {
    let mut fixture =
        Fixture::new(&["10.0.0.1", "10.0.1.1", "10.0.2.1"]).link("b", "10.0.1.1", from("10.0.1.1"));
    assert_eq!(fixture.select(), "10.0.1.1:7000,10.0.0.1:7000");
    fixture.workers(&[("10.0.2.1", "10.0.2.9", 1)]);
    assert_eq!(fixture.select(), "10.0.2.1:7000,10.0.1.1:7000,10.0.0.1:7000");
    fixture.workers(&[]);
    assert_eq!(fixture.select(), "10.0.2.1:7000,10.0.1.1:7000,10.0.0.1:7000", "the workers may return");
}

#[test]
fn address_without_current_workers_ranks_below_one_with_workers() {
    let (one, other) = ("10.0.0.1", "10.0.1.1");
    let mut fixture = Fixture::new(&[one, other]);
    fixture.workers(&[(one, "10.0.0.9", 9), (other, "10.0.1.9", 1)]);
    assert_eq!(fixture.select(), "10.0.0.1:7000,10.0.1.1:7000");
    fixture.workers(&[(other, "10.0.1.9", 1)]);
    assert_eq!(fixture.select(), "10.0.1.1:7000,10.0.0.1:7000", "the nine workers have left");
    fixture.workers(&[]);
    assert_eq!(fixture.select(), "10.0.1.1:7000,10.0.0.1:7000", "neither address is better");
    fixture.workers(&[(one, "10.0.0.9", 1)]);
    assert_eq!(fixture.select(), "10.0.0.1:7000,10.0.1.1:7000");
}

#[test]
fn address_used_only_locally_ranks_below_those_used_remotely() {
    let (bridge, lan, second) = ("172.17.0.1", "10.0.0.1", "10.0.1.1");
    let here = [(bridge, bridge, 5), (bridge, lan, 5), (bridge, "127.0.0.1", 5)];
    let mut fixture = Fixture::new(&[lan, second, bridge]);
    fixture.workers(&here);
    assert_eq!(
        fixture.select(),
        "10.0.0.1:7000,172.17.0.1:7000",
        "local workers can reach the default address too"
    );
    fixture.workers(&[here[0], here[1], here[2], (second, "10.0.1.9", 1)]);
    assert_eq!(fixture.select(), "10.0.1.1:7000,10.0.0.1:7000,172.17.0.1:7000");
    fixture.workers(&here);
    assert!(fixture.select().starts_with("10.0.1.1:7000,"), "the remote worker may return");

    let mut linked = Fixture::new(&[bridge, lan]).link("b", lan, from(lan));
    linked.workers(&here);
    assert_eq!(
        linked.select(),
        "10.0.0.1:7000,172.17.0.1:7000",
        "the address that a control node sees comes first"
    );
}

#[test]
fn node_behind_nat_advertises_where_peers_see_it() {
    let outside = || Fixture::new(&["10.0.2.15"]).link("b", "10.0.2.15", from("1.2.3.4"));
    assert_eq!(outside().select(), "1.2.3.4:7000,10.0.2.15:7000");
    let forwarded = outside().link("c", "10.0.2.15", reached("1.2.3.4:7001"));
    assert_eq!(forwarded.link("d", "10.0.2.15", None).select(), "1.2.3.4:7001,1.2.3.4:7000,10.0.2.15:7000");
    // Some peers are on the same side of the NAT router.
    let mut both = outside().link("c", "10.0.2.15", from("10.0.2.15"));
    assert_eq!(both.select(), "10.0.2.15:7000");
}

#[test]
fn shared_address_is_advertised_only_if_there_is_no_other() {
    let dialled = |at| Fixture::new(&["10.0.2.15"]).link("b", "10.0.2.15", reached(at));
    let mut hidden = Fixture::new(&["10.0.2.15"]).other("10.0.2.15:7000");
    assert_eq!(hidden.select(), "10.0.2.15:7000");
    hidden = hidden.link("b", "10.0.2.15", reached("1.2.3.4:7000"));
    assert_eq!(hidden.select(), "1.2.3.4:7000");
    hidden.others.clear();
    assert_eq!(hidden.select(), "1.2.3.4:7000", "the address stays shared after the other node drops it");
    // The address of a load balancer in front of all control nodes.
    assert_eq!(dialled("10.96.0.1:7000").select(), "10.0.2.15:7000,10.96.0.1:7000");
    let mut fixture = dialled("10.96.0.1:7000").link("c", "10.0.2.15", from("10.96.0.9"));
    fixture = fixture.other("10.96.0.1:7000");
    assert_eq!(fixture.select(), "10.96.0.9:7000,10.0.2.15:7000");
}

#[test]
fn peer_that_missed_a_shared_address_drops_it_too() {
    let node = |public| Fixture::new(&["10.0.2.15"]).link("b", "10.0.2.15", reached(public));
    let (mut nodes, start) = ([node("1.2.3.4:7000"), node("5.6.7.8:7000")], Instant::now());
    for second in 0..60 {
        // The first node drops the address before the second one looks.
        let (own, other) = (second % 2, 1 - second % 2);
        let others = nodes[other].selector.addresses().iter().filter_map(Address::socket_addr).collect();
        let node = &mut nodes[own];
        node.others = others;
        node.select();
        node.selector.echo(
            start + std::time::Duration::from_secs(second as u64),
            &node.machine,
            &node.others,
        );
        assert!(second < 15 || node.select() == ["1.2.3.4:7000", "5.6.7.8:7000"][own], "after {second} s");
    }
}

#[test]
fn node_with_two_routes_does_not_flap() {
    let (one, two) = ("10.0.0.1", "10.0.1.1");
    let mut fixture = Fixture::new(&[one, two]).link("b", two, from(two));
    assert_eq!(fixture.select(), "10.0.1.1:7000,10.0.0.1:7000");
    fixture = fixture.link("c", one, from(one)).link("d", one, from(one));
    assert_eq!(fixture.select(), "10.0.1.1:7000,10.0.0.1:7000");
    fixture = fixture.link("e", one, from(one));
    assert_eq!(fixture.select(), "10.0.0.1:7000,10.0.1.1:7000", "three of four peers use the first address");
}

#[test]
fn lost_address_is_dropped_although_its_link_survives() {
    let mut fixture = Fixture::new(&["10.0.0.1"]).link("b", "10.0.0.1", reached("10.0.0.1:7000"));
    assert_eq!(fixture.select(), "10.0.0.1:7000");
    fixture.machine = machine(&["10.0.0.2"]);
    fixture.observations.values_mut().for_each(|observation| observation.source = Some(ip("10.0.0.2")));
    assert_eq!(fixture.select(), "10.0.0.2:7000");
}

#[test]
fn one_wrong_peer_does_not_change_the_first_address() {
    for lie in [reached("8.8.8.8:53"), reached("127.0.0.1:7000"), from("::1"), reached("[fe80::1]:7000")] {
        let fixture = Fixture::new(&["10.0.0.1"]).link("b", "10.0.0.1", from("10.0.0.1"));
        let advertised = fixture.link("liar", "10.0.0.1", lie).select();
        assert!(advertised.starts_with("10.0.0.1:7000"), "{lie:?}: {advertised}");
    }
}

/// Generates one of a few IP addresses, so that collisions are frequent.
fn any_ip() -> impl Strategy<Value = &'static str> {
    prop::sample::select(vec![
        "10.0.0.1",
        "10.0.0.2",
        "1.2.3.4",
        "1.2.3.5",
        "1.2.3.6",
        "127.0.0.1",
        "fd00::1",
    ])
}

fn any_seen() -> impl Strategy<Value = Option<Seen>> {
    let at = |ip: &str| SocketAddr::new(ip.parse().unwrap(), PORT);
    prop::option::of(prop_oneof![
        any_ip().prop_map(move |ip| Seen::Reached(at(ip))),
        any_ip().prop_map(|ip| Seen::From(ip.parse().unwrap())),
    ])
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    /// After each step, the selector must advertise a bounded, non-empty and stable list. A step sets the
    /// machine's addresses, the observations from new links, and the addresses that other nodes advertise.
    #[test]
    fn selection_is_bounded_and_stable(
        moments in prop::collection::vec((
            prop::collection::vec(any_ip(), 0..3),
            prop::collection::vec((0..6_u8, any_ip(), any_seen()), 0..6),
            prop::collection::vec(any_ip(), 0..3),
        ), 1..6),
    ) {
        let mut fixture = Fixture::new(&[]);
        for (own, links, others) in moments {
            fixture.machine = machine(&own);
            for (peer, source, seen_at) in links {
                fixture = fixture.link(&format!("n{peer}"), source, seen_at);
            }
            fixture.others = others.into_iter().map(|other| SocketAddr::new(ip(other), PORT)).collect();
            // `select` runs twice and asserts that the result is stable.
            let count = fixture.select().split(',').count();
            prop_assert!((1..=ADVERTISED_MAX).contains(&count));
        }
    }
}
