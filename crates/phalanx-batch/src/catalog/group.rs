//! The unit that is named, listed, changed and deleted: a batch, or all steps of a pipeline.

use std::sync::Arc;

use phalanx_base::sorted::{SharedSort, SortedMap, SortedSet};
use phalanx_jobs::items::BatchId;

use super::{Catalog, Stored};
use crate::model::entry::Entry;
use crate::model::error::{BatchError, BatchErrorKind};
use crate::model::pipeline::{check_graph, combined_state};
use crate::model::{BatchState, Spec};

/// A batch, or the steps of a pipeline, from the local copy.
#[derive(Debug, Clone)]
pub(crate) struct Group {
    /// The ID of the batch or the pipeline.
    pub(crate) id: BatchId,
    /// At least one batch, in the order of the pipeline's definition.
    pub(crate) members: Vec<(BatchId, Arc<Stored>)>,
}

impl Group {
    /// Returns the first batch. All have the same owner.
    pub(crate) fn first(&self) -> &Entry {
        &self.members[0].1.entry
    }

    pub(crate) fn is_pipeline(&self) -> bool {
        self.members[0].0 != self.id
    }

    pub(crate) fn name(&self) -> &str {
        let spec = &self.first().header.spec;
        if self.is_pipeline() { spec.group_name() } else { &spec.name }
    }

    pub(crate) fn specs(&self) -> impl Iterator<Item = &Spec> {
        self.members.iter().map(|(_, stored)| &stored.root.spec)
    }

    /// Returns whether a step has not been submitted yet, or this node cannot read one.
    pub(crate) fn lacks_steps(&self) -> bool {
        let differs = |spec: &Spec| spec.step.as_ref().is_some_and(|step| step.count != self.members.len());
        self.is_pipeline() && self.specs().any(differs)
    }

    /// Returns the state. A pipeline of which this node lacks a step never counts as finished.
    pub(crate) fn state(&self) -> BatchState {
        let states: Vec<_> = self.members.iter().map(|(_, stored)| stored.entry.state()).collect();
        match if self.is_pipeline() { combined_state(&states) } else { states[0] } {
            state if state.is_finished() && self.lacks_steps() => BatchState::Running,
            state => state,
        }
    }

    /// Returns a number that every retry increases.
    pub(crate) fn round(&self) -> u32 {
        self.members.iter().fold(0, |sum, (_, stored)| stored.settings.round.saturating_add(sum))
    }

    /// Returns the time of the last change or result, in Unix milliseconds.
    pub(crate) fn changed_ms(&self) -> u64 {
        self.members.iter().map(|(_, stored)| stored.changed_ms()).max().unwrap_or(0)
    }

    /// Checks that a submission has all steps of a valid pipeline.
    pub(super) fn check_complete(&self) -> Result<(), BatchError> {
        if self.lacks_steps() {
            let name = self.name();
            return Err(BatchError::conflict(format!("pipeline {name} lacks steps; submit it again")));
        }
        if self.is_pipeline() {
            check_graph(&self.specs().collect::<Vec<_>>())?;
        }
        Ok(())
    }

    /// Keeps only the batch `id` and the steps that depend on it, directly or not.
    pub(super) fn keep_downstream(&mut self, id: BatchId) {
        let mut kept = SortedSet::from([id]);
        for (member, stored) in self.members.iter().cycle().take(self.members.len().pow(2)) {
            let step = stored.root.spec.step.as_ref();
            if step.is_some_and(|step| step.upstream().any(|name| kept.contains(&step.id_of(name)))) {
                kept.insert(*member);
            }
        }
        self.members.retain(|(member, _)| kept.contains(member));
    }
}

impl Catalog {
    /// Returns the pipeline or the batch with this ID. A step's ID yields only that step.
    pub(crate) fn group(&self, id: BatchId) -> Result<Group, BatchError> {
        match self.get(id) {
            Err(error) if error.kind() == BatchErrorKind::NotFound => {
                let contents = self.0.cache.contents.borrow();
                let steps = contents.steps.range((id, 0, BatchId(0))..).take_while(|step| step.0 == id);
                let members: Vec<_> = steps
                    .filter_map(|(.., step)| Some((*step, contents.batches.get(step)?.clone())))
                    .collect();
                if members.is_empty() { Err(error) } else { Ok(Group { id, members }) }
            }
            stored => Ok(Group { id, members: vec![(id, stored?)] }),
        }
    }

    /// Returns the groups of the batches that `select` accepts, without templates. They are sorted by name, and then
    /// from the newest.
    pub(crate) fn groups(&self, select: impl Fn(&Entry) -> bool) -> Vec<Group> {
        self.all_groups(|entry| !entry.is_template() && select(entry))
    }

    pub(super) fn all_groups(&self, select: impl Fn(&Entry) -> bool) -> Vec<Group> {
        let mut groups = SortedMap::<BatchId, Vec<_>>::new();
        for (id, stored) in self.0.cache.contents.borrow().batches.iter().filter(|it| select(&it.1.entry)) {
            groups.entry(stored.root.spec.group_id(*id)).or_default().push((*id, stored.clone()));
        }
        let mut groups: Vec<_> = groups.into_iter().map(|(id, members)| Group { id, members }).collect();
        for group in &mut groups {
            group
                .members
                .shared_sort_by_key(|(_, stored)| stored.root.spec.step.as_ref().map(|step| step.position));
        }
        let created = |group: &Group| group.first().header.created_ms;
        groups.shared_sort_by(|a, b| a.name().cmp(b.name()).then(created(b).cmp(&created(a))));
        groups
    }
}
