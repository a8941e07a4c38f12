//! The builder settings and first startup steps that control nodes and workers share: choosing a name and a
//! generation, and binding the socket.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use phalanx_base::{Boot, ClusterSeal, Generation, Host, Labels, NodeId, Resources, Role, planted};
use phalanx_discovery::{ClusterScope, Discover, DiscoverContext, DynDiscover};
use phalanx_jobs::internal::Ledger;
use phalanx_jobs::{
    Dial, JobClass, JobHandler, JobHandlers, RegisterError, Tracer, WorkerIdentity, WorkerService,
    WorkerSettings,
};
use phalanx_transport::{
    BindError, ClusterId, Credential, Endpoint, EndpointConfig, LocalNode, Login, TicketListener, WireRange,
};
use tokio::sync::{mpsc, oneshot, watch};

use crate::config::Config;
use crate::error::StartError;
use crate::link::certificate::{CertificateClass, WorkerCertificate};
use crate::link::host_names::RecordingResolver;
use crate::link::interfaces::wildcard_ip;
use crate::link::links::{LinkTable, SharedLinks};
use crate::link::metrics_handler::{MetricsClass, MetricsHandler};
use crate::link::name_conflicts::NameConflicts;
use crate::link::news::{EventSink, News};
use crate::link::release::ControlFeatures;
#[cfg(feature = "control")]
use crate::peering::control_side::ControlSide;
use crate::peering::discovery::DiscoveryView;
use crate::peering::follower::Follower;
use crate::peering::node::{Node, Running};
use crate::runtime::environment::Environment;
use crate::runtime::notice::NoticeRegistry;
use crate::runtime::spawn::NodeSpawn;
use crate::runtime::store_writer::StoreWriter;
use crate::runtime::stored;
use crate::service::{Service, Services};

/// The address to bind a node's socket to.
#[derive(Debug)]
pub enum ListenAddress {
    /// An address that has yet to be parsed.
    Given(String),
    /// This port on all interfaces, with IPv6 if the node [needs it](wildcard_ip).
    Wildcard(u16),
}

impl From<&str> for ListenAddress {
    fn from(address: &str) -> Self {
        Self::Given(address.to_owned())
    }
}

/// The settings that a builder has collected. The first error is kept and returned by `start`.
pub struct Setup {
    cluster: String,
    credential: Credential,
    /// The worker's invitation or certificate, if it has one.
    pub login: Option<Login>,
    /// The node's name, or `None` for the stored one or a random one.
    pub id: Option<NodeId>,
    /// The address to bind the socket to.
    pub listen: ListenAddress,
    /// The hosts of the static peers, which may make a wildcard address one of IPv6.
    pub peer_hosts: Vec<Host>,
    /// The address at which other machines reach the node's tasks, or `None` to detect it.
    pub task_address: Option<IpAddr>,
    /// The labels of the node's worker.
    pub labels: Labels,
    /// The amounts that add to or override the detected resources.
    pub resources: Resources,
    /// The IDs of named devices, by resource.
    pub devices: BTreeMap<String, Vec<String>>,
    /// The application's job handlers.
    pub jobs: JobHandlers,
    strategies: Vec<DynDiscover>,
    /// The node's timeouts and limits.
    pub config: Config,
    /// The node's external dependencies, or `None` for the real ones.
    pub environment: Option<Environment>,
    /// The wire versions that the node offers.
    pub wire: WireRange,
    /// The tracer that records the spans of calls.
    pub tracer: Option<Arc<dyn Tracer>>,
    /// Whether a worker accepts file transfers from other workers and clients.
    pub peer_transfers: bool,
    /// Whether the node runs all services. Its peers learn in the handshake if it does not.
    pub has_services: bool,
    error: Option<StartError>,
}

phalanx_base::opaque_debug!(Setup);

