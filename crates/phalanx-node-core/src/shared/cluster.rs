//! State derived from membership: worker ownership, the stored roster, and when this node starts to own
//! workers.

use std::sync::Arc;
use std::time::Duration;

use phalanx_base::sorted::SortedMap;
use phalanx_base::{Boot, Generation, NodeId, RosterState};
use phalanx_jobs::{ControlService, Owners, Spawn};
use phalanx_membership::driver::MembershipHandle;
use phalanx_membership::{ClusterView, RosterSnapshot};
use phalanx_placement::Placement;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep};

use super::formation::{Formation, FormationTracker};
use super::owners::PlacedOwners;
use crate::runtime::store::{Store, StoreError};
use crate::runtime::store_writer::StoreWriter;
use crate::runtime::stored;
use crate::runtime::timer::until;

/// How long a node waits for the other control nodes to become active once the cluster has formed. After
/// that, it takes ownership of workers anyway.
const ACTIVATION_DEADLINE: Duration = Duration::from_secs(10);

/// How long after the cluster has formed a node stops waiting for control nodes that are not alive, and
/// starts to own workers. This keeps restarts quick when the cluster has fewer control nodes than were
/// originally expected.
const ACTIVATION_GRACE: Duration = Duration::from_secs(2);

/// The minimum interval between writes of the roster: recent enough for a restart, without loading the disk.
const STORE_INTERVAL: Duration = Duration::from_secs(1);

/// A snapshot of which control node owns each worker, as one control node sees it. Cheap to clone.
#[derive(Clone)]
pub struct Ownership(Arc<PlacedOwners>);

phalanx_base::opaque_debug!(Ownership);

impl Ownership {
    pub(crate) fn empty(view: &ClusterView) -> Self {
        Self(Arc::new(PlacedOwners::new(Placement::default(), view)))
    }

    pub(crate) fn owners(&self) -> Arc<dyn Owners> {
        self.0.clone()
    }

    /// Returns the owners of all ring partitions.
    #[must_use]
    pub fn placement(&self) -> &Placement {
        self.0.placement()
    }

    /// Returns whether this node is the acting owner of `key`, if the nodes in `avoided` are passed over.
    pub(crate) fn is_local(&self, key: &NodeId, avoided: &[NodeId]) -> bool {
        let Some(acting) = self.0.acting(key) else { return false };
        let standbys = acting.standbys.iter().map(|standby| &standby.node);
        let mut candidates =
            std::iter::once(&acting.node).chain(standbys.filter(|node| !self.0.is_down(node)));
        self.0.is_me(candidates.find(|node| !avoided.contains(node)).unwrap_or(&acting.node))
    }

    /// Returns whether this node is leaving the cluster and no longer owns any workers.
    #[doc(hidden)]
    #[must_use]
    pub fn is_leaving(&self) -> bool {
        self.0.is_leaving()
    }

    /// Returns the control node that should host the worker now: the first of its owner and standbys that is
    /// alive.
    #[must_use]
    pub fn acting_owner(&self, worker: &NodeId) -> Option<NodeId> {
        self.0.acting(worker).map(|acting| acting.node)
    }
}

/// Keeps the job layer updated with worker ownership. Placement takes milliseconds to compute, so it is
/// recomputed only when the roster changes, and not on the timing-sensitive threads.
///
/// No node owns workers until the cluster has formed and the expected control nodes are active or have timed
/// out. Otherwise the first node would take all workers and then hand most of them over.
pub(crate) async fn follow_owners(
    (mut view, mut foreign): (
        watch::Receiver<Arc<ClusterView>>,
        watch::Receiver<SortedMap<NodeId, Generation>>,
    ),
    service: ControlService,
    spawn: Arc<dyn Spawn>,
    owners: watch::Sender<Ownership>,
    mut formation: watch::Receiver<Formation>,
    expected_controls: usize,
) {
    let mut formed_at = None;
    let mut may_own = false;
    let mut placement = Placement::default();
    loop {
        let seen = view.borrow_and_update().clone();
        let active = seen.roster.active().filter(|entry| seen.is_alive(&entry.node)).count();
        let formed = formation.borrow_and_update().is_formed();
        let since =
            if formed { formed_at.get_or_insert_with(Instant::now).elapsed() } else { Duration::ZERO };
        let live_are_active = since >= ACTIVATION_GRACE && active >= joining_or_active(&seen).max(1);
        may_own |= formed && (active >= expected_controls || live_are_active || since >= ACTIVATION_DEADLINE);
        let next_check = if since < ACTIVATION_GRACE { ACTIVATION_GRACE } else { ACTIVATION_DEADLINE }
            .saturating_sub(since);
        if may_own && seen.roster.version() != placement.version() {
            let (sender, computed) = oneshot::channel();
            let roster = seen.roster.clone();
            #[cfg(phalanx_planted)]
            let roster = counted_twice(roster, &seen.local.node);
            spawn.spawn_brief(Box::new(move || drop(sender.send(Placement::with_heirs(&roster)))));
            match computed.await {
                Ok(new) => placement = new,
                Err(_) => return,
            }
        }
        let mut placed = PlacedOwners::new(placement.clone(), &seen);
        placed.exclude(&foreign.borrow_and_update(), &seen);
        let ownership = Ownership(Arc::new(placed));
        service.set_owners(ownership.owners()).await;
        owners.send_replace(ownership);
        tokio::select! {
            biased;
            changed = view.changed() => if changed.is_err() {
                return;
            },
            Ok(()) = foreign.changed() => {}
            // Formation does not change once the cluster has formed.
            Ok(()) = formation.changed(), if !formed => {}
            () = sleep(next_check), if formed && !may_own => {}
        }
    }
}

