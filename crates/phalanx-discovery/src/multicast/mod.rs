//! Discovery through multicast beacons on the local network.
//!
//! `packet` defines the wire format. `node_table` and `schedule` are state machines without I/O. `interfaces`
//! and `sockets` manage the sockets, and `driver` is the task that owns all of these.

mod address;
mod announcement;
mod driver;
mod error;
mod interfaces;
mod node_table;
mod options;
mod packet;
mod schedule;
mod sockets;
#[cfg(test)]
mod tests;

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use phalanx_base::Host;
use phalanx_base::sorted::SortedMap;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;

use crate::{
    Announcement, Attempt, BoxFuture, Candidate, Candidates, ClusterScope, Discover, DiscoverContext,
    DiscoverError, Refresh, StaticPeers,
};

use announcement::AnnouncementGuard;
use driver::{Announcements, Driver, SignedAnnouncement, Snapshot};
use error::MulticastError;
use node_table::DiscoveredNode;
use options::{INTERVAL_MAX, INTERVAL_MIN, Options};
use packet::{Beacon, BeaconError};
use schedule::Schedule;
use sockets::Sockets;

pub(crate) use address::from_address;
pub use options::{MulticastMode, MulticastModeError};

/// How long a lookup waits if no node is known yet. There are two waits, each preceded by a query, because
/// packets can be lost.
const FIND_WAITS: [Duration; 2] = [Duration::from_millis(400), Duration::from_millis(600)];

/// How long a lookup waits for more beacons after the first: somewhat longer than the random delay of
/// responses.
const GATHER_WAIT: Duration = schedule::RESPONSE_JITTER.saturating_mul(2);

/// The delay before retrying when no multicast socket can be opened.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The revision number for the next multicast beacon. All strategies in the process share this counter,
/// because receivers track one revision for each node process. A new announcement from any strategy therefore
/// supersedes all earlier ones.
static REVISION: AtomicU64 = AtomicU64::new(1);

/// A strategy that finds control nodes on the local network through the beacons that they send to a multicast
/// group.
///
/// A control node sends beacons with its addresses: five at a fifth of the interval, and then one per
/// interval (5 s). When its announcement is withdrawn, it sends a farewell beacon. Each beacon is signed with
/// the cluster's key, and beacons without a valid signature are ignored. A node with a worker's credential
/// receives beacons but sends none. Replaying a recorded beacon can at most bring back an address that a
/// control node once had. Forged beacons are cheap to reject, but a flood of them can hide new nodes while it
/// lasts; known nodes are not affected.
///
/// A lookup sends a query to the group. A node responds within 0.1 s, but no sooner than 0.5 s after its last
/// beacon. The lookup waits up to a second if no node is known yet, and otherwise returns immediately. A node
/// is removed after four missed beacons. Results do not include the local node. Addresses that do not fit
/// into a 1,200-byte packet are omitted.
///
/// By default, the strategy uses every interface that is up and supports multicast, and loopback only if
/// there is no other. Each interface has its own socket, and added or removed interfaces are detected within
/// 2 s. Packets do not cross routers (one hop), and also reach other nodes on the same machine.
///
/// The context must have a cluster, which must be the same on every call. The first call spawns a task that
/// runs until the strategy is dropped. It needs a tokio runtime with I/O and time enabled.
///
/// Address syntax: `phalanx://;discover=multicast`, optionally with at most one group per address family and
/// with parameters:
/// `phalanx://239.255.1.2:17000,[ff12::1]:17000;discover=multicast;interface=eth0`. The default groups are `239.255.112.104` (local scope, RFC 2365) and `ff12::7068:6c78`
/// (link-local scope and unregistered, RFC 4291), on port 17000.
///
/// | parameter | default | meaning |
/// |---|---|---|
/// | `interface=` | all | comma-separated names or IP addresses; a name selects both families, an address only its own |
/// | `ttl=` | `1` | the hop limit of packets (1 to 255) |
/// | `loop=` | `on` | whether nodes on the same machine receive the packets: `on` or `off` |
/// | `interval=` | `5s` | the time between beacons (100 ms to 60 s) |
/// | `mode=` | `both` | `announce` only sends beacons; `listen` only receives them |
/// | `refresh=` | `5s` | how often to repeat the lookup until the cluster has formed |
///
/// ```
/// use phalanx_discovery::{Multicast, MulticastMode};
///
/// let for_worker = Multicast::new().interfaces(["eth0"]).mode(MulticastMode::Listen);
/// ```
#[derive(Debug)]
pub struct Multicast {
    options: Options,
    refresh: Refresh,
    announced: watch::Sender<Arc<Announcements>>,
    running: Mutex<Option<Arc<Running>>>,
}