/// A node that has a name, a generation and a bound socket, but does not run yet. Services are added to it.
pub struct NodeContext {
    /// The node's name and generation.
    pub boot: Boot,
    pub(crate) endpoint: Endpoint,
    pub(crate) links: SharedLinks,
    pub(crate) follower: Follower,
    pub(crate) name_conflicts: NameConflicts,
    /// The spawner whose tasks end with the node.
    pub spawn: Arc<NodeSpawn>,
    pub(crate) notices: NoticeRegistry,
    /// The write queue of the node's store.
    pub store_writer: StoreWriter,
    /// The node's external dependencies.
    pub environment: Environment,
    /// The identity that the node presents to its peers when it acts as a worker.
    pub(crate) identity: WorkerIdentity,
    /// The handlers of the node's worker.
    pub jobs: JobHandlers,
    /// The resources of the node's worker.
    pub ledger: Ledger,
    /// The address at which other machines reach the node's tasks, or `None` to detect it.
    pub task_address: Option<IpAddr>,
    pub(crate) tracer: Option<Arc<dyn Tracer>>,
    pub(crate) strategies: Vec<DynDiscover>,
    /// The handler that answers other nodes' requests for this node's metrics. It can answer once the metrics
    /// have been set up.
    pub(crate) metrics: MetricsHandler,
    pub(crate) config: Config,
    pub(crate) cluster: String,
    cluster_id: ClusterId,
    /// Signs and verifies data on behalf of the cluster. Only control nodes can sign.
    pub seal: Arc<dyn ClusterSeal>,
    /// The listener for file transfers, until the service that answers them takes it.
    pub tickets: Option<TicketListener>,
    /// See [`Setup::has_services`].
    pub has_services: bool,
    services: Services,
}

phalanx_base::opaque_debug!(NodeContext);

impl Setup {
    /// Creates the default settings for a node of `cluster`.
    pub fn new(cluster: String, credential: Credential, listen: impl Into<ListenAddress>) -> Self {
        Self {
            cluster,
            credential,
            login: None,
            id: None,
            listen: listen.into(),
            peer_hosts: Vec::new(),
            task_address: None,
            labels: Labels::default(),
            resources: Resources::new(),
            devices: BTreeMap::new(),
            jobs: JobHandlers::default(),
            strategies: Vec::new(),
            config: Config::default(),
            environment: None,
            wire: WireRange::SUPPORTED,
            tracer: None,
            peer_transfers: false,
            has_services: true,
            error: None,
        }
    }

    /// Sets the node's name, or records why it is invalid.
    pub fn set_id(&mut self, id: &str) {
        match NodeId::new(id) {
            Ok(id) if self.login.as_ref().is_some_and(|login| login.passport().name != id) => {
                let message = format!("the invitation or certificate was not issued to a worker named {id}");
                self.record_error(StartError::Runtime(std::io::Error::other(message)));
            }
            Ok(id) => self.id = Some(id),
            Err(error) => self.record_error(error),
        }
    }

    /// Adds a strategy for discovering control nodes.
    pub fn discover(&mut self, strategy: impl Discover) {
        self.strategies.push(DynDiscover::new(strategy));
    }

    /// Records the error of a failed handler registration.
    pub fn note(&mut self, registered: Result<(), RegisterError>) {
        if let Err(error) = registered {
            self.record_error(error);
        }
    }

    /// Keeps `error` for [`prepare`](Self::prepare), unless an earlier one is kept.
    pub fn record_error(&mut self, error: impl Into<StartError>) {
        self.error.get_or_insert(error.into());
    }

