//! Runs the repair coordinator's steps on the workers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::join_all;
use phalanx_base::NodeId;
use phalanx_data::maintenance::{self, Reply, Request};
use phalanx_data::wire::{CopyAnswer, CopyError, CopyQuestion};
use phalanx_data::{
    Cluster, Comparison, Given, NoAnswer, Orders, Part, PartOf, Places, Released, SetName, ask, is_filling,
};

use super::surroundings::Surroundings;
use crate::shared::metadata::SetError;

/// A repair step for one replica, with the replica set and policy under which it was planned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Work {
    pub(super) of: PartOf,
    pub(super) orders: Orders,
    /// The worker whose replica changes.
    pub(super) worker: NodeId,
    pub(super) action: Action,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Action {
    /// Copy the missing entries from this worker.
    Receive(NodeId),
    /// Copy the missing entries from all these workers, and mark the replica as in sync.
    Fill(Vec<NodeId>),
    /// Replace the quarantined objects, trying this worker first.
    Heal(NodeId),
    /// Send the current replica set and policy, and learn the replica set that the worker knows.
    Tell,
    /// Verify the present replicas, and then delete this one.
    Release,
}

/// The result of a step that succeeded.
pub(super) enum Outcome {
    Received(NodeId, Given),
    /// The replica was filled or healed with this many entries.
    Repaired(u64),
    Released,
    /// The worker responded with the replica set that it knows.
    Told(Places),
    /// Verification found damage, so the former replica stays.
    Damaged,
    Unchanged,
}

impl Work {
    /// Returns the workers that carry most of the step's load.
    pub(super) fn workers(&self) -> impl Iterator<Item = &NodeId> {
        let source = match &self.action {
            Action::Receive(from) | Action::Heal(from) => Some(from),
            Action::Fill(from) => from.first(),
            Action::Tell | Action::Release => None,
        };
        std::iter::once(&self.worker).chain(source)
    }

    /// Whether two steps must not run at once. A second fill would invalidate the token of the first.
    pub(super) fn duplicates(&self, other: &Self) -> bool {
        let are_fills = matches!((&self.action, &other.action), (Action::Fill(_), Action::Fill(_)));
        self.of == other.of && self.worker == other.worker && (are_fills || self.action == other.action)
    }

    pub(super) async fn run(&self, around: Arc<Surroundings>) -> Result<Outcome, NoAnswer> {
        match &self.action {
            Action::Receive(from) => {
                Ok(Outcome::Received(from.clone(), self.comparison(&around, from).run().await?))
            }
            Action::Fill(from) => self.fill(&around, from).await,
            Action::Heal(from) => Ok(Outcome::Repaired(self.comparison(&around, from).heal().await?.entries)),
            Action::Tell => {
                // A request for the checksums of an empty range only delivers the replica set and policy.
                let (of, orders) = (self.of.clone(), self.orders.clone());
                let question = CopyQuestion::Sums { of, orders, minutes: (0, 0), step: 1 };
                match ask(around.as_ref(), &self.worker, question).await? {
                    CopyAnswer::Sums(_, known) => Ok(Outcome::Told(known.places)),
                    _ => Err(NoAnswer::Unexpected),
                }
            }
            Action::Release => self.release(around.as_ref()).await,
        }
    }

    fn comparison(&self, around: &Arc<Surroundings>, from: &NodeId) -> Comparison {
        Comparison::new(
            around.clone(),
            self.of.clone(),
            self.orders.clone(),
            (from.clone(), self.worker.clone()),
        )
    }

