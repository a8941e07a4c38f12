//! Resolves addresses to dial targets and dials them. Also has a worker's search for control nodes.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use phalanx_base::{Address, AddressList, Host, NodeId};
use phalanx_discovery::Resolver;
use phalanx_jobs::wire::Standby;
use phalanx_jobs::{Dial, Dialled, Target, WorkerService};
use phalanx_transport::{CloseReason, DialError};
use tokio::sync::{SetOnce, watch};
use tokio::time::{sleep, sleep_until};

use super::discovery::Found;
use super::mesh::{DiscoveryView, dial};
use super::node::Node;
use super::place::Place;
use super::unreached::{Dials, Unreached};
use crate::error::ConnectError;
use crate::runtime::environment::Environment;
use crate::runtime::store::Store;
use crate::runtime::stored;
use crate::runtime::storing::Storing;

/// How often a worker without an owner updates its report of why it has none.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum number of sockets that are dialled for one address.
const SOCKETS_PER_ADDRESS_MAX: usize = 8;

/// Returns the dial target of an address if its host is an IP address.
pub(crate) fn place(address: &Address) -> Option<Place> {
    address.socket_addr().map(|socket| Place { socket, transport: address.transport() })
}

/// Resolves an address to its dial targets. Returns none if the name does not resolve.
pub(crate) async fn places(address: &Address, resolver: &dyn Resolver) -> Vec<Place> {
    let place = |ip| {
        let socket = SocketAddr::new(ip, address.port());
        Place { socket, transport: address.transport() }
    };
    match address.host() {
        Host::Ip(ip) => vec![place(*ip)],
        Host::Name(name) => match resolver.resolve(name).await {
            Ok(found) => found.into_iter().take(SOCKETS_PER_ADDRESS_MAX).map(place).collect(),
            Err(error) => {
                tracing::warn!(%address, %error, "cannot resolve an address");
                Vec::new()
            }
        },
    }
}

/// Logs a failed dial. It is a warning only if the peer refused for an unexpected reason and `is_new` is set,
/// meaning that this was not reported before.
pub(crate) fn log_failure(place: Place, error: &DialError, is_news: bool) {
    match error {
        _ if !is_news => tracing::debug!(%place, %error, "a dial failed"),
        DialError::Unreachable { .. }
        | DialError::TimedOut
        | DialError::Closed
        | DialError::Myself
        | DialError::Busy
        | DialError::Lost(_)
        | DialError::Refused(CloseReason::Duplicate | CloseReason::Shutdown | CloseReason::Dropped) => {
            tracing::debug!(%place, %error, "a dial failed");
        }
        _ => tracing::warn!(%place, %error, "a dial was refused"),
    }
}

/// Connects a node to the peer at `address`, and returns the peer's name.
pub(crate) async fn connect(
    node: &Arc<Node>,
    resolver: &dyn Resolver,
    address: &Address,
) -> Result<NodeId, ConnectError> {
    let mut last = ConnectError::Unresolved { address: address.clone() };
    for place in places(address, resolver).await {
        match dial(node.clone(), place, &SetOnce::new()).await {
            (_, Ok(peer)) => return Ok(peer),
            (_, Err(error)) => last = ConnectError::Dial { socket: place.socket, error },
        }
    }
    Err(last)
}

/// Dials one target. Sets `answered` as soon as a node responds, and clears it if the dial then fails.
async fn dial_heard(
    node: Arc<Node>,
    place: Place,
    answered: &watch::Sender<bool>,
) -> Result<NodeId, DialError> {
    let heard = SetOnce::new();
    let mut dialling = pin!(dial(node, place, &heard));
    let (_, outcome) = tokio::select! {
        biased;
        ended = &mut dialling => ended,
        _ = heard.wait() => {
            answered.send_replace(true);
            dialling.await
        }
    };
    if outcome.is_err() {
        answered.send_if_modified(std::mem::take);
    }
    outcome
}

/// The dialler with which a worker searches for its owner.
pub(crate) struct WorkerDial {
    node: Arc<SetOnce<Weak<Node>>>,
    resolver: Arc<dyn Resolver>,
    storing: Storing,
    /// The encoded last owner, as it is stored or queued to be stored.
    kept: Mutex<Option<Vec<u8>>>,
    dials: Dials,
}