/// Returns the number of live control nodes that are active or joining. Once `ACTIVATION_GRACE` has passed,
/// this node waits only until those nodes are active, even if more control nodes are expected.
fn joining_or_active(view: &ClusterView) -> usize {
    let is_counted = |state| matches!(state, RosterState::Joining | RosterState::Active);
    view.roster.entries().iter().filter(|entry| is_counted(entry.state) && view.is_alive(&entry.node)).count()
}

/// Returns the name and generation of each control node in the cluster, and the names of those that are
/// alive. Nodes that have left are excluded, so that the others take over their records.
pub fn control_nodes(view: &ClusterView) -> (Vec<Boot>, Vec<NodeId>) {
    let has_left = |node: &NodeId| {
        let entry = view.roster.entries().iter().find(|entry| entry.node == *node);
        entry.is_some_and(|entry| entry.state == RosterState::Gone) && !view.is_alive(node)
    };
    let known = view.members.iter().map(|member| &member.boot).filter(|boot| !has_left(&boot.node));
    let known: Vec<Boot> = known.cloned().collect();
    let live = known.iter().map(|boot| &boot.node).filter(|node| view.is_alive(node)).cloned().collect();
    (known, live)
}

/// Injects a bug: the node doubles its own weight in the roster.
#[cfg(phalanx_planted)]
fn counted_twice(roster: phalanx_base::RosterView, me: &NodeId) -> phalanx_base::RosterView {
    let mut entries = roster.entries().to_vec();
    let mine =
        entries.iter_mut().filter(|entry| entry.node == *me && phalanx_base::planted!("counted-twice"));
    mine.for_each(|entry| entry.weight *= 2);
    phalanx_base::RosterView::new(entries)
}

/// Reads the roster that was stored before the last stop. A damaged value is treated as empty, because
/// discovery finds the other nodes again.
pub(crate) fn stored_roster(store: &dyn Store) -> Result<RosterSnapshot, StoreError> {
    let Some(bytes) = store.read(stored::ROSTER)? else { return Ok(RosterSnapshot::default()) };
    Ok(RosterSnapshot::decode(&bytes).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot decode the stored roster; ignoring it");
        RosterSnapshot::default()
    }))
}

/// Persists the roster whenever it changes, so that the members find each other after a full cluster restart.
pub(crate) async fn persist_roster(mut view: watch::Receiver<Arc<ClusterView>>, store_writer: StoreWriter) {
    let mut kept = RosterSnapshot::default();
    loop {
        let snapshot = view.borrow_and_update().snapshot.clone();
        if snapshot != kept {
            store_writer.put(stored::ROSTER, snapshot.encode());
            kept = snapshot;
        }
        sleep(STORE_INTERVAL).await;
        if view.changed().await.is_err() {
            return;
        }
    }
}

/// Returns whether this node has been a member of a serving cluster before.
pub(crate) fn served_before(store: &dyn Store) -> bool {
    matches!(store.read(stored::SERVED), Ok(Some(_)))
}

/// Tracks the live control nodes until the cluster has formed, then activates this node so that it owns its
/// share of workers.
pub(crate) async fn follow_formation(
    mut forming: FormationTracker,
    mut view: watch::Receiver<Arc<ClusterView>>,
    sender: watch::Sender<Formation>,
    membership: MembershipHandle,
    store_writer: StoreWriter,
) {
    loop {
        let (alive, other_serves) = seen(&view.borrow_and_update());
        forming.handle_seen(alive, other_serves);
        forming.handle_timeout(Instant::now());
        let formation = forming.formation();
        if sender.send_replace(formation) != formation
            && let Formation::GaveUp { .. } = formation
        {
            tracing::warn!(%formation, "this node is not accepting workers");
        }
        if formation.is_formed() {
            break;
        }
        tokio::select! {
            biased;
            changed = view.changed() => if changed.is_err() {
                return;
            },
            () = until(forming.poll_timeout()) => {}
        }
    }
    // Activation fails only if membership has stopped.
    let _ = membership.activate().await;
    store_writer.put(stored::SERVED, &b"1"[..]);
}

/// Returns the number of live control nodes, and whether any other live control node is active.
fn seen(view: &ClusterView) -> (usize, bool) {
    let me: &NodeId = &view.local.node;
    let alive = view.members.iter().filter(|member| member.liveness.is_alive()).count();
    let serves =
        view.roster.entries().iter().any(|entry| {
            entry.node != *me && entry.state == RosterState::Active && view.is_alive(&entry.node)
        });
    (alive, serves)
}
