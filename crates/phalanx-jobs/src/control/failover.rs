//! Failover for a stranded worker: this node hosts a worker that cannot reach its live owner.

use std::time::{Duration, Instant};

use phalanx_base::NodeId;

use super::Effects;
use super::claim::Claim;
use super::proxy::Proxy;
use crate::ownership::Owners;

/// How long a control node waits for the assigned owner to claim this node's built-in worker. After that,
/// this node hosts the worker itself, because the owner may be alive but have no link to it.
///
/// Other workers report when they cannot reach their owner. The built-in worker never dials its owner and so
/// cannot, which is why a timeout is needed.
const OWN_WORKER_TIMEOUT: Duration = Duration::from_secs(10);

impl Proxy {
    /// Handles a worker's report that it cannot reach `owner`, the live control node that should own it. This
    /// node then claims the worker itself, and hands it over to `owner` once the worker has a link to that
    /// node. If several nodes claim the worker, it accepts the first.
    pub(super) fn handle_stranded(
        &mut self,
        now: Instant,
        owner: NodeId,
        owners: &dyn Owners,
        fx: &mut Effects,
    ) {
        let named = self.acting.as_ref().is_some_and(|acting| acting.node == owner);
        if named && self.may_fail_over(&owner, owners) {
            tracing::info!(worker = %self.worker, %owner, "worker cannot reach its owner: this node hosts it instead");
            self.fail_over(now, owner, owners, fx);
        }
    }

    fn may_fail_over(&self, owner: &NodeId, owners: &dyn Owners) -> bool {
        self.fence().is_none() && !owners.is_me(owner) && !owners.is_leaving()
    }

    /// Claims the worker on behalf of `owner`, the control node that should host it but that the worker
    /// cannot reach. The claim fails if another control node already hosts the worker.
    fn fail_over(&mut self, now: Instant, owner: NodeId, owners: &dyn Owners, fx: &mut Effects) {
        self.failover_for = Some(owner);
        self.apply_placement(now, owners, fx);
    }

    /// Starts a timer if this proxy is for the control node's own built-in worker and that worker has no
    /// host. When the timer expires, the node claims the worker itself. In all other cases, clears the timer.
    /// Runs after each placement step.
    pub(super) fn watch_own_worker(&mut self, now: Instant, owners: &dyn Owners) {
        let is_idle = matches!(self.claim, Claim::None | Claim::Redirected) && self.link.is_some();
        let is_own = owners.is_me(&self.worker) && self.acting.is_some();
        self.claim_own_at =
            (is_idle && is_own).then(|| self.claim_own_at.unwrap_or(now + OWN_WORKER_TIMEOUT));
    }

    /// Makes this control node claim its built-in worker, once the timer for that claim has expired. The
    /// worker refuses the claim if it has found another owner by then.
    pub(super) fn claim_own_worker(&mut self, now: Instant, owners: &dyn Owners, fx: &mut Effects) {
        if self.claim_own_at.take_if(|until| *until <= now).is_some()
            && let Some(owner) = self.acting.as_ref().map(|acting| acting.node.clone())
            && self.may_fail_over(&owner, owners)
        {
            self.fail_over(now, owner, owners, fx);
        }
    }
}
