//! Dials addresses. Also implements a worker's search for control nodes.

use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use phalanx_adapters::internal::is_refusal;
use phalanx_base::{Address, AddressList, NodeId};
use phalanx_discovery::Resolver;
use phalanx_jobs::wire::Standby;
use phalanx_jobs::{Dial, Dialled, Target, WorkerService};
use phalanx_transport::{CloseReason, DialError, LinkLost};
use tokio::sync::{SetOnce, watch};
use tokio::time::{sleep, sleep_until};

use super::connectivity::{ConnectivityReporter, Dials};
use super::dial_target::{DialTarget, resolve_targets};
use super::discovery::{DiscoveryResults, DiscoveryView};
use super::follower::Follower;
use super::node::Node;
use crate::error::ConnectError;
use crate::runtime::environment::Environment;
use crate::runtime::store::Store;
use crate::runtime::store_writer::StoreWriter;
use crate::runtime::stored;

/// How often a worker without an owner updates its report of why it has none.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Replaces [`REPORT_INTERVAL`] once the worker has had an owner. Such a worker knows its standbys, and no startup
/// error waits for the report.
const FAILOVER_REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Dials a node, and adopts the link. Returns the target with the name of that node.
pub(crate) async fn dial(
    node: Arc<Node>,
    dial_target: DialTarget,
    answered: &SetOnce<()>,
) -> (DialTarget, Result<NodeId, DialError>) {
    let dialled = dial_target.dial(&node.endpoint, answered).await;
    node.links.counts().note_dialled(&dialled);
    if let Err(DialError::Stale { known }) = &dialled {
        node.end_as_stale(*known);
    }
    let link = match dialled {
        Ok(link) => link,
        Err(error) => return (dial_target, Err(error)),
    };

    let peer = link.peer().boot.node.clone();
    let me = node.boot.node.clone();
    let adopted = match node.is_control() {
        #[cfg(feature = "control")]
        true => {
            let refusal = node.release_refusal(&link);
            node.adopt(link);
            refusal.map_or(Ok(()), |reason| Err(LinkLost::ClosedHere(reason)))
        }
        _ => node.follow(link).await,
    };
    if let Err(lost) = adopted {
        return (dial_target, Err(DialError::Lost(lost)));
    }

    // The peer has this node's name. Treat that as a failure, so that it is retried with backoff.
    let result = if peer == me { Err(DialError::Refused(CloseReason::Duplicate)) } else { Ok(peer) };
    (dial_target, result)
}

/// Logs a failed dial, as a warning if the peer refused for an unexpected reason and `is_new` is set, and
/// otherwise at debug level. `is_new` means that this failure has not been reported before.
pub(crate) fn log_failure(dial_target: DialTarget, error: &DialError, is_new: bool) {
    if is_new && is_refusal(error) {
        tracing::warn!(%dial_target, %error, "a dial was refused");
    } else {
        tracing::debug!(%dial_target, %error, "a dial failed");
    }
}

impl Node {
    /// Connects to the peer at `address`, and returns the peer's name.
    ///
    /// # Errors
    /// Returns [`ConnectError`] if no link could be established.
    pub async fn connect(self: &Arc<Self>, address: &Address) -> Result<NodeId, ConnectError> {
        let peer = self.dial_address(address).await?;
        #[cfg(feature = "control")]
        self.keep_connected(address, peer.clone());
        Ok(peer)
    }

    pub(super) async fn dial_address(self: &Arc<Self>, address: &Address) -> Result<NodeId, ConnectError> {
        let mut last = ConnectError::Unresolved { address: address.clone() };
        for dial_target in resolve_targets(address, self.environment.resolver.as_ref()).await {
            match dial(self.clone(), dial_target, &SetOnce::new()).await {
                (_, Ok(peer)) => return Ok(peer),
                (_, Err(error)) => last = ConnectError::Dial { socket: dial_target.socket, error },
            }
        }
        Err(last)
    }
}

