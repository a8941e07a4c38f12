//! Builds the [`Node`] of a control node, with its control service, local worker, topics, data sets and news
//! relay.

use std::sync::Arc;

use phalanx_base::{NodeId, Role};
use phalanx_jobs::{ControlConfig, ControlService, EventHandlers, Owners, WorkerService, WorkerSettings};
use phalanx_membership::ClusterView;
use tokio::sync::{mpsc, watch};

use crate::data::{DataContext, DataSets, SetCatalog, SetRequestHandler, SharedRepairStats};
use crate::event::event_log::EventLog;
use crate::link::gossip::Gossip;
use crate::link::news::News;
use crate::peering::node::{ControlSide, LostWorker, Node};
use crate::peering::operator::{OperatorListener, Operators};
use crate::setup::Base;
use crate::shared::certificates::CertificateRegistry;
use crate::shared::locations::Locations;
use crate::shared::metadata::MetadataHandle;
use crate::topics::{ServiceContext, Topics};

/// The capacity of the queue of disconnected workers that wait to be redialled.
const LOST_WORKERS_MAX: usize = 1_024;

/// The components that must exist before the [`Node`] of a control node can be built.
pub(super) struct NodeInputs {
    pub(super) handlers: EventHandlers,
    pub(super) gossip: Gossip,
    pub(super) metadata: MetadataHandle,
    pub(super) locations: Arc<Locations>,
    pub(super) sets: Arc<SetCatalog>,
    pub(super) certificates: Arc<CertificateRegistry>,
    /// The initial assignment of workers to control nodes.
    pub(super) owners: Arc<dyn Owners>,
    pub(super) view: watch::Receiver<Arc<ClusterView>>,
}

/// The handles and channels that are created with the node, for use by other components.
pub(super) struct NodeOutputs {
    pub(super) log: EventLog,
    pub(super) service: ControlService,
    pub(super) operators: OperatorListener,
    pub(super) topics: Topics,
    pub(super) data: DataSets,
    /// Receives each worker that an operator tells the cluster to forget, whichever control node got the
    /// request.
    pub(super) forgotten: mpsc::Receiver<NodeId>,
    pub(super) lost_workers: mpsc::Receiver<LostWorker>,
}

impl NodeInputs {
    /// Builds the node, which has no links yet.
    pub(super) fn build(self, base: Base) -> (Arc<Node>, NodeOutputs) {
        let Self { handlers, gossip, metadata, locations, sets, certificates, owners, view } = self;
        let service = service(&base, handlers, owners, locations.clone());
        let (sender, operators, operator_handler) = Operators::new();
        let log = EventLog::new(base.boot.generation, base.environment.wall_clock.clone());
        let topics = topics(&base, service.clone(), metadata.clone(), view, log.clone());
        let data = data(&base, service.clone(), metadata.clone(), sets);
        let (mut identity, mut jobs) = (base.identity, base.jobs);
        if base.endpoint.wire_range().max >= 2 {
            identity.classes.push(jobs.answer_operators(operator_handler));
            identity.classes.push(jobs.answer_topics(topics.peer_handler()));
            identity.classes.push(jobs.answer_clients(topics.peer_handler()));
            identity.classes.push(jobs.answer_shares(topics.peer_handler()));
            identity.classes.push(jobs.answer_data(SetRequestHandler(data.clone())));
        }
        let settings = WorkerSettings {
            identity,
            config: base.config.jobs,
            jobs,
            spawn: base.spawn.clone(),
            observer: base.environment.observer,
            finder: None,
        };
        let worker = WorkerService::start_traced(settings, base.endpoint.wire_range().max, base.tracer);
        let (links, name_conflicts) = (base.links.clone(), base.name_conflicts.clone());
        let (news, forgotten) =
            News::new(base.boot.clone(), Role::Control, log.clone(), links, name_conflicts);
        let (lost_sender, lost_workers) = mpsc::channel(LOST_WORKERS_MAX);
        let control = ControlSide {
            service: service.clone(),
            gossip,
            lost_workers: lost_sender,
            operators: sender,
            metadata,
            locations,
            topics: topics.clone(),
            certificates,
        };
        let node = Arc::new(Node {
            boot: base.boot,
            endpoint: base.endpoint,
            worker,
            control: Some(control),
            links: base.links,
            name_conflicts: base.name_conflicts,
            news,
            spawn: base.spawn,
            notices: base.notices,
            storing: base.store_writer,
            operator_counts: Arc::default(),
        });
        (node, NodeOutputs { log, service, operators, topics, data, forgotten, lost_workers })
    }
}

/// Starts the control service of the job layer.
fn service(
    base: &Base,
    handlers: EventHandlers,
    owners: Arc<dyn Owners>,
    directory: Arc<Locations>,
) -> ControlService {
    let settings = ControlConfig {
        boot: base.boot.clone(),
        config: base.config.jobs.clone(),
        shards: base.environment.cores.get(),
        handlers,
        owners,
        directory,
        spawn: base.spawn.clone(),
    };
    ControlService::start_traced(settings, base.tracer.clone())
}

/// Creates the node's topics handle. Its service starts on first use.
fn topics(
    base: &Base,
    control: ControlService,
    metadata: MetadataHandle,
    view: watch::Receiver<Arc<ClusterView>>,
    log: EventLog,
) -> Topics {
    Topics::new(ServiceContext {
        boot: base.boot.clone(),
        seal: base.seal.clone(),
        environment: base.environment.clone(),
        control,
        metadata,
        view,
        spawn: base.spawn.clone(),
        store_writer: base.store_writer.clone(),
        log,
    })
}

/// Creates the handle through which this node reads and writes the cluster's data sets.
fn data(
    base: &Base,
    service: ControlService,
    metadata: MetadataHandle,
    catalog: Arc<SetCatalog>,
) -> DataSets {
    DataSets(Arc::new(DataContext {
        service,
        metadata,
        catalog,
        wall_clock: base.environment.wall_clock.clone(),
        entropy: base.environment.entropy.clone(),
        spawn: base.spawn.clone(),
        stats: SharedRepairStats::default(),
    }))
}
