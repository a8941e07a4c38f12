//! A member of a group: membership and placement over a full mesh of links.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use phalanx_base::sorted::SortedMap;
use phalanx_base::{Address, Boot, Lane, NodeId, Role, RosterState};
use phalanx_membership::driver::{MembershipHandle, drive};
use phalanx_membership::{ClusterView, Config, LocalMember, MemberEvent, Membership};
use phalanx_placement::Placement;
use phalanx_transport::{DialError, FrameCaps, FrameReceiver, Link};
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::gossip::Gossip;
use crate::node::{Node, Running, random};
use crate::settings::{Settings, StartError};

/// The size limit of a member's encoded tags.
pub(crate) const TAGS_BYTES_MAX: usize = 4 << 10;

/// The kind of the only frame on a stream of [`Lane::Event`], which each end of a link opens to send its tags.
const TAGS_FRAME: u8 = 1;
static CAPS: FrameCaps = FrameCaps::new().with(TAGS_FRAME, TAGS_BYTES_MAX as u32);

/// The interval at which a member dials the seeds and members to which it has no link.
const DIAL_INTERVAL: Duration = Duration::from_millis(500);

type Tags = BTreeMap<String, String>;

/// A live member of the group.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberInfo {
    /// The member's name.
    pub name: NodeId,
    /// The address on which the member listens.
    pub address: Address,
    /// The tags with which the member has joined.
    pub tags: BTreeMap<String, String>,
}

/// A node that finds the other members of its group from seed addresses, and detects their failures.
///
/// Every member links to every other, which suits groups of up to 64. If this value is dropped, the others see a crash.
pub struct Member {
    running: Running,
    mesh: Arc<Mesh>,
    members: watch::Receiver<Vec<MemberInfo>>,
    /// The placement for the latest roster that `owner_of` has seen.
    placement: Mutex<Placement>,
}

phalanx_base::opaque_debug!(Member);

impl Member {
    /// Starts a member with the given tags, which may take 4 KiB. It joins the others in the background.
    ///
    /// # Errors
    /// Returns [`StartError`] if a setting is invalid, or the socket cannot be bound.
    pub fn join<K: Into<String>, V: Into<String>>(
        settings: Settings,
        tags: impl IntoIterator<Item = (K, V)>,
    ) -> Result<Self, StartError> {
        let tags: Tags = tags.into_iter().map(|(key, value)| (key.into(), value.into())).collect();
        let own_tags = Bytes::from(postcard::to_vec(&tags).expect("strings always encode"));
        if own_tags.len() > TAGS_BYTES_MAX {
            return Err(StartError::TagsTooLarge(own_tags.len()));
        }

        let seeds = settings.parse_seeds()?;
        let listen = settings.parse_listen()?;
        if listen.ip().is_unspecified() {
            return Err(StartError::Unspecified(listen));
        }

        let running = Running::bind(settings, Role::Control)?;
        let node = running.0.clone();
        let local = LocalMember::new(node.boot.clone(), Address::from(node.endpoint.local_addr()).into());
        let core = Membership::new(Config::lan(), local, random(), Instant::now().into_std());
        let gossip = Gossip::default();
        let (membership, driver) = drive(core.expect("the preset and one address are valid"), gossip.clone());
        node.spawn(driver);

        let tags =
            watch::Sender::new([(node.boot.node.clone(), (node.boot.clone(), tags))].into_iter().collect());
        let mesh = Arc::new(Mesh { node: node.clone(), gossip, membership, own_tags, tags });
        let (publisher, members) = watch::channel(mesh.members());
        node.spawn(mesh.clone().publish(publisher));
        node.spawn(mesh.clone().accept_links());
        node.spawn(mesh.clone().dial_missing(seeds));
        Ok(Self { running, mesh, members, placement: Mutex::default() })
    }

    /// Returns this member's name.
    #[must_use]
    pub fn name(&self) -> &NodeId {
        &self.mesh.node.boot.node
    }