impl WorkerDial {
    /// Creates a dialler with the last owner from the store. A damaged or unreadable record is ignored,
    /// because the worker can find another owner.
    pub(crate) fn new(environment: &Environment, storing: Storing) -> Arc<Self> {
        let kept = Mutex::new(environment.store.read(stored::OWNER).ok().flatten());
        let (node, resolver, dials) = (Arc::default(), environment.resolver.clone(), Dials::default());
        Arc::new(Self { node, resolver, storing, kept, dials })
    }

    fn kept(&self) -> MutexGuard<'_, Option<Vec<u8>>> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a handle to the results of the worker's dials.
    pub(crate) fn dials(&self) -> Dials {
        self.dials.clone()
    }

    /// Sets the node after construction, which breaks a cycle: the node needs a worker service, which needs
    /// this dialler.
    pub(crate) fn set_node(&self, node: &Arc<Node>) {
        let _ = self.node.set(Arc::downgrade(node));
    }
}

impl Dial for WorkerDial {
    fn dial(&self, target: Target, answered: watch::Sender<bool>) -> BoxFuture<'static, Dialled> {
        let (node, resolver, dials) = (self.node.clone(), self.resolver.clone(), self.dials.clone());
        Box::pin(async move {
            // The first dial may start before the node is fully built.
            let Some(node) = node.wait().await.upgrade() else { return Dialled::Failed };
            if let Some(until) = node.namesakes.rests_until() {
                sleep_until(until).await;
            }
            let mut outcome = Dialled::Failed;
            for address in &target.addresses {
                for place in places(address, resolver.as_ref()).await {
                    let dialled = dial_heard(node.clone(), place, &answered).await;
                    dials.note(place, dialled.as_ref());
                    match dialled {
                        Ok(peer) if target.node.as_ref().is_none_or(|node| *node == peer) => {
                            return Dialled::Reached;
                        }
                        // A different node responded, as happens with a container bridge address that many
                        // machines share. Keep that link and try the next address. If none leads to the
                        // intended node, it is unreachable.
                        Ok(_) => {
                            answered.send_replace(false);
                        }
                        Err(error) => {
                            // If no control node is reached, one warning covers all failed dials.
                            log_failure(place, &error, false);
                            if error == DialError::Busy {
                                outcome = Dialled::Busy;
                            }
                        }
                    }
                }
            }
            outcome
        })
    }

    fn last_owner(&self) -> Option<Standby> {
        postcard::from_bytes(self.kept().as_ref()?).ok()
    }

    fn keep_owner(&self, owner: &Standby) {
        let Ok(bytes) = postcard::to_stdvec(owner) else { return };
        // Do not rewrite the record if the owner is unchanged.
        if self.kept().replace(bytes.clone()).as_ref() != Some(&bytes) {
            self.storing.keep(stored::OWNER, bytes);
        }
    }
}

/// Supplies a worker with the addresses of control nodes: those from discovery, and those stored before the
/// last restart.
pub(crate) struct WorkerPeers {
    found: Found,
    /// Whether the worker has an owner. Discovery runs less often while it has one.
    connected: watch::Sender<bool>,
    store: Arc<dyn Store>,
    storing: Storing,
    dials: Dials,
    unreached: Unreached,
    /// The state of discovery, for status output.
    view: watch::Sender<Arc<DiscoveryView>>,
}

impl WorkerPeers {
    pub(crate) fn new(
        found: Found,
        connected: watch::Sender<bool>,
        environment: &Environment,
        storing: Storing,
        dials: Dials,
        unreached: Unreached,
    ) -> Self {
        let (store, view) = (environment.store.clone(), watch::Sender::default());
        Self { found, connected, store, storing, dials, unreached, view }
    }

    pub(crate) fn view(&self) -> watch::Receiver<Arc<DiscoveryView>> {
        self.view.subscribe()
    }

    fn tell(&self) {
        let strategies = self.found.views().to_vec();
        let view = DiscoveryView { strategies, sockets: self.dials.sockets(self.found.places()) };
        self.view.send_if_modified(|told| {
            let changes = **told != view;
            if changes {
                *told = Arc::new(view);
            }
            changes
        });
    }

