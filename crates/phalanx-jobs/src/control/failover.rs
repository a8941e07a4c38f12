//! Failover for a stranded worker: this node hosts a worker that cannot reach its live owner.

use std::time::{Duration, Instant};

use phalanx_base::NodeId;

use super::Effects;
use super::claim::Claim;
use super::proxy::Proxy;
use crate::ownership::Owners;

/// How long a control node waits for its built-in worker to be claimed by the owner before hosting that
/// worker itself. The owner may be alive but have no link to this node. A timeout is needed because the
/// built-in worker does not dial owners, so unlike other workers it never reports being stranded.
const OWN_WORKER_TIMEOUT: Duration = Duration::from_secs(10);

impl Proxy {
    /// Handles a worker's report that it cannot reach its live acting owner. This node claims the worker and
    /// hands it over once the two have a link. If several nodes claim it, the worker accepts the first.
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

    /// Claims the worker in place of its acting owner. The claim fails if the worker already has a host.
    fn fail_over(&mut self, now: Instant, owner: NodeId, owners: &dyn Owners, fx: &mut Effects) {
        self.failover_for = Some(owner);
        self.apply_placement(now, owners, fx);
    }

    /// Starts the timer for claiming this node's own worker if that worker has no host, and clears the timer
    /// otherwise. Runs after each placement step.
    pub(super) fn watch_own_worker(&mut self, now: Instant, owners: &dyn Owners) {
        let is_idle = matches!(self.claim, Claim::None | Claim::Redirected) && self.link.is_some();
        let is_own = owners.is_me(&self.worker) && self.acting.is_some();
        self.claim_own_at =
            (is_idle && is_own).then(|| self.claim_own_at.unwrap_or(now + OWN_WORKER_TIMEOUT));
    }

    /// Claims this node's own worker once the timer has expired. The worker refuses if it has an owner after
    /// all.
    pub(super) fn claim_own_worker(&mut self, now: Instant, owners: &dyn Owners, fx: &mut Effects) {
        if self.claim_own_at.take_if(|until| *until <= now).is_some()
            && let Some(owner) = self.acting.as_ref().map(|acting| acting.node.clone())
            && self.may_fail_over(&owner, owners)
        {
            self.fail_over(now, owner, owners, fx);
        }
    }
}
