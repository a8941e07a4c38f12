//! Runs the repair coordinator's steps on the workers.

use std::sync::Arc;

use futures_util::future::join_all;
use phalanx_base::NodeId;
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_data::maintenance::{self, Reply, Request};
use phalanx_data::wire::{CopyAnswer, CopyError, CopyQuestion};
use phalanx_data::{
    Cluster, Comparison, Given, KnownSet, NoAnswer, Orders, Part, PartOf, Places, Released, SetName, ask,
    is_filling,
};
use phalanx_node_core::internal::{RecordError, Write};

use super::catalog::put_replica_sets;
use super::context::DataContext;

/// A repair step for one replica, with the replica set and policy under which it was planned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RepairStep {
    pub(super) shard: PartOf,
    pub(super) orders: Orders,
    /// The worker whose replica this step changes.
    pub(super) worker: NodeId,
    pub(super) action: Action,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Action {
    /// Copy the missing entries from this worker.
    Receive(NodeId),
    /// Copy the missing entries from all these workers, and mark the replica as in sync.
    Fill(Vec<NodeId>),
    /// Replace the replica's damaged (quarantined) objects with intact copies from other workers. The given
    /// worker is tried first.
    Heal(NodeId),
    /// Send the current replica set and policy, and learn the replica set that the worker knows.
    Notify,
    /// Verify the replicas on the shard's current workers, and then delete the replica on this worker.
    Release,
}

/// The result of a step that succeeded.
pub(super) enum Outcome {
    Received(NodeId, Given),
    /// The replica was filled or repaired. The value is the number of entries that were copied to it.
    Repaired(u64),
    Released,
    /// The worker responded with the replica set that it knows.
    Notified(Places),
    /// Verification found damage in one of the shard's current replicas, so the old replica was not deleted.
    Damaged,
    Unchanged,
}

impl RepairStep {
    /// Returns the workers that do most of the work of this repair step: the worker that runs it and, if it
    /// copies data, its first source.
    pub(super) fn workers(&self) -> impl Iterator<Item = &NodeId> {
        let source = match &self.action {
            Action::Receive(from) | Action::Heal(from) => Some(from),
            Action::Fill(from) => from.first(),
            Action::Notify | Action::Release => None,
        };
        std::iter::once(&self.worker).chain(source)
    }

    /// Whether two repair steps overlap, and so must not run at once. In particular, only one step at a time
    /// may fill a replica, that is, copy the other replicas' entries into it. A second fill would invalidate
    /// the token that the first needs to mark the replica as in sync.
    pub(super) fn duplicates(&self, other: &Self) -> bool {
        let are_fills = matches!((&self.action, &other.action), (Action::Fill(_), Action::Fill(_)));
        self.shard == other.shard && self.worker == other.worker && (are_fills || self.action == other.action)
    }

    pub(super) async fn run(&self, context: Arc<DataContext>) -> Result<Outcome, NoAnswer> {
        match &self.action {
            Action::Receive(from) => {
                Ok(Outcome::Received(from.clone(), self.comparison(&context, from).run().await?))
            }
            Action::Fill(from) => self.fill(&context, from).await,
            Action::Heal(from) => {
                Ok(Outcome::Repaired(self.comparison(&context, from).heal().await?.entries))
            }
            Action::Notify => {
                // A request for the checksums of an empty range only delivers the replica set and policy.
                let (shard, orders) = (self.shard.clone(), self.orders.clone());
                let request = CopyQuestion::Sums { of: shard, orders, minutes: (0, 0), step: 1 };
                match ask(context.as_ref(), &self.worker, request).await? {
                    CopyAnswer::Sums(_, known) => Ok(Outcome::Notified(known.places)),
                    _ => Err(NoAnswer::Unexpected),
                }
            }
            Action::Release => self.release(context.as_ref()).await,
        }
    }

    fn comparison(&self, context: &Arc<DataContext>, from: &NodeId) -> Comparison {
        Comparison::new(
            context.clone(),
            self.shard.clone(),
            self.orders.clone(),
            (from.clone(), self.worker.clone()),
        )
    }

