//! Starts a control node in two steps. [`ControlContext::new`] creates the kernel's handles, with which the
//! services then start. [`ControlContext::run`] starts the kernel's tasks, and opens the node to its peers.

mod background;
mod peer_discovery;

use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use phalanx_base::release::Release;
use phalanx_base::{AddressList, NodeId, Spawn};
use phalanx_jobs::wire::Opening;
use phalanx_jobs::{ControlConfig, ControlService, EventHandlers, JobClass, JobHandler, Stream};
use phalanx_membership::driver::{MembershipHandle, drive};
use phalanx_membership::{LocalMember, Membership};
use phalanx_transport::Link;
use tokio::sync::{broadcast, mpsc, watch};
use tokio::time::Instant;

use crate::config::FORM_DEADLINE;
use crate::error::StartError;
use crate::link::advertised::AdvertisedAddresses;
use crate::link::news::EventSink;
use crate::link::release::{OLDEST_RELEASE, own_release, send_oldest};
use crate::peering::control_side::{ControlSide, LostWorker, ShutdownSignals};
use crate::peering::judge::Judge;
use crate::peering::node::Running;
use crate::peering::operator::Operators;
use crate::peering::operator_requests::OperatorClass;
use crate::peering::redial::ConnectedWorkers;
use crate::service::Service;
use crate::setup::NodeContext;
use crate::shared::certificates::{
    self, AdoptionObserver, CertificateRegistry, Certificates, Issuer, RevocationObserver,
};
use crate::shared::cluster::{self, Ownership};
use crate::shared::formation::FormationTracker;
use crate::shared::locations::{self, Locations};
use crate::shared::metadata::PendingMetadata;
use crate::shared::owned::Owned;
use crate::shared::records::{PendingRecords, RecordObserver, RecordTable};
use crate::shared::releases::{Capabilities, Releases};
use crate::shared::state::{self, Discovered, StateOptions};
use crate::shared::tables::{Mirror, TableSpec};
use background::OwnershipTasks;
use peer_discovery::PeerDiscovery;
use phalanx_adapters::Gossip;

/// The capacity of the queue of disconnected workers that wait to be redialled.
const LOST_WORKERS_MAX: usize = 1_024;

/// The capacity of each subscriber's queue of forgotten workers.
const FORGOTTEN_MAX: usize = 256;

/// The settings that only a control node has. The methods of `phalanx::ControlBuilder` describe them in full.
pub struct ControlOptions {
    /// The handlers of task events.
    pub handlers: EventHandlers,
    /// The advertised addresses, or `None` to detect them.
    pub addresses: Option<AddressList>,
    /// The node's relative share of the workers.
    pub weight: u16,
    /// The node's failure zone.
    pub zone: String,
    /// The number of control nodes that must join before a new cluster serves.
    pub expected_controls: usize,
    /// How long to wait for the expected control nodes.
    pub form_deadline: Duration,
    /// Whether every worker needs its own certificate.
    pub refuses_shared_key: bool,
    /// The limit on the size of the cluster state, in bytes. The default depends on the disk.
    pub state_quota: Option<u64>,
    /// Whether the node waits for a cluster state while it has none, and creates only a strict one.
    pub strict_state: bool,
    /// The prefixes of the keys in the cluster state that hold work for the services.
    pub service_work: &'static [&'static str],
}

phalanx_base::opaque_debug!(ControlOptions);

impl Default for ControlOptions {
    fn default() -> Self {
        Self {
            handlers: EventHandlers::default(),
            addresses: None,
            weight: 1,
            zone: String::new(),
            expected_controls: 1,
            form_deadline: FORM_DEADLINE,
            refuses_shared_key: false,
            state_quota: None,
            strict_state: false,
            service_work: &[],
        }
    }
}

impl ControlOptions {
    fn state(&self) -> StateOptions {
        StateOptions {
            is_strict: self.strict_state,
            expected_nodes: self.expected_controls,
            zone: self.zone.clone(),
            quota: self.state_quota,
        }
    }
}

/// A control node on which services can start. Its handles already work, but requests to the metadata wait
/// until the node [runs](Self::run).
pub struct ControlContext {
    /// The components that every node has.
    pub node: NodeContext,
    /// The components that only a control node has.
    pub control: ControlSide,
    /// The sink for the named events of services.
    pub events: EventSink,
    metadata: PendingMetadata,
    records: PendingRecords,
    ownership: OwnershipTasks,
    advertised: AdvertisedAddresses,
    lost_workers: mpsc::Receiver<LostWorker>,
}

phalanx_base::opaque_debug!(ControlContext);

