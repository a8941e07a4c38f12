//! The node side of the optional scenarios. Workers register the enabled drivers, and control nodes call
//! them. The parent rejects a scenario that is missing from this build before any node starts.

#[cfg(all(feature = "docker", unix))]
mod containers;
pub(super) mod data;
pub(super) mod jobs;
#[cfg(feature = "wasm")]
mod modules;
pub(super) mod topics;

use std::time::Duration;

use phalanx::{Control, NodeId, WorkerBuilder, WorkerHandle};
use tokio::time::timeout;

use super::CLUSTER;
use crate::AnyError;
use crate::protocol::{Errand, NodeOptions, Outcome};
use jobs::{Keeper, Post};

/// The timeout of one operation. A container can take seconds to start on a slow disk.
const ERRAND_MAX: Duration = Duration::from_secs(90);

/// Registers the handlers of the enabled scenarios on a worker.
pub(crate) async fn register(
    mut builder: WorkerBuilder,
    options: &NodeOptions,
) -> Result<WorkerBuilder, AnyError> {
    if options.drivers.has_job {
        builder = builder.job::<Post>(Keeper);
    }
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
pub(crate) async fn run(control: &Control, worker: &str, errand: Errand) -> Result<Outcome, String> {
    let id: NodeId = worker.parse().map_err(|error| format!("{worker}: {error}"))?;
    let done = timeout(ERRAND_MAX, at(control.worker(&id), errand)).await;
    done.unwrap_or_else(|_| Err(format!("the operation timed out after {ERRAND_MAX:?}")))
}

async fn at(worker: WorkerHandle, errand: Errand) -> Result<Outcome, String> {
    match errand {
        #[cfg(feature = "wasm")]
        Errand::Module(errand) => modules::run(worker, errand).await.map(Outcome::Module),
        #[cfg(all(feature = "docker", unix))]
        Errand::Container(errand) => containers::run(worker, errand).await.map(Outcome::Container),
        #[cfg(not(all(feature = "wasm", feature = "docker", unix)))]
        _ => Err(format!("{}: the demo was built without this driver", worker.id())),
    }
}
