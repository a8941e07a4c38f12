//! The record of the control nodes' releases, and of the features that the cluster uses.
//!
//! A feature is *available* once every member has it, whether that member is up or not. Its first use is recorded before
//! it takes effect. From then on the feature is *in use*, and the cluster refuses control nodes that lack it.
//!
//! Each fact has a key of its own, and every node that writes it writes the same value. So a merge or a restore keeps the
//! features of both sides, and reports no conflict.
//!
//! The record also shows which nodes were built without the [`services`].

mod services;

use std::sync::Arc;
use std::time::Duration;

use phalanx_base::release::{Feature, Release};
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_base::{Boot, Generation, NodeId};
use phalanx_consensus::StateStatus;
use phalanx_consensus::internal::Consensus;
use phalanx_membership::{ClusterView, Liveness};
use tokio::sync::watch;
use tokio::time::sleep;

pub use self::services::WorkAdmission;
use super::records::{RecordError, RecordTable, Records, Write};

/// The [`Capabilities`] of each member, by its name.
const MEMBERS: RecordTable = RecordTable::new("node-releases");

/// The first release that has each feature in use, by the feature's name.
const FEATURES: RecordTable = RecordTable::new("used-features");

/// The first byte of a value in either table. A later format may only append to the release that follows, because older
/// nodes must be able to read it.
const FORMAT: u8 = 1;

/// The minimum interval between a node's writes of the members' releases.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);

/// The number of announcements at which a node forgets those of former members. It exceeds the size of any roster.
const ANNOUNCED_MAX: usize = 1_024;

fn encode(release: Release) -> Vec<u8> {
    postcard::to_vec(&(FORMAT, release)).expect("numbers always encode")
}

fn decode(value: &[u8]) -> Option<Release> {
    postcard::from_bytes::<(u8, Release)>(value).ok().map(|(_, release)| release)
}

/// The byte that follows the release of a member without the services.
const NO_SERVICES: u8 = 1;

/// A control node's release, and whether it was built with the services.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Capabilities {
    pub(crate) release: Release,
    pub(crate) has_services: bool,
}

impl Capabilities {
    fn encode(self) -> Vec<u8> {
        let mut value = encode(self.release);
        if !self.has_services {
            value.push(NO_SERVICES);
        }
        value
    }

    fn decode(value: &[u8]) -> Option<Self> {
        let ((_, release), rest) = postcard::take_from_bytes::<(u8, Release)>(value).ok()?;
        Some(Self { release, has_services: rest.first() != Some(&NO_SERVICES) })
    }
}

/// Returns the feature that an entry of the cluster state records as in use, if it is such an entry.
#[must_use]
pub fn recorded_feature(key: &str, value: &[u8]) -> Option<Feature> {
    let name = FEATURES.name_in(key)?;
    Some(Feature::recorded(name, decode(value)?))
}

/// The reason why a feature is not available.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FeatureError {
    /// A member's release lacks the feature.
    #[error(
        "the control node {node} has version {release}, which is too old for {feature}; upgrade it to {} or later, or \
         run `phalanx remove {node}`",
        feature.since()
    )]
    #[expect(missing_docs, reason = "the message describes the fields")]
    TooOld { node: NodeId, release: Release, feature: Feature },
    /// A member has been down since before releases were recorded.
    #[error(
        "the control node {node} is down, and may be too old for {feature}; start it with version {} or later, or run \
         `phalanx remove {node}`",
        feature.since()
    )]
    #[expect(missing_docs, reason = "the message describes the fields")]
    Down { node: NodeId, feature: Feature },
    /// A live member has not reported its release yet. The error is temporary.
    #[error(
        "the control node {node} has not connected yet, and may be too old for {feature}; see `phalanx status`"
    )]
    #[expect(missing_docs, reason = "the message describes the fields")]
    Joining { node: NodeId, feature: Feature },
    /// A member was built without the services.
    #[error(
        "the control node {node} was built without services, so the cluster cannot run batches, jobs or data sets; build it \
         with the crate `phalanx` instead of `phalanx-core`, or run `phalanx remove {node}` if it is gone for good"
    )]
    #[expect(missing_docs, reason = "the message describes the field")]
    NoServices { node: NodeId },
    /// The first use could not be recorded.
    #[error(transparent)]
    Record(#[from] RecordError),
}