impl ControlContext {
    /// Starts membership and the control service of the job layer, and creates the other handles.
    ///
    /// # Errors
    /// Returns [`StartError`] if the store cannot be read or the membership configuration is invalid.
    pub fn new(
        node: NodeContext,
        mut options: ControlOptions,
        events: EventSink,
    ) -> Result<Self, StartError> {
        let advertised = AdvertisedAddresses::new(node.endpoint.local_addr(), options.addresses.clone());
        let gossip = Gossip::default();
        let addresses = advertised.subscribe().borrow().clone();
        let membership = start_membership(&node, &options, addresses, gossip.clone())?;
        let served_before = cluster::served_before(node.environment.store.as_ref());
        let ControlOptions { expected_controls, form_deadline, refuses_shared_key, .. } = options;
        let forming = FormationTracker::new(Instant::now(), expected_controls, form_deadline, served_before);
        let (formation_sender, formation) = watch::channel(forming.formation());
        let initial = Ownership::empty(&membership.view().borrow());
        let locations = Arc::<Locations>::default();
        let service = start_service(&node, take(&mut options.handlers), &initial, locations.clone());
        let (owners_sender, ownership) = watch::channel(initial);
        let (metadata, pending) = PendingMetadata::new(node.environment.entropy.bits64());
        let (operators, listener, operator_handler) = Operators::new();
        let (lost_sender, lost_workers) = mpsc::channel(LOST_WORKERS_MAX);
        let found = Discovered {
            view: membership.view(),
            formation: formation.clone(),
            sync_state: metadata.sync_state(),
            expects_peers: !node.strategies.is_empty(),
            had_state: state::had_state(node.environment.store.as_ref())?,
        };
        let records = PendingRecords::new(&node)?;
        let state = state::start(&node, options.state(), gossip.clone(), records.mirror(), found);
        let handle = records.handle(&node, state.clone(), metadata.clone(), membership.view());
        let (clock, sync_state) = (node.environment.wall_clock.clone(), metadata.sync_state());
        let registry = CertificateRegistry::new(clock, sync_state, handle.status(), refuses_shared_key);
        let certificates = Certificates::new(&node, metadata.clone(), handle.clone(), registry.clone());
        let releases = Releases::new(
            Capabilities { release: own_release(&node.endpoint), has_services: node.has_services },
            handle.clone(),
            state.clone(),
            membership.view(),
            options.service_work,
        );
        let control = ControlSide {
            releases,
            state,
            service,
            membership,
            ownership,
            formation,
            certificates,
            records: handle,
            metadata,
            locations,
            registry,
            gossip,
            lost_workers: lost_sender,
            connected_workers: ConnectedWorkers::default(),
            operators,
            listener,
            judge: Judge::default(),
            forgotten: broadcast::Sender::new(FORGOTTEN_MAX),
            worker_streams: Vec::new(),
            service_streams: Vec::new(),
            signals: ShutdownSignals::default(),
        };
        let ownership = OwnershipTasks { forming, expected_controls, formation_sender, owners_sender };
        let mut cx =
            Self { node, control, events, metadata: pending, records, ownership, advertised, lost_workers };
        cx.declare_own_tables();
        cx.serve_oldest_release();
        cx.class::<OperatorClass>(operator_handler);
        Ok(cx)
    }

    fn declare_own_tables(&mut self) {
        self.mirrored_table(locations::TABLE, self.control.locations.clone());
        self.mirrored_table(locations::LOST_TASKS, self.control.locations.lost_tasks.clone());
        let revocations = Arc::new(RevocationObserver(self.control.registry.clone()));
        self.observed_table(certificates::PASSPORTS, self.control.registry.clone());
        self.observed_table(certificates::REVOCATIONS, revocations.clone());
        self.mirrored_table(certificates::GOSSIPED, revocations);
        self.observed_table(certificates::ADOPTED, Arc::new(AdoptionObserver(self.control.registry.clone())));
        self.record_table(certificates::CREDENTIALS);
        self.record_table(certificates::USERS);
    }

    fn serve_oldest_release(&mut self) {
        let releases = self.control.releases.clone();
        let spawn = self.node.spawn.clone();
        self.service_stream(OLDEST_RELEASE, move |_, stream| {
            spawn.spawn(Box::pin(send_oldest(releases.oldest(), stream)))
        });
    }

    /// Declares a metadata table, which all control nodes replicate.
    pub fn table(&mut self, table: TableSpec) {
        self.metadata.tables.add(table, None);
    }

    /// Declares a metadata table whose changes are applied to `mirror`.
    pub fn mirrored_table(&mut self, table: TableSpec, mirror: Arc<dyn Mirror>) {
        self.metadata.tables.add(table, Some(mirror));
    }

    /// Declares a table of [durable records](ControlSide::records).
    pub fn record_table(&mut self, table: RecordTable) {
        self.records.add(table, &mut self.metadata.tables);
    }

    /// Declares a table of durable records whose changes are passed to `observer`.
    pub fn observed_table(&mut self, table: RecordTable, observer: Arc<dyn RecordObserver>) {
        self.record_table(table);
        self.records.observe(table, observer);
    }

    /// Registers the handler of a [built-in class](crate::builtin_class), which other nodes then call on this
    /// node's local worker.
    pub fn class<C: JobClass>(&mut self, handler: impl JobHandler<C>) {
        self.node.class::<C>(handler);
    }