    /// Chooses the node's name and generation, and binds its socket.
    ///
    /// # Errors
    /// Returns the first invalid setting, or the reason why the store or the socket cannot be used.
    pub async fn prepare(self, role: Role) -> Result<NodeContext, StartError> {
        if let Some(error) = self.error {
            return Err(error);
        }
        if !self.credential.may_be(role) {
            return Err(StartError::Role { role });
        }

        let listen = match self.listen {
            ListenAddress::Given(given) => given.parse().map_err(|_| StartError::Listen { given })?,
            ListenAddress::Wildcard(port) => SocketAddr::new(wildcard_ip(&self.peer_hosts), port),
        };
        let environment = self.environment.map_or_else(Environment::real, Ok).map_err(StartError::Runtime)?;
        let ledger = ledger(&environment, &self.resources, self.devices)?;
        let spawn = Arc::new(NodeSpawn::new(environment.spawn.clone()));
        let notices = NoticeRegistry::default();
        let store_writer = StoreWriter::new(&environment, spawn.clone(), notices.clone());
        let follower = Follower::of_node(role, &environment, &store_writer, self.login.as_ref())?;
        let begin = |login| WorkerCertificate::load(login, &self.credential, &store_writer, &environment);
        let certificate = self.login.map(begin).transpose()?;
        let (boot, previous) = boot(self.id, &environment, &store_writer).await?;
        let wall_clock = environment.wall_clock.clone();
        let links = SharedLinks::new(LinkTable::new(boot.clone(), wall_clock.clone()), role);
        let name_conflicts =
            NameConflicts::new(boot.node.clone(), notices.clone(), wall_clock, spawn.clone());
        let seal = self.credential.seal(&self.cluster).map_err(BindError::from)?;
        let cluster_id = ClusterId::derive(&self.cluster, &self.credential).map_err(BindError::from)?;
        let config = endpoint_config(self.config.endpoint, role);
        let local = LocalNode { cluster: self.cluster.clone(), boot: boot.clone(), role };
        let bind = Bind {
            wire: self.wire,
            config,
            local,
            previous,
            credential: self.credential,
            listen,
            has_services: self.has_services,
        };
        let for_socket = Environment { spawn: spawn.for_socket(), ..environment.clone() };
        let (endpoint, tickets) = bind.run(for_socket, links.clone(), self.peer_transfers).await?;
        let resolver = RecordingResolver::new(environment.resolver.clone(), endpoint.host_names());
        let environment = Environment { resolver, ..environment };
        let (mut classes, mut jobs, metrics) = (self.jobs.names(), self.jobs, MetricsHandler::default());
        let is_current_version = self.wire == WireRange::SUPPORTED;
        classes.extend(is_current_version.then(|| jobs.register_builtin::<MetricsClass, _>(metrics.clone())));
        classes.extend(certificate.map(|own| jobs.register_builtin::<CertificateClass, _>(own)));
        let identity = WorkerIdentity { boot: boot.clone(), role, labels: self.labels, classes };
        Ok(NodeContext {
            boot,
            endpoint,
            links,
            follower,
            name_conflicts,
            spawn,
            notices,
            store_writer,
            environment,
            identity,
            jobs,
            ledger,
            task_address: self.task_address,
            tracer: self.tracer,
            metrics,
            strategies: self.strategies,
            config: self.config,
            cluster: self.cluster,
            cluster_id,
            seal,
            tickets,
            has_services: self.has_services,
            services: Services::new(),
        })
    }
}

/// Detects the node's resources, and applies the configured `amounts` and `devices`.
fn ledger(
    environment: &Environment,
    amounts: &Resources,
    mut devices: BTreeMap<String, Vec<String>>,
) -> Result<Ledger, StartError> {
    let mut detected = Resources::new().cores(environment.cores.get() as f64);
    if let Some(meter) = &environment.meter {
        detected = meter.memory_bytes().into_iter().fold(detected, Resources::memory);
        let mut gpus = meter.gpus();
        // A configured number selects the first of the detected GPUs.
        let count = amounts.get("gpu").unwrap_or(gpus.len() as f64);
        if !gpus.is_empty() && count.fract() == 0.0 && count <= gpus.len() as f64 {
            gpus.truncate(count as usize);
            devices.entry("gpu".to_owned()).or_insert(gpus);
        }
    }
    let invalid = |error| StartError::Runtime(std::io::Error::new(std::io::ErrorKind::InvalidInput, error));
    Ledger::with_devices(detected.with_all(amounts), devices).map_err(invalid)
}