/// A control node that must have a feature before the cluster may use it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberRelease {
    /// The node's name.
    pub node: NodeId,
    /// The release with which the node was last seen, if any node of 0.1.16 or later has seen it.
    pub release: Option<Release>,
    /// False if the node is known to have been built without the services.
    pub has_services: bool,
    /// Whether the node is alive.
    pub is_alive: bool,
}

/// The capabilities that another control node has announced in its latest handshake with this one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Announced {
    generation: Generation,
    capabilities: Capabilities,
    /// Whether the record has had these capabilities since. If it differs now, another node has met a later process.
    is_recorded: bool,
}

/// A control node's access to the record of releases. Cheap to clone. Its futures run on any executor.
#[derive(Clone)]
pub struct Releases(Arc<Inner>);

phalanx_base::opaque_debug!(Releases);

struct Inner {
    own: Capabilities,
    records: Records,
    consensus: Consensus,
    state: watch::Receiver<StateStatus>,
    view: watch::Receiver<Arc<ClusterView>>,
    announced: watch::Sender<SortedMap<NodeId, Announced>>,
    without_services: watch::Sender<SortedSet<NodeId>>,
    /// The prefixes of the keys that hold work for the services.
    service_work: &'static [&'static str],
}

/// The watches on everything from which the members and their capabilities follow.
struct Inputs {
    records: watch::Receiver<u64>,
    state: watch::Receiver<StateStatus>,
    view: watch::Receiver<Arc<ClusterView>>,
    announced: watch::Receiver<SortedMap<NodeId, Announced>>,
}

impl Inputs {
    /// Waits for a change. Returns false if the node has stopped.
    async fn changed(&mut self) -> bool {
        tokio::select! {
            biased;
            changed = self.records.changed() => changed.is_ok(),
            Ok(()) = self.state.changed() => true,
            Ok(()) = self.view.changed() => true,
            Ok(()) = self.announced.changed() => true,
        }
    }
}

