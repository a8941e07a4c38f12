//! The settings of one kind of provisioned workers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use phalanx_base::{Labels, NodeId, Resources};
use phalanx_batch::internal::FutureWorkers;

use super::drain::{Drainer, Stateless};
use super::plan::Limits;
use super::provider::{ErasedProvider, Provider, ProvisionError};

/// A kind of workers that are alike, with their [`Provider`] and the limits on their number.
///
/// The declared resources and labels describe the workers to the provisioner, and do not configure them. If there are
/// several kinds, the provisioner assumes that a kind has only the GPUs, custom resources and labels that it declares.
#[must_use]
pub struct WorkerKind {
    pub(super) provider: Box<dyn ErasedProvider>,
    pub(super) has_status: bool,
    pub(super) drainer: Arc<dyn Drainer>,
    pub(super) limits: Limits,
    pub(super) workers: FutureWorkers,
}

phalanx_base::opaque_debug!(WorkerKind);

impl WorkerKind {
    /// Creates a kind whose workers are named `PREFIX-` and eight hexadecimal digits. Every worker whose name starts
    /// with `PREFIX-` counts as one of them, and may be stopped.
    pub fn new(prefix: impl Into<String>, provider: impl Provider) -> Self {
        Self {
            has_status: provider.reports_status(),
            provider: Box::new(provider),
            drainer: Arc::new(Stateless),
            limits: Limits { min: 0, max: 10, idle: Duration::from_secs(10 * 60) },
            workers: FutureWorkers { prefix: prefix.into(), ..FutureWorkers::default() },
        }
    }

    /// Sets the number of workers that run even without work. The default is 0.
    pub fn min(mut self, workers: usize) -> Self {
        self.limits.min = workers;
        self
    }

    /// Sets the maximum number of machines. A machine counts from its start until it has been stopped successfully. The
    /// default is 10.
    pub fn max(mut self, machines: usize) -> Self {
        self.limits.max = machines;
        self
    }

    /// Sets how long a worker may be idle before it is stopped. The default is ten minutes.
    pub fn idle(mut self, time: Duration) -> Self {
        self.limits.idle = time;
        self
    }

    /// Declares the resources of each worker. Without a declaration, the number of workers that a batch needs is
    /// unknown. The provisioner therefore starts one, and then doubles their number while items wait.
    pub fn resources(mut self, resources: Resources) -> Self {
        self.workers.size = resources;
        self
    }

    /// Declares the labels of each worker.
    pub fn labels(mut self, labels: Labels) -> Self {
        self.workers.labels = labels;
        self
    }

    /// Declares whether the workers are temporary, as those of `phalanx worker` are. Temporary workers store no data.
    #[doc(hidden)]
    pub fn temporary(mut self, is_temporary: bool) -> Self {
        self.workers.is_temporary = is_temporary;
        self
    }

    /// Declares that the machines are Slurm jobs. `outdated` names the workers whose jobs were submitted with different
    /// options than the current ones.
    #[doc(hidden)]
    pub fn slurm(mut self, outdated: BTreeSet<NodeId>) -> Self {
        self.workers.is_slurm = true;
        self.workers.outdated = outdated;
        self.temporary(true)
    }

    #[doc(hidden)]
    pub fn drainer(self, drainer: impl Drainer) -> Self {
        Self { drainer: Arc::new(drainer), ..self }
    }
}

pub(super) fn worker_name(prefix: &str, number: u64) -> Option<NodeId> {
    NodeId::new(&format!("{prefix}-{:08x}", number & 0xffff_ffff)).ok()
}

pub(super) fn check(kinds: &[WorkerKind]) -> Result<(), ProvisionError> {
    for (position, kind) in kinds.iter().enumerate() {
        let prefix = &kind.workers.prefix;
        let invalid =
            |problem: &str| ProvisionError::new(format_args!("the kind {prefix:?} is invalid: {problem}"));
        let name = worker_name(prefix, 0)
            .ok_or_else(|| invalid("use 1 to 50 of the characters a-z, A-Z, 0-9, '.', '_' and '-'"))?;

        if kind.limits.min > kind.limits.max {
            return Err(invalid("its minimum exceeds its maximum"));
        }
        if kinds.iter().enumerate().any(|(at, other)| at != position && other.workers.includes(&name)) {
            return Err(invalid(
                "its prefix overlaps that of another kind of workers, which would count these workers as its own; \
                 choose another prefix",
            ));
        }
    }
    Ok(())
}
