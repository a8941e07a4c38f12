//! Starts a control node's background tasks. They track worker ownership, hosted and missing workers, jobs,
//! data sets and advertised addresses.

use std::sync::Arc;

use phalanx_base::{AddressList, NodeId};
use phalanx_jobs::{ControlService, Spawn, Work};
use phalanx_membership::MemberEvent;
use phalanx_membership::driver::{Events, MembershipHandle};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use crate::data::{DataSets, Keeping};
use crate::event::event_log::EventLog;
use crate::event::events::record_control;
use crate::jobs::{Jobs, Surroundings};
use crate::link::gossip::Gossip;
use crate::link::links::SharedLinks;
use crate::link::whereabouts::{Around, Whereabouts};
use crate::peering::former_secrets::follow_secrets;
use crate::peering::node::Node;
use crate::runtime::environment::Environment;
use crate::runtime::stored;
use crate::shared::cluster::{self, Ownership};
use crate::shared::formation::{Formation, Forming};
use crate::shared::hosted::HostedChanges;
use crate::shared::knowledge::Knowledge;
use crate::shared::labelling::{Applying, Labelling, Written};
use crate::shared::locations::{Locating, Locations};
use crate::shared::metadata::MetadataHandle;
use crate::shared::missing::{Keeping as KeepingMissing, Known, Missing};
use crate::shared::passports::{Issuing, KnownPassports, Passports};

/// The handles that most of a control node's background tasks need. Its methods start those tasks.
pub(super) struct Upkeep {
    pub(super) node: Arc<Node>,
    pub(super) environment: Environment,
    pub(super) membership: MembershipHandle,
    pub(super) service: ControlService,
    pub(super) metadata: MetadataHandle,
}

impl Upkeep {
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
    pub(super) fn surroundings(
        &self,
        ownership: watch::Receiver<Ownership>,
        log: EventLog,
        data: DataSets,
    ) -> Surroundings {
        Surroundings {
            service: self.service.clone(),
            ownership,
            view: self.membership.view(),
            log,
            entropy: self.environment.entropy.clone(),
            data,
        }
    }

    /// Starts publishing which workers this node hosts, and applying their stored labels. Must be called
    /// before the node accepts links.
    pub(super) fn follow_hosted(&self, labels_written: Arc<Written>) -> Labelling {
        let (service, metadata, links) = (&self.service, &self.metadata, &self.node.links);
        let labelling = Labelling::new(metadata.clone());
        let locating = Locating::new(metadata.clone(), service.clone(), links.clone());
        let applying = Applying::new(labelling.clone(), service.clone(), labels_written);
        self.start(Box::pin(locating.run()));
        self.start(Box::pin(follow_time(links.clone(), metadata.knowledge())));
        self.start(Box::pin(applying.run()));
        labelling
    }

    /// Starts a task that stops the node if an operator removes it from the cluster. Its workers then fail
    /// over, and the node must be restarted to rejoin.
    fn end_when_expelled(&self) {
        self.start(Box::pin(end_when_expelled(self.membership.subscribe(), self.node.clone())));
    }

    /// Starts keeping the node's advertised addresses up to date, and returns a watch on them.
    pub(super) fn keep_whereabouts(
        &self,
        whereabouts: Whereabouts,
        gossip: Gossip,
    ) -> watch::Receiver<AddressList> {
        let told = whereabouts.told();
        let around = Around {
            gossip,
            links: self.node.links.clone(),
            membership: self.membership.clone(),
            notices: self.node.notices.clone(),
            wall_clock: self.environment.wall_clock.clone(),
        };
        self.start(Box::pin(whereabouts.follow(around)));
        told
    }

    /// Starts the tasks that take this node's share of the workers once the cluster has formed, and that
    /// persist the roster and formation state.
    pub(super) fn own(
        &self,
        forming: Forming,
        expected_controls: usize,
        nobody: Ownership,
        gossip: Gossip,
    ) -> (watch::Receiver<Ownership>, watch::Receiver<Formation>) {
        let (owners_sender, ownership) = watch::channel(nobody);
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
        self.start(Box::pin(cluster::keep_roster(view.clone(), storing.clone())));
        self.start(Box::pin(cluster::follow_formation(
            forming,
            view,
            formation_sender,
            self.membership.clone(),
            storing,
        )));
        (ownership, formation)
    }

    /// Starts recording missing workers until `closing` is cancelled, so that workers which this node
    /// disconnects during shutdown are not recorded.
    pub(super) fn follow_missing(
        &self,
        around: &Surroundings,
        changes: HostedChanges,
        known: Arc<Known>,
        locations: Arc<Locations>,
        closes: CancellationToken,
    ) -> Missing {
        let keeping = KeepingMissing {
            metadata: self.metadata.clone(),
            service: self.service.clone(),
            changes,
            known: known.clone(),
            locations,
            ownership: around.ownership.clone(),
            view: around.view.clone(),
            wall_clock: self.environment.wall_clock.clone(),
            storing: self.node.storing.clone(),
            boot: self.node.boot.clone(),
        };
        // An unreadable record is treated as absent.
        let remembered = self.environment.store.read(stored::HOSTED).ok().flatten();
        self.start(Box::pin(keeping.run(remembered, closes)));
        Missing::new(self.metadata.clone(), known)
    }

    /// Starts issuing certificates to invited workers.
    pub(super) fn issue_passports(&self, cluster: &str, known: Arc<KnownPassports>) -> Passports {
        let passports = Passports::new(cluster, &self.node.endpoint, self.metadata.clone(), known);
        self.start(Box::pin(Issuing::new(passports.clone(), self.service.clone()).run()));
        passports
    }

    /// Starts the repair coordinator for this node's share of the data sets.
    pub(super) fn follow_data(&self, data: &DataSets, around: &Surroundings) {
        let keeping = Keeping::new(data.0.clone(), around.ownership.clone(), around.view.clone());
        self.start(Box::pin(keeping.run()));
    }

    /// Starts the job supervisor, and the task that drops the workers which operators forget.
    pub(super) fn follow_jobs(
        &self,
        around: Surroundings,
        forgotten: mpsc::Receiver<NodeId>,
        missing: Missing,
        passports: Arc<KnownPassports>,
    ) -> Jobs {
        let (jobs, supervising) = Jobs::new(self.metadata.clone(), around, passports);
        self.start(Box::pin(supervising.run()));
        self.start(Box::pin(forget_workers(forgotten, self.service.clone(), jobs.clone(), missing)));
        jobs
    }
}

/// Keeps the link table informed of the offset to the majority's clock, against which it validates the
/// generations of workers.
async fn follow_time(links: SharedLinks, mut knowledge: watch::Receiver<Knowledge>) {
    loop {
        let minutes = knowledge.borrow_and_update().time_ahead_minutes;
        links.lock().set_time_ahead(minutes * 60_000);
        if knowledge.changed().await.is_err() {
            return;
        }
    }
}

/// Drops the state of each worker that an operator has forgotten at any control node.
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
