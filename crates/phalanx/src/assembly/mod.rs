//! Connects the components of a control node and starts its background tasks.
//!
//! `node_setup` builds the node, `peer_discovery` finds the other control nodes, and `background` starts the
//! remaining tasks.

mod finding;
mod joining;
mod upkeep;

use std::sync::Arc;

use phalanx_discovery::Announcement;
use phalanx_jobs::EventHandlers;
use phalanx_membership::ClusterView;
use phalanx_membership::driver::MembershipHandle;
use tokio::sync::watch;

use crate::control::{Control, Handles};
use crate::data::{self, KnownSets};
use crate::jobs;
use crate::link::gossip::Gossip;
use crate::link::whereabouts::Whereabouts;
use crate::peering::node::Running;
use crate::runtime::environment::Environment;
use crate::setup::Base;
use crate::shared::cluster::Ownership;
use crate::shared::formation::Forming;
use crate::shared::hosted::HostedChanges;
use crate::shared::labelling::{self, Written};
use crate::shared::locations::{self, Locations};
use crate::shared::metadata::{self, MetadataHandle};
use crate::shared::missing::{self, Known};
use crate::shared::passports::{self, KnownPassports};
use crate::shared::tables::Tables;
use crate::topics;
use finding::Finding;
use joining::{Joining, Outlets};
use upkeep::Upkeep;

/// The components that a control node needs in addition to the [`Base`] that every node has.
pub(crate) struct Parts {
    pub(crate) handlers: EventHandlers,
    pub(crate) gossip: Gossip,
    pub(crate) membership: MembershipHandle,
    pub(crate) announcement: Announcement,
    /// The addresses at which other nodes reach this one.
    pub(crate) whereabouts: Whereabouts,
    pub(crate) expected_controls: usize,
    pub(crate) forming: Forming,
    /// Whether workers need their own certificate, because the shared worker credential is rejected.
    pub(crate) refuses_shared_key: bool,
}

/// In-memory mirrors of replicated metadata tables, for code that must read them synchronously.
struct Copies {
    locations: Arc<Locations>,
    labels: Arc<Written>,
    missing: Arc<Known>,
    sets: Arc<KnownSets>,
    passports: Arc<KnownPassports>,
}

impl Copies {
    fn new(environment: &Environment, refuses_shared_key: bool) -> Self {
        Self {
            locations: locations::directory(),
            labels: Arc::default(),
            missing: Arc::default(),
            sets: KnownSets::new(),
            passports: KnownPassports::new(environment.wall_clock.clone(), refuses_shared_key),
        }
    }

    /// Collects the inputs from which the node is built.
    fn joining(
        &self,
        handlers: EventHandlers,
        gossip: Gossip,
        metadata: MetadataHandle,
        nobody: &Ownership,
        view: watch::Receiver<Arc<ClusterView>>,
    ) -> Joining {
        Joining {
            handlers,
            gossip,
            metadata,
            locations: self.locations.clone(),
            sets: self.sets.clone(),
            passports: self.passports.clone(),
            owners: nobody.owners(),
            view,
        }
    }

    /// Declares all metadata tables of a control node, and attaches the mirrors to theirs.
    fn tables(&self) -> Tables {
        let of_jobs = jobs::TABLES.into_iter().fold(Tables::default(), Tables::with);
        of_jobs
            .with(topics::RULES)
            .with_mirror(locations::TABLE, self.locations.clone())
            .with_mirror(labelling::TABLE, self.labels.clone())
            .with_mirror(missing::TABLE, self.missing.clone())
            .with_mirror(data::POLICIES, self.sets.mirror_of_policies())
            .with_mirror(data::PLACES, self.sets.mirror_of_places())
            .with_mirror(passports::TABLE, self.passports.clone())
    }
}

impl Parts {
    /// Connects the components, starts their tasks, and returns the running control node.
    pub(crate) fn assemble(self, mut base: Base) -> Control {
        let Self {
            handlers, gossip, membership, announcement, whereabouts, expected_controls, forming, ..
        } = self;
        let nobody = Ownership::nobody(&membership.view().borrow());
        let cluster = Arc::new((base.cluster.clone(), base.cluster_id));
        let (context, strategies) = (base.discover_context(), std::mem::take(&mut base.strategies));
        let (environment, metrics) = (base.environment.clone(), base.metrics.clone());
        let copies = Copies::new(&environment, self.refuses_shared_key);
        let (metadata, keeper) = metadata::start(&base, membership.view(), copies.tables());
        let joining = copies.joining(handlers, gossip.clone(), metadata.clone(), &nobody, membership.view());
        let (node, outlets) = joining.join(base);
        let Outlets { log, service, operators, topics, data, forgotten, lost_workers } = outlets;
        let upkeep = Upkeep { node, environment, membership, service, metadata };
        upkeep.record_events(log.clone());
        upkeep.follow_secrets(log.clone());
        let labelling = upkeep.follow_hosted(copies.labels);
        let hosted = HostedChanges::new(upkeep.service.clone());
        upkeep.start(Box::pin(keeper.run()));
        upkeep.open();
        let addresses = upkeep.keep_whereabouts(whereabouts, gossip.clone());
        let finding = Finding { strategies, context, announcement, addresses, lost_workers };
        let (discovery, leaving) = finding.start(&upkeep.node, &upkeep.environment, &upkeep.membership);
        let (ownership, formation) = upkeep.own(forming, expected_controls, nobody, gossip);
        topics.set_formation(formation.clone());
        let around = upkeep.surroundings(ownership.clone(), log.clone(), data.clone());
        upkeep.follow_data(&data, &around);
        let (known, locations, closes) = (copies.missing, copies.locations, leaving.dials_no_more.clone());
        let missing = upkeep.follow_missing(&around, hosted, known, locations.clone(), closes);
        let jobs = upkeep.follow_jobs(around, forgotten, missing.clone(), copies.passports.clone());
        let passports = upkeep.issue_passports(&cluster.0, copies.passports);
        let Upkeep { node, environment, membership, service, metadata } = upkeep;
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
            leaving: Arc::new(leaving),
            jobs,
            labelling,
            locations,
            missing,
            topics,
            data,
            passports,
            metadata,
            cluster,
        };
        let control = Control { node: Arc::new(Running(node)), handles: Arc::new(handles) };
        control.metrics().answer(&metrics);
        control
    }
}
