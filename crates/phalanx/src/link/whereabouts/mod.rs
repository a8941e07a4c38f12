//! Maintains the addresses that a control node advertises. If none are configured, the node detects them from
//! its machine's interfaces, which may come up late or change, and from its links, which show the interfaces
//! that lead to its peers and where the peers see it.
//!
//! `machine` queries the kernel, `observation` holds what links reveal, and `selector` picks the addresses.
//! `problems` finds advertised addresses that cannot work, including configured ones, and `reporter` reports
//! them to operators.

mod choice;
mod complaints;
mod machine;
mod mistakes;
mod sight;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use phalanx_base::{Address, AddressList, NodeId, Role};
use phalanx_membership::driver::MembershipHandle;
use phalanx_membership::{ClusterView, Liveness};
use phalanx_transport::Link;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::gossip::Gossip;
use super::links::SharedLinks;
use crate::runtime::environment::WallClock;
use crate::runtime::notice::NoticeBoard;
use choice::Choice;
use complaints::Complaints;
use machine::Machine;
use mistakes::{Place, Told};
use sight::{Seen, Sight, Way};

/// The interval between checks of the machine's addresses.
const LOOK_PAUSE: Duration = Duration::from_secs(2);

/// The minimum interval between checks, however often the cluster changes.
const CHANGED_PAUSE: Duration = Duration::from_millis(250);

/// The addresses that a control node advertises, whether configured or detected.
pub(crate) struct Whereabouts {
    local: SocketAddr,
    /// The selector of detected addresses, or `None` if they are configured or the socket is bound to one
    /// interface.
    choice: Option<Choice>,
    told: watch::Sender<AddressList>,
}

/// The components that address detection reads from and reports to.
pub(crate) struct Around {
    pub(crate) gossip: Gossip,
    pub(crate) links: SharedLinks,
    pub(crate) membership: MembershipHandle,
    pub(crate) notices: NoticeBoard,
    pub(crate) wall_clock: Arc<dyn WallClock>,
}

impl Whereabouts {
    /// Determines the initial addresses of a node whose socket is bound to `local`. `given` holds the
    /// configured ones, if any.
    pub(crate) fn new(local: SocketAddr, given: Option<AddressList>) -> Self {
        let finds_itself = given.is_none() && local.ip().is_unspecified();
        let choice = finds_itself.then(|| Choice::new(local.port(), &Machine::look(local.ip())));
        let first = choice.as_ref().map(Choice::told).or(given);
        let told = watch::Sender::new(first.unwrap_or_else(|| Address::from(local).into()));
        Self { local, choice, told }
    }

    /// Returns a watch on the advertised addresses.
    pub(crate) fn told(&self) -> watch::Receiver<AddressList> {
        self.told.subscribe()
    }

    /// Keeps the advertised addresses up to date, and reports problems with those of any control node, until
    /// membership stops.
    pub(crate) async fn follow(mut self, around: Around) {
        let mut complaints = Complaints::new(around.notices, around.wall_clock);
        let mut cluster = around.membership.view();
        loop {
            let view = cluster.borrow_and_update().clone();
            let mut machine = Machine::look(self.local.ip());
            let links = around.gossip.links();
            complaints.look(mistakes::find(&members(&view, &links, &machine)));
            if let Some(choice) = &mut self.choice {
                choice.note_workers(&machine, around.links.lock().iter().filter_map(way));
                let sights = sights(&links, &mut machine);
                let is_member =
                    |node: &NodeId| view.member(node).is_some_and(|member| member.liveness != Liveness::Left);
                if choice.look(&machine, sights, &others(&view), is_member) {
                    let addresses = choice.told();
                    tracing::info!(%addresses, "this node's advertised addresses changed");
                    if around.membership.move_to(addresses.clone()).await.is_err() {
                        return;
                    }
                    self.told.send_replace(addresses);
                }
            }
            sleep(CHANGED_PAUSE).await;
            if let Ok(Err(_)) = timeout(LOOK_PAUSE, cluster.changed()).await {
                return;
            }
        }
    }
}

/// Collects what each link to another machine reveals about this node's address.
fn sights(links: &[Link], machine: &mut Machine) -> BTreeMap<NodeId, Sight> {
    let mut sights = BTreeMap::new();
    for link in links {
        if let Some(remote) = link.remote().filter(|remote| !machine.has(remote.ip())) {
            let sight =
                Sight { link: link.id().as_u64(), source: machine.source(remote), seen_at: seen_at(link) };
            sights.insert(link.peer().boot.node.clone(), sight);
        }
    }
    sights
}

/// Returns the route by which a worker that dialled reaches this node. Returns `None` for other peers, and
/// for older versions that do not report it.
fn way(link: &Link) -> Option<Way> {
    let peer = link.peer();
    let has_dialled = peer.role == Role::Worker && !peer.dialled;
    let (at, from) = (link.introduction().seen_at?, link.remote()?);
    has_dialled.then_some(Way { at: at.ip(), from: from.ip() })
}

/// Returns the address at which the peer sees this node, or `None` if its version does not report it.
fn seen_at(link: &Link) -> Option<Seen> {
    let seen_at = link.introduction().seen_at?;
    // If this node dialled, the port may be one that a NAT router chose for this link only.
    Some(if link.peer().dialled { Seen::From(seen_at.ip()) } else { Seen::Reached(seen_at) })
}

/// Returns the socket addresses that the other live control nodes advertise.
fn others(view: &ClusterView) -> BTreeSet<SocketAddr> {
    let others = view.roster.entries().iter().filter(|entry| entry.node != view.local.node);
    let alive = others.filter(|entry| view.is_alive(&entry.node));
    alive.flat_map(|entry| entry.addresses.iter().filter_map(Address::socket_addr)).collect()
}

/// Returns the live control nodes with their addresses and their location relative to this node.
fn members(view: &ClusterView, links: &[Link], machine: &Machine) -> Vec<Told> {
    let linked: BTreeMap<&NodeId, SocketAddr> =
        links.iter().filter_map(|link| Some((&link.peer().boot.node, link.remote()?))).collect();
    let place = |node: &NodeId| {
        match linked.get(node) {
            _ if *node == view.local.node => Place::Here,
            Some(remote) if machine.has(remote.ip()) => Place::SameMachine,
            // A node that may have just died must not count as being on another machine.
            None if view.member(node).is_none_or(|member| member.liveness != Liveness::Alive) => {
                Place::SameMachine
            }
            _ => Place::Away,
        }
    };
    let alive = view.roster.entries().iter().filter(|entry| view.is_alive(&entry.node));
    let told = alive.map(|entry| Told {
        node: entry.node.clone(),
        addresses: entry.addresses.clone(),
        place: place(&entry.node),
    });
    told.collect()
}
