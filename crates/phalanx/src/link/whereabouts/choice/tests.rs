//! Tests of which addresses a node advertises, given its machine, links and workers.

use proptest::prelude::*;

use super::*;
use crate::link::whereabouts::sight::Seen;

const PORT: u16 = 7000;

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn machine(own: &[&str]) -> Machine {
    let own = || own.iter().map(|own| ip(own)).filter(is_known_elsewhere);
    Machine::new(own(), own().take(1))
}

/// An address selector with a simulated machine and peers.
struct Bench {
    choice: Choice,
    machine: Machine,
    sights: BTreeMap<NodeId, Sight>,
    others: BTreeSet<SocketAddr>,
    links: u64,
}

impl Bench {
    fn new(own: &[&str]) -> Self {
        let machine = machine(own);
        let choice = Choice::new(PORT, &machine);
        Self { choice, machine, sights: BTreeMap::new(), others: BTreeSet::new(), links: 0 }
    }

    /// Adds a link to `peer`, to which the machine sends from `source`.
    fn link(mut self, peer: &str, source: &str, seen_at: Option<Seen>) -> Self {
        self.links += 1;
        let link = self.links;
        let sight = Sight { link, source: Some(ip(source)), seen_at };
        self.sights.insert(NodeId::new(peer).unwrap(), sight);
        self
    }

    fn other(mut self, address: &str) -> Self {
        self.others.insert(address.parse().unwrap());
        self
    }

    /// Sets the linked workers. Each entry has the address that they dialled, their own address, and their
    /// number.
    fn workers(&mut self, linked: &[(&str, &str, usize)]) {
        let ways = linked.iter().flat_map(|(at, from, count)| {
            let way = Way { at: ip(at), from: ip(from) };
            std::iter::repeat_n(way, *count)
        });
        self.choice.note_workers(&self.machine, ways);
    }

    fn look(&mut self) -> String {
        self.choice.look(&self.machine, self.sights.clone(), &self.others, |_| true);
        let again = self.choice.look(&self.machine, self.sights.clone(), &self.others, |_| true);
        assert!(!again, "the selection must be stable for unchanged input");
        self.choice.told().to_string().replace("phalanx://", "")
    }
}

fn reached(at: &str) -> Option<Seen> {
    Some(Seen::Reached(at.parse().unwrap()))
}

fn from(at: &str) -> Option<Seen> {
    Some(Seen::From(ip(at)))
}

#[test]
fn without_links_it_is_what_the_machine_has() {
    assert_eq!(Bench::new(&[]).look(), "127.0.0.1:7000");
    let mut bench = Bench::new(&["10.0.0.1"]);
    assert_eq!(bench.look(), "10.0.0.1:7000");
    bench.machine = machine(&[]);
    assert_eq!(bench.look(), "10.0.0.1:7000", "the addresses stay while the network is down");
    bench.machine = machine(&["10.0.0.2", "10.0.0.1"]);
    assert_eq!(bench.look(), "10.0.0.1:7000,10.0.0.2:7000", "the first address keeps its rank");
    bench.machine = machine(&["10.0.0.2"]);
    assert_eq!(bench.look(), "10.0.0.2:7000");
}

#[test]
fn the_interface_that_has_the_peers_goes_first() {
    // A peer of an older version does not report where it sees the node.
    let bench = Bench::new(&["192.168.0.5", "10.0.0.1"]).link("b", "10.0.0.1", None);
    let mut bench = bench.link("c", "10.0.0.1", reached("10.0.0.1:7000"));
    assert_eq!(bench.look(), "10.0.0.1:7000,192.168.0.5:7000");
    bench.sights.clear();
    assert_eq!(bench.look(), "10.0.0.1:7000,192.168.0.5:7000", "observations from lost links still count");
}

#[test]
fn the_interface_where_workers_come_goes_before_that() {
    let mut bench = Bench::new(&["10.0.0.1", "10.0.1.1", "10.0.2.1"]).link("b", "10.0.1.1", from("10.0.1.1"));
    assert_eq!(bench.look(), "10.0.1.1:7000,10.0.0.1:7000");
    bench.workers(&[("10.0.2.1", "10.0.2.9", 1)]);
    assert_eq!(bench.look(), "10.0.2.1:7000,10.0.1.1:7000,10.0.0.1:7000");
    bench.workers(&[]);
    assert_eq!(bench.look(), "10.0.2.1:7000,10.0.1.1:7000,10.0.0.1:7000", "the workers may return");
}

#[test]
fn an_address_that_has_no_workers_now_goes_behind_those_that_have_some() {
    let (one, other) = ("10.0.0.1", "10.0.1.1");
    let mut bench = Bench::new(&[one, other]);
    bench.workers(&[(one, "10.0.0.9", 9), (other, "10.0.1.9", 1)]);
    assert_eq!(bench.look(), "10.0.0.1:7000,10.0.1.1:7000");
    bench.workers(&[(other, "10.0.1.9", 1)]);
    assert_eq!(bench.look(), "10.0.1.1:7000,10.0.0.1:7000", "the nine workers have left");
    bench.workers(&[]);
    assert_eq!(bench.look(), "10.0.1.1:7000,10.0.0.1:7000", "neither address is better");
    bench.workers(&[(one, "10.0.0.9", 1)]);
    assert_eq!(bench.look(), "10.0.0.1:7000,10.0.1.1:7000");
}

