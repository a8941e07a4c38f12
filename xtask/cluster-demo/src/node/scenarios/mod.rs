//! The node side of the optional scenarios. Workers register the enabled drivers, and control nodes call
//! them. The parent rejects a scenario that is missing from this build before any node starts.

#[cfg(all(feature = "docker", unix))]
mod containers;
#[cfg(feature = "services")]
pub(super) mod data;
#[cfg(feature = "services")]
pub(super) mod jobs;
#[cfg(feature = "wasm")]
mod modules;
#[cfg(feature = "services")]
pub(super) mod topics;

use std::time::Duration;

use phalanx_core::{Control, NodeId, WorkerBuilder, WorkerHandle};
use tokio::time::timeout;

use super::CLUSTER;
use crate::AnyError;
use crate::protocol::{NodeOptions, Operation, Outcome};
#[cfg(feature = "services")]
use jobs::{Idle, IdleHandler};

/// The timeout of one operation. A container can take seconds to start on a slow disk.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(90);

/// Registers the handlers of the enabled scenarios on a worker.
pub(crate) async fn register(
    mut builder: WorkerBuilder,
    options: &NodeOptions,
) -> Result<WorkerBuilder, AnyError> {
    #[cfg(feature = "services")]
    if options.drivers.has_job {
        builder = builder.job::<Idle>(IdleHandler);
    }
    #[cfg(feature = "services")]
    if options.drivers.has_data {
        builder = data::register(builder, CLUSTER, &options.store)?;
    }
    #[cfg(feature = "wasm")]
    if let Some(key) = &options.drivers.module_key {
        builder = modules::register(builder, key, &options.store)?;
    }
    #[cfg(all(feature = "docker", unix))]
    if let Some(access) = &options.drivers.docker {
        builder = containers::register(builder, access, &options.name).await?;
    }
    Ok(builder)
}

/// Runs an operation on `worker`, with a timeout.
pub(crate) async fn run(control: &Control, worker: &str, operation: Operation) -> Result<Outcome, String> {
    let id: NodeId = worker.parse().map_err(|error| format!("{worker}: {error}"))?;
    let done = timeout(OPERATION_TIMEOUT, run_on(control.worker(&id), operation)).await;
    done.unwrap_or_else(|_| Err(format!("the operation timed out after {OPERATION_TIMEOUT:?}")))
}

async fn run_on(worker: WorkerHandle, operation: Operation) -> Result<Outcome, String> {
    match operation {
        #[cfg(feature = "wasm")]
        Operation::Module(operation) => modules::run(worker, operation).await.map(Outcome::Module),
        #[cfg(all(feature = "docker", unix))]
        Operation::Container(operation) => containers::run(worker, operation).await.map(Outcome::Container),
        #[cfg(not(all(feature = "wasm", feature = "docker", unix)))]
        _ => Err(format!("{}: the demo was built without this driver", worker.id())),
    }
}
