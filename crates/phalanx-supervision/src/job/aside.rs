//! Attempts that are set aside: an instance that leaves its worker runs on there until the next attempt has shown elsewhere that it
//! runs.
//!
//! The record of such an instance is that of the next attempt, and has the former one among its ended ones: asked to end, and may run.
//! So another supervisor finds the same, has its worker listed, and goes on. It ends as every other stray does, only later.

use std::collections::BTreeMap;
use std::time::Instant;

use phalanx_base::{NodeId, planted};

use crate::end::{End, EndKind};
use crate::event::JobEvent;
use crate::instance::{Instance, Moment};
use crate::job::strays::StrayName;
use crate::job::{Fate, Job};
use crate::name::{InstanceName, Tag};
use crate::nodes::Nodes;
use crate::policy::{LostPolicy, RestartWhen};
use crate::state::InstanceState;

impl Job {
    /// Whether two attempts at an instance may run beside each other while it moves.
    pub(crate) fn may_overlap(&self) -> bool {
        planted!("beside-each-other")
            || !matches!(self.spec.on_lost, LostPolicy::StopAfter(_))
                && self.spec.restart.when != RestartWhen::Never
    }

    /// Lets the next attempt at an instance begin, and the present one go on until that is healthy.
    pub(crate) fn set_aside(
        &mut self,
        name: &InstanceName,
        reason: &str,
        nodes: &Nodes,
        moment: &mut Moment<'_>,
    ) {
        let Some(instance) = self.instances.get_mut(name) else { return };
        let Some((attempt, place)) = instance.set_aside(reason, moment) else { return };
        match place.task {
            Some(task) => {
                let stray = (name.clone(), attempt, place.node);
                self.strays.add_untold(moment.now, &stray, task, nodes.listings());
            }
            None => {
                self.sought.insert(place.node);
            }
        }
    }

    /// The attempts that go on, each with the time when the next one has run for long enough, if that runs.
    pub(crate) fn set_asides(&self, nodes: &Nodes, now: Instant) -> BTreeMap<StrayName, Option<Instant>> {
        if self.strays.is_empty() || !self.may_overlap() {
            return BTreeMap::new();
        }
        let goes_on = |(name, instance): (&InstanceName, &Instance)| {
            let aside = instance.record.set_aside()?;
            let healthy_at = instance.healthy_at(self.spec_of(instance));
            let is_needed = instance.state() != InstanceState::Succeeded
                && !instance.record.has_succeeded(self.spec_of(instance))
                && healthy_at.is_none_or(|at| now < at)
                && self.fate(name, nodes) == Fate::Run;
            let stray = (name.clone(), aside.attempt, aside.node.clone()?);
            is_needed.then_some((stray, healthy_at))
        };
        self.instances.iter().filter_map(goes_on).collect()
    }

    /// An attempt that was set aside has ended. If it has done its work by itself, that is not to be done again; one that was told to stop
    /// may say the same.
    pub(crate) fn handle_aside_ended(
        &mut self,
        tag: &Tag,
        node: &NodeId,
        end: &End,
        was_told: bool,
        nodes: &Nodes,
        moment: &mut Moment<'_>,
    ) {
        moment.events.push(JobEvent::InstanceChanged {
            tag: tag.clone(),
            from: InstanceState::Stopping,
            to: end.state(),
            node: Some(node.clone()),
            reason: crate::text::reason(end.reason.clone()),
        });
        if was_told || end.kind != EndKind::Succeeded || self.spec.restart.when != RestartWhen::OnFailure {
            return;
        }
        self.abandon(&tag.instance, nodes, moment.now);
        let Some(instance) = self.instances.get_mut(&tag.instance) else { return };
        let reason = format!("attempt {} has done the work", tag.attempt);
        // Only what has a worker can succeed.
        instance.go(InstanceState::Starting, &reason, moment);
        instance.end(End { reason, ..End::new(EndKind::Succeeded) }, &self.spec, moment);
    }
}