/// Dials one target. Sets `answered` as soon as a node responds, and clears it if the dial then fails.
async fn dial_with_progress(
    node: Arc<Node>,
    dial_target: DialTarget,
    answered: &watch::Sender<bool>,
) -> Result<NodeId, DialError> {
    let responded = SetOnce::new();
    let mut dialling = pin!(dial(node, dial_target, &responded));
    let (_, outcome) = tokio::select! {
        biased;
        ended = &mut dialling => ended,
        _ = responded.wait() => {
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
    storing: StoreWriter,
    /// The encoded last owner, as it is stored or queued to be stored.
    stored_owner: Mutex<Option<Vec<u8>>>,
    dials: Dials,
}

impl WorkerDial {
    /// Creates a dialler with the last owner from the store. A damaged or unreadable record is ignored,
    /// because the worker can find another owner.
    pub(crate) fn new(environment: &Environment, storing: StoreWriter) -> Arc<Self> {
        let stored_owner = Mutex::new(environment.store.read(stored::OWNER).ok().flatten());
        let (node, resolver, dials) = (Arc::default(), environment.resolver.clone(), Dials::default());
        Arc::new(Self { node, resolver, storing, stored_owner, dials })
    }

    /// Makes the worker start its search without its last owner.
    pub(crate) fn forget_owner(&self) {
        self.stored_owner().take();
    }

    fn stored_owner(&self) -> MutexGuard<'_, Option<Vec<u8>>> {
        self.stored_owner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a handle to the result of the worker's last connection attempt to each target.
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
            if let Some(until) = node.name_conflicts.backoff_until() {
                sleep_until(until).await;
            }
            let mut outcome = Dialled::Failed;
            for address in &target.addresses {
                for dial_target in resolve_targets(address, resolver.as_ref()).await {
                    let dialled = dial_with_progress(node.clone(), dial_target, &answered).await;
                    dials.note(dial_target, dialled.as_ref());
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
                            log_failure(dial_target, &error, false);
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
        postcard::from_bytes(self.stored_owner().as_ref()?).ok()
    }

    fn keep_owner(&self, owner: &Standby) {
        let Ok(bytes) = postcard::to_vec(owner) else { return };
        // Do not rewrite the record if the owner is unchanged.
        if self.stored_owner().replace(bytes.clone()).as_ref() != Some(&bytes) {
            self.storing.put(stored::OWNER, bytes);
        }
    }
}

/// Supplies a worker with the addresses of control nodes: those from discovery, and those stored before the
/// last restart.
pub(crate) struct WorkerPeers {
    discovered: DiscoveryResults,
    /// Whether the worker has an owner. Discovery runs less often while it has one.
    connected: watch::Sender<bool>,
    store: Arc<dyn Store>,
    storing: StoreWriter,
    dials: Dials,
    connectivity: ConnectivityReporter,
    /// The state of discovery, for status output.
    view: watch::Sender<Arc<DiscoveryView>>,
}

impl WorkerPeers {
    pub(crate) fn new(
        discovered: DiscoveryResults,
        connected: watch::Sender<bool>,
        environment: &Environment,
        storing: StoreWriter,
        dials: Dials,
        connectivity: ConnectivityReporter,
    ) -> Self {
        let view = DiscoveryView { strategies: discovered.views().to_vec(), sockets: Vec::new() };
        let (store, view) = (environment.store.clone(), watch::Sender::new(Arc::new(view)));
        Self { discovered, connected, store, storing, dials, connectivity, view }
    }

    pub(crate) fn view(&self) -> watch::Receiver<Arc<DiscoveryView>> {
        self.view.subscribe()
    }

    fn publish_view(&self) {
        let strategies = self.discovered.views().to_vec();
        let view = DiscoveryView { strategies, sockets: self.dials.sockets(self.discovered.targets()) };
        self.view.send_if_modified(|current| {
            let changes = **current != view;
            if changes {
                *current = Arc::new(view);
            }
            changes
        });
    }

    /// Updates the report of why the worker has no owner, or clears it if the worker is connected.
    fn report_connectivity(&mut self, is_connected: bool) {
        if is_connected {
            self.dials.clear();
            return self.connectivity.reached();
        }
        let mut reasons = self.dials.reasons(self.discovered.targets());
        reasons.why.extend(self.discovered.failures());
        self.connectivity.report(&reasons);
    }

    /// Passes discovered addresses to `worker` until it stops, and persists them.
    pub(crate) async fn feed(mut self, worker: WorkerService, follower: Follower) {
        let (mut view, mut interval) = (worker.view(), REPORT_INTERVAL);
        let mut stored = if follower.has_rejoined { AddressList::default() } else { self.stored() };
        worker.discovered(stored.iter().cloned().collect()).await;
        loop {
            self.publish_view();
            tokio::select! {
                biased;
                Some(is_new) = self.discovered.next() => {
                    if !is_new {
                        continue;
                    }
                    let addresses: Vec<Address> = self.discovered.targets().iter().copied().map(Address::from).collect();
                    let newest = AddressList::new(addresses.iter().take(AddressList::LENGTH_MAX).cloned());
                    worker.discovered(addresses).await;
                    if let Ok(newest) = newest
                        && !newest.is_empty()
                        && newest != stored
                    {
                        self.storing.put(stored::PEERS, newest.to_string());
                        stored = newest;
                    }
                }
                changed = view.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    let connected = view.borrow_and_update().owner.is_some();
                    if self.connected.send_if_modified(|current| std::mem::replace(current, connected) != connected) {
                        self.report_connectivity(connected);
                        interval = FAILOVER_REPORT_INTERVAL;
                    }
                }
                () = sleep(interval), if !*self.connected.borrow() => {
                    self.report_connectivity(false);
                    // The configured addresses get a head start, because advertised ones may be out of reach.
                    let learned = follower.bookmark.borrow().controls.iter().cloned().collect();
                    worker.discovered(learned).await;
                }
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
    use crate::runtime::notice::NoticeRegistry;
    use crate::runtime::spawn::NodeSpawn;
    use crate::testing::{control, secret, setup, worker};

    #[tokio::test(flavor = "multi_thread")]
    async fn worker_tries_the_next_address_if_one_leads_to_another_control_node() {
        let secret = secret();
        let (other, owner) = (control(setup(&secret, "other")).await, control(setup(&secret, "owner")).await);
        let worker = worker(setup(secret.worker_credential(), "w")).await;

        let environment = Environment::real().unwrap();
        let spawn = Arc::new(NodeSpawn::new(environment.spawn.clone()));
        let dial =
            WorkerDial::new(&environment, StoreWriter::new(&environment, spawn, NoticeRegistry::default()));
        dial.set_node(&worker);
        let addresses = [&other, &owner].map(|control| Address::from(control.endpoint.local_addr())).to_vec();
        let target = Target { node: Some(owner.boot.node.clone()), addresses };
        assert_eq!(dial.dial(target, watch::Sender::new(false)).await, Dialled::Reached);
        assert!(worker.links.lock().has(&owner.boot.node));
        worker.shutdown().await;
        owner.shutdown().await;
        other.shutdown().await;
    }

    #[tokio::test]
    async fn last_owner_survives_a_restart() {
        let environment = Environment::real().unwrap();
        let spawn = Arc::new(NodeSpawn::new(environment.spawn.clone()));
        let storing = StoreWriter::new(&environment, spawn.clone(), NoticeRegistry::default());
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