/// The running multicast driver task, and the channels to it.
#[derive(Debug)]
struct Running {
    cluster: String,
    snapshot: watch::Receiver<Snapshot>,
    query_trigger: Arc<Notify>,
    task: JoinHandle<()>,
    /// The latest `Snapshot::change_count` that a caller has seen.
    seen_change_count: AtomicU64,
}

impl Multicast {
    /// Creates a multicast strategy with the default options.
    #[must_use]
    pub fn new() -> Self {
        Self {
            options: Options::default(),
            refresh: Refresh::default(),
            announced: watch::Sender::default(),
            running: Mutex::default(),
        }
    }

    /// Sets the multicast groups and their ports: one IPv4 group, one IPv6 group, or one of each. Any other
    /// combination is an error at the first lookup or announcement.
    #[must_use]
    pub fn groups(mut self, groups: impl IntoIterator<Item = SocketAddr>) -> Self {
        self.options.groups = groups.into_iter().collect();
        self
    }

    /// Restricts the strategy to these interfaces. A name selects both address families of an interface, and
    /// an IP address selects only its own family. An empty list selects all interfaces.
    #[must_use]
    pub fn interfaces(mut self, interfaces: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.options.interfaces = interfaces.into_iter().map(Into::into).collect();
        self
    }

    /// Sets the hop limit (TTL) of packets. The default of 1 keeps them on the local network. 0 is treated
    /// as 1.
    #[must_use]
    pub fn hops_max(mut self, hops_max: u8) -> Self {
        self.options.hops_max = hops_max.max(1);
        self
    }

    /// Sets whether other nodes on the same machine receive this node's packets. Enabled by default.
    #[must_use]
    pub fn loops(mut self, loops: bool) -> Self {
        self.options.loops = loops;
        self
    }

    /// Sets the time between beacons, clamped between 100 ms and 60 s. Defaults to 5 s.
    #[must_use]
    pub fn interval(mut self, interval: Duration) -> Self {
        self.options.interval = interval.clamp(INTERVAL_MIN, INTERVAL_MAX);
        self
    }

    /// Sets whether to send beacons, receive them, or both (the default).
    #[must_use]
    pub fn mode(mut self, mode: MulticastMode) -> Self {
        self.options.mode = mode;
        self
    }

    /// Sets how often the lookup is repeated until the cluster has formed.
    #[must_use]
    pub fn refresh(self, refresh: Refresh) -> Self {
        Self { refresh, ..self }
    }

    /// Returns the driver task for the context's cluster, starting it if necessary.
    fn running(&self, context: &DiscoverContext) -> Result<Arc<Running>, MulticastError> {
        let scope = context.cluster.as_ref().ok_or(MulticastError::NoCluster)?;
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(running) = running.as_ref().filter(|running| running.is_for(scope)) {
            return Ok(running.clone());
        }
        let groups: Vec<_> =
            self.options.groups.iter().map(|group| (group.ip(), Some(group.port()))).collect();
        let options = Options { groups: options::groups(&groups)?, ..self.options.clone() };
        let mut sockets = Sockets::new();
        sockets.refresh(&options).map_err(|error| MulticastError::Failed(error.to_string()))?;
        let driver =
            Driver::new(options, scope.clone(), context.entropy.clone(), sockets, self.announced.subscribe());
        let started = Arc::new(Running {
            cluster: scope.id.clone(),
            snapshot: driver.snapshot(),
            query_trigger: driver.query_trigger(),
            task: tokio::spawn(driver.run()),
            seen_change_count: AtomicU64::new(0),
        });
        if let Some(former) = running.replace(started.clone()) {
            // Otherwise the old task would serve the previous cluster until the strategy is dropped.
            former.task.abort();
        }
        Ok(started)
    }

    /// Returns the currently known nodes. If there are none yet, first sends queries and waits for responses.
    async fn listen(&self, context: &DiscoverContext) -> Result<Snapshot, MulticastError> {
        let running = self.running(context)?;
        let mut received = running.snapshot.clone();
        let has_nodes = |snapshot: &Snapshot| !snapshot.nodes.is_empty();
        if !has_nodes(&received.borrow()) {
            for wait in FIND_WAITS {
                running.query_trigger.notify_one();
                if matches!(tokio::time::timeout(wait, received.wait_for(has_nodes)).await, Ok(Ok(_))) {
                    tokio::time::sleep(GATHER_WAIT).await;
                    break;
                }
            }
        }
        let snapshot = received.borrow().clone();
        running.seen_change_count.store(snapshot.change_count, Ordering::Relaxed);
        match &snapshot.failure {
            Some(failure) if snapshot.nodes.is_empty() => Err(MulticastError::Failed(failure.clone())),
            _ => Ok(snapshot),
        }
    }

