//! Maintains the addresses that a control node advertises. If none are configured, the node detects them from
//! two sources. Its machine's interfaces are checked repeatedly, because they may come up late or change. Its
//! links show which interfaces lead to its peers, and at which addresses the peers see it.
//!
//! `machine` queries the kernel, `observation` holds what links reveal, and `selector` picks the addresses.
//! `problems` finds advertised addresses that cannot work, including configured ones, and `reporter` reports
//! them to operators.

mod echo;
mod machine;
mod observation;
mod problems;
mod reporter;
mod selector;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_base::{Address, AddressList, NodeId, Role};
use phalanx_membership::driver::MembershipHandle;
use phalanx_membership::{ClusterView, Liveness};
use phalanx_transport::Link;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::links::SharedLinks;
use crate::runtime::environment::WallClock;
use crate::runtime::notice::NoticeRegistry;
use machine::Machine;
use observation::{Observation, Seen, WorkerRoute};
use phalanx_adapters::Gossip;
use problems::{Advertisement, Locality};
use reporter::ProblemReporter;
use selector::AddressSelector;

/// The interval between checks of the machine's addresses.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The minimum interval between checks, however often the cluster changes.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(250);

/// The addresses that a control node advertises, whether configured or detected.
pub(crate) struct AdvertisedAddresses {
    local: SocketAddr,
    /// Chooses which of the detected addresses to advertise. `None` if the addresses are configured, or if
    /// the socket is bound to one interface.
    selector: Option<AddressSelector>,
    addresses: watch::Sender<AddressList>,
}

/// The components that address detection reads from and reports to.
pub(crate) struct AddressContext {
    pub(crate) gossip: Gossip,
    pub(crate) links: SharedLinks,
    pub(crate) membership: MembershipHandle,
    pub(crate) notices: NoticeRegistry,
    pub(crate) wall_clock: Arc<dyn WallClock>,
}

impl AdvertisedAddresses {
    /// Determines the initial addresses of a node whose socket is bound to `local`. `given` holds the
    /// configured ones, if any.
    pub(crate) fn new(local: SocketAddr, given: Option<AddressList>) -> Self {
        let is_detected = given.is_none() && local.ip().is_unspecified();
        let selector = is_detected.then(|| AddressSelector::new(local.port(), &Machine::detect(local.ip())));
        let first = selector.as_ref().map(AddressSelector::addresses).or(given);
        let sender = watch::Sender::new(first.unwrap_or_else(|| Address::from(local).into()));
        Self { local, selector, addresses: sender }
    }

    /// Returns a watch on the advertised addresses.
    pub(crate) fn subscribe(&self) -> watch::Receiver<AddressList> {
        self.addresses.subscribe()
    }

    /// Keeps the advertised addresses up to date, and reports problems with those of any control node, until
    /// membership stops.
    pub(crate) async fn follow(mut self, context: AddressContext) {
        let mut reporter = ProblemReporter::new(context.notices, context.wall_clock);
        let mut cluster = context.membership.view();
        loop {
            let view = cluster.borrow_and_update().clone();
            let mut machine = Machine::detect(self.local.ip());
            let links = context.gossip.links();
            reporter.update(problems::find(&members(&view, &links, &machine)));
            if let Some(selector) = &mut self.selector {
                selector.note_workers(&machine, context.links.lock().iter().filter_map(worker_route));
                let observed = observations(&links, &mut machine);
                let is_member =
                    |node: &NodeId| view.member(node).is_some_and(|member| member.liveness != Liveness::Left);
                let others = addresses_of_others(&view);
                let is_changed = selector.update(&machine, observed, &others, is_member);
                if selector.echo(Instant::now(), &machine, &others) || is_changed {
                    let addresses = selector.addresses();
                    tracing::info!(%addresses, "this node's advertised addresses changed");
                    if context.membership.move_to(addresses.clone()).await.is_err() {
                        return;
                    }
                    self.addresses.send_replace(addresses);
                }
            }
            sleep(CHECK_INTERVAL_MIN).await;
            if let Ok(Err(_)) = timeout(CHECK_INTERVAL, cluster.changed()).await {
                return;
            }
        }
    }
}

