//! Set-aside attempts: an instance that moves keeps running on its old worker until the next attempt is
//! healthy elsewhere.
//!
//! The instance's record describes the next attempt, and lists the old one in `ended` with `was_asked` and
//! `may_run` set. After a failover, the new supervisor sees that entry, lists the worker's tasks and
//! continues the move. The old task is stopped like any other orphan, only later.

use std::collections::BTreeMap;
use std::time::Instant;

use phalanx_base::{NodeId, planted};

use crate::end::{End, EndKind};
use crate::event::JobEvent;
use crate::instance::{Context, Instance};
use crate::job::orphans::OrphanKey;
use crate::job::{Desired, Job};
use crate::name::{InstanceName, Tag};
use crate::nodes::Nodes;
use crate::policy::{LostPolicy, RestartWhen};
use crate::state::InstanceState;

impl Job {
    /// Returns whether two attempts of an instance may run at the same time while it moves.
    pub(crate) fn may_overlap(&self) -> bool {
        planted!("beside-each-other")
            || !matches!(self.spec.on_lost, LostPolicy::StopAfter(_))
                && self.spec.restart.when != RestartWhen::Never
    }

    /// Begins the instance's next attempt, and keeps the current one running until the next one is healthy.
    pub(crate) fn set_aside(
        &mut self,
        name: &InstanceName,
        reason: &str,
        nodes: &Nodes,
        context: &mut Context<'_>,
    ) {
        let Some(instance) = self.instances.get_mut(name) else { return };
        let Some((attempt, place)) = instance.set_aside(reason, context) else { return };
        match place.task {
            Some(task) => {
                let orphan = (name.clone(), attempt, place.node);
                self.orphans.add_set_aside(context.now, &orphan, task, nodes.listings());
            }
            None => {
                self.workers_to_list.insert(place.node);
            }
        }
    }

    /// Returns the set-aside attempts that must keep running. Each maps to the time when its successor will
    /// count as healthy, if that is known.
    pub(crate) fn set_asides(&self, nodes: &Nodes, now: Instant) -> BTreeMap<OrphanKey, Option<Instant>> {
        if self.orphans.is_empty() || !self.may_overlap() {
            return BTreeMap::new();
        }
        let still_needed = |(name, instance): (&InstanceName, &Instance)| {
            let aside = instance.record.set_aside()?;
            let healthy_at = instance.healthy_at(self.spec_of(instance));
            let is_needed = instance.state() != InstanceState::Succeeded
                && !instance.record.has_succeeded(self.spec_of(instance))
                && healthy_at.is_none_or(|at| now < at)
                && self.desired(name, nodes) == Desired::Run;
            let orphan = (name.clone(), aside.attempt, aside.node.clone()?);
            is_needed.then_some((orphan, healthy_at))
        };
        self.instances.iter().filter_map(still_needed).collect()
    }

    /// Handles the end of a set-aside attempt. If it succeeded on its own, the instance succeeds and the work
    /// is not repeated. A success after a stop request does not count.
    pub(crate) fn handle_aside_ended(
        &mut self,
        tag: &Tag,
        node: &NodeId,
        end: &End,
        was_stop_sent: bool,
        nodes: &Nodes,
        context: &mut Context<'_>,
    ) {
        context.events.push(JobEvent::InstanceChanged {
            tag: tag.clone(),
            from: InstanceState::Stopping,
            to: end.state(),
            node: Some(node.clone()),
            reason: crate::text::reason(end.reason.clone()),
        });
        if was_stop_sent || end.kind != EndKind::Succeeded || self.spec.restart.when != RestartWhen::OnFailure
        {
            return;
        }
        self.abandon(&tag.instance, nodes, context.now);
        let Some(instance) = self.instances.get_mut(&tag.instance) else { return };
        let reason = format!("attempt {} already completed the work", tag.attempt);
        // A `Pending` attempt cannot become `Succeeded` directly.
        instance.transition(InstanceState::Starting, &reason, context);
        instance.end(End { reason, ..End::new(EndKind::Succeeded) }, &self.spec, context);
    }
}
