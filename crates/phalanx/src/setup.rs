//! The builder settings and first startup steps that control nodes and workers share: choosing a name and a
//! generation, and binding the socket.

use std::net::SocketAddr;
use std::sync::Arc;

use phalanx_base::{Boot, ClusterSeal, Generation, Labels, NodeId, Role, planted};
use phalanx_discovery::{ClusterScope, Discover, DiscoverContext, DynDiscover};
use phalanx_jobs::{DrainKind, DrainStore, JobHandlers, RegisterError, Tracer, WorkerIdentity};
use phalanx_transport::{
    BindError, ClusterId, Credential, Endpoint, EndpointConfig, LocalNode, Login, WireRange,
};
use tokio::sync::oneshot;

use crate::config::Config;
use crate::error::StartError;
use crate::link::certificate::WorkerCertificate;
use crate::link::host_names::RecordingResolver;
use crate::link::links::{LinkTable, SharedLinks};
use crate::link::metrics_handler::MetricsHandler;
use crate::link::name_conflicts::NameConflicts;
use crate::runtime::environment::Environment;
use crate::runtime::notice::NoticeRegistry;
use crate::runtime::spawn::NodeSpawn;
use crate::runtime::store_writer::StoreWriter;
use crate::runtime::stored;
use crate::runtime::stored_drain::StoredDrain;

/// Defines the methods that the control node and worker builders have in common.
macro_rules! node_builder {
    ($builder:ident, $listen:literal) => {
        impl $builder {
            /// Sets the node's name, which must be unique in the cluster. By default the node picks a random
            /// name and saves it in its store. The default store is in memory, so an unnamed node is a new
            /// node at each start, and its former name still counts towards the majority of control nodes for
            /// a day. Give control nodes a name or a [`FileStore`](crate::FileStore).
            pub fn id(mut self, id: &str) -> Self {
                self.setup.set_id(id);
                self
            }

            #[doc = $listen]
            pub fn listen(mut self, address: &str) -> Self {
                address.clone_into(&mut self.setup.listen);
                self
            }

            /// Adds a strategy for discovering control nodes. Can be called several times; the node tries the
            /// addresses from all strategies.
            pub fn discover(mut self, strategy: impl phalanx_discovery::Discover) -> Self {
                self.setup.discover(strategy);
                self
            }

            /// Adds fixed addresses of control nodes: a string such as `"10.0.0.1:7000, 10.0.0.2"`, a socket
            /// address, or a list. This is a shorthand for [`discover`](Self::discover) with a static list.
            pub fn peers(mut self, peers: impl crate::IntoPeers) -> Self {
                self.setup.peers(peers);
                self
            }

            /// Sets the node's labels.
            pub fn labels(mut self, labels: phalanx_base::Labels) -> Self {
                self.setup.labels = labels;
                self
            }

            /// Registers the handler for a job class that the node runs.
            pub fn job<C: phalanx_jobs::JobClass>(
                mut self,
                handler: impl phalanx_jobs::JobHandler<C>,
            ) -> Self {
                let registered = self.setup.jobs.register::<C, _>(handler);
                self.setup.note(registered);
                self
            }

            /// Sets the node's timeouts and limits.
            pub fn config(mut self, config: crate::Config) -> Self {
                self.setup.config = config;
                self
            }

            /// Sets the tracer that records the spans of calls, such as the OpenTelemetry tracer from
            /// `phalanx-telemetry`. Without one, the node propagates traces but records no spans.
            pub fn tracer(mut self, tracer: impl phalanx_jobs::Tracer) -> Self {
                self.setup.tracer = Some(std::sync::Arc::new(tracer));
                self
            }

            /// Limits the node to wire versions up to `wire_max`, like an older release. For tests of
            /// mixed-version clusters.
            #[doc(hidden)]
            pub fn speaking(mut self, wire_max: u16) -> Self {
                self.setup.wire.max = wire_max;
                self
            }

            /// Sets the node's network, clock, store and other external dependencies. The default is the real
            /// environment.
            pub fn environment(mut self, environment: crate::Environment) -> Self {
                self.setup.environment = Some(environment);
                self
            }
        }
    };
}
pub(crate) use node_builder;

