//! The interface between the harness and its workloads.

use super::cluster::Cluster;
use super::schedule::Fault;

/// Operations that run during the faults, and the guarantees that must hold for them.
pub(super) trait Workload {
    /// Sets up the workload on a healthy cluster, before the first fault.
    fn prepare(&mut self, cluster: &Cluster) -> Result<(), String>;

    /// Runs the operations that are due. The harness calls this repeatedly, and at least once during each
    /// fault. An operation that fails because of a fault is not an error.
    fn step(&mut self, cluster: &Cluster, fault: Option<&Fault>) -> Result<(), String>;

    /// Compares the cluster's reports with the ground truth, after all nodes have recovered. Returns a
    /// summary of what was checked, or the guarantee that was violated.
    fn check(&mut self, cluster: &Cluster) -> Result<String, String>;
}
