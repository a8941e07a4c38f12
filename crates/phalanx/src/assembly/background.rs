//! Starts a control node's background tasks. They track worker ownership, hosted and missing workers, jobs,
//! data sets and advertised addresses.

use std::sync::Arc;

use phalanx_base::{AddressList, NodeId};
use phalanx_jobs::{ControlService, Spawn, Work};
use phalanx_membership::MemberEvent;
use phalanx_membership::driver::{Events, MembershipHandle};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use crate::data::{DataSets, RepairDriver};
use crate::event::event_log::EventLog;
use crate::event::events::record_control;
use crate::jobs::{Jobs, SupervisorContext};
use crate::link::advertised::{AddressContext, AdvertisedAddresses};
use crate::link::gossip::Gossip;
use crate::link::links::SharedLinks;
use crate::peering::node::Node;
use crate::peering::retired_secrets::follow_secrets;
use crate::runtime::environment::Environment;
use crate::runtime::stored;
use crate::shared::certificates::{CertificateRegistry, Certificates, Issuer};
use crate::shared::cluster::{self, Ownership};
use crate::shared::formation::{Formation, FormationTracker};
use crate::shared::hosted::HostedChanges;
use crate::shared::labels::{LabelChanges, LabelReconciler, LabelTable};
use crate::shared::locations::{LocationPublisher, Locations};
use crate::shared::metadata::MetadataHandle;
use crate::shared::missing::{Missing, MissingContext, MissingTable};
use crate::shared::sync_state::SyncState;

/// The handles that most of a control node's background tasks need. Its methods start those tasks.
pub(super) struct BackgroundTasks {
    pub(super) node: Arc<Node>,
    pub(super) environment: Environment,
    pub(super) membership: MembershipHandle,
    pub(super) service: ControlService,
    pub(super) metadata: MetadataHandle,
}

impl BackgroundTasks {
    /// Spawns a task that runs until the node stops.
    pub(super) fn start(&self, work: Work) {
        self.node.spawn.spawn(work);
    }

    /// Starts accepting links, links the node to its local worker, and starts measuring resource usage.
    pub(super) fn open(&self) {
        self.start(Box::pin(self.node.clone().accept_links()));
        self.start(Box::pin(self.node.clone().link_to_itself()));
        self.node.start_meter(self.environment.meter.clone());
        self.end_when_expelled();
    }

    /// Starts recording membership and worker changes in the event log.
    pub(super) fn record_events(&self, log: EventLog) {
        let (members, workers) = (self.membership.subscribe(), self.service.subscribe());
        self.start(Box::pin(record_control(log, members, workers)));
    }

    /// Starts the task that handles rotations of the cluster's secret.
    pub(super) fn follow_secrets(&self, log: EventLog) {
        let (endpoint, notices) = (self.node.endpoint.clone(), self.node.notices.clone());
        self.start(Box::pin(follow_secrets(endpoint, notices, log)));
    }

    /// Collects the handles that the job supervisor needs.
    pub(super) fn supervisor_context(
        &self,
        ownership: watch::Receiver<Ownership>,
        log: EventLog,
        data: DataSets,
    ) -> SupervisorContext {
        SupervisorContext {
            service: self.service.clone(),
            ownership,
            view: self.membership.view(),
            log,
            entropy: self.environment.entropy.clone(),
            data,
        }
    }

    /// Starts the background tasks that publish which workers this node hosts and that apply those workers'
    /// stored labels. Must be called before the node accepts links.
    pub(super) fn follow_hosted(&self, stored_labels: Arc<LabelChanges>) -> LabelTable {
        let (service, metadata, links) = (&self.service, &self.metadata, &self.node.links);
        let label_store = LabelTable::new(metadata.clone());
        let location_publisher = LocationPublisher::new(metadata.clone(), service.clone(), links.clone());
        let label_applier = LabelReconciler::new(label_store.clone(), service.clone(), stored_labels);
        self.start(Box::pin(location_publisher.run()));
        self.start(Box::pin(follow_time(links.clone(), metadata.sync_state())));
        self.start(Box::pin(label_applier.run()));
        label_store
    }

    /// Starts a task that stops the node if an operator removes it from the cluster. Its workers then fail
    /// over, and the node must be restarted to rejoin.
    fn end_when_expelled(&self) {
        self.start(Box::pin(end_when_expelled(self.membership.subscribe(), self.node.clone())));
    }

    /// Starts keeping the node's advertised addresses up to date, and returns a watch on them.
    pub(super) fn track_addresses(
        &self,
        advertised: AdvertisedAddresses,
        gossip: Gossip,
    ) -> watch::Receiver<AddressList> {
        let addresses = advertised.subscribe();
        let context = AddressContext {
            gossip,
            links: self.node.links.clone(),
            membership: self.membership.clone(),
            notices: self.node.notices.clone(),
            wall_clock: self.environment.wall_clock.clone(),
        };
        self.start(Box::pin(advertised.follow(context)));
        addresses
    }