    /// Updates the report of why the worker has no owner, or clears it if the worker is connected.
    fn look(&mut self, is_connected: bool) {
        if is_connected {
            self.dials.clear();
            return self.unreached.reached();
        }
        let mut reasons = self.dials.reasons(self.found.places());
        reasons.why.extend(self.found.failures());
        self.unreached.look(&reasons);
    }

    /// Passes discovered addresses to `worker` until it stops, and persists them.
    pub(crate) async fn feed(mut self, worker: WorkerService) {
        let mut view = worker.view();
        let mut stored = self.stored();
        worker.discovered(stored.iter().cloned().collect()).await;
        loop {
            self.tell();
            tokio::select! {
                biased;
                Some(is_news) = self.found.next() => {
                    if !is_news {
                        continue;
                    }
                    let found: Vec<Address> = self.found.places().iter().copied().map(Address::from).collect();
                    let newest = AddressList::new(found.iter().take(AddressList::LENGTH_MAX).cloned());
                    worker.discovered(found).await;
                    if let Ok(newest) = newest
                        && !newest.is_empty()
                        && newest != stored
                    {
                        self.storing.keep(stored::PEERS, newest.to_string());
                        stored = newest;
                    }
                }
                changed = view.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    let connected = view.borrow_and_update().owner.is_some();
                    if self.connected.send_if_modified(|told| std::mem::replace(told, connected) != connected) {
                        self.look(connected);
                    }
                }
                () = sleep(LOOK_INTERVAL), if !*self.connected.borrow() => self.look(false),
            }
        }
    }

    /// Reads the addresses stored before the last restart. A damaged value is ignored, because discovery
    /// finds the control nodes again.
    fn stored(&self) -> AddressList {
        let bytes = self.store.read(stored::PEERS).ok().flatten().unwrap_or_default();
        String::from_utf8(bytes).ok().and_then(|text| text.parse().ok()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::notice::NoticeBoard;
    use crate::runtime::spawn::NodeSpawn;
    use crate::{Config, Control, Secret, SystemEntropy, Worker};

    #[tokio::test(flavor = "multi_thread")]
    async fn a_worker_finds_its_owner_behind_an_address_that_leads_to_another_control_node() {
        let secret = Secret::generate(&SystemEntropy::new());
        let control = async |name| {
            let builder = Control::builder("elsewhere", &secret).id(name).listen("127.0.0.1:0");
            builder.config(Config::local()).start().await.unwrap()
        };
        let (other, owner) = (control("other").await, control("owner").await);
        let worker = Worker::builder("elsewhere", secret.worker_credential()).id("w").listen("127.0.0.1:0");
        let worker = worker.config(Config::local()).start().await.unwrap();

        let environment = Environment::real().unwrap();
        let spawn = Arc::new(NodeSpawn::new(environment.spawn.clone()));
        let dial = WorkerDial::new(&environment, Storing::new(&environment, spawn, NoticeBoard::default()));
        dial.set_node(&worker.node.0);
        let addresses = [&other, &owner].map(|control| Address::from(control.local_addr())).to_vec();
        let target = Target { node: Some(owner.id().clone()), addresses };
        assert_eq!(dial.dial(target, watch::Sender::new(false)).await, Dialled::Reached);
        assert!(worker.node.links.lock().has(owner.id()));
        worker.shutdown().await;
        owner.shutdown().await;
        other.shutdown().await;
    }

    #[tokio::test]
    async fn the_next_process_of_a_worker_knows_its_owner() {
        let environment = Environment::real().unwrap();
        let spawn = Arc::new(NodeSpawn::new(environment.spawn.clone()));
        let storing = Storing::new(&environment, spawn.clone(), NoticeBoard::default());
        let dial = WorkerDial::new(&environment, storing.clone());
        assert_eq!(dial.last_owner(), None);
        let address: Address = "127.0.0.1:7000".parse().unwrap();
        let owner = Standby { node: NodeId::new("athens").unwrap(), addresses: address.into() };
        dial.keep_owner(&owner);
        // Stopping waits for all pending writes.
        spawn.stop().await;
        let next = || WorkerDial::new(&environment, storing.clone());
        assert_eq!(next().last_owner(), Some(owner));
        environment.store.write(stored::OWNER, b"\xff").unwrap();
        assert_eq!(next().last_owner(), None, "a damaged record is ignored");
    }
}