    /// Returns the address that the socket is bound to.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.mesh.node.endpoint.local_addr()
    }

    /// Returns a watch on the live members, including this one, sorted by name. Another member is listed once its tags have
    /// arrived. The watch closes when this member stops, as it does when a later process takes its name.
    #[must_use]
    pub fn members(&self) -> watch::Receiver<Vec<MemberInfo>> {
        self.members.clone()
    }

    /// Returns the live member that owns `key` on a consistent-hash ring. Members that list the same members agree on it.
    ///
    /// The keys of a failed member go to their standbys. Returns `None` just after the start, and once this member has stopped.
    /// Ownership is not exclusive: each side of a network partition has its own owners.
    #[must_use]
    pub fn owner_of(&self, key: impl AsRef<[u8]>) -> Option<NodeId> {
        let has_stopped = self.members.has_changed().is_err();
        if has_stopped {
            return None;
        }

        let view = self.mesh.view();
        let mut placement = self.placement.lock().unwrap_or_else(PoisonError::into_inner);
        if placement.version() != view.roster.version() {
            *placement = Placement::compute(&view.roster);
        }

        let owner = placement.owner_of_key(key)?;
        let is_alive = |node: &NodeId| view.is_alive(node);

        // If the standbys are down too, the next live member by name serves the key until the ring drops them.
        let after = placement.owner_nodes().iter().filter(|node| **node > owner.node);
        let mut successors = after.chain(placement.owner_nodes());
        owner.acting(is_alive).or_else(|| successors.find(|node| is_alive(node))).cloned()
    }

    /// Returns the handle of `phalanx-membership`, which has the full view and the events.
    #[must_use]
    pub fn membership(&self) -> &MembershipHandle {
        &self.mesh.membership
    }

    /// Leaves the group gracefully, so that the others do not wait for this member to fail.
    pub async fn leave(self) {
        // A member that has stopped has nothing to announce.
        let _ = self.mesh.membership.leave().await;
        self.running.close().await;
    }
}

/// The state that a member's tasks share.
struct Mesh {
    node: Arc<Node>,
    gossip: Gossip,
    membership: MembershipHandle,
    own_tags: Bytes,
    /// The tags of each member's latest process.
    tags: watch::Sender<SortedMap<NodeId, (Boot, Tags)>>,
}

impl Mesh {
    fn view(&self) -> Arc<ClusterView> {
        self.membership.view().borrow().clone()
    }

    /// Returns the members that are alive and on the ring, and whose tags are known.
    fn members(&self) -> Vec<MemberInfo> {
        let view = self.view();
        let tags = self.tags.borrow();

        let mut members = Vec::new();
        for entry in view.roster.active().filter(|entry| view.is_alive(&entry.node)) {
            if let Some((boot, tags)) = tags.get(&entry.node)
                && boot.generation == entry.generation
                && let Some(address) = entry.addresses.iter().next()
            {
                members.push(MemberInfo {
                    name: entry.node.clone(),
                    address: address.clone(),
                    tags: tags.clone(),
                });
            }
        }
        members
    }

    /// Puts this member on the ring, and keeps the list of members up to date until it stops.
    async fn publish(self: Arc<Self>, publisher: watch::Sender<Vec<MemberInfo>>) {
        let mut view = self.membership.view();
        let mut events = self.membership.subscribe();
        let mut tags = self.tags.subscribe();
        if self.membership.activate().await.is_err() {
            return;
        }

        loop {
            let members = self.members();
            publisher.send_if_modified(|known| std::mem::replace(known, members.clone()) != members);

            tokio::select! {
                biased;
                event = events.next() => if matches!(event, None | Some(MemberEvent::Expelled)) {
                    return;
                },
                Ok(()) = view.changed() => {}
                Ok(()) = tags.changed() => {}
            }
        }
    }

    async fn accept_links(self: Arc<Self>) {
        while let Some(link) = self.node.endpoint.accept().await {
            self.adopt(link);
        }
    }