    /// Starts the background tasks for worker ownership. They take over this node's share of the workers once
    /// the cluster has formed. They also persist the roster, and whether the cluster has formed.
    pub(super) fn start_ownership(
        &self,
        forming: FormationTracker,
        expected_controls: usize,
        initial_ownership: Ownership,
        gossip: Gossip,
    ) -> (watch::Receiver<Ownership>, watch::Receiver<Formation>) {
        let (owners_sender, ownership) = watch::channel(initial_ownership);
        let (formation_sender, formation) = watch::channel(forming.formation());
        let (view, storing) = (self.membership.view(), self.node.storing.clone());
        self.start(Box::pin(cluster::follow_owners(
            view.clone(),
            self.service.clone(),
            self.node.spawn.clone(),
            owners_sender,
            formation.clone(),
            expected_controls,
            gossip,
        )));
        self.start(Box::pin(cluster::persist_roster(view.clone(), storing.clone())));
        self.start(Box::pin(cluster::follow_formation(
            forming,
            view,
            formation_sender,
            self.membership.clone(),
            storing,
        )));
        (ownership, formation)
    }

    /// Starts the background task that records missing workers. The task stops when `closing` is cancelled,
    /// so it does not record the workers that this node disconnects during shutdown.
    pub(super) fn follow_missing(
        &self,
        context: &SupervisorContext,
        changes: HostedChanges,
        known: Arc<MissingTable>,
        locations: Arc<Locations>,
        closing: CancellationToken,
    ) -> Missing {
        let tracker = MissingContext {
            metadata: self.metadata.clone(),
            service: self.service.clone(),
            changes,
            table: known.clone(),
            locations,
            ownership: context.ownership.clone(),
            view: context.view.clone(),
            wall_clock: self.environment.wall_clock.clone(),
            store_writer: self.node.storing.clone(),
            boot: self.node.boot.clone(),
        };
        // An unreadable record is treated as absent.
        let remembered = self.environment.store.read(stored::HOSTED).ok().flatten();
        self.start(Box::pin(tracker.run(remembered, closing)));
        Missing::new(self.metadata.clone(), known)
    }

    /// Starts issuing certificates to invited workers.
    pub(super) fn issue_certificates(&self, cluster: &str, known: Arc<CertificateRegistry>) -> Certificates {
        let certificates = Certificates::new(cluster, &self.node.endpoint, self.metadata.clone(), known);
        self.start(Box::pin(Issuer::new(certificates.clone(), self.service.clone()).run()));
        certificates
    }

    /// Starts the repair coordinator for this node's share of the data sets.
    pub(super) fn follow_data(&self, data: &DataSets, context: &SupervisorContext) {
        let repair = RepairDriver::new(data.0.clone(), context.ownership.clone(), context.view.clone());
        self.start(Box::pin(repair.run()));
    }

    /// Starts the job supervisor, and the task that drops the workers which operators forget.
    pub(super) fn follow_jobs(
        &self,
        context: SupervisorContext,
        forgotten: mpsc::Receiver<NodeId>,
        missing: Missing,
        certificates: Arc<CertificateRegistry>,
    ) -> Jobs {
        let (jobs, supervisor) = Jobs::new(self.metadata.clone(), context, certificates);
        self.start(Box::pin(supervisor.run()));
        self.start(Box::pin(forget_workers(forgotten, self.service.clone(), jobs.clone(), missing)));
        jobs
    }
}

/// Keeps the link table informed of the offset between this node's clock and that of most control nodes. The
/// table uses the offset to reject a worker whose generation, which is derived from its clock, lies far in
/// the future.
async fn follow_time(links: SharedLinks, mut sync_state: watch::Receiver<SyncState>) {
    loop {
        let minutes = sync_state.borrow_and_update().time_ahead_minutes;
        links.lock().set_time_ahead(minutes * 60_000);
        if sync_state.changed().await.is_err() {
            return;
        }
    }
}

/// Drops this node's state for each worker that an operator has told the cluster to forget, whichever control
/// node received the request.
async fn forget_workers(
    mut workers: mpsc::Receiver<NodeId>,
    service: ControlService,
    jobs: Jobs,
    missing: Missing,
) {
    while let Some(worker) = workers.recv().await {
        let forgotten = service.forget(&worker).await;
        jobs.forget(worker.clone());
        // A control node of an older version does not remove this record itself when it handles the request.
        missing.forget(&worker).await;
        tracing::debug!(%worker, ?forgotten, "an operator forgot a worker");
    }
}

async fn end_when_expelled(mut events: Events, node: Arc<Node>) {
    while let Some(event) = events.next().await {
        if event == MemberEvent::Expelled {
            tracing::error!(node = %node.boot, "this node was removed from the cluster; restart it to rejoin");
            return node.end();
        }
    }
}