/// Adapts the endpoint's configuration to the node's role.
fn endpoint_config(mut config: EndpointConfig, role: Role) -> EndpointConfig {
    if role == Role::Worker {
        // Workers need no TCP listener, because they only dial out and advertise their own address only over
        // QUIC.
        (config.listen_tls, config.listen_websocket) = (false, false);
    }
    config
}

/// The parameters for binding an endpoint.
struct Bind {
    wire: WireRange,
    config: EndpointConfig,
    local: LocalNode,
    previous: Option<Generation>,
    credential: Credential,
    listen: SocketAddr,
    has_services: bool,
}

impl Bind {
    /// Binds the endpoint on the framework's runtime, because a socket belongs to the runtime that creates
    /// it.
    async fn run(
        self,
        environment: Environment,
        links: SharedLinks,
        accepts_tickets: bool,
    ) -> Result<(Endpoint, Option<TicketListener>), StartError> {
        let (sender, endpoint) = oneshot::channel();
        let spawn = environment.spawn.clone();
        spawn.spawn(Box::pin(async move {
            let Self { wire, config, local, previous, credential, listen, has_services } = self;
            let (seams, admit) = (environment.seams(), Arc::new(links));
            let bound = Endpoint::bind_speaking(wire, config, local, credential, listen, &seams, admit);
            bound.iter().for_each(Endpoint::announce_anchors);
            if let (Ok(endpoint), false) = (&bound, has_services) {
                endpoint.announce_no_services();
            }
            if let (Ok(endpoint), Some(previous)) = (&bound, previous) {
                endpoint.follow(previous);
            }
            let tickets = bound.as_ref().ok().filter(|_| accepts_tickets).and_then(|endpoint| {
                let warn =
                    |error| tracing::warn!(%error, "cannot listen for file transfers; they are relayed");
                endpoint.listen_for_tickets().map_err(warn).ok()
            });
            // The caller may have cancelled the start.
            let _ = sender.send(bound.map(|endpoint| (endpoint, tickets)));
        }));
        let stopped = |_| StartError::Runtime(std::io::Error::other("the node's threads have stopped"));
        Ok(endpoint.await.map_err(stopped)??)
    }
}

impl NodeContext {
    /// Returns the node's credential, which follows rotations of the cluster secret.
    #[must_use]
    pub fn credential(&self) -> Credential {
        self.endpoint.credential().clone()
    }

    /// Returns whether the node is the control node of one command, so that the cluster's state ends with its process.
    #[must_use]
    pub fn is_scratch_cluster(&self) -> bool {
        self.identity.role == Role::Control && self.environment.store.is_scratch()
    }

    /// Adds a service to the node. A node has at most one service of each type.
    pub fn add(&mut self, service: impl Service) {
        self.services.push(Box::new(service));
    }

    /// Registers the handler of a built-in class, and lists the class among those of the node's worker.
    pub fn class<C: JobClass>(&mut self, handler: impl JobHandler<C>) {
        self.identity.classes.push(self.jobs.register_builtin::<C, _>(handler));
    }

    /// Returns a handle that finds out which features the control nodes have.
    #[must_use]
    pub fn control_features(&self) -> ControlFeatures {
        ControlFeatures::new(&self.links)
    }

