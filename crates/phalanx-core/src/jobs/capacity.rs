//! The limit on the jobs of a cluster, which its users share.

use phalanx_node_core::internal::{Claimant, Families, SharedLimit, control_nodes};

use super::{Jobs, records};

/// The limit on jobs for each control node. A supervisor accepts a quarter more, which covers the reserves.
const JOBS_PER_NODE: u64 = 1_024;

impl Jobs {
    fn limit(&self) -> SharedLimit {
        let (nodes, _) = control_nodes(&self.0.view.borrow());
        SharedLimit(JOBS_PER_NODE * nodes.len().max(1) as u64)
    }

    fn owners(&self) -> Vec<Option<String>> {
        records::jobs(&self.0.records).map(|job| job.spec().owner()).collect()
    }

    /// Checks that `user` may add a job.
    ///
    /// # Errors
    /// Returns the message for the user.
    #[doc(hidden)]
    pub fn check_capacity(&self, user: &str, claimant: Claimant) -> Result<(), String> {
        let limit = self.limit();
        let owners = self.owners();
        let own = || owners.iter().filter(|owner| owner.as_deref() == Some(user)).count() as u64;

        if limit.admits(claimant, 1, owners.len() as u64, own) {
            return Ok(());
        }
        Err(format!(
            "the cluster has reached its limit of {} jobs, and {user} has {} of them; remove some with `phalanx job \
             rm`, or add a control node",
            limit.0,
            own()
        ))
    }

    pub(super) fn collect_limit(&self, families: &mut Families) {
        let owners = self.owners();
        let holdings = owners.iter().flatten().map(|owner| (owner, 1));
        families.shared_limit("jobs", self.limit(), owners.len() as u64, holdings);
    }
}