    /// Builds and signs the beacons for an announcement. Returns `None` if the node has only a worker's
    /// credential, which cannot sign.
    fn seal(
        &self,
        scope: &ClusterScope,
        announcement: &Announcement,
    ) -> Result<Option<SignedAnnouncement>, DiscoverError> {
        if announcement.addresses.is_empty() {
            return Err(DiscoverError::other(MulticastError::NoAddress));
        }
        let revision = REVISION.fetch_add(2, Ordering::Relaxed);
        let beacon = Beacon::new(scope, announcement, revision, Schedule::lifetime_ms(self.options.interval));
        let packets =
            beacon.packets(scope).and_then(|beacons| Ok((beacons, beacon.farewell().packets(scope)?)));
        match packets {
            Ok((beacons, farewells)) => {
                Ok(Some(SignedAnnouncement { revision, boot: announcement.boot.clone(), beacons, farewells }))
            }
            Err(BeaconError::Unsealed) => Ok(None),
            Err(error @ BeaconError::TooLong) => Err(DiscoverError::other(error)),
        }
    }
}

impl Default for Multicast {
    fn default() -> Self {
        Self::new()
    }
}

impl Running {
    fn is_for(&self, scope: &ClusterScope) -> bool {
        self.cluster == scope.id && !self.task.is_finished()
    }
}

/// Builds the entry that describes a multicast lookup and its result in the discovery journal.
fn attempt(groups: &[SocketAddr], received: &Result<Snapshot, MulticastError>) -> Attempt {
    let (name, outcome) = match received {
        Err(error) => {
            let groups: Vec<_> = groups.iter().map(ToString::to_string).collect();
            (groups.join(", "), Err(error.to_string()))
        }
        Ok(received) => {
            let lines = received.nodes.iter().map(|node| format!("{} at {}", node.boot, node.addresses));
            let ignored = Some(received.ignored.summary()).filter(|summary| !summary.is_empty());
            let lines = lines.chain(ignored.map(|summary| format!("ignored: {summary}")));
            (received.names.clone(), Ok(lines.collect()))
        }
    };
    Attempt { kind: "multicast", name, outcome }
}

/// Sets the scope ID of a link-local IPv6 candidate to the interface on which its beacon arrived. Without
/// one, the address is ambiguous.
fn with_scope(candidate: Candidate, interfaces: &SortedMap<Ipv6Addr, u32>) -> Candidate {
    let mut socket = candidate.socket;
    if let SocketAddr::V6(v6) = &mut socket
        && let Some(interface) = interfaces.get(v6.ip())
    {
        v6.set_scope_id(*interface);
    }
    Candidate { socket, ..candidate }
}

fn link_local(node: &DiscoveredNode) -> impl Iterator<Item = (Ipv6Addr, u32)> {
    node.addresses.iter().filter_map(|address| match address.host() {
        Host::Ip(IpAddr::V6(ip)) if ip.is_unicast_link_local() => Some((*ip, node.interface)),
        _ => None,
    })
}

impl Discover for Multicast {
    async fn find(&self, context: &DiscoverContext) -> Result<Candidates, DiscoverError> {
        if !self.options.mode.listens() {
            return Ok(Candidates::default());
        }
        let received = self.listen(context).await;
        context.tried(|| attempt(&self.options.groups, &received));
        let nodes = received.map_err(DiscoverError::other)?.nodes;
        let interfaces: SortedMap<_, _> = nodes.iter().flat_map(link_local).collect();
        let addresses = nodes.into_iter().flat_map(|node| node.addresses).take(StaticPeers::PEERS_MAX);
        let found = StaticPeers::new(addresses).find(context).await?;
        Ok(found.into_iter().map(|candidate| with_scope(candidate, &interfaces)).collect())
    }

    async fn changed(&self, context: &DiscoverContext) {
        if !self.options.mode.listens() {
            return std::future::pending().await;
        }
        loop {
            if let Ok(running) = self.running(context) {
                let mut received = running.snapshot.clone();
                let is_new = |snapshot: &Snapshot| {
                    snapshot.change_count > running.seen_change_count.load(Ordering::Relaxed)
                };
                if let Ok(snapshot) = received.wait_for(is_new).await {
                    running.seen_change_count.store(snapshot.change_count, Ordering::Relaxed);
                    return;
                }
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn announce(
        &self,
        context: &DiscoverContext,
        announcement: &Announcement,
        withdrawn: BoxFuture<'_, ()>,
    ) -> Result<(), DiscoverError> {
        if !self.options.mode.announces() {
            return Ok(());
        }
        let scope =
            context.cluster.as_ref().ok_or_else(|| DiscoverError::other(MulticastError::NoCluster))?;
        let Some(announced) = self.seal(scope, announcement)? else { return Ok(()) };
        self.running(context).map_err(DiscoverError::other)?;
        let _announcing =
            AnnouncementGuard::begin(&self.announced, announced).map_err(DiscoverError::other)?;
        withdrawn.await;
        Ok(())
    }

    fn refresh(&self) -> Refresh {
        self.refresh
    }
}
