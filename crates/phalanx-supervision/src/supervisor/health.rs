//! The supervisor's interface for task health queries.

use std::time::Instant;

use phalanx_base::NodeId;

use super::Supervisor;
use crate::health::HealthQuestion;
use crate::name::Tag;
use crate::state::InstanceState;

impl Supervisor {
    /// Returns the next health query for the driver to send. Only jobs with [health
    /// checks](phalanx_placement::Requirements::checked) produce queries. Call this after
    /// [`poll_action`](Self::poll_action), until it returns `None`.
    pub fn poll_health(&mut self) -> Option<HealthQuestion> {
        self.health_queries.poll()
    }

    /// Reports the response to a health query, exactly once per query. `is_healthy` is the result of the
    /// task's last check, or `None` if no check has run or the worker was unreachable.
    pub fn handle_health(&mut self, now: Instant, tag: &Tag, node: &NodeId, is_healthy: Option<bool>) {
        self.health_queries.record_response();
        self.with_job(now, &tag.job, |job, _, _| {
            let instance = job.instances.get_mut(&tag.instance).filter(|instance| {
                let is_same = instance.record.attempt == tag.attempt && instance.node() == Some(node);
                is_same && instance.state() == InstanceState::Running
            });
            if let Some(instance) = instance {
                instance.health.record(now, is_healthy == Some(true));
            }
        });
    }
}
