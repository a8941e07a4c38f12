//! Workers on demand: a control node starts workers while work waits, and stops those that are idle or lost.
//!
//! Implement [`Provider`] for whatever creates your machines, describe its workers with a [`WorkerKind`], and pass one
//! or several kinds to [`Control::provision`].
//!
//! # Examples
//!
//! ```no_run
//! use phalanx::provision::{Provider, ProvisionError, WorkerKind};
//! use phalanx::{Control, NodeId, Resources};
//!
//! struct Cloud;
//!
//! impl Provider for Cloud {
//!     async fn start(&mut self, worker: &NodeId) -> Result<(), ProvisionError> {
//!         // Create a machine whose worker has this name.
//! #       Ok(())
//!     }
//!
//!     async fn stop(&mut self, worker: &NodeId) -> Result<(), ProvisionError> {
//!         // Delete that machine, if it exists.
//! #       Ok(())
//!     }
//! }
//!
//! # async fn example(control: Control) -> Result<(), ProvisionError> {
//! let kind = WorkerKind::new("cloud", Cloud).resources(Resources::new().cores(8.0)).max(20);
//! control.provision([kind]).await?;
//! # Ok(()) }
//! ```

// For each kind of workers, `survey` takes snapshots of the cluster, `plan` decides from them which machines to start and
// stop, and `driver` executes those orders.
mod assignment;
mod drain;
mod driver;
mod kind;
mod plan;
mod provider;
mod survey;

use futures_util::FutureExt;
use futures_util::future::join_all;

pub use self::drain::{Drainer, is_per_node, stores_replicas};
use self::driver::Problems;
pub use self::kind::WorkerKind;
pub use self::provider::{FailureKind, MachineStatus, Offer, Provider, ProvisionError};
use crate::Control;

impl Control {
    /// Starts workers while job instances or batch items wait, and stops those that are idle or lost. Runs until this
    /// node stops, and needs a tokio runtime. Dropping the future leaves the machines running.
    ///
    /// Call this with the same kinds on every control node. Only one control node acts at a time. It records each machine
    /// in the cluster state before starting it, and removes the record after stopping it, so a node that takes over knows
    /// all machines.
    ///
    /// Waiting work starts workers of the smallest kind that fits it. The next larger kind is used while the smaller one is
    /// at its maximum, fails to start workers, or has started a worker that the work did not use. A kind with GPUs is
    /// started only for work that no other kind fits. An idle worker is not stopped if it can store the replicas of data
    /// sets, or is a storage worker.
    ///
    /// # Errors
    /// Fails at once if a kind is invalid. A provider's errors are retried, and appear as
    /// [`Notice::Provisioning`](crate::Notice::Provisioning).
    pub fn provision<K: IntoIterator<Item = WorkerKind>>(
        &self,
        kinds: K,
    ) -> impl Future<Output = Result<(), ProvisionError>> + Send + use<K> {
        self.clone().provision_kinds(Vec::from_iter(kinds)).boxed()
    }

    async fn provision_kinds(self, kinds: Vec<WorkerKind>) -> Result<(), ProvisionError> {
        kind::check(&kinds)?;
        let prefixes = Vec::from_iter(kinds.iter().map(|kind| kind.workers.prefix.clone()));
        let problems = Problems::new(self.clone(), kinds.len());

        // Each kind has a loop of its own, so that a provider which hangs delays no other.
        let run = |(position, kind)| driver::run(self.clone(), kind, position, &prefixes, &problems);
        tokio::select! {
            biased;
            () = self.stopped() => {}
            _ = join_all(kinds.into_iter().enumerate().map(run)) => {}
        }
        Ok(())
    }
}