#[test]
fn an_address_that_only_this_machine_uses_goes_behind_those_that_others_use() {
    let (bridge, lan, second) = ("172.17.0.1", "10.0.0.1", "10.0.1.1");
    let here = [(bridge, bridge, 5), (bridge, lan, 5), (bridge, "127.0.0.1", 5)];
    let mut bench = Bench::new(&[lan, second, bridge]);
    bench.workers(&here);
    assert_eq!(
        bench.look(),
        "10.0.0.1:7000,172.17.0.1:7000",
        "local workers can reach the default address too"
    );
    bench.workers(&[here[0], here[1], here[2], (second, "10.0.1.9", 1)]);
    assert_eq!(bench.look(), "10.0.1.1:7000,10.0.0.1:7000,172.17.0.1:7000");
    bench.workers(&here);
    assert!(bench.look().starts_with("10.0.1.1:7000,"), "the remote worker may return");

    let mut linked = Bench::new(&[bridge, lan]).link("b", lan, from(lan));
    linked.workers(&here);
    assert_eq!(
        linked.look(),
        "10.0.0.1:7000,172.17.0.1:7000",
        "the address that a control node sees comes first"
    );
}

#[test]
fn behind_a_router_it_is_where_peers_see_the_node() {
    let outside = || Bench::new(&["10.0.2.15"]).link("b", "10.0.2.15", from("1.2.3.4"));
    assert_eq!(outside().look(), "1.2.3.4:7000,10.0.2.15:7000");
    let forwarded = outside().link("c", "10.0.2.15", reached("1.2.3.4:7001"));
    assert_eq!(forwarded.link("d", "10.0.2.15", None).look(), "1.2.3.4:7001,1.2.3.4:7000,10.0.2.15:7000");
    // Some peers are on the same side of the NAT router.
    let mut both = outside().link("c", "10.0.2.15", from("10.0.2.15"));
    assert_eq!(both.look(), "10.0.2.15:7000");
}

#[test]
fn what_two_nodes_tell_is_told_only_where_there_is_no_other() {
    let dialled = |at| Bench::new(&["10.0.2.15"]).link("b", "10.0.2.15", reached(at));
    let mut hidden = Bench::new(&["10.0.2.15"]).other("10.0.2.15:7000");
    assert_eq!(hidden.look(), "10.0.2.15:7000");
    hidden = hidden.link("b", "10.0.2.15", reached("1.2.3.4:7000"));
    assert_eq!(hidden.look(), "1.2.3.4:7000");
    hidden.others.clear();
    assert_eq!(hidden.look(), "1.2.3.4:7000", "the address stays shared after the other node drops it");
    // The address of a load balancer in front of all control nodes.
    assert_eq!(dialled("10.96.0.1:7000").look(), "10.0.2.15:7000,10.96.0.1:7000");
    let mut bench = dialled("10.96.0.1:7000").link("c", "10.0.2.15", from("10.96.0.9"));
    bench = bench.other("10.96.0.1:7000");
    assert_eq!(bench.look(), "10.96.0.9:7000,10.0.2.15:7000");
}

#[test]
fn a_node_with_two_ways_does_not_change_between_them() {
    let (one, two) = ("10.0.0.1", "10.0.1.1");
    let mut bench = Bench::new(&[one, two]).link("b", two, from(two));
    assert_eq!(bench.look(), "10.0.1.1:7000,10.0.0.1:7000");
    bench = bench.link("c", one, from(one)).link("d", one, from(one));
    assert_eq!(bench.look(), "10.0.1.1:7000,10.0.0.1:7000");
    bench = bench.link("e", one, from(one));
    assert_eq!(bench.look(), "10.0.0.1:7000,10.0.1.1:7000", "three of four peers use the first address");
}

#[test]
fn an_address_that_the_machine_has_lost_is_told_no_more_though_its_link_goes_on() {
    let mut bench = Bench::new(&["10.0.0.1"]).link("b", "10.0.0.1", reached("10.0.0.1:7000"));
    assert_eq!(bench.look(), "10.0.0.1:7000");
    bench.machine = machine(&["10.0.0.2"]);
    bench.sights.values_mut().for_each(|sight| sight.source = Some(ip("10.0.0.2")));
    assert_eq!(bench.look(), "10.0.0.2:7000");
}

#[test]
fn a_peer_that_is_wrong_moves_nobody_away() {
    for lie in [reached("8.8.8.8:53"), reached("127.0.0.1:7000"), from("::1"), reached("[fe80::1]:7000")] {
        let bench = Bench::new(&["10.0.0.1"]).link("b", "10.0.0.1", from("10.0.0.1"));
        let told = bench.link("liar", "10.0.0.1", lie).look();
        assert!(told.starts_with("10.0.0.1:7000"), "{lie:?}: {told}");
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

fn any_sight() -> impl Strategy<Value = Option<Seen>> {
    let at = |ip: &str| SocketAddr::new(ip.parse().unwrap(), PORT);
    prop::option::of(prop_oneof![
        any_ip().prop_map(move |ip| Seen::Reached(at(ip))),
        any_ip().prop_map(|ip| Seen::From(ip.parse().unwrap())),
    ])
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    /// Each step has the machine's addresses, the observations from new links, and the addresses that other
    /// nodes advertise.
    #[test]
    fn whatever_comes_few_addresses_are_told_and_they_rest_when_all_else_does(
        moments in prop::collection::vec((
            prop::collection::vec(any_ip(), 0..3),
            prop::collection::vec((0..6_u8, any_ip(), any_sight()), 0..6),
            prop::collection::vec(any_ip(), 0..3),
        ), 1..6),
    ) {
        let mut bench = Bench::new(&[]);
        for (own, links, others) in moments {
            bench.machine = machine(&own);
            for (peer, source, seen_at) in links {
                bench = bench.link(&format!("n{peer}"), source, seen_at);
            }
            bench.others = others.into_iter().map(|other| SocketAddr::new(ip(other), PORT)).collect();
            // `select` runs twice and asserts that the result is stable.
            let told = bench.look().split(',').count();
            prop_assert!((1..=TOLD_MAX).contains(&told));
        }
    }
}