    /// Starts the node's worker service and builds the node, which has no links yet. A control node passes
    /// `control`, and a worker passes `dial`. Also returns the queue of requests to forget a worker.
    pub(crate) fn into_node(
        self,
        #[cfg(feature = "control")] control: Option<ControlSide>,
        dial: Option<Arc<dyn Dial>>,
        discovery: watch::Receiver<Arc<DiscoveryView>>,
        events: EventSink,
    ) -> (Arc<Running>, mpsc::Receiver<NodeId>) {
        let (links, name_conflicts) = (self.links.clone(), self.name_conflicts.clone());
        let (news, forget_requests) =
            News::new(self.boot.clone(), self.identity.role, events, links, name_conflicts);
        let settings = WorkerSettings {
            identity: self.identity,
            config: self.config.jobs,
            jobs: self.jobs,
            spawn: self.spawn.clone(),
            observer: self.environment.observer.clone(),
            finder: dial.map(|dial| (self.config.finder, self.environment.entropy.bits64(), dial)),
        };
        let wire = self.endpoint.wire_range().max;
        // A node that acts as an older version advertises no resources.
        let ledger = if wire < WireRange::SUPPORTED.max { Ledger::default() } else { self.ledger };
        let node = Arc::new(Running(Arc::new(Node {
            worker: WorkerService::start_with_ledger(settings, wire, self.tracer, ledger),
            boot: self.boot,
            cluster: self.cluster,
            cluster_id: self.cluster_id,
            endpoint: self.endpoint,
            environment: self.environment,
            #[cfg(feature = "control")]
            control,
            links: self.links,
            follower: self.follower,
            name_conflicts: self.name_conflicts,
            discovery,
            news,
            spawn: self.spawn,
            notices: self.notices,
            storing: self.store_writer,
            operator_counts: Arc::default(),
            services: self.services,
        })));
        node.services.iter().for_each(|service| service.attach(&node));
        node.metrics().serve(&self.metrics);
        node.shut_down_on_panic();
        (node, forget_requests)
    }

    /// Returns the context for this node's discovery strategies.
    pub(crate) fn discover_context(&self) -> DiscoverContext {
        let cluster = ClusterScope { id: self.cluster_id.to_string(), seal: self.seal.clone() };
        DiscoverContext::new(self.environment.resolver.clone(), self.environment.entropy.clone())
            .with_cluster(cluster)
    }
}

/// Returns the node's name and new generation, and its previous generation if one is stored. The name is the
/// given one, the stored one or a random one, in that order. The new generation is greater than the stored
/// one, and is persisted before use.
///
/// The node starts even if the store cannot be written, for example on a full disk. The wall clock then makes
/// the next generation greater. If the clock has also gone back, peers reject the restarted node and report
/// the generation that it must exceed.
async fn boot(
    given: Option<NodeId>,
    environment: &Environment,
    store_writer: &StoreWriter,
) -> Result<(Boot, Option<Generation>), StartError> {
    let store = environment.store.as_ref();
    let node = match given {
        Some(id) => id,
        None => match store.read(stored::NODE_ID)?.map(String::from_utf8) {
            Some(Ok(name)) => NodeId::new(&name)?,
            _ => {
                let id = NodeId::from_bits(environment.entropy.bits128());
                store_writer.put(stored::NODE_ID, id.as_str().as_bytes().to_vec());
                id
            }
        },
    };
    let number = |name| -> Result<Option<u64>, StartError> {
        Ok(store.read(name)?.and_then(|bytes| bytes.try_into().ok()).map(u64::from_le_bytes))
    };
    let last = number(stored::GENERATION)?;
    // Version 0.1.0 stored only `GENERATION`, which also served as `BOOT`.
    let previous = number(stored::BOOT)?.or(last).map(Generation::from_u64);
    let random = (environment.entropy.bits64() & 0xffff) as u16;
    if let (true, Some(last)) = (planted!("same-generation"), last) {
        return Ok((Boot { node, generation: Generation::from_u64(last) }, previous));
    }
    let generation =
        Generation::next(environment.wall_clock.unix_ms(), last.map(Generation::from_u64), random);
    for name in [stored::GENERATION, stored::BOOT] {
        store_writer.put(name, generation.as_u64().to_le_bytes().to_vec());
    }
    store_writer.wait_idle().await;
    Ok((Boot { node, generation }, previous))
}