/// The settings that a builder has collected. The first error is kept and returned by `start`.
pub(crate) struct Setup {
    pub(crate) cluster: String,
    pub(crate) credential: Credential,
    /// The worker's invitation or certificate, if it has one.
    pub(crate) login: Option<Login>,
    pub(crate) id: Option<NodeId>,
    pub(crate) listen: String,
    pub(crate) labels: Labels,
    pub(crate) jobs: JobHandlers,
    pub(crate) strategies: Vec<DynDiscover>,
    pub(crate) config: Config,
    pub(crate) environment: Option<Environment>,
    pub(crate) wire: WireRange,
    pub(crate) tracer: Option<Arc<dyn Tracer>>,
    error: Option<StartError>,
}

/// The parts that every node has, before it starts to run as a control node or a worker. They include its
/// name, its generation and its bound socket.
pub(crate) struct Base {
    pub(crate) boot: Boot,
    pub(crate) endpoint: Endpoint,
    pub(crate) links: SharedLinks,
    pub(crate) name_conflicts: NameConflicts,
    pub(crate) spawn: Arc<NodeSpawn>,
    pub(crate) notices: NoticeRegistry,
    pub(crate) store_writer: StoreWriter,
    pub(crate) environment: Environment,
    /// The identity that the node presents to its peers when it acts as a worker.
    pub(crate) identity: WorkerIdentity,
    pub(crate) jobs: JobHandlers,
    pub(crate) tracer: Option<Arc<dyn Tracer>>,
    pub(crate) strategies: Vec<DynDiscover>,
    /// The handler that answers other nodes' requests for this node's metrics. It can answer once the metrics
    /// have been set up.
    pub(crate) metrics: MetricsHandler,
    pub(crate) config: Config,
    /// The cluster's name. The next two fields hold the cluster's ID and the seal, which signs and verifies
    /// the control nodes' discovery announcements.
    pub(crate) cluster: String,
    pub(crate) cluster_id: ClusterId,
    pub(crate) seal: Arc<dyn ClusterSeal>,
}

impl Setup {
    pub(crate) fn new(cluster: String, credential: Credential, listen: &str) -> Self {
        Self {
            cluster,
            credential,
            login: None,
            id: None,
            listen: listen.to_owned(),
            labels: Labels::default(),
            jobs: JobHandlers::default(),
            strategies: Vec::new(),
            config: Config::default(),
            environment: None,
            wire: WireRange::SUPPORTED,
            tracer: None,
            error: None,
        }
    }

    pub(crate) fn set_id(&mut self, id: &str) {
        match NodeId::new(id) {
            Ok(id) if self.login.as_ref().is_some_and(|login| login.passport().name != id) => {
                let message = format!("the invitation or certificate was not issued to a worker named {id}");
                self.record_error(StartError::Runtime(std::io::Error::other(message)));
            }
            Ok(id) => self.id = Some(id),
            Err(error) => self.record_error(error),
        }
    }

    pub(crate) fn discover(&mut self, strategy: impl Discover) {
        self.strategies.push(DynDiscover::new(strategy));
    }

    pub(crate) fn note(&mut self, registered: Result<(), RegisterError>) {
        if let Err(error) = registered {
            self.record_error(error);
        }
    }

    pub(crate) fn record_error(&mut self, error: impl Into<StartError>) {
        self.error.get_or_insert(error.into());
    }