/// Returns the address at which other machines most likely reach a node that listens on `listen`: that address, the
/// source address of its links to control nodes, or the machine's default address.
pub fn reachable_ip(listen: IpAddr, links: &SharedLinks) -> IpAddr {
    if !listen.is_unspecified() {
        return listen;
    }
    let remote = |link: &Link| link.remote().filter(|_| link.peer().role == Role::Control);
    let controls: Vec<SocketAddr> = links.lock().iter().filter_map(remote).collect();
    let mut machine = Machine::detect(listen);
    let source = controls.into_iter().find_map(|control| machine.source(control));
    source.or(machine.defaults.first().copied()).unwrap_or(Ipv4Addr::LOCALHOST.into())
}

/// Collects what each link to another machine reveals about this node's address.
fn observations(links: &[Link], machine: &mut Machine) -> SortedMap<NodeId, Observation> {
    let mut observations = SortedMap::new();
    for link in links {
        if let Some(remote) = link.remote().filter(|remote| !machine.has(remote.ip())) {
            let observation = Observation {
                link: link.id().as_u64(),
                source: machine.source(remote),
                seen_at: seen_at(link),
            };
            observations.insert(link.peer().boot.node.clone(), observation);
        }
    }
    observations
}

/// Returns the route by which a worker that dialled reaches this node. Returns `None` for other peers, and
/// for older versions that do not report it.
fn worker_route(link: &Link) -> Option<WorkerRoute> {
    let peer = link.peer();
    let has_dialled = peer.role == Role::Worker && !peer.dialled;
    let (at, from) = (link.introduction().seen_at?, link.remote()?);
    has_dialled.then_some(WorkerRoute { at: at.ip(), from: from.ip() })
}

/// Returns the address at which the peer sees this node, or `None` if its version does not report it.
fn seen_at(link: &Link) -> Option<Seen> {
    let seen_at = link.introduction().seen_at?;
    // If this node dialled, the port may be one that a NAT router chose for this link only.
    Some(if link.peer().dialled { Seen::From(seen_at.ip()) } else { Seen::Reached(seen_at) })
}

/// Returns the socket addresses that the other live control nodes advertise.
fn addresses_of_others(view: &ClusterView) -> SortedSet<SocketAddr> {
    let addresses_of_others = view.roster.entries().iter().filter(|entry| entry.node != view.local.node);
    let alive = addresses_of_others.filter(|entry| view.is_alive(&entry.node));
    alive.flat_map(|entry| entry.addresses.iter().filter_map(Address::socket_addr)).collect()
}

/// Returns the live control nodes with their addresses and their location relative to this node.
fn members(view: &ClusterView, links: &[Link], machine: &Machine) -> Vec<Advertisement> {
    let linked: SortedMap<&NodeId, SocketAddr> =
        links.iter().filter_map(|link| Some((&link.peer().boot.node, link.remote()?))).collect();
    let locality = |node: &NodeId| {
        match linked.get(node) {
            _ if *node == view.local.node => Locality::Here,
            Some(remote) if machine.has(remote.ip()) => Locality::SameMachine,
            // A node that may have just died must not count as being on another machine.
            None if view.member(node).is_none_or(|member| member.liveness != Liveness::Alive) => {
                Locality::SameMachine
            }
            _ => Locality::Remote,
        }
    };
    let alive = view.roster.entries().iter().filter(|entry| view.is_alive(&entry.node));
    let advertisements = alive.map(|entry| Advertisement {
        node: entry.node.clone(),
        addresses: entry.addresses.clone(),
        locality: locality(&entry.node),
    });
    advertisements.collect()
}