    /// Fills the replica from `sources`, and marks it as in sync. A token ties the mark to the store that
    /// received the entries: a worker that restarts meanwhile forgets the token.
    async fn fill(&self, around: &Arc<Surroundings>, sources: &[NodeId]) -> Result<Outcome, NoAnswer> {
        let (cluster, token) = (around.as_ref(), around.lot());
        maintenance::request(cluster, &self.worker, Request::BeginFill { of: self.of.clone(), token })
            .await?;
        // Disks may have been emptied since the step was planned, so its conditions are checked again.
        let has_all_holders = sources.len() + 1 == self.orders.places.readers().count();
        let mut may_finish = !is_filling(cluster, &self.worker, &self.of).await?;
        let (mut entries, mut failure) = (0, None);
        for source in sources {
            match self.comparison(around, source).run().await {
                Ok(given) => entries += given.entries,
                Err(error) => failure = Some(error),
            }
            if !may_finish && has_all_holders {
                may_finish = is_filling(cluster, source, &self.of).await == Ok(false);
            }
        }
        if failure.is_some() || !may_finish {
            return Err(failure.unwrap_or(NoAnswer::Copy(CopyError::Interrupted)));
        }
        match maintenance::request(cluster, &self.worker, Request::EndFill { of: self.of.clone(), token })
            .await?
        {
            Some(Reply::Filled(true)) => Ok(Outcome::Repaired(entries)),
            _ => Err(NoAnswer::Copy(CopyError::Interrupted)),
        }
    }

    async fn release(&self, cluster: &dyn Cluster) -> Result<Outcome, NoAnswer> {
        let present = self.orders.places.present.iter();
        for verified in join_all(present.map(|worker| maintenance::verify(cluster, worker, &self.of))).await {
            // A worker of an earlier version cannot verify. Waiting for it would block drains during an upgrade.
            if verified?.is_some_and(|verified| verified.damaged > 0) {
                return Ok(Outcome::Damaged);
            }
        }
        let question = CopyQuestion::Release { of: self.of.clone(), number: self.orders.places.number };
        match ask(cluster, &self.worker, question).await? {
            CopyAnswer::Released(Released::Gone) => Ok(Outcome::Released),
            CopyAnswer::Released(_) => Ok(Outcome::Unchanged),
            _ => Err(NoAnswer::Unexpected),
        }
    }
}

/// Pending changes to the replica sets of one set.
#[derive(Default)]
pub(super) struct Placement {
    pub(super) places: BTreeMap<Part, Places>,
    /// The shards that each worker must first mark as filled (`true`) or filling.
    pub(super) marks: BTreeMap<(NodeId, bool), Vec<Part>>,
}

impl Placement {
    /// Sends the marks, and then persists the replica sets. Returns the shards that were changed.
    ///
    /// A shard that needs a filled replica and got none keeps its replica set, because nothing could ever fill the new one.
    pub(super) async fn publish(self, around: &Surroundings, set: &SetName) -> Result<Vec<Part>, SetError> {
        let marking = self.marks.iter().map(|((worker, filled), parts)| async move {
            let request = Request::Mark { set: set.clone(), parts: parts.clone(), filled: *filled };
            (*filled, parts, maintenance::request(around, worker, request).await.is_ok())
        });
        let (mut required, mut marked) = (BTreeSet::<Part>::new(), BTreeSet::<Part>::new());
        for (_, parts, is_done) in join_all(marking).await.into_iter().filter(|(filled, ..)| *filled) {
            required.extend(parts);
            marked.extend(parts.iter().filter(|_| is_done));
        }
        let Some(known) = around.known.set(set) else { return Ok(Vec::new()) };
        let mut all: Vec<Places> = known.parts.iter().map(|orders| orders.places.clone()).collect();
        let mut changed = Vec::new();
        for (part, places) in self.places {
            let current = &mut all[usize::from(part.number())];
            if places.number > current.number && (marked.contains(&part) || !required.contains(&part)) {
                *current = places;
                changed.push(part);
            }
        }
        if !changed.is_empty() {
            around.write_places(set, &all).await?;
            if !marked.is_empty() {
                // After a crash, shards without a stored replica set would count as new and empty. A failed write is retried.
                around.metadata.store().await;
            }
        }
        Ok(changed)
    }
}