    /// Copies the entries from `sources` into the replica, and marks the replica as in sync. The worker gets
    /// a token when the copying begins, and accepts the mark only with that token. A worker that restarts
    /// meanwhile forgets the token, so only the store that received the entries can be marked.
    async fn fill(&self, context: &Arc<DataContext>, sources: &[NodeId]) -> Result<Outcome, NoAnswer> {
        let (cluster, token) = (context.as_ref(), context.lot());
        maintenance::request(cluster, &self.worker, Request::BeginFill { of: self.shard.clone(), token })
            .await?;
        // Disks may have been emptied since the step was planned, so its conditions are checked again.
        let has_all_holders = sources.len() + 1 == self.orders.places.readers().count();
        let mut may_finish = !is_filling(cluster, &self.worker, &self.shard).await?;
        let (mut entries, mut failure) = (0, None);
        for source in sources {
            match self.comparison(context, source).run().await {
                Ok(transferred) => entries += transferred.entries,
                Err(error) => failure = Some(error),
            }
            if !may_finish && has_all_holders {
                may_finish = is_filling(cluster, source, &self.shard).await == Ok(false);
            }
        }
        if failure.is_some() || !may_finish {
            return Err(failure.unwrap_or(NoAnswer::Copy(CopyError::Interrupted)));
        }
        match maintenance::request(cluster, &self.worker, Request::EndFill { of: self.shard.clone(), token })
            .await?
        {
            Some(Reply::Filled(true)) => Ok(Outcome::Repaired(entries)),
            _ => Err(NoAnswer::Copy(CopyError::Interrupted)),
        }
    }

    async fn release(&self, cluster: &dyn Cluster) -> Result<Outcome, NoAnswer> {
        let present = self.orders.places.present.iter();
        for verified in
            join_all(present.map(|worker| maintenance::verify(cluster, worker, &self.shard))).await
        {
            // A worker of an earlier version cannot verify. Waiting for it would block drains during an upgrade.
            if verified?.is_some_and(|verified| verified.damaged > 0) {
                return Ok(Outcome::Damaged);
            }
        }
        let request = CopyQuestion::Release { of: self.shard.clone(), number: self.orders.places.number };
        match ask(cluster, &self.worker, request).await? {
            CopyAnswer::Released(Released::Gone) => Ok(Outcome::Released),
            CopyAnswer::Released(_) => Ok(Outcome::Unchanged),
            _ => Err(NoAnswer::Unexpected),
        }
    }
}

/// Pending changes to the replica sets of one set.
#[derive(Default)]
pub(super) struct ReplicaSetChanges {
    pub(super) replica_sets: SortedMap<Part, Places>,
    /// The shards whose replica a worker must mark before the replica sets change. The key holds the worker
    /// and the mark: `true` for filled (complete), and `false` for still filling.
    pub(super) marks: SortedMap<(NodeId, bool), Vec<Part>>,
}

impl ReplicaSetChanges {
    /// Asks the workers to mark each of their replicas as filled (complete) or still filling, and then
    /// commits the new replica sets. Returns the shards whose replica set changed. A shard is skipped if its
    /// replica set is no longer the one in `planned_from`.
    ///
    /// If a shard needs a replica to be marked as filled and no worker confirmed that, the shard keeps its
    /// old replica set. Otherwise its new replicas would have no complete replica to copy from.
    pub(super) async fn publish(
        mut self,
        context: &DataContext,
        set: &SetName,
        planned_from: &KnownSet,
    ) -> Result<Vec<Part>, RecordError> {
        let is_unchanged = |known: &KnownSet, shard: Part| {
            let index = usize::from(shard.number());
            known.parts[index].places == planned_from.parts[index].places
        };
        // A mark cannot be undone, so an isolated or outdated coordinator must not send any.
        context.records.catch_up().await?;
        let Some(known) = context.catalog.set(set) else { return Ok(Vec::new()) };
        self.marks.retain(|_, shards| {
            shards.retain(|shard| is_unchanged(&known, *shard));
            !shards.is_empty()
        });
        self.replica_sets.retain(|shard, _| is_unchanged(&known, *shard));
        let marking = self.marks.iter().map(|((worker, filled), shards)| async move {
            let request = Request::Mark { set: set.clone(), parts: shards.clone(), filled: *filled };
            (*filled, shards, maintenance::request(context, worker, request).await.is_ok())
        });
        let (mut required, mut marked) = (SortedSet::<Part>::new(), SortedSet::<Part>::new());
        for (_, shards, is_done) in join_all(marking).await.into_iter().filter(|(filled, ..)| *filled) {
            required.extend(shards);
            marked.extend(shards.iter().filter(|_| is_done));
        }
        self.replica_sets.retain(|shard, _| marked.contains(shard) || !required.contains(shard));
        let prepare = || {
            let (Some(known), write) = context.catalog.set_for_update(set) else {
                return Ok::<_, RecordError>((Write::new(), Vec::new()));
            };
            let mut all: Vec<Places> = known.parts.iter().map(|orders| orders.places.clone()).collect();
            let mut changed = Vec::new();
            for (shard, replica_set) in &self.replica_sets {
                let current = &mut all[usize::from(shard.number())];
                if is_unchanged(&known, *shard) && replica_set.number > current.number {
                    current.clone_from(replica_set);
                    changed.push(*shard);
                }
            }
            Ok((if changed.is_empty() { Write::new() } else { put_replica_sets(write, set, &all) }, changed))
        };
        context.records.update(prepare).await
    }
}