    /// Dials the seeds and the members of the roster whenever they have no link.
    async fn dial_missing(self: Arc<Self>, seeds: Vec<Address>) {
        // The member that has last answered at each seed.
        let mut seed_names: Vec<Option<NodeId>> = vec![None; seeds.len()];
        let mut dialling: Vec<Address> = Vec::new();
        let mut dials = FuturesUnordered::new();
        let mut ticks = interval(DIAL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        loop {
            tokio::select! {
                biased;
                Some((address, name)) = dials.next() => {
                    dialling.retain(|other| *other != address);
                    if let Some(at) = seeds.iter().position(|seed| *seed == address) {
                        seed_names[at] = name;
                    }
                }
                _ = ticks.tick() => {
                    for address in self.unlinked(&seeds, &seed_names) {
                        if !dialling.contains(&address) {
                            dialling.push(address.clone());
                            dials.push(self.dial(address));
                        }
                    }
                }
            }
        }
    }

    fn unlinked(&self, seeds: &[Address], seed_names: &[Option<NodeId>]) -> Vec<Address> {
        let has_link = |name: &NodeId| *name == self.node.boot.node || self.gossip.link(name).is_some();

        let mut addresses = Vec::new();
        for (at, seed) in seeds.iter().enumerate() {
            let is_repeated = seeds[..at].contains(seed);
            if !is_repeated && !seed_names[at].as_ref().is_some_and(has_link) {
                addresses.push(seed.clone());
            }
        }
        for entry in self.view().roster.entries() {
            if entry.state != RosterState::Gone && !has_link(&entry.node) {
                addresses.extend(entry.addresses.iter().cloned());
            }
        }
        addresses
    }

    /// Returns the address, with the name of the member that has answered there.
    async fn dial(self: &Arc<Self>, address: Address) -> (Address, Option<NodeId>) {
        let name = match self.node.dial(&address).await {
            Ok(link) => {
                let name = link.peer().boot.node.clone();
                self.adopt(link);
                Some(name)
            }
            Err(DialError::Myself) => Some(self.node.boot.node.clone()),
            Err(_) => None,
        };
        (address, name)
    }

    /// Serves a new link. Two members that dial each other at once keep both links, and gossip over the later one.
    fn adopt(self: &Arc<Self>, link: Link) {
        let name = &self.node.boot.node;
        if link.peer().role != Role::Control {
            return self
                .node
                .refuse(&link, format!("{name} is a member, and a worker needs a caller as its seed"));
        }
        if link.peer().boot.node == *name {
            return self.node.refuse(&link, format!("two members have the name {name}; rename one"));
        }
        if !self.node.adopt(&link) {
            return;
        }

        let mesh = self.clone();
        self.node.spawn(async move {
            let peer = link.peer().boot.clone();
            let gossip = mesh.gossip.serve(link.clone(), |lane, _, receiver| {
                if lane == Lane::Event {
                    mesh.node.spawn(mesh.clone().receive_tags(peer.clone(), receiver));
                }
            });
            tokio::join!(gossip, mesh.send_tags(&link));
        });
    }

    /// An error means that the link is lost, and the next one sends the tags again.
    async fn send_tags(&self, link: &Link) {
        if let Ok((mut sender, _receiver)) = link.open(Lane::Event).await
            && sender.send(TAGS_FRAME, self.own_tags.clone()).await.is_ok()
        {
            let _ = sender.finish();
        }
    }

    async fn receive_tags(self: Arc<Self>, peer: Boot, mut receiver: FrameReceiver) {
        let Ok(Some(frame)) = receiver.next(&CAPS).await else { return };
        let Ok(tags) = postcard::from_bytes(&frame.body) else { return };

        let view = self.view();
        self.tags.send_modify(|all| {
            all.retain(|name, _| view.member(name).is_some() || self.gossip.link(name).is_some());
            if all.get(&peer.node).is_none_or(|(known, _)| known.generation <= peer.generation) {
                all.insert(peer.node.clone(), (peer, tags));
            }
        });
    }
}