impl Releases {
    pub(crate) fn new(
        own: Capabilities,
        records: Records,
        consensus: Consensus,
        view: watch::Receiver<Arc<ClusterView>>,
        service_work: &'static [&'static str],
    ) -> Self {
        Self(Arc::new(Inner {
            own,
            records,
            state: consensus.status_changes(),
            consensus,
            view,
            announced: watch::Sender::default(),
            without_services: watch::Sender::default(),
            service_work,
        }))
    }

    /// Returns this node's release.
    pub(crate) fn own(&self) -> Release {
        self.0.own.release
    }

    /// Returns whether this node runs the services.
    pub(crate) fn has_services(&self) -> bool {
        self.0.own.has_services
    }

    fn inputs(&self) -> Inputs {
        Inputs {
            records: self.0.records.changes(),
            state: self.0.state.clone(),
            view: self.0.view.clone(),
            announced: self.0.announced.subscribe(),
        }
    }

    /// Returns the newest of the features that the local replica records as in use.
    #[must_use]
    pub fn newest_in_use(&self) -> Option<Feature> {
        let newest = self.recorded_features().max_by_key(Feature::since)?;
        if self.is_unconfirmed() { None } else { Some(newest) }
    }

    fn recorded_features(&self) -> impl Iterator<Item = Feature> {
        let recorded = self.0.records.list(FEATURES).into_iter();
        recorded.filter_map(|(name, it)| Some(Feature::recorded(name, decode(&it.value)?)))
    }

    /// Returns whether the record has no members yet. Its features then come from a snapshot, which an older node may have
    /// restored into a cluster that lacks them.
    fn is_unconfirmed(&self) -> bool {
        self.0.records.list(MEMBERS).is_empty()
    }

    /// Returns the oldest release with which a control node can take part in the cluster.
    #[must_use]
    pub fn minimum(&self) -> Release {
        // Versions 0.1.14 and 0.1.15 store their one requirement as the first epoch, and enforce only that.
        let by_format = if self.0.state.borrow().has_epochs { Release::V0_1_14 } else { Release::V0_1_13 };
        self.newest_in_use().map_or(by_format, |feature| feature.since().max(by_format))
    }

    /// Returns the oldest release that a member is known to have, not counting those that are refused.
    pub(crate) fn oldest(&self) -> Release {
        let oldest = self.members().into_iter().filter_map(|member| member.release).min();
        oldest.unwrap_or(self.own()).max(self.minimum())
    }

    /// Returns whether the cluster already refuses the control nodes that lack `feature`.
    #[must_use]
    pub fn is_in_use(&self, feature: &Feature) -> bool {
        feature.is_in(self.minimum())
    }

    /// Checks with the local replica that `feature` is available. Records nothing.
    ///
    /// # Errors
    /// Returns [`FeatureError`] if a member lacks the feature, or may lack it.
    pub fn check(&self, feature: &Feature) -> Result<(), FeatureError> {
        if self.is_in_use(feature) {
            return Ok(());
        }

        let mut down = None;
        let mut joining = None;
        for MemberRelease { node, release, is_alive, .. } in self.members() {
            let feature = feature.clone();
            match release {
                Some(release) if feature.is_in(release) => {}
                Some(release) => return Err(FeatureError::TooOld { node, release, feature }),
                None if is_alive => joining = Some(FeatureError::Joining { node, feature }),
                None => down = Some(FeatureError::Down { node, feature }),
            }
        }
        joining.or(down).map_or(Ok(()), Err)
    }

    /// Records that `feature` is in use. Call this after all other checks, just before the write that uses the feature.
    ///
    /// # Errors
    /// Returns [`FeatureError`] if the feature is not available, or its use cannot be recorded.
    pub async fn enable(&self, feature: &Feature) -> Result<(), FeatureError> {
        self.record_use(feature, || self.check(feature)).await
    }

    /// Records that `feature` is in use, because a node before 0.1.16 has stored work that needs it. A member that is down
    /// with an unknown release does not delay that, since it could not return without the feature anyway.
    ///
    /// # Errors
    /// Returns [`FeatureError`] if a member is known to lack the feature, or its use cannot be recorded.
    pub async fn adopt(&self, feature: &Feature) -> Result<(), FeatureError> {
        let check = || match self.check(feature) {
            Err(FeatureError::Down { .. }) => Ok(()),
            checked => checked,
        };
        self.record_use(feature, check).await
    }

    async fn record_use(
        &self,
        feature: &Feature,
        check: impl Fn() -> Result<(), FeatureError>,
    ) -> Result<(), FeatureError> {
        if self.is_in_use(feature) {
            return Ok(());
        }

        // An older node that joins during this write is refused as soon as its peers have the record.
        let prepare = || {
            check()?;
            Ok((self.corrections().put(FEATURES, feature.name(), encode(feature.since())), ()))
        };
        Box::pin(self.0.records.update(prepare)).await
    }

    /// Returns the members with their releases, sorted by name.
    #[must_use]
    pub fn members(&self) -> Vec<MemberRelease> {
        let view = self.0.view.borrow().clone();
        let names = member_names(&view, &self.0.state.borrow());

        let describe = |node: NodeId| {
            let is_alive = view.is_alive(&node);
            let announced = self.announced(&view, &node).map(|it| it.capabilities);
            let recorded = self.recorded_capabilities(&node);

            // The record lags behind a node that has just restarted with another release.
            let known = if is_alive { announced.or(recorded) } else { recorded.or(announced) };
            let has_services = known.is_none_or(|it| it.has_services);
            MemberRelease { node, release: known.map(|it| it.release), has_services, is_alive }
        };
        names.into_iter().map(describe).collect()
    }

    /// Notes the capabilities with which a control node has connected, even if it is refused. Returns false if this process of
    /// the node has connected before.
    pub(crate) fn note(&self, peer: &Boot, capabilities: Capabilities) -> bool {
        let view = self.0.view.borrow().clone();
        self.0.announced.send_if_modified(|all| {
            if all.len() >= ANNOUNCED_MAX {
                all.retain(|node, _| view.member(node).is_some());
            }

            let is_new = all.get(&peer.node).is_none_or(|known| known.generation != peer.generation);
            if is_new {
                let announced = Announced { generation: peer.generation, capabilities, is_recorded: false };
                all.insert(peer.node.clone(), announced);
            }
            is_new
        })
    }

    /// Returns the release that `node` has announced to this node, unless it is known to have restarted since.
    fn announced(&self, view: &ClusterView, node: &NodeId) -> Option<Announced> {
        if *node == view.local.node {
            // This node knows its own release best, and so corrects the record at any time.
            return Some(Announced {
                generation: view.local.generation,
                capabilities: self.0.own,
                is_recorded: false,
            });
        }

        let announced = *self.0.announced.borrow().get(node)?;
        let has_restarted = view.member(node).is_some_and(|it| it.boot.generation > announced.generation);
        if has_restarted { None } else { Some(announced) }
    }

    fn recorded_capabilities(&self, node: &NodeId) -> Option<Capabilities> {
        Capabilities::decode(&self.0.records.get(MEMBERS, node.as_str())?.value)
    }

    /// Keeps the members' releases in the record up to date, until the node stops.
    pub(crate) async fn record_members(self) {
        let mut inputs = self.inputs();
        loop {
            // A write without a leader would fail, or would create the state of a cluster that has no use for it.
            let has_leader = inputs.state.borrow_and_update().leader.is_some();
            if has_leader && !self.corrections().is_empty() {
                let prepare = || Ok::<_, RecordError>((self.corrections(), ()));
                if let Err(error) = self.0.records.update(prepare).await {
                    tracing::debug!(%error, "cannot record the releases of the control nodes; retrying");
                }

                // The pause also limits the writes of nodes that disagree on who the members are.
                sleep(WRITE_INTERVAL).await;
                continue;
            }

            if !inputs.changed().await {
                return;
            }
        }
    }

    /// Returns the write that adds this node's knowledge to the record. The first such write drops the features that a
    /// member lacks, and the leader's drops the former members.
    fn corrections(&self) -> Write {
        let view = self.0.view.borrow().clone();
        let members = member_names(&view, &self.0.state.borrow());
        self.mark_recorded();

        let mut write = Write::new();
        for node in &members {
            let Some(announced) = self.announced(&view, node) else { continue };
            let is_needed = match self.recorded_capabilities(node) {
                Some(recorded) => recorded != announced.capabilities && !announced.is_recorded,
                None => true,
            };
            if is_needed {
                write = write.put(MEMBERS, node.as_str(), announced.capabilities.encode());
            }
        }

        if self.is_unconfirmed() {
            for feature in self.recorded_features() {
                if matches!(self.check(&feature), Err(FeatureError::TooOld { .. })) {
                    write = write.delete(FEATURES, feature.name());
                }
            }
        }

        if self.0.state.borrow().leader.as_ref() == Some(&view.local.node) {
            for (name, _) in self.0.records.list(MEMBERS) {
                if !members.iter().any(|node| node.as_str() == name) {
                    write = write.delete(MEMBERS, &name);
                }
            }
        }
        write
    }

    /// Marks the announcements that the record agrees with.
    fn mark_recorded(&self) {
        self.0.announced.send_if_modified(|all| {
            for (node, announced) in all.iter_mut() {
                announced.is_recorded |= self.recorded_capabilities(node) == Some(announced.capabilities);
            }
            false
        });
    }
}

/// Returns the control nodes that the cluster expects to run or to return.
///
/// A node that has left gracefully counts for as long as it is in the Raft group, as a stopped voter does. A node
/// that the roster has dropped counts only as a voter of a strict cluster, which keeps its vote until it is removed.
fn member_names(view: &ClusterView, state: &StateStatus) -> SortedSet<NodeId> {
    let mut names = SortedSet::new();
    for member in view.members.iter().filter(|member| member.liveness != Liveness::Left) {
        names.insert(member.boot.node.clone());
    }

    for member in &state.members {
        if view.member(&member.node).is_some() || (state.is_strict && member.is_voter) {
            names.insert(member.node.clone());
        }
    }
    names
}

#[cfg(test)]
mod tests;