    /// Serves each stream that a worker opens with `opening` as its first frame.
    pub fn worker_stream(
        &mut self,
        opening: Opening,
        serve: impl Fn(&Link, Stream) -> BoxFuture<'static, ()> + Send + Sync + 'static,
    ) {
        self.control.worker_streams.push((opening, Box::new(serve)));
    }

    /// Passes each stream that a worker or a control node opens to the service `name` to `serve`, which must spawn
    /// its work.
    pub fn service_stream(
        &mut self,
        name: &'static str,
        serve: impl Fn(&Link, Stream) + Send + Sync + 'static,
    ) {
        self.control.service_streams.push((name, Box::new(serve)));
    }

    /// Returns a tracker of the keys that this node owns. See [`ControlSide::owned`].
    pub fn owned<K: Ord>(&self, ring_key: fn(&K) -> NodeId) -> Owned<K> {
        self.control.owned(ring_key)
    }

    /// Spawns a task that runs until the node stops. If it panics, the node shuts down.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.node.spawn.spawn(Box::pin(task));
    }

    /// Adds a service to the node. See [`NodeContext::add`].
    pub fn add(&mut self, service: impl Service) {
        self.node.add(service);
    }

    /// Starts the kernel's tasks, and returns the running node.
    pub async fn run(self) -> Arc<Running> {
        let Self {
            node: mut cx,
            control,
            events,
            mut metadata,
            records,
            ownership,
            advertised,
            lost_workers,
        } = self;
        let (view, formation) = (control.membership.view(), control.formation.clone());
        let start_records = records.finish(&cx, &mut metadata.tables, control.records.clone(), formation);
        let metadata = metadata.into_driver(cx.boot.clone(), &cx.environment, cx.store_writer.clone(), view);
        start_records();
        let (context, strategies) = (cx.discover_context(), std::mem::take(&mut cx.strategies));
        let (discovery_sender, discovery) = watch::channel(Arc::default());
        let (running, forget_requests) = cx.into_node(Some(control), None, discovery, events);
        let node = &running.0;
        // Certificates are checked against the replica, so it opens before any link.
        node.control().state.opened().await;
        node.start_judge();
        node.spawn.spawn(Box::pin(node.clone().enforce_features()));
        if !node.control().releases.has_services() {
            node.spawn.spawn(Box::pin(node.clone().stop_if_services_are_needed()));
        }
        node.spawn.spawn(Box::pin(node.control().releases.clone().record_members()));
        node.spawn.spawn(Box::pin(node.control().releases.clone().follow_services()));
        node.spawn.spawn(Box::pin(node.control().releases.clone().expire_joining()));
        node.spawn.spawn(Box::pin(node.clone().follow_secrets()));
        background::publish_locations(node);
        node.spawn.spawn(Box::pin(metadata.run()));
        background::open(node);
        let addresses = background::track_addresses(node, advertised);
        PeerDiscovery { strategies, context, addresses, lost_workers, discovery_sender }.start(node);
        ownership.start(node);
        node.spawn.spawn(Box::pin(background::alert_awaited_workers(node.clone())));
        node.spawn.spawn(Box::pin(background::forget_workers(node.clone(), forget_requests)));
        let ControlSide { certificates, service, .. } = node.control();
        node.spawn.spawn(Box::pin(Issuer::new(certificates.clone(), service.clone()).run()));
        node.spawn.spawn(Box::pin(certificates.clone().reconcile_revocations()));
        node.spawn.spawn(Box::pin(certificates.clone().record_uses()));
        node.spawn
            .spawn(Box::pin(certificates.clone().record_earlier_lifetimes(node.control().releases.clone())));
        running
    }
}

/// Starts failure detection and gossip, with the roster from before the last stop.
fn start_membership(
    node: &NodeContext,
    options: &ControlOptions,
    addresses: AddressList,
    gossip: Gossip,
) -> Result<MembershipHandle, StartError> {
    let stored = cluster::stored_roster(node.environment.store.as_ref())?;
    let (boot, weight, zone) = (node.boot.clone(), options.weight, options.zone.clone());
    let local = LocalMember { boot, addresses, weight, zone, stored };
    let seed = node.environment.entropy.bits64();
    let core = Membership::new(node.config.membership.clone(), local, seed, Instant::now().into_std())?;
    let (membership, driver) = drive(core, gossip);
    node.spawn.spawn(Box::pin(driver));
    Ok(membership)
}

/// Starts the control service of the job layer.
fn start_service(
    node: &NodeContext,
    mut handlers: EventHandlers,
    ownership: &Ownership,
    directory: Arc<Locations>,
) -> ControlService {
    handlers.set_observer(node.environment.observer.clone());
    let settings = ControlConfig {
        boot: node.boot.clone(),
        config: node.config.jobs.clone(),
        shards: node.environment.cores.get(),
        handlers,
        owners: ownership.owners(),
        directory,
        spawn: node.spawn.clone(),
    };
    let service = ControlService::start_traced(settings, node.tracer.clone());

    let me = node.boot.node.clone();
    let announced = node.links.release_lookup();
    service.set_release_lookup(move |worker, generation| match *worker == me {
        true => Some(Release::CURRENT),
        false => announced(worker, generation),
    });
    service
}