    /// Chooses the node's name and generation, and binds its socket.
    pub(crate) async fn prepare(self, role: Role) -> Result<Base, StartError> {
        if let Some(error) = self.error {
            return Err(error);
        }
        if !self.credential.may_be(role) {
            return Err(StartError::Role { role });
        }
        let listen: SocketAddr =
            self.listen.parse().map_err(|_| StartError::Listen { given: self.listen.clone() })?;
        let environment = self.environment.map_or_else(Environment::real, Ok).map_err(StartError::Runtime)?;
        let (spawn, notices) =
            (Arc::new(NodeSpawn::new(environment.spawn.clone())), NoticeRegistry::default());
        let store_writer = StoreWriter::new(&environment, spawn.clone(), notices.clone());
        let begin = |login| WorkerCertificate::load(login, &self.credential, &store_writer, &environment);
        let certificate = self.login.map(begin).transpose()?;
        let (boot, previous) = boot(self.id, &environment, &store_writer).await?;
        let wall_clock = environment.wall_clock.clone();
        let links = SharedLinks::new(LinkTable::new(boot.clone(), wall_clock.clone()));
        let name_conflicts =
            NameConflicts::new(boot.node.clone(), notices.clone(), wall_clock, spawn.clone());
        let seal = self.credential.seal(&self.cluster).map_err(BindError::from)?;
        let cluster_id = ClusterId::derive(&self.cluster, &self.credential).map_err(BindError::from)?;
        let mut config = self.config.endpoint;
        if role == Role::Worker {
            // Workers need no TCP listener, because they only dial out and advertise their own address only
            // over QUIC.
            (config.listen_tls, config.listen_websocket) = (false, false);
        }
        let local = LocalNode { cluster: self.cluster.clone(), boot: boot.clone(), role };
        let bind = Bind { wire: self.wire, config, local, previous, credential: self.credential, listen };
        let for_socket = Environment { spawn: spawn.for_socket(), ..environment.clone() };
        let endpoint = bind.run(for_socket, links.clone()).await?;
        let resolver = RecordingResolver::new(environment.resolver.clone(), endpoint.host_names());
        let environment = Environment { resolver, ..environment };
        let (mut classes, mut jobs, metrics) = (self.jobs.names(), self.jobs, MetricsHandler::default());
        let is_current_version = self.wire == WireRange::SUPPORTED;
        classes.extend(is_current_version.then(|| jobs.answer_metrics(metrics.clone())));
        classes.extend(certificate.map(|certificate| jobs.answer_passports(certificate)));
        let mut identity = WorkerIdentity { boot: boot.clone(), role, labels: self.labels, classes };
        restore_drain(&environment, &store_writer, &mut identity, &mut jobs)?;
        Ok(Base {
            boot,
            endpoint,
            links,
            name_conflicts,
            spawn,
            notices,
            store_writer,
            environment,
            identity,
            jobs,
            tracer: self.tracer,
            metrics,
            strategies: self.strategies,
            config: self.config,
            cluster: self.cluster,
            cluster_id,
            seal,
        })
    }
}

/// Enables persistent drains if the store is durable, and labels the node as drained if a drain is stored.
fn restore_drain(
    environment: &Environment,
    store_writer: &StoreWriter,
    identity: &mut WorkerIdentity,
    jobs: &mut JobHandlers,
) -> Result<(), StartError> {
    if !environment.store.is_durable() {
        return Ok(());
    }
    let drain = StoredDrain::load(environment.store.as_ref(), store_writer.clone(), &identity.boot.node)?;
    if drain.is_drained() {
        tracing::info!("this node is drained and accepts no tasks until you run `phalanx node ready`");
        // If the label does not fit, the node still starts in standby.
        DrainKind::Persistent.mark(&mut identity.labels);
    }
    jobs.persist_drains(Arc::new(drain));
    Ok(())
}

/// The parameters for binding an endpoint.
struct Bind {
    wire: WireRange,
    config: EndpointConfig,
    local: LocalNode,
    previous: Option<Generation>,
    credential: Credential,
    listen: SocketAddr,
}

impl Bind {
    /// Binds the endpoint on the framework's runtime, because a socket belongs to the runtime that creates
    /// it.
    async fn run(self, environment: Environment, links: SharedLinks) -> Result<Endpoint, StartError> {
        let (sender, endpoint) = oneshot::channel();
        let spawn = environment.spawn.clone();
        spawn.spawn(Box::pin(async move {
            let Self { wire, config, local, previous, credential, listen } = self;
            let (seams, admit) = (environment.seams(), Arc::new(links));
            let bound = Endpoint::bind_speaking(wire, config, local, credential, listen, &seams, admit);
            if let (Ok(endpoint), Some(previous)) = (&bound, previous) {
                endpoint.follow(previous);
            }
            // The caller may have cancelled the start.
            let _ = sender.send(bound);
        }));
        let stopped = |_| StartError::Runtime(std::io::Error::other("the node's threads have stopped"));
        Ok(endpoint.await.map_err(stopped)??)
    }
}

impl Base {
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
    // Versions before 0.1.3 stored only `GENERATION`, which also served as `BOOT`.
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
