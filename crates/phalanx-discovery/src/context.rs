//! The context of each call to a strategy: the resolver, the random source and the cluster to look for.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use phalanx_base::{AddressList, Boot, ClusterSeal, Entropy};

use crate::Resolver;

/// The maximum number of attempts in a [`Journal`], which is meant to be read by a person.
const ATTEMPTS_MAX: usize = 1_024;

/// The dependencies that are passed to a discovery strategy on each call. Cheap to clone.
#[derive(Clone)]
pub struct DiscoverContext {
    /// The resolver for host names and DNS records.
    pub resolver: Arc<dyn Resolver>,
    /// The random source for shuffling and jitter.
    pub entropy: Arc<dyn Entropy>,
    /// The cluster whose nodes to look for. `None` if only addresses matter, for example to a caller that has
    /// no credential.
    pub cluster: Option<ClusterScope>,
    journal: Option<Journal>,
}

/// The identity of the cluster to look for. Strategies use it to ignore nodes of other clusters that share a
/// discovery source.
#[derive(Clone)]
pub struct ClusterScope {
    /// The cluster's ID, in letters and digits. It is the same on all nodes of the cluster and unique among
    /// clusters.
    pub id: String,
    /// Signs and verifies announcements. A valid signature proves that a control node of this cluster
    /// published the announcement.
    pub seal: Arc<dyn ClusterSeal>,
}

phalanx_base::opaque_debug!(ClusterScope);

/// The operating system's random number generator.
#[cfg(feature = "hickory")]
struct SystemEntropy;

#[cfg(feature = "hickory")]
impl Entropy for SystemEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        getrandom::fill(bytes).expect("every supported platform has a random source");
    }
}

/// The record that a control node publishes so that others can discover it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Announcement {
    /// The node's name and generation.
    pub boot: Boot,
    /// The addresses at which the node is reachable, in order of preference.
    pub addresses: AddressList,
}

/// One query that a discovery strategy made, and its result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attempt {
    /// The type of query, such as `A`, `AAAA`, `SRV`, `NAPTR`, `endpointslices` or `etcd`.
    pub kind: &'static str,
    /// The subject of the query: a DNS name, a path, or a URL without secrets.
    pub name: String,
    /// The response, with one line per record, or the reason why the query failed.
    pub outcome: Result<Vec<String>, String>,
}

/// A diagnostic log of the queries that discovery strategies made, in order. It keeps the first 1,024
/// queries. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Journal(Arc<Mutex<Vec<Attempt>>>);

impl Journal {
    /// Returns the attempts recorded so far.
    #[must_use]
    pub fn attempts(&self) -> Vec<Attempt> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl DiscoverContext {
    /// Creates a context without a cluster or a journal.
    #[must_use]
    pub fn new(resolver: Arc<dyn Resolver>, entropy: Arc<dyn Entropy>) -> Self {
        Self { resolver, entropy, cluster: None, journal: None }
    }

    /// Creates a context that uses the operating system's resolver configuration and random source.
    #[cfg(feature = "hickory")]
    #[must_use]
    pub fn system() -> Self {
        Self::new(Arc::new(crate::SystemResolver::new()), Arc::new(SystemEntropy))
    }

    /// Restricts discovery to the nodes of `cluster`.
    #[must_use]
    pub fn with_cluster(self, cluster: ClusterScope) -> Self {
        Self { cluster: Some(cluster), ..self }
    }

    /// Records every query that a strategy makes in `journal`.
    #[must_use]
    pub fn with_journal(self, journal: Journal) -> Self {
        Self { journal: Some(journal), ..self }
    }

    /// Records an attempt in the journal. Does not call `attempt` if there is no journal or it is full.
    pub fn tried(&self, attempt: impl FnOnce() -> Attempt) {
        if let Some(Journal(attempts)) = &self.journal {
            let mut attempts = attempts.lock().unwrap_or_else(PoisonError::into_inner);
            if attempts.len() < ATTEMPTS_MAX {
                attempts.push(attempt());
            }
        }
    }
}

impl fmt::Debug for DiscoverContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cluster = self.cluster.as_ref().map(|cluster| &cluster.id);
        f.debug_struct("DiscoverContext").field("cluster", &cluster).finish_non_exhaustive()
    }
}
