//! The worker processes of the call, transfer and storage benchmarks.

use std::net::SocketAddr;
use std::path::Path;

use phalanx::{
    Copies, DataServer, DepotConfig, NodeStatus, Secret, StaticPeers, SystemWallClock, WallClock, Worker,
};

use super::class::{Load, Loader, Passed, Passer};
use super::{CLUSTER, WORKER};
use crate::Failure;
use crate::client::{input_ends, say};

/// The storage limit of one worker. It must fit all rounds, because deleted objects are kept for a day.
const DATA_BYTES_MAX: u64 = 64 << 30;

/// Runs the worker and prints its owner's name as the greeting. `arguments` are the secret, the
/// comma-separated control node addresses, and a directory for files or `-`.
pub(crate) async fn worker(arguments: &[&str]) -> Result<(), Failure> {
    let [secret, addresses, folder] = arguments else {
        return Err("a worker needs a secret, control node addresses and a directory".into());
    };
    let secret: Secret = secret.parse()?;
    let addresses = addresses.split(',').map(str::parse).collect::<Result<Vec<SocketAddr>, _>>()?;
    let builder = Worker::builder(CLUSTER, secret.worker_credential())
        .id(WORKER)
        .listen("127.0.0.1:0")
        .discover(StaticPeers::new(addresses))
        .job::<Load>(Loader)
        .job::<Passed>(Passer::start());
    let worker = with_files(builder, folder)?.start().await?;
    worker.wait_for(NodeStatus::Ready).await;
    let owner = worker.owner().ok_or("the worker has no owner")?;
    say(owner.as_str())?;
    input_ends().await
}

/// Runs a worker that stores files and objects. `arguments` are the secret, the worker's name, the control
/// node's address and the data directory.
pub(crate) async fn store(arguments: &[&str]) -> Result<(), Failure> {
    let [secret, name, address, folder] = arguments else {
        return Err("a storage worker needs a secret, a name, an address and a directory".into());
    };
    let (secret, folder) = (secret.parse::<Secret>()?, Path::new(folder));
    let root = folder.join(super::ROOT);
    std::fs::create_dir_all(&root)?;
    let config = DepotConfig { cluster: CLUSTER.to_owned(), bytes_max: DATA_BYTES_MAX };
    let data = DataServer::open(folder.join("objects"), config, || SystemWallClock.unix_ms())?;
    let builder = Worker::builder(CLUSTER, secret.worker_credential())
        .id(name)
        .listen("127.0.0.1:0")
        .discover(StaticPeers::new([address.parse::<SocketAddr>()?]))
        .job::<Copies>(data);
    let worker = with_files(builder, &root.to_string_lossy())?.start().await?;
    worker.wait_for(NodeStatus::Ready).await;
    say("ready")?;
    input_ends().await
}

#[cfg(unix)]
fn with_files(builder: phalanx::WorkerBuilder, folder: &str) -> Result<phalanx::WorkerBuilder, Failure> {
    use phalanx_drivers::files::{Access, FileServer, Files, FilesPolicy};
    if folder == "-" {
        return Ok(builder);
    }
    let policy = FilesPolicy::new().root(super::ROOT, folder, Access::ReadWrite);
    Ok(builder.job::<Files>(FileServer::open(&policy)?))
}

#[cfg(not(unix))]
fn with_files(builder: phalanx::WorkerBuilder, _: &str) -> Result<phalanx::WorkerBuilder, Failure> {
    Ok(builder)
}
