//! Connects the components of a control node and starts its background tasks.
//!
//! `node_setup` builds the node, `peer_discovery` finds the other control nodes, and `background` starts the
//! remaining tasks.

mod background;
mod node_setup;
mod peer_discovery;

use std::sync::Arc;

use phalanx_discovery::Announcement;
use phalanx_jobs::EventHandlers;
use phalanx_membership::ClusterView;
use phalanx_membership::driver::MembershipHandle;
use tokio::sync::watch;

use crate::control::{Control, Handles};
use crate::data::{self, SetCatalog};
use crate::jobs;
use crate::link::advertised::AdvertisedAddresses;
use crate::link::gossip::Gossip;
use crate::peering::node::Running;
use crate::runtime::environment::Environment;
use crate::setup::Base;
use crate::shared::certificates::{self, CertificateRegistry};
use crate::shared::cluster::Ownership;
use crate::shared::formation::FormationTracker;
use crate::shared::hosted::HostedChanges;
use crate::shared::labels::{self, LabelChanges};
use crate::shared::locations::{self, Locations};
use crate::shared::metadata::{self, MetadataHandle};
use crate::shared::missing::{self, MissingTable};
use crate::shared::tables::Tables;
use crate::topics;
use background::BackgroundTasks;
use node_setup::{NodeInputs, NodeOutputs};
use peer_discovery::PeerDiscovery;

/// The components that a control node needs in addition to the [`Base`] that every node has.
pub(crate) struct ControlComponents {
    pub(crate) handlers: EventHandlers,
    pub(crate) gossip: Gossip,
    pub(crate) membership: MembershipHandle,
    pub(crate) announcement: Announcement,
    /// The addresses at which other nodes reach this one.
    pub(crate) advertised: AdvertisedAddresses,
    pub(crate) expected_controls: usize,
    pub(crate) forming: FormationTracker,
    /// Whether workers need their own certificate, because the shared worker credential is rejected.
    pub(crate) refuses_shared_key: bool,
}

/// In-memory mirrors of replicated metadata tables, for code that must read them synchronously.
struct TableMirrors {
    locations: Arc<Locations>,
    labels: Arc<LabelChanges>,
    missing: Arc<MissingTable>,
    sets: Arc<SetCatalog>,
    certificates: Arc<CertificateRegistry>,
}

impl TableMirrors {
    fn new(environment: &Environment, refuses_shared_key: bool) -> Self {
        Self {
            locations: locations::directory(),
            labels: Arc::default(),
            missing: Arc::default(),
            sets: SetCatalog::new(),
            certificates: CertificateRegistry::new(environment.wall_clock.clone(), refuses_shared_key),
        }
    }

    /// Collects the inputs from which the node is built.
    fn node_inputs(
        &self,
        handlers: EventHandlers,
        gossip: Gossip,
        metadata: MetadataHandle,
        initial: &Ownership,
        view: watch::Receiver<Arc<ClusterView>>,
    ) -> NodeInputs {
        NodeInputs {
            handlers,
            gossip,
            metadata,
            locations: self.locations.clone(),
            sets: self.sets.clone(),
            certificates: self.certificates.clone(),
            owners: initial.owners(),
            view,
        }
    }

    /// Declares all metadata tables of a control node, and attaches each mirror to its table.
    fn tables(&self) -> Tables {
        let job_tables = jobs::TABLES.into_iter().fold(Tables::default(), Tables::with);
        job_tables
            .with(topics::RULES)
            .with_mirror(locations::TABLE, self.locations.clone())
            .with_mirror(labels::TABLE, self.labels.clone())
            .with_mirror(missing::TABLE, self.missing.clone())
            .with_mirror(data::POLICIES, self.sets.policies_mirror())
            .with_mirror(data::REPLICA_SETS, self.sets.replica_sets_mirror())
            .with_mirror(certificates::TABLE, self.certificates.clone())
    }
}

impl ControlComponents {
    /// Connects the components, starts their tasks, and returns the running control node.
    pub(crate) fn assemble(self, mut base: Base) -> Control {
        let Self { handlers, gossip, membership, announcement, advertised, forming, .. } = self;
        let initial = Ownership::empty(&membership.view().borrow());
        let cluster = Arc::new((base.cluster.clone(), base.cluster_id));
        let (context, strategies) = (base.discover_context(), std::mem::take(&mut base.strategies));
        let (environment, metrics) = (base.environment.clone(), base.metrics.clone());
        let mirrors = TableMirrors::new(&environment, self.refuses_shared_key);
        let (metadata, metadata_task) = metadata::start(&base, membership.view(), mirrors.tables());
        let view = membership.view();
        let inputs = mirrors.node_inputs(handlers, gossip.clone(), metadata.clone(), &initial, view);
        let (node, outputs) = inputs.build(base);
        let NodeOutputs { log, service, operators, topics, data, forgotten, lost_workers } = outputs;
        let background = BackgroundTasks { node, environment, membership, service, metadata };
        background.record_events(log.clone());
        background.follow_secrets(log.clone());
        let label_store = background.follow_hosted(mirrors.labels);
        let hosted = HostedChanges::new(background.service.clone());
        background.start(Box::pin(metadata_task.run()));
        background.open();
        let addresses = background.track_addresses(advertised, gossip.clone());
        let peer_discovery = PeerDiscovery { strategies, context, announcement, addresses, lost_workers };
        let (discovery, shutdown) =
            peer_discovery.start(&background.node, &background.environment, &background.membership);
        let (ownership, formation) =
            background.start_ownership(forming, self.expected_controls, initial, gossip);
        topics.set_formation(formation.clone());
        let supervision = background.supervisor_context(ownership.clone(), log.clone(), data.clone());
        background.follow_data(&data, &supervision);
        let (locations, closing) = (mirrors.locations, shutdown.stop_dialling.clone());
        let missing =
            background.follow_missing(&supervision, hosted, mirrors.missing, locations.clone(), closing);
        let registry = mirrors.certificates;
        let jobs = background.follow_jobs(supervision, forgotten, missing.clone(), registry.clone());
        let certificates = background.issue_certificates(&cluster.0, registry);
        let BackgroundTasks { node, environment, membership, service, metadata } = background;
        let handles = Handles {
            service,
            membership,
            ownership,
            resolver: environment.resolver,
            entropy: environment.entropy,
            formation,
            discovery,
            log,
            operators,
            shutdown: Arc::new(shutdown),
            jobs,
            label_store,
            locations,
            missing,
            topics,
            data,
            certificates,
            metadata,
            cluster,
        };
        let control = Control { node: Arc::new(Running(node)), handles: Arc::new(handles) };
        control.metrics().serve(&metrics);
        control
    }
}
