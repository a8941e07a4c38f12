//! The limits on resources that all clients share. The largest user is refused first.

use std::sync::Arc;

use phalanx::{Certificates, OperatorCounts};
use phalanx_node::internal::{Claimant, Share, SharedBudget, open_files_max};
use phalanx_operator::Visitor;

/// The limit of connections that have carried an authenticated request. A browser opens up to six.
const CONNECTIONS_MAX: u64 = 512;

/// The limit of concurrent streams. Each visible dashboard tab has one.
const STREAMS_MAX: u64 = 256;

/// The limit of the memory for request bodies in flight.
const BODIES_BYTES_MAX: u64 = 224 << 20;

pub(crate) struct Budgets {
    pub(crate) connections: Arc<SharedBudget>,
    pub(crate) streams: Arc<SharedBudget>,
    /// The memory for request bodies, in bytes.
    pub(crate) bodies: Arc<SharedBudget>,
    /// The source of the users to which logins are assigned.
    certificates: Option<Certificates>,
}

impl Budgets {
    /// Returns the budgets that `counts` reports in its node's metrics.
    pub(crate) fn new(counts: &OperatorCounts, certificates: Option<Certificates>) -> Self {
        Self {
            connections: counts.budget("http-connections", CONNECTIONS_MAX.min(open_files_max() / 3)),
            streams: counts.budget("http-streams", STREAMS_MAX),
            bodies: counts.budget("http-bodies", BODIES_BYTES_MAX),
            certificates,
        }
    }

    /// Takes `amount` from one of the budgets, or returns `None` if too little is left for this client.
    pub(crate) fn take(&self, budget: &Arc<SharedBudget>, client: &Visitor, amount: u64) -> Option<Share> {
        let user = self.certificates.as_ref().map(|certificates| certificates.user_of(client.name()));
        budget.take(user.as_deref().unwrap_or(client.name()), Claimant::of(client.rights()), amount)
    }
}
