//! The methods of the nodes that reach the batch service and the vault.

use std::sync::Arc;

use phalanx_base::NodeId;
use phalanx_batch::internal::{
    Backend, BatchService, CopyProgress, Handover, Principal, Removals, ResultStore, Supply,
};
use phalanx_batch::{BatchBuilder, BatchError, Batches};
use phalanx_jobs::JobClass;
use phalanx_membership::driver::RemoveFailed;
use tokio::sync::watch;

use crate::control::Control;
use crate::worker::{Worker, WorkerBuilder};

impl Control {
    /// Runs each of `items` as a task of class `C`, as a batch that the cluster stores.
    ///
    /// Unlike [`map`](Self::map), a batch outlives this node, and waits for free resources on the workers. An item may
    /// run more than once, and exactly one result is recorded for it. To run a command for each item instead, use
    /// `CommandBatchBuilder` of the crate `phalanx-operator`.
    ///
    /// ```
    /// phalanx::job_class! { struct Square = "square", version 1 { task: u64 => u64 } }
    ///
    /// # async fn example(control: phalanx::Control) -> Result<(), phalanx::BatchError> {
    /// assert_eq!(control.batch::<Square>(1..=4).await?, [1, 4, 9, 16]);
    ///
    /// // Or submit now, and collect the outputs later through any control node.
    /// control.batch::<Square>(0..1_000_000).name("squares").retries(2).submit().await?;
    /// let squares = control.batches().attach::<Square>("squares").await?.outputs().await?;
    /// # Ok(()) }
    /// ```
    pub fn batch<'a, C: JobClass>(
        &self,
        items: impl IntoIterator<Item = C::Task, IntoIter: Send + 'a>,
    ) -> BatchBuilder<'a, C> {
        self.batches().batch(items)
    }

    /// Returns a handle to the cluster's batches, with an admin's permissions. It works while this node runs.
    #[must_use]
    pub fn batches(&self) -> Batches {
        self.node.service::<BatchService>().batches()
    }

    #[doc(hidden)]
    pub fn vault(&self) -> &phalanx_vault::internal::Vault {
        self.node.service()
    }

    #[doc(hidden)]
    pub fn batch_backend(&self, principal: Arc<dyn Principal>) -> Arc<dyn Backend> {
        self.node.service::<BatchService>().backend(principal)
    }

    #[doc(hidden)]
    pub fn batches_in_data_set(&self, set: &str) -> Result<Vec<(String, String)>, phalanx_batch::BatchError> {
        self.node.service::<BatchService>().in_data_set(set)
    }

    #[doc(hidden)]
    pub fn set_result_store(&self, store: Arc<dyn ResultStore>) {
        self.node.service::<BatchService>().set_result_store(store);
    }

    #[doc(hidden)]
    #[must_use]
    pub fn batch_supply(&self) -> Supply {
        self.node.service::<BatchService>().supply()
    }

    #[doc(hidden)]
    pub async fn batch_ends(&self) -> Result<Vec<phalanx_batch::internal::BatchEnd>, BatchError> {
        self.node.service::<BatchService>().ends().await
    }

    #[doc(hidden)]
    pub async fn batch_demand(&self) -> Vec<phalanx_batch::internal::Demand> {
        self.node.service::<BatchService>().demand().await
    }

    /// Returns the runner of this node's batch items.
    #[doc(hidden)]
    #[must_use]
    pub fn runner(&self) -> &phalanx_batch::internal::RunnerHandle {
        self.node.service()
    }

    /// Makes one attempt of [`remove`](Self::remove). The inner error is the reason why the files are not safe yet.
    #[doc(hidden)]
    pub async fn try_remove(
        &self,
        node: &NodeId,
        progress: &watch::Sender<CopyProgress>,
    ) -> Result<Result<Handover, BatchError>, RemoveFailed> {
        self.check_removal(node)?;
        let (handover, _turn) = match self.removals().hand_over(node.clone(), progress.clone()).await {
            Ok(done) => done,
            Err(error) => return Ok(Err(error)),
        };
        self.node.control().remove(node).await?;
        Ok(Ok(handover))
    }

    #[doc(hidden)]
    #[must_use]
    pub fn removals(&self) -> &Removals {
        self.node.service::<BatchService>().removals()
    }
}

impl Worker {
    /// Returns the runner of this node's batch items.
    #[doc(hidden)]
    #[must_use]
    pub fn runner(&self) -> &phalanx_batch::internal::RunnerHandle {
        self.node.service()
    }
}

impl WorkerBuilder {
    #[doc(hidden)]
    pub fn store_files(mut self, bytes_max: Option<u64>) -> Self {
        self.setup.peer_transfers |= bytes_max.is_some();
        self.services.store_files = bytes_max;
        self
    }
}
