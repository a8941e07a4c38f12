//! What a control node sees to for as long as it lives: its share of the workers, whom it hosts, who is missing, the jobs, and where
//! others reach it.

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

/// What most of this work needs. Each method starts a part of it.
pub(super) struct Upkeep {
    pub(super) node: Arc<Node>,
    pub(super) environment: Environment,
    pub(super) membership: MembershipHandle,
    pub(super) service: ControlService,
    pub(super) metadata: MetadataHandle,
}

impl Upkeep {
    /// Starts something that goes on until the node stops.
    pub(super) fn start(&self, work: Work) {
        self.node.spawn.spawn(work);
    }

    /// Lets links come, that to the node's own worker among them, and looks how full the machine is.
    pub(super) fn open(&self) {
        self.start(Box::pin(self.node.clone().accept_links()));
        self.start(Box::pin(self.node.clone().link_to_itself()));
        self.node.start_meter(self.environment.meter.clone());
        self.end_when_expelled();
    }

    /// Writes down what happens at this node.
    pub(super) fn record_events(&self, log: EventLog) {
        let (members, workers) = (self.membership.subscribe(), self.service.subscribe());
        self.start(Box::pin(record_control(log, members, workers)));
    }

    /// Sees to what follows when the cluster changes its secret.
    pub(super) fn follow_secrets(&self, log: EventLog) {
        let (endpoint, notices) = (self.node.endpoint.clone(), self.node.notices.clone());
        self.start(Box::pin(follow_secrets(endpoint, notices, log)));
    }

    /// What supervising needs of this node.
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

    /// Writes down whom this node hosts, and labels them: from before its first link on.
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

    /// Ends a node that an operator has removed from the cluster: its workers look for their next owner, and the node must be
    /// started anew to come back.
    fn end_when_expelled(&self) {
        self.start(Box::pin(end_when_expelled(self.membership.subscribe(), self.node.clone())));
    }

    /// Keeps right what the node tells of where it is reached.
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

    /// Takes the node's share of the workers once the cluster has formed, and keeps what a restart needs.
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

    /// Writes down which workers are missing, until the node closes its links: those whose links it ends itself are not.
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
        // What cannot be read is as good as nothing.
        let remembered = self.environment.store.read(stored::HOSTED).ok().flatten();
        self.start(Box::pin(keeping.run(remembered, closes)));
        Missing::new(self.metadata.clone(), known)
    }

    /// Gives workers that were invited their passports.
    pub(super) fn issue_passports(&self, cluster: &str, known: Arc<KnownPassports>) -> Passports {
        let passports = Passports::new(cluster, &self.node.endpoint, self.metadata.clone(), known);
        self.start(Box::pin(Issuing::new(passports.clone(), self.service.clone()).run()));
        passports
    }

    /// Keeps this node's share of the sets of data.
    pub(super) fn follow_data(&self, data: &DataSets, around: &Surroundings) {
        let keeping = Keeping::new(data.0.clone(), around.ownership.clone(), around.view.clone());
        self.start(Box::pin(keeping.run()));
    }

    /// Keeps jobs at their numbers, and lets go of workers that operators give up.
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

/// Judges the boots of workers by the time on which most control nodes agree.
async fn follow_time(links: SharedLinks, mut knowledge: watch::Receiver<Knowledge>) {
    loop {
        let minutes = knowledge.borrow_and_update().time_ahead_minutes;
        links.lock().set_time_ahead(minutes * 60_000);
        if knowledge.changed().await.is_err() {
            return;
        }
    }
}

/// Carries out what operators at other control nodes wish.
async fn forget_workers(
    mut workers: mpsc::Receiver<NodeId>,
    service: ControlService,
    jobs: Jobs,
    missing: Missing,
) {
    while let Some(worker) = workers.recv().await {
        let forgotten = service.forget(&worker).await;
        jobs.forget(worker.clone());
        // Where a control node of an earlier version was asked, the others do this.
        missing.forget(&worker).await;
        tracing::debug!(%worker, ?forgotten, "an operator says that a worker will not come back");
    }
}

async fn end_when_expelled(mut events: Events, node: Arc<Node>) {
    while let Some(event) = events.next().await {
        if event == MemberEvent::Expelled {
            tracing::error!(node = %node.boot, "this node was removed from the cluster: start it anew to come back");
            return node.end();
        }
    }
}
